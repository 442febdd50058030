"""Each user's use of the executors, which decides who is served next."""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping

import msgspec

from accord.core.model.ids import UserName
from accord.core.scheduling.executor import MIN_PREFETCH_TIMEOUT_SECONDS
from accord.core.scheduling.matching import UserShare
from accord.judicator.scheduler.messages import ReplicaKey

USAGE_HALF_LIFE_SECONDS = 300.0
RUN_TIME_SMOOTHING_FACTOR = 0.125
"""The weight of the latest run in the moving average of a user's run times."""
_DECAY_INTERVAL_SECONDS = 1.0
"""How often all usage is recomputed. In between, a user's is updated when a run starts or ends."""


class _ActiveRun(msgspec.Struct, frozen=True):
    user: UserName
    slots: int
    started_at: float
    expected_usage: float


class _UserUsage:
    """One user's current and recent use of slots. Usage is measured in slot-seconds."""

    __slots__ = (
        "expected_usage",
        "last_turn",
        "past_usage",
        "slots",
        "start_time_sum",
        "typical_run_seconds",
    )

    def __init__(self, typical_run_seconds: float) -> None:
        self.past_usage = 0.0
        """The decayed usage of ended runs."""
        self.slots = 0
        self.start_time_sum = 0.0
        """The sum, over the occupied slots, of the time when each was taken."""
        self.expected_usage = 0.0
        """The expected total usage of the runs in progress."""
        self.typical_run_seconds = typical_run_seconds
        self.last_turn = 0

    def elapsed_usage(self, now: float) -> float:
        """Return the usage so far of the runs in progress."""
        return self.slots * now - self.start_time_sum

    def total_usage(self, now: float) -> float:
        """Return the past usage plus that of the runs in progress, expected or actual, whichever is more."""
        return self.past_usage + max(self.expected_usage, self.elapsed_usage(now))


class FairShareTracker:
    """Tracks each user's executor time. The user with the least usage per weight is served next.

    Usage is in slot-seconds. That of ended runs decays with a half-life of
    ``USAGE_HALF_LIFE_SECONDS``; a run in progress counts for its elapsed or its expected time. All
    users start from zero when the leader changes.
    """

    def __init__(self) -> None:
        self.weights: Mapping[UserName, float] = {}
        """Each user's fair-share weight. Only users whose weight is not 1 are listed."""
        self._users: dict[UserName, _UserUsage] = {}
        self._ranks: defaultdict[UserName, tuple[float, int]] = defaultdict(lambda: (0.0, 0))
        """By user: usage divided by weight, and the number of the user's last turn."""
        self._runs: dict[ReplicaKey, _ActiveRun] = {}
        self._pending_users: frozenset[UserName] = frozenset()
        self._typical_run_seconds = 1.0
        self._turn = 0
        self._decayed_at = 0.0

    def claimants(self, users: Collection[UserName], now: float) -> dict[UserName, UserShare]:
        self._decay(now)
        return {user: self._claimant(user) for user in users}

    def _claimant(self, name: UserName) -> UserShare:
        return UserShare(
            *self._ranks[name], self._usage_of(name).typical_run_seconds / self.weight(name)
        )

    def least_served(self, users: Iterable[UserName], count: int, now: float) -> list[UserName]:
        """Return the ``count`` users with the least usage per weight. Ties go to the one served longest
        ago.
        """
        self._decay(now)
        return heapq.nsmallest(count, users, key=self._ranks.__getitem__)

    def _update_rank(self, name: UserName, user: _UserUsage, now: float) -> None:
        self._ranks[name] = user.total_usage(now) / self.weight(name), user.last_turn

    def set_pending_users(self, users: frozenset[UserName], now: float) -> None:
        """Set the users who have pending tasks.

        The usage of a user who newly has pending tasks is adjusted to that of the least served
        user, plus at most one typical run. So regardless of past usage, nobody waits for more than
        one turn of each other user, or gets more than one turn ahead.
        """
        if users == self._pending_users:
            return
        self._decay(now)
        still_pending = users & self._pending_users
        self._pending_users = users
        if not still_pending:
            return
        min_rank = min(self._settled_rank(name, now) for name in still_pending)
        for name in users - still_pending:
            usage = self._usage_of(name)
            fair_usage = self.weight(name) * min_rank
            running_usage = usage.elapsed_usage(now)
            max_usage = fair_usage + usage.typical_run_seconds
            usage.past_usage = max(
                0.0,
                min(max(usage.past_usage, fair_usage - running_usage), max_usage - running_usage),
            )
            self._update_rank(name, usage, now)

    def _settled_rank(self, name: UserName, now: float) -> float:
        """Return the usage per weight that stays, even if runs end early or are handed back.

        A newcomer who was raised to more would wait for usage that never happened.
        """
        user = self._usage_of(name)
        elapsed_usage = max(0.0, user.elapsed_usage(now - MIN_PREFETCH_TIMEOUT_SECONDS))
        return (user.past_usage + elapsed_usage) / self.weight(name)

    def weight(self, user: UserName) -> float:
        return self.weights.get(user, 1.0)

    def record_started(self, key: ReplicaKey, name: UserName, slots: int, now: float) -> None:
        """Record that a user's run occupies ``slots`` slots from now on."""
        self._turn += 1
        user = self._usage_of(name)
        self._runs[key] = run = _ActiveRun(name, slots, now, slots * user.typical_run_seconds)
        user.slots += slots
        user.start_time_sum += slots * now
        user.expected_usage += run.expected_usage
        user.last_turn = self._turn
        self._update_rank(name, user, now)

    def charge(self, name: UserName, slot_seconds: float, now: float) -> None:
        """Add usage to a user's share that does not come from a task's run."""
        self._decay(now)
        user = self._usage_of(name)
        user.past_usage += slot_seconds
        self._update_rank(name, user, now)

    def past_usage(self) -> dict[UserName, float]:
        """Return each user's usage without the runs in progress."""
        return {name: user.past_usage for name, user in self._users.items()}

    def record_ended(self, key: ReplicaKey, now: float, *, is_handed_back: bool = False) -> None:
        """Record the end of a run. One whose start was not recorded is ignored.

        A run that was handed back is not charged for the time that a prefetched task may wait.
        """
        run = self._runs.pop(key, None)
        if run is None:
            return

        user = self._usage_of(run.user)
        duration = max(0.0, now - run.started_at)
        user.slots -= run.slots
        user.start_time_sum -= run.slots * run.started_at
        user.expected_usage -= run.expected_usage
        if not user.slots:
            # Discard the accumulated rounding errors.
            user.start_time_sum = 0.0
            user.expected_usage = 0.0

        if is_handed_back:
            user.past_usage += run.slots * max(0.0, duration - MIN_PREFETCH_TIMEOUT_SECONDS)
        else:
            user.past_usage += run.slots * duration
            user.typical_run_seconds += RUN_TIME_SMOOTHING_FACTOR * (
                duration - user.typical_run_seconds
            )
            self._typical_run_seconds += RUN_TIME_SMOOTHING_FACTOR * (
                duration - self._typical_run_seconds
            )

        self._update_rank(run.user, user, now)

    def _usage_of(self, name: UserName) -> _UserUsage:
        user = self._users.get(name)
        if user is None:
            user = self._users[name] = _UserUsage(self._typical_run_seconds)
        return user

    def _decay(self, now: float) -> None:
        """Decay past usage, and drop users whose usage is negligible."""
        elapsed = now - self._decayed_at
        if elapsed < _DECAY_INTERVAL_SECONDS:
            return
        self._decayed_at = now
        decay_factor = 0.5 ** (elapsed / USAGE_HALF_LIFE_SECONDS)
        self._ranks.clear()
        for name, user in list(self._users.items()):
            user.past_usage *= decay_factor
            if user.slots or user.past_usage >= 1e-3:
                self._update_rank(name, user, now)
            else:
                del self._users[name]
