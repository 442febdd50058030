"""The lifecycle of a task with several replicas. Prefixes in test names are rule numbers."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.lifecycle import transitioner
from accord.core.lifecycle.events import Claimed, Disputed, Event, Killed, Lost, Reported, Tick
from accord.core.lifecycle.state_machine import create_task
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import Invalid
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.policy import Policy
from accord.core.model.replica import Stage
from accord.core.model.result import ErrorClass
from accord.core.model.spec import NumbersComparator
from accord.core.model.task import NEVER, ErrorMask, Task, quorum_of
from tests.support.builders import (
    NOW,
    make_coded_replica,
    make_failure,
    make_new_task,
    make_result,
    make_spec,
    make_task_from_codes,
    make_task_id,
    replica_codes,
)
from tests.support.effects import StopRun, WorkReady, decide

POLICY = Policy()
S1 = RegistrationId("s1")


def apply_events(task: Task, *events: Event) -> Task:
    """Apply the events in order, asserting that none is refused."""
    for event in events:
        decision = decide(task, event, NOW, POLICY)
        assert not decision.refused, decision.refused
        task = decision.task
    return task


# -- several replicas ----------------------------------------------------------------------


def quorum_task(codes: str, **changes: Any) -> Task:
    return make_task_from_codes(codes, **{"transition_time": NOW, **changes})


def report_by(number: int, executor: str, end: Any = None) -> Reported:
    sender: dict[str, Any] = {"executor": ExecutorName(executor), "registration": S1}
    return Reported(number=number, **sender, end=end or make_result(b"a"))


def test_two_results_that_agree_end_the_task_in_the_write_that_stores_the_second() -> None:
    task = apply_events(quorum_task("P P"), report_by(0, "e0"))
    assert replica_codes(task) == "S P"
    task = apply_events(task, report_by(1, "e1"))
    assert replica_codes(task) == "SV SV"
    assert status_of(task) is Status.SUCCESS
    assert task.assimilate_state is Stage.READY


def test_a_disagreement_is_followed_by_another_replica_in_the_same_write() -> None:
    decision = decide(quorum_task("S=b P"), report_by(1, "e1"), NOW, POLICY)
    assert replica_codes(decision.task) == "SC SC U"
    assert WorkReady(task=decision.task.id) in decision.effects


@pytest.mark.parametrize(("quorum", "wanted"), [(2, 2), (3, 2), (4, 3)])
def test_t7_bad_input_ends_a_task_when_the_majority_of_its_quorum_says_so(
    quorum: int, wanted: int
) -> None:
    task = quorum_task("S P P P", min_quorum=quorum, target_replicas=4)
    bad = make_failure(ErrorClass.BAD_INPUT)
    for number in range(1, wanted):
        task = apply_events(task, report_by(number, f"e{number}", bad))
        assert not task.error_mask
    assert apply_events(task, report_by(wanted, f"e{wanted}", bad)).error_mask & ErrorMask.BAD_INPUT


def test_t7_bad_input_counts_once_per_executor() -> None:
    bad = make_coded_replica(0, "E", error_class=ErrorClass.BAD_INPUT)
    again = make_coded_replica(1, "P", executor=ExecutorName("e0"))
    task = quorum_task("", replicas=(bad, again))
    assert not apply_events(task, report_by(1, "e0", make_failure(ErrorClass.BAD_INPUT))).error_mask


def test_f3_running_replicas_are_stopped_once_there_is_a_canonical_result() -> None:
    decision = decide(quorum_task("S=a P P", target_replicas=3), report_by(1, "e1"), NOW, POLICY)
    assert [e.number for e in decision.effects if isinstance(e, StopRun)] == [2]
    killed = Killed(number=2, executor=ExecutorName("e2"), registration=S1, started=True)
    assert replica_codes(apply_events(decision.task, killed)) == "SV SV G"


def test_result_that_arrives_before_the_stop_is_validated() -> None:
    task = apply_events(
        quorum_task("S=a P P", target_replicas=3),
        report_by(1, "e1"),
        report_by(2, "e2", make_result(b"b")),
    )
    assert replica_codes(task) == "SV SV SI"
    assert status_of(task) is Status.SUCCESS


def test_v1_late_result_is_validated_even_if_valid_results_are_below_quorum() -> None:
    changes = {"min_quorum": 5, "target_replicas": 6, "max_success_replicas": 6}
    task = apply_events(quorum_task("S=a S=a S=a S=b S=c P", **changes), Tick())
    assert replica_codes(task) == "SV SV SV SI SI P"
    late = apply_events(task, report_by(5, "e5"))
    assert replica_codes(late) == "SV SV SV SI SI SV"
    assert late.transition_time == NEVER


def test_executor_cannot_confirm_its_own_result() -> None:
    """The executor was declared lost, got the next replica, and then both its results arrive."""
    task = quorum_task("N P P", target_replicas=2)
    again = transitioner.replace(task.replicas[1], executor=ExecutorName("e0"))
    task = transitioner.replace_replicas(task, [again])
    task = apply_events(task, report_by(0, "e0"), report_by(1, "e0"))
    assert replica_codes(task) == "S H P"
    assert "has given a result" in task.replicas[1].message
    assert task.canonical is None


def test_t10_a_task_that_failed_validates_nothing_more() -> None:
    task = apply_events(quorum_task("E E E E S P"), Tick())
    assert replica_codes(task) == "E E E E SN P"
    task = apply_events(task, report_by(5, "e5"))
    assert replica_codes(task) == "E E E E SN SN"
    assert not task.need_validate
    assert status_of(task) is Status.FAILED


def test_available_results_are_validated_before_the_task_fails() -> None:
    """The write that brings the last error would otherwise throw two good results away."""
    task = apply_events(quorum_task("E E E E S=a S=a"), Tick())
    assert replica_codes(task) == "E E E E SV SV"


def test_f4_lost_replica_deadline_is_now() -> None:
    task = apply_events(quorum_task("P P"), Lost(executor=ExecutorName("e0")))
    assert replica_codes(task) == "N P I"
    assert task.replicas[0].report_deadline == NOW


# -- adaptive redundancy ---------------------------------------------------------------------


def adaptive_task(**changes: Any) -> Task:
    policy = {"min_quorum": 2, "target_replicas": 2, "adaptive": True}
    new = make_new_task(spec=make_spec(**policy | changes))
    return create_task(new, make_task_id(), NOW, POLICY)


def claimed_by(executor: str, number: int = 0, *, trusted: bool) -> Claimed:
    name = ExecutorName(executor)
    return Claimed(number=number, executor=name, registration=S1, trusted=trusted)


def test_s3_adaptive_task_starts_with_one_replica() -> None:
    task = adaptive_task()
    assert replica_codes(task) == "U"
    assert quorum_of(task) == 1


def test_s3_trusted_executor_needs_no_confirmation() -> None:
    task = apply_events(adaptive_task(), claimed_by("e0", trusted=True), report_by(0, "e0"))
    assert replica_codes(task) == "SV"
    assert status_of(task) is Status.SUCCESS


def test_s3_untrusted_executor_triggers_the_full_quorum() -> None:
    task = apply_events(adaptive_task(target_replicas=3), claimed_by("e0", trusted=False))
    assert replica_codes(task) == "P U U"
    assert quorum_of(task) == 2
    assert task.canonical is None


def test_s3_the_quorum_stays_raised_whoever_gets_the_next_replica() -> None:
    task = apply_events(
        adaptive_task(), claimed_by("e0", trusted=False), claimed_by("e1", 1, trusted=True)
    )
    assert quorum_of(task) == 2


def test_s3_only_an_adaptive_task_is_run_once() -> None:
    task = apply_events(quorum_task("U U"), claimed_by("e0", trusted=True))
    assert replica_codes(task) == "P U"
    assert quorum_of(task) == 2


# -- homogeneous redundancy ------------------------------------------------------------------


def claimed_on_os(executor: str, number: int, os: str) -> Claimed:
    return Claimed(number=number, executor=ExecutorName(executor), registration=S1, os=os)


def test_s1_t8_platform_commitment_is_dropped_after_only_errors() -> None:
    task = apply_events(
        quorum_task("U", homogeneous="os", min_quorum=1, target_replicas=1),
        claimed_on_os("e0", 0, "Linux"),
    )
    assert task.hr_class == "linux"
    task = apply_events(task, report_by(0, "e0", make_failure()))
    assert task.hr_class == ""
    task = decide(task, Tick(), NOW + 5, POLICY).task
    other = decide(task, claimed_on_os("e1", 1, "Windows"), NOW + 5, POLICY)
    assert other.task.hr_class == "windows"


def test_s1_executor_with_unknown_platform_gets_no_homogeneous_task() -> None:
    refused = decide(quorum_task("U U", homogeneous="os"), claimed_on_os("e0", 0, ""), NOW, POLICY)
    assert refused.refused == "its platform is not known"


@pytest.mark.parametrize(
    ("policy", "field"),
    [
        ({"distinct": "planet"}, "redundancy.distinct"),
        ({"homogeneous": "cpu"}, "redundancy.homogeneous"),
        ({"comparator": NumbersComparator(abs=-1.0)}, "redundancy.comparator.abs"),
        ({"comparator": NumbersComparator(rel=float("nan"))}, "redundancy.comparator.rel"),
    ],
)
def test_c1_invalid_policy_is_rejected(policy: Any, field: str) -> None:
    with pytest.raises(Invalid) as caught:
        create_task(make_new_task(spec=make_spec(**policy)), make_task_id(), NOW, POLICY)
    assert caught.value.fields["field"] == field


def test_disputed_result_is_marked_and_stays_canonical() -> None:
    task = apply_events(
        quorum_task("SV=a SV=a", canonical=0, done_time=NOW), Disputed(by=TaskId("a1"))
    )
    assert (task.disputed_by, task.canonical) == ("a1", 0)
    assert apply_events(task, Disputed(by=TaskId("a2"))).disputed_by == "a1"
    assert "no result" in decide(quorum_task("P U"), Disputed(by=TaskId("a1")), NOW, POLICY).refused


def test_duplicate_result_can_coincide_with_another_replica_timeout() -> None:
    """Replica 0's late result duplicates e0's replica 1, and is dropped in favor of replica 2's
    replacement.
    """
    lost = make_coded_replica(0, "X", executor="e0", received_time=None)
    reported = make_coded_replica(1, "S=a", executor="e0")
    silent = make_coded_replica(2, "P", executor="e2", report_deadline=NOW - 1)
    task = make_task_from_codes(
        "", replicas=(lost, reported, silent), transition_time=NOW, max_total_replicas=9
    )
    late = Reported(number=0, executor=ExecutorName("e0"), registration=S1, end=make_result(b"a"))
    assert replica_codes(apply_events(task, late)) == "S N I"
