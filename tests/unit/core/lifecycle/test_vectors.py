"""The scenario vectors of the rules, by their numbers, in the codes of ``tests.support.builders``.

The policy is two of two, 3 errors, 6 successes, 6 in all, 100 s, where a vector says nothing else.
T* are one pass of ``transition.transition``, V* one of ``validation.validate``, S* and A* go
through ``lifecycle.decide``.

Vectors that do not apply, as Accord has no such thing: T36 (transitioner flags: nothing is made by
hand), V15 and V16 (suspicious results; the fix Q4 is that a raised quorum is stored, see S4).
T39 and the third part of V8 speak of inactive replicas: here they are unsent ones that are held
back, which is all that it comes to; by the fix Q6 they are not needed once there is a result.
"""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.lifecycle import transitioner, validator
from accord.core.lifecycle.events import Assimilated, Claimed, Reported, Tick
from accord.core.lifecycle.state_machine import Decision, decide
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome, ReplicaState, Stage, Validity
from accord.core.model.result import Result
from accord.core.model.task import NEVER, ErrorMask, Task
from accord.core.scheduling import reputation
from accord.core.scheduling.reputation import Reliability, TrustPolicy
from tests.support.builders import (
    NOW,
    make_failure,
    make_replica,
    make_result,
    make_sent_replica,
    make_step_result,
    make_task_from_codes,
    replica_code,
    replica_codes,
    replicas,
)

POLICY = Policy(delete_delay=0.0)
DAYS = 86400.0


def transitioned(task: Task, **policy: Any) -> Task:
    return transitioner.transition(task, NOW, Policy(**{"delete_delay": 0.0, **policy}))


def validated(task: Task) -> Task:
    return validator.validate(task, NOW, POLICY)


def task_to_validate(codes: str, **changes: Any) -> Task:
    """A task with ``need_validate`` set."""
    return make_task_from_codes(codes, need_validate=True, **changes)


def created_numbers(before: Task, after: Task) -> list[int]:
    """The numbers of the replicas that were created."""
    return [r.number for r in after.replicas if before.replica(r.number) is None]


def file_states(task: Task) -> list[str]:
    return [str(r.file_delete_state) for r in task.replicas]


# -- T: the transitioner -------------------------------------------------------------------


def test_t1_task_without_replicas_gets_its_target_and_a_fallback_transition() -> None:
    task = make_task_from_codes("")
    after = transitioned(task)
    assert created_numbers(task, after) == [0, 1]
    assert after.transition_time == NOW + 10 * DAYS


def test_t2_a_replica_past_its_deadline_is_no_reply_and_replaced() -> None:
    late, fine = (
        make_sent_replica(0, report_deadline=NOW - 1),
        make_sent_replica(1, executor=ExecutorName("e1x")),
    )
    task = make_task_from_codes("", replicas=(late, fine))
    after = transitioned(task)
    assert after.replicas[0].state is ReplicaState.OVER
    assert after.replicas[0].outcome is Outcome.NO_REPLY
    assert created_numbers(task, after) == [2]


def test_t3_a_replica_due_right_now_is_not_late() -> None:
    task = make_task_from_codes("", replicas=replicas("P P", report_deadline=NOW))
    after = transitioned(task)
    assert replica_codes(after) == "P P"
    assert after.transition_time == NOW


def test_t4_one_success_of_two_waits_for_the_other() -> None:
    after = transitioned(make_task_from_codes("S P"))
    assert replica_codes(after) == "S P"
    assert not after.need_validate
    assert after.transition_time == NOW + 100


def test_t5_enough_new_successes_request_validation() -> None:
    after = transitioned(make_task_from_codes("S S"))
    assert after.need_validate
    assert after.transition_time == NOW + 10 * DAYS


def test_t7_failed_replica_is_replaced() -> None:
    task = make_task_from_codes("E P")
    after = transitioned(task)
    assert created_numbers(task, after) == [2]
    assert after.error_mask == 0


def test_t9_too_many_errors_end_the_task() -> None:
    after = transitioned(make_task_from_codes("E E E E U S", max_total_replicas=9))
    assert after.error_mask == ErrorMask.TOO_MANY_ERRORS
    assert replica_codes(after) == "E E E E D SN"
    assert after.assimilate_state is Stage.READY


def test_t10_aborted_replica_is_neither_error_nor_success() -> None:
    task = make_task_from_codes("G G G P", max_error_replicas=1, max_total_replicas=9)
    after = transitioned(task)
    assert after.error_mask == 0
    assert created_numbers(task, after) == [4]


def test_t11_validate_errors_count_as_errors() -> None:
    after = transitioned(make_task_from_codes("VE VE", max_error_replicas=1))
    assert after.error_mask == ErrorMask.TOO_MANY_ERRORS
    assert after.assimilate_state is Stage.READY


def test_t14_reaching_the_replica_limit_is_no_error_if_none_is_needed() -> None:
    after = transitioned(make_task_from_codes("S P", max_total_replicas=2))
    assert after.error_mask == 0
    assert replica_codes(after) == "S P"


def test_t16_invalid_result_is_replaced() -> None:
    after = transitioned(make_task_from_codes("SI P"))
    assert replica_codes(after) == "SI P U"
    assert not after.need_validate


@pytest.mark.parametrize(("codes", "expected"), [("SC SC P", False), ("SC SC S", True)])
def test_t17_t18_only_a_new_result_requests_validation(codes: str, expected: bool) -> None:
    after = transitioned(make_task_from_codes(codes, target_replicas=3))
    assert after.need_validate is expected


def test_t19_a_replica_that_could_not_be_sent_ends_the_task() -> None:
    after = transitioned(make_task_from_codes("CS S"))
    assert after.error_mask == ErrorMask.COULDNT_SEND
    assert replica_codes(after) == "CS SN"
    assert after.assimilate_state is Stage.READY


def test_t24_a_finished_task_makes_nothing_more_and_waits_for_nothing() -> None:
    task = make_task_from_codes("SV SV N", canonical=1, assimilate_state=Stage.READY)
    after = transitioned(task)
    assert replica_codes(after) == "SV SV N"
    assert after.transition_time == NEVER


def test_t25_a_straggler_of_a_finished_task_is_validated_before_the_canonical_files_go() -> None:
    task = make_task_from_codes(
        "SV SV S", canonical=1, assimilate_state=Stage.DONE, target_replicas=3
    )
    after = transitioned(task)
    assert after.need_validate
    assert file_states(after) == ["ready", "init", "init"]
    assert after.file_delete_state is Stage.INIT


def test_t30_nothing_is_deleted_before_the_delay_is_over() -> None:
    finished = replicas("SV SV")
    received = tuple(transitioner.replace(r, received_time=NOW - 10) for r in finished)
    task = make_task_from_codes("", replicas=received, canonical=1, assimilate_state=Stage.DONE)
    after = transitioned(task, delete_delay=100.0)
    assert file_states(after) == ["init", "init"]
    assert after.file_delete_state is Stage.INIT
    assert after.transition_time == NOW + 90


def test_t31_a_failed_task_keeps_only_its_inputs() -> None:
    task = make_task_from_codes(
        "E E", error_mask=ErrorMask.TOO_MANY_ERRORS, assimilate_state=Stage.DONE
    )
    after = transitioned(task)
    assert after.file_delete_state is Stage.INIT
    assert file_states(after) == ["ready", "ready"]


@pytest.mark.parametrize(
    ("codes", "policy", "bump"),
    [
        ("N P", {"priority_on_over": 10}, 10),
        ("E P", {"priority_on_over_except_error": 10}, 0),
        ("N P", {"priority_on_over_except_error": 10}, 10),
        ("E P", {"priority_on_over": 10}, 10),
        ("P", {"priority_on_over": 10}, 0),
    ],
    ids=["T37", "T38", "lost, except errors", "error, any", "nothing over"],
)
def test_t37_t38_replacement_replica_can_get_higher_priority(
    codes: str, policy: dict[str, int], bump: int
) -> None:
    after = transitioned(make_task_from_codes(codes), **policy)
    assert [r.priority for r in after.replicas if replica_code(r) in "UI"] == [bump]


def test_t39_replica_in_backoff_counts_as_unsent() -> None:
    assert replica_codes(transitioned(make_task_from_codes("I I"))) == "I I"


# -- V: the validator ----------------------------------------------------------------------


def test_v1_two_that_agree_are_valid_and_the_first_is_canonical() -> None:
    after = validated(task_to_validate("S=a S=a"))
    assert after.canonical == 0
    assert replica_codes(after) == "SV SV"
    assert after.assimilate_state is Stage.READY
    assert after.transition_time == NEVER
    assert not after.need_validate


def test_v2_two_that_disagree_are_inconclusive_and_a_third_is_wanted() -> None:
    after = validated(task_to_validate("S=a S=b"))
    assert replica_codes(after) == "SC SC"
    assert after.target_replicas == 3
    assert after.canonical is None
    assert after.transition_time == NOW
    assert replica_codes(transitioned(after)) == "SC SC U"


def test_v7_too_few_successes_only_clear_need_validate() -> None:
    task = task_to_validate("S")
    assert validated(task) == transitioner.replace(task, need_validate=False)


def test_v8_unsent_replicas_are_dropped_and_running_ones_continue() -> None:
    assert replica_codes(validated(task_to_validate("S=a S=a U P I"))) == "SV SV D P D"


def test_v14_with_a_quorum_of_one_the_first_is_canonical() -> None:
    assert validated(task_to_validate("S=a", min_quorum=1, target_replicas=1)).canonical == 0


# -- S and A: through decide ---------------------------------------------------------------


def single_replica_task(codes: str = "U", **changes: Any) -> Task:
    """A task of a quorum of one."""
    fields: dict[str, Any] = {"min_quorum": 1, "target_replicas": 1}
    return make_task_from_codes(codes, **fields | changes)


def claim(task: Task, executor: str = "e0", number: int = 0, **about: Any) -> Decision:
    sender: dict[str, Any] = {
        "executor": ExecutorName(executor),
        "registration": RegistrationId("s1"),
    }
    return decide(task, Claimed(number=number, **sender, **about), NOW, POLICY)


def report(task: Task, end: Any = None, executor: str = "e0") -> Decision:
    event = Reported(
        number=0,
        executor=ExecutorName(executor),
        registration=RegistrationId("s1"),
        end=end or make_result(),
    )
    return decide(task, event, NOW, POLICY)


def test_s1_claim_sets_the_deadline_and_the_transition_time() -> None:
    after = claim(single_replica_task(transition_time=NEVER)).task
    assert replica_codes(after) == "P"
    assert after.replicas[0].report_deadline == NOW + 100
    assert after.transition_time == NOW + 100


def test_s2_of_two_claims_the_later_is_refused() -> None:
    first = claim(single_replica_task()).task
    second = claim(first, "e9")
    assert second.refused
    assert second.task is first


def test_s3_the_first_sending_commits_a_homogeneous_task_to_its_platform() -> None:
    linux: dict[str, Any] = {"os": "Linux", "cpu": "Intel(R) Xeon(R)"}
    first = claim(make_task_from_codes("U U", homogeneous="os+cpu"), **linux).task
    assert first.hr_class == "linux/intel"
    refused = claim(first, "e1", 1, os="Windows", cpu="Intel(R) Xeon(R)")
    assert refused.refused == "the task is committed to linux/intel"
    assert replica_codes(claim(first, "e1", 1, **linux).task) == "P P"


def adaptive_task() -> Task:
    """A task that needs a quorum of two only if its executor is not trusted."""
    policy = {"min_quorum": 2, "target_replicas": 2, "adaptive": True}
    return transitioner.replace(make_task_from_codes("U", **policy), quorum=1, target_replicas=1)


def record_with_valid(valid: int) -> Reliability:
    """The record of an executor with this many consecutive valid results, all confirmed by others."""
    name = ExecutorName("e0")
    return Reliability(
        executor=name, task_class="any", consecutive_valid=valid, confirmed_results=valid
    )


def test_s4_untrusted_executor_triggers_the_full_quorum() -> None:
    trusted = reputation.skips_spot_check(record_with_valid(9), TrustPolicy(), 0.5)
    after = claim(adaptive_task(), trusted=trusted).task
    assert after.quorum is None
    assert after.target_replicas == 2
    assert replica_codes(after) == "P U"


def test_s5_trusted_result_needs_no_confirmation() -> None:
    trusted = reputation.skips_spot_check(record_with_valid(100), TrustPolicy(), 0.5)
    sent_once = claim(adaptive_task(), trusted=trusted).task
    assert replica_codes(sent_once) == "P"
    after = report(sent_once).task
    assert after.canonical == 0
    events = reputation.reputation_events(sent_once, after)
    records = [
        reputation.apply_reputation_event(record_with_valid(100), event, TrustPolicy(), NOW)
        for event in events
    ]
    assert {record.consecutive_valid for record in records} == {100}


def test_s6_a_late_result_of_a_lost_replica_is_taken() -> None:
    after = report(single_replica_task("N U")).task
    assert replica_codes(after) == "SV D"
    assert after.replicas[0].received_time == NOW


def test_s7_duplicate_report_changes_nothing() -> None:
    first = report(single_replica_task("P")).task
    again = report(first, make_result(b"other"))
    assert again.refused
    assert again.task is first


def test_s8_a_report_by_another_executor_changes_nothing() -> None:
    task = single_replica_task("P")
    decision = report(task, executor="e7")
    assert decision.refused
    assert decision.task is task


def test_s9_a_run_without_a_verdict_is_a_client_error_and_invalid() -> None:
    after = report(single_replica_task("P"), make_failure()).task
    assert after.replicas[0].outcome is Outcome.CLIENT_ERROR
    assert after.replicas[0].validity is Validity.INVALID


@pytest.mark.parametrize(("quota", "slots", "expected_max"), [(1, 4, 1), (2, 4, 8)])
def test_s12_a_quota_of_one_is_one_however_many_slots(
    quota: int, slots: int, expected_max: int
) -> None:
    record = transitioner.replace(record_with_valid(0), quota=quota)
    assert reputation.daily_limit(record, slots, TrustPolicy()) == expected_max


def task_to_assimilate() -> Task:
    return report(single_replica_task("P")).task


def test_a1_a_handler_that_returned_ends_assimilation() -> None:
    assert task_to_assimilate().assimilate_state is Stage.READY
    decided = decide(task_to_assimilate(), Assimilated(), NOW, POLICY).task
    assert decided.assimilate_state is Stage.DONE
    assert decide(decided, Assimilated(), NOW, POLICY).refused


def test_a1_a_handler_that_raised_sends_no_event_and_is_called_again() -> None:
    task = task_to_assimilate()
    assert decide(task, Tick(), NOW, POLICY).task is task


def test_a2_assimilation_without_result_or_error_marks_the_task_failed() -> None:
    damaged = make_task_from_codes("E", assimilate_state=Stage.READY)
    done = decide(damaged, Assimilated(), NOW, POLICY).task
    assert (done.error_mask, done.assimilate_state) == (ErrorMask.NO_CANONICAL, Stage.DONE)


def test_decision_stores_the_reported_result_without_copying() -> None:
    result: Result = make_result(execute=make_step_result(wall_time=0.0, cpu_time=0.0))
    assert report(single_replica_task("P"), result).task.replicas[0].result is result


def test_an_unsent_replica_is_one_that_may_be_sent_at_once() -> None:
    assert replicas("U") == (make_replica(0),)
