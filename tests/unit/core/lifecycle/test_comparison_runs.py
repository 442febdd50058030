"""The lifecycle of a comparison run: claimed, reported, lost, abandoned or no longer needed."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.lifecycle import state_machine
from accord.core.lifecycle.events import (
    CancelRequested,
    ComparisonClaimed,
    ComparisonReported,
    ComparisonReturned,
    Event,
    Lost,
    Reported,
    Tick,
    Transferring,
    Unsendable,
)
from accord.core.lifecycle.status import Reason, Status, index_of, reason_of, status_of
from accord.core.model.comparison import record_result as record_comparison_result
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.policy import Policy
from accord.core.model.replica import ComparisonResult, ComparisonRun, ComparisonState
from accord.core.model.spec import ProgramComparator
from accord.core.model.task import NEVER, Task
from accord.core.scheduling.matching import should_avoid_for_comparison
from tests.support.builders import (
    NOW,
    make_failure,
    make_result,
    make_step,
    make_task_from_codes,
    replica_codes,
)
from tests.support.effects import ComparisonReady, Decision, StopRun, decide

POLICY = Policy()
E9, S1 = ExecutorName("e9"), RegistrationId("s1")
ON_E9: dict[str, Any] = {"executor": E9, "registration": S1}


def task_awaiting_comparison(codes: str = "S=a S=b", **changes: Any) -> Task:
    """A task whose results only a comparator program can compare."""
    fields: dict[str, Any] = {
        "comparator": ProgramComparator(execute=make_step()),
        "target_replicas": 3,
    }
    task = make_task_from_codes(codes, **fields | {"target_replicas": 2} | changes)
    return apply_events(task, Tick())


def apply_events(task: Task, *events: Event, now: float = NOW) -> Task:
    for event in events:
        decision = decide(task, event, now, POLICY)
        assert not decision.refused, decision.refused
        task = decision.task
    return task


def task_being_compared(**changes: Any) -> Task:
    """A task whose comparison run is on e9."""
    return apply_events(task_awaiting_comparison(**changes), ComparisonClaimed(**ON_E9))


def run_of(task: Task) -> ComparisonRun:
    assert task.comparison is not None
    return task.comparison


def refusal(task: Task, event: Event, now: float = NOW) -> str:
    decision = decide(task, event, now, POLICY)
    assert decision.task is task
    return decision.refused


def reported(*groups: tuple[int, ...], number: int = 1, **sender: Any) -> ComparisonReported:
    return ComparisonReported(number=number, **ON_E9 | sender, end=ComparisonResult(groups=groups))


def failed(number: int = 1) -> ComparisonReported:
    return ComparisonReported(number=number, **ON_E9, end=make_failure())


def test_task_awaiting_comparison_is_validating_and_wakes_polls() -> None:
    decision = decide(
        make_task_from_codes("S=a S=b", comparator=ProgramComparator(execute=make_step())),
        Tick(),
        NOW,
        POLICY,
    )
    assert status_of(decision.task) is Status.VALIDATING
    assert ComparisonReady(task=decision.task.id) in decision.effects


def test_result_that_completes_the_quorum_requests_a_comparison_at_once() -> None:
    task = make_task_from_codes("S=a P", comparator=ProgramComparator(execute=make_step()))
    last = Reported(number=1, executor=ExecutorName("e1"), registration=S1, end=make_result(b"b"))
    assert run_of(apply_events(task, last)).candidates == (0, 1)


def test_comparison_goes_to_an_executor_that_produced_none_of_the_results() -> None:
    task = task_awaiting_comparison()
    for name in ("e0", "e1"):
        own = ComparisonClaimed(executor=ExecutorName(name), registration=S1)
        assert refusal(task, own) == "it made one of the results"
    run = run_of(apply_events(task, ComparisonClaimed(**ON_E9)))
    assert (run.state, run.executor, run.number) == (ComparisonState.IN_PROGRESS, "e9", 1)
    assert run.deadline == NOW + POLICY.comparison_timeout


def test_any_executor_may_compare_without_anti_affinity() -> None:
    task = task_awaiting_comparison(distinct="none")
    own = ComparisonClaimed(executor=ExecutorName("e0"), registration=S1)
    assert run_of(apply_events(task, own)).executor == "e0"


def test_index_lists_the_executor_of_a_running_comparison() -> None:
    assert index_of(task_awaiting_comparison()).held_by == ()
    assert index_of(task_being_compared()).held_by == (E9,)
    assert index_of(apply_events(task_being_compared(), reported((0, 1)))).held_by == ()


def test_of_two_claims_the_later_is_refused() -> None:
    assert refusal(
        task_being_compared(), ComparisonClaimed(executor=ExecutorName("e8"), registration=S1)
    )


def test_comparison_result_is_accepted_once_and_decides() -> None:
    task = apply_events(task_being_compared(), reported((0, 1)))
    assert task.canonical == 0
    assert replica_codes(task) == "SV SV"
    assert run_of(task).executor == "e9"  # the executor stays on record
    assert refusal(task, reported((0,), (1,)))


@pytest.mark.parametrize(
    "event",
    [
        reported((0, 1), number=2),
        reported((0, 1), executor=ExecutorName("e8")),
        reported((0, 1), registration=RegistrationId("s2")),
        ComparisonReturned(number=2, **ON_E9),
    ],
)
def test_only_the_assignee_may_report(event: Event) -> None:
    assert refusal(task_being_compared(), event)


def test_disagreement_creates_another_replica() -> None:
    task = apply_events(task_being_compared(), reported((0,), (1,)))
    assert replica_codes(task) == "SC SC U"
    assert task.target_replicas == 3


@pytest.mark.parametrize(
    "event",
    [failed(), Lost(executor=E9), Lost(executor=E9, registration=S1, numbers=(), comparison=True)],
    ids=["failed", "lost", "detached"],
)
def test_failed_or_lost_comparison_is_retried_after_backoff(event: Event) -> None:
    task = apply_events(task_being_compared(), event)
    run = run_of(task)
    assert (run.state, run.attempts, run.executor) == (ComparisonState.UNSENT, 1, None)
    assert replica_codes(task) == "S S"  # Q3
    assert task.need_validate
    assert task.transition_time == run.not_before == NOW + 1
    assert refusal(task, ComparisonClaimed(**ON_E9))
    again = apply_events(task, Tick(), now=NOW + 1)
    assert run_of(apply_events(again, ComparisonClaimed(**ON_E9), now=NOW + 1)).number == 2


def test_timed_out_comparison_counts_as_an_attempt_and_is_stopped() -> None:
    task = task_being_compared()
    late = decide(task, Tick(), NOW + POLICY.comparison_timeout + 1, POLICY)
    assert run_of(late.task).attempts == 1
    assert StopRun(**ON_E9, task=task.id, number=1, comparison=True) in late.effects


def test_downloads_extend_the_deadline_of_a_comparison() -> None:
    task = apply_events(task_being_compared(), Transferring(number=-1, seconds=40.0))
    for delay, attempts in ((39, 0), (41, 1)):
        later = apply_events(task, Tick(), now=NOW + POLICY.comparison_timeout + delay)
        assert run_of(later).attempts == attempts


def test_unrelated_loss_does_not_affect_the_comparison() -> None:
    assert refusal(task_being_compared(), Lost(executor=E9, registration=RegistrationId("s0")))
    assert refusal(task_being_compared(), Lost(executor=E9, registration=S1, numbers=(4,)))


def test_results_disagree_after_three_failed_attempts() -> None:
    task = task_awaiting_comparison()
    for attempt in (1, 2, 3):
        now = NOW + 100 * attempt
        task = apply_events(task, Tick(), ComparisonClaimed(**ON_E9), failed(attempt), now=now)
    assert replica_codes(task) == "SC SC U"
    assert not task.need_validate
    assert run_of(task).state is ComparisonState.OVER


def test_unclaimed_comparison_is_abandoned_after_the_timeout() -> None:
    task, event = task_awaiting_comparison(), Unsendable(comparison=True)
    assert refusal(task, event, now=NOW + 3599)
    assert replica_codes(apply_events(task, event, now=NOW + 3600)) == "SC SC U"
    assert refusal(task_being_compared(), event, now=NOW + 3600)


def test_hand_back_is_not_an_attempt() -> None:
    run = run_of(apply_events(task_being_compared(), ComparisonReturned(number=1, **ON_E9)))
    assert (run.state, run.attempts, run.not_before) == (ComparisonState.UNSENT, 0, 0.0)


def test_repeated_hand_backs_cause_backoff() -> None:
    task, pauses = task_being_compared(), []
    for number in range(1, 6):
        now = NOW + 100 * number
        task = apply_events(task, ComparisonReturned(number=number, **ON_E9), now=now)
        pauses.append(max(0.0, run_of(task).not_before - now))
        assert should_avoid_for_comparison(task, E9, [ExecutorName("e8")], now)
        task = apply_events(task, ComparisonClaimed(**ON_E9), now=now + 50)
    assert pauses == [0, 1, 2, 4, 4]
    assert len(run_of(task).failed_on) == 3


def stop_flags(decision: Decision) -> list[bool]:
    """For each StopRun effect, whether it stops a comparison run."""
    return [e.comparison for e in decision.effects if isinstance(e, StopRun)]


def test_cancellation_waits_for_the_comparison_run_to_stop() -> None:
    decision = decide(task_being_compared(), CancelRequested(), NOW, POLICY)
    assert status_of(decision.task) is Status.CANCELLING
    assert stop_flags(decision) == [True]
    for end in (
        ComparisonReturned(number=1, **ON_E9),
        reported((0, 1)),
        failed(),
        Lost(executor=E9),
    ):
        task = apply_events(decision.task, end)
        assert status_of(task) is Status.CANCELLED
        assert replica_codes(task) == "SN SN"


def test_unsent_comparison_does_not_delay_cancellation() -> None:
    task = apply_events(task_awaiting_comparison(), CancelRequested())
    assert status_of(task) is Status.CANCELLED
    assert not run_of(task).pending


def test_task_deadline_stops_the_comparison_run() -> None:
    task = task_being_compared()
    spec = state_machine.replace(task.spec, deadline=50.0)
    task = state_machine.replace(task, spec=spec, transition_time=NOW + 50)
    decision = decide(task, Tick(), NOW + 50, POLICY)
    assert reason_of(decision.task) is Reason.DEADLINE
    assert stop_flags(decision) == [True]
    assert refusal(decision.task, reported((0, 1)))


def test_comparison_result_is_combined_with_byte_equality() -> None:
    """A third result comes meanwhile that is the same, byte for byte, as the first."""
    task = apply_events(
        task_awaiting_comparison("S=a S=b P", target_replicas=3), ComparisonClaimed(**ON_E9)
    )
    third = Reported(number=2, executor=ExecutorName("e2"), registration=S1, end=make_result(b"a"))
    task = apply_events(task, third)
    assert run_of(task).state is ComparisonState.IN_PROGRESS
    assert replica_codes(apply_events(task, reported((0,), (1,)))) == "SV SI SV"


def test_result_not_covered_by_a_comparison_triggers_another_run() -> None:
    task = apply_events(
        task_awaiting_comparison("S=a S=b P", target_replicas=3), ComparisonClaimed(**ON_E9)
    )
    third = Reported(number=2, executor=ExecutorName("e2"), registration=S1, end=make_result(b"c"))
    task = apply_events(task, third, reported((0,), (1,)))
    run = run_of(task)
    assert (run.state, run.candidates, run.number) == (ComparisonState.UNSENT, (0, 1, 2), 1)
    assert run_of(apply_events(task, ComparisonClaimed(**ON_E9))).number == 2


def test_straggler_of_a_finished_task_is_compared_without_changing_the_status() -> None:
    task = task_awaiting_comparison(
        "SV=a SV=a S=b", canonical=0, assimilate_state="ready", target_replicas=3
    )
    assert status_of(task) is Status.SUCCESS
    assert task.need_validate
    claimed = apply_events(task, ComparisonClaimed(**ON_E9))
    assert claimed.transition_time == NOW + POLICY.comparison_timeout
    done = apply_events(claimed, reported((0, 2)))
    assert replica_codes(done) == "SV SV SV"
    assert done.transition_time == NEVER


def test_a_candidate_that_is_named_twice_belongs_to_the_first_group() -> None:
    run = ComparisonRun(candidates=(0, 1, 2), state=ComparisonState.IN_PROGRESS)
    result = ComparisonResult(groups=((0,), (0, 1, 1), (9,)), unreadable=(1, 2))
    assert record_comparison_result(run, result).result == ComparisonResult(
        groups=((0,), (1,)), unreadable=(2,)
    )
