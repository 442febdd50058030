"""Transitioner rules that the vector and lifecycle tests do not cover."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.lifecycle import transitioner
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome, Stage
from accord.core.model.task import NEVER, ErrorMask, Task
from tests.support.builders import NOW, make_task_from_codes, replica_codes, replicas

POLICY = Policy(delete_delay=0.0)
DAYS = 86400.0
DONE: dict[str, Any] = {"assimilate_state": Stage.DONE}


def transitioned(task: Task, policy: Policy = POLICY) -> Task:
    return transitioner.transition(task, NOW, policy)


def with_files(task: Task, number: int, state: Stage) -> Task:
    replica = task.replica(number)
    assert replica is not None
    gone = transitioner.replace(replica, file_delete_state=state)
    return transitioner.replace_replicas(task, [gone])


@pytest.mark.parametrize("state", [Stage.READY, Stage.DONE])
def test_t1_t3_q7_success_after_canonical_file_deletion_is_too_late(state: Stage) -> None:
    task = with_files(make_task_from_codes("SV SV S", canonical=1, **DONE), 1, state)
    after = transitioned(task)
    assert replica_codes(after) == "SV SV SL"
    assert not after.need_validate


def test_t3_files_of_other_replicas_do_not_matter() -> None:
    task = with_files(make_task_from_codes("SV SV S", canonical=1), 0, Stage.DONE)
    assert transitioned(task).need_validate


def test_t2_timeout_is_recorded_with_its_time_and_counts_as_started() -> None:
    task = make_task_from_codes("", replicas=replicas("P", report_deadline=NOW - 1))
    lost = transitioned(task).replicas[0]
    assert (lost.outcome, lost.over_time, lost.started) == (Outcome.NO_REPLY, NOW, True)


def test_t2_replica_does_not_time_out_while_cancellation_is_unconfirmed() -> None:
    codes = replicas("P", report_deadline=NOW - 1)
    cancelling = make_task_from_codes(
        "", replicas=codes, error_mask=16, cancel_requested_at=NOW - 5
    )
    assert replica_codes(transitioned(cancelling)) == "P"
    assert transitioned(cancelling).assimilate_state is Stage.INIT
    # Nor is its deadline waited for.
    assert transitioned(cancelling).transition_time == NOW + 10 * DAYS
    bare = make_task_from_codes("", replicas=codes, error_mask=16)
    assert replica_codes(transitioned(bare)) == "N"
    assert transitioned(bare).assimilate_state is Stage.READY


@pytest.mark.parametrize(
    ("codes", "successes", "errors", "silent", "total"),
    [
        ("S SV SC SN SL", 5, 0, 0, 5),
        ("SI", 0, 0, 0, 1),
        ("E VE", 0, 2, 0, 2),
        ("N X G", 0, 0, 3, 3),
        ("CS D", 0, 0, 0, 2),
        ("H H", 0, 0, 0, 0),
    ],
)
def test_t4_tally_classifies_each_outcome(
    codes: str, successes: int, errors: int, silent: int, total: int
) -> None:
    counts = transitioner.tally(replicas(codes))
    assert (counts.successes, counts.errors, counts.lost_or_killed, counts.total) == (
        successes,
        errors,
        silent,
        total,
    )


def test_t5_an_inconclusive_result_counts_and_does_not_trigger() -> None:
    assert not transitioned(make_task_from_codes("SC SC")).need_validate
    assert transitioned(make_task_from_codes("SC S")).need_validate


def test_t7_error_limit_is_inclusive() -> None:
    assert transitioned(make_task_from_codes("E E E")).error_mask == 0
    assert transitioned(make_task_from_codes("E E E E")).error_mask == ErrorMask.TOO_MANY_ERRORS


def test_t7_lost_replicas_count_once_per_executor_and_only_if_started() -> None:
    few = {"max_lost_replicas": 1, "max_total_replicas": 9}
    assert transitioned(make_task_from_codes("N N", **few)).error_mask == ErrorMask.TOO_MANY_LOST
    same = tuple(transitioner.replace(r, executor="e0") for r in replicas("N N X"))
    assert transitioned(make_task_from_codes("", replicas=same, **few)).error_mask == 0
    idle = tuple(transitioner.replace(r, started=False) for r in replicas("N N X"))
    assert transitioned(make_task_from_codes("", replicas=idle, **few)).error_mask == 0


@pytest.mark.parametrize(
    ("codes", "dropped"),
    [
        ("E", True),
        ("VE U", True),
        ("E S", False),
        ("E P", False),
        ("E N", False),
        ("E X", False),
        ("E G", False),
        ("U", False),
        ("N", False),
        ("E SI", True),
    ],
)
def test_t8_platform_commitment_is_dropped_after_only_errors(codes: str, dropped: bool) -> None:
    after = transitioned(make_task_from_codes(codes, hr_class="linux"))
    assert after.hr_class == ("" if dropped else "linux")


@pytest.mark.parametrize(
    ("codes", "max_replicas", "created", "mask"),
    [
        ("", 6, 2, 0),
        ("E", 2, 1, 0),  # two are missing, there is room for one
        ("E E", 2, 0, ErrorMask.TOO_MANY_REPLICAS),
        ("S S", 2, 0, 0),
        ("S S S", 2, 0, ErrorMask.TOO_MANY_REPLICAS),
        ("H H H", 2, 2, 0),
        ("SI SV", 6, 1, 0),
    ],
)
def test_t9_t11_missing_replicas_are_created_up_to_the_limit(
    codes: str, max_replicas: int, created: int, mask: int
) -> None:
    task = make_task_from_codes(codes, max_total_replicas=max_replicas)
    after = transitioned(task)
    numbers = {r.number for r in task.replicas}
    assert sum(r.number not in numbers for r in after.replicas) == created
    assert after.error_mask == mask


@pytest.mark.parametrize(
    ("codes", "fails"),
    [
        ("E P P", False),
        ("E U P", False),
        ("E S P", False),
        ("E S S", False),  # to be compared yet
        ("E SC SC", True),
        ("E E P", True),
        ("E SI P", True),
    ],
)
def test_q10_task_at_the_replica_limit_fails_only_if_quorum_is_impossible(
    codes: str, fails: bool
) -> None:
    after = transitioned(make_task_from_codes(codes, target_replicas=3, max_total_replicas=3))
    assert after.error_mask == (ErrorMask.TOO_MANY_REPLICAS if fails else 0)


def test_t11_replica_numbers_continue_from_the_highest() -> None:
    codes = replicas("E SI")
    later = tuple(transitioner.replace(r, number=r.number + 7) for r in codes)
    assert [r.number for r in transitioned(make_task_from_codes("", replicas=later)).replicas] == [
        7,
        8,
        9,
        10,
    ]


def test_t10_error_leaves_running_and_validated_replicas_unchanged() -> None:
    after = transitioned(make_task_from_codes("S SC SV SI SL U I P", error_mask=2))
    assert replica_codes(after) == "SN SN SV SI SL D D P"
    assert after.assimilate_state is Stage.READY
    assert after.transition_time == NOW + 100


def test_q6_unsent_replicas_are_dropped_once_there_is_a_canonical_result() -> None:
    assert (
        replica_codes(transitioned(make_task_from_codes("SV SV U I", canonical=0, **DONE)))
        == "SV SV D D"
    )


@pytest.mark.parametrize("codes", ["SV SV E E E E", "SV SV CS", "SV SV N N N N N"])
def test_q1_a_finished_task_cannot_fail_afterwards(codes: str) -> None:
    after = transitioned(make_task_from_codes(codes, canonical=0, max_error_replicas=1))
    assert after.error_mask == 0


def test_failure_reason_is_frozen_once_the_task_is_done() -> None:
    done = make_task_from_codes("E E E E", error_mask=128, done_time=NOW - 1)
    assert transitioned(done).error_mask == ErrorMask.DEADLINE
    not_done = make_task_from_codes("E E E E", error_mask=128)
    assert transitioned(not_done).error_mask == ErrorMask.DEADLINE | ErrorMask.TOO_MANY_ERRORS


@pytest.mark.parametrize(
    ("codes", "judged", "settled"),
    [
        ("SV SI SC E G X VE", True, True),
        ("SV S", False, False),
        ("SV U", False, False),
        ("SV P", False, False),
        ("SV N", True, True),
        ("", True, True),
    ],
)
def test_t12_fully_validated_and_settled_states(codes: str, judged: bool, settled: bool) -> None:
    task = make_task_from_codes(codes)
    assert transitioner.all_replicas_checked(task) is judged
    assert transitioner.is_settled(task, NOW) is settled


def test_t12_lost_replica_with_time_left_is_validated_but_not_settled() -> None:
    task = make_task_from_codes("SV N")
    early = transitioner.replace(task.replicas[1], report_deadline=NOW + 1)
    task = transitioner.replace_replicas(task, [early])
    assert transitioner.all_replicas_checked(task)
    assert not transitioner.is_settled(task, NOW)
    assert transitioner.is_settled(task, NOW + 1)


@pytest.mark.parametrize(("codes", "state"), [("SV SV", "ready"), ("SV SV P", "init")])
def test_t13_deferred_assimilation_is_due_once_all_replicas_have_ended(
    codes: str, state: str
) -> None:
    assert transitioned(make_task_from_codes(codes, canonical=0)).assimilate_state == state


@pytest.mark.parametrize(
    ("task", "expected"),
    [
        (make_task_from_codes("S U"), NOW + 10 * DAYS),
        (make_task_from_codes("S U", delay_bound=8 * DAYS), NOW + 12 * DAYS),
        (make_task_from_codes("S P"), NOW + 100),
        (make_task_from_codes("SV SV P", canonical=0), NOW + 100),
        (make_task_from_codes("SV SV", canonical=0), NEVER),
        (make_task_from_codes("E", error_mask=2), NEVER),
    ],
)
def test_t15_transition_time_is_the_earliest_deadline(task: Task, expected: float) -> None:
    assert transitioned(task).transition_time == expected


def test_no_op_pass_returns_the_same_object() -> None:
    for codes in ("U U", "P P", "S P", "SC SC P"):
        task = transitioned(make_task_from_codes(codes, target_replicas=len(codes.split())))
        assert transitioned(task) is task
