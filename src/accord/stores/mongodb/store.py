"""The store in MongoDB (port ``Store``): any number of judicators work on one.

A task is one document, a change of it one compare-and-set on its version. Calls that come together share a
transaction (``GroupCommit``). While another primary is being elected, calls wait.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence

from bson import ObjectId

from accord import logs
from accord.core.model.errors import AccordError
from accord.core.model.ids import Digest, TaskId, UserName
from accord.core.model.task import Task
from accord.core.model.user import Space
from accord.ports.clock import Clock
from accord.ports.store import Feed, Record, Store
from accord.stores.common import CAPACITY, Feeds, next_version
from accord.stores.mongodb import backup, commits, queues
from accord.stores.mongodb.batches import MongoBatches
from accord.stores.mongodb.client import Client
from accord.stores.mongodb.commits import Commits, RemoteFeed
from accord.stores.mongodb.database import NAME, Database, GroupCommit
from accord.stores.mongodb.output import MongoOutput, Progress
from accord.stores.mongodb.queues import MongoQueues
from accord.stores.mongodb.records import MongoRecords
from accord.stores.mongodb.schema import prepare
from accord.stores.mongodb.search import MongoSearch
from accord.stores.mongodb.server_time import ServerTime, time_of
from accord.stores.mongodb.tasks import HEAVIEST, LARGEST, Call, TaskCollection, row_of

MOST = 500
"""Tasks of one commit, so that the first caller does not wait long."""
SOON = 0.2
"""Seconds after which progress is written, if it still holds."""
OFTEN = 10.0
"""Seconds between two looks at the server's clock."""

_log = logs.get("store")


class MongoStore(MongoSearch, MongoQueues, MongoBatches, MongoOutput, MongoRecords, Store):
    """Writes tasks, and inherits the other subjects. The caller closes ``client`` after the store.

    ``server_time`` reads the clock that the store goes by; by default the primary's. Raises Corrupt
    where a newer Accord wrote what this one cannot work with, Unavailable where no primary is found,
    and while a backup is restored by another than the caller (``restores``).
    """

    def __init__(
        self,
        client: Client,
        clock: Clock,
        feed_capacity: int = CAPACITY,
        database: str = NAME,
        server_time: Callable[[], float] | None = None,
        *,
        restores: bool = False,
    ) -> None:
        found = Database(client, database)
        found.bound_transactions()
        prepare(found, restores=restores)
        largest = HEAVIEST if restores else LARGEST  # a backup's tasks have results
        self._feeds = Feeds(clock, feed_capacity)
        name = ObjectId()
        committing = Commits(found, self._feeds, name)
        tasks = TaskCollection(found, committing, largest)
        MongoRecords.__init__(self, found)
        MongoBatches.__init__(self, found, tasks, committing, time_of(found, clock, server_time))
        self._others = RemoteFeed(self._database, self._feeds, name)
        self._adds = GroupCommit(tasks.add, _size, MOST)
        self._changes = GroupCommit(tasks.apply, _size, MOST)
        progress = Progress(found)
        self._upkeep = _Upkeep(found, progress, self._time)
        MongoOutput.__init__(self, found, progress, self._upkeep.wake)
        MongoSearch.__init__(self, found, progress)
        MongoQueues.__init__(self, found, clock)

    def now(self) -> float:
        return self._time.now()

    def add(self, tasks: Sequence[Task]) -> list[Task]:
        rows = self._tasks.rows_of(tasks)
        return self._adds.do((rows, self.now())) if rows else []

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        return {task.id: task for task in queues.get_tasks(self._database, ids)}

    def apply(self, changed: Sequence[Task]) -> list[bool]:
        if not changed:
            return []
        rows = [row_of(next_version(task)) for task in changed]
        won = self._changes.do((rows, self.now()))
        self._head.learn(task.id for task, has_won in zip(changed, won, strict=True) if not has_won)
        return won

    def purge(self, ids: Sequence[TaskId]) -> int:
        gone = self._tasks.purge(ids, self.now()) if ids else []
        if gone:
            self._progress.drop([(id_, None) for id_ in gone])
            self._upkeep.wake()
        return len(gone)

    def stored(self) -> dict[UserName, int]:
        return self._database.read(lambda: commits.stored(self._database))

    def space(self) -> Space:
        """Return the disk of the primary; what is free in the files of MongoDB counts as free."""
        ask = self._database.all.command
        found = self._database.read(lambda: ask("dbStats", freeStorage=1))
        size, reusable = int(found["fsTotalSize"]), int(found.get("totalFreeStorageSize", 0))
        free = size - int(found["fsUsedSize"])
        return Space(free=free + min(free, reusable), size=size)

    def feed(self) -> Feed:
        self._others.begin()
        return self._feeds.subscribe()

    def blob_digests(self) -> Iterator[Digest]:
        for collection in ("tasks", "batches"):
            yield from queues.digests(self._database, collection)

    def dump(self) -> Iterator[Record]:
        return backup.dump(self._database)

    def close(self) -> None:
        self._feeds.close()
        self._others.stop()
        self._adds.close()
        self._changes.close()
        self._upkeep.stop()


def _size(call: Call) -> int:
    return len(call[0])


class _Upkeep:
    """A thread that writes progress a moment after it came, and compares clocks."""

    def __init__(self, database: Database, progress: Progress, time: ServerTime) -> None:
        self._database = database
        self._progress = progress
        self._time = time
        self._wanted = threading.Event()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._work, name="store-upkeep", daemon=True)
        self._thread.start()

    def wake(self) -> None:
        self._wanted.set()

    def stop(self) -> None:
        self._stopped.set()
        self._wanted.set()
        self._thread.join()

    def _work(self) -> None:
        while not self._stopped.is_set():
            self._wanted.wait(OFTEN)
            self._wanted.clear()
            self._stopped.wait(SOON)
            try:
                self._progress.write()
                if self._time.compare():
                    self._database.bound_transactions()
            except AccordError as error:
                _log.warning(error.message, extra={"action": "upkeep_failed"})
                self._wanted.set()
