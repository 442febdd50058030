"""The store on MongoDB, which all judicators read and the leader commits to.

A task is one document. Calls wait during a primary election.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator, Sequence

from pymongo.client_session import ClientSession

from accord.core.model.errors import AccordError
from accord.core.model.ids import BatchId, TaskId, UserName
from accord.core.model.task import Task
from accord.core.model.user import DiskSpace
from accord.ports.clock import Clock
from accord.ports.store import Fence, Record, Store, Writes
from accord.stores.mongodb import backup, queues
from accord.stores.mongodb.batches import MongoBatchStore, delete_batch, write_batches
from accord.stores.mongodb.blob_index import MongoBlobIndex, Releases
from accord.stores.mongodb.client import Client
from accord.stores.mongodb.counters import CounterChanges, read_stored_bytes
from accord.stores.mongodb.database import DATABASE_NAME, Database
from accord.stores.mongodb.fence import advance_fence, read_fence, replace_fence
from accord.stores.mongodb.migrations import migrate_schema
from accord.stores.mongodb.output import MongoOutputStore, ProgressBuffer
from accord.stores.mongodb.queues import MongoQueueStore
from accord.stores.mongodb.records import MongoRecordStore
from accord.stores.mongodb.rewriting import MongoRewriter
from accord.stores.mongodb.search import MongoSearchStore
from accord.stores.mongodb.server_time import ClusterClock, create_cluster_clock
from accord.stores.mongodb.tasks import TaskWrites
from accord.system import logs

PROGRESS_FLUSH_DELAY_SECONDS = 0.2
"""How long the progress of a run is buffered. Progress that is superseded within this time is never
written.
"""
MAINTENANCE_INTERVAL_SECONDS = 10.0
"""How often the clock is synchronized when there is no progress to flush."""

_log = logs.get_logger("store")


class MongoStore(
    MongoSearchStore,
    MongoQueueStore,
    MongoBatchStore,
    MongoOutputStore,
    MongoBlobIndex,
    MongoRewriter,
    Store,
):
    """Implements the fenced commit and inherits the rest of ``Store``. The caller closes ``client``.

    ``server_time`` overrides the primary's clock. The constructor raises Corrupt if an incompatible newer
    Accord wrote the database, and Unavailable if there is no primary or a restore is in progress (unless
    the caller is ``restoring``). ``check_unused`` is as in ``migrate_schema``.
    """

    def __init__(
        self,
        client: Client,
        clock: Clock,
        database: str = DATABASE_NAME,
        server_time: Callable[[], float] | None = None,
        *,
        restoring: bool = False,
        check_unused: Callable[[], None] = lambda: None,
    ) -> None:
        db = Database(client, database)
        db.set_transaction_timeout()
        migrate_schema(db, restoring=restoring, check_unused=check_unused)
        self._restoring = restoring
        self._time = create_cluster_clock(db, clock, server_time)
        MongoRecordStore.__init__(self, db)
        MongoBatchStore.__init__(self, db)
        progress = ProgressBuffer(db)
        self._maintenance = _MaintenanceThread(db, progress, self._time)
        MongoOutputStore.__init__(self, db, progress, self._maintenance.wake)
        MongoSearchStore.__init__(self, db, progress)
        MongoQueueStore.__init__(self, db)

    def now(self) -> float:
        return self._time.now()

    def read_fence(self) -> Fence:
        return read_fence(self._database)

    def replace_fence(self, fence: Fence, expected: Fence) -> bool:
        return replace_fence(self._database, fence, expected, restoring=self._restoring)

    def commit(self, token: str, writes: Writes) -> list[BatchId]:
        database = self._database
        tasks = TaskWrites(database, writes)

        def work(session: ClientSession) -> list[BatchId]:
            advance_fence(database, token, session)
            changes = CounterChanges()
            changes.deltas.add_corrections(writes.corrections)
            releases = Releases()
            write_batches(database, writes, changes, releases, session)
            tasks.write(changes, releases, session)
            due_batches = changes.write(database, self.now(), session)
            deleted = [
                b for b in writes.purged_batches if delete_batch(database, b, releases, session)
            ]
            releases.write(database, session)
            self._write_executors(session, writes)
            return [batch_id for batch_id in due_batches if batch_id not in deleted]

        due_batches = database.transact(work)
        if tasks.deleted:
            self._progress.drop([(task_id, None) for task_id in tasks.deleted])
            self._maintenance.wake()
        return due_batches

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        return {task.id: task for task in queues.get_tasks(self._database, ids)}

    def tasks_by_key(self, keys: Collection[tuple[UserName, str]]) -> list[Task]:
        return queues.keys_query(keys).read_tasks(self._database)

    def usage_by_user(self) -> dict[UserName, int]:
        return self._database.read(lambda: read_stored_bytes(self._database))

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

    def dump(self) -> Iterator[Record]:
        return backup.dump(self._database)

    def close(self) -> None:
        self._maintenance.stop()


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
