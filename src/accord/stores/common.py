"""The common parts of the stores on SQLite and on MongoDB."""

from __future__ import annotations

import hashlib
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

import msgspec

from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.status import (
    OPEN,
    Index,
)
from accord.core.lifecycle.transitioner import given_up
from accord.core.model.ids import Digest, TaskId
from accord.core.model.replica import Phase
from accord.core.model.task import Task
from accord.ports.clock import Clock
from accord.ports.store import Feed, Notice

T = TypeVar("T")
Versioned = TypeVar("Versioned", Task, Batch)

CAPACITY = 10_000
"""Notices that a subscriber may leave unread; beyond it they are dropped and it is told so."""


PLAIN = (Phase.FETCHING, Phase.RUNNING)
"""Phases that say the same status as the document alone."""

Dropped = tuple[TaskId, int | None]
"""A replica of a task, or all of them."""


def next_version(record: Versioned) -> Versioned:
    """Return the task or batch as it is to be stored: its version one more."""
    return msgspec.structs.replace(record, version=record.version + 1)


def silent_since(batch: Batch) -> float | None:
    """Return the time by which ``stale_batches`` finds a batch, or None if it cannot go stale."""
    return batch.changed if batch.closed is None and not batch.stays_open else None


def copy_blob(chunks: Iterable[bytes], write: Callable[[bytes], None]) -> tuple[Digest, int]:
    """Pass each chunk to ``write``. Return the digest of the whole and its size in bytes."""
    hasher, size = hashlib.sha256(), 0
    for chunk in chunks:
        hasher.update(chunk)
        size += len(chunk)
        write(chunk)
    return Digest(hasher.hexdigest()), size


def portions(items: Iterable[T], size: Callable[[T], int], most: int) -> Iterator[list[T]]:
    """Yield the items in portions, each of which ends where the sum of their sizes reaches ``most``."""
    portion: list[T] = []
    room = most
    for item in items:
        portion.append(item)
        room -= size(item)
        if room <= 0:
            yield portion
            portion, room = [], most
    if portion:
        yield portion


def notices_of(task: Task, index: Index) -> tuple[Notice, ...]:
    held_by = index.held_by
    if any(map(given_up, task.replicas)):  # whose executors may be alive, and at it still
        more = {r.executor for r in task.replicas if given_up(r) and r.executor}
        held_by = tuple(sorted({*held_by, *more}))
    notice = Notice(task=task.id, ready=index.ready, held_by=held_by)
    return (notice,) if task.finishes is None else (notice, Notice(batch=task.finishes))


class BoundedFeed(Feed):
    """A subscription (port ``Feed``) that never makes a writer wait."""

    def __init__(self, clock: Clock, forget: Callable[[BoundedFeed], None], capacity: int) -> None:
        self._clock = clock
        self._forget = forget
        self._capacity = capacity
        self._changed = threading.Condition()
        self._notices: deque[Notice] = deque()
        self._closed = False

    def next(self, timeout: float) -> Sequence[Notice]:
        deadline = self._clock.monotonic() + timeout
        with self._changed:
            while not self._notices and not self._closed:
                left = deadline - self._clock.monotonic()
                if left <= 0:
                    return ()
                self._clock.wait(self._changed, left)
            found = tuple(self._notices)
            self._notices.clear()
            return found

    def close(self) -> None:
        self._forget(self)
        with self._changed:
            self._closed = True
            self._notices.clear()
            self._changed.notify_all()

    def put(self, notices: Sequence[Notice]) -> None:
        """Add notices; where they are too many, all give way to one that says so."""
        with self._changed:
            if self._closed:
                return
            self._notices.extend(notices)
            if len(self._notices) > self._capacity:
                self._notices.clear()
                self._notices.append(Notice())
            self._changed.notify_all()


class Feeds:
    """The subscriptions of one store."""

    def __init__(self, clock: Clock, capacity: int = CAPACITY) -> None:
        self._clock = clock
        self._capacity = capacity
        self._lock = threading.Lock()
        self._open: tuple[BoundedFeed, ...] = ()

    def subscribe(self) -> BoundedFeed:
        feed = BoundedFeed(self._clock, self._forget, self._capacity)
        with self._lock:
            self._open = (*self._open, feed)
        return feed

    def tell(self, notices: Sequence[Notice]) -> None:
        if notices:
            for feed in self._open:
                feed.put(notices)

    def close(self) -> None:
        for feed in self._open:
            feed.close()

    def _forget(self, feed: BoundedFeed) -> None:
        with self._lock:
            self._open = tuple(f for f in self._open if f is not feed)


class StoreTime:
    """The wall clock, made to never run backwards and never to stand still.

    Where the machine's clock is set back, time goes on from where it was at the pace of the
    monotonic clock; where it is set forward, this follows.
    """

    def __init__(self, clock: Clock, wall: Callable[[], float] | None = None) -> None:
        self._clock = clock
        self._wall = wall or clock.now
        """The clock that is followed; by default this machine's."""
        self._lock = threading.Lock()
        self._now = self._wall()
        self._monotonic = clock.monotonic()

    def now(self) -> float:
        with self._lock:
            monotonic = self._clock.monotonic()
            passed = self._now + (monotonic - self._monotonic)
            self._now = max(self._wall(), passed)
            self._monotonic = monotonic
            return self._now


_OPEN = frozenset(status.value for status in OPEN)


class CounterChanges:
    """The sum of what one commit changes in the counters of users and batches, so that each counter is
    written once. Statuses stand by their values.
    """

    def __init__(self) -> None:
        self.users: defaultdict[tuple[str, str], int] = defaultdict(int)
        self.batches: defaultdict[tuple[str, str], int] = defaultdict(int)
        self.ended: defaultdict[str, int] = defaultdict(int)

    def leave(self, user: str, status: str, batch: str | None) -> None:
        self.users[user, status] -= 1
        if batch is not None:
            self.batches[batch, status] -= 1

    def enter(self, user: str, status: str, batch: str | None) -> None:
        self.users[user, status] += 1
        if batch is not None:
            self.batches[batch, status] += 1

    def end(self, status: str, batch: str | None, former: str | None) -> None:
        """A task of a batch that is done now, and perhaps was not before."""
        if batch is not None and status not in _OPEN and (former is None or former in _OPEN):
            self.ended[batch] += 1
