"""Runs audits, to find the executors that collude with one that was caught with a wrong result.

An audit runs as a task of a system user, and this module is its assimilator.
``core.scheduling.reputation`` evaluates the results, and ``scheduler.reputation`` records the outcome.
The first round runs on a sample of the executors. If two of them give the same wrong result, further
rounds run on all the others. An audit that has not been submitted yet is lost if this process crashes.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence

import msgspec

from accord.core.lifecycle import validator
from accord.core.lifecycle.events import Disputed
from accord.core.lifecycle.state_machine import create_task
from accord.core.lifecycle.transitioner import canonical_files_deleted, delay_bound
from accord.core.model.errors import Invalid
from accord.core.model.ids import ExecutorName, TaskId
from accord.core.model.replica import Validity
from accord.core.model.result import Result
from accord.core.model.spec import Assimilation, Comparator, Redundancy
from accord.core.model.task import NewTask, Task
from accord.core.model.user import AUDIT_USER
from accord.core.scheduling import reputation
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import accepts_work, requirement_class, satisfies
from accord.core.scheduling.reputation import (
    AuditPolicy,
    ReputationEvent,
    ReputationEventKind,
    task_class,
)
from accord.judicator.context import JudicatorContext
from accord.judicator.records.dependency_files import attach_dependency_files
from accord.judicator.scheduler.messages import AddTasks, RecordReputation
from accord.judicator.scheduler.reputation import AuditTrigger
from accord.ports.assimilator import AUDIT_ASSIMILATOR, TaskCompletion
from accord.ports.clock import IdGenerator
from accord.system import logs

AUDIT_PRIORITY = 100
"""Audits go first, because wrong results may be accepted until they end."""
QUEUE_ALLOWANCE_SECONDS = 300.0
"""The time that an audit may wait for free executors, on top of twice the time limit of one run."""
NONDETERMINISM_COOLDOWN_SECONDS = 3600.0
"""A task class (usually a language) is not audited for this long after one of its tasks proved
nondeterministic.
"""

_log = logs.get_logger("audits")


class Auditor:
    """Opens audits as a periodic job, and evaluates them as an assimilator."""

    name = "audits"
    interval_seconds = 0.0

    def __init__(
        self, context: JudicatorContext, ids: IdGenerator, audit_policy: AuditPolicy
    ) -> None:
        self._store = context.store
        self._task_updater = context.task_updater
        self._executors = context.executors
        self._loop = context.loop
        self._pools = context.pools
        self._triggers = context.listener.audit_triggers
        self._ids = ids
        self._policy = context.policy
        self._audit_policy = audit_policy
        self._min_isolation = context.settings.min_isolation
        self._lock = threading.Lock()
        self._cooldown_until: dict[tuple[str, str], float] = {}
        """The time until which a task class is not audited, by pool and task class."""

    def run(self, now: float) -> int:
        """Open an audit for each executor that was caught, and return how many were opened."""
        triggers = [self._triggers.popleft() for _ in range(len(self._triggers))]
        if not triggers or not self._audit_policy.sample:
            return 0
        tasks = self._store.get([trigger.task for trigger in triggers])
        opened_count = 0
        for trigger in triggers:
            task = tasks.get(trigger.task)
            if task is not None and self._should_audit(task, now):
                opened_count += self._open_round(
                    task, task, _audit_options(trigger, task.id, 1), now
                )
        return opened_count

    def _should_audit(self, task: Task, now: float) -> bool:
        """Return whether the task's files exist, its results can be compared without a sandbox, and
        no cooldown applies.
        """
        with self._lock:
            in_cooldown = now < self._cooldown_until.get((task.pool, task_class(task)), 0.0)
        try:
            _group_results(task)
        except _ComparisonRunRequired:
            return False
        return not canonical_files_deleted(task) and not in_cooldown

    def _open_round(
        self, task: Task, previous_round: Task, options: Mapping[str, str], now: float
    ) -> bool:
        """Submit a round for the executors that neither ran the previous round nor were barred from it."""
        responders = (r.executor for r in previous_round.replicas if r.executor and r.result)
        barred = tuple(sorted({*previous_round.excluded_executors, *responders}))
        candidates = self._capable_executors(
            msgspec.structs.replace(self._pools.read().place_task(task), excluded_executors=barred)
        )
        if not candidates:
            return False

        deadline = 2 * delay_bound(task, self._policy) + QUEUE_ALLOWANCE_SECONDS
        new_task = _make_audit_task(
            attach_dependency_files(task, self._store),
            min(len(candidates), self._audit_policy.sample),
            deadline,
            options,
        )
        audit = create_task(new_task, self._ids.new_task_id(now), now, self._policy)
        audit = msgspec.structs.replace(
            audit, excluded_executors=barred, hr_class=task.hr_class, audited_user=task.user
        )

        (stored,) = self._loop.call(AddTasks([audit]))
        is_new: bool = stored.id == audit.id
        if is_new:
            extra = {"action": "audit_opened", "task": task.id, "audit": audit.id, **options}
            _log.info(
                "An audit was opened, because an executor returned an invalid result", extra=extra
            )
        return is_new

    def _capable_executors(self, task: Task) -> list[Executor]:
        requirements = requirement_class(task)
        return [
            e
            for e in self._executors.all()
            if accepts_work(e) and satisfies(e, requirements, self._min_isolation)
        ]

    def check(self, options: Mapping[str, str]) -> None:  # noqa: ARG002  # no options are valid
        """Raise Invalid: users cannot submit audits."""
        raise Invalid(
            f"The assimilator {AUDIT_ASSIMILATOR!r} is reserved for internal use.",
            field="assimilate.handler",
        )

    def assimilate(self, completion: TaskCompletion) -> None:
        """Evaluate a finished round: acquit or penalize executors, and open another round if needed."""
        audit = completion.task
        now = self._store.now()
        task = self._store.get([TaskId(completion.options["of"])]).get(
            TaskId(completion.options["of"])
        )
        if task is None:
            return  # purged meanwhile: there is nothing to compare the results with

        try:
            result_groups = _group_results(task, audit)
        except _ComparisonRunRequired:
            extra = {"action": "audit_inconclusive", "task": task.id, "audit": audit.id}
            _log.warning("An audit ended with results that cannot be compared", extra=extra)
            return
        findings = reputation.evaluate_audit(result_groups)

        class_name = task_class(task)
        caught = ExecutorName(completion.options["caught"])
        if findings.majority_result is None:
            with self._lock:
                self._cooldown_until[task.pool, class_name] = now + NONDETERMINISM_COOLDOWN_SECONDS

        has_enough_results = len(result_groups) >= reputation.LARGE_AUDIT_RESULTS
        if caught in findings.right or (findings.majority_result is None and has_enough_results):
            acquittal = ReputationEvent(
                executor=caught,
                kind=ReputationEventKind.ACQUITTED,
                number=0,
                count=int(completion.options["checked"]),
            )
            self._loop.call(RecordReputation(class_name, acquittal))

        self._penalize_wrong(task, findings, caught)
        self._report_findings(task, audit, findings)

        collusion_found = reputation.colluded(result_groups)
        if findings.majority_result is not None:
            self._open_next_round(
                task, audit, completion.options, now, collusion_found=collusion_found
            )

    def _penalize_wrong(
        self,
        task: Task,
        findings: reputation.AuditOutcome,
        caught: ExecutorName,
    ) -> None:
        """Penalize the executors with wrong results, even if they had outvoted an honest one."""
        already_penalized = {
            r.executor for r in task.replicas if r.validity is Validity.INVALID
        } | {caught}
        for name in sorted(findings.wrong - already_penalized):
            event = ReputationEvent(
                executor=name,
                kind=ReputationEventKind.INVALID,
                number=0,
                adaptive=True,
                suspects=reputation.suspects_of(task),
            )
            self._loop.call(RecordReputation(task_class(task), event))

    def _report_findings(self, task: Task, audit: Task, findings: reputation.AuditOutcome) -> None:
        canonical = None if task.canonical is None else task.replica(task.canonical)
        extra = {
            "action": "audit_ended",
            "task": task.id,
            "audit": audit.id,
            "right": len(findings.right),
            "wrong": sorted(findings.wrong),
        }
        if canonical is not None and canonical.executor in findings.wrong:
            _log.error("An audit found that the result of a task is wrong", extra=extra)
            self._task_updater.apply_event(task.id, Disputed(by=audit.id))
        elif findings.majority_result is None:
            _log.warning("An audit found that a task is not deterministic", extra=extra)
        else:
            _log.info("An audit has ended", extra=extra)

    def _open_next_round(
        self,
        task: Task,
        audit: Task,
        options: Mapping[str, str],
        now: float,
        *,
        collusion_found: bool,
    ) -> None:
        """Once two executors gave the same wrong result, keep opening rounds until all have been asked."""
        round_number = int(options["round"])
        if collusion_found or round_number > 1:
            self._open_round(task, audit, {**options, "round": str(round_number + 1)}, now)


def _audit_options(trigger: AuditTrigger, task_id: TaskId, round_number: int) -> Mapping[str, str]:
    return {
        "of": task_id,
        "caught": trigger.executor,
        "checked": str(trigger.checked),
        "round": str(round_number),
    }


def _make_audit_task(
    task: Task, count: int, deadline: float, options: Mapping[str, str]
) -> NewTask:
    """Return a task that runs on ``count`` executors and waits for all of them, or for its deadline."""
    redundancy = Redundancy(
        min_quorum=count,
        target_replicas=count,
        max_error_replicas=count,
        max_total_replicas=2 * count,
        max_success_replicas=count,
        max_lost_replicas=count,
        distinct="executor",
        comparator=task.spec.redundancy.comparator,
        homogeneous=task.spec.redundancy.homogeneous,
        delay_bound=task.spec.redundancy.delay_bound,
    )

    spec = msgspec.structs.replace(
        task.spec,
        redundancy=redundancy,
        deadline=deadline,
        assimilate=Assimilation(handler=AUDIT_ASSIMILATOR, options=options),
    )
    return NewTask(
        user=AUDIT_USER,
        spec=spec,
        name=f"audit of {task.id}, round {options['round']}",
        labels=task.labels,
        courses=task.courses,
        priority=AUDIT_PRIORITY,
        key=f"{task.id} {options['round']}",
    )


class _ComparisonRunRequired(Exception):
    """Only a separate run in a sandbox could decide whether two results agree."""


def _group_results(task: Task, audit: Task | None = None) -> dict[ExecutorName, str]:
    """Return a label for each executor that is equal for results that agree. Raises
    _ComparisonRunRequired.
    """
    comparator = task.spec.redundancy.comparator
    replicas = [*task.replicas, *(audit.replicas if audit else ())]
    groups: dict[ExecutorName, str] = {}
    representatives: list[Result] = []
    for replica in replicas:
        if replica.executor is None or replica.result is None:
            continue
        index = _group_index(comparator, representatives, replica.result)
        if index == len(representatives):
            representatives.append(replica.result)
        groups[replica.executor] = str(index)
    return groups


def _group_index(comparator: Comparator, representatives: Sequence[Result], result: Result) -> int:
    """Return the index of the first representative that agrees with the result, else the next free index."""
    for index, representative in enumerate(representatives):
        agrees = validator.replicas_agree(comparator, representative, result)
        if agrees is None:
            raise _ComparisonRunRequired
        if agrees:
            return index
    return len(representatives)
