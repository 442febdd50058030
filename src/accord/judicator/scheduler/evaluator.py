"""Decide which queues a free executor serves next, by applying ``core.scheduling.matching`` to the store.

A *requirement class* is a distinct set of task requirements. A *queue* holds the tasks with the same
class, user and priority. Matches between executors and requirement classes are cached. If the next task
needs more resources than are free, one executor reserves what it frees for that task. One task in
``ANTI_STARVATION_INTERVAL`` may come from a lower priority.

A *slot* is an executor's capacity for one small run at a time. A *turn* is a number of tasks taken
from one user's queues.
"""

from __future__ import annotations

import heapq
import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

import msgspec
from cachetools import LRUCache

from accord.core.lifecycle.status import index_of
from accord.core.model.ids import ExecutorName, TaskId, UserName, id_prefix_at
from accord.core.model.policy import Policy
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor, ExecutorInfo
from accord.core.scheduling.matching import (
    MAX_USERS_PER_CLAIM,
    CandidateQueue,
    Queue,
    Resources,
    ShareLookup,
    Turn,
    UserShare,
    accepts_work,
    plan_fair_turns,
    plan_turns,
    resources_for,
    score,
    unmet_requirement,
    violates_anti_affinity,
)
from accord.judicator.state.executor_sessions import ReplicaKey
from accord.ports.store import QueueStore

ANTI_STARVATION_INTERVAL = 20
"""At most one task in this many is sent out of priority order."""
_MAX_CACHED_EXECUTORS = 20_000
_MAX_CACHED_CLASSES = 5_000
"""The limits on the cache of matches between executors and requirement classes. Beyond either, it
is cleared.
"""
_NEUTRAL_IDENTITY_FIELDS = {
    "name": "",
    "instance_key": "",
    "directory_id": "",
    "registration": "",
    "address": "",
    "version": "",
    "benchmark": 1.0,
}
"""Placeholders for the fields in which executors of the same class may differ."""
USAGE_HALF_LIFE_SECONDS = 300.0
RUN_TIME_SMOOTHING_FACTOR = 0.125
"""The weight of the latest run in the moving average of a user's run times."""
EXECUTOR_SILENCE_SECONDS = 60.0
"""After this long without a poll, an executor's runs and reservations no longer count."""
_DECAY_INTERVAL_SECONDS = 1.0
"""How often all usage is recomputed. In between, a user's is updated when a run starts or ends."""


class _MatchedQueue(NamedTuple):
    """A queue that a class of executors can serve, and the resources that one of its tasks needs there."""

    key: str
    queue: Queue
    size: Resources


class EligibleQueues:
    """The queues that one class of executors can serve."""

    def __init__(self, matches: Sequence[_MatchedQueue]) -> None:
        self.matches = matches
        self.sizes = {match.size for match in matches}
        priorities = {match.queue.priority for match in matches}
        self.has_single_priority = len(priorities) <= 1
        self.top_priority_by_user: dict[UserName, dict[str, _MatchedQueue]] = {}
        """The queues of the highest priority, by user and queue key."""
        top_priority = max(priorities, default=0)
        for match in matches:
            if match.queue.priority == top_priority:
                self.top_priority_by_user.setdefault(match.queue.user, {})[match.key] = match


class ExecutorClass:
    """Equivalent executors, so that each requirement class is matched once for all of them."""

    def __init__(self) -> None:
        self.task_sizes: dict[str, Resources | None] = {}
        self.queues: Mapping[str, TaskId] = {}
        """The queues from which ``eligible`` and ``restricted`` were computed."""
        self.eligible = EligibleQueues(())
        self.restricted: list[_MatchedQueue] = []
        """Queues that exclude particular executors or owners, and so are checked per executor."""


class PendingWork(msgspec.Struct, frozen=True):
    """The pending work that one executor can run."""

    queue_heads: Mapping[str, TaskId]
    """The oldest task of each queue."""
    eligible: EligibleQueues


class QueuePosition(msgspec.Struct, frozen=True):
    """The position of a task among all pending tasks."""

    position: int = 0
    """The estimated number of tasks that are sent before this one."""
    share: float = 1.0
    """The fraction of the executors, from 0 to 1, that the task's user gets while the other users
    have work too.
    """
    competing_users: int = 0
    """The number of other users with tasks of the same priority for the same executors."""


class Reservation(msgspec.Struct, frozen=True):
    """An executor's free resources, held back for a task of this queue."""

    queue_key: str
    renewed_at: float


class Evaluator:
    """Chooses queues by priority and fair share. Thread-safe. ``filter_sendable`` removes the
    queues whose tasks must not be sent now, such as those of users over their storage quota.
    """

    def __init__(
        self,
        store: QueueStore,
        policy: Policy,
        min_isolation: str,
        filter_sendable: Callable[[Mapping[str, TaskId]], Mapping[str, TaskId]] = lambda queues: (
            queues
        ),
    ) -> None:
        self._filter_sendable = filter_sendable
        self.shares = FairShareTracker()
        self._store = store
        self._policy = policy
        self._min_isolation = min_isolation
        self._lock = threading.Lock()
        self._match_lock = threading.Lock()
        self._class_lock = threading.Lock()
        self._class_by_executor: LRUCache[ExecutorName, tuple[ExecutorInfo, ExecutorClass]] = (
            LRUCache(_MAX_CACHED_EXECUTORS)
        )
        self._class_by_fingerprint: LRUCache[bytes, ExecutorClass] = LRUCache(_MAX_CACHED_EXECUTORS)
        self._queues: Mapping[str, TaskId] = {}
        """The non-empty queues, oldest head first, as of the last time that one appeared or disappeared."""
        self._reservations: dict[ExecutorName, Reservation] = {}
        self._sent_in_order = 0
        """The tasks sent since the last anti-starvation check."""

    # -- matching ------------------------------------------------------------------------

    def task_size(self, executor: Executor, queue: Queue) -> Resources | None:
        """Return the resources that a task of the queue needs on the executor, or None if it cannot run
        there.
        """
        if violates_anti_affinity(executor, queue.needs):
            return None
        return self._cached_task_size(executor, self._executor_class(executor), queue)

    def _executor_class(self, executor: Executor) -> ExecutorClass:
        with self._class_lock:
            known_info, executor_class = self._class_by_executor.get(executor.name, (None, None))
            # A running executor changes its class when a language is installed or removed there.
            if executor_class is None or known_info != executor.info:
                neutral = msgspec.structs.replace(executor.info, **_NEUTRAL_IDENTITY_FIELDS)
                executor_class = self._class_by_fingerprint.setdefault(
                    msgspec.json.encode(neutral, order="deterministic"), ExecutorClass()
                )
                self._class_by_executor[executor.name] = (executor.info, executor_class)
        return executor_class

    def _cached_task_size(
        self, executor: Executor, executor_class: ExecutorClass, queue: Queue
    ) -> Resources | None:
        sizes = executor_class.task_sizes
        if queue.class_key not in sizes:
            if len(sizes) > _MAX_CACHED_CLASSES:  # replace, not clear: other threads may be reading
                executor_class.task_sizes = sizes = {}
            fits = not unmet_requirement(executor, queue.needs, self._min_isolation)
            sizes[queue.class_key] = resources_for(queue.needs, executor.info) if fits else None
        return sizes[queue.class_key]

    def pending_work(self, executor: Executor, now: float) -> PendingWork:
        """Return the pending work that the executor can run."""
        heads = self._filter_sendable(self._store.queues())
        executor_class = self._executor_class(executor)
        with self._match_lock:
            if self._queues.keys() != heads.keys():
                self._queues = {key: heads[key] for key in sorted(heads, key=heads.__getitem__)}
                self.shares.set_pending_users(
                    frozenset(Queue.parse(key).user for key in heads), now
                )
            if executor_class.queues is not self._queues:
                self._match_queues(executor, executor_class, self._queues)
            eligible = executor_class.eligible
            restricted = executor_class.restricted
        allowed = [
            match for match in restricted if not violates_anti_affinity(executor, match.queue.needs)
        ]
        return PendingWork(
            heads, EligibleQueues([*eligible.matches, *allowed]) if allowed else eligible
        )

    def _match_queues(
        self, executor: Executor, executor_class: ExecutorClass, queues: Mapping[str, TaskId]
    ) -> None:
        """Compute and cache which queues this class of executors can serve."""
        matches: list[_MatchedQueue] = []
        restricted: list[_MatchedQueue] = []
        for key in queues:
            queue = Queue.parse(key)
            size = self._cached_task_size(executor, executor_class, queue)
            if size is not None:
                has_exclusions = queue.needs.executors or queue.needs.owners
                destination = restricted if has_exclusions else matches
                destination.append(_MatchedQueue(key, queue, size))
        executor_class.queues = queues
        executor_class.eligible = EligibleQueues(matches)
        executor_class.restricted = restricted

    # -- queue positions -----------------------------------------------------------------

    def queue_position(self, task: Task, executors: Sequence[Executor]) -> QueuePosition:
        """Estimate the position of a pending task among all the tasks that compete for these executors."""
        key = index_of(task).ready
        if key is None:
            return QueuePosition()
        own_queue = Queue.parse(key)
        capable = [
            e for e in executors if accepts_work(e) and self.task_size(e, own_queue) is not None
        ]
        ahead_by_user: dict[UserName, int] = {
            own_queue.user: self._store.count_queued(key, task.id)
        }
        higher_priority_count = 0
        for other_key in self._store.queues():
            queue = Queue.parse(other_key)
            if other_key == key or queue.priority < own_queue.priority:
                continue
            if not any(self.task_size(e, queue) is not None for e in capable):
                continue
            if queue.priority > own_queue.priority:
                higher_priority_count += self._store.count_queued(other_key)
            else:
                before_task = task.id if queue.user == own_queue.user else None
                ahead_count = self._store.count_queued(other_key, before_task)
                ahead_by_user[queue.user] = ahead_by_user.get(queue.user, 0) + ahead_count
        weights = {
            user: self.shares.weight(user)
            for user, n in ahead_by_user.items()
            if n or user == own_queue.user
        }
        virtual_time = (ahead_by_user[own_queue.user] + 1) / weights[own_queue.user]
        same_priority_count = sum(
            min(count, int(virtual_time * weights[user]))
            for user, count in ahead_by_user.items()
            if user in weights
        )
        return QueuePosition(
            position=higher_priority_count + same_priority_count,
            share=weights[own_queue.user] / sum(weights.values()),
            competing_users=len(weights) - 1,
        )

    # -- turns ---------------------------------------------------------------------------

    def plan_turns(
        self,
        executor: ExecutorName,
        pending: PendingWork,
        capacity: Resources,
        now: float,
        *,
        is_idle: bool = False,
        should_skip: Callable[[str, Queue], bool] | None = None,
    ) -> list[Turn]:
        """Return how many tasks to take from which queues to fill ``capacity``.

        Queues for which ``should_skip`` returns True are left out.
        """
        starvation_check_due = (
            self._is_starvation_check_due() and not pending.eligible.has_single_priority
        )
        all_fit = executor not in self._reservations and all(
            map(capacity.can_fit, pending.eligible.sizes)
        )
        if should_skip is None and all_fit and not starvation_check_due:
            # Fast path: only the top-priority queues of the next few users can matter.
            offers_by_user = self._next_offers(
                pending, min(capacity.slots, MAX_USERS_PER_CLAIM), now
            )
            planned = plan_fair_turns(offers_by_user, capacity, self._claimant_lookup(now))
        else:
            offers = [
                CandidateQueue(*match, pending.queue_heads[match.key])
                for match in pending.eligible.matches
                if (should_skip is None or not should_skip(match.key, match.queue))
                and (not is_idle or capacity.can_fit(match.size))
            ]
            planned = self._plan_from_all_offers(executor, offers, capacity, now)
        self._sent_in_order += sum(turn.number for turn in planned)
        return planned

    def _claimant_lookup(self, now: float) -> ShareLookup:
        return lambda users: self.shares.claimants(users, now)

    def _next_offers(
        self, pending: PendingWork, count: int, now: float
    ) -> dict[UserName, list[CandidateQueue]]:
        """Return the ``count`` oldest queues of each of the ``count`` users who are next."""
        heads = pending.queue_heads
        queues_by_user = pending.eligible.top_priority_by_user
        next_users = (
            queues_by_user
            if len(queues_by_user) <= count
            else self.shares.least_served(queues_by_user, count, now)
        )
        offers = {}
        for user in next_users:
            user_queues = queues_by_user[user]
            oldest = heapq.nsmallest(count, user_queues, key=heads.__getitem__)
            offers[user] = [CandidateQueue(*user_queues[key], heads[key]) for key in oldest]
        return offers

    def _plan_from_all_offers(
        self,
        executor: ExecutorName,
        offers: Sequence[CandidateQueue],
        capacity: Resources,
        now: float,
    ) -> list[Turn]:
        """The slow path of ``plan_turns``, which handles starving queues and tasks that do not fit yet."""
        overdue = self._pick_starving_queue(offers, now)
        fitting = [offer for offer in offers if capacity.can_fit(offer.size)]
        if len(fitting) < len(offers) or executor in self._reservations:
            reserved_offer = self._update_reservation(executor, offers, capacity, overdue, now)
            if reserved_offer is not None and capacity.can_fit(reserved_offer.size):
                overdue = {reserved_offer.key}
            elif reserved_offer is not None:
                capacity = capacity.minus(reserved_offer.size)
                fitting = [offer for offer in fitting if capacity.can_fit(offer.size)]
        return plan_turns(fitting, capacity, self._claimant_lookup(now), overdue)

    def _is_starvation_check_due(self) -> bool:
        return (
            self._sent_in_order >= ANTI_STARVATION_INTERVAL - 1
            and self._policy.anti_starvation_after > 0
        )

    def _pick_starving_queue(self, offers: Sequence[CandidateQueue], now: float) -> set[str]:
        """If a check is due, return the key of the oldest queue that higher priorities have starved too
        long.
        """
        if not self._is_starvation_check_due():
            return set()
        self._sent_in_order = 0
        top_priority = max((offer.queue.priority for offer in offers), default=0)
        cutoff = id_prefix_at(now - self._policy.anti_starvation_after)
        starving = [o for o in offers if o.queue.priority < top_priority and o.oldest_task < cutoff]
        return {min(starving, key=lambda offer: offer.oldest_task).key} if starving else set()

    # -- reservations for large tasks ----------------------------------------------------

    def _update_reservation(
        self,
        executor: ExecutorName,
        offers: Sequence[CandidateQueue],
        capacity: Resources,
        overdue: Collection[str],
        now: float,
    ) -> CandidateQueue | None:
        """Return the queue for whose next task the executor reserves resources, or None.

        The reservation ends once the task fits.
        """
        with self._lock:
            reservation = self._reservations.pop(executor, None)
            offer = next(
                (o for o in offers if reservation and o.key == reservation.queue_key), None
            )
            if offer is None or not self._needs_reservation(offer.key, now):
                offer = self._next_offer_to_reserve(offers, capacity, overdue, now)
            if offer is not None and not capacity.can_fit(offer.size):
                self._reservations[executor] = Reservation(offer.key, now)
            return offer

    def _next_offer_to_reserve(
        self,
        offers: Sequence[CandidateQueue],
        capacity: Resources,
        overdue: Collection[str],
        now: float,
    ) -> CandidateQueue | None:
        """Return the next queue in turn whose task does not fit and needs one more reservation.

        Return None if a queue whose task fits comes first.
        """
        top_priority = max((offer.queue.priority for offer in offers), default=0)
        contenders = [o for o in offers if o.queue.priority == top_priority or o.key in overdue]
        users = {offer.queue.user for offer in contenders}
        claimants = self.shares.claimants(users, now)
        for offer in sorted(contenders, key=lambda o: score(o, claimants[o.queue.user], overdue)):
            if capacity.can_fit(offer.size):
                return None
            if self._needs_reservation(offer.key, now):
                return offer
        return None

    def _needs_reservation(self, key: str, now: float) -> bool:
        """Return whether the queue has more tasks than other executors hold reservations for."""
        reserved_count = sum(
            reservation.queue_key == key and reservation.renewed_at > now - EXECUTOR_SILENCE_SECONDS
            for reservation in self._reservations.values()
        )
        return (
            not reserved_count
            or self._store.count_queued(key, limit=reserved_count + 1) > reserved_count
        )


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

    def total_usage(self, now: float) -> float:
        """Return the past usage plus that of the runs in progress, expected or actual, whichever is more."""
        return self.past_usage + max(self.expected_usage, self.slots * now - self.start_time_sum)


class FairShareTracker:
    """Tracks each user's executor time. The user with the least usage per weight is served next.

    Usage is in slot-seconds. That of ended runs decays with a half-life of
    ``USAGE_HALF_LIFE_SECONDS``; a run in progress counts for its elapsed or its expected time. The
    state is local to this process: each scheduler process divides the executors that poll it, and
    all users start from zero after a restart. Thread-safe.
    """

    def __init__(self) -> None:
        self.weights: Mapping[UserName, float] = {}
        """Each user's fair-share weight. Only users whose weight is not 1 are listed."""
        self._lock = threading.Lock()
        self._users: dict[UserName, _UserUsage] = {}
        self._ranks: defaultdict[UserName, tuple[float, int]] = defaultdict(lambda: (0.0, 0))
        """By user: usage divided by weight, and the number of the user's last turn."""
        self._runs: dict[ExecutorName, dict[ReplicaKey, _ActiveRun]] = {}
        self._last_poll_at: dict[ExecutorName, float] = {}
        self._pending_users: frozenset[UserName] = frozenset()
        self._typical_run_seconds = 1.0
        self._turn = 0
        self._decayed_at = 0.0

    def claimants(self, users: Collection[UserName], now: float) -> dict[UserName, UserShare]:
        with self._lock:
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
        with self._lock:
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
        with self._lock:
            self._decay(now)
            still_pending = users & self._pending_users
            self._pending_users = users
            if not still_pending:
                return
            min_rank = min(self._ranks[name] for name in still_pending)[0]
            for name in users - still_pending:
                usage = self._usage_of(name)
                fair_usage = self.weight(name) * min_rank
                running_usage = usage.total_usage(now) - usage.past_usage
                max_usage = fair_usage + usage.typical_run_seconds
                usage.past_usage = max(
                    0.0,
                    min(
                        max(usage.past_usage, fair_usage - running_usage), max_usage - running_usage
                    ),
                )
                self._update_rank(name, usage, now)

    def weight(self, user: UserName) -> float:
        return self.weights.get(user, 1.0)

    def record_started(
        self, executor: ExecutorName, runs: Iterable[tuple[ReplicaKey, UserName, int]], now: float
    ) -> None:
        """Record runs sent to an executor, each with its user and its number of slots."""
        with self._lock:
            self._turn += 1
            held = self._runs.setdefault(executor, {})
            for key, name, slots in runs:
                user = self._usage_of(name)
                held[key] = run = _ActiveRun(name, slots, now, slots * user.typical_run_seconds)
                user.slots += slots
                user.start_time_sum += slots * now
                user.expected_usage += run.expected_usage
                user.last_turn = self._turn
                self._update_rank(name, user, now)

    def charge(self, name: UserName, slot_seconds: float, now: float) -> None:
        """Add usage to a user's share that does not come from a task's run."""
        with self._lock:
            user = self._usage_of(name)
            user.past_usage += slot_seconds
            self._update_rank(name, user, now)

    def sync_held_runs(
        self, executor: ExecutorName, held_runs: Collection[ReplicaKey], now: float
    ) -> None:
        """End the tracked runs that the executor no longer holds."""
        with self._lock:
            self._last_poll_at[executor] = now
            tracked = self._runs.get(executor)
            if tracked:
                for key in tracked.keys() - held_runs:
                    self._end_run(tracked.pop(key), now)

    def _end_run(self, run: _ActiveRun, now: float) -> None:
        user = self._usage_of(run.user)
        duration = max(0.0, now - run.started_at)
        user.slots -= run.slots
        user.start_time_sum -= run.slots * run.started_at
        user.expected_usage -= run.expected_usage
        if not user.slots:
            # Discard the accumulated rounding errors.
            user.start_time_sum = 0.0
            user.expected_usage = 0.0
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
        """Decay past usage, end the runs of silent executors, and drop users whose usage is negligible."""
        elapsed = now - self._decayed_at
        if elapsed < _DECAY_INTERVAL_SECONDS:
            return
        self._decayed_at = now
        for executor in [
            e
            for e, polled_at in self._last_poll_at.items()
            if polled_at < now - EXECUTOR_SILENCE_SECONDS
        ]:
            for run in self._runs.pop(executor, {}).values():
                self._end_run(run, now)
            del self._last_poll_at[executor]
        decay_factor = 0.5 ** (elapsed / USAGE_HALF_LIFE_SECONDS)
        self._ranks.clear()
        for name, user in list(self._users.items()):
            user.past_usage *= decay_factor
            if user.slots or user.past_usage >= 1e-3:
                self._update_rank(name, user, now)
            else:
                del self._users[name]
