"""Each lane's use of the executors, which decides which of one user's tasks run next.

A lane is one batch, or all of a user's tasks that belong to no batch. Lanes share time, not a number of
tasks: otherwise each of a hundred short tasks would wait for a long one of another batch.

This is start-time fair queueing. Each user has a virtual clock, which is the usage that a lane had when it
was last served. A lane that is new, or that could not be served, starts there, so waiting earns no credit.
``fair_share.py`` decides between users, and knows nothing of lanes.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from accord.core.model.ids import TaskId, UserName, batch_prefix
from accord.core.scheduling.matching import Queue
from accord.judicator.scheduler.fair_share import RUN_TIME_SMOOTHING_FACTOR
from accord.judicator.scheduler.messages import ReplicaKey

type Lane = str
"""The prefix of the ids of a batch's tasks, or ``SINGLE_TASKS``."""
SINGLE_TASKS: Lane = ""
_MIN_RUN_SECONDS = 0.01
"""Even a program that takes no time occupies its slot for about this long."""
_FIRST_RUN_SECONDS = 1.0
"""The expected time of a run, until one of the user's has ended."""


def lane_of(queue: Queue, task_id: TaskId) -> Lane:
    return batch_prefix(task_id) if queue.in_batches else SINGLE_TASKS


def end_of_lane(lane: Lane) -> str:
    """Return a string that sorts after the ids of a lane, and before those of later batches."""
    return f"{lane}~"


class UserLanes:
    """The usage of one user's lanes that have pending or running tasks, in slot-seconds."""

    def __init__(self) -> None:
        self._clock = 0.0
        self._usage: dict[Lane, float] = {}
        self._references: Counter[Lane] = Counter()
        self._new_lanes: set[Lane] = set()
        """Those that have not been served yet."""
        self._run_seconds: dict[Lane, float] = {}
        """The moving average of the run times of each lane that has had a result."""
        self._last_run_seconds = _FIRST_RUN_SECONDS

    def __len__(self) -> int:
        return len(self._usage)

    def retain(self, lane: Lane) -> None:
        """Keep a lane's usage until ``release`` is called."""
        self._references[lane] += 1
        if lane not in self._usage:
            self._usage[lane] = self._clock
            self._new_lanes.add(lane)

    def release(self, lane: Lane) -> None:
        self._references[lane] -= 1
        if not self._references[lane]:
            del self._references[lane], self._usage[lane]
            self._new_lanes.discard(lane)
            self._run_seconds.pop(lane, None)

    def sort(self, lanes: Iterable[Lane]) -> list[Lane]:
        """Return the lanes in the order of their turns."""
        return sorted(lanes, key=self._usage.__getitem__)

    def measure_lead(self, lanes: Iterable[Lane]) -> float:
        """Return how far the least served of these lanes is ahead of the clock. It may be behind."""
        return min(map(self._usage.__getitem__, lanes), default=self._clock) - self._clock

    def count_turn(self, lane: Lane, rival: Lane, slots: int) -> int:
        """Return how many tasks of ``slots`` slots a lane may start before it is the rival's turn."""
        allowance = self._usage[rival] - max(self._usage[lane], self._clock)
        return max(1, math.ceil(allowance / (slots * self._expect_seconds(lane))))

    def _expect_seconds(self, lane: Lane) -> float:
        return self._run_seconds.get(lane, self._last_run_seconds)

    def charge(self, lane: Lane, slots: int) -> float:
        """Add the expected usage of a run that starts, and return it."""
        expected = slots * self._expect_seconds(lane)
        self._clock = max(self._clock, self._usage[lane])
        self._usage[lane] = self._clock + expected

        # New lanes go first. If they did not move the clock, a stream of them would starve the others.
        if lane in self._new_lanes:
            self._new_lanes.remove(lane)
            self._clock += expected / (len(self._usage) + 1)
        return expected

    def correct(self, lane: Lane, difference: float) -> None:
        """Add what a run has used beyond its expected usage. A refund leaves the lane behind new ones."""
        self._usage[lane] = max(self._usage[lane] + difference, self._clock + _MIN_RUN_SECONDS)

    def note_run_time(self, lane: Lane, seconds: float) -> None:
        average = self._run_seconds.get(lane, seconds)
        self._run_seconds[lane] = average + RUN_TIME_SMOOTHING_FACTOR * (seconds - average)
        self._last_run_seconds = seconds


class _ActiveRun(NamedTuple):
    user: UserName
    lane: Lane
    slots: int
    started_at: float
    expected_usage: float


class LaneTracker:
    """The lanes of all users. They start from zero when the leader changes."""

    def __init__(self) -> None:
        self._users: dict[UserName, UserLanes] = {}
        self._runs: dict[ReplicaKey, _ActiveRun] = {}

    def of_user(self, user: UserName) -> UserLanes:
        """Return the lanes of a user who has retained one."""
        return self._users[user]

    def retain(self, user: UserName, lane: Lane) -> None:
        """Keep a lane's usage until ``release`` is called."""
        if user not in self._users:
            self._users[user] = UserLanes()
        self._users[user].retain(lane)

    def release(self, user: UserName, lane: Lane) -> None:
        self._users[user].release(lane)
        if not self._users[user]:
            del self._users[user]

    def record_started(
        self, key: ReplicaKey, user: UserName, lane: Lane, slots: int, now: float
    ) -> None:
        self.retain(user, lane)
        expected_usage = self._users[user].charge(lane, slots)
        self._runs[key] = _ActiveRun(user, lane, slots, now, expected_usage)

    def record_ended(
        self,
        key: ReplicaKey,
        now: float,
        *,
        is_handed_back: bool = False,
        run_seconds: float | None = None,
    ) -> None:
        """Record the end of a run. One whose start was not recorded is ignored.

        ``run_seconds`` is the time that its result reports. Unlike the time since it was sent, that lacks
        the wait of a prefetched task, which can be many times as long as the run.
        """
        if (run := self._runs.pop(key, None)) is None:
            return

        lanes = self._users[run.user]
        seconds = 0.0
        if not is_handed_back:
            seconds = now - run.started_at
            if run_seconds is not None and run_seconds < seconds:
                seconds = run_seconds
            seconds = max(seconds, _MIN_RUN_SECONDS)
            lanes.note_run_time(run.lane, seconds)

        lanes.correct(run.lane, run.slots * seconds - run.expected_usage)
        self.release(run.user, run.lane)
