"""The effects that a task change implies, so that tests can assert on them and simulate the services.

The judicator does not need these: it compares the store with the replicas listed in each poll.
"""

from __future__ import annotations

import msgspec

from accord.core.lifecycle import state_machine
from accord.core.lifecycle.events import ComparisonReported, ComparisonReturned, Event, Lost
from accord.core.lifecycle.state_machine import _affects_comparison, _affects_replica
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.policy import Policy
from accord.core.model.replica import ComparisonRun, ComparisonState, Outcome, Replica, ReplicaState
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
    comparison: bool = False
    """True if ``number`` refers to a comparison run."""


class ComparisonReady(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A comparison run became ready to be sent: wake the polls that could take it."""

    task: TaskId


class TaskEnded(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The task reached a final status."""

    task: TaskId


Effect = WorkReady | ComparisonReady | StopRun | TaskEnded


class Decision(state_machine.Decision, frozen=True, kw_only=True):
    """The outcome of an event, with its effects."""

    effects: tuple[Effect, ...]


def decide(task: Task, event: Event, now: float, policy: Policy) -> Decision:
    """Return what ``lifecycle.decide`` does, and its effects."""
    decision = state_machine.decide(task, event, now, policy)
    effects = () if decision.task is task else _effects(task, decision.task, event)
    return Decision(task=decision.task, refused=decision.refused, effects=effects)


def _effects(before: Task, after: Task, event: Event) -> tuple[Effect, ...]:
    """Derive the effects from the difference between two versions of a task."""
    effects: list[Effect] = []
    previous = {r.number: r for r in before.replicas}
    if any(_is_ready(r) and not _is_ready(previous.get(r.number)) for r in after.replicas):
        effects.append(WorkReady(task=after.id))
    if _is_comparison_ready(after) and not _is_comparison_ready(before):
        effects.append(ComparisonReady(task=after.id))
    effects += _comparison_stop_effects(before, after, event)

    newly_unwanted = _needs_no_more_results(after) and not _needs_no_more_results(before)
    for replica in after.replicas:
        if replica.executor is None or replica.registration is None:
            continue
        running = replica.state is ReplicaState.IN_PROGRESS
        if (running and newly_unwanted) or _has_just_expired(
            previous.get(replica.number), replica, event
        ):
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


def _is_ready(replica: Replica | None) -> bool:
    return replica is not None and replica.sendable


def _is_comparison_ready(task: Task) -> bool:
    return task.comparison is not None and task.comparison.sendable


def _comparison_stop_effects(before: Task, after: Task, event: Event) -> list[Effect]:
    """Return a stop for an in-progress comparison run that is no longer needed or has timed out."""
    previous, current = before.comparison, after.comparison
    if previous is None or previous.state is not ComparisonState.IN_PROGRESS:
        return []
    if isinstance(event, ComparisonReported | ComparisonReturned) or _is_loss_of(event, previous):
        return []
    still_running = current is not None and current.state is ComparisonState.IN_PROGRESS
    if (
        still_running and not (_needs_no_more_results(after) and not _needs_no_more_results(before))
    ) or not previous.executor:
        return []
    return [
        StopRun(
            executor=previous.executor,
            registration=previous.registration or RegistrationId(""),
            task=after.id,
            number=previous.number,
            comparison=True,
        )
    ]


def _is_loss_of(event: Event, run: ComparisonRun) -> bool:
    return isinstance(event, Lost) and _affects_comparison(event, run)


def _needs_no_more_results(task: Task) -> bool:
    """F3: whether in-progress replicas may stop. A result that still arrives is validated (V1)."""
    return task.error_mask != 0 or task.canonical is not None


def _has_just_expired(previous: Replica | None, replica: Replica, event: Event) -> bool:
    """Whether the replica has just missed its deadline (T2) while its executor may be alive."""
    return (
        previous is not None
        and previous.state is ReplicaState.IN_PROGRESS
        and replica.outcome is Outcome.NO_REPLY
        and not (isinstance(event, Lost) and _affects_replica(event, previous))
    )
