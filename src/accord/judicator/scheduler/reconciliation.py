"""The rules for bringing the runs that an executor holds into agreement with the stored tasks."""

from __future__ import annotations

from typing import NamedTuple

from accord.core.lifecycle.events import Lost
from accord.core.lifecycle.transitioner import was_handed_back
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.replica import (
    ComparisonRun,
    ComparisonState,
    Outcome,
    ReplicaState,
    comparison_replica_number,
    is_comparison_number,
)
from accord.core.model.task import Task

_OUTCOMES_ACCEPTING_LATE_RESULT = (Outcome.NO_REPLY, Outcome.DETACHED)


class Run(NamedTuple):
    """A replica or comparison run in progress."""

    executor: ExecutorName
    number: int
    registration: RegistrationId
    sent_time: float
    alone: bool = False


def list_runs(task: Task) -> list[Run]:
    """Return the task's runs in progress."""
    runs = [
        Run(r.executor, r.number, r.registration, r.sent_time or 0.0, r.alone)
        for r in task.replicas
        if r.state is ReplicaState.IN_PROGRESS and r.executor and r.registration
    ]
    run = task.comparison
    if run and run.state is ComparisonState.IN_PROGRESS and run.executor and run.registration:
        number = comparison_replica_number(run)
        runs.append(Run(run.executor, number, run.registration, run.sent_time or 0.0))
    return runs


def runs_on_executor(task: Task, executor: ExecutorName) -> list[Run]:
    return [run for run in list_runs(task) if run.executor == executor]


def has_come_back(task: Task | None, run: Run) -> bool:
    """Return whether a run that has just ended was handed back."""
    if task is None or is_comparison_number(run.number):
        return False
    replica = task.replica(run.number)
    return replica is None or was_handed_back(replica)  # its replacement removes it


def read_run_seconds(task: Task | None, run: Run) -> float | None:
    """Return the time that the result of a run that has just ended reports, or None if it has no result."""
    replica = task.replica(run.number) if task else None
    if replica is None or (result := replica.result) is None:
        return None
    steps = (result.compile, result.execute)
    return result.fetch_time + sum(step.wall_time for step in steps if step)


def needs_no_more_results(task: Task) -> bool:
    return bool(task.error_mask) or task.canonical is not None or bool(task.cancel_requested_at)


def detach_event(run: Run, *, was_draining: bool) -> Lost:
    """Return the event for a run that its executor no longer has after a restart."""
    is_comparison = is_comparison_number(run.number)
    return Lost(
        executor=run.executor,
        registration=run.registration,
        numbers=() if is_comparison else (run.number,),
        detached=True,
        was_draining=was_draining,
        comparison=is_comparison,
    )


def should_cancel_stray(task: Task | None, number: int, executor: ExecutorName) -> bool:
    """Return whether the executor must stop a run that the store does not have in progress on it.

    It must, with two exceptions. A run whose completion was just reported needs no cancellation,
    because that report is acknowledged. A run that was declared lost may continue while no other
    executor runs the task, because its late result is still accepted.
    """
    if task is not None and is_comparison_number(number):
        return not _has_reported_comparison(task.comparison, number, executor)
    replica = task.replica(number) if task else None
    if task is None or replica is None or replica.executor != executor:
        return True
    if replica.received_time is not None:
        return False
    taken_over = any(r.state is ReplicaState.IN_PROGRESS for r in task.replicas)
    return (
        replica.outcome not in _OUTCOMES_ACCEPTING_LATE_RESULT
        or needs_no_more_results(task)
        or taken_over
    )


def _has_reported_comparison(
    comparison: ComparisonRun | None, number: int, executor: ExecutorName
) -> bool:
    return (
        comparison is not None
        and comparison.result is not None
        and (comparison_replica_number(comparison), comparison.executor) == (number, executor)
    )
