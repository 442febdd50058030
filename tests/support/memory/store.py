"""An in-memory ``Store``.

One lock makes every call atomic. The tables mirror a database's indexes, so costs scale alike.

This third store exists because it halves the CPU time of the judicator tests: 72 s, against 136 s with
SQLite on a RAM disk. ``tests.integration.stores.test_store_properties`` compares the two.
"""

from __future__ import annotations

import bisect
import itertools
import threading
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, Protocol

import msgspec

from accord.core.lifecycle.batch import Batch, BatchCounters, BatchQuery, batch_blobs
from accord.core.lifecycle.status import (
    MAX_EXACT_TOTAL,
    DeadLetterGroup,
    Status,
    TaskIndex,
    TaskPage,
    TaskQuery,
    TaskSummary,
    index_of,
    search_text_of,
    summary_of,
)
from accord.core.lifecycle.status_keys import status_key_of
from accord.core.model.errors import Conflict, Fenced
from accord.core.model.ids import (
    BatchId,
    ExecutorName,
    ProblemName,
    TaskId,
    UserName,
)
from accord.core.model.serialization import encode
from accord.core.model.task import NEVER, Task, referenced_blobs
from accord.core.model.user import DiskSpace
from accord.ports.clock import Clock
from accord.ports.store import (
    Fence,
    KeyValue,
    Record,
    RecordKind,
    Store,
    TaskScore,
    Writes,
)
from accord.stores.common import StoreClock
from tests.support.memory.batches import Batches, CounterChanges
from tests.support.memory.records import MemoryAccounts, MemoryExecutors, MemoryOutput, MemoryValues


class _Ordered(Protocol):
    def __lt__(self, other: Any, /) -> bool: ...


class _Sorted[T: _Ordered](list[T]):
    """A sorted list, for keys that are unique in it."""

    def put(self, key: T) -> None:
        bisect.insort(self, key)

    def drop(self, key: T) -> None:
        del self[bisect.bisect_left(self, key)]


class _Tasks:
    """Tasks and their indexes."""

    def __init__(self) -> None:
        self.by_id: dict[TaskId, tuple[Task, TaskIndex]] = {}
        self.ids: _Sorted[TaskId] = _Sorted()
        self.keys: dict[tuple[UserName, str], TaskId] = {}
        self.ready: dict[str, _Sorted[TaskId]] = {}
        self.due: _Sorted[tuple[float, TaskId]] = _Sorted()
        self.assimilate: _Sorted[TaskId] = _Sorted()
        self.held: dict[ExecutorName, _Sorted[TaskId]] = {}
        self.counts: Counter[tuple[UserName, Status]] = Counter()
        self.members: dict[BatchId, _Sorted[TaskId]] = {}
        self.stored: Counter[UserName] = Counter()

    def index(self, id_: TaskId) -> TaskIndex | None:
        """Return a task's index entry, if the task exists."""
        entry = self.by_id.get(id_)
        return entry[1] if entry else None

    def put(self, task: Task, index: TaskIndex) -> None:
        """Insert or replace."""
        if task.id in self.by_id:
            self._unindex(*self.by_id[task.id])
        else:
            self.ids.put(task.id)
        self.by_id[task.id] = (task, index)
        self._index(task, index)

    def remove(self, id_: TaskId) -> None:
        self._unindex(*self.by_id.pop(id_))
        self.ids.drop(id_)

    def _index(self, task: Task, index: TaskIndex) -> None:
        self.stored[task.user] += len(encode(task)) + index.charge_offset
        self.counts[task.user, index.status] += 1
        if task.key is not None:
            self.keys[task.user, task.key] = task.id
        if index.ready is not None:
            self.ready.setdefault(index.ready, _Sorted()).put(task.id)
        if index.transition_time < NEVER:
            self.due.put((index.transition_time, task.id))
        if index.assimilate:
            self.assimilate.put(task.id)
        for name in index.held_by:
            self.held.setdefault(name, _Sorted()).put(task.id)
        if index.batch is not None:
            self.members.setdefault(index.batch, _Sorted()).put(task.id)

    def _unindex(self, task: Task, index: TaskIndex) -> None:
        self.stored[task.user] -= len(encode(task)) + index.charge_offset
        self.counts[task.user, index.status] -= 1
        if task.key is not None:
            del self.keys[task.user, task.key]
        if index.ready is not None:
            _remove_from(self.ready, index.ready, task.id)
        if index.transition_time < NEVER:
            self.due.drop((index.transition_time, task.id))
        if index.assimilate:
            self.assimilate.drop(task.id)
        for name in index.held_by:
            _remove_from(self.held, name, task.id)
        if index.batch is not None:
            _remove_from(self.members, index.batch, task.id)

    def documents(self, ids: Sequence[TaskId]) -> list[Task]:
        return [self.by_id[id_][0] for id_ in ids]


def _remove_from[K, T: _Ordered](table: dict[K, _Sorted[T]], key: K, item: T) -> None:
    table[key].drop(item)
    if not table[key]:
        del table[key]


class MemoryStore(MemoryExecutors, MemoryAccounts, MemoryValues, MemoryOutput, Store):
    def __init__(self, clock: Clock) -> None:
        self._time = StoreClock(clock)
        self._fence = Fence()
        self._lock = threading.RLock()
        self._tasks = _Tasks()
        self._batches = Batches()
        MemoryExecutors.__init__(self, self._lock)
        MemoryAccounts.__init__(self, self._lock)
        MemoryValues.__init__(self, self._lock, self._time.now)
        MemoryOutput.__init__(self, self._lock)
        self.disk = DiskSpace(free=1 << 40, size=1 << 40)
        """What ``space`` returns."""

    def now(self) -> float:
        return self._time.now()

    # -- commits -------------------------------------------------------------------------

    def read_fence(self) -> Fence:
        return self._fence

    def replace_fence(self, fence: Fence, expected: Fence) -> bool:
        with self._lock:
            if self._fence != expected:
                return False
            self._fence = fence
            return True

    def commit(self, token: str, writes: Writes) -> list[BatchId]:
        indexed = [(task, index_of(task)) for task in (*writes.added, *writes.updated)]
        with self._lock:
            self._check_token(token)
            self._check_tasks(writes)
            self._batches.check(writes)

            self._fence = msgspec.structs.replace(self._fence, commits=self._fence.commits + 1)
            for batch in writes.added_batches:
                self._batches.add(batch, self._count_tasks(batch.id))
            for batch in writes.updated_batches:
                self._batches.replace(batch)
            for batch in (*writes.added_batches, *writes.updated_batches):
                self._set_references(
                    f"batch {batch.id}", batch.user, batch_blobs(batch), batch.created
                )

            changes = CounterChanges()
            for task, index in indexed:
                self._set_references(task.id, task.user, referenced_blobs(task), task.add_time)
                changes.count(self._tasks.index(task.id), index)
                self._tasks.put(task, index)
            for id_ in writes.purged:
                if id_ in self._tasks.by_id:
                    task = self._tasks.by_id[id_][0]
                    self._set_references(id_, task.user, (), task.add_time)
                    changes.count(self._tasks.index(id_), None)
                    self._tasks.remove(id_)
                    self.drop_output(id_)

            for batch_id, drift in writes.corrections.items():
                changes.deltas.update({(batch_id, status): n for status, n in drift.items()})
            for batch_id in writes.purged_batches:
                if batch_id not in self._tasks.members:
                    for batch, _ in self._batches.get([batch_id]).values():
                        self._set_references(f"batch {batch_id}", batch.user, (), batch.created)
                    self._batches.remove(batch_id)

            self._write_executors(writes)
            return self._batches.apply_changes(changes, self.now())

    def _check_token(self, token: str) -> None:
        if token != self._fence.token:
            raise Fenced

    def _check_tasks(self, writes: Writes) -> None:
        keys = [(task.user, task.key) for task in writes.added if task.key is not None]
        ids = [task.id for task in writes.added]
        if len({*keys, *ids}) < len(keys) + len(ids):
            raise Conflict
        if any(key in self._tasks.keys for key in keys) or self.get(ids):
            raise Conflict
        for task in writes.updated:
            stored = self._tasks.by_id.get(task.id)
            if stored is None or stored[0].version + 1 != task.version:
                raise Conflict

    # -- tasks ---------------------------------------------------------------------------

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        with self._lock:
            return {i: self._tasks.by_id[i][0] for i in ids if i in self._tasks.by_id}

    def tasks_by_key(self, keys: Collection[tuple[UserName, str]]) -> list[Task]:
        with self._lock:
            ids = [self._tasks.keys[key] for key in set(keys) if key in self._tasks.keys]
            return self._tasks.documents(ids)

    def search(self, query: TaskQuery) -> TaskPage:
        with self._lock:
            ids = self._candidate_ids(query)
            for holder in query.holders:
                held = {task.id for task in self.tasks_held_by(holder)}
                ids = [task_id for task_id in ids if task_id in held]
            matching = [s for s in map(self._summary, ids) if _matches(s, query)]
        if query.slowest_first:
            matching = [s for s in matching if s.status.done and s.wall_time is not None]
            matching.sort(key=lambda s: (s.wall_time or 0.0, s.id))
        if not query.oldest_first:
            matching.reverse()
        rest = [s for s in matching if query.cursor is None or _is_after_cursor(s, query)]
        items = tuple(rest[: query.limit])
        return TaskPage(
            items=items,
            total=min(len(matching), MAX_EXACT_TOTAL),
            total_is_lower_bound=len(matching) > MAX_EXACT_TOTAL,
            next=items[-1].id if len(rest) > query.limit and not query.slowest_first else None,
        )

    def _candidate_ids(self, query: TaskQuery) -> Sequence[TaskId]:
        if query.batch is None:
            return self._tasks.ids
        return self._tasks.members.get(query.batch, [])

    def _summary(self, id_: TaskId) -> TaskSummary:
        task, index = self._tasks.by_id[id_]
        phases = {number: r.phase for number, r in self._running.get(id_, {}).items()}
        summary = summary_of(task, phases)
        return index.summary if summary.status is index.status else summary

    def task_scores(
        self, problems: Sequence[ProblemName], user: UserName | None = None
    ) -> list[TaskScore]:
        with self._lock:
            rows = [
                (task, index.summary, index.points) for task, index in self._tasks.by_id.values()
            ]
        return [
            TaskScore(
                s.id,
                ProblemName(s.submitted_to or ""),
                s.user,
                s.problem_version or 0,
                s.status,
                points,
                t.retry_of,
                t.add_time,
            )
            for t, s, points in rows
            if s.submitted_to in problems and user in (None, s.user)
        ]

    def task_score_fingerprints(self, problems: Sequence[ProblemName]) -> dict[ProblemName, object]:
        """Return a change marker per problem: here, the attempts themselves."""
        marks: dict[ProblemName, object] = {}
        for name in problems:
            if attempts := self.task_scores([name]):
                marks[name] = tuple(attempts)
        return marks

    def dead_letters(self, user: UserName | None, limit: int) -> list[DeadLetterGroup]:
        with self._lock:
            summaries = [self._summary(id_) for id_ in self._tasks.ids]
        by_group: dict[str, list[TaskSummary]] = {}
        for summary in summaries:
            if summary.dead_letter_group is not None and user in (None, summary.user):
                by_group.setdefault(summary.dead_letter_group, []).append(summary)
        groups = [
            DeadLetterGroup(name=n, count=len(members), latest=members[-1])
            for n, members in by_group.items()
        ]
        return sorted(groups, key=lambda group: (-group.count, group.name))[:limit]

    def counts(self, user: UserName | None = None) -> dict[Status, int]:
        counts: Counter[Status] = Counter()
        with self._lock:
            for (owner, status), number in self._tasks.counts.items():
                if user in (None, owner) and number:
                    counts[status] += number
        return dict(counts)

    def usage_by_user(self) -> dict[UserName, int]:
        with self._lock:
            usage = Counter(self._tasks.stored)
            for batch in self._batches.all():
                usage[batch.user] += len(encode(batch))
            return {user: size for user, size in usage.items() if size}

    def known_damage(self) -> str:
        return ""

    def disk_space(self) -> DiskSpace:
        """Return the disk space that the test has set."""
        return self.disk

    # -- what there is to do -------------------------------------------------------------

    def queues(self) -> dict[str, TaskId]:
        with self._lock:
            return {key: queue[0] for key, queue in self._tasks.ready.items()}

    def queued_ids(self, queue: str, after: TaskId | None, limit: int) -> list[TaskId]:
        with self._lock:
            ids = self._tasks.ready.get(queue, _Sorted())
            first = bisect.bisect_right(ids, after) if after else 0
            return ids[first : first + limit]

    def count_queued(
        self, queue: str, before: TaskId | None = None, limit: int | None = None
    ) -> int:
        with self._lock:
            ids = self._tasks.ready.get(queue, _Sorted())
            return len([id_ for id_ in ids if before is None or id_ < before][:limit])

    def due_tasks(self, now: float, limit: int) -> list[Task]:
        with self._lock:
            upcoming = itertools.islice(self._tasks.due, limit)
            return self._tasks.documents([i for time, i in upcoming if time <= now])

    def next_due_time(self) -> float | None:
        with self._lock:
            return self._tasks.due[0][0] if self._tasks.due else None

    def users_to_assimilate(self) -> list[UserName]:
        with self._lock:
            return sorted({task.user for task in self._tasks.documents(self._tasks.assimilate[:])})

    def tasks_to_assimilate(
        self, user: UserName, limit: int, after: TaskId | None = None
    ) -> list[Task]:
        with self._lock:
            ids = self._tasks.assimilate
            first = bisect.bisect_right(ids, after) if after else 0
            return [t for t in self._tasks.documents(ids[first:]) if t.user == user][:limit]

    def purge_keys(self, after: str, before: str, limit: int) -> list[str]:
        with self._lock:
            keys = [index.purge_key for _, index in self._tasks.by_id.values()]
        return sorted(key for key in keys if key and after < key < before)[:limit]

    def count_held_by(self, holder: ExecutorName) -> int:
        return len(self.tasks_held_by(holder))

    def tasks_held_by(self, holder: ExecutorName, limit: int = 0) -> list[Task]:
        with self._lock:
            task_ids = self._tasks.held.get(holder, _Sorted())
            return self._tasks.documents(task_ids[:limit] if limit else task_ids)

    # -- batches -------------------------------------------------------------------------

    def batch_by_key(self, user: UserName, key: str) -> Batch | None:
        with self._lock:
            return self._batches.by_key(user, key)

    def batches(self, ids: Sequence[BatchId]) -> dict[BatchId, tuple[Batch, BatchCounters]]:
        with self._lock:
            return self._batches.get(ids)

    def search_batches(self, query: BatchQuery) -> list[tuple[Batch, BatchCounters]]:
        with self._lock:
            ids = list(itertools.islice(self._batches.search(query), query.limit))
            return list(self._batches.get(ids).values())

    def due_batches(
        self, limit: int, after: BatchId | None = None
    ) -> list[tuple[Batch, BatchCounters]]:
        with self._lock:
            return list(self._batches.get(self._batches.due(after)[:limit]).values())

    def stale_batches(self, before: float, limit: int) -> list[Batch]:
        with self._lock:
            return self._batches.stale(before)[:limit]

    def expired_batches(self, now: float, limit: int) -> list[Batch]:
        with self._lock:
            return self._batches.expired(now)[:limit]

    def batch_tasks(
        self,
        batch: BatchId,
        statuses: Sequence[Status] = (),
        after: TaskId | None = None,
        limit: int = 100,
    ) -> list[Task]:
        with self._lock:
            ids = self._tasks.members.get(batch, _Sorted())
            rest = ids[bisect.bisect_right(ids, after) :] if after else ids
            matching = (
                i for i in rest if not statuses or self._tasks.by_id[i][1].status in statuses
            )
            return self._tasks.documents(list(itertools.islice(matching, limit)))

    def find_drift(self, batch: BatchId) -> dict[str, int]:
        with self._lock:
            if not (stored := self._batches.get([batch])):
                return {}
            drift = Counter(self._count_tasks(batch))
            drift.subtract(stored[batch][1].counts)
            return {status: amount for status, amount in drift.items() if amount}

    def _count_tasks(self, batch: BatchId) -> dict[str, int]:
        """The tasks of a batch, counted one by one."""
        ids = self._tasks.members.get(batch, _Sorted())
        return dict(Counter(status_key_of(self._tasks.by_id[i][1].summary) for i in ids))

    def dump(self) -> Iterator[Record]:
        with self._lock:
            tables: list[tuple[RecordKind, Iterable[object]]] = [
                (RecordKind.TASK, [task for task, _ in self._tasks.by_id.values()]),
                (RecordKind.BATCH, self._batches.all()),
                (RecordKind.EXECUTOR, list(self._executors.values())),
                (RecordKind.RELIABILITY, list(self._reliability.values())),
                (RecordKind.CREDIT, [self._credit]),
                (RecordKind.USER, list(self._users.values())),
                (RecordKind.TOKEN, list(self._tokens.values())),
                (
                    RecordKind.KEY_VALUE,
                    [KeyValue(name=n, value=v) for n, v in self._values.items()],
                ),
            ]
        return (Record(kind, encode(value)) for kind, values in tables for value in values)

    def close(self) -> None:
        """Do nothing. What is stored can still be read."""


def _matches(summary: TaskSummary, query: TaskQuery) -> bool:
    return (
        query.user in (None, summary.user)
        and (
            query.dead_letter_group is None or summary.dead_letter_group == query.dead_letter_group
        )
        and (query.problem is None or summary.submitted_to == query.problem)
        and (not query.status or summary.status in query.status or summary.verdict in query.status)
        and all(summary.labels.get(k) == v for k, v in query.labels.items())
        and (query.since is None or summary.add_time >= query.since)
        and (query.until is None or summary.add_time < query.until)
        and _matches_text(summary, query.search)
    )


def _matches_text(summary: TaskSummary, text: str) -> bool:
    return text.casefold() in search_text_of(summary) or summary.id.startswith(text.upper())


def _is_after_cursor(summary: TaskSummary, query: TaskQuery) -> bool:
    cursor = query.cursor or ""
    return summary.id > cursor if query.oldest_first else summary.id < cursor
