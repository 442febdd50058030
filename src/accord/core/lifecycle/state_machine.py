"""Events in, changes out: the whole life of a task.

``decide(task, event, now, policy)`` is the only way by which a task changes. The services write its outcome
by compare-and-set; a lost race decides again. After a crash the event Tick finds the rest to do: every
stage looks at what is, not at what happened.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from accord.core.grading.sanitize import bounded_result
from accord.core.lifecycle import transitioner, validator
from accord.core.lifecycle.admission import check_policy
from accord.core.lifecycle.events import (
    Assimilated,
    Awaited,
    CancelRequested,
    Claimed,
    DependencyEnded,
    Disputed,
    EndTold,
    Event,
    HandedBack,
    Judged,
    JudgingClaimed,
    JudgingReturned,
    Killed,
    Lost,
    Replaced,
    Replayed,
    Reported,
    Tick,
    Unsendable,
)
from accord.core.lifecycle.status import done
from accord.core.lifecycle.transitioner import check_invariants, check_step, given_up
from accord.core.model import comparison, failures
from accord.core.model.dependencies import fitting, missing
from accord.core.model.errors import InvalidTransition
from accord.core.model.ids import BatchId, TaskId
from accord.core.model.policy import Policy
from accord.core.model.replica import (
    Judgement,
    Judging,
    JudgingState,
    Outcome,
    Replica,
    ReplicaState,
    Stage,
    Validity,
)
from accord.core.model.result import ErrorClass, Failure, Result
from accord.core.model.spec import Redundancy
from accord.core.model.task import End, ErrorMask, NewTask, Scalar, Task, quorum_of
from accord.core.scheduling.matching import (
    may_judge,
    misfit,
    occupied,
    platform_of,
    repeats,
    waits_since,
)


class Decision(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of an event. ``task`` is the same object where nothing changes."""

    task: Task
    refused: str = ""
    """Why the event was not taken (an old registration, a repeat); empty where it was."""


class Origin(msgspec.Struct, frozen=True, kw_only=True):
    """The facts that a new task has of others: of the batch that made it, and of its dependencies."""

    batch: BatchId | None = None
    parameters: Mapping[str, Scalar] = {}
    finishes: BatchId | None = None
    ended: tuple[End, ...] = ()
    """The ends of dependencies that have ended already."""


def submitted(
    new: NewTask, id_: TaskId, now: float, policy: Policy, origin: Origin = Origin()
) -> Task:
    """Return the task as it is stored first, with its replicas (C1, C2, T11). Raises Invalid."""
    check_policy(new.spec.redundancy)
    return _begun(_new(new, id_, now, origin), now, policy)


def unfit(new: NewTask, id_: TaskId, now: float, policy: Policy, origin: Origin, why: str) -> Task:
    """Return a task of a batch that cannot be run: it ends at once as failed, bad_input, and says why."""
    failed = Replica(
        number=0,
        state=ReplicaState.OVER,
        outcome=Outcome.CLIENT_ERROR,
        validity=Validity.INVALID,
        error_class=ErrorClass.BAD_INPUT,
        message=why,
        received_time=now,
        over_time=now,
    )
    return _begun(replace(_new(new, id_, now, origin), replicas=(failed,)), now, policy)


def _begun(task: Task, now: float, policy: Policy) -> Task:
    task = _settle(task, now, policy)
    check_invariants(task)
    return task


def _new(new: NewTask, id_: TaskId, now: float, origin: Origin) -> Task:
    return Task(
        id=id_,
        user=new.user,
        spec=new.spec,
        add_time=now,
        name=new.name,
        labels=new.labels,
        priority=new.priority,
        key=new.key,
        retry_of=new.retry_of,
        quorum=1 if _begins_alone(new.spec.redundancy) else None,
        target_replicas=_first_target(new.spec.redundancy),
        batch=origin.batch,
        parameters=origin.parameters,
        finishes=origin.finishes,
        ended=fitting(origin.ended),
    )


def _begins_alone(policy: Redundancy) -> bool:
    """Return whether the quorum depends on who gets the first replica (S3)."""
    return policy.adaptive and policy.min_quorum > 1


def _first_target(policy: Redundancy) -> int:
    return 1 if _begins_alone(policy) else policy.target_replicas


def decide(task: Task, event: Event, now: float, policy: Policy) -> Decision:
    """Return what becomes of the task by that event. Raises InvalidTransition for a fault of Accord."""
    handler = _HANDLERS.get(type(event))
    if handler is None:
        raise InvalidTransition(f"There is no event {type(event).__name__}.", task=task.id)
    taken = handler(task, event, now, policy)
    if isinstance(taken, str):
        return Decision(task=task, refused=taken)
    if isinstance(event, Claimed) and taken.quorum == task.quorum:
        # a claim says nothing of what else the task needs (S1), unless it raised the quorum (S3)
        after = transitioner.schedule(taken, now, policy)
    else:
        after = _settle(taken, now, policy)
    if after is task:
        return Decision(task=task)
    check_invariants(after)
    check_step(task, after)
    return Decision(task=after)


# -- the events: each is taken (a task) or refused (a reason) ----------------------------


def _claimed(task: Task, event: Claimed, now: float, policy: Policy) -> Task | str:
    """S1-S3, and never two replicas of a task on one executor at once where distinct."""
    replica = task.replica(event.number)
    if replica is None or replica.state is not ReplicaState.UNSENT or replica.not_before > now:
        return "not ready to be sent"
    why = _may_not_run(task, event, now)
    if why:
        return why
    sent = replace(
        replica,
        state=ReplicaState.IN_PROGRESS,
        not_before=0.0,
        executor=event.executor,
        owner=event.owner,
        registration=event.registration,
        sent_time=now,
        report_deadline=now + transitioner.delay_bound(task, policy),
    )
    return transitioner.replace_replicas(_committed(task, event, now), [sent])


def _may_not_run(task: Task, event: Claimed, now: float) -> str:
    if now >= transitioner.own_deadline(task):
        return "past the task's deadline"
    if occupied(task, event.executor, event.owner):
        return "another replica of the task is on this executor"
    return misfit(task, event.os, event.cpu)


def _committed(task: Task, event: Claimed, now: float) -> Task:
    """S1: the first replica sent decides the platform. S3: a new executor calls for the whole quorum."""
    if task.start_time is None:
        task = replace(task, start_time=now)
    homogeneous = task.spec.redundancy.homogeneous
    if homogeneous != "none" and not task.hr_class:
        task = replace(task, hr_class=platform_of(event.os, event.cpu, homogeneous))
    return task if event.trusted else _raised(task)


def _raised(task: Task) -> Task:
    """S3: a task that was to be run once is one of its policy's whole quorum."""
    policy = task.spec.redundancy
    stands_alone = policy.adaptive and quorum_of(task) < policy.min_quorum
    if not stands_alone or task.canonical is not None:
        return task
    target = max(task.target_replicas, policy.target_replicas)
    return replace(task, quorum=None, target_replicas=target)


_TOO_OLD = Failure(
    error_class=ErrorClass.INTERNAL_FAIL,
    message="The executor is too old for tests that lie apart, so it ran none. Update it.",
    started=True,
)


def _reported(task: Task, event: Reported, now: float, policy: Policy) -> Task | str:
    """R1-R3. A verdict is a success, whichever, but for one that is to be tried again; a failure of
    the infrastructure is an error.

    A second result from where results must not come twice is not needed.
    """
    replica = _assigned(task, event)
    if isinstance(replica, str):
        return replica
    if replica.state is ReplicaState.OVER and (task.error_mask or task.canonical is not None):
        return "too late: the task no longer wants a result"
    over = _over(replica, now, received_time=now)
    if isinstance(event.end, Result) and task.spec.tests and event.end.points is None:
        event = replace(event, end=_TOO_OLD)
    if isinstance(event.end, Result):
        passed = now - (replica.sent_time or now)
        result = bounded_result(event.end, task.spec, event.cores, passed)
        told = failures.retry_cause(task, result, now, policy)
        if told is not None:
            facts = {"result": result, "started": True, "validity": Validity.NO_CHECK, **told}
            over = replace(over, outcome=Outcome.RETRIED, **facts)
            return transitioner.replace_replicas(task, [over])
    if isinstance(event.end, Result) and repeats(task, replica):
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


def _killed(task: Task, event: Killed, now: float, _policy: Policy) -> Task | str:
    """F2: the proof that a box is empty. If nobody asked for it, the executor was stopped."""
    replica = _assigned(task, event)
    if isinstance(replica, str):
        return replica
    facts = {"received_time": now, "killed_at": now, "started": event.started}
    if replica.state is ReplicaState.OVER:
        return transitioner.replace_replicas(task, [replace(replica, **facts)])
    wanted = not task.error_mask and task.canonical is None
    message = "The executor was stopped while the task ran." if wanted else ""
    over = _over(replica, now, outcome=Outcome.ABORTED, message=message, **facts)
    return transitioner.replace_replicas(task, [over])


def _handed_back(task: Task, event: HandedBack, now: float, _policy: Policy) -> Task | str:
    """A replica that never began was not needed there: another number takes its place, at once unless
    it is handed back time and again.

    Its own number is not sent again, since a message about it may still be on its way. It counts
    neither as an error nor towards the total (see ``transitioner.tally``), as nothing was tried.
    """
    replica = _assigned(task, event)
    if isinstance(replica, str):
        return replica
    facts = {"received_time": now, "started": False}
    if replica.state is ReplicaState.OVER:
        return transitioner.replace_replicas(task, [replace(replica, **facts)])
    over = _over(replica, now, outcome=Outcome.DIDNT_NEED, message="handed back", **facts)
    return transitioner.replace_replicas(task, [over])


def _lost(task: Task, event: Lost, now: float, policy: Policy) -> Task | str:
    """F4, detach: replicas whose executor is gone are no_reply, or detached where it came back."""
    gone = [r for r in task.replicas if _concerns(event, r)]
    run = task.judging if _concerns_judging(event, task.judging) else None
    if not gone and run is None:
        return "nothing of that registration is in progress"
    outcome = Outcome.DETACHED if event.detached else Outcome.NO_REPLY
    message = (
        f"Executor {event.executor} was restarted and lost it."
        if event.detached
        else f"Executor {event.executor} was lost."
    )
    if run is not None:
        task = replace(task, judging=comparison.failed(run, message, now, policy))
    return transitioner.replace_replicas(
        task,
        [
            _over(
                r,
                now,
                outcome=outcome,
                error_class=ErrorClass.LOST,
                message=message,
                started=r.number not in event.not_started,
                report_deadline=min(now, r.report_deadline or now),
            )
            for r in gone
        ],
    )


def _cancel_requested(
    task: Task, event: CancelRequested, now: float, _policy: Policy
) -> Task | str:
    """F2. A repeat changes nothing; a task that ended otherwise is refused.

    What was given up on an executor that is alive is in progress again, until it is heard of.
    """
    if task.error_mask & ErrorMask.CANCELLED:
        return task
    if done(task):
        return "already done"
    mask = int(task.error_mask | ErrorMask.CANCELLED)
    doubted = [
        replace(r, **_IN_DOUBT)
        for r in task.replicas
        if given_up(r) and (r.executor, r.registration) in event.alive
    ]
    task = replace(task, error_mask=mask, cancel_requested_at=now)
    return transitioner.replace_replicas(task, doubted)


_IN_DOUBT = {
    "state": ReplicaState.IN_PROGRESS,
    "outcome": None,
    "error_class": None,
    "message": "",
    "started": False,
    "over_time": None,
}


def _unsendable(task: Task, event: Unsendable, now: float, policy: Policy) -> Task | str:
    """T6: what could not be sent for so long is over, couldnt_send."""
    if event.judging:
        return _unjudgeable(task, now, policy)
    if now < waits_since(task) + policy.unsendable_after:
        return "not waiting for long enough"
    unsent = [r for r in task.replicas if r.state is ReplicaState.UNSENT]
    if not unsent:
        return "nothing of it waits to be sent"
    over = [_over(r, now, outcome=Outcome.COULDNT_SEND) for r in unsent]
    return transitioner.replace_replicas(task, over)


def _unjudgeable(task: Task, now: float, policy: Policy) -> Task | str:
    run = task.judging
    if run is None or run.state is not JudgingState.UNSENT:
        return "no judging run of it waits to be sent"
    if now < run.since + policy.unsendable_after:
        return "not waiting for long enough"
    return replace(task, judging=comparison.abandoned(run, "No executor could judge.", policy))


def _judging_claimed(task: Task, event: JudgingClaimed, now: float, policy: Policy) -> Task | str:
    """A judging run goes to who made none of the results."""
    run = task.judging
    if run is None or not comparison.ready(run, now):
        return "no judging run is ready to be sent"
    if not may_judge(task, event.executor, event.owner):
        return "it made one of the results"
    return replace(
        task, judging=comparison.sent(run, event.executor, event.registration, now, policy)
    )


def _judged(task: Task, event: Judged, now: float, policy: Policy) -> Task | str:
    """V3: what a judging run found out, or that it found nothing out."""
    run = _judging_of(task, event)
    if isinstance(run, str):
        return run
    if isinstance(event.end, Judgement):
        return replace(task, judging=comparison.answered(run, event.end))
    return replace(task, judging=comparison.failed(run, event.end.message, now, policy))


def _judging_returned(task: Task, event: JudgingReturned, now: float, policy: Policy) -> Task | str:
    run = _judging_of(task, event)
    if isinstance(run, str):
        return run
    return replace(task, judging=comparison.handed_back(run, now, policy))


def _judging_of(task: Task, event: Judged | JudgingReturned) -> Judging | str:
    run = task.judging
    if run is None or run.state is not JudgingState.IN_PROGRESS:
        return "no judging run of it is in progress"
    if (run.number, run.executor, run.registration) != (
        event.number,
        event.executor,
        event.registration,
    ):
        return "that judging run was assigned to another, or is another one"
    return run


def _replaced(task: Task, event: Replaced, _now: float, _policy: Policy) -> Task | str:
    if not done(task):
        return "not done"
    return replace(task, retried_by=event.by) if task.retried_by is None else task


def _replayed(task: Task, event: Replayed, _now: float, _policy: Policy) -> Task | str:
    return replace(task, replayed_by=event.by) if done(task) else "not done"


def _disputed(task: Task, event: Disputed, _now: float, _policy: Policy) -> Task | str:
    if task.canonical is None:
        return "it has no result"
    return replace(task, disputed_by=event.by) if task.disputed_by is None else task


def _awaited(task: Task, _event: Awaited, _now: float, _policy: Policy) -> Task | str:
    if done(task):
        return "already done"
    return task if task.awaited else replace(task, awaited=True)


def _dependency_ended(
    task: Task, event: DependencyEnded, _now: float, _policy: Policy
) -> Task | str:
    if event.end.id not in {one.id for one in missing(task)}:
        return "it does not wait for that"
    return replace(task, ended=fitting((*task.ended, event.end)))


def _end_told(task: Task, _event: EndTold, _now: float, _policy: Policy) -> Task | str:
    return replace(task, awaited=False) if task.awaited else task


def _assimilated(task: Task, _event: Assimilated, now: float, _policy: Policy) -> Task | str:
    """A1, A2. Without a result or a reason the document is damaged: the task failed, no_canonical."""
    if task.assimilate_state is not Stage.READY:
        return "nothing is due to be assimilated"
    damaged = task.canonical is None and not task.error_mask
    mask = int(ErrorMask.NO_CANONICAL) if damaged else task.error_mask
    return replace(task, error_mask=mask, assimilate_state=Stage.DONE, transition_time=now)


def _ticked(task: Task, _event: Tick, _now: float, _policy: Policy) -> Task | str:
    return task


_HANDLERS: dict[type, Callable[[Task, Any, float, Policy], Task | str]] = {
    Claimed: _claimed,
    Reported: _reported,
    Killed: _killed,
    HandedBack: _handed_back,
    Lost: _lost,
    CancelRequested: _cancel_requested,
    Unsendable: _unsendable,
    JudgingClaimed: _judging_claimed,
    Judged: _judged,
    JudgingReturned: _judging_returned,
    Replaced: _replaced,
    Replayed: _replayed,
    Disputed: _disputed,
    Awaited: _awaited,
    DependencyEnded: _dependency_ended,
    EndTold: _end_told,
    Assimilated: _assimilated,
    Tick: _ticked,
}

replace = msgspec.structs.replace


def _assigned(task: Task, event: Reported | Killed | HandedBack) -> Replica | str:
    """The replica that the event speaks of, if its end may still be delivered, else why not (R1).

    It is in progress, or was given up as lost without any word of it. Executor and registration must
    be those of its assignment.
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


def _over(replica: Replica, now: float, **facts: Any) -> Replica:
    return replace(replica, state=ReplicaState.OVER, over_time=now, **facts)


def _concerns(event: Lost, replica: Replica) -> bool:
    return (
        replica.state is ReplicaState.IN_PROGRESS
        and replica.executor == event.executor
        and event.registration in (None, replica.registration)
        and (event.numbers is None or replica.number in event.numbers)
    )


def _concerns_judging(event: Lost, run: Judging | None) -> bool:
    return (
        run is not None
        and run.state is JudgingState.IN_PROGRESS
        and run.executor == event.executor
        and event.registration in (None, run.registration)
        and (event.numbers is None or event.judging)
    )


# -- after the event ---------------------------------------------------------------------


def _lose_judging(task: Task, now: float, policy: Policy) -> Task:
    """T2 for judging runs: silence past the deadline. While cancelling it proves nothing."""
    run = task.judging
    if run is None or not comparison.expired(run, now) or transitioner.cancelling(task):
        return task
    message = f"Executor {run.executor} did not report the comparison in time."
    return replace(task, judging=comparison.failed(run, message, now, policy))


def _wake_judging(task: Task, now: float, _policy: Policy) -> Task:
    run = task.judging
    if run is None or not run.not_before or not comparison.ready(run, now):
        return task
    return replace(task, judging=replace(run, not_before=0.0))


def _want_late_validation(task: Task, _now: float, _policy: Policy) -> Task:
    """V1: whatever comes late is judged, else its files would never go (T12)."""
    if task.canonical is None or task.need_validate:
        return task
    fresh = any(map(transitioner.is_fresh, task.replicas))
    return replace(task, need_validate=True) if fresh else task


def _leave_failed(task: Task, _now: float, _policy: Policy) -> Task:
    """T10: of a task that has failed nothing is validated, since its end is told."""
    return replace(task, need_validate=False) if task.error_mask and task.need_validate else task


def _drop_judging(task: Task, _now: float, _policy: Policy) -> Task:
    """End a judging run that nothing waits for; while cancelling, it is to be seen out of its box (F2)."""
    run = task.judging
    if run is None or not run.pending or task.need_validate:
        return task
    if run.state is JudgingState.IN_PROGRESS and transitioner.cancelling(task):
        return task
    return replace(task, judging=comparison.dropped(run))


_STAGES: transitioner.Stages = (
    *transitioner.ARRIVALS,
    _lose_judging,
    _want_late_validation,
    _leave_failed,
    validator.validate,
    *transitioner.CONSEQUENCES,
    _leave_failed,
    _drop_judging,
    _wake_judging,
    transitioner.tidy,
    transitioner.deleted,
)
"""The transitioner's rules, with validation before anything is given up. One pass suffices."""


def _settle(task: Task, now: float, policy: Policy) -> Task:
    before = task
    for stage in _STAGES:
        task = stage(task, now, policy)
    after = transitioner.schedule(task, now, policy)
    if task is before and now < task.transition_time <= after.transition_time:
        after = task  # looking alone does not push the safety net on
    return transitioner.conclude(after, now, policy)
