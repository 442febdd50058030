"""Choose the pending replicas for an executor, and assign them.

The evaluator decides which users' queues are served next. Their lanes take turns. Among the first tasks of
a lane, the ones whose blobs the executor has cached are preferred. An executor's reliability limits how many
tasks of each class it gets; at that limit the claim looks further down the queue.
"""

from __future__ import annotations

import functools
import heapq
import itertools
import math
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from importlib import resources

import msgspec
from cachetools import LRUCache

from accord.core.grading import compare
from accord.core.lifecycle.events import Claimed, ComparisonClaimed
from accord.core.model import retries
from accord.core.model.comparison import full_spec
from accord.core.model.dependencies import count_shared_bytes
from accord.core.model.errors import Corrupt
from accord.core.model.ids import Digest, ExecutorName, RegistrationId, TaskId, UserName
from accord.core.model.replica import (
    Replica,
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
    pick_by_locality,
    should_avoid,
    should_avoid_for_comparison,
)
from accord.core.scheduling.reputation import Reliability, TrustPolicy, skips_spot_check, task_class
from accord.judicator.scheduler.evaluator import Evaluator
from accord.judicator.scheduler.lanes import Lane, lane_of
from accord.judicator.scheduler.loads import Loading
from accord.judicator.scheduler.reputation import ReputationBook
from accord.judicator.scheduler.sessions import OpenReport, Session
from accord.judicator.scheduler.tasks import TaskTable, task_bytes
from accord.ports.reports import AssignedReplica

MAX_REPLICAS_PER_RESPONSE = 256
"""The most replicas in one response, and the most that may be assigned to an executor at once before
its first valid result.
"""
MAX_LOOKAHEAD = 64
"""The number of tasks of a queue that one round of a claim may decline."""
MAX_CLAIM_ROUNDS = 5
"""How often one claim plans again after queues ran empty or tasks were declined."""
READ_AHEAD_TASKS = 32
"""The number of queued tasks that are loaded at once."""
_MAX_READ_AHEAD_OF_ALL_LANES = 1_024
"""Each of many lanes reads less ahead, or their tasks would leave the cache before their turn."""
LOCALITY_WINDOW_TASKS = 16
"""The number of extra candidates that are searched for tasks whose inputs the executor has cached."""
MAX_LOCALITY_SKIPS = 8
"""How often in a row the head of a queue may be skipped in favor of cached inputs."""
_MAX_TRACKED_BLOBS_PER_EXECUTOR = 256
_MAX_TRACKED_EXECUTORS = 5_000
"""The most executors, and the most lanes, that are tracked to prefer tasks with cached inputs."""


class ReplicaClaimer:
    """Claims pending replicas on behalf of executors.

    Args:
        draw_random: Returns a random number in [0, 1).
    """

    def __init__(
        self,
        tasks: TaskTable,
        executors: Mapping[ExecutorName, Executor],
        reputations: ReputationBook,
        evaluator: Evaluator,
        draw_random: Callable[[], float],
    ) -> None:
        self.evaluator = evaluator
        self._tasks = tasks
        self._executors = executors
        self._reputations = reputations
        self._draw_random = draw_random
        self._locality = LocalityTracker()

    def claim(
        self,
        session: Session,
        report: OpenReport,
        max_slots: int,
        held_users: frozenset[UserName],
        now: float,
    ) -> Loading[None]:
        """Assign replicas that fill up to ``max_slots`` of the report's capacity, and add them to it."""
        executor = self._executors[session.name]
        pending = self.evaluator.pending_work(executor, now, held_users)
        if not pending.eligible.matches:
            return

        slots = min(
            max_slots,
            MAX_REPLICAS_PER_RESPONSE - len(report.assignments),
            self._max_held_runs(executor) - len(session.runs),
        )
        quotas = ClaimQuotas(self._reputations, executor, session, slots, now)
        capacity = msgspec.structs.replace(report.capacity, slots=slots)
        attempt = ClaimAttempt(executor, session, report, quotas, capacity, now)

        for rounds_done in range(MAX_CLAIM_ROUNDS):
            if not self._has_room(attempt):
                break
            if rounds_done == MAX_CLAIM_ROUNDS - 1:
                attempt.skipped_users = attempt.restricted_users
            turns = self.evaluator.plan_turns(
                executor.name,
                pending,
                attempt.remaining_capacity,
                now,
                is_idle=not session.runs,
                should_skip=attempt.should_skip_queue
                if attempt.exhausted_queues or attempt.has_hit_quota
                else None,
            )
            if not turns:
                break
            for turn in turns:
                yield from self._serve(attempt, turn)

        quotas.record_sent()
        self._tasks.queues.drop_empty()

    def _has_room(self, attempt: ClaimAttempt) -> bool:
        return (
            attempt.remaining_capacity.slots > 0
            and not attempt.session.is_exclusive
            and attempt.report.remaining_bytes > 0
            and not self._tasks.is_turn_full
        )

    def _max_held_runs(self, executor: Executor) -> int:
        """Return how many runs may be assigned to the executor at once.

        The limit is twice what it can run and prefetch, because that many may have ended without
        being reported yet. It is lower until the executor has returned a valid result.
        """
        limit = 2 * executor.info.slots * (1 + MAX_PREFETCH_PER_SLOT)
        return (
            limit
            if self._reputations.has_valid_result(executor.name)
            else min(limit, MAX_REPLICAS_PER_RESPONSE)
        )

    def _serve(self, attempt: ClaimAttempt, turn: Turn) -> Loading[None]:
        """Assign up to ``turn.number`` tasks from the turn's queues."""
        remaining = turn.number
        declined_count = 0
        over_quota: Counter[tuple[str, UserName | None]] = Counter()
        while remaining and declined_count < MAX_LOOKAHEAD and self._has_room(attempt):
            candidates = yield from self._load_candidates(attempt, turn, remaining)
            if not candidates:
                break

            for task, key in candidates:
                if not self._has_room(attempt):
                    break
                if self._tasks.move_to_pool(task, attempt.now):
                    declined_count += 1
                    continue

                quota = attempt.quotas.for_task(task)
                if quota.remaining <= 0:
                    user = task.user if quota.blamed else None
                    over_quota[Queue.parse(key).class_key, user] += 1
                    attempt.restricted_users.add(user)
                elif not self._should_decline(attempt, task, key) and self._assign(
                    attempt, task, key, turn.size
                ):
                    remaining -= 1
                    continue
                attempt.declined_tasks.add(task.id)
                declined_count += 1

        if not any(map(self._tasks.queues.count, turn.queues)):
            attempt.exhausted_queues.update(turn.queues)
        attempt.blocked_classes.update(
            key for key, count in over_quota.items() if count >= MAX_LOOKAHEAD
        )
        attempt.has_hit_quota = attempt.has_hit_quota or bool(over_quota)

    def _load_candidates(
        self, attempt: ClaimAttempt, turn: Turn, count: int
    ) -> Loading[list[tuple[Task, str]]]:
        """Return up to ``count`` tasks to try next, each with its queue. Empty if there are no more."""
        self._tasks.trim()
        try:
            yield from self._load_lanes(turn)
            candidates = yield from self._load_next_lane(attempt, turn, count)
            # Lanes that have turned out to be empty make room for those in the store.
            while not candidates and (yield from self._load_lanes(turn)):
                candidates = yield from self._load_next_lane(attempt, turn, count)
        except Corrupt:  # a damaged document must not stop the other queues
            candidates = []
        if not candidates:
            attempt.exhausted_queues.update(turn.queues)
        return candidates

    def _load_lanes(self, turn: Turn) -> Loading[bool]:
        """Return whether any of the turn's queues had to look for lanes in the store."""
        has_looked = False
        for key in turn.queues:
            has_looked |= yield from self._tasks.load_lanes(key)
        return has_looked

    def _load_next_lane(
        self, attempt: ClaimAttempt, turn: Turn, count: int
    ) -> Loading[list[tuple[Task, str]]]:
        """Return the tasks of the least served lane that has any, as many as its turn allows."""
        queues = self._tasks.queues
        listed = dict.fromkeys(itertools.chain(*map(queues.list_lanes, turn.queues)))
        if not listed:
            return []

        user_lanes = queues.lanes.of_user(Queue.parse(turn.queues[0]).user)
        read_ahead = min(READ_AHEAD_TASKS, math.ceil(_MAX_READ_AHEAD_OF_ALL_LANES / len(listed)))
        exhausted = attempt.exhausted_lanes.setdefault(turn.queues, set())
        lanes = user_lanes.sort(itertools.filterfalse(exhausted.__contains__, listed))

        for lane, rival in itertools.zip_longest(lanes, lanes[1:]):
            allowed = min(count, READ_AHEAD_TASKS)
            if rival is not None:
                allowed = min(allowed, user_lanes.count_turn(lane, rival, turn.size.slots))
            keys = [key for key in turn.queues if lane in queues.list_lanes(key)]
            if candidates := (yield from self._load_lane(attempt, keys, lane, allowed, read_ahead)):
                return candidates
            exhausted.add(lane)
        return []

    def _load_lane(
        self, attempt: ClaimAttempt, keys: Sequence[str], lane: Lane, count: int, read_ahead: int
    ) -> Loading[list[tuple[Task, str]]]:
        """Return up to ``count`` of a lane's first tasks, preferring those with cached inputs."""
        queued = yield from self._load_oldest(attempt, keys, lane, count, read_ahead)
        tasks = [task for task, _ in queued.values()]
        name = attempt.executor.name
        if len(tasks) == count and self._locality.should_look_further(name, tasks):
            window = count + LOCALITY_WINDOW_TASKS
            queued = yield from self._load_oldest(attempt, keys, lane, window, read_ahead)
            tasks = [task for task, _ in queued.values()]
            tasks = self._locality.choose(name, (keys[0], lane), tasks, count)
        return [queued[task.id] for task in tasks]

    def _load_oldest(
        self, attempt: ClaimAttempt, keys: Sequence[str], lane: Lane, count: int, read_ahead: int
    ) -> Loading[dict[TaskId, tuple[Task, str]]]:
        """Return a lane's oldest tasks in these queues that the executor has not declined."""
        queues = self._tasks.queues
        heads = []
        for key in keys:
            yield from self._tasks.load_head(key, lane, count + len(attempt.declined_tasks))
            ids = (id_ for id_ in queues.ids(key, lane) if id_ not in attempt.declined_tasks)
            heads.append([(id_, key) for id_ in itertools.islice(ids, max(count, read_ahead))])
        upcoming = list(itertools.islice(heapq.merge(*heads), max(count, read_ahead)))
        if any(self._tasks.peek(id_) is None for id_, _ in upcoming[:count]):
            yield from self._tasks.load([id_ for id_, _ in upcoming])
        queued = {}
        for id_, key in upcoming[:count]:
            if (task := self._tasks.peek(id_)) and self._tasks.queue_of(id_) == key:
                queued[id_] = task, key
            else:  # the store's index disagrees with the document
                queues.remove(key, id_)
        return queued

    def _should_decline(self, attempt: ClaimAttempt, task: Task, key: str) -> bool:
        """Return whether to leave the task to other executors."""
        info = attempt.executor.info
        if info.public and is_platform_unconfirmed(task, info, self._executors.values()):
            return True

        if not _may_have_run_before(task):
            return False
        if attempt.session.runs and Queue.parse(key).needs.alone:
            return True

        if key not in attempt.alternatives:
            queue = Queue.parse(key)
            attempt.alternatives[key] = [
                other.name
                for other in self._executors.values()
                if accepts_work(other)
                and other.name != info.name
                and self.evaluator.task_size(other, queue) is not None
            ]

        others = attempt.alternatives[key]
        if _needs_comparison_run(task):
            return should_avoid_for_comparison(task, info.name, others, attempt.now)
        return should_avoid(task, info.name, others, attempt.now, info.owner)

    def _assign(self, attempt: ClaimAttempt, task: Task, key: str, size: Resources) -> bool:
        """Assign the task's next run. Return False if the state machine refuses."""
        quota = attempt.quotas.for_task(task)
        event = self._claim_event(attempt, task)
        claimed, refusals = self._tasks.apply(task, (event,), attempt.now)
        if refusals:
            return False
        number = _claimed_run_number(event, claimed)
        quota.remaining -= 1
        if not is_comparison_number(number):
            quota.sent_count += 1
        attempt.remaining_capacity = attempt.remaining_capacity.minus(size)
        assignment = make_assignment(claimed, number, attempt.session.registration)
        attempt.report.add(assignment, size, count_assignment_bytes(assignment))
        attempt.session.unconfirmed[task.id, number] = None
        self.evaluator.shares.record_started((task.id, number), task.user, size.slots, attempt.now)
        lane = lane_of(Queue.parse(key), task.id)
        lanes = self._tasks.queues.lanes
        lanes.record_started((task.id, number), task.user, lane, size.slots, attempt.now)
        self._locality.record_sent(attempt.executor.name, task)
        return True

    def _claim_event(self, attempt: ClaimAttempt, task: Task) -> Claimed | ComparisonClaimed:
        info = attempt.executor.info
        if _needs_comparison_run(task):
            return ComparisonClaimed(
                executor=info.name, registration=info.registration, owner=info.owner
            )
        return self._replica_claim_event(attempt, task, _next_sendable_replica(task))

    def _replica_claim_event(self, attempt: ClaimAttempt, task: Task, replica: Replica) -> Claimed:
        info = attempt.executor.info
        trust_policy = self._reputations.policy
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

    def __init__(
        self,
        executor: Executor,
        session: Session,
        report: OpenReport,
        quotas: ClaimQuotas,
        capacity: Resources,
        now: float,
    ) -> None:
        self.executor = executor
        self.session = session
        self.report = report
        self.quotas = quotas
        self.remaining_capacity = capacity
        self.now = now

        self.exhausted_queues: set[str] = set()
        self.exhausted_lanes: dict[tuple[str, ...], set[Lane]] = {}
        """By the queues of a turn, the lanes that have no more tasks for this executor there."""
        self.declined_tasks: set[TaskId] = set()
        self.alternatives: dict[str, list[ExecutorName]] = {}
        """The other executors that can serve each queue."""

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


def _needs_comparison_run(task: Task) -> bool:
    return task.comparison is not None and task.comparison.sendable


def _may_have_run_before(task: Task) -> bool:
    """Return whether another executor may have had the task. If not, there is no executor to avoid."""
    return len(task.replicas) > 1 or task.replicas[0].handbacks > 0


def _claimed_run_number(event: Claimed | ComparisonClaimed, task: Task) -> int:
    """Return the number of the claimed replica or comparison run."""
    if isinstance(event, Claimed):
        return event.number
    return comparison_replica_number(task.comparison) if task.comparison else 0


def make_assignment(task: Task, number: int, registration: RegistrationId) -> AssignedReplica:
    """Build what the executor is sent: the task without other replicas' results, or its comparison run.

    Replicas on which the output checker failed are included, so that the executor can recognize a
    repeated failure. The files of dependencies need the store, so the report's handler attaches them.
    """
    own_replicas = tuple(r for r in task.replicas if r.number == number)
    checker_failures = tuple(r for r in task.replicas if r.error_class is ErrorClass.CHECKER_FAIL)
    outgoing = msgspec.structs.replace(task, replicas=(*own_replicas, *checker_failures))
    if own_replicas and own_replicas[0].memory:
        outgoing = msgspec.structs.replace(
            outgoing, spec=retries.with_memory(task.spec, own_replicas[0].memory)
        )
    if is_comparison_number(number) and task.comparison is not None:
        spec = full_spec(task, task.comparison, builtin_comparator_source())
        outgoing = msgspec.structs.replace(
            outgoing, spec=spec, comparison=None, dependency_outcomes=()
        )
    may_repeat = not is_comparison_number(number) and retries.may_repeat_interrupted_run(task)
    return AssignedReplica(
        task=outgoing, number=number, registration=registration, may_repeat=may_repeat
    )


def count_assignment_bytes(assignment: AssignedReplica) -> int:
    """Return about how large an assignment is once it has the files of its dependencies."""
    return task_bytes(assignment.task) + count_shared_bytes(assignment.task)


@functools.cache
def builtin_comparator_source() -> Content:
    return inline_content(resources.files(compare.__package__).joinpath("compare.py").read_bytes())


def _next_sendable_replica(task: Task) -> Replica:
    """Return the first sendable replica of the highest priority."""
    sendable = [r for r in task.replicas if r.sendable]
    return sendable[0] if len(sendable) == 1 else max(sendable, key=lambda r: r.priority)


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
        reputations: ReputationBook,
        executor: Executor,
        session: Session,
        vacant_slots: int,
        now: float,
    ) -> None:
        self._reputation = reputations
        self._session = session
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
            not is_comparison_number(number)
            and self._reputation.get_record(name, run.task_class).task_class == class_name
            for (_, number), run in self._session.runs.items()
        )

    def record_sent(self) -> None:
        """Report the numbers of replicas sent to the reputation book."""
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
        self._cached_blobs: LRUCache[ExecutorName, LRUCache[Digest, None]] = LRUCache(
            _MAX_TRACKED_EXECUTORS
        )
        self._head_skip_counts: LRUCache[tuple[str, Lane], int] = LRUCache(_MAX_TRACKED_EXECUTORS)

    def record_sent(self, executor: ExecutorName, task: Task) -> None:
        """Record that the executor will fetch the task's inputs."""
        digests = [content.digest for content in blob_contents(task.spec)]
        if not digests:
            return
        if executor not in self._cached_blobs:
            self._cached_blobs[executor] = LRUCache(_MAX_TRACKED_BLOBS_PER_EXECUTOR)
        self._cached_blobs[executor].update(dict.fromkeys(digests))

    def should_look_further(self, executor: ExecutorName, tasks: Sequence[Task]) -> bool:
        """Return whether the executor has cached blobs, but not all of those that these tasks need."""
        needed = {content.digest for task in tasks for content in blob_contents(task.spec)}
        if not needed:
            return False
        cached = self._cached_blobs.get(executor)
        return cached is not None and not needed <= cached.keys()

    def choose(
        self, executor: ExecutorName, lane_key: tuple[str, Lane], tasks: Sequence[Task], count: int
    ) -> list[Task]:
        """Return the ``count`` tasks with the least to fetch, unless the lane's head was skipped too
        often.
        """
        cached: Collection[Digest] = frozenset(self._cached_blobs.get(executor, ()))
        chosen = pick_by_locality(tasks, count, cached)
        if not tasks or tasks[0] in chosen:
            self._head_skip_counts.pop(lane_key, None)
            return chosen
        skip_count = self._head_skip_counts.get(lane_key, 0)
        if skip_count >= MAX_LOCALITY_SKIPS:
            del self._head_skip_counts[lane_key]
            return list(tasks[:count])
        self._head_skip_counts[lane_key] = skip_count + 1
        return chosen
