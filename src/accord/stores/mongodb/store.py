"""The store on MongoDB, shared by any number of judicators (scheduler nodes).

A task is one document, and each update is a compare-and-swap on its version. Concurrent calls share a
transaction (``GroupCommit``). Calls wait during a primary election.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence

from bson import ObjectId

from accord import logs
from accord.core.model.errors import AccordError
from accord.core.model.ids import Digest, TaskId, UserName
from accord.core.model.task import Task
from accord.core.model.user import DiskSpace
from accord.ports.clock import Clock
from accord.ports.store import ChangeListener, Record, Store
from accord.stores.common import FeedPublisher, next_version
from accord.stores.mongodb import backup, commits, queues
from accord.stores.mongodb.batches import MongoBatchStore
from accord.stores.mongodb.client import Client
from accord.stores.mongodb.commits import ChangeStreamRelay, TransactionRunner
from accord.stores.mongodb.database import DATABASE_NAME, Database, GroupCommit
from accord.stores.mongodb.output import MongoOutputStore, ProgressBuffer
from accord.stores.mongodb.queues import MongoQueueStore
from accord.stores.mongodb.records import MongoRecordStore
from accord.stores.mongodb.schema import migrate_schema
from accord.stores.mongodb.search import MongoSearchStore
from accord.stores.mongodb.server_time import ClusterClock, create_cluster_clock
from accord.stores.mongodb.tasks import (
    MAX_NEW_TASK_BYTES,
    MAX_TASK_BYTES,
    TaskWriter,
    WriteRequest,
    prepare_task,
)

MAX_TASKS_PER_COMMIT = 500
"""The most tasks in one group commit. This limits the latency of the first caller in a group."""
PROGRESS_FLUSH_DELAY_SECONDS = 0.2
"""How long the progress of a run is buffered. Progress that is superseded within this time is never
written.
"""
MAINTENANCE_INTERVAL_SECONDS = 10.0
"""How often the clock is synchronized when there is no progress to flush."""

_log = logs.get_logger("store")


class MongoStore(
    MongoSearchStore, MongoQueueStore, MongoBatchStore, MongoOutputStore, MongoRecordStore, Store
):
    """Implements task writes and inherits the rest of ``Store``. The caller closes ``client`` afterwards.

    ``server_time`` overrides the primary's clock. The constructor raises Corrupt if an incompatible newer
    Accord wrote the database, and Unavailable if there is no primary or a restore is in progress (unless
    the caller is ``restoring``).
    """

    def __init__(
        self,
        client: Client,
        clock: Clock,
        database: str = DATABASE_NAME,
        server_time: Callable[[], float] | None = None,
        *,
        restoring: bool = False,
    ) -> None:
        db = Database(client, database)
        db.set_transaction_timeout()
        migrate_schema(db, restoring=restoring)
        # Tasks from a backup have results, so they may be larger than new tasks.
        max_task_bytes = MAX_TASK_BYTES if restoring else MAX_NEW_TASK_BYTES
        self._feeds = FeedPublisher()
        store_id = ObjectId()
        runner = TransactionRunner(db, self._feeds, store_id)
        tasks = TaskWriter(db, runner, max_task_bytes)
        MongoRecordStore.__init__(self, db)
        MongoBatchStore.__init__(
            self, db, tasks, runner, create_cluster_clock(db, clock, server_time)
        )
        self._relay = ChangeStreamRelay(db, self._feeds, store_id)
        self._insert_commits = GroupCommit(tasks.add, _row_count, MAX_TASKS_PER_COMMIT)
        self._update_commits = GroupCommit(tasks.apply, _row_count, MAX_TASKS_PER_COMMIT)
        progress = ProgressBuffer(db)
        self._maintenance = _MaintenanceThread(db, progress, self._time)
        MongoOutputStore.__init__(self, db, progress, self._maintenance.wake)
        MongoSearchStore.__init__(self, db, progress)
        MongoQueueStore.__init__(self, db)

    def now(self) -> float:
        return self._time.now()

    def add(self, tasks: Sequence[Task]) -> list[Task]:
        rows = self._tasks.prepare_tasks(tasks)
        return self._insert_commits.execute((rows, self.now())) if rows else []

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        return {task.id: task for task in queues.get_tasks(self._database, ids)}

    def apply(self, changed: Sequence[Task]) -> list[bool]:
        if not changed:
            return []
        rows = [prepare_task(next_version(task)) for task in changed]
        return self._update_commits.execute((rows, self.now()))

    def purge(self, ids: Sequence[TaskId]) -> int:
        deleted = self._tasks.purge(ids, self.now()) if ids else []
        if deleted:
            self._progress.drop([(task_id, None) for task_id in deleted])
            self._maintenance.wake()
        return len(deleted)

    def usage_by_user(self) -> dict[UserName, int]:
        return self._database.read(lambda: commits.read_stored_bytes(self._database))

    def known_damage(self) -> str:
        return ""  # a MongoDB member exits when it reads a damaged page

    def disk_space(self) -> DiskSpace:
        """Return the size and free space of the primary's disk, counting reusable space in MongoDB's
        files.
        """
        run_command = self._database.raw.command
        stats = self._database.read(lambda: run_command("dbStats", freeStorage=1))
        size = int(stats["fsTotalSize"])
        reusable = int(stats.get("totalFreeStorageSize", 0))
        free = size - int(stats["fsUsedSize"])
        return DiskSpace(free=free + min(free, reusable), size=size)

    def subscribe(self, listener: ChangeListener) -> Callable[[], None]:
        self._relay.start()
        return self._feeds.subscribe(listener)

    def referenced_blob_digests(self) -> Iterator[Digest]:
        for collection in ("tasks", "batches"):
            yield from queues.referenced_digests(self._database, collection)

    def dump(self) -> Iterator[Record]:
        return backup.dump(self._database)

    def close(self) -> None:
        self._relay.stop()
        self._insert_commits.close()
        self._update_commits.close()
        self._maintenance.stop()


def _row_count(call: WriteRequest) -> int:
    return len(call[0])


class _MaintenanceThread:
    """Flushes progress shortly after it arrives, and keeps the cluster clock synchronized."""

    def __init__(self, database: Database, progress: ProgressBuffer, time: ClusterClock) -> None:
        self._database = database
        self._progress = progress
        self._time = time
        self._wakeup = threading.Event()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="store-upkeep", daemon=True)
        self._thread.start()

    def wake(self) -> None:
        self._wakeup.set()

    def stop(self) -> None:
        self._stopped.set()
        self._wakeup.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stopped.is_set():
            self._wakeup.wait(MAINTENANCE_INTERVAL_SECONDS)
            self._wakeup.clear()
            self._stopped.wait(PROGRESS_FLUSH_DELAY_SECONDS)
            try:
                self._progress.flush()
                if self._time.sync_if_due():
                    self._database.set_transaction_timeout()
            except AccordError as error:
                _log.warning(error.message, extra={"action": "maintenance_failed"})
                self._wakeup.set()
