"""Compare the runs that an executor lists in a poll (its request for work) with those that the
store has for it.

Each poll lists all of them, so every difference is found, even after a lost response or a restart.

A *registration* identifies one run of an executor process, from its start until it exits.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from accord.core.lifecycle.events import (
    ComparisonReturned,
    Event,
    Killed,
    Lost,
)
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.replica import (
    ComparisonRun,
    ComparisonState,
    Outcome,
    ReplicaState,
    comparison_replica_number,
    is_comparison_number,
)
from accord.core.model.task import Task
from accord.judicator.state.executor_sessions import ReplicaKey

_OUTCOMES_ACCEPTING_LATE_RESULT = (Outcome.NO_REPLY, Outcome.DETACHED)


class Reconciliation(msgspec.Struct, frozen=True, kw_only=True):
    """The steps that bring an executor and the store into agreement."""

    to_resend: tuple[tuple[Task, int], ...] = ()
    """Assignments that never arrived: the task and the run number."""
    to_cancel: tuple[ReplicaKey, ...] = ()
    """Runs that the executor must kill or forget."""
    events: Mapping[TaskId, tuple[Event, ...]] = {}
    """The events to apply to tasks whose runs the executor no longer has, because it restarted or
    never received them.
    """
    held_runs: frozenset[ReplicaKey] = frozenset()
    """The runs that the store has in progress on this executor, including those that compare a task's
    results.
    """


def reconcile(
    executor: ExecutorName,
    registration: RegistrationId,
    reported_runs: Iterable[ReplicaKey],
    held_tasks: Sequence[Task],
    other_tasks: Mapping[TaskId, Task],
    reported_at: float = math.inf,
) -> Reconciliation:
    """Compare the runs that an executor reports with those that the store has for it.

    ``held_tasks`` are the tasks that the store says it is running; ``other_tasks`` are the other reported
    tasks that exist. A run sent after ``reported_at`` is not treated as lost: the executor may have
    abandoned this poll and moved to another judicator.
    """
    reported = frozenset(reported_runs)
    to_resend: list[tuple[Task, int]] = []
    to_cancel: list[ReplicaKey] = []
    events: dict[TaskId, tuple[Event, ...]] = {}
    held_runs: set[ReplicaKey] = set()
    for task in held_tasks:
        for number, sent_to, sent_time in runs_on_executor(task, executor):
            key = (task.id, number)
            held_runs.add(key)
            if key in reported:
                to_cancel += [key] if needs_no_more_results(task) else []
            elif sent_to == registration and not needs_no_more_results(task):
                to_resend.append((task, number))
            elif (sent_time or 0.0) <= reported_at:
                event = _missing_run_event(executor, registration, number, sent_to)
                events[task.id] = (*events.get(task.id, ()), event)
    all_tasks = {**other_tasks, **{task.id: task for task in held_tasks}}
    to_cancel += [
        k
        for k in reported - held_runs
        if _should_cancel_unheld_run(all_tasks.get(k[0]), k[1], executor)
    ]
    return Reconciliation(
        to_resend=tuple(to_resend),
        to_cancel=tuple(to_cancel),
        events=events,
        held_runs=frozenset(held_runs),
    )


def runs_on_executor(
    task: Task, executor: ExecutorName
) -> list[tuple[int, RegistrationId | None, float | None]]:
    """Return the number, registration and send time of each run of the task in progress on the executor."""
    runs = [
        (r.number, r.registration, r.sent_time)
        for r in task.replicas
        if r.state is ReplicaState.IN_PROGRESS and r.executor == executor
    ]
    comparison = task.comparison
    if (
        comparison
        and comparison.state is ComparisonState.IN_PROGRESS
        and comparison.executor == executor
    ):
        runs.append(
            (comparison_replica_number(comparison), comparison.registration, comparison.sent_time)
        )
    return runs


def needs_no_more_results(task: Task) -> bool:
    return bool(task.error_mask) or task.canonical is not None or bool(task.cancel_requested_at)


def _missing_run_event(
    executor: ExecutorName,
    registration: RegistrationId,
    number: int,
    sent_to: RegistrationId | None,
) -> Event:
    """Return the event for a run that was assigned to the executor, but that it does not report."""
    if sent_to != registration:
        numbers = () if is_comparison_number(number) else (number,)
        return Lost(
            executor=executor,
            registration=sent_to,
            numbers=numbers,
            detached=True,
            comparison=is_comparison_number(number),
        )
    if is_comparison_number(number):  # the run never arrived, so it never had a sandbox
        return ComparisonReturned(number=-number, executor=executor, registration=registration)
    return Killed(number=number, executor=executor, registration=registration)


def _should_cancel_unheld_run(task: Task | None, number: int, executor: ExecutorName) -> bool:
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
