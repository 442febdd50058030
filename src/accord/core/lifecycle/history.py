"""Tell a task's history: what became of each of its runs and why, and where its time went."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from accord.core.lifecycle.status import result_of, shown_replica, shown_step
from accord.core.model.ids import ExecutorName
from accord.core.model.replica import Outcome, Replica, ReplicaState, Validity
from accord.core.model.result import Result
from accord.core.model.task import Task
from accord.core.model.units import format_rough_duration


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """Something that happened to a replica."""

    time: float
    """By the store's clock; of what is still to come, when."""
    replica: int
    executor: ExecutorName | None
    event: str
    """``ready``, ``held``, ``sent``, ``killed``, ``late``, or the outcome with which it was over."""
    why: str


class Spent(msgspec.Struct, frozen=True, kw_only=True):
    """Seconds of a task's life, which add up to ``total``; None is what is not known."""

    waiting: float | None = None
    """Until a run of it was first sent to an executor."""
    earlier: float | None = None
    """From then until that run was sent which is shown: others had failed, or were sent before it."""
    fetching: float | None = None
    """For its files and its box."""
    compiling: float | None = None
    running: float | None = None
    validating: float | None = None
    """Until it was done: its output was checked, the result reported and compared."""
    total: float | None = None


def story(task: Task) -> tuple[Event, ...]:
    found = [event for replica in task.replicas for event in _events(task, replica)]
    return tuple(sorted(found, key=lambda event: event.time))


def spent(task: Task) -> Spent:
    sent = [r.sent_time for r in task.replicas if r.sent_time is not None]
    shown, result = shown_replica(task), result_of(task)
    total = task.done_time - task.add_time if task.done_time is not None else None
    if not sent or shown is None or shown.sent_time is None:
        return Spent(total=total)
    waiting, earlier = min(sent) - task.add_time, shown.sent_time - min(sent)
    if result is None:
        return Spent(waiting=waiting, earlier=earlier, total=total)
    compiled, executed = result.compile, result.execute
    compiling = compiled.wall_time if compiled and not compiled.cached else 0.0
    running = executed.wall_time if executed else 0.0
    known = waiting + earlier + result.fetch_time + compiling + running
    return Spent(
        waiting=waiting,
        earlier=earlier,
        fetching=result.fetch_time,
        compiling=compiling,
        running=running,
        validating=max(0.0, total - known) if total is not None else None,
        total=total,
    )


def _events(task: Task, replica: Replica) -> Iterator[Event]:
    def event(time: float, what: str, why: str) -> Event:
        whose = replica.executor
        return Event(time=time, replica=replica.number, executor=whose, event=what, why=why)

    if replica.not_before and replica.state is ReplicaState.UNSENT:
        yield event(replica.not_before, "held", "It is sent at this time at the earliest.")
    else:
        yield event(replica.since or task.add_time, "ready", "It was ready to be sent.")
    if replica.sent_time is not None:
        due = format_rough_duration(
            (replica.report_deadline or replica.sent_time) - replica.sent_time
        )
        yield event(replica.sent_time, "sent", f"The executor had {due} to report the result.")
    if replica.killed_at is not None:
        yield event(replica.killed_at, "killed", "It was killed. Its box was empty.")
    if replica.outcome is None or replica.over_time is None:
        return
    yield event(replica.over_time, replica.outcome, _why(task, replica, replica.outcome))
    if replica.received_time is not None and replica.received_time > replica.over_time:
        yield event(replica.received_time, "late", "Its result came too late.")


_MEANING = {
    Outcome.CLIENT_ERROR: "The executor could not run it.",
    Outcome.NO_REPLY: "The executor did not report in time.",
    Outcome.COULDNT_SEND: "No executor could run it.",
    Outcome.DIDNT_NEED: "It was no longer needed.",
    Outcome.VALIDATE_ERROR: "Its result could not be compared.",
    Outcome.ABORTED: "It was killed because the task was cancelled.",
    Outcome.DETACHED: "The executor restarted and lost it.",
    Outcome.RETRIED: "The task asks for another attempt after this failure.",
}

_VALIDITY = {
    Validity.INIT: "Its result will be compared.",
    Validity.VALID: "Its result agrees with the result of the task.",
    Validity.INVALID: "Its result differs from the result of the task.",
    Validity.INCONCLUSIVE: "Too few results agree with it.",
    Validity.NO_CHECK: "Its result was not compared.",
    Validity.TOO_LATE: "Its result came after the task was done.",
}


def _why(task: Task, replica: Replica, outcome: Outcome) -> str:
    if outcome is Outcome.SUCCESS and replica.result is not None:
        is_result = task.canonical == replica.number
        then = "It is the result of the task." if is_result else _VALIDITY[replica.validity]
        return f"{_ended(replica.result)} {then}"
    said = replica.message or _MEANING.get(outcome, "")
    return f"{replica.error_class}: {said}" if replica.error_class else said


def _ended(result: Result) -> str:
    step = shown_step(result)
    facts = [f"verdict {result.verdict}"]
    if step is not None:
        named = {"exit code": step.exit_code, "signal": step.signal, "limit": step.limit}
        facts += [f"{name} {value}" for name, value in named.items() if value is not None]
        facts.append(f"after {format_rough_duration(step.wall_time)}")
    which = "compile step" if result.execute is None else "program"
    return f"The {which} ended: {', '.join(facts)}."
