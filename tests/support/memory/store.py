"""The store in this process's memory (port ``Store``): nothing outlives the process.

One lock guards everything, so every call is atomic. The tables below mirror the indexes that a
database would keep, so that costs grow alike.

Tests of the judicator take half the time that they take with SQLite on a disk in memory (72 s of CPU, not
136 s), which is why there is a third store.
``tests.integration.stores.test_store_properties`` holds it against SQLite.
"""

from __future__ import annotations

import bisect
import heapq
import itertools
import threading
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Protocol, TypeVar

import msgspec

from accord.core.lifecycle.batch import Batch, BatchQuery, Counters, batch_blobs
from accord.core.lifecycle.status import (
    TOTAL_CEILING,
    Group,
    Index,
    Page,
    Query,
    Status,
    Summary,
    index_of,
    summary_of,
)
from accord.core.model.ids import (
    BatchId,
    Digest,
    ExecutorName,
    ProblemName,
    TaskId,
    UserName,
)
from accord.core.model.serialization import encode
from accord.core.model.task import NEVER, Task, blobs
from accord.core.model.user import Space
from accord.ports.clock import Clock
from accord.ports.store import (
    Attempt,
    Feed,
    KeptValue,
    Notice,
    Record,
    RecordKind,
    ScoresQuery,
    Store,
)
from accord.stores.common import CAPACITY, Feeds, StoreTime, notices_of
from tests.support.memory.batches import Batches, Folding
from tests.support.memory.records import MemoryAccounts, MemoryExecutors, MemoryOutput, MemoryValues


class _Ordered(Protocol):
    def __lt__(self, other: Any, /) -> bool: ...


T = TypeVar("T", bound=_Ordered)

_Rank = tuple[int, TaskId]
"""Sorts by priority, highest first, then by age."""


class _Sorted(list[T]):
    """A sorted list, for keys that are unique in it."""

    def put(self, key: T) -> None:
        bisect.insort(self, key)

    def drop(self, key: T) -> None:
        del self[bisect.bisect_left(self, key)]


class _Tasks:
    """Tasks and their indexes."""

    def __init__(self) -> None:
        self.by_id: dict[TaskId, tuple[Task, Index]] = {}
        self.ids: _Sorted[TaskId] = _Sorted()
        self.keys: dict[tuple[UserName, str], TaskId] = {}
        self.ready: dict[str, _Sorted[_Rank]] = {}
        self.due: _Sorted[tuple[float, TaskId]] = _Sorted()
        self.assimilate: _Sorted[TaskId] = _Sorted()
        self.held: dict[ExecutorName, _Sorted[TaskId]] = {}
        self.counts: Counter[tuple[UserName, Status]] = Counter()
        self.members: dict[BatchId, _Sorted[TaskId]] = {}
        self.stored: Counter[UserName] = Counter()

    def index(self, id_: TaskId) -> Index | None:
        """How it is indexed, if it is there."""
        there = self.by_id.get(id_)
        return there[1] if there else None

    def put(self, task: Task, index: Index) -> None:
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

    def _index(self, task: Task, index: Index) -> None:
        self.stored[task.user] += len(encode(task))
        self.counts[task.user, index.status] += 1
        if task.key is not None:
            self.keys[task.user, task.key] = task.id
        if index.ready is not None:
            self.ready.setdefault(index.ready, _Sorted()).put(_rank(task, index))
        if index.transition_time < NEVER:
            self.due.put((index.transition_time, task.id))
        if index.assimilate:
            self.assimilate.put(task.id)
        for name in index.held_by:
            self.held.setdefault(name, _Sorted()).put(task.id)
        if index.batch is not None:
            self.members.setdefault(index.batch, _Sorted()).put(task.id)

    def _unindex(self, task: Task, index: Index) -> None:
        self.stored[task.user] -= len(encode(task))
        self.counts[task.user, index.status] -= 1
        if task.key is not None:
            del self.keys[task.user, task.key]
        if index.ready is not None:
            _take(self.ready, index.ready, _rank(task, index))
        if index.transition_time < NEVER:
            self.due.drop((index.transition_time, task.id))
        if index.assimilate:
            self.assimilate.drop(task.id)
        for name in index.held_by:
            _take(self.held, name, task.id)
        if index.batch is not None:
            _take(self.members, index.batch, task.id)

    def documents(self, ids: Sequence[TaskId]) -> list[Task]:
        return [self.by_id[id_][0] for id_ in ids]


K = TypeVar("K")


def _take(table: dict[K, _Sorted[T]], key: K, item: T) -> None:
    table[key].drop(item)
    if not table[key]:
        del table[key]


def _rank(task: Task, index: Index) -> _Rank:
    return -index.priority, task.id


class _Commit:
    """What goes into one commit, and what is to be told of it."""

    def __init__(self, tasks: _Tasks) -> None:
        self._tasks = tasks
        self.folding = Folding()
        self.notices: list[Notice] = []

    def put(self, task: Task, index: Index) -> None:
        self.folding.count(self._tasks.index(task.id), index)
        self._tasks.put(task, index)
        self.notices += notices_of(task, index)

    def remove(self, id_: TaskId) -> None:
        self.folding.count(self._tasks.index(id_), None)
        self._tasks.remove(id_)
        self.notices.append(Notice(task=id_))


class MemoryStore(MemoryExecutors, MemoryAccounts, MemoryValues, MemoryOutput, Store):
    """See the module's docstring."""

    def __init__(self, clock: Clock, feed_capacity: int = CAPACITY) -> None:
        self._time = StoreTime(clock)
        self._feeds = Feeds(clock, feed_capacity)
        self._lock = threading.RLock()
        self._tasks = _Tasks()
        self._batches = Batches()
        MemoryExecutors.__init__(self, self._lock)
        MemoryAccounts.__init__(self, self._lock)
        MemoryValues.__init__(self, self._lock)
        MemoryOutput.__init__(self, self._lock)
        self.disk = Space(free=1 << 40, size=1 << 40)
        """What ``space`` answers."""

    def now(self) -> float:
        return self._time.now()

    # -- tasks ---------------------------------------------------------------------------

    def add(self, tasks: Sequence[Task]) -> list[Task]:
        indexed = [(task, index_of(task)) for task in tasks]
        with self._lock, self._commit() as commit:
            kept = []
            for task, index in indexed:
                there = self._there(task)
                if there is None:
                    commit.put(task, index)
                kept.append(there or task)
            return kept

    @contextmanager
    def _commit(self) -> Iterator[_Commit]:
        """Writes that go together: their counters are folded in, then all is told."""
        commit = _Commit(self._tasks)
        yield commit
        due = self._batches.fold(commit.folding, self.now())
        self._feeds.tell([*commit.notices, *(Notice(batch=id_) for id_ in due)])

    def _there(self, task: Task) -> Task | None:
        holder = task.id if task.id in self._tasks.by_id else None
        if holder is None and task.key is not None:
            holder = self._tasks.keys.get((task.user, task.key))
        return self._tasks.by_id[holder][0] if holder is not None else None

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        with self._lock:
            return {i: self._tasks.by_id[i][0] for i in ids if i in self._tasks.by_id}

    def apply(self, changed: Sequence[Task]) -> list[bool]:
        indexed = [(task, index_of(task)) for task in changed]
        with self._lock, self._commit() as commit:
            won = []
            for task, index in indexed:
                there = self._tasks.by_id.get(task.id)
                won.append(there is not None and there[0].version == task.version)
                if won[-1]:
                    commit.put(msgspec.structs.replace(task, version=task.version + 1), index)
            return won

    def purge(self, ids: Sequence[TaskId]) -> int:
        with self._lock, self._commit() as commit:
            found = [i for i in dict.fromkeys(ids) if i in self._tasks.by_id]
            for id_ in found:
                commit.remove(id_)
                self.drop_output(id_)
            return len(found)

    def search(self, query: Query) -> Page:
        with self._lock:
            ids = self._among(query)
            matching = [s for s in map(self._summary, ids) if _matches(s, query)]
        if query.slowest_first:
            matching = [s for s in matching if s.status.done and s.wall_time is not None]
            matching.sort(key=lambda s: (s.wall_time or 0.0, s.id))
        if not query.oldest_first:
            matching.reverse()
        rest = [s for s in matching if query.cursor is None or _after(s, query)]
        items = tuple(rest[: query.limit])
        return Page(
            items=items,
            total=min(len(matching), TOTAL_CEILING),
            more_than_total=len(matching) > TOTAL_CEILING,
            next=items[-1].id if len(rest) > query.limit and not query.slowest_first else None,
        )

    def _among(self, query: Query) -> Sequence[TaskId]:
        if query.batch is None:
            return self._tasks.ids
        return self._tasks.members.get(query.batch, [])

    def _summary(self, id_: TaskId) -> Summary:
        task, index = self._tasks.by_id[id_]
        phases = {number: r.phase for number, r in self._running.get(id_, {}).items()}
        shown = summary_of(task, phases)
        return index.summary if shown.status is index.status else shown

    def attempts(self, query: ScoresQuery) -> list[Attempt]:
        with self._lock:
            found = [(task, index.summary) for task, index in self._tasks.by_id.values()]
        return [
            Attempt(s.id, s.problem, s.user, s.problem_version or 0, s.status, s.score, t.retry_of)
            for t, s in found
            if s.problem in query.problems and query.user in (None, s.user)
        ]

    def attempt_marks(self, problems: Sequence[ProblemName]) -> dict[ProblemName, object]:
        """What changes with them: here, the attempts themselves."""
        found: dict[ProblemName, object] = {}
        for name in problems:
            if attempts := self.attempts(ScoresQuery(problems=(name,))):
                found[name] = tuple(attempts)
        return found

    def dead(self, user: UserName | None, limit: int) -> list[Group]:
        with self._lock:
            summaries = [self._summary(id_) for id_ in self._tasks.ids]
        found: dict[str, list[Summary]] = {}
        for one in summaries:
            if one.dead is not None and user in (None, one.user):
                found.setdefault(one.dead, []).append(one)
        groups = [Group(name=n, number=len(all_), latest=all_[-1]) for n, all_ in found.items()]
        return sorted(groups, key=lambda group: (-group.number, group.name))[:limit]

    def counts(self, user: UserName | None = None) -> dict[Status, int]:
        found: Counter[Status] = Counter()
        with self._lock:
            for (owner, status), number in self._tasks.counts.items():
                if user in (None, owner) and number:
                    found[status] += number
        return dict(found)

    def stored(self) -> dict[UserName, int]:
        with self._lock:
            found = Counter(self._tasks.stored)
            for batch in self._batches.all():
                found[batch.user] += len(encode(batch))
            return {user: size for user, size in found.items() if size}

    def space(self) -> Space:
        """The disk that a test says."""
        return self.disk

    # -- what there is to do -------------------------------------------------------------

    def queues(self) -> dict[str, TaskId]:
        with self._lock:
            return {key: queue[0][1] for key, queue in self._tasks.ready.items()}

    def claimable(
        self, keys: Collection[str], limit: int, skip: Sequence[TaskId] = ()
    ) -> list[Task]:
        passed = frozenset(skip)
        with self._lock:
            found = [self._tasks.ready.get(key, ()) for key in dict.fromkeys(keys)]
            ids = (id_ for _, id_ in heapq.merge(*found) if id_ not in passed)
            return self._tasks.documents(list(itertools.islice(ids, limit)))

    def queued(self, queue: str, before: TaskId | None = None, most: int | None = None) -> int:
        with self._lock:
            ids = [id_ for _, id_ in self._tasks.ready.get(queue, ())]
            return len([id_ for id_ in ids if before is None or id_ < before][:most])

    def due(self, now: float, limit: int) -> list[Task]:
        with self._lock:
            upcoming = itertools.islice(self._tasks.due, limit)
            return self._tasks.documents([i for time, i in upcoming if time <= now])

    def next_due(self) -> float | None:
        with self._lock:
            return self._tasks.due[0][0] if self._tasks.due else None

    def to_assimilate(self, limit: int, after: TaskId | None = None) -> list[Task]:
        with self._lock:
            ids = self._tasks.assimilate
            first = bisect.bisect_right(ids, after) if after else 0
            return self._tasks.documents(ids[first : first + limit])

    def held_by(self, holder: ExecutorName, limit: int = 0) -> list[Task]:
        with self._lock:
            found = self._tasks.held.get(holder, _Sorted())
            return self._tasks.documents(found[:limit] if limit else found)

    # -- batches -------------------------------------------------------------------------

    def put_batch(self, batch: Batch) -> Batch:
        with self._lock:
            there = self._batches.put(batch, self._counted(batch.id))
            if there is batch:
                self._feeds.tell([Notice(batch=batch.id)])
            return there

    def add_to_batch(self, batch: Batch, tasks: Sequence[Task]) -> bool:
        indexed = [(task, index_of(task)) for task in tasks]
        with self._lock:
            if not self._batches.replace(batch):
                return False
            with self._commit() as commit:
                for task, index in indexed:
                    if self._there(task) is None:
                        commit.put(task, index)
                commit.notices.append(Notice(batch=batch.id))
            return True

    def apply_batches(self, changed: Sequence[Batch]) -> list[bool]:
        with self._lock:
            won = [self._batches.replace(batch) for batch in changed]
            told = [Notice(batch=b.id) for b, w in zip(changed, won, strict=True) if w]
            self._feeds.tell(told)
            return won

    def batches(self, ids: Sequence[BatchId]) -> dict[BatchId, tuple[Batch, Counters]]:
        with self._lock:
            return self._batches.get(ids)

    def search_batches(self, query: BatchQuery) -> list[tuple[Batch, Counters]]:
        with self._lock:
            ids = list(itertools.islice(self._batches.search(query), query.limit))
            return list(self._batches.get(ids).values())

    def due_batches(self, limit: int, after: BatchId | None = None) -> list[tuple[Batch, Counters]]:
        with self._lock:
            return list(self._batches.get(self._batches.due(after)[:limit]).values())

    def stale_batches(self, before: float, limit: int) -> list[Batch]:
        with self._lock:
            return self._batches.stale(before)[:limit]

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
            found = (i for i in rest if not statuses or self._tasks.by_id[i][1].status in statuses)
            return self._tasks.documents(list(itertools.islice(found, limit)))

    def recount(self, batch: BatchId) -> bool:
        with self._lock:
            corrected = self._batches.correct(batch, self._counted(batch))
            if corrected:
                self._feeds.tell([Notice(batch=batch)])
            return corrected

    def _counted(self, batch: BatchId) -> dict[Status, int]:
        """The tasks of a batch, counted one by one."""
        ids = self._tasks.members.get(batch, _Sorted())
        return dict(Counter(self._tasks.by_id[i][1].status for i in ids))

    def purge_batch(self, id_: BatchId) -> bool:
        with self._lock:
            gone = id_ not in self._tasks.members and self._batches.remove(id_)
            if gone:
                self._feeds.tell([Notice(batch=id_)])
            return gone

    def feed(self) -> Feed:
        return self._feeds.subscribe()

    def blob_digests(self) -> Iterator[Digest]:
        with self._lock:
            tasks = [task for task, _ in self._tasks.by_id.values()]
            batches = self._batches.all()
        named = itertools.chain(map(blobs, tasks), map(batch_blobs, batches))
        return itertools.chain.from_iterable(named)

    def dump(self) -> Iterator[Record]:
        with self._lock:
            found: list[tuple[RecordKind, Iterable[object]]] = [
                (RecordKind.TASK, [task for task, _ in self._tasks.by_id.values()]),
                (RecordKind.BATCH, self._batches.all()),
                (RecordKind.EXECUTOR, list(self._executors.values())),
                (RecordKind.RELIABILITY, list(self._reliability.values())),
                (RecordKind.CREDIT, [self._credit]),
                (RecordKind.USER, list(self._users.values())),
                (RecordKind.TOKEN, list(self._tokens.values())),
                (RecordKind.KEPT, [KeptValue(name=n, value=v) for n, v in self._kept.items()]),
            ]
        return (Record(kind, encode(value)) for kind, values in found for value in values)

    def close(self) -> None:
        """End all subscriptions; may be called twice. What is stored can still be read."""
        self._feeds.close()


def _matches(found: Summary, query: Query) -> bool:
    return (
        query.user in (None, found.user)
        and (query.dead is None or found.dead == query.dead)
        and (query.problem is None or found.problem == query.problem)
        and (not query.status or found.status in query.status)
        and all(found.labels.get(k) == v for k, v in query.labels.items())
        and (query.since is None or found.add_time >= query.since)
        and (query.until is None or found.add_time < query.until)
        and _speaks_of(found, query.text)
    )


def _speaks_of(found: Summary, text: str) -> bool:
    return text.casefold() in found.name.casefold() or found.id.startswith(text.upper())


def _after(found: Summary, query: Query) -> bool:
    cursor = query.cursor or ""
    return found.id > cursor if query.oldest_first else found.id < cursor
