"""The store in MongoDB (port ``Store``): any number of judicators work on one.

A task is one document, a change of it one compare-and-set on its version. Calls that come together share a
transaction (``GroupCommit``). While another primary is being elected, calls wait.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial

from bson import ObjectId

from accord import logs
from accord.core.lifecycle.status import Group, Page, Query, Status
from accord.core.model.errors import AccordError
from accord.core.model.ids import BatchId, Digest, ExecutorName, ProblemName, TaskId, UserName
from accord.core.model.task import Task
from accord.core.model.user import Space
from accord.ports.clock import Clock
from accord.ports.store import Attempt, Chunk, Feed, Record, Running, ScoresQuery, Store
from accord.stores.common import CAPACITY, Feeds, Shown, next_version, shown_of
from accord.stores.mongodb import backup, commits, queues, search
from accord.stores.mongodb.accounts import MongoAccounts
from accord.stores.mongodb.batches import MongoBatches
from accord.stores.mongodb.client import Client
from accord.stores.mongodb.commits import Commits, RemoteFeed
from accord.stores.mongodb.database import NAME, Database, GroupCommit
from accord.stores.mongodb.output import LiveOutput, Progress
from accord.stores.mongodb.queues import ClaimOffset, Find
from accord.stores.mongodb.schema import prepare
from accord.stores.mongodb.server_time import ServerTime, time_of
from accord.stores.mongodb.tasks import HEAVIEST, LARGEST, Call, TaskCollection, row_of, task_of

MOST = 500
"""Tasks of one commit, so that the first caller does not wait long."""
SOON = 0.2
"""Seconds after which progress is written, if it still holds."""
OFTEN = 10.0
"""Seconds between two looks at the server's clock."""

_log = logs.get("store")


class MongoStore(MongoAccounts, MongoBatches, Store):
    """See the module's docstring. ``client`` stays the caller's, who closes it after the store.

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
        MongoAccounts.__init__(self, found)
        MongoBatches.__init__(self, found, tasks, committing, time_of(found, clock, server_time))
        self._others = RemoteFeed(self._database, self._feeds, name)
        self._output = LiveOutput(self._database)
        self._progress = Progress(self._database)
        self._adds = GroupCommit(tasks.add, _size, MOST)
        self._changes = GroupCommit(tasks.apply, _size, MOST)
        self._head = ClaimOffset(clock)
        self._upkeep = _Upkeep(self._database, self._progress, self._time)

    def now(self) -> float:
        return self._time.now()

    def add(self, tasks: Sequence[Task]) -> list[Task]:
        rows = self._tasks.rows_of(tasks)
        return self._adds.do((rows, self.now())) if rows else []

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        if not ids:
            return {}
        found = self._found(Find(where={"_id": {"$in": list(ids)}}, index="_id_"))
        return {task.id: task for task in found}

    def _found(self, query: Find) -> list[Task]:
        documents = self._database.read(lambda: query.run(self._database))
        return [task_of(document) for document in documents]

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

    def search(self, query: Query) -> Page:
        shown = self._shown()
        return self._database.read(lambda: search.page(self._database, query, shown))

    def attempts(self, query: ScoresQuery) -> list[Attempt]:
        return self._database.read(lambda: search.attempts(self._database, query))

    def attempt_marks(self, problems: Sequence[ProblemName]) -> dict[ProblemName, object]:
        return self._database.read(lambda: search.attempt_marks(self._database, problems))

    def dead(self, user: UserName | None, limit: int) -> list[Group]:
        return self._database.read(lambda: search.dead_groups(self._database, user, limit))

    def _shown(self) -> Shown:
        phases = self._progress.unusual()
        return shown_of(self.get([*phases]).values(), phases)

    def counts(self, user: UserName | None = None) -> dict[Status, int]:
        return self._database.read(lambda: commits.counts(self._database, user))

    def stored(self) -> dict[UserName, int]:
        return self._database.read(lambda: commits.stored(self._database))

    def space(self) -> Space:
        """Return the disk of the primary; what is free in the files of MongoDB counts as free."""
        ask = self._database.all.command
        found = self._database.read(lambda: ask("dbStats", freeStorage=1))
        size, reusable = int(found["fsTotalSize"]), int(found.get("totalFreeStorageSize", 0))
        free = size - int(found["fsUsedSize"])
        return Space(free=free + min(free, reusable), size=size)

    def queues(self) -> dict[str, TaskId]:
        return self._database.read(lambda: queues.heads(self._database))

    def claimable(
        self, keys: Collection[str], limit: int, skip: Sequence[TaskId] = ()
    ) -> list[Task]:
        if not keys or limit <= 0:
            return []
        find = partial(queues.claimable, self._database, keys, limit, skip)
        found = self._database.read(lambda: self._head.taken(find, limit))
        return [task_of(document) for document in found.values()]

    def queued(self, queue: str, before: TaskId | None = None, most: int | None = None) -> int:
        return self._database.read(lambda: queues.queued(self._database, queue, before, most))

    def due(self, now: float, limit: int) -> list[Task]:
        return self._found(queues.due(now, limit))

    def next_due(self) -> float | None:
        found = self._database.read(lambda: queues.next_due().run(self._database))
        return found[0]["due"] if found else None

    def to_assimilate(self, limit: int, after: TaskId | None = None) -> list[Task]:
        return self._found(queues.to_assimilate(after, limit))

    def held_by(self, holder: ExecutorName, limit: int = 0) -> list[Task]:
        return sorted(self._found(queues.held(holder, limit)), key=lambda task: task.id)

    def batch_tasks(
        self,
        batch: BatchId,
        statuses: Sequence[Status] = (),
        after: TaskId | None = None,
        limit: int = 100,
    ) -> list[Task]:
        return self._found(queues.of_batch(batch, statuses, after, limit))

    def feed(self) -> Feed:
        self._others.begin()
        return self._feeds.subscribe()

    def put_running(self, running: Sequence[Running]) -> None:
        """Note what replicas are at; seen here at once, by other judicators a moment later."""
        if running:
            self._progress.put(running)
            self._upkeep.wake()

    def running(self, task: TaskId) -> dict[int, Running]:
        return self._progress.of(task)

    def append_output(self, chunks: Sequence[Chunk]) -> None:
        if any(self._progress.is_dropped(chunk.task, chunk.number) for chunk in chunks):
            self._progress.write()  # else it would take the new along with the old
        self._output.append(chunks)

    def output(self, task: TaskId, number: int, stream: str, offset: int, size: int) -> bytes:
        if self._progress.is_dropped(task, number):
            return b""
        return self._output.read(task, number, stream, offset, size)

    def output_sizes(self, task: TaskId, number: int) -> dict[str, int]:
        if self._progress.is_dropped(task, number):
            return {}
        return self._output.sizes(task, number)

    def drop_output(self, task: TaskId, number: int | None = None) -> None:
        self._progress.drop([(task, number)])
        self._upkeep.wake()

    def blob_digests(self) -> Iterator[Digest]:
        for collection in ("tasks", "batches"):
            yield from queues.digests(self._database, collection)

    def dump(self) -> Iterator[Record]:
        return backup.dump(self._database, self)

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
