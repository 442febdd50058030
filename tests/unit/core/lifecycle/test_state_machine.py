"""The task lifecycle. A prefix such as ``s1`` in a test name is a rule of docs/reference/redundancy.md."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.lifecycle import transitioner
from accord.core.lifecycle.events import (
    CancelRequested,
    Claimed,
    Event,
    HandedBack,
    Killed,
    Lost,
    Reported,
    Tick,
    Unsendable,
)
from accord.core.lifecycle.state_machine import create_task
from accord.core.lifecycle.status import Reason, Status, reason_of, status_of
from accord.core.lifecycle.transitioner import check_invariants
from accord.core.model.errors import Invalid, InvalidTransition
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.policy import Policy
from accord.core.model.replica import ComparisonRun, Outcome, Replica, ReplicaState, Stage, Validity
from accord.core.model.result import TRANSIENT_ERROR_CLASSES, ErrorClass, Verdict, inline_content
from accord.core.model.spec import CasePackRef
from accord.core.model.task import NEVER, ErrorMask, Task
from tests.support.builders import (
    NOW,
    make_compile_step,
    make_failure,
    make_finished_replica,
    make_new_task,
    make_replica,
    make_result,
    make_sent_replica,
    make_spec,
    make_task,
    make_task_id,
)
from tests.support.effects import Decision, StopRun, TaskEnded, WorkReady, decide

POLICY = Policy()
E1, S1 = ExecutorName("e1"), RegistrationId("s1")
REPLICA_0: dict[str, Any] = {"number": 0, "executor": E1, "registration": S1}


def apply_events(task: Task, *events: Event, at: float = NOW) -> Task:
    """Apply the events in order, asserting that none is refused."""
    for event in events:
        decision = decide(task, event, at, POLICY)
        assert not decision.refused
        task = decision.task
    return task


def decide_event(task: Task, event: Event, at: float = NOW) -> Decision:
    return decide(task, event, at, POLICY)


def running_task(**changes: Any) -> Task:
    """A task whose only replica runs on e1, registration s1, due in 100 s."""
    fields: dict[str, Any] = {"replicas": (make_sent_replica(),), "transition_time": NOW + 100}
    return make_task(**fields | {"start_time": NOW} | changes)


def is_refused(task: Task, event: Event, at: float = NOW) -> bool:
    """Whether the event is refused. Also asserts that a refusal changes nothing."""
    decision = decide_event(task, event, at)
    assert decision.task is task or not decision.refused
    assert not (decision.refused and decision.effects)
    return bool(decision.refused)


# -- how it begins -------------------------------------------------------------------------


def test_c2_a_new_task_has_its_first_replica_ready_to_be_sent() -> None:
    task = create_task(make_new_task(name="pi"), make_task_id(7), NOW, POLICY)
    assert [(r.number, r.state, r.not_before) for r in task.replicas] == [
        (0, ReplicaState.UNSENT, 0.0)
    ]
    assert (task.id, task.name, task.add_time, task.version) == (make_task_id(7), "pi", NOW, 1)
    assert status_of(task) is Status.PENDING


def test_c2_new_task_keeps_all_submitted_fields() -> None:
    new = make_new_task(labels={"app": "x"}, priority=3, key="k", retry_of=make_task_id(2))
    task = create_task(new, make_task_id(), NOW, POLICY)
    for field in type(new).__struct_fields__:
        assert getattr(task, field) == getattr(new, field)


@pytest.mark.parametrize(
    ("policy", "field"),
    [
        ({"max_error_replicas": 0}, "max_error_replicas"),
        ({"max_lost_replicas": 0}, "max_lost_replicas"),
        ({"max_success_replicas": 11}, "max_success_replicas"),
        ({"max_error_replicas": 11}, "max_error_replicas"),
        ({"target_replicas": 7}, "target_replicas"),
        ({"min_quorum": 2}, "min_quorum"),
        ({"delay_bound": 0.0}, "delay_bound"),
        ({"delay_bound": float("nan")}, "delay_bound"),
    ],
)
def test_c1_a_policy_that_contradicts_itself_is_refused(policy: Any, field: str) -> None:
    with pytest.raises(Invalid) as caught:
        create_task(make_new_task(spec=make_spec(**policy)), make_task_id(), NOW, POLICY)
    assert caught.value.fields["field"] == f"redundancy.{field}"


# -- sending -------------------------------------------------------------------------------


def claim(executor: str = "e1", number: int = 0) -> Claimed:
    return Claimed(number=number, executor=ExecutorName(executor), registration=S1)


def test_s1_the_default_deadline_is_the_limits_of_the_steps_plus_grace() -> None:
    plain = apply_events(make_task(), claim())
    assert plain.replicas[0].report_deadline == NOW + 60 + 60
    compiled = apply_events(make_task(spec=make_spec(compile=make_compile_step())), claim())
    assert compiled.replicas[0].report_deadline == NOW + 60 + 60 + 60


def test_s1_a_claimed_replica_is_assigned_and_the_task_has_begun() -> None:
    task = apply_events(make_task(), claim(), at=NOW + 5)
    replica = task.replicas[0]
    assert (replica.executor, replica.registration, replica.sent_time) == (E1, S1, NOW + 5)
    assert task.start_time == NOW + 5
    assert status_of(task) is Status.RUNNING


def test_start_time_is_that_of_the_first_attempt() -> None:
    task = apply_events(running_task(), Reported(**REPLICA_0, end=make_failure()))
    task = apply_events(task, Tick(), claim("e2", 1), at=NOW + 2)
    assert task.start_time == NOW


def test_s2_a_replica_in_its_back_off_is_not_sent() -> None:
    task = make_task(replicas=(make_replica(not_before=NOW + 5),), transition_time=NOW + 5)
    assert is_refused(task, claim())
    assert not is_refused(task, claim(), at=NOW + 5)


@pytest.mark.parametrize("replicas", [(), (make_sent_replica(),), (make_finished_replica(),)])
def test_s2_only_unsent_replicas_can_be_claimed(replicas: tuple[Replica, ...]) -> None:
    assert is_refused(make_task(replicas=replicas), claim())


def test_s2_nothing_is_sent_past_the_tasks_own_deadline() -> None:
    task = make_task(spec=make_spec(deadline=10.0), transition_time=NOW + 10)
    assert is_refused(task, claim(), at=NOW + 10)


def test_never_two_replicas_of_a_task_on_one_executor_where_distinct() -> None:
    two = {"min_quorum": 2, "target_replicas": 2}
    task = make_task(replicas=(make_sent_replica(0), make_replica(1)), **two)
    assert is_refused(task, claim("e1", 1))
    assert not is_refused(task, claim("e2", 1))
    shared = make_task(replicas=(make_sent_replica(0), make_replica(1)), distinct="none", **two)
    assert not is_refused(shared, claim("e1", 1))


# -- reports -------------------------------------------------------------------------------


@pytest.mark.parametrize("verdict", list(Verdict))
def test_r2_any_verdict_is_a_successful_replica(verdict: Verdict) -> None:
    task = apply_events(running_task(), Reported(**REPLICA_0, end=make_result(verdict=verdict)))
    assert task.replicas[0].outcome is Outcome.SUCCESS
    assert task.canonical == 0


def test_result_without_case_results_is_a_client_error() -> None:
    tests = CasePackRef(content=inline_content(b""), case_count=2, points=2.0)
    task = running_task(spec=make_spec(case_pack=tests))
    old = apply_events(task, Reported(**REPLICA_0, end=make_result()))
    assert old.replicas[0].outcome is Outcome.CLIENT_ERROR
    assert "too old" in old.replicas[0].message
    current = apply_events(task, Reported(**REPLICA_0, end=make_result(points=9.0)))
    assert current.replicas[0].outcome is Outcome.SUCCESS
    assert current.replicas[0].result
    assert current.replicas[0].result.points == 2, "there are no more points than that"


def test_r3_a_result_of_a_quorum_of_one_ends_the_task_in_one_decision() -> None:
    decision = decide_event(running_task(), Reported(**REPLICA_0, end=make_result()), NOW + 3)
    task = decision.task
    assert status_of(task) is Status.SUCCESS
    assert task.replicas[0].validity is Validity.VALID
    assert task.replicas[0].received_time == NOW + 3
    assert (task.done_time, task.assimilate_state) == (NOW + 3, Stage.READY)
    assert task.transition_time == NEVER
    assert decision.effects == (TaskEnded(task=task.id),)


@pytest.mark.parametrize(
    "sender",
    [{"number": 5}, {"executor": ExecutorName("e2")}, {"registration": RegistrationId("s2")}],
    ids=["an unknown number", "another executor", "another registration"],
)
def test_r1_only_the_assignee_may_report(sender: dict[str, Any]) -> None:
    assert is_refused(running_task(), Reported(**{**REPLICA_0, **sender}, end=make_result()))


@pytest.mark.parametrize(
    "outcome",
    [o for o in Outcome if o not in (Outcome.NO_REPLY, Outcome.DETACHED, Outcome.SUCCESS)],
)
def test_r1_ended_replica_accepts_no_result_unless_it_was_lost(outcome: Outcome) -> None:
    task = make_task(replicas=(make_finished_replica(0, outcome), make_replica(1)))
    assert is_refused(task, Reported(**REPLICA_0, end=make_result()))


@pytest.mark.parametrize("outcome", [Outcome.NO_REPLY, Outcome.DETACHED])
def test_r1_a_late_result_is_taken_and_its_replacement_not_needed(outcome: Outcome) -> None:
    task = make_task(replicas=(make_finished_replica(0, outcome), make_replica(1)))
    task = apply_events(task, Reported(**REPLICA_0, end=make_result()))
    assert task.canonical == 0
    assert task.replicas[1].outcome is Outcome.DIDNT_NEED


def test_r1_a_late_result_stops_the_replacement_that_runs_already() -> None:
    second = make_sent_replica(1, executor=ExecutorName("e2"), registration=RegistrationId("s9"))
    decision = decide_event(
        make_task(
            replicas=(make_finished_replica(0, Outcome.NO_REPLY), second), transition_time=NOW
        ),
        Reported(**REPLICA_0, end=make_result()),
    )
    task = decision.task
    stop = StopRun(
        executor=ExecutorName("e2"), registration=RegistrationId("s9"), task=task.id, number=1
    )
    assert decision.effects == (stop, TaskEnded(task=task.id))
    assert status_of(task) is Status.SUCCESS
    assert task.transition_time == NOW + 100  # the running replica still has a deadline


def test_r1_a_late_result_of_a_cancelled_task_is_refused() -> None:
    task = make_task(replicas=(make_finished_replica(0, Outcome.NO_REPLY), make_replica(1)))
    task = apply_events(task, CancelRequested())
    assert is_refused(task, Reported(**REPLICA_0, end=make_result()))


def test_r1_a_late_failure_of_a_replica_is_taken_once() -> None:
    task = make_task(replicas=(make_finished_replica(0, Outcome.NO_REPLY), make_replica(1)))
    task = apply_events(task, Reported(**REPLICA_0, end=make_failure()))
    assert task.replicas[0].outcome is Outcome.CLIENT_ERROR
    assert is_refused(task, Reported(**REPLICA_0, end=make_result()))


# -- faults and attempts -------------------------------------------------------------------


def test_t7_a_fault_is_followed_by_another_attempt_after_a_back_off_that_doubles() -> None:
    task, now, pauses = make_task(max_error_replicas=9), NOW, []
    for number in range(9):
        task = apply_events(task, claim(f"e{number}", number), at=now)
        sender: dict[str, Any] = {
            "number": number,
            "executor": ExecutorName(f"e{number}"),
            "registration": S1,
        }
        task = apply_events(task, Reported(**sender, end=make_failure()), at=now)
        assert status_of(task) is Status.RETRYING
        newest = task.replicas[-1]
        pauses.append(newest.not_before - now)
        assert task.transition_time == newest.not_before
        now = newest.not_before
        task = apply_events(task, Tick(), at=now)
        assert task.replicas[-1].not_before == 0
    assert pauses == pytest.approx([1, 2, 4, 8, 16, 32, 60, 60, 60])


def test_t11_the_end_of_a_back_off_makes_work_ready() -> None:
    task = make_task(
        replicas=(
            make_finished_replica(0, Outcome.CLIENT_ERROR),
            make_replica(1, not_before=NOW + 1),
        ),
        transition_time=NOW + 1,
    )
    assert decide_event(task, Tick(), NOW + 0.9).task is task
    assert decide_event(task, Tick(), NOW + 1).effects == (WorkReady(task=task.id),)


def test_t7_more_errors_than_allowed_fail_the_task() -> None:
    errors = [make_finished_replica(n, Outcome.CLIENT_ERROR) for n in range(2)]
    task = running_task(replicas=(*errors, make_sent_replica(2)), max_error_replicas=2)
    task = apply_events(task, Reported(**{**REPLICA_0, "number": 2}, end=make_failure()))
    assert (status_of(task), reason_of(task)) == (Status.FAILED, Reason.TOO_MANY_ERRORS)
    assert len(task.replicas) == 3


@pytest.mark.parametrize("error_class", TRANSIENT_ERROR_CLASSES)
def test_a_transient_failure_is_retried_and_is_no_error(error_class: ErrorClass) -> None:
    task = running_task(max_error_replicas=1)
    for number in range(4):
        starved = Reported(**{**REPLICA_0, "number": number}, end=make_failure(error_class))
        task = apply_events(task, starved, at=NOW + 100 * number)
        task = apply_events(task, Tick(), claim("e1", number + 1), at=NOW + 100 * number + 99)
    assert status_of(task) is Status.RUNNING


def test_bad_input_ends_the_task_at_once() -> None:
    task = apply_events(
        running_task(), Reported(**REPLICA_0, end=make_failure(ErrorClass.BAD_INPUT))
    )
    assert (status_of(task), reason_of(task)) == (Status.FAILED, Reason.BAD_INPUT)
    assert len(task.replicas) == 1


def test_t4_lost_replicas_are_no_errors() -> None:
    task = running_task(max_error_replicas=1)
    for number in range(3):
        task = apply_events(task, Lost(executor=E1))
        now = task.replicas[-1].not_before
        task = apply_events(task, Tick(), claim("e1", number + 1), at=now)
    assert status_of(task) is Status.RUNNING


def test_task_that_keeps_killing_its_executors_fails() -> None:
    task, now = make_task(max_lost_replicas=2), NOW
    for number in range(3):
        task = apply_events(task, claim(f"e{number}", number), at=now)
        task = apply_events(task, Lost(executor=ExecutorName(f"e{number}")), at=now)
        now += 100
        task = decide_event(task, Tick(), now).task
    assert (status_of(task), reason_of(task)) == (Status.FAILED, Reason.TOO_MANY_LOST)


def test_lost_replicas_count_once_per_executor_and_only_if_started() -> None:
    same = [make_finished_replica(n, Outcome.NO_REPLY) for n in range(3)]
    idle = [
        make_finished_replica(n, Outcome.NO_REPLY, executor=f"i{n}", started=False)
        for n in range(3, 6)
    ]
    task = running_task(replicas=(*same, *idle, make_sent_replica(6)), max_lost_replicas=1)
    assert status_of(apply_events(task, Lost(executor=E1))) is Status.RETRYING


@pytest.mark.parametrize(("not_started", "started"), [((), True), ((0,), False)])
def test_a_lost_replica_counts_as_started_unless_known_otherwise(
    not_started: tuple[int, ...], started: bool
) -> None:
    task = apply_events(running_task(), Lost(executor=E1, not_started=not_started))
    assert task.replicas[0].started is started


@pytest.mark.parametrize(
    ("second", "status"), [(b"a", Status.SUCCESS), (b"b", Status.FAILED), (None, Status.FAILED)]
)
def test_q10_after_an_error_the_two_that_still_run_decide(
    second: bytes | None, status: Status
) -> None:
    """A quorum of two, three wanted and three allowed."""
    spec = make_spec(min_quorum=2, target_replicas=3, max_total_replicas=3, max_success_replicas=3)
    task = create_task(make_new_task(spec=spec), make_task_id(), NOW, POLICY)
    sender: list[dict[str, Any]] = [
        {"number": n, "executor": ExecutorName(f"e{n}"), "registration": S1} for n in range(3)
    ]
    task = apply_events(task, *(Claimed(**each) for each in sender))
    task = apply_events(
        task,
        Reported(**sender[0], end=make_failure()),
        Reported(**sender[1], end=make_result(b"a")),
    )
    assert status_of(task) is Status.RUNNING
    end = make_failure() if second is None else make_result(second)
    assert status_of(apply_events(task, Reported(**sender[2], end=end))) is status


def test_t9_all_attempts_together_are_bounded() -> None:
    lost = [make_finished_replica(n, Outcome.NO_REPLY) for n in range(2)]
    task = running_task(replicas=(*lost, make_sent_replica(2)), max_total_replicas=3)
    task = apply_events(task, Lost(executor=E1))
    assert (status_of(task), reason_of(task)) == (Status.FAILED, Reason.TOO_MANY_REPLICAS)


def test_t9_replacements_respect_max_total_replicas() -> None:
    existing = (make_finished_replica(0, Outcome.NO_REPLY), make_sent_replica(1))
    two = {"min_quorum": 2, "target_replicas": 2, "max_total_replicas": 3}
    task = apply_events(make_task(replicas=existing, transition_time=NOW, **two), Lost(executor=E1))
    assert [r.number for r in task.replicas] == [0, 1, 2]
    assert task.error_mask == 0


# -- lost ----------------------------------------------------------------------------------


@pytest.mark.parametrize(("detached", "outcome"), [(False, "no_reply"), (True, "detached")])
def test_a_lost_registration_loses_its_replicas(detached: bool, outcome: str) -> None:
    decision = decide_event(running_task(), Lost(executor=E1, registration=S1, detached=detached))
    replica = decision.task.replicas[0]
    assert (replica.outcome, replica.error_class) == (outcome, ErrorClass.LOST)
    assert "e1" in replica.message
    assert decision.effects == ()  # there is nobody to tell, and the next attempt waits


@pytest.mark.parametrize(
    "event",
    [
        Lost(executor=ExecutorName("e2")),
        Lost(executor=E1, registration=RegistrationId("s2")),
        Lost(executor=E1, numbers=(1,)),
    ],
    ids=["another executor", "another registration", "another number"],
)
def test_only_what_the_lost_registration_held_is_lost(event: Lost) -> None:
    assert is_refused(running_task(), event)


def test_t2_silence_past_the_deadline_is_no_reply_and_the_run_is_stopped() -> None:
    decision = decide_event(running_task(), Tick(), NOW + 100.1)
    assert decision.task.replicas[0].outcome is Outcome.NO_REPLY
    assert decision.effects == (
        StopRun(executor=E1, registration=S1, task=decision.task.id, number=0),
    )
    assert len(decision.task.replicas) == 2


def test_t2_kill_after_the_deadline_is_recorded_and_later_results_are_refused() -> None:
    task = apply_events(running_task(), Tick(), at=NOW + 101)
    task = apply_events(task, Killed(**REPLICA_0, started=True), at=NOW + 102)
    assert task.replicas[0].outcome is Outcome.NO_REPLY
    assert task.replicas[0].killed_at == NOW + 102
    assert is_refused(task, Reported(**REPLICA_0, end=make_result()))


# -- handed back ---------------------------------------------------------------------------


def test_a_replica_that_is_handed_back_is_replaced_at_once_under_another_number() -> None:
    decision = decide_event(running_task(), HandedBack(**REPLICA_0))
    assert [(r.number, r.state, r.not_before) for r in decision.task.replicas] == [
        (1, ReplicaState.UNSENT, 0.0)
    ]
    assert decision.effects == (WorkReady(task=decision.task.id),)
    assert status_of(decision.task) is Status.PENDING


def test_handing_back_counts_for_nothing_and_leaves_the_document_small() -> None:
    task = running_task(max_total_replicas=1, max_error_replicas=1, max_success_replicas=1)
    for number in range(50):
        at = NOW + 61 * number
        task = apply_events(task, HandedBack(**{**REPLICA_0, "number": number}), at=at)
        task = apply_events(task, claim("e1", number + 1), at=at + 60)
    assert len(task.replicas) == 1
    assert task.replicas[0].number == 50
    assert status_of(task) is Status.RUNNING


def test_repeated_hand_backs_cause_backoff() -> None:
    task, pauses = running_task(), []
    for number in range(10):
        at = NOW + 61 * number
        task = apply_events(task, HandedBack(**{**REPLICA_0, "number": number}), at=at)
        pauses.append(max(0.0, task.replicas[0].not_before - at))
        task = apply_events(task, claim("e1", number + 1), at=at + 60)
    assert pauses == [0, 0, 1, 2, 4, 8, 16, 32, 60, 60]


def test_events_for_a_handed_back_replica_are_refused() -> None:
    task = apply_events(running_task(), HandedBack(**REPLICA_0))
    assert is_refused(task, HandedBack(**REPLICA_0))
    assert is_refused(task, Reported(**REPLICA_0, end=make_result()))


def test_timed_out_replica_that_never_started_is_not_held_against_its_executor() -> None:
    task = apply_events(running_task(), Tick(), at=NOW + 101)
    assert task.replicas[0].started
    task = apply_events(task, HandedBack(**REPLICA_0), at=NOW + 102)
    assert not task.replicas[0].started


# -- cancel --------------------------------------------------------------------------------


def test_f2_a_task_that_was_not_sent_is_cancelled_at_once() -> None:
    decision = decide_event(make_task(), CancelRequested())
    assert decision.task.replicas[0].outcome is Outcome.DIDNT_NEED
    assert status_of(decision.task) is Status.CANCELLED
    assert decision.task.cancel_requested_at == decision.task.done_time == NOW
    assert decision.effects == (TaskEnded(task=decision.task.id),)


def test_f2_running_task_is_cancelling_until_the_kill_is_confirmed() -> None:
    decision = decide_event(running_task(), CancelRequested())
    task = decision.task
    assert status_of(task) is Status.CANCELLING
    assert decision.effects == (StopRun(executor=E1, registration=S1, task=task.id, number=0),)
    assert (task.done_time, task.assimilate_state) == (None, Stage.INIT)
    decision = decide_event(task, Killed(**REPLICA_0, started=True), NOW + 2)
    replica = decision.task.replicas[0]
    assert (replica.outcome, replica.killed_at) == (Outcome.ABORTED, NOW + 2)
    assert status_of(decision.task) is Status.CANCELLED
    assert decision.task.done_time == NOW + 2
    assert decision.effects == (TaskEnded(task=task.id),)


CANCEL_WITH_E1_ALIVE = CancelRequested(alive=frozenset({(E1, S1)}))


def timed_out_task() -> Task:
    """A task whose only replica timed out. Its replacement is in backoff."""
    return apply_events(running_task(), Tick(), at=NOW + 101)


def test_f2_cancel_waits_for_a_timed_out_replica_on_a_live_executor() -> None:
    decision = decide_event(timed_out_task(), CANCEL_WITH_E1_ALIVE, NOW + 101)
    task = decision.task
    assert status_of(task) is Status.CANCELLING
    assert decision.effects == (StopRun(executor=E1, registration=S1, task=task.id, number=0),)
    assert status_of(decide_event(task, Tick(), NOW + 1000).task) is Status.CANCELLING
    task = apply_events(task, Killed(**REPLICA_0, started=True), at=NOW + 102)
    assert (task.replicas[0].outcome, task.replicas[0].killed_at) == (Outcome.ABORTED, NOW + 102)
    assert status_of(task) is Status.CANCELLED


def test_f2_cancel_does_not_wait_for_a_timed_out_replica_on_a_lost_executor() -> None:
    assert (
        status_of(apply_events(timed_out_task(), CancelRequested(), at=NOW + 101))
        is Status.CANCELLED
    )
    task = apply_events(timed_out_task(), CANCEL_WITH_E1_ALIVE, Lost(executor=E1), at=NOW + 101)
    assert status_of(task) is Status.CANCELLED


def test_f2_cancel_does_not_wait_for_a_timed_out_replica_already_killed() -> None:
    task = apply_events(
        timed_out_task(), Killed(**REPLICA_0, started=True), CANCEL_WITH_E1_ALIVE, at=NOW + 102
    )
    assert status_of(task) is Status.CANCELLED


def test_f2_cancel_waits_for_both_a_timed_out_replica_and_its_replacement() -> None:
    task = apply_events(timed_out_task(), Tick(), at=NOW + 200)
    task = apply_events(
        task, Claimed(number=1, executor=E1, registration=S1), CANCEL_WITH_E1_ALIVE, at=NOW + 200
    )
    task = apply_events(task, Killed(**REPLICA_0, started=True), at=NOW + 201)
    assert status_of(task) is Status.CANCELLING
    task = apply_events(
        task, Killed(number=1, executor=E1, registration=S1, started=True), at=NOW + 202
    )
    assert status_of(task) is Status.CANCELLED


def cancelling_task(**changes: Any) -> Task:
    return apply_events(running_task(**changes), CancelRequested())


def test_f2_losing_the_executor_completes_the_cancellation() -> None:
    assert status_of(apply_events(cancelling_task(), Lost(executor=E1))) is Status.CANCELLED


def test_f2_report_timeout_does_not_complete_the_cancellation() -> None:
    task = cancelling_task()
    assert status_of(decide_event(task, Tick(), NOW + 1000).task) is Status.CANCELLING


@pytest.mark.parametrize("end", [make_result(), make_failure(), make_failure(ErrorClass.BAD_INPUT)])
def test_f2_run_that_ends_while_cancelling_leaves_the_task_cancelled(end: Any) -> None:
    task = apply_events(cancelling_task(), Reported(**REPLICA_0, end=end))
    assert status_of(task) is Status.CANCELLED
    assert task.canonical is None
    assert len(task.replicas) == 1


def test_f2_a_result_that_came_while_cancelling_is_kept_unchecked() -> None:
    replica = apply_events(cancelling_task(), Reported(**REPLICA_0, end=make_result())).replicas[0]
    assert (replica.outcome, replica.validity) == (Outcome.SUCCESS, Validity.NO_CHECK)


def test_f2_a_replica_handed_back_while_cancelling_is_not_replaced() -> None:
    task = apply_events(cancelling_task(), HandedBack(**REPLICA_0))
    assert status_of(task) is Status.CANCELLED
    assert task.replicas[0].outcome is Outcome.DIDNT_NEED


def test_f2_a_repeated_cancellation_changes_nothing() -> None:
    for task in (cancelling_task(), apply_events(make_task(), CancelRequested())):
        again = decide_event(task, CancelRequested(), NOW + 9)
        assert again.task is task
        assert not again.refused


def test_f2_a_task_that_ended_otherwise_cannot_be_cancelled() -> None:
    assert is_refused(
        apply_events(running_task(), Reported(**REPLICA_0, end=make_result())), CancelRequested()
    )


def test_f2_cancellation_takes_precedence_over_the_task_deadline() -> None:
    task = cancelling_task(spec=make_spec(deadline=50.0), transition_time=NOW + 50)
    task = decide_event(task, Tick(), NOW + 60).task
    assert task.error_mask == ErrorMask.CANCELLED


def test_unrequested_kill_is_retried_and_is_not_an_error() -> None:
    task = apply_events(running_task(), Killed(**REPLICA_0, started=True))
    assert task.replicas[0].outcome is Outcome.ABORTED
    assert "executor was stopped" in task.replicas[0].message
    assert status_of(task) is Status.RETRYING
    assert transitioner.tally(task.replicas).errors == 0


# -- deadlines and what cannot be sent -----------------------------------------------------


def test_the_tasks_own_deadline_ends_it_and_stops_what_runs() -> None:
    task = running_task(spec=make_spec(deadline=50.0), transition_time=NOW + 50)
    assert decide_event(task, Tick(), NOW + 49).task is task
    decision = decide_event(task, Tick(), NOW + 50)
    assert reason_of(decision.task) is Reason.DEADLINE
    stop = StopRun(executor=E1, registration=S1, task=task.id, number=0)
    assert decision.effects == (stop, TaskEnded(task=task.id))


def test_a_failed_task_stays_so_whatever_its_last_run_reports() -> None:
    task = running_task(spec=make_spec(deadline=50.0), transition_time=NOW + 50)
    failed = apply_events(task, Tick(), at=NOW + 50)
    late = apply_events(failed, Reported(**REPLICA_0, end=make_result()), at=NOW + 51)
    assert reason_of(late) is Reason.DEADLINE
    assert late.replicas[0].validity is Validity.NO_CHECK
    assert late.done_time == NOW + 50
    assert late.transition_time == NEVER


def test_result_that_arrives_before_the_deadline_tick_wins() -> None:
    task = running_task(spec=make_spec(deadline=50.0), transition_time=NOW + 50)
    assert (
        status_of(apply_events(task, Reported(**REPLICA_0, end=make_result()), at=NOW + 51))
        is Status.SUCCESS
    )


def test_t6_unclaimed_task_fails_as_unsendable_only_after_the_timeout() -> None:
    assert is_refused(make_task(), Unsendable(), NOW + 3599)
    task = apply_events(make_task(), Unsendable(), at=NOW + 3600)
    assert task.replicas[0].outcome is Outcome.COULDNT_SEND
    assert (status_of(task), reason_of(task)) == (Status.FAILED, Reason.UNSENDABLE)


def test_t6_running_task_is_not_unsendable() -> None:
    assert is_refused(running_task(), Unsendable(), NOW + 3600)


# -- ticks ---------------------------------------------------------------------------------


def test_t15_transition_time_is_the_earliest_deadline() -> None:
    assert apply_events(make_task(), claim()).transition_time == NOW + 120
    assert apply_events(make_task(delay_bound=7.0), claim()).transition_time == NOW + 7
    soon = create_task(make_new_task(spec=make_spec(deadline=5.0)), make_task_id(), NOW, POLICY)
    assert soon.transition_time == NOW + 5


def test_t15_fallback_transition_is_ten_days_or_more_for_a_long_delay_bound() -> None:
    assert create_task(make_new_task(), make_task_id(), NOW, POLICY).transition_time == NOW + 864000
    long = make_new_task(spec=make_spec(delay_bound=1e6))
    assert create_task(long, make_task_id(), NOW, POLICY).transition_time == NOW + 1.5e6


def test_early_tick_changes_nothing() -> None:
    for task in (make_task(), running_task(), cancelling_task()):
        decision = decide_event(task, Tick(), NOW + 50)
        assert decision.task is task
        assert decision.effects == ()


def test_decisions_do_not_change_the_version() -> None:
    assert (
        apply_events(running_task(version=41), Reported(**REPLICA_0, end=make_result())).version
        == 41
    )


def test_q1_a_finished_task_cannot_fail_afterwards() -> None:
    errors = [make_finished_replica(n, Outcome.CLIENT_ERROR) for n in range(3)]
    good = make_finished_replica(3, validity=Validity.VALID)
    straggler = make_sent_replica(4, executor=ExecutorName("e9"))
    task = make_task(
        replicas=(*errors, good, straggler),
        canonical=3,
        done_time=NOW,
        assimilate_state=Stage.DONE,
        transition_time=NOW + 100,
    )
    sender: dict[str, Any] = {"number": 4, "executor": ExecutorName("e9"), "registration": S1}
    task = apply_events(task, Reported(**sender, end=make_failure()))
    assert status_of(task) is Status.SUCCESS
    assert task.error_mask == 0


@pytest.mark.parametrize(("stdout", "validity"), [(b"hello\n", "valid"), (b"no", "invalid")])
def test_v1_straggler_is_compared_with_the_canonical_result(stdout: bytes, validity: str) -> None:
    task = make_task(
        replicas=(
            make_finished_replica(0, validity=Validity.VALID),
            make_sent_replica(1, executor=ExecutorName("e9")),
        ),
        canonical=0,
        done_time=NOW,
        assimilate_state=Stage.DONE,
        transition_time=NOW + 100,
    )
    sender: dict[str, Any] = {"number": 1, "executor": ExecutorName("e9"), "registration": S1}
    task = apply_events(task, Reported(**sender, end=make_result(stdout)))
    assert task.replicas[1].validity == validity
    assert task.canonical == 0


# -- invariants ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"replicas": ()}, "can still end it"),
        ({"replicas": (make_replica(1), make_replica(0))}, "must rise"),
        ({"replicas": (make_replica(outcome=Outcome.SUCCESS),)}, "exactly when it is over"),
        ({"replicas": (make_finished_replica(result=None),)}, "yet has no result"),
        (
            {"replicas": (make_finished_replica(0, Outcome.CLIENT_ERROR, result=make_result()),)},
            "did not succeed",
        ),
        ({"replicas": (make_replica(executor=E1),)}, "yet on an executor"),
        ({"replicas": (make_sent_replica(registration=None),)}, "yet not assigned"),
        ({"replicas": (make_sent_replica(killed_at=NOW),)}, "yet is not over"),
        ({"replicas": (make_sent_replica(0), make_sent_replica(1))}, "on one executor"),
        (
            {"replicas": (make_finished_replica(),), "canonical": 0, "error_mask": 2},
            "cannot have failed",
        ),
        ({"replicas": (make_finished_replica(),), "canonical": 0}, "must be a valid one"),
        ({"done_time": NOW}, "done_time"),
        ({"replicas": (), "error_mask": 2, "done_time": NOW}, "assimilation"),
        (
            {"error_mask": 2, "done_time": NOW, "assimilate_state": Stage.READY},
            "nothing more may be sent",
        ),
        ({"replicas": (make_sent_replica(),), "transition_time": NOW + 101}, "too late"),
        ({"transition_time": NEVER}, "never be looked at"),
        ({"need_validate": True}, "which nothing will do"),
        ({"comparison": ComparisonRun()}, "nothing waits for"),
        (
            {"need_validate": True, "comparison": ComparisonRun(executor=E1)},
            "exactly when it has an executor and no result",
        ),
        ({"file_delete_state": Stage.READY}, "in the same write"),
        ({"file_delete_state": Stage.DONE}, "before the task is assimilated"),
        (
            {
                "replicas": (make_finished_replica(validity=Validity.VALID),),
                "canonical": 0,
                "done_time": NOW,
                "assimilate_state": Stage.DONE,
                "file_delete_state": Stage.DONE,
            },
            "canonical files go with the inputs",
        ),
        (
            {
                "replicas": (make_finished_replica(0), make_finished_replica(1), make_replica(2)),
                "min_quorum": 2,
                "target_replicas": 3,
            },
            "two results are of one executor",
        ),
    ],
)
def test_each_invariant_violation_is_detected(changes: dict[str, Any], words: str) -> None:
    with pytest.raises(InvalidTransition, match=words) as caught:
        check_invariants(make_task(**changes))
    assert "next pass" in str(caught.value.fields["story"])


def test_deciding_on_an_inconsistent_task_raises() -> None:
    wrong = make_task(replicas=(make_sent_replica(0), make_sent_replica(1)), transition_time=NOW)
    with pytest.raises(InvalidTransition, match="one executor"):
        decide_event(wrong, Tick())


def test_unknown_event_raises() -> None:
    with pytest.raises(InvalidTransition):
        decide_event(make_task(), msgspec.UNSET)  # type: ignore[arg-type]  # the point of the test
