"""Helpers shared by the SQLite and MongoDB stores."""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from accord.core.lifecycle.batch import SUBMISSION_IDLE_TIMEOUT_SECONDS, Batch
from accord.core.lifecycle.status import (
    OPEN_STATUSES,
)
from accord.core.lifecycle.status_keys import status_of_key
from accord.core.model.ids import BatchId, TaskId
from accord.ports.clock import Clock
from accord.ports.store import TaskScore

ReplicaSelector = tuple[TaskId, int | None]
"""A task ID and a replica number; None selects all of the task's replicas."""


def idle_since(batch: Batch) -> float | None:
    """Return the time from which an open batch counts as idle, or None if it cannot time out."""
    if batch.closed is None and batch.idle_timeout is not None:
        # The time is shifted, so that one index and one cutoff serve every timeout.
        return batch.last_added_at + batch.idle_timeout - SUBMISSION_IDLE_TIMEOUT_SECONDS
    return batch.last_added_at if batch.closed is None and not batch.stays_open else None


def chunk_by_size[T](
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
            chunk = []
            remaining = target_size
    if chunk:
        yield chunk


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

    def advance_to(self, time: float) -> None:
        """Continue from ``time`` if that is later than now."""
        with self._lock:
            self._now = max(self._now, time)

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

    Statuses are given as status keys.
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

    def add_corrections(self, corrections: Mapping[BatchId, Mapping[str, int]]) -> None:
        for batch, drift in corrections.items():
            for status, number in drift.items():
                self.batches[batch, status] += number

    def group_by_batch(self) -> dict[BatchId, dict[str, int]]:
        """Return the deltas of each batch whose tasks were written."""
        deltas: dict[BatchId, dict[str, int]] = {}
        for (batch, status), delta in self.batches.items():
            deltas.setdefault(BatchId(batch), {})[status] = delta
        return deltas

    def count_completion(self, status: str, batch: str | None, previous_status: str | None) -> None:
        """Count a batch's task as ended if it is done now and was not before."""
        if (
            batch is not None
            and status not in _OPEN_STATUSES
            and (previous_status is None or previous_status in _OPEN_STATUSES)
        ):
            self.ended[batch] += 1


def subtract_counts(counted: Mapping[str, int], stored: Mapping[str, int]) -> dict[str, int]:
    """Return what must be added to ``stored`` to get ``counted``, omitting zeros."""
    drift = {
        status: counted.get(status, 0) - stored.get(status, 0) for status in {*counted, *stored}
    }
    return {status: number for status, number in drift.items() if number}


def read_task_score(columns: Iterable[Any]) -> TaskScore:
    """Convert an entry of the index of submissions, which has a status key in place of the status."""
    score = TaskScore._make(columns)
    status = status_of_key(score.status)
    return score if status == score.status else score._replace(status=status.value)
