"""Finding the tasks that something is to be done about. Each query walks one index.

``tests/integration/stores/test_mongodb_plans.py`` asks MongoDB how it runs them all.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import TypeVar

import msgspec
from pymongo.errors import OperationFailure

from accord.clock import SystemIds
from accord.core.lifecycle.status import Status
from accord.core.model.ids import BatchId, Digest, ExecutorName, TaskId
from accord.core.model.task import Task
from accord.ports.clock import Clock
from accord.ports.store import QueueStore
from accord.stores.mongodb.database import LONGEST, WHOLE, Database, Document
from accord.stores.mongodb.tasks import task_of

Ids = TypeVar("Ids", bound=Collection[TaskId])

QUEUES = 200
"""Queues of one query: MongoDB merges no more ranges of an index in order."""

_TOO_LARGE = 17217
"""The code where the different values do not fit into one answer."""


class Find(msgspec.Struct, frozen=True, kw_only=True):
    """A query by a named index, in its order."""

    where: Document
    index: str
    order: tuple[tuple[str, int], ...] = ()
    first: int = 0
    limit: int = 0
    fields: tuple[str, ...] = ("document",)

    def run(self, database: Database, collection: str = "tasks") -> list[Document]:
        found = database[collection].find(
            self.where,
            dict.fromkeys(self.fields, 1),
            sort=list(self.order) or None,
            skip=self.first,
            limit=self.limit,
            batch_size=WHOLE,
            hint=self.index,
            max_time_ms=LONGEST,
        )
        return list(found)

    def read_tasks(self, database: Database) -> list[Task]:
        """Run it, again if a failover breaks it off, and decode the tasks."""
        return [task_of(document) for document in database.read(lambda: self.run(database))]


class MongoQueues(QueueStore):
    """The queues of one database. Whoever loses a claim tells ``_head``."""

    def __init__(self, database: Database, clock: Clock) -> None:
        self._database = database
        self._head = ClaimOffset(clock)

    def queues(self) -> dict[str, TaskId]:
        return self._database.read(lambda: heads(self._database))

    def claimable(
        self, keys: Collection[str], limit: int, skip: Sequence[TaskId] = ()
    ) -> list[Task]:
        if not keys or limit <= 0:
            return []
        find = partial(claimable, self._database, keys, limit, skip)
        found = self._database.read(lambda: self._head.taken(find, limit))
        return [task_of(document) for document in found.values()]

    def queued(self, queue: str, before: TaskId | None = None, most: int | None = None) -> int:
        return self._database.read(lambda: queued(self._database, queue, before, most))

    def due(self, now: float, limit: int) -> list[Task]:
        return due(now, limit).read_tasks(self._database)

    def next_due(self) -> float | None:
        found = self._database.read(lambda: next_due().run(self._database))
        return found[0]["due"] if found else None

    def to_assimilate(self, limit: int, after: TaskId | None = None) -> list[Task]:
        return to_assimilate(after, limit).read_tasks(self._database)

    def held_by(self, holder: ExecutorName, limit: int = 0) -> list[Task]:
        return sorted(held(holder, limit).read_tasks(self._database), key=lambda task: task.id)


def get_tasks(database: Database, ids: Collection[TaskId]) -> list[Task]:
    """Return the tasks of those ids that exist."""
    return Find(where={"_id": {"$in": list(ids)}}, index="_id_").read_tasks(database) if ids else []


def due(now: float, limit: int) -> Find:
    where = {"is_timed": True, "due": {"$lte": now}}
    return Find(where=where, index="due", order=(("due", 1), ("_id", 1)), limit=limit)


def next_due() -> Find:
    """Return the one whose time comes first."""
    where = {"is_timed": True}
    return Find(where=where, index="due", order=(("due", 1),), limit=1, fields=("due",))


def to_assimilate(after: TaskId | None, limit: int) -> Find:
    where = {"assimilate": True, "_id": {"$gt": after or ""}}
    return Find(where=where, index="assimilate", order=(("_id", 1),), limit=limit)


def held(holder: ExecutorName, limit: int = 0) -> Find:
    return Find(where={"held": holder}, index="held", limit=limit)


def of_batch(batch: BatchId, statuses: Sequence[Status], after: TaskId | None, limit: int) -> Find:
    where = {
        "is_counted": True,
        "batch": batch,
        "status": {"$in": values_of(statuses)},
        "_id": {"$gt": after or ""},
    }
    return Find(where=where, index="batch_status", order=(("_id", 1),), limit=limit)


def values_of(statuses: Sequence[Status]) -> list[str]:
    """Return each once, or all where none is named: then one index serves both kinds of lists."""
    return [status.value for status in dict.fromkeys(statuses or Status)]


def claimable(
    database: Database, keys: Collection[str], limit: int, skip: Sequence[TaskId], first: int = 0
) -> dict[TaskId, Document]:
    """Return ready tasks from place ``first`` on: by priority, then age. The cost follows the limit."""
    different = list(dict.fromkeys(keys))
    found: list[Document] = []
    for at in range(0, len(different), QUEUES):
        among = {"$in": different[at : at + QUEUES]}
        found += Find(
            where={"is_ready": True, "ready": among, "_id": {"$nin": list(skip)}},
            index="ready",
            order=(("priority", -1), ("_id", 1)),
            first=first,
            limit=limit,
            fields=("priority", "document"),
        ).run(database)
    found.sort(key=lambda document: (-document["priority"], document["_id"]))
    return {document["_id"]: document for document in found[:limit]}


def heads(database: Database) -> dict[str, TaskId]:
    """Return the queues in which something can be sent, each with its first task."""
    order = {"is_ready": 1, "ready": 1, "priority": -1, "_id": 1}
    steps: list[Document] = [
        {"$match": {"is_ready": True}},
        {"$sort": order},
        {"$group": {"_id": "$ready", "first": {"$first": "$_id"}}},
    ]
    found = database["tasks"].aggregate(steps, hint="ready", maxTimeMS=LONGEST)
    return {document["_id"]: TaskId(document["first"]) for document in found}


def queued(database: Database, key: str, before: TaskId | None, most: int | None) -> int:
    """Return the number of ready tasks in a queue, or of those older than ``before``, up to ``most``."""
    where: Document = {"is_ready": True, "ready": key}
    if before is not None:
        where["_id"] = {"$lt": before}
    limit: Document = {} if most is None else {"limit": most}
    return int(database["tasks"].count_documents(where, hint="ready", **limit))


def digests(database: Database, collection: str, beginning: str = "") -> Iterator[Digest]:
    """Yield the blobs that documents name. One that is named all the time is found."""
    named = {"blobs": {"$elemMatch": {"$gte": beginning, "$lt": beginning + "~"}}}

    def ask() -> list[str] | None:
        try:
            return list(database[collection].distinct("blobs", named))
        except OperationFailure as error:
            if error.code == _TOO_LARGE:
                return None
            raise

    found = database.read(ask)
    if found is None:  # more than fit into one answer: ask for them by one more digit
        for digit in "0123456789abcdef":
            yield from digests(database, collection, beginning + digit)
    else:
        yield from (Digest(digest) for digest in found)


STEP = 64
"""Places between two that claim at once."""
STEPS = 8
"""Among how many of them is drawn."""
MOMENT = 1.0
"""Seconds after which the head is tried again, so that nothing there waits for long."""

_chance = SystemIds()


class ClaimOffset:
    """The place in the queue at which a judicator begins to claim.

    All begin at its head. Where several are at it at once, each would lose most races and do all the work of
    them. So whoever loses one goes some places further back for a moment, and leaves the head to the winner.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._offered: deque[TaskId] = deque(maxlen=STEP * STEPS)
        """Tasks that were recently found for a claim."""
        self._first = 0
        self._until = 0.0

    def taken(self, find: Callable[[int], Ids], limit: int) -> Ids:
        """Return what ``find`` finds from the offset on; from the head of the queue if that is not enough."""
        with self._lock:
            first = self._first if self._clock.monotonic() < self._until else 0
        found = find(first)
        if first and len(found) < limit:
            found = find(0)
        with self._lock:
            self._offered.extend(found)
        return found

    def learn(self, lost: Iterable[TaskId]) -> None:
        """Somebody else was quicker with these."""
        missed = frozenset(lost)
        if not missed:
            return
        with self._lock:
            if missed.intersection(self._offered):
                self._first = int(_chance.jitter() * STEPS) * STEP
                self._until = self._clock.monotonic() + MOMENT
