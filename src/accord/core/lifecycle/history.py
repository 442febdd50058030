"""A task's history for display: the timeline of its replicas, and where its time went."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from accord.core.lifecycle.status import displayed_replica, displayed_step, result_of
from accord.core.model.ids import ExecutorName
from accord.core.model.replica import Outcome, Replica, ReplicaState, Validity
from accord.core.model.result import Result
from accord.core.model.task import Task
from accord.core.model.units import format_rough_duration


class HistoryEvent(msgspec.Struct, frozen=True, kw_only=True):
    """Something that happened to a replica."""

    time: float
    """When the event happened, by the store's clock. It is in the future for a ``held`` replica."""
    replica: int
    executor: ExecutorName | None
    event: str
    """The kind of event: ``ready`` to be sent, ``held`` back until a later time, ``sent``,
    ``killed``, ``late`` for a result that came after the replica had ended, or the replica's
    outcome.
    """
    description: str


class TimeBreakdown(msgspec.Struct, frozen=True, kw_only=True):
    """The seconds that a task spent in each phase. They add up to ``total``. None means unknown."""

    pending: float | None = None
    """The time from submission until the first replica was sent to an executor."""
    earlier_attempts: float | None = None
    """The time from sending the first replica until sending the replica whose result is shown."""
    fetching: float | None = None
    """The time spent fetching files and preparing the sandbox."""
    compiling: float | None = None
    running: float | None = None
    validating: float | None = None
    """The remainder: checking the output, reporting the result and comparing replicas."""
    total: float | None = None


def timeline(task: Task) -> tuple[HistoryEvent, ...]:
    """Return the events of all replicas in chronological order."""
    events = [event for replica in task.replicas for event in _replica_events(task, replica)]
    return tuple(sorted(events, key=lambda event: event.time))


def time_breakdown(task: Task) -> TimeBreakdown:
    sent_times = [r.sent_time for r in task.replicas if r.sent_time is not None]
    replica = displayed_replica(task)
    result = result_of(task)
    total = task.done_time - task.add_time if task.done_time is not None else None
    if not sent_times or replica is None or replica.sent_time is None:
        return TimeBreakdown(total=total)

    waiting = min(sent_times) - task.add_time
    earlier = replica.sent_time - min(sent_times)
    if result is None:
        return TimeBreakdown(pending=waiting, earlier_attempts=earlier, total=total)

    compile_step = result.compile
    execute_step = result.execute
    compiling = compile_step.wall_time if compile_step and not compile_step.cached else 0.0
    running = execute_step.wall_time if execute_step else 0.0
    accounted = waiting + earlier + result.fetch_time + compiling + running
    return TimeBreakdown(
        pending=waiting,
        earlier_attempts=earlier,
        fetching=result.fetch_time,
        compiling=compiling,
        running=running,
        validating=max(0.0, total - accounted) if total is not None else None,
        total=total,
    )


def _replica_events(task: Task, replica: Replica) -> Iterator[HistoryEvent]:
    def event(time: float, kind: str, why: str) -> HistoryEvent:
        executor = replica.executor
        return HistoryEvent(
            time=time, replica=replica.number, executor=executor, event=kind, description=why
        )

    if replica.not_before and replica.state is ReplicaState.UNSENT:
        yield event(replica.not_before, "held", "It is sent at this time at the earliest.")
    else:
        yield event(replica.ready_time or task.add_time, "ready", "It was ready to be sent.")

    if replica.sent_time is not None:
        time_allowed = format_rough_duration(
            (replica.report_deadline or replica.sent_time) - replica.sent_time
        )
        yield event(
            replica.sent_time, "sent", f"The executor had {time_allowed} to report the result."
        )
    if replica.killed_at is not None:
        yield event(replica.killed_at, "killed", "It was killed. Its sandbox was empty.")

    if replica.outcome is None or replica.over_time is None:
        return
    yield event(
        replica.over_time, replica.outcome, _describe_outcome(task, replica, replica.outcome)
    )
    if replica.received_time is not None and replica.received_time > replica.over_time:
        yield event(replica.received_time, "late", "Its result came too late.")


_OUTCOME_DESCRIPTIONS = {
    Outcome.CLIENT_ERROR: "The executor could not run it.",
    Outcome.NO_REPLY: "The executor did not report in time.",
    Outcome.COULDNT_SEND: "No executor could run it.",
    Outcome.DIDNT_NEED: "It was no longer needed.",
    Outcome.VALIDATE_ERROR: "Its result could not be compared.",
    Outcome.ABORTED: "It was killed because the task was cancelled.",
    Outcome.DETACHED: "The executor restarted and lost it.",
    Outcome.RETRIED: "The task asks for another attempt after this failure.",
}

_VALIDITY_DESCRIPTIONS = {
    Validity.INIT: "Its result will be compared.",
    Validity.VALID: "Its result agrees with the result of the task.",
    Validity.INVALID: "Its result differs from the result of the task.",
    Validity.INCONCLUSIVE: "Too few results agree with it.",
    Validity.NO_CHECK: "Its result was not compared.",
    Validity.TOO_LATE: "Its result came after the task was done.",
}


def _describe_outcome(task: Task, replica: Replica, outcome: Outcome) -> str:
    if outcome is Outcome.SUCCESS and replica.result is not None:
        is_canonical = task.canonical == replica.number
        validity_note = (
            "It is the result of the task."
            if is_canonical
            else _VALIDITY_DESCRIPTIONS[replica.validity]
        )
        return f"{_describe_result(replica.result)} {validity_note}"
    message = replica.message or _OUTCOME_DESCRIPTIONS.get(outcome, "")
    return f"{replica.error_class}: {message}" if replica.error_class else message


def _describe_result(result: Result) -> str:
    step = displayed_step(result)
    details = [f"verdict {result.verdict}"]
    if step is not None:
        step_fields = {"exit code": step.exit_code, "signal": step.signal, "limit": step.limit}
        details += [f"{name} {value}" for name, value in step_fields.items() if value is not None]
        details.append(f"after {format_rough_duration(step.wall_time)}")
    step_name = "compile step" if result.execute is None else "program"
    return f"The {step_name} ended: {', '.join(details)}."
