"""Data for the website's activity view: recent runs, the counts of a day, and the pending tasks.

The view shows each slot as a row.
"""

from __future__ import annotations

import enum
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence

import msgspec

from accord.core.model.ids import ExecutorName, TaskId, UserName

ACTIVITY_WINDOW_SECONDS = 60.0
COARSE_COUNT_SECONDS = 900
"""Runs that ended over an hour ago are counted in intervals of this length, newer ones by the minute."""
_MAX_TIME_BUCKETS = 800
"""The maximum number of time buckets for all executors together."""


class RunCategory(enum.StrEnum):
    """How a run ended."""

    RUNNING = "running"
    SUCCESS = "success"
    CANCELLED = "cancelled"
    FAILED = "failed"
    """The program failed."""
    JUDGED = "judged"
    """A submission to a problem got a verdict. The verdict is not recorded, because every user sees
    the runs and a contest may hide verdicts.
    """
    FAULT = "fault"
    """The infrastructure failed, and the task is retried."""


class RunInterval(msgspec.Struct, frozen=True, kw_only=True):
    """One run, or several consecutive short ones merged."""

    executor: ExecutorName
    slot: int = 0
    """The slot in which the run is shown, counted from 0. Executors do not report slot numbers, so
    this is any slot that was free at the time.
    """
    begin: float
    end: float
    """When the run ended, or the current time if it is still running."""
    outcome: RunCategory
    count: int = 1
    seconds: float = 0.0
    """The total run time."""
    task: TaskId
    """The task that ran, or the first task if runs were merged."""
    user: UserName


class RunAggregate(msgspec.Struct, frozen=True, kw_only=True):
    """The runs with the same outcome in one time bucket, across all slots of an executor."""

    executor: ExecutorName
    begin: float
    end: float
    outcome: RunCategory
    count: int
    seconds: float


class RunCount(msgspec.Struct, frozen=True, kw_only=True):
    """The number of runs with one outcome that ended in the interval that starts at ``begin``."""

    begin: int
    outcome: RunCategory
    count: int


class Reruns(msgspec.Struct, frozen=True, kw_only=True):
    """Says that tasks ran again after a machine was lost at ``lost_at``."""

    lost_at: float


def merge_last_reruns(events: Iterable[Reruns | None], now: float) -> Reruns | None:
    """Return the event of the last loss, or None if there was none for a day."""
    recent = [event for event in events if event and now - event.lost_at <= 86400]
    return max(recent, key=lambda event: event.lost_at, default=None)


class RunHistory(msgspec.Struct, frozen=True, kw_only=True):
    """The stored run counts of the last day."""

    counts: tuple[RunCount, ...] = ()
    last_reruns: Reruns | None = None


def compact_counts(counts: Iterable[RunCount], now: float) -> tuple[RunCount, ...]:
    """Add up equal intervals, widen those older than an hour, and drop those older than a day."""
    sums = Counter[tuple[int, RunCategory]]()
    for entry in counts:
        is_coarse = now - entry.begin > 3600
        begin = entry.begin - entry.begin % COARSE_COUNT_SECONDS if is_coarse else entry.begin
        if now - begin <= 86400:
            sums[begin, entry.outcome] += entry.count
    return tuple(
        RunCount(begin=begin, outcome=outcome, count=count)
        for (begin, outcome), count in sorted(sums.items())
    )


class Activity(msgspec.Struct, frozen=True, kw_only=True):
    """The runs of the last minute, and the run counts of the last day."""

    now: float
    """The current time by the store's clock."""
    runs: tuple[RunInterval, ...] = ()
    aggregates: tuple[RunAggregate, ...] = ()
    """Aggregates, used when there are too many runs to list individually."""
    history: tuple[RunCount, ...] = ()
    """The run counts of the last day, in no particular order. Counts of the same interval and
    outcome add up.
    """
    last_reruns: Reruns | None = None


def aggregate_runs(runs: Sequence[RunInterval], now: float) -> tuple[RunAggregate, ...]:
    """Aggregate finished runs into time buckets. The more executors there are, the wider the buckets."""
    executor_count = len({run.executor for run in runs})
    bucket_seconds = next(
        (
            width
            for width in (1, 2, 3, 5, 10)
            if executor_count * ACTIVITY_WINDOW_SECONDS / width <= _MAX_TIME_BUCKETS
        ),
        20,
    )

    seconds: defaultdict[tuple[ExecutorName, int, RunCategory], float] = defaultdict(float)
    counts: defaultdict[tuple[ExecutorName, int, RunCategory], int] = defaultdict(int)
    for run in runs:
        begin = max(run.begin, now - ACTIVITY_WINDOW_SECONDS)
        end = run.end
        utilization = run.seconds / (end - run.begin or 1)
        last_bucket = int(end // bucket_seconds)
        counts[run.executor, last_bucket, run.outcome] += run.count
        for bucket in range(int(begin // bucket_seconds), last_bucket + 1):
            overlap = min(end, (bucket + 1) * bucket_seconds) - max(begin, bucket * bucket_seconds)
            seconds[run.executor, bucket, run.outcome] += utilization * overlap

    return tuple(
        RunAggregate(
            executor=name,
            begin=max(now - ACTIVITY_WINDOW_SECONDS, bucket * bucket_seconds),
            end=min(now, (bucket + 1) * bucket_seconds),
            outcome=kind,
            count=counts[name, bucket, kind],
            seconds=busy_seconds,
        )
        for (name, bucket, kind), busy_seconds in seconds.items()
    )


class PendingGroup(msgspec.Struct, frozen=True, kw_only=True):
    """One user's tasks that are pending for the same reason."""

    user: UserName
    count: int
    """The number of pending tasks. Each queue is counted up to 10,000."""
    stuck: bool
    """True if the tasks would not start even with free slots."""
    explanation: str
    task: TaskId
    """An example task."""


class Backlog(msgspec.Struct, frozen=True, kw_only=True):
    """The tasks waiting for an executor. Stuck groups come first, then the largest."""

    groups: tuple[PendingGroup, ...] = ()

    def for_user(self, user: str | None) -> list[PendingGroup]:
        """Return a user's groups, or all groups if ``user`` is None."""
        return [group for group in self.groups if user in {None, group.user}]
