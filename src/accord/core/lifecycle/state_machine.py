"""The task state machine: a pure function from a task and an event to the task's next state.

``decide(task, event, now, policy)`` is the only way to change a task. The judicator stores the new task
with a compare-and-swap, and calls ``decide`` again on conflict. ``decide`` first runs the event's
handler, and then ``_STAGES``: functions that enforce deadlines, validate results, create retries and
expire files. Each stage depends only on the task's current state, so after a crash a Tick (the event that
time has passed) completes whatever was left undone.

Rule numbers such as C1 refer to docs/reference/redundancy.md.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from accord.core.grading.autograder import has_autograder
from accord.core.grading.sanitize import sanitize_result
from accord.core.lifecycle import transitioner, validator
from accord.core.lifecycle.admission import check_redundancy
from accord.core.lifecycle.events import (
    Assimilated,
    CancelRequested,
    Claimed,
    ComparisonClaimed,
    ComparisonReported,
    ComparisonReturned,
    Delayed,
    DependencyEnded,
    DependentAdded,
    DependentsNotified,
    Disputed,
    Event,
    HandedBack,
    Killed,
    Lost,
    Replaced,
    Replayed,
    Reported,
    Tick,
    Transferring,
    Unsendable,
)
from accord.core.lifecycle.status import is_done
from accord.core.lifecycle.transitioner import (
    check_invariants,
    check_transition,
    timed_out_silently,
)
from accord.core.model import comparison, retries
from accord.core.model.dependencies import fit_outcomes, unfinished_dependencies
from accord.core.model.errors import InvalidTransition
from accord.core.model.ids import BatchId, TaskId
from accord.core.model.policy import Policy
from accord.core.model.replica import (
    ComparisonResult,
    ComparisonRun,
    ComparisonState,
    Outcome,
    Replica,
    ReplicaState,
    Stage,
    Validity,
)
from accord.core.model.result import ErrorClass, Failure, Result
from accord.core.model.spec import Redundancy
from accord.core.model.task import DependencyOutcome, ErrorMask, NewTask, Scalar, Task, quorum_of
from accord.core.scheduling.matching import (
    duplicates_source,
    is_excluded,
    may_run_comparison,
    pending_since,
    platform_mismatch,
    platform_of,
)


class Decision(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of an event. ``task`` is the same object if nothing changed."""

    task: Task
    refused: str = ""
    """Why the event was refused, such as a stale registration or a duplicate. Empty if it was accepted."""


class TaskOrigin(msgspec.Struct, frozen=True, kw_only=True):
    """What a new task inherits from its batch and its dependencies."""

    batch: BatchId | None = None
    parameters: Mapping[str, Scalar] = {}
    reduces: BatchId | None = None
    ended: tuple[DependencyOutcome, ...] = ()
    """The dependencies that have already ended."""


def create_task(
    new_task: NewTask,
    task_id: TaskId,
    now: float,
    policy: Policy,
    origin: TaskOrigin = TaskOrigin(),
) -> Task:
    """Return the initial document of a task, with its replicas (rules C1, C2, T11).

    Raises Invalid if its redundancy settings are inconsistent.
    """
    check_redundancy(new_task.spec.redundancy)
    return _run_first_pass(_build_task(new_task, task_id, now, origin), now, policy)


def create_rejected_task(
    new_task: NewTask, task_id: TaskId, now: float, policy: Policy, origin: TaskOrigin, message: str
) -> Task:
    """Return an already failed task, for an entry of a batch that is invalid. Its reason is
    bad_input, with ``message``.
    """
    failed = Replica(
        number=0,
        state=ReplicaState.OVER,
        outcome=Outcome.CLIENT_ERROR,
        validity=Validity.INVALID,
        error_class=ErrorClass.BAD_INPUT,
        message=message,
        received_time=now,
        over_time=now,
    )
    return _run_first_pass(
        replace(_build_task(new_task, task_id, now, origin), replicas=(failed,)), now, policy
    )


def _run_first_pass(task: Task, now: float, policy: Policy) -> Task:
    task = _apply_rules(task, now, policy)
    check_invariants(task)
    return task


def _build_task(new_task: NewTask, task_id: TaskId, now: float, origin: TaskOrigin) -> Task:
    return Task(
        id=task_id,
        user=new_task.user,
        spec=new_task.spec,
        add_time=now,
        name=new_task.name,
        labels=new_task.labels,
        priority=new_task.priority,
        key=new_task.key,
        retry_of=new_task.retry_of,
        explicit=new_task.explicit,
        edited=new_task.edited,
        courses=new_task.courses,
        quorum=1 if _starts_unreplicated(new_task.spec.redundancy) else None,
        target_replicas=_initial_target_replicas(new_task.spec.redundancy),
        batch=origin.batch,
        parameters=origin.parameters,
        reduces=origin.reduces,
        dependency_outcomes=fit_outcomes(origin.ended),
    )


def _starts_unreplicated(redundancy: Redundancy) -> bool:
    """Return whether the task is adaptive, and so starts with one replica instead of its full
    quorum (rule S3).
    """
    return redundancy.adaptive and redundancy.min_quorum > 1


def _initial_target_replicas(redundancy: Redundancy) -> int:
    return 1 if _starts_unreplicated(redundancy) else redundancy.target_replicas


def decide(task: Task, event: Event, now: float, policy: Policy) -> Decision:
    """Apply an event to a task, and then run the stages that act on its new state.

    Raises InvalidTransition if an invariant is violated, which indicates a bug in Accord.
    """
    handler = _HANDLERS.get(type(event))
    if handler is None:
        raise InvalidTransition(f"There is no event {type(event).__name__}.", task=task.id)
    handled = handler(task, event, now, policy)
    if isinstance(handled, str):
        return Decision(task=task, refused=handled)
    if isinstance(event, Claimed) and handled.quorum == task.quorum:
        # A claim that leaves the quorum unchanged gives the stages nothing to do. Only the time of
        # the next Tick changes, because the replica now has a deadline (rules S1, S3).
        after = transitioner.schedule_next_pass(handled, now, policy)
    else:
        after = _apply_rules(handled, now, policy)
    if after is task:
        return Decision(task=task)
    check_invariants(after)
    check_transition(task, after)
    return Decision(task=after)


# -- event handlers: each returns the new task, or the reason for refusing the event -----


def _on_claimed(task: Task, event: Claimed, now: float, policy: Policy) -> Task | str:
    """Assign an unsent replica to the executor that claims it, and set its report deadline
    (rules S1-S3).

    If replicas must be distinct, an executor never runs two replicas of a task at once.
    """
    replica = task.replica(event.number)
    if replica is None or replica.state is not ReplicaState.UNSENT or replica.not_before > now:
        return "not ready to be sent"
    refusal = _claim_refusal(task, event, now)
    if refusal:
        return refusal
    sent = replace(
        replica,
        state=ReplicaState.IN_PROGRESS,
        not_before=0.0,
        executor=event.executor,
        owner=event.owner,
        volunteer=event.volunteer,
        alone=retries.must_run_alone(task),
        registration=event.registration,
        sent_time=now,
        report_deadline=now + transitioner.delay_bound(task, policy),
    )
    return transitioner.replace_replicas(_record_first_claim(task, event, now), [sent])


def _claim_refusal(task: Task, event: Claimed, now: float) -> str:
    if now >= transitioner.task_deadline(task):
        return "past the task's deadline"
    if is_excluded(task, event.executor, event.owner):
        return "another replica of the task is on this executor"
    return platform_mismatch(task, event.os, event.cpu)


def _record_first_claim(task: Task, event: Claimed, now: float) -> Task:
    """Return the task with the fields that a claim sets: its start time, platform and quorum.

    If all replicas must run on the same OS or CPU type, the first executor determines that platform
    (rule S1). If the executor is untrusted, an adaptive task gets its full quorum (rule S3).
    """
    if task.start_time is None:
        task = replace(task, start_time=now)
    homogeneous = task.spec.redundancy.homogeneous
    if homogeneous != "none" and not task.hr_class:
        task = replace(task, hr_class=platform_of(event.os, event.cpu, homogeneous))
    return task if event.trusted else _require_full_quorum(task)


def _require_full_quorum(task: Task) -> Task:
    """Raise an adaptive task's quorum from 1 to the configured value (rule S3).

    Any other task, and one that already has its result, is returned unchanged.
    """
    redundancy = task.spec.redundancy
    is_unreplicated = redundancy.adaptive and quorum_of(task) < redundancy.min_quorum
    if not is_unreplicated or task.canonical is not None:
        return task
    target = max(task.target_replicas, redundancy.target_replicas)
    return replace(task, quorum=None, target_replicas=target)


_EXECUTOR_TOO_OLD = Failure(
    error_class=ErrorClass.INTERNAL_FAIL,
    message="The executor is too old for test cases that are stored separately, so it ran none. Update "
    "it.",
    started=True,
)


def _on_reported(task: Task, event: Reported, now: float, policy: Policy) -> Task | str:
    """Record a replica's result or failure (rules R1-R3).

    The replica's outcome is success if the program got any verdict, even wrong_answer, unless the
    task asks to retry that verdict. The outcome is client_error if the executor could not run the
    program. If replicas must be distinct, a second result from the same executor or owner is
    discarded.
    """
    replica = _assigned_replica(task, event)
    if isinstance(replica, str):
        return replica
    if replica.state is ReplicaState.OVER and (task.error_mask or task.canonical is not None):
        return "too late: the task no longer wants a result"

    over = _end_replica(replica, now, received_time=now)
    needs_points = task.spec.case_pack and not has_autograder(task.spec)
    if isinstance(event.end, Result) and needs_points and event.end.points is None:
        event = replace(event, end=_EXECUTOR_TOO_OLD)

    if isinstance(event.end, Result):
        elapsed = now - (replica.sent_time or now)
        result = sanitize_result(event.end, task.spec, event.cores, elapsed)
        retry_fields = retries.retry_fields(task, result, now, policy)
        if retry_fields is not None:
            fields = {
                "result": result,
                "started": True,
                "validity": Validity.NO_CHECK,
                **retry_fields,
            }
            over = replace(over, outcome=Outcome.RETRIED, **fields)
            return transitioner.replace_replicas(task, [over])

    if isinstance(event.end, Result) and duplicates_source(task, replica):
        message = f"{event.executor} has given a result of this task already."
        over = replace(over, outcome=Outcome.DIDNT_NEED, error_class=None, message=message)
    elif isinstance(event.end, Result):
        over = replace(over, outcome=Outcome.SUCCESS, result=result, started=True)
    else:
        over = replace(
            over,
            outcome=Outcome.CLIENT_ERROR,
            validity=Validity.INVALID,
            error_class=event.end.error_class,
            message=event.end.message,
            started=event.end.started,
        )
    return transitioner.replace_replicas(task, [over])


def _on_delayed(task: Task, event: Delayed, _now: float, policy: Policy) -> Task | str:
    """Extend a replica's report deadline in proportion to its executor's load (rule S1)."""
    replica = task.replica(event.number)
    deadline = replica and transitioner.extended_deadline(task, replica, event.load, policy)
    if replica is None or deadline is None:
        return "its report deadline cannot be extended"
    return transitioner.replace_replicas(task, [replace(replica, report_deadline=deadline)])


def _on_transferring(task: Task, event: Transferring, _now: float, policy: Policy) -> Task | str:
    """Extend a run's report deadline by the time that it has waited for transfers (rule S1).

    A task's own ``delay_bound`` is never extended. The wait is still recorded, to excuse the executor.
    """
    current = transitioner.find_transfer_extension(task, event.number)
    delay = min(event.seconds, policy.max_transfer_delay)
    if current is None or delay <= current.delay:
        return "its report deadline cannot be extended"
    deadline = current.deadline + delay - current.delay
    if replica := task.replica(event.number):
        if task.spec.redundancy.delay_bound is not None:
            deadline = current.deadline
        extended = replace(replica, report_deadline=deadline, transfer_delay=delay)
        return transitioner.replace_replicas(task, [extended])
    run = task.comparison
    return replace(task, comparison=run and replace(run, deadline=deadline, transfer_delay=delay))


def _on_killed(task: Task, event: Killed, now: float, _policy: Policy) -> Task | str:
    """Record that a replica was killed and none of its processes remain (rule F2).

    If the task still needs a result, no kill was requested, so the executor must have been shut
    down.
    """
    replica = _assigned_replica(task, event)
    if isinstance(replica, str):
        return replica
    fields = {"received_time": now, "killed_at": now, "started": event.started}
    if replica.state is ReplicaState.OVER:
        return transitioner.replace_replicas(task, [replace(replica, **fields)])
    still_needed = not task.error_mask and task.canonical is None
    message = "The executor was stopped while the task ran." if still_needed else ""
    over = _end_replica(replica, now, outcome=Outcome.ABORTED, message=message, **fields)
    return transitioner.replace_replicas(task, [over])


def _on_handed_back(task: Task, event: HandedBack, now: float, _policy: Policy) -> Task | str:
    """End a replica that its executor returned without starting it.

    A later stage creates a replacement, with a backoff if this keeps happening. The replacement
    gets a new number, because a message about the old replica may still be in flight. The returned
    replica counts toward neither the task's error limit nor its replica limit.
    """
    replica = _assigned_replica(task, event)
    if isinstance(replica, str):
        return replica
    fields = {"received_time": now, "started": False}
    if replica.state is ReplicaState.OVER:
        return transitioner.replace_replicas(task, [replace(replica, **fields)])
    over = _end_replica(replica, now, outcome=Outcome.DIDNT_NEED, message="handed back", **fields)
    return transitioner.replace_replicas(task, [over])


def _on_lost(task: Task, event: Lost, now: float, policy: Policy) -> Task | str:
    """End a lost executor's replicas as no_reply, or as detached if it has restarted (rule F4)."""
    lost_replicas = [r for r in task.replicas if _affects_replica(event, r)]
    run = task.comparison if _affects_comparison(event, task.comparison) else None
    if not lost_replicas and run is None:
        return "nothing of that registration is in progress"

    outcome = Outcome.DETACHED if event.detached else Outcome.NO_REPLY
    message = (
        f"Executor {event.executor} was restarted and lost it."
        if event.detached
        else f"Executor {event.executor} was lost."
    )

    if run is not None:
        task = replace(task, comparison=comparison.record_failure(run, message, now, policy))
    return transitioner.replace_replicas(
        task,
        [
            _end_replica(
                r,
                now,
                outcome=outcome,
                error_class=ErrorClass.LOST,
                message=message,
                started=r.number not in event.not_started,
                executor_lost=not r.volunteer,
                executor_died=not event.was_draining and not r.volunteer,
                report_deadline=min(now, r.report_deadline or now),
            )
            for r in lost_replicas
        ],
    )


def _on_cancel_requested(
    task: Task, event: CancelRequested, now: float, _policy: Policy
) -> Task | str:
    """Cancel the task (rule F2). Idempotent; refused if the task ended in another way.

    A replica that timed out on a live executor may still be running, so it is set back to in
    progress. The cancellation then waits until the executor confirms that the replica has stopped.
    """
    if task.error_mask & ErrorMask.CANCELLED:
        return task
    if is_done(task):
        return "already done"
    mask = int(task.error_mask | ErrorMask.CANCELLED)
    reopened = [
        replace(r, **_REOPENED_REPLICA_FIELDS)
        for r in task.replicas
        if timed_out_silently(r) and (r.executor, r.registration) in event.alive
    ]
    task = replace(task, error_mask=mask, cancel_requested_at=now)
    return transitioner.replace_replicas(task, reopened)


_REOPENED_REPLICA_FIELDS = {
    "state": ReplicaState.IN_PROGRESS,
    "outcome": None,
    "error_class": None,
    "message": "",
    "started": False,
    "over_time": None,
}


def _on_unsendable(task: Task, event: Unsendable, now: float, policy: Policy) -> Task | str:
    """End the replicas that have been unsent for too long as couldnt_send (rule T6)."""
    if event.comparison:
        return _abandon_comparison(task, now, policy)
    if now < pending_since(task) + policy.unsendable_after:
        return "not waiting for long enough"
    unsent = [r for r in task.replicas if r.state is ReplicaState.UNSENT]
    if not unsent:
        return "nothing of it waits to be sent"
    over = [_end_replica(r, now, outcome=Outcome.COULDNT_SEND) for r in unsent]
    return transitioner.replace_replicas(task, over)


def _abandon_comparison(task: Task, now: float, policy: Policy) -> Task | str:
    run = task.comparison
    if run is None or run.state is not ComparisonState.UNSENT:
        return "no comparison run is waiting to be sent"
    if now < run.ready_time + policy.unsendable_after:
        return "not waiting for long enough"
    return replace(
        task, comparison=comparison.abandon(run, "No executor could compare the results.", policy)
    )


def _on_comparison_claimed(
    task: Task, event: ComparisonClaimed, now: float, policy: Policy
) -> Task | str:
    """Assign the comparison run to an executor that produced none of the results."""
    run = task.comparison
    if run is None or not comparison.is_ready(run, now):
        return "no comparison run is ready to be sent"
    if not may_run_comparison(task, event.executor, event.owner):
        return "it made one of the results"
    return replace(
        task, comparison=comparison.mark_sent(run, event.executor, event.registration, now, policy)
    )


def _on_comparison_reported(
    task: Task, event: ComparisonReported, now: float, policy: Policy
) -> Task | str:
    """Record the comparison run's result or failure (rule V3)."""
    run = _assigned_comparison(task, event)
    if isinstance(run, str):
        return run
    if isinstance(event.end, ComparisonResult):
        return replace(task, comparison=comparison.record_result(run, event.end))
    return replace(task, comparison=comparison.record_failure(run, event.end.message, now, policy))


def _on_comparison_returned(
    task: Task, event: ComparisonReturned, now: float, policy: Policy
) -> Task | str:
    run = _assigned_comparison(task, event)
    if isinstance(run, str):
        return run
    return replace(task, comparison=comparison.record_handback(run, now, policy))


def _assigned_comparison(
    task: Task, event: ComparisonReported | ComparisonReturned
) -> ComparisonRun | str:
    """Return the comparison run that the event refers to, or the reason for refusing the event."""
    run = task.comparison
    if run is None or run.state is not ComparisonState.IN_PROGRESS:
        return "no comparison run is in progress"
    if (run.number, run.executor, run.registration) != (
        event.number,
        event.executor,
        event.registration,
    ):
        return "that comparison run is outdated or was assigned to another executor"
    return run


def _on_replaced(task: Task, event: Replaced, _now: float, _policy: Policy) -> Task | str:
    if not is_done(task):
        return "not done"
    return replace(task, retried_by=event.by) if task.retried_by is None else task


def _on_replayed(task: Task, event: Replayed, _now: float, _policy: Policy) -> Task | str:
    return replace(task, replayed_by=event.by) if is_done(task) else "not done"


def _on_disputed(task: Task, event: Disputed, _now: float, _policy: Policy) -> Task | str:
    if task.canonical is None:
        return "it has no result"
    return replace(task, disputed_by=event.by) if task.disputed_by is None else task


def _on_dependent_added(
    task: Task, _event: DependentAdded, _now: float, _policy: Policy
) -> Task | str:
    if is_done(task):
        return "already done"
    return task if task.has_dependents else replace(task, has_dependents=True)


def _on_dependency_ended(
    task: Task, event: DependencyEnded, _now: float, _policy: Policy
) -> Task | str:
    if event.end.id not in {dependency.id for dependency in unfinished_dependencies(task)}:
        return "it does not wait for that"
    return replace(task, dependency_outcomes=fit_outcomes((*task.dependency_outcomes, event.end)))


def _on_dependents_notified(
    task: Task, _event: DependentsNotified, _now: float, _policy: Policy
) -> Task | str:
    return replace(task, has_dependents=False) if task.has_dependents else task


def _on_assimilated(task: Task, _event: Assimilated, now: float, _policy: Policy) -> Task | str:
    """Record that the finished task has been passed to its completion handler, such as a webhook
    (rules A1, A2).

    A task with neither a result nor an error is corrupt and fails as no_canonical.
    """
    if task.assimilate_state is not Stage.READY:
        return "nothing is due to be assimilated"
    damaged = task.canonical is None and not task.error_mask
    mask = int(ErrorMask.NO_CANONICAL) if damaged else task.error_mask
    return replace(task, error_mask=mask, assimilate_state=Stage.DONE, transition_time=now)


def _on_tick(task: Task, _event: Tick, _now: float, _policy: Policy) -> Task | str:
    return task


_HANDLERS: dict[type, Callable[[Task, Any, float, Policy], Task | str]] = {
    Claimed: _on_claimed,
    Reported: _on_reported,
    Delayed: _on_delayed,
    Transferring: _on_transferring,
    Killed: _on_killed,
    HandedBack: _on_handed_back,
    Lost: _on_lost,
    CancelRequested: _on_cancel_requested,
    Unsendable: _on_unsendable,
    ComparisonClaimed: _on_comparison_claimed,
    ComparisonReported: _on_comparison_reported,
    ComparisonReturned: _on_comparison_returned,
    Replaced: _on_replaced,
    Replayed: _on_replayed,
    Disputed: _on_disputed,
    DependentAdded: _on_dependent_added,
    DependencyEnded: _on_dependency_ended,
    DependentsNotified: _on_dependents_notified,
    Assimilated: _on_assimilated,
    Tick: _on_tick,
}

replace = msgspec.structs.replace


def _assigned_replica(task: Task, event: Reported | Killed | HandedBack) -> Replica | str:
    """Return the replica that the event refers to, or the reason for refusing the event (rule R1).

    The replica must be in progress, or lost with no report received. The executor and registration must
    match its assignment.
    """
    replica = task.replica(event.number)
    if replica is None:
        return "there is no such replica"
    if replica.state is ReplicaState.UNSENT:
        return "that replica was never sent"
    if (replica.executor, replica.registration) != (event.executor, event.registration):
        return "that replica was assigned to another executor or registration"
    lost = replica.outcome in (Outcome.NO_REPLY, Outcome.DETACHED)
    if replica.state is ReplicaState.OVER and (not lost or replica.received_time is not None):
        return f"that replica is over already: {replica.outcome}"
    return replica


def _end_replica(replica: Replica, now: float, **fields: Any) -> Replica:
    return replace(replica, state=ReplicaState.OVER, over_time=now, **fields)


def _affects_replica(event: Lost, replica: Replica) -> bool:
    return (
        replica.state is ReplicaState.IN_PROGRESS
        and replica.executor == event.executor
        and event.registration in (None, replica.registration)
        and (event.numbers is None or replica.number in event.numbers)
    )


def _affects_comparison(event: Lost, run: ComparisonRun | None) -> bool:
    return (
        run is not None
        and run.state is ComparisonState.IN_PROGRESS
        and run.executor == event.executor
        and event.registration in (None, run.registration)
        and (event.numbers is None or event.comparison)
    )


# -- after the event ---------------------------------------------------------------------


def _expire_comparison(task: Task, now: float, policy: Policy) -> Task:
    """Fail a comparison run that missed its deadline (rule T2).

    This is skipped during a cancellation, which must wait until the executor confirms that the run
    has stopped.
    """
    run = task.comparison
    if run is None or not comparison.is_expired(run, now) or transitioner.is_cancelling(task):
        return task
    message = f"Executor {run.executor} did not report the comparison in time."
    return replace(task, comparison=comparison.record_failure(run, message, now, policy))


def _end_comparison_backoff(task: Task, now: float, _policy: Policy) -> Task:
    run = task.comparison
    if run is None or not run.not_before or not comparison.is_ready(run, now):
        return task
    return replace(task, comparison=replace(run, not_before=0.0))


def _request_late_validation(task: Task, _now: float, _policy: Policy) -> Task:
    """Request validation of results that arrived after the canonical one was chosen (rule V1).

    Files are deleted only once every result has been validated, so they would otherwise be kept
    forever (rule T12).
    """
    if task.canonical is None or task.need_validate:
        return task
    has_unchecked_result = any(map(transitioner.is_unchecked_success, task.replicas))
    return replace(task, need_validate=True) if has_unchecked_result else task


def _skip_validation_if_failed(task: Task, _now: float, _policy: Policy) -> Task:
    """Cancel the validation of a failed task, because its outcome is final (rule T10)."""
    return replace(task, need_validate=False) if task.error_mask and task.need_validate else task


def _drop_unneeded_comparison(task: Task, _now: float, _policy: Policy) -> Task:
    """End a comparison run that is no longer needed.

    If the task is being cancelled, the run stays in progress until its executor confirms the kill
    (rule F2).
    """
    run = task.comparison
    if run is None or not run.pending or task.need_validate:
        return task
    if run.state is ComparisonState.IN_PROGRESS and transitioner.is_cancelling(task):
        return task
    return replace(task, comparison=comparison.cancel(run))


_STAGES: transitioner.Stages = (
    *transitioner.PRE_VALIDATION_STAGES,
    _expire_comparison,
    _request_late_validation,
    _skip_validation_if_failed,
    validator.validate,
    *transitioner.POST_VALIDATION_STAGES,
    _skip_validation_if_failed,
    _drop_unneeded_comparison,
    _end_comparison_backoff,
    transitioner.discard_redundant_outputs,
    transitioner.complete_file_deletion,
)
"""The stages that run after an event, in an order that makes one pass enough.

Validation precedes the stages that can fail the task, so a result that has just arrived still
counts.
"""


def _apply_rules(task: Task, now: float, policy: Policy) -> Task:
    before = task
    for stage in _STAGES:
        task = stage(task, now, policy)
    after = transitioner.schedule_next_pass(task, now, policy)
    if task is before and now < task.transition_time <= after.transition_time:
        # Nothing changed, so keep the time of the next Tick. Otherwise repeated events could
        # postpone that Tick forever.
        after = task
    return transitioner.mark_done(after, now, policy)
