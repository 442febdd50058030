"""Finding the tasks that something is to be done about. Each query walks one index.

``tests/integration/stores/test_sqlite_plans.py`` asks SQLite how it would run them all.
"""

from __future__ import annotations

import heapq
import itertools
import json
import sqlite3
import threading
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing

from accord.core.model.ids import ExecutorName, TaskId
from accord.core.model.task import Task
from accord.ports.clock import Clock
from accord.ports.store import QueueStore
from accord.stores.common import StoreTime
from accord.stores.sqlite.database import Readers, listed
from accord.stores.sqlite.rows import read_tasks, task_of
from accord.stores.sqlite.writer import WritingConnection

AGAIN = 10.0
"""Seconds between two looks at all queues."""

GET = (
    "SELECT t.document FROM json_each(?) AS wanted "
    "CROSS JOIN tasks AS t INDEXED BY tasks_id ON t.id = wanted.value ORDER BY wanted.key"
)
CLASS = "SELECT id FROM classes WHERE key = ?"
KEY = "SELECT key FROM classes WHERE id = ?"
HEADS = """
WITH RECURSIVE waiting (head) AS (
  SELECT (
    SELECT class || ' ' || id FROM tasks INDEXED BY tasks_ready WHERE class IS NOT NULL
      ORDER BY class, priority DESC, id LIMIT 1
  )
  UNION ALL
  SELECT (
    SELECT t.class || ' ' || t.id FROM tasks AS t INDEXED BY tasks_ready
      WHERE t.class > CAST(waiting.head AS INTEGER) ORDER BY t.class, t.priority DESC, t.id LIMIT 1
  ) FROM waiting WHERE waiting.head IS NOT NULL
)
SELECT head FROM waiting WHERE head IS NOT NULL
"""
"""The first of each queue, as ``12 01ARZ3NDEKTSV4RRFFQ69G5FAV``: one step of the index for each."""
READY = (
    "SELECT -priority, id, document FROM tasks INDEXED BY tasks_ready "
    f"WHERE class = ({CLASS}) AND id NOT IN (SELECT value FROM json_each(?)) "
    "ORDER BY priority DESC, id LIMIT ?"
)
HEAD = (
    "SELECT id FROM tasks INDEXED BY tasks_ready WHERE class = ? ORDER BY priority DESC, id LIMIT 1"
)
QUEUED = (
    "SELECT count(*) FROM (SELECT 1 FROM tasks INDEXED BY tasks_ready "
    f"WHERE class = ({CLASS}) AND id < ? LIMIT ?)"
)
LAST = "~"
"""It comes after every task's id."""
DUE = (
    "SELECT document FROM tasks INDEXED BY tasks_due WHERE transition_time <= ? "
    "ORDER BY transition_time, id LIMIT ?"
)
NEXT_DUE = "SELECT min(transition_time) FROM tasks WHERE transition_time IS NOT NULL"
TO_ASSIMILATE = (
    "SELECT document FROM tasks INDEXED BY tasks_assimilate WHERE assimilate = 1 AND id > ? "
    "ORDER BY id LIMIT ?"
)
HELD = (
    "SELECT t.document FROM holds CROSS JOIN tasks AS t INDEXED BY tasks_id ON t.id = holds.task "
    "WHERE holds.executor = ? ORDER BY holds.task LIMIT ?"
)
BLOBS = (
    "SELECT seq, blobs FROM tasks INDEXED BY tasks_blobs WHERE blobs IS NOT NULL AND seq > ? "
    "ORDER BY seq LIMIT 1000"
)


class SqliteQueues(QueueStore):
    """The queues of one file. Whoever commits tasks tells ``_heads`` which queues changed."""

    def __init__(self, readers: Readers, time: StoreTime) -> None:
        self._readers = readers
        self._time = time
        self._heads = FirstTasks(readers)

    def queues(self) -> dict[str, TaskId]:
        return self._heads.read(self._time.now())

    def claimable(
        self, keys: Collection[str], limit: int, skip: Sequence[TaskId] = ()
    ) -> list[Task]:
        with self._readers.one() as db:
            found = claimable(db, keys, limit, skip)
        return [task_of(document) for document in found]

    def queued(self, queue: str, before: TaskId | None = None, most: int | None = None) -> int:
        values = (queue, before or LAST, -1 if most is None else most)
        number: int = self._readers.rows(QUEUED, *values)[0][0]
        return number

    def due(self, now: float, limit: int) -> list[Task]:
        return read_tasks(self._readers.rows(DUE, now, limit))

    def next_due(self) -> float | None:
        earliest: float | None = self._readers.rows(NEXT_DUE)[0][0]
        return earliest

    def to_assimilate(self, limit: int, after: TaskId | None = None) -> list[Task]:
        return read_tasks(self._readers.rows(TO_ASSIMILATE, after or "", limit))

    def held_by(self, holder: ExecutorName, limit: int = 0) -> list[Task]:
        return read_tasks(self._readers.rows(HELD, holder, limit or -1))


class FirstTasks:
    """The first task of each queue, kept at hand: after a commit only the queues that it touched are
    looked at again. All are now and then, for the sake of what another process may have written.
    """

    def __init__(self, readers: Readers) -> None:
        self._readers = readers
        self._lock = threading.Lock()
        self._touched: deque[Iterable[int | None]] = deque()
        self._keys: dict[int, str] = {}
        self._first: dict[str, TaskId] = {}
        self._again = 0.0

    def touch(self, numbers: Iterable[int | None]) -> None:
        """A commit added tasks to these queues, or took some from them; it can be read."""
        self._touched.append(numbers)

    def read(self, now: float) -> dict[str, TaskId]:
        """Return the first of each queue, as of all commits that were told before."""
        with self._lock:
            touched: set[int | None] = set()
            while self._touched:
                touched.update(self._touched.popleft())
            if now >= self._again:
                self._again = now + AGAIN
                heads = (head.split(" ") for (head,) in self._readers.rows(HEADS))
                found = {int(number): TaskId(first) for number, first in heads}
                self._keys = {number: self._key(number) for number in found}
                self._first = {self._keys[number]: first for number, first in found.items()}
            else:
                for number in touched:
                    if number is not None:
                        self._look(number)
            return dict(self._first)

    def _look(self, number: int) -> None:
        if rows := self._readers.rows(HEAD, number):
            self._first[self._key(number)] = rows[0][0]
        else:
            self._first.pop(self._keys.get(number, ""), None)

    def _key(self, number: int) -> str:
        if number not in self._keys:
            self._keys[number] = self._readers.rows(KEY, number)[0][0]
        return self._keys[number]


def claimable(
    db: sqlite3.Connection, queues: Collection[str], limit: int, skip: Sequence[TaskId]
) -> list[bytes]:
    """Return ready tasks, merged from an index walk for each queue: the cost follows the limit."""
    passed = listed(skip)
    with ExitStack() as walks:
        begun = (db.execute(READY, (key, passed, limit)) for key in dict.fromkeys(queues))
        merged = heapq.merge(*(walks.enter_context(closing(walk)) for walk in begun))
        return [document for _, _, document in itertools.islice(merged, limit)]


def digests(db: sqlite3.Connection, after: int) -> Iterator[tuple[int, list[str]]]:
    """Yield the digests that each task names, each time with the place to go on from."""
    for seq, blobs in db.execute(BLOBS, (after,)):
        yield seq, json.loads(blobs)


KEPT = 600.0
"""Seconds for which a number outlives its last use at least: a write that has it may be under way."""

CLEAR = (
    "DELETE FROM classes WHERE id NOT IN (SELECT value FROM json_each(?)) "
    "AND id < (SELECT max(id) FROM classes) "  # else its number would be given again
    "AND NOT EXISTS (SELECT 1 FROM tasks INDEXED BY tasks_ready WHERE class = classes.id)"
)


class QueueNumbers:
    """The numbers that queues have in the file, so that a million index entries need not spell them.

    A queue is named by what its tasks need and by whose they are, so new ones keep coming. Whoever adds one
    sometimes clears away those in which nobody waits. Any thread may call this.
    """

    def __init__(self, writer: WritingConnection, clock: Clock) -> None:
        self._writer = writer
        self._clock = clock
        self._lock = threading.Lock()
        self._used: dict[str, int] = {}
        """Numbers that were asked for since the others were last cleared away."""
        self._cleared = clock.monotonic()

    def number(self, key: str) -> int:
        """Return the number of a queue, given to it now where it has none."""
        number = self._used.get(key)
        if number is None:
            with self._lock:
                number = self._used.get(key) or self._find(key)
        return number

    def _find(self, key: str) -> int:
        now = self._clock.monotonic()
        used = list(self._used.values()) if now >= self._cleared + KEPT else None
        number = self._writer.do(lambda db: queue_number(db, key, used))
        if used is not None:
            self._used, self._cleared = {}, now
        self._used[key] = number
        return number


def queue_number(db: sqlite3.Connection, key: str, used: Collection[int] | None = None) -> int:
    """Return the number; where others are ``used``, all but these are cleared away."""
    db.execute("INSERT OR IGNORE INTO classes (key) VALUES (?)", (key,))
    number: int = db.execute(CLASS, (key,)).fetchone()[0]
    if used is not None:
        db.execute(CLEAR, (listed([number, *used]),))
    return number
