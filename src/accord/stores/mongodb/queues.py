"""Queries for tasks that need action: those that are ready to be sent, have an expired timer, await
their result handler or are assigned to an executor.

Each query scans one index; ``tests/integration/stores/test_mongodb_plans.py`` checks the query plans.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec

from accord.core.lifecycle.status import Status
from accord.core.lifecycle.status_keys import select_status_keys
from accord.core.model.ids import BatchId, ExecutorName, TaskId, UserName
from accord.core.model.task import Task
from accord.core.scheduling.matching import Queue
from accord.ports.store import QueueStore
from accord.stores.mongodb.database import (
    QUERY_TIMEOUT_MILLISECONDS,
    UNLIMITED_BATCH_SIZE,
    Database,
    Document,
)
from accord.stores.mongodb.tasks import decode_task, scoped_key


class IndexQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A ``find`` query that is pinned to a named index."""

    where: Document
    index: str
    order: tuple[tuple[str, int], ...] = ()
    limit: int = 0
    skip: int = 0
    fields: tuple[str, ...] = ("document",)
    timeout_milliseconds: int = QUERY_TIMEOUT_MILLISECONDS

    def run(self, database: Database, collection: str = "tasks") -> list[Document]:
        cursor = database[collection].find(
            self.where,
            dict.fromkeys(self.fields, 1),
            sort=list(self.order) or None,
            limit=self.limit,
            skip=self.skip,
            batch_size=UNLIMITED_BATCH_SIZE,
            hint=self.index,
            max_time_ms=self.timeout_milliseconds,
        )
        return list(cursor)

    def read_tasks(self, database: Database) -> list[Task]:
        """Run the query, retrying after a failover, and decode the tasks."""
        return [decode_task(document) for document in database.read(lambda: self.run(database))]


class MongoQueueStore(QueueStore):
    """Queue queries on MongoDB."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def queues(self) -> dict[str, TaskId]:
        return self._database.read(lambda: read_queue_heads(self._database))

    def queued_ids(self, queue: str, after: TaskId | None, limit: int) -> list[TaskId]:
        query = queued_query(queue, after, limit)
        return [
            document["_id"] for document in self._database.read(lambda: query.run(self._database))
        ]

    def count_queued(
        self, queue: str, before: TaskId | None = None, limit: int | None = None
    ) -> int:
        return self._database.read(lambda: count_ready(self._database, queue, before, limit))

    def due_tasks(self, now: float, limit: int) -> list[Task]:
        return due_query(now, limit).read_tasks(self._database)

    def next_due_time(self) -> float | None:
        documents = self._database.read(lambda: next_due_query().run(self._database))
        return documents[0]["due"] if documents else None

    def users_to_assimilate(self) -> list[UserName]:
        users: list[UserName] = []

        def read_next() -> list[Document]:
            return next_user_to_assimilate_query(users[-1] if users else "").run(self._database)

        while documents := self._database.read(read_next):
            users.append(documents[0]["user"])
        return users

    def tasks_to_assimilate(
        self, user: UserName, limit: int, after: TaskId | None = None
    ) -> list[Task]:
        return to_assimilate_query(user, after, limit).read_tasks(self._database)

    def purge_keys(self, after: str, before: str, limit: int) -> list[str]:
        query = IndexQuery(
            where={"purge_key": {"$gt": after, "$lt": before}},
            index="purge_key",
            order=(("purge_key", 1),),
            limit=limit,
            fields=("purge_key",),
        )
        return [d["purge_key"] for d in self._database.read(lambda: query.run(self._database))]

    def count_held_by(self, holder: ExecutorName) -> int:
        tasks = self._database["tasks"]
        return self._database.read(
            lambda: tasks.count_documents({"held_by": holder}, hint="held_by")
        )

    def tasks_held_by(self, holder: ExecutorName, limit: int = 0) -> list[Task]:
        return sorted(
            held_query(holder, limit).read_tasks(self._database), key=lambda task: task.id
        )


def get_tasks(database: Database, ids: Collection[TaskId]) -> list[Task]:
    """Return the tasks of those ids that exist."""
    return (
        IndexQuery(where={"_id": {"$in": list(ids)}}, index="_id_").read_tasks(database)
        if ids
        else []
    )


def due_query(now: float, limit: int) -> IndexQuery:
    where = {"has_deadline": True, "due": {"$lte": now}}
    return IndexQuery(where=where, index="due", order=(("due", 1), ("_id", 1)), limit=limit)


def next_due_query() -> IndexQuery:
    where = {"has_deadline": True}
    return IndexQuery(where=where, index="due", order=(("due", 1),), limit=1, fields=("due",))


def next_user_to_assimilate_query(after: str) -> IndexQuery:
    where = {"assimilate": True, "user": {"$gt": after}}
    return IndexQuery(
        where=where, index="user_assimilate", order=(("user", 1),), limit=1, fields=("user",)
    )


def to_assimilate_query(user: UserName, after: TaskId | None, limit: int) -> IndexQuery:
    where = {"assimilate": True, "user": user, "_id": {"$gt": after or ""}}
    return IndexQuery(where=where, index="user_assimilate", order=(("_id", 1),), limit=limit)


def held_query(holder: ExecutorName, limit: int = 0) -> IndexQuery:
    return IndexQuery(where={"held_by": holder}, index="held_by", limit=limit)


def batch_tasks_query(
    batch: BatchId, statuses: Sequence[Status], after: TaskId | None, limit: int
) -> IndexQuery:
    where = {
        "in_batch": True,
        "batch": batch,
        "status": {"$in": status_values(statuses)},
        "_id": {"$gt": after or ""},
    }
    return IndexQuery(where=where, index="batch_status", order=(("_id", 1),), limit=limit)


def status_values(statuses: Sequence[str]) -> list[str]:
    """Return the matching status keys, or all if none is given, so that one index serves both cases."""
    return select_status_keys(statuses or tuple(Status))


def queued_query(queue: str, after: TaskId | None, limit: int) -> IndexQuery:
    priority = Queue.parse(queue).priority
    where = {"is_ready": True, "ready": queue, "priority": priority, "_id": {"$gt": after or ""}}
    return IndexQuery(where=where, index="ready", order=(("_id", 1),), limit=limit, fields=("_id",))


def keys_query(keys: Collection[tuple[UserName, str]]) -> IndexQuery:
    return IndexQuery(where={"key": {"$in": [scoped_key(*key) for key in keys]}}, index="key")


def read_queue_heads(database: Database) -> dict[str, TaskId]:
    """Return the first task of each queue that has ready tasks."""
    order = {"is_ready": 1, "ready": 1, "priority": -1, "_id": 1}
    pipeline: list[Document] = [
        {"$match": {"is_ready": True}},
        {"$sort": order},
        {"$group": {"_id": "$ready", "first": {"$first": "$_id"}}},
    ]
    groups = database["tasks"].aggregate(
        pipeline, hint="ready", maxTimeMS=QUERY_TIMEOUT_MILLISECONDS
    )
    return {document["_id"]: TaskId(document["first"]) for document in groups}


def count_ready(database: Database, key: str, before: TaskId | None, max_count: int | None) -> int:
    """Count a queue's ready tasks (only those older than ``before``, if given), up to ``max_count``."""
    where: Document = {"is_ready": True, "ready": key}
    if before is not None:
        where["_id"] = {"$lt": before}
    limit: Document = {} if max_count is None else {"limit": max_count}
    return int(database["tasks"].count_documents(where, hint="ready", **limit))
