"""What a change of a task means for others, so that tests can speak of it and play the services.

A judicator needs none of this: it compares the store with what each poll names.
"""

from __future__ import annotations

import msgspec

from accord.core.lifecycle import state_machine
from accord.core.lifecycle.events import Event, Judged, JudgingReturned, Lost
from accord.core.lifecycle.state_machine import _concerns, _concerns_judging
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.policy import Policy
from accord.core.model.replica import Judging, JudgingState, Outcome, Replica, ReplicaState
from accord.core.model.task import Task


class WorkReady(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A replica became ready to be sent: wake the polls that could take it."""

    task: TaskId


class StopRun(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A replica in progress is no longer wanted: tell its executor (F3)."""

    executor: ExecutorName
    registration: RegistrationId
    task: TaskId
    number: int
    judging: bool = False
    """True if the number is that of a judging run."""


class JudgingReady(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A judging run became ready to be sent: wake the polls that could take it."""

    task: TaskId


class TaskEnded(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The task reached a final status."""

    task: TaskId


Effect = WorkReady | JudgingReady | StopRun | TaskEnded


class Decision(state_machine.Decision, frozen=True, kw_only=True):
    """The outcome of an event, with its effects."""

    effects: tuple[Effect, ...]


def decide(task: Task, event: Event, now: float, policy: Policy) -> Decision:
    """Return what ``lifecycle.decide`` does, and its effects."""
    found = state_machine.decide(task, event, now, policy)
    effects = () if found.task is task else _effects(task, found.task, event)
    return Decision(task=found.task, refused=found.refused, effects=effects)


def _effects(before: Task, after: Task, event: Event) -> tuple[Effect, ...]:
    """Return what others should be told, from the difference alone."""
    effects: list[Effect] = []
    was = {r.number: r for r in before.replicas}
    if any(_ready(r) and not _ready(was.get(r.number)) for r in after.replicas):
        effects.append(WorkReady(task=after.id))
    if _judging_ready(after) and not _judging_ready(before):
        effects.append(JudgingReady(task=after.id))
    effects += _stopped_judging(before, after, event)
    newly_unwanted = _unwanted(after) and not _unwanted(before)
    for replica in after.replicas:
        if replica.executor is None or replica.registration is None:
            continue
        running = replica.state is ReplicaState.IN_PROGRESS
        if (running and newly_unwanted) or _expired(was.get(replica.number), replica, event):
            effects.append(
                StopRun(
                    executor=replica.executor,
                    registration=replica.registration,
                    task=after.id,
                    number=replica.number,
                )
            )
    if after.done_time is not None and before.done_time is None:
        effects.append(TaskEnded(task=after.id))
    return tuple(effects)


def _ready(replica: Replica | None) -> bool:
    return replica is not None and replica.sendable


def _judging_ready(task: Task) -> bool:
    return task.judging is not None and task.judging.sendable


def _stopped_judging(before: Task, after: Task, event: Event) -> list[Effect]:
    """Of a judging run that is out and not wanted any more, or was given up for its silence."""
    was, now = before.judging, after.judging
    if was is None or was.state is not JudgingState.IN_PROGRESS:
        return []
    if isinstance(event, Judged | JudgingReturned) or _concerns_lost(event, was):
        return []
    still = now is not None and now.state is JudgingState.IN_PROGRESS
    if (still and not (_unwanted(after) and not _unwanted(before))) or not was.executor:
        return []
    return [
        StopRun(
            executor=was.executor,
            registration=was.registration or RegistrationId(""),
            task=after.id,
            number=was.number,
            judging=True,
        )
    ]


def _concerns_lost(event: Event, run: Judging) -> bool:
    return isinstance(event, Lost) and _concerns_judging(event, run)


def _unwanted(task: Task) -> bool:
    """F3: return whether what is in progress might as well stop. What arrives anyway is judged (V1)."""
    return task.error_mask != 0 or task.canonical is not None


def _expired(was: Replica | None, replica: Replica, event: Event) -> bool:
    """Return whether it was just given up for its silence (T2), its executor being perhaps alive."""
    return (
        was is not None
        and was.state is ReplicaState.IN_PROGRESS
        and replica.outcome is Outcome.NO_REPLY
        and not (isinstance(event, Lost) and _concerns(event, was))
    )
