"""Queries for tasks that need action: those that are ready to be sent, have an expired timer, await
their result handler or are assigned to an executor.

Each query scans one index; ``tests/integration/stores/test_sqlite_plans.py`` checks the query plans.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Collection

from accord.core.model.ids import ExecutorName, TaskId, UserName
from accord.core.model.task import Task
from accord.core.scheduling.matching import Queue
from accord.ports.clock import Clock
from accord.ports.store import QueueStore
from accord.stores.sqlite.database import TASK_DOCUMENT, ReaderPool, json_array
from accord.stores.sqlite.rows import read_tasks
from accord.stores.sqlite.writer import GroupCommitWriter

PURGE_KEYS_SQL = (
    "SELECT purge_order FROM tasks INDEXED BY tasks_purge "
    "WHERE purge_order > ? AND purge_order < ? ORDER BY purge_order LIMIT ?"
)
GET_TASKS_SQL = (
    f"SELECT {TASK_DOCUMENT} FROM json_each(?) AS wanted "
    "CROSS JOIN tasks AS t INDEXED BY tasks_id ON t.id = wanted.value ORDER BY wanted.key"
)
QUEUE_ID_SQL = "SELECT id FROM queues WHERE key = ?"
ALL_QUEUE_HEADS_SQL = """
WITH RECURSIVE heads (head) AS (
  SELECT (
    SELECT queue || ' ' || id FROM tasks INDEXED BY tasks_ready WHERE queue IS NOT NULL
      ORDER BY queue, priority DESC, id LIMIT 1
  )
  UNION ALL
  SELECT (
    SELECT t.queue || ' ' || t.id FROM tasks AS t INDEXED BY tasks_ready
      WHERE t.queue > CAST(heads.head AS INTEGER) ORDER BY t.queue, t.priority DESC, t.id LIMIT 1
  ) FROM heads WHERE heads.head IS NOT NULL
)
SELECT queues.key, substr(head, instr(head, ' ') + 1)
  FROM heads CROSS JOIN queues ON queues.id = CAST(head AS INTEGER)
"""
"""A statement that returns each queue's key and first task, with one index seek each."""
QUEUED_IDS_SQL = (
    f"SELECT id FROM tasks INDEXED BY tasks_ready WHERE queue = ({QUEUE_ID_SQL}) "
    "AND priority = ? AND id > ? ORDER BY id LIMIT ?"
)
COUNT_QUEUED_SQL = (
    "SELECT count(*) FROM (SELECT 1 FROM tasks INDEXED BY tasks_ready "
    f"WHERE queue = ({QUEUE_ID_SQL}) AND id < ? LIMIT ?)"
)
MAX_TASK_ID = "~"
"""A string that sorts after every task ID."""
DUE_TASKS_SQL = (
    f"SELECT {TASK_DOCUMENT} FROM tasks AS t INDEXED BY tasks_due WHERE transition_time <= ? "
    "ORDER BY transition_time, id LIMIT ?"
)
NEXT_DUE_SQL = "SELECT min(transition_time) FROM tasks WHERE transition_time IS NOT NULL"
NEXT_USER_TO_ASSIMILATE_SQL = (
    "SELECT user FROM tasks INDEXED BY tasks_assimilate WHERE assimilate = 1 AND user > ? "
    "ORDER BY user LIMIT 1"
)
TO_ASSIMILATE_SQL = (
    f"SELECT {TASK_DOCUMENT} FROM tasks AS t INDEXED BY tasks_assimilate "
    "WHERE assimilate = 1 AND user = ? AND id > ? ORDER BY id LIMIT ?"
)
HELD_TASKS_SQL = (
    f"SELECT {TASK_DOCUMENT} FROM assignments CROSS JOIN tasks AS t INDEXED BY tasks_id "
    "ON t.id = assignments.task WHERE assignments.executor = ? ORDER BY assignments.task LIMIT ?"
)


class SqliteQueueStore(QueueStore):
    """Queue queries on SQLite."""

    def __init__(self, readers: ReaderPool) -> None:
        self._readers = readers

    def queues(self) -> dict[str, TaskId]:
        return dict(self._readers.fetch_all(ALL_QUEUE_HEADS_SQL))

    def queued_ids(self, queue: str, after: TaskId | None, limit: int) -> list[TaskId]:
        values = (queue, Queue.parse(queue).priority, after or "", limit)
        return [task_id for (task_id,) in self._readers.fetch_all(QUEUED_IDS_SQL, *values)]

    def count_queued(
        self, queue: str, before: TaskId | None = None, limit: int | None = None
    ) -> int:
        values = (queue, before or MAX_TASK_ID, -1 if limit is None else limit)
        count: int = self._readers.fetch_all(COUNT_QUEUED_SQL, *values)[0][0]
        return count

    def due_tasks(self, now: float, limit: int) -> list[Task]:
        return read_tasks(self._readers.fetch_all(DUE_TASKS_SQL, now, limit))

    def next_due_time(self) -> float | None:
        earliest: float | None = self._readers.fetch_all(NEXT_DUE_SQL)[0][0]
        return earliest

    def users_to_assimilate(self) -> list[UserName]:
        users: list[UserName] = []
        while rows := self._readers.fetch_all(
            NEXT_USER_TO_ASSIMILATE_SQL, users[-1] if users else ""
        ):
            users.append(rows[0][0])
        return users

    def tasks_to_assimilate(
        self, user: UserName, limit: int, after: TaskId | None = None
    ) -> list[Task]:
        return read_tasks(self._readers.fetch_all(TO_ASSIMILATE_SQL, user, after or "", limit))

    def purge_keys(self, after: str, before: str, limit: int) -> list[str]:
        return [key for (key,) in self._readers.fetch_all(PURGE_KEYS_SQL, after, before, limit)]

    def count_held_by(self, holder: ExecutorName) -> int:
        query = "SELECT count(*) FROM assignments WHERE executor = ?"
        return int(self._readers.fetch_all(query, holder)[0][0])

    def tasks_held_by(self, holder: ExecutorName, limit: int = 0) -> list[Task]:
        return read_tasks(self._readers.fetch_all(HELD_TASKS_SQL, holder, limit or -1))


QUEUE_ID_TTL_SECONDS = 600.0
"""Minimum lifetime of a queue ID after its last use, since a write that uses it may be in flight."""

PRUNE_QUEUES_SQL = (
    "DELETE FROM queues WHERE id NOT IN (SELECT value FROM json_each(?)) "
    "AND id < (SELECT max(id) FROM queues) "  # or SQLite would reuse the highest ID
    "AND NOT EXISTS (SELECT 1 FROM tasks INDEXED BY tasks_ready WHERE queue = queues.id)"
)


class QueueIdCache:
    """Maps queue keys to integer IDs, which keeps the index of ready tasks small. Thread-safe.

    A key consists of the tasks' requirements and user, so new keys keep appearing. Adding one occasionally
    prunes the IDs of empty queues.
    """

    def __init__(self, writer: GroupCommitWriter, clock: Clock) -> None:
        self._writer = writer
        self._clock = clock
        self._lock = threading.Lock()
        self._recent_ids: dict[str, int] = {}
        """IDs requested since the last pruning."""
        self._pruned_at = clock.monotonic()

    def get_id(self, key: str) -> int:
        """Return a queue's ID, allocating one if needed."""
        queue_id = self._recent_ids.get(key)
        if queue_id is None:
            with self._lock:
                queue_id = self._recent_ids.get(key) or self._load(key)
        return queue_id

    def _load(self, key: str) -> int:
        now = self._clock.monotonic()
        in_use = (
            list(self._recent_ids.values())
            if now >= self._pruned_at + QUEUE_ID_TTL_SECONDS
            else None
        )
        queue_id = self._writer.execute(lambda db: get_or_create_queue_id(db, key, in_use))
        if in_use is not None:
            self._recent_ids = {}
            self._pruned_at = now
        self._recent_ids[key] = queue_id
        return queue_id


def get_or_create_queue_id(
    db: sqlite3.Connection, key: str, in_use: Collection[int] | None = None
) -> int:
    """Return the queue's ID. If ``in_use`` is given, also prune the empty queues that are not in it."""
    db.execute("INSERT OR IGNORE INTO queues (key) VALUES (?)", (key,))
    queue_id: int = db.execute(QUEUE_ID_SQL, (key,)).fetchone()[0]
    if in_use is not None:
        db.execute(PRUNE_QUEUES_SQL, (json_array([queue_id, *in_use]),))
    return queue_id
