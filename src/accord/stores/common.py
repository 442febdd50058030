"""Helpers shared by the SQLite and MongoDB stores."""

from __future__ import annotations

import hashlib
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

import msgspec

from accord.core.lifecycle.batch import SUBMISSION_IDLE_TIMEOUT_SECONDS, Batch
from accord.core.lifecycle.status import (
    OPEN_STATUSES,
    TaskIndex,
)
from accord.core.lifecycle.transitioner import timed_out_silently
from accord.core.model.ids import Digest, TaskId
from accord.core.model.replica import Phase
from accord.core.model.task import Task
from accord.ports.clock import Clock
from accord.ports.store import ChangeFeed, ChangeNotice

T = TypeVar("T")
Versioned = TypeVar("Versioned", Task, Batch)

FEED_CAPACITY = 10_000
"""Unread notices per subscriber. On overflow they are dropped and the subscriber is told to rescan."""


STATUS_NEUTRAL_PHASES = (Phase.FETCHING, Phase.RUNNING)
"""Replica phases that do not change the status derived from the task's document."""

ReplicaSelector = tuple[TaskId, int | None]
"""A task ID and a replica number; None selects all of the task's replicas."""


def next_version(record: Versioned) -> Versioned:
    """Return a copy of the task or batch with its version incremented."""
    return msgspec.structs.replace(record, version=record.version + 1)


def idle_since(batch: Batch) -> float | None:
    """Return the timestamp that ``stale_batches`` compares, or None if the batch cannot go stale."""
    if batch.closed is None and batch.idle_timeout is not None:
        # Shifted, so that one index and one cutoff serve every timeout.
        return batch.last_added_at + batch.idle_timeout - SUBMISSION_IDLE_TIMEOUT_SECONDS
    return batch.last_added_at if batch.closed is None and not batch.stays_open else None


def copy_blob(chunks: Iterable[bytes], write: Callable[[bytes], None]) -> tuple[Digest, int]:
    """Pass each chunk to ``write``. Return the digest of the whole and its size in bytes."""
    hasher, size = hashlib.sha256(), 0
    for chunk in chunks:
        hasher.update(chunk)
        size += len(chunk)
        write(chunk)
    return Digest(hasher.hexdigest()), size


def select_unmarked(candidates: Iterable[str], marked: Iterable[Digest]) -> set[str]:
    """Return the digests that are not marked. Stops reading ``marked`` once none is left.

    The marks come from a scan of all tasks, oldest first, and recent tasks rarely decide anything.
    """
    unmarked, marks = set(candidates), iter(marked)
    while unmarked and (digest := next(marks, None)) is not None:
        unmarked.discard(digest)
    return unmarked


def chunk_by_size(
    items: Iterable[T], size: Callable[[T], int], target_size: int
) -> Iterator[list[T]]:
    """Yield lists of items, ending each list once its total size reaches ``target_size``."""
    chunk: list[T] = []
    remaining = target_size
    for item in items:
        chunk.append(item)
        remaining -= size(item)
        if remaining <= 0:
            yield chunk
            chunk, remaining = [], target_size
    if chunk:
        yield chunk


def task_notices(task: Task, index: TaskIndex) -> tuple[ChangeNotice, ...]:
    held_by = index.held_by
    if any(map(timed_out_silently, task.replicas)):  # their executors may still be running them
        abandoned_by = {r.executor for r in task.replicas if timed_out_silently(r) and r.executor}
        held_by = tuple(sorted({*held_by, *abandoned_by}))
    notice = ChangeNotice(
        task=task.id, ready=index.ready, held_by=held_by, is_open=not index.status.done
    )
    return (notice,) if task.reduces is None else (notice, ChangeNotice(batch=task.reduces))


class BoundedFeed(ChangeFeed):
    """A change feed subscription with a bounded buffer, so that writers never block."""

    def __init__(
        self, clock: Clock, unsubscribe: Callable[[BoundedFeed], None], capacity: int
    ) -> None:
        self._clock = clock
        self._unsubscribe = unsubscribe
        self._capacity = capacity
        self._changed = threading.Condition()
        self._notices: deque[ChangeNotice] = deque()
        self._closed = False

    def next(self, timeout: float) -> Sequence[ChangeNotice]:
        deadline = self._clock.monotonic() + timeout
        with self._changed:
            while not self._notices and not self._closed:
                remaining = deadline - self._clock.monotonic()
                if remaining <= 0:
                    return ()
                self._clock.wait(self._changed, remaining)
            notices = tuple(self._notices)
            self._notices.clear()
            return notices

    def close(self) -> None:
        self._unsubscribe(self)
        with self._changed:
            self._closed = True
            self._notices.clear()
            self._changed.notify_all()

    def put(self, notices: Sequence[ChangeNotice]) -> None:
        """Buffer notices. On overflow, replace them all with one empty notice, which requests a rescan."""
        with self._changed:
            if self._closed:
                return
            self._notices.extend(notices)
            if len(self._notices) > self._capacity:
                self._notices.clear()
                self._notices.append(ChangeNotice())
            self._changed.notify_all()


class FeedPublisher:
    """Delivers change notices to all subscribers of one store."""

    def __init__(self, clock: Clock, capacity: int = FEED_CAPACITY) -> None:
        self._clock = clock
        self._capacity = capacity
        self._lock = threading.Lock()
        self._subscribers: tuple[BoundedFeed, ...] = ()

    def subscribe(self) -> BoundedFeed:
        feed = BoundedFeed(self._clock, self._unsubscribe, self._capacity)
        with self._lock:
            self._subscribers = (*self._subscribers, feed)
        return feed

    def publish(self, notices: Sequence[ChangeNotice]) -> None:
        if notices:
            for feed in self._subscribers:
                feed.put(notices)

    def close(self) -> None:
        for feed in self._subscribers:
            feed.close()

    def _unsubscribe(self, feed: BoundedFeed) -> None:
        with self._lock:
            self._subscribers = tuple(f for f in self._subscribers if f is not feed)


class StoreClock:
    """A wall clock that never runs backwards or stalls.

    If the system clock is set back, time continues at the rate of the monotonic clock. Forward jumps are
    followed.
    """

    def __init__(self, clock: Clock, wall: Callable[[], float] | None = None) -> None:
        self._clock = clock
        self._wall = wall or clock.now
        """The clock to follow; this machine's by default."""
        self._lock = threading.Lock()
        self._now = self._wall()
        self._monotonic = clock.monotonic()

    def now(self) -> float:
        with self._lock:
            monotonic = self._clock.monotonic()
            extrapolated = self._now + (monotonic - self._monotonic)
            self._now = max(self._wall(), extrapolated)
            self._monotonic = monotonic
            return self._now


_OPEN_STATUSES = frozenset(status.value for status in OPEN_STATUSES)


class CounterDeltas:
    """Accumulates one commit's changes to user and batch counters, so that each counter is written once.

    Statuses are given as their string values.
    """

    def __init__(self) -> None:
        self.users: defaultdict[tuple[str, str], int] = defaultdict(int)
        self.batches: defaultdict[tuple[str, str], int] = defaultdict(int)
        self.ended: defaultdict[str, int] = defaultdict(int)

    def decrement(self, user: str, status: str, batch: str | None) -> None:
        self.users[user, status] -= 1
        if batch is not None:
            self.batches[batch, status] -= 1

    def increment(self, user: str, status: str, batch: str | None) -> None:
        self.users[user, status] += 1
        if batch is not None:
            self.batches[batch, status] += 1

    def count_completion(self, status: str, batch: str | None, previous_status: str | None) -> None:
        """Count a batch's task as ended if it is done now and was not before."""
        if (
            batch is not None
            and status not in _OPEN_STATUSES
            and (previous_status is None or previous_status in _OPEN_STATUSES)
        ):
            self.ended[batch] += 1
