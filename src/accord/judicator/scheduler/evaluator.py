"""Decide which queues a free executor serves next, by applying ``core.scheduling.matching``.

Matches between executors and requirement classes are cached. If the next task needs more resources than
are free, one executor reserves what it frees for that task. One task in ``ANTI_STARVATION_INTERVAL`` may
come from a lower priority.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from operator import countOf
from typing import NamedTuple

import msgspec
from cachetools import LRUCache

from accord.core.model.ids import ExecutorName, TaskId, UserName, id_prefix_at
from accord.core.model.policy import Policy
from accord.core.scheduling.executor import Executor, ExecutorInfo
from accord.core.scheduling.matching import (
    MAX_USERS_PER_CLAIM,
    CandidateQueue,
    Queue,
    Resources,
    ShareLookup,
    Turn,
    is_in_pool,
    plan_fair_turns,
    plan_turns,
    resources_for,
    score,
    unmet_requirement,
    violates_anti_affinity,
)
from accord.core.scheduling.pools import SHARED
from accord.judicator.scheduler.fair_share import FairShareTracker
from accord.judicator.scheduler.queues import QueueHeads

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
        self.has_alone = any(match.queue.needs.alone for match in matches)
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
        self.queues: Sequence[str] = ()
        """The queues from which ``eligible`` and ``restricted`` were computed."""
        self.eligible = EligibleQueues(())
        self.restricted: list[_MatchedQueue] = []
        """Queues that exclude particular executors or owners, and so are checked per executor."""


class PendingWork(msgspec.Struct, frozen=True):
    """The pending work that one executor can run."""

    queue_heads: Mapping[str, TaskId]
    """The oldest task of each queue."""
    eligible: EligibleQueues


def _require_idle_if_alone(offer: CandidateQueue, capacity: Resources) -> CandidateQueue:
    """Make a task that must run alone too large for a busy executor, which then reserves all for it."""
    too_large = Resources(capacity.slots + 1, offer.size.memory, offer.size.disk)
    return offer._replace(size=too_large) if offer.queue.needs.alone else offer


class Evaluator:
    """Chooses among the queues of one pool by priority and fair share.

    Only ``task_size`` may be asked about an executor that does not take the work of that pool.
    """

    def __init__(
        self, heads: QueueHeads, policy: Policy, min_isolation: str, pool: str = SHARED
    ) -> None:
        self._pool = pool
        self.shares = FairShareTracker()
        self._heads = heads
        self._policy = policy
        self._min_isolation = min_isolation
        self._class_by_executor: LRUCache[ExecutorName, tuple[ExecutorInfo, ExecutorClass]] = (
            LRUCache(_MAX_CACHED_EXECUTORS)
        )
        self._class_by_fingerprint: LRUCache[bytes, ExecutorClass] = LRUCache(_MAX_CACHED_EXECUTORS)
        self._queues: Sequence[str] = ()
        """The queues that may be served, oldest head first, as of ``_queues_version``."""
        self._queues_version: tuple[int, frozenset[UserName]] | None = None
        self._reservations: dict[ExecutorName, str] = {}
        """The queue for whose next task each executor holds back its free resources."""
        self._sent_in_order = 0
        """The tasks sent since the last anti-starvation check."""

    # -- matching ------------------------------------------------------------------------

    def task_size(self, executor: Executor, queue: Queue) -> Resources | None:
        """Return the resources that a task of the queue needs on the executor, or None if it cannot run
        there.
        """
        if not is_in_pool(executor, self._pool) or violates_anti_affinity(executor, queue.needs):
            return None
        return self._cached_task_size(executor, self._executor_class(executor), queue)

    def _executor_class(self, executor: Executor) -> ExecutorClass:
        known_info, executor_class = self._class_by_executor.get(executor.name, (None, None))
        # A running executor changes its class when a language is installed or removed there.
        if executor_class is None or known_info is not executor.info:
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
            if len(sizes) > _MAX_CACHED_CLASSES:
                sizes.clear()
            fits = not unmet_requirement(executor, queue.needs, self._min_isolation)
            sizes[queue.class_key] = resources_for(queue.needs, executor.info) if fits else None
        return sizes[queue.class_key]

    def pending_work(
        self, executor: Executor, now: float, held_users: frozenset[UserName] = frozenset()
    ) -> PendingWork:
        """Return the pending work that the executor can run, except that of ``held_users``."""
        heads = self._heads.oldest
        executor_class = self._executor_class(executor)

        if self._queues_version != (version := (self._heads.versions[self._pool], held_users)):
            self._queues_version = version
            keys = (
                key
                for key in self._heads.list_keys(self._pool)
                if Queue.parse(key).user not in held_users
            )
            self._queues = sorted(keys, key=heads.__getitem__)
            users = frozenset(Queue.parse(key).user for key in self._queues)
            self.shares.set_pending_users(users, now)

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
        self, executor: Executor, executor_class: ExecutorClass, queues: Sequence[str]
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
        all_fit = all_fit and not pending.eligible.has_alone

        if should_skip is None and all_fit and not starvation_check_due:
            # Fast path: only the top-priority queues of the next few users can matter.
            offers_by_user = self._next_offers(
                pending, min(capacity.slots, MAX_USERS_PER_CLAIM), now
            )
            planned = plan_fair_turns(offers_by_user, capacity, self._claimant_lookup(now))
        else:
            offers = [
                self._make_offer(match)
                for match in pending.eligible.matches
                if (should_skip is None or not should_skip(match.key, match.queue))
                and (not is_idle or capacity.can_fit(match.size))
            ]
            if not is_idle:
                offers = [_require_idle_if_alone(offer, capacity) for offer in offers]
            planned = self._plan_from_all_offers(executor, offers, capacity, now)

        self._sent_in_order += sum(turn.number for turn in planned)
        return planned

    def _claimant_lookup(self, now: float) -> ShareLookup:
        return lambda users: self.shares.claimants(users, now)

    def _next_offers(
        self, pending: PendingWork, count: int, now: float
    ) -> dict[UserName, list[CandidateQueue]]:
        """Return the ``count`` next queues of each of the ``count`` users who are next."""
        queues_by_user = pending.eligible.top_priority_by_user
        next_users = (
            queues_by_user
            if len(queues_by_user) <= count
            else self.shares.least_served(queues_by_user, count, now)
        )
        offers = {}
        for user in next_users:
            user_queues = queues_by_user[user]
            keys: Iterable[str] = user_queues
            if len(user_queues) > count:
                keys = heapq.nsmallest(count, user_queues, key=self._heads.rank)
            offers[user] = [self._make_offer(user_queues[key]) for key in keys]
        return offers

    def _make_offer(self, match: _MatchedQueue) -> CandidateQueue:
        lane_usage, oldest_task = self._heads.rank(match.key)
        return CandidateQueue(*match, oldest_task, lane_usage)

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
        reserved_key = self._reservations.pop(executor, None)
        offer = next((o for o in offers if o.key == reserved_key), None)
        if offer is None or not self._needs_reservation(offer.key):
            offer = self._next_offer_to_reserve(offers, capacity, overdue, now)
        if offer is not None and not capacity.can_fit(offer.size):
            self._reservations[executor] = offer.key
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
            if self._needs_reservation(offer.key):
                return offer
        return None

    def _needs_reservation(self, key: str) -> bool:
        """Return whether the queue has more tasks than other executors hold reservations for."""
        return self._heads.count(key) > countOf(self._reservations.values(), key)

    def reserved_queues(self) -> list[str]:
        return sorted({key for key in self._reservations.values() if key in self._heads.oldest})

    def end_reservation(self, executor: ExecutorName) -> None:
        """Let another executor take over the reservation of one that gets no more work."""
        self._reservations.pop(executor, None)
