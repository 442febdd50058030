"""What executors ran in the last minute, and what waits, as the website shows it."""

from __future__ import annotations

import enum
from collections import defaultdict
from collections.abc import Sequence

import msgspec

from accord.core.model.ids import ExecutorName, TaskId, UserName

WINDOW = 60.0
"""Seconds."""
_COLUMNS = 800
"""Spans of time, of all executors together, into which runs are summed."""


class Ended(enum.StrEnum):
    """How a run ended."""

    RUNNING = "running"
    SUCCESS = "success"
    CANCELLED = "cancelled"
    FAILED = "failed"
    """By the program's fault."""
    FAULT = "fault"
    """By a machine's fault: it is tried again."""


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """A run, or several short ones in a row."""

    executor: ExecutorName
    slot: int = 0
    """From 0. Executors do not tell their slots: it is one that was free then."""
    begin: float
    end: float
    """Of one that still runs: now."""
    kind: Ended
    number: int = 1
    seconds: float = 0.0
    """For how long they ran together."""
    task: TaskId
    """Of several, the first."""
    user: UserName


class RunSum(msgspec.Struct, frozen=True, kw_only=True):
    """The runs that ended alike, on all slots of an executor, within a few seconds."""

    executor: ExecutorName
    begin: float
    end: float
    kind: Ended
    number: int
    seconds: float


class Activity(msgspec.Struct, frozen=True, kw_only=True):
    """The runs of the last minute."""

    now: float
    """The store's time."""
    runs: tuple[Run, ...] = ()
    sums: tuple[RunSum, ...] = ()
    """Runs that are too many to be told one by one."""


def summed(runs: Sequence[Run], now: float) -> tuple[RunSum, ...]:
    """Return runs that ended as sums. The more executors there are, the more seconds each sum has."""
    executors = len({run.executor for run in runs})
    step = next((one for one in (1, 2, 3, 5, 10) if executors * WINDOW / one <= _COLUMNS), 20)
    seconds: defaultdict[tuple[ExecutorName, int, Ended], float] = defaultdict(float)
    numbers: defaultdict[tuple[ExecutorName, int, Ended], int] = defaultdict(int)
    for run in runs:
        begin, end = max(run.begin, now - WINDOW), run.end
        dense = run.seconds / (end - run.begin or 1)
        last = int(end // step)
        numbers[run.executor, last, run.kind] += run.number
        for at in range(int(begin // step), last + 1):
            within = min(end, (at + 1) * step) - max(begin, at * step)
            seconds[run.executor, at, run.kind] += dense * within
    return tuple(
        RunSum(
            executor=name,
            begin=max(now - WINDOW, at * step),
            end=min(now, (at + 1) * step),
            kind=kind,
            number=numbers[name, at, kind],
            seconds=spent,
        )
        for (name, at, kind), spent in seconds.items()
    )


class Waiting(msgspec.Struct, frozen=True, kw_only=True):
    """Tasks of one user that wait for the same reason."""

    user: UserName
    number: int
    """Each queue is counted up to 10,000."""
    stuck: bool
    """True if they would not start even with free slots."""
    why: str
    task: TaskId
    """One of them."""


class Backlog(msgspec.Struct, frozen=True, kw_only=True):
    """The tasks that wait for an executor. Those that are stuck come first, then the most."""

    all: tuple[Waiting, ...] = ()

    def of(self, user: str | None) -> list[Waiting]:
        """Return those of a user; None: of all."""
        return [one for one in self.all if user in {None, one.user}]
