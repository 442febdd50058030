"""Choose the pending replicas (runs of tasks) to assign to an executor, and claim them.

A *poll* is an executor's request for work, and a *claim* records an assignment in the task. The
evaluator decides which users' queues are served next. Among the first tasks of those queues, the
ones whose blobs the executor has cached are preferred. Each claim is one compare-and-swap; polls on
the same judicator (scheduler process) reserve their candidates to avoid conflicts. An executor's
track record limits how many tasks of each class (usually the language) it gets; at that limit the
claim looks further down the queue.
"""

from __future__ import annotations

import functools
import threading
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from importlib import resources

import msgspec
from cachetools import LRUCache

from accord.core.grading import compare
from accord.core.lifecycle.events import Claimed, ComparisonClaimed
from accord.core.model import failures
from accord.core.model.comparison import full_spec
from accord.core.model.dependencies import spec_with_dependency_files
from accord.core.model.ids import Digest, ExecutorName, RegistrationId, TaskId, UserName
from accord.core.model.replica import (
    Replica,
    ReplicaState,
    comparison_replica_number,
    is_comparison_number,
)
from accord.core.model.result import Content, ErrorClass, inline_content
from accord.core.model.task import Task
from accord.core.scheduling import reputation
from accord.core.scheduling.executor import MAX_PREFETCH_PER_SLOT, Executor
from accord.core.scheduling.matching import (
    Queue,
    Resources,
    Turn,
    accepts_work,
    blob_contents,
    is_platform_unconfirmed,
    next_sendable_class,
    pick_by_locality,
    should_avoid,
    should_avoid_for_comparison,
)
from accord.core.scheduling.reputation import Reliability, TrustPolicy, skips_spot_check, task_class
from accord.judicator.context import JudicatorContext
from accord.judicator.scheduler.evaluator import Evaluator
from accord.judicator.state.executor_sessions import ReplicaKey
from accord.judicator.state.long_poll import UNKNOWN_QUEUE
from accord.judicator.state.reputation import ReputationTracker
from accord.judicator.state.task_updater import task_bytes
from accord.ports.reports import AssignedReplica
from accord.ports.store import QueueStore

MAX_REPLICAS_PER_POLL = 256
"""The most replicas that one poll is assigned, and the most that may be assigned to an executor at
once before its first valid result.
"""
MAX_ASSIGNMENT_BYTES = 4 << 20
"""The maximum size of the assignments in one response, which is well below the size limit of an RPC
frame.
"""
MAX_LOOKAHEAD = 64
"""The number of candidates that a poll examines to get past tasks for which its executor has no
quota left.
"""
MAX_CLAIM_ROUNDS = 5
"""How often one poll fetches more candidates after conflicts or skipped tasks."""
LOCALITY_WINDOW_TASKS = 16
"""The number of extra candidates that are searched for tasks whose inputs the executor has cached."""
MAX_LOCALITY_SKIPS = 8
"""How often in a row the head of a queue may be skipped in favor of cached inputs."""
_MAX_TRACKED_BLOBS_PER_EXECUTOR = 256
_MAX_TRACKED_EXECUTORS = 5_000
"""The most executors, and the most queues, that are tracked to prefer tasks with cached inputs."""


class ClaimResult(msgspec.Struct, frozen=True, kw_only=True):
    """What an executor was assigned, and what it left to others."""

    assignments: tuple[AssignedReplica, ...] = ()
    declined_classes: tuple[str, ...] = ()
    """The requirement classes (distinct sets of requirements) of pending work that another executor
    should be offered first.
    """
    has_lost_race: bool = False
    """True if other polls took the last candidates first. More may be pending, and no change in the
    store will announce them.
    """


class ReplicaClaimer:
    """Claims pending replicas on behalf of executors."""

    def __init__(
        self, context: JudicatorContext, evaluator: Evaluator, draw_random: Callable[[], float]
    ) -> None:
        self._store = context.store
        self._task_updater = context.task_updater
        self._executors = context.executors
        self._reputation = context.reputation
        self._policy = context.policy
        self._draw_random = draw_random
        """Returns a random number in [0, 1)."""
        self._evaluator = evaluator
        self._locality = LocalityTracker()
        self._lock = threading.Lock()
        self._reserved_versions: dict[TaskId, int] = {}
        """The candidates that polls are working on, with the task version that each poll saw."""

    def task_size(self, executor: Executor, queue_key: str) -> Resources | None:
        """Return the resources that a task of the queue needs on the executor, or None if it cannot run
        there.
        """
        return self._evaluator.task_size(executor, Queue.parse(queue_key))

    def claim(
        self, executor: Executor, capacity: Resources, held_runs: Collection[ReplicaKey]
    ) -> ClaimResult:
        """Claim the replicas that fit into ``capacity``. ``held_runs`` are those the executor already has."""
        now = self._store.now()
        self._evaluator.shares.sync_held_runs(executor.name, held_runs, now)
        if capacity.slots <= 0 or not accepts_work(executor):
            return ClaimResult()
        allowance = self._max_held_runs(executor) - len(held_runs)
        if allowance <= 0:
            return ClaimResult(declined_classes=(UNKNOWN_QUEUE,))
        capacity = msgspec.structs.replace(
            capacity, slots=min(capacity.slots, MAX_REPLICAS_PER_POLL, allowance)
        )
        pending = self._evaluator.pending_work(executor, now)
        if not pending.eligible.matches:
            return ClaimResult()
        attempt = ClaimAttempt(
            executor,
            ClaimQuotas(self._store, self._reputation, executor, capacity.slots, now),
            capacity,
        )
        assignments: list[AssignedReplica] = []
        for rounds_done in range(MAX_CLAIM_ROUNDS):
            if rounds_done == MAX_CLAIM_ROUNDS - 1:
                attempt.skipped_users = attempt.restricted_users
            turns = self._evaluator.plan_turns(
                executor.name,
                pending,
                attempt.remaining_capacity,
                now,
                is_idle=not held_runs and not assignments,
                should_skip=attempt.should_skip_queue
                if attempt.exhausted_queues or attempt.has_hit_quota
                else None,
            )
            if not turns:
                break
            assignments += self._claim_round(attempt, turns)
            if attempt.remaining_capacity.slots <= 0 or attempt.remaining_bytes <= 0:
                break
        return ClaimResult(
            assignments=tuple(assignments),
            declined_classes=tuple(attempt.declined_tasks.values()),
            has_lost_race=attempt.has_lost_race,
        )

    def _max_held_runs(self, executor: Executor) -> int:
        """Return how many runs may be assigned to the executor at once.

        The limit is twice what it can run and prefetch, because that many may have ended without
        being reported yet. It is lower until the executor has returned a valid result.
        """
        limit = 2 * executor.info.slots * (1 + MAX_PREFETCH_PER_SLOT)
        return (
            limit
            if self._reputation.has_valid_result(executor.name)
            else min(limit, MAX_REPLICAS_PER_POLL)
        )

    def _claim_round(self, attempt: ClaimAttempt, turns: Sequence[Turn]) -> list[AssignedReplica]:
        """Reserve candidates, and claim those that the executor may run."""
        candidates: list[Task] = []
        chosen: list[Task] = []
        attempt.has_lost_race = False
        try:
            for turn in turns:
                fetch_count = (
                    max(turn.number, MAX_LOOKAHEAD) if attempt.has_hit_quota else turn.number
                )
                reserved = self._reserve_candidates(attempt, turn, fetch_count)
                candidates += reserved
                selected = self._select_allowed(attempt, reserved, turn.number)
                attempt.task_sizes.update((task.id, turn.size) for task in selected)
                chosen += selected
            chosen, attempt.remaining_bytes = _take_within_budget(chosen, attempt.remaining_bytes)
            return self._commit_claims(attempt, chosen)
        finally:
            self._release_candidates(candidates)

    def _reserve_candidates(self, attempt: ClaimAttempt, turn: Turn, count: int) -> list[Task]:
        """Fetch and reserve candidates that no other poll of this judicator has reserved."""
        name = attempt.executor.name
        with self._lock:
            skip = [*attempt.seen_tasks, *self._reserved_versions]
        claimable = self._store.claimable_tasks(turn.queues, count, skip)
        missing_count = count - len(claimable)
        if missing_count and len(skip) > len(attempt.seen_tasks):
            # A task's next replica may be ready before the poll that claimed the first releases the task.
            known = [*attempt.seen_tasks, *(task.id for task in claimable)]
            claimable += self._store.claimable_tasks(turn.queues, missing_count, known)
        use_locality = not missing_count and self._locality.should_look_further(name, claimable)
        if use_locality:
            claimable = self._store.claimable_tasks(
                turn.queues, count + LOCALITY_WINDOW_TASKS, skip
            )
        with self._lock:
            unreserved = [
                task for task in claimable if self._reserved_versions.get(task.id) != task.version
            ]
            if use_locality:
                unreserved = self._locality.choose(name, turn.queues[0], unreserved, count)
            self._reserved_versions.update((task.id, task.version) for task in unreserved)
        if len(unreserved) < count and missing_count:
            attempt.exhausted_queues.update(turn.queues)
        elif len(unreserved) < count:
            attempt.has_lost_race = True
        return unreserved

    def _release_candidates(self, candidates: Sequence[Task]) -> None:
        with self._lock:
            for task in candidates:
                if self._reserved_versions.get(task.id) == task.version:
                    del self._reserved_versions[task.id]

    def _select_allowed(
        self, attempt: ClaimAttempt, candidates: Sequence[Task], max_count: int
    ) -> list[Task]:
        now = self._store.now()
        info = attempt.executor.info
        chosen: list[Task] = []
        over_quota: Counter[tuple[str, UserName | None]] = Counter()
        for task in candidates:
            if len(chosen) == max_count:
                break
            attempt.seen_tasks.add(task.id)
            quota = attempt.quotas.for_task(task)
            if quota.remaining <= 0:
                user = task.user if quota.blamed else None
                over_quota[attempt.decline(task), user] += 1
                attempt.restricted_users.add(user)
            elif (
                _may_have_run_before(task)
                and self._should_leave_to_others(task, attempt.executor, now)
            ) or (info.public and is_platform_unconfirmed(task, info, self._executors.all())):
                attempt.decline(task)
            else:
                quota.remaining -= 1
                chosen.append(task)
        attempt.blocked_classes.update(
            key for key, count in over_quota.items() if count >= MAX_LOOKAHEAD
        )
        attempt.has_hit_quota = attempt.has_hit_quota or bool(over_quota)
        return chosen

    def _should_leave_to_others(self, task: Task, executor: Executor, now: float) -> bool:
        class_key = _requirement_key(task)
        others = [
            other
            for other in self._executors.all()
            if accepts_work(other)
            and other.name != executor.name
            and self.task_size(other, class_key) is not None
        ]
        names = [other.name for other in others]
        if _needs_comparison_run(task):
            return should_avoid_for_comparison(task, executor.name, names, now)
        return should_avoid(task, executor.name, names, now, executor.info.owner)

    def _commit_claims(
        self, attempt: ClaimAttempt, chosen: Sequence[Task]
    ) -> list[AssignedReplica]:
        now = self._store.now()
        updates: list[tuple[Task, Task]] = []
        numbers: list[int] = []
        for task in chosen:
            event = self._claim_event(attempt, task)
            claimed_task, refusals = self._task_updater.decide(task, (event,), now)
            if not refusals:
                updates.append((task, claimed_task))
                numbers.append(_claimed_run_number(event, claimed_task))
        stored = self._task_updater.commit(updates, now)
        claimed = [
            (task, run) for task, run in zip(stored, numbers, strict=True) if task is not None
        ]
        for (candidate, _), written in zip(updates, stored, strict=True):
            if written is None:
                attempt.has_lost_race = True
                attempt.quotas.for_task(candidate).remaining += 1
        for task, run in claimed:
            quota = attempt.quotas.for_task(task)
            if not is_comparison_number(run):
                quota.sent_count += 1
        attempt.quotas.record_sent()
        self._record_claims(attempt, claimed, now)
        registration = attempt.executor.info.registration
        return [make_assignment(task, number, registration) for task, number in claimed]

    def _record_claims(
        self, attempt: ClaimAttempt, claimed: Sequence[tuple[Task, int]], now: float
    ) -> None:
        name = attempt.executor.name
        runs = []
        for task, number in claimed:
            size = attempt.task_sizes[task.id]
            attempt.remaining_capacity = attempt.remaining_capacity.minus(size)
            runs.append(((task.id, number), task.user, size.slots))
        self._evaluator.shares.record_started(name, runs, now)
        self._locality.record_sent(name, [task for task, _ in claimed])

    def _claim_event(self, attempt: ClaimAttempt, task: Task) -> Claimed | ComparisonClaimed:
        info = attempt.executor.info
        if _needs_comparison_run(task):
            return ComparisonClaimed(
                executor=info.name, registration=info.registration, owner=info.owner
            )
        return self._replica_claim_event(attempt, task, _next_sendable_replica(task))

    def _replica_claim_event(self, attempt: ClaimAttempt, task: Task, replica: Replica) -> Claimed:
        info = attempt.executor.info
        trust_policy = self._reputation.policy
        record = attempt.quotas.for_task(task).record
        return Claimed(
            number=replica.number,
            executor=info.name,
            registration=info.registration,
            owner=info.owner,
            volunteer=info.public,
            os=info.os,
            cpu=info.cpu,
            trusted=task.spec.redundancy.adaptive
            and not info.public
            and (task.spec.public or skips_spot_check(record, trust_policy, self._draw_random())),
        )


class ClaimAttempt:
    """The working state of one call of ``claim``."""

    def __init__(self, executor: Executor, quotas: ClaimQuotas, capacity: Resources) -> None:
        self.executor = executor
        self.quotas = quotas
        self.remaining_capacity = capacity
        self.remaining_bytes = MAX_ASSIGNMENT_BYTES
        """The bytes that still fit into the response."""
        self.task_sizes: dict[TaskId, Resources] = {}
        """The resources that each chosen task needs."""
        self.exhausted_queues: set[str] = set()
        self.seen_tasks: set[TaskId] = set()
        self.declined_tasks: dict[TaskId, str] = {}
        """The tasks left to other executors, with their requirement classes."""
        self.has_lost_race = False
        """True if another poll took a candidate of the latest round."""
        self.has_hit_quota = False
        """True if a candidate was skipped because the executor's quota for its task class is used up."""
        self.blocked_classes: set[tuple[str, UserName | None]] = set()
        """The requirement classes that later rounds skip, for one user or (None) for all."""
        self.restricted_users: set[UserName | None] = set()
        """The users whose tasks this executor may not get, because their earlier tasks failed on it."""
        self.skipped_users: Collection[UserName | None] = ()
        """The users whose queues are skipped. In the last round these are ``restricted_users``, so
        that their many tasks cannot keep the executor from reaching other users' tasks.
        """

    def should_skip_queue(self, key: str, queue: Queue) -> bool:
        return (
            key in self.exhausted_queues
            or (queue.class_key, None) in self.blocked_classes
            or (queue.class_key, queue.user) in self.blocked_classes
            or queue.user in self.skipped_users
        )

    def decline(self, task: Task) -> str:
        """Leave the task to other executors, and return the key of its requirement class."""
        class_key = self.declined_tasks[task.id] = _requirement_key(task)
        return class_key


def _needs_comparison_run(task: Task) -> bool:
    return task.comparison is not None and task.comparison.sendable


def _may_have_run_before(task: Task) -> bool:
    """Return whether another executor may have had the task. If not, there is no executor to avoid."""
    return len(task.replicas) > 1 or task.replicas[0].handbacks > 0


def _requirement_key(task: Task) -> str:
    requirements = next_sendable_class(task)
    return requirements.key if requirements else ""


def _claimed_run_number(event: Claimed | ComparisonClaimed, task: Task) -> int:
    """Return the number of the claimed replica or comparison run (the run that compares a task's results)."""
    if isinstance(event, Claimed):
        return event.number
    return comparison_replica_number(task.comparison) if task.comparison else 0


def make_assignment(task: Task, number: int, registration: RegistrationId) -> AssignedReplica:
    """Build what the executor is sent: the task without other replicas' results, or its comparison run.

    Replicas on which the output checker failed are included, so that the executor can recognize a
    repeated failure.
    """
    own_replicas = tuple(r for r in task.replicas if r.number == number)
    checker_failures = tuple(r for r in task.replicas if r.error_class is ErrorClass.CHECKER_FAIL)
    complete_spec = spec_with_dependency_files(task)
    outgoing = msgspec.structs.replace(
        task,
        replicas=(*own_replicas, *checker_failures),
        spec=complete_spec,
        dependency_outcomes=(),
    )
    if own_replicas and own_replicas[0].memory:
        outgoing = msgspec.structs.replace(
            outgoing, spec=failures.with_memory(complete_spec, own_replicas[0].memory)
        )
    if is_comparison_number(number) and task.comparison is not None:
        spec = full_spec(task, task.comparison, builtin_comparator_source())
        outgoing = msgspec.structs.replace(outgoing, spec=spec, comparison=None)
    may_repeat = not is_comparison_number(number) and failures.may_repeat_interrupted_run(task)
    return AssignedReplica(
        task=outgoing, number=number, registration=registration, may_repeat=may_repeat
    )


@functools.cache
def builtin_comparator_source() -> Content:
    return inline_content(resources.files(compare.__package__).joinpath("compare.py").read_bytes())


def _next_sendable_replica(task: Task) -> Replica:
    """Return the first sendable replica of the highest priority."""
    sendable = [r for r in task.replicas if r.sendable]
    return sendable[0] if len(sendable) == 1 else max(sendable, key=lambda r: r.priority)


def _take_within_budget(tasks: Sequence[Task], budget_bytes: int) -> tuple[list[Task], int]:
    """Return the first tasks that fit into the budget, at least one, and the bytes that remain."""
    taken: list[Task] = []
    for task in tasks:
        budget_bytes -= task_bytes(task)
        if budget_bytes < 0 and taken:
            break
        taken.append(task)
    return taken, budget_bytes


class ClassQuota:
    """How many more replicas of one task class an executor may get."""

    def __init__(self, record: Reliability, remaining: int, blamed: set[UserName]) -> None:
        self.record = record
        self.blamed = blamed
        """The users whose tasks caused the executor's recent failures. If there are any, the limit
        applies only to a task for which each of them is the submitter or the problem's author.
        """
        self.remaining = remaining
        self.sent_count = 0


class ClaimQuotas:
    """An executor's quotas during one claim. Each is computed once, as most tasks share a class."""

    def __init__(
        self,
        store: QueueStore,
        reputation: ReputationTracker,
        executor: Executor,
        vacant_slots: int,
        now: float,
    ) -> None:
        self._store = store
        self._reputation = reputation
        self._executor = executor
        self._vacant_slots = vacant_slots
        self._now = now
        self._by_class: dict[str, ClassQuota] = {}
        self._unrestricted: dict[str, ClassQuota] = {}
        """The quota of each task class for users who are not to blame for the executor's failures."""

    def for_task(self, task: Task) -> ClassQuota:
        class_name = task_class(task)
        quota = self._by_class.get(class_name)
        if quota is None:
            record = self._reputation.get_record(self._executor.name, class_name)
            # Classes without a record of their own share the catch-all record, and so its quota.
            quota = self._by_class.get(record.task_class) or ClassQuota(
                record, self._compute_allowance(record), reputation.blamed_users(record)
            )
            self._by_class[class_name] = self._by_class[record.task_class] = quota
        if quota.blamed and not quota.blamed <= {*reputation.suspects_of(task)}:
            unrestricted = ClassQuota(quota.record, self._vacant_slots, set())
            return self._unrestricted.setdefault(quota.record.task_class, unrestricted)
        return quota

    def _compute_allowance(self, record: Reliability) -> int:
        policy = self._reputation.policy
        slots = self._executor.info.slots
        running = slots - self._vacant_slots  # negative if the executor prefetches
        if reputation.is_probing(record, policy) and not self._is_quarantined(record, policy):
            running = self._count_running(record.task_class)
        return reputation.sendable_count(record, policy, self._now, slots=slots, running=running)

    def _is_quarantined(self, record: Reliability, policy: TrustPolicy) -> bool:
        return reputation.is_quarantined(record, policy, self._now)

    def _count_running(self, class_name: str) -> int:
        name = self._executor.name
        return sum(
            r.state is ReplicaState.IN_PROGRESS and r.executor == name
            for task in self._store.tasks_held_by(name)
            if self._reputation.get_record(name, task_class(task)).task_class == class_name
            for r in task.replicas
        )

    def record_sent(self) -> None:
        """Report the numbers of replicas sent to the reputation tracker."""
        for quota in {
            id(r): r for r in (*self._by_class.values(), *self._unrestricted.values())
        }.values():
            if quota.sent_count:
                class_name = quota.record.task_class
                self._reputation.record_sent(
                    self._executor.name, class_name, quota.sent_count, self._now
                )
                quota.sent_count = 0


class LocalityTracker:
    """Tracks the blobs recently sent to each executor, which it probably has cached. Only a hint."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._cached_blobs: LRUCache[ExecutorName, LRUCache[Digest, None]] = LRUCache(
            _MAX_TRACKED_EXECUTORS
        )
        self._head_skip_counts: LRUCache[str, int] = LRUCache(_MAX_TRACKED_EXECUTORS)

    def record_sent(self, executor: ExecutorName, tasks: Sequence[Task]) -> None:
        """Record that the executor will fetch the inputs of these tasks."""
        digests = [content.digest for task in tasks for content in blob_contents(task.spec)]
        if not digests:
            return
        with self._lock:
            empty: LRUCache[Digest, None] = LRUCache(_MAX_TRACKED_BLOBS_PER_EXECUTOR)
            self._cached_blobs.setdefault(executor, empty).update(dict.fromkeys(digests))

    def should_look_further(self, executor: ExecutorName, tasks: Sequence[Task]) -> bool:
        """Return whether the executor has cached blobs, but not all of those that these tasks need."""
        needed = {content.digest for task in tasks for content in blob_contents(task.spec)}
        if not needed:
            return False
        with self._lock:
            cached = self._cached_blobs.get(executor)
            return cached is not None and not needed <= cached.keys()

    def choose(
        self, executor: ExecutorName, queue_key: str, tasks: Sequence[Task], count: int
    ) -> list[Task]:
        """Return the ``count`` tasks with the least to fetch, unless the queue's head was skipped too
        often.
        """
        with self._lock:
            cached: Collection[Digest] = frozenset(self._cached_blobs.get(executor, ()))
            chosen = pick_by_locality(tasks, count, cached)
            if not tasks or tasks[0] in chosen:
                self._head_skip_counts.pop(queue_key, None)
                return chosen
            skip_count = self._head_skip_counts.get(queue_key, 0)
            if skip_count >= MAX_LOCALITY_SKIPS:
                del self._head_skip_counts[queue_key]
                return list(tasks[:count])
            self._head_skip_counts[queue_key] = skip_count + 1
            return chosen
