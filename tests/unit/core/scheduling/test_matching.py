"""Which replica may go to which executor."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.model.ids import ExecutorName
from accord.core.model.limits import MIB, Limits
from accord.core.model.replica import ComparisonRun, Outcome, Replica
from accord.core.model.result import EMPTY_CONTENT
from accord.core.model.spec import CasePackRef, Requirements
from accord.core.scheduling.executor import ContainerFeature, ExecutorState, Isolation
from accord.core.scheduling.matching import (
    AVOIDANCE_TIMEOUT_SECONDS,
    RequirementClass,
    accepts_work,
    comparison_class,
    duplicates_source,
    is_excluded,
    may_run_comparison,
    next_sendable_class,
    pending_since,
    platform_mismatch,
    requirement_class,
    satisfies,
    should_avoid,
    unmet_requirement,
)
from tests.support.builders import (
    NOW,
    make_compile_step,
    make_executor,
    make_problem,
    make_replica,
    make_result,
    make_sent_replica,
    make_spec,
    make_step,
    make_task,
)
from tests.support.builders import make_finished_replica as over_on_e1

WEAKEST = "bwrap+poll"
E1, E2, E3 = ExecutorName("e1"), ExecutorName("e2"), ExecutorName("e3")


def over(number: int, outcome: Outcome, executor: ExecutorName = E1) -> Replica:
    return over_on_e1(number, outcome, executor=executor)


def test_after_a_fault_another_executor_that_is_online_is_tried_first() -> None:
    task = make_task(replicas=(over(0, Outcome.CLIENT_ERROR), make_replica(1)))
    assert should_avoid(task, E1, [E2], NOW)
    assert not should_avoid(task, E2, [E1], NOW)


def test_same_executor_is_reused_if_there_is_no_other() -> None:
    task = make_task(replicas=(over(0, Outcome.CLIENT_ERROR), make_replica(1)))
    assert not should_avoid(task, E1, [], NOW)
    assert not should_avoid(task, E1, [E1], NOW)


def test_some_executor_is_eligible_even_if_all_have_failed() -> None:
    """Otherwise two executors would defer to each other forever."""
    faults = (over(0, Outcome.CLIENT_ERROR), over(1, Outcome.NO_REPLY, E2))
    even = make_task(replicas=(*faults, make_replica(2)))
    assert not should_avoid(even, E1, [E2], NOW)
    assert not should_avoid(even, E2, [E1], NOW)
    odd = make_task(replicas=(*faults, over(2, Outcome.CLIENT_ERROR, E2), make_replica(3)))
    assert not should_avoid(odd, E1, [E2], NOW)
    assert should_avoid(odd, E2, [E1], NOW)


def test_waiting_for_a_better_executor_times_out() -> None:
    task = make_task(replicas=(over(0, Outcome.CLIENT_ERROR), make_replica(1)))
    assert should_avoid(task, E1, [E2], NOW + AVOIDANCE_TIMEOUT_SECONDS - 1)
    assert not should_avoid(task, E1, [E2], NOW + AVOIDANCE_TIMEOUT_SECONDS)


def test_executor_that_repeatedly_hands_back_is_avoided_until_timeout():
    def returned(times):
        return make_task(
            replicas=(make_replica(5, handbacks=times, handed_back_by=E1, ready_time=NOW),)
        )

    assert not should_avoid(returned(2), E1, [E2], NOW)
    assert should_avoid(returned(3), E1, [E2], NOW + AVOIDANCE_TIMEOUT_SECONDS - 1)
    assert not should_avoid(returned(3), E1, [E2], NOW + AVOIDANCE_TIMEOUT_SECONDS)
    assert not should_avoid(returned(3), E1, [], NOW)
    assert not should_avoid(returned(3), E2, [E1], NOW)


@pytest.mark.parametrize("outcome", [Outcome.DIDNT_NEED, Outcome.COULDNT_SEND])
def test_replica_that_never_ran_is_not_held_against_an_executor(outcome: Outcome) -> None:
    assert not should_avoid(make_task(replicas=(over(0, outcome), make_replica(1))), E1, [E2], NOW)


@pytest.mark.parametrize("existing", [make_sent_replica(0), over(0, Outcome.SUCCESS)])
@pytest.mark.parametrize(("distinct", "avoided"), [("executor", True), ("none", False)])
def test_distinct_replicas_never_share_an_executor(
    existing: Replica, distinct: str, avoided: bool
) -> None:
    task = make_task(replicas=(existing, make_replica(1)), distinct=distinct)
    assert should_avoid(task, E1, [], NOW) is avoided
    assert not should_avoid(task, E2, [E1], NOW)


# -- owners and platforms --------------------------------------------------------------------


@pytest.mark.parametrize(
    ("distinct", "executor", "owner", "is_occupied"),
    [
        ("owner", "e2", "ann", True),
        ("owner", "e2", "bob", False),
        ("owner", "e1", "bob", True),
        ("owner", "e2", "", False),
        ("executor", "e2", "ann", False),
        ("none", "e1", "ann", False),
    ],
)
def test_distinct_owner_allows_one_replica_per_owner(
    distinct: str, executor: str, owner: str, is_occupied: bool
) -> None:
    """An executor without an owner conflicts only with itself."""
    task = make_task(
        replicas=(make_sent_replica(0, owner="ann"), make_replica(1)), distinct=distinct
    )
    assert is_excluded(task, ExecutorName(executor), owner) is is_occupied
    assert should_avoid(task, ExecutorName(executor), [], NOW, owner) is is_occupied


def test_ownerless_executors_do_not_share_an_owner() -> None:
    task = make_task(replicas=(make_sent_replica(0), make_replica(1)), distinct="owner")
    assert not is_excluded(task, E2, "")


@pytest.mark.parametrize("outcome", [Outcome.CLIENT_ERROR, Outcome.NO_REPLY, Outcome.DIDNT_NEED])
def test_replica_without_a_result_does_not_occupy_its_executor(outcome: Outcome) -> None:
    assert not is_excluded(make_task(replicas=(over(0, outcome), make_replica(1))), E1)


def test_second_result_from_the_same_executor_is_a_duplicate() -> None:
    task = make_task(
        replicas=(over(0, Outcome.SUCCESS), make_sent_replica(1), make_sent_replica(2, executor=E2))
    )
    assert duplicates_source(task, task.replicas[1])
    assert not duplicates_source(task, task.replicas[2])
    assert not duplicates_source(task, task.replicas[0])


def test_producer_of_a_result_may_not_run_the_comparison() -> None:
    mine = over_on_e1(0, Outcome.SUCCESS, owner="ann")
    by_owner = make_task(replicas=(mine,), distinct="owner")
    assert not may_run_comparison(by_owner, E2, "ann")
    assert may_run_comparison(by_owner, E2, "bob")
    by_executor = make_task(replicas=(mine,))
    assert not may_run_comparison(by_executor, E1, "")
    assert may_run_comparison(by_executor, E2, "ann")
    assert may_run_comparison(make_task(replicas=(mine,), distinct="none"), E1, "ann")
    lost = make_task(replicas=(over(0, Outcome.NO_REPLY),))
    assert may_run_comparison(lost, E1)


LINUX, WINDOWS = "Debian GNU/Linux 12, Linux 6.1, x86_64", "Windows"
INTEL, AMD = "Intel(R) Xeon(R) CPU", "AMD EPYC 7B13"


@pytest.mark.parametrize(
    ("homogeneous", "committed", "os", "cpu", "reason"),
    [
        ("none", "", LINUX, "", ""),
        ("os", "", LINUX, "?", ""),
        ("os", "debian gnu/linux 12", LINUX, "?", ""),
        ("os", "debian gnu/linux 12", WINDOWS, INTEL, "committed to debian"),
        ("os", "", "", INTEL, "not known"),
        ("os+cpu", "", LINUX, "?", "not known"),
        ("os+cpu", "debian gnu/linux 12/intel", LINUX, INTEL, ""),
        ("os+cpu", "debian gnu/linux 12/intel", LINUX, AMD, "committed to debian"),
    ],
)
def test_s1_a_homogeneous_task_runs_on_one_kind_of_platform(
    homogeneous: str, committed: str, os: str, cpu: str, reason: str
) -> None:
    task = make_task(homogeneous=homogeneous, hr_class=committed)
    mismatch = platform_mismatch(task, os, cpu)
    assert reason in mismatch
    assert bool(mismatch) is bool(reason)


def test_a_committed_task_waits_in_the_class_of_its_platform() -> None:
    committed = requirement_class(make_task(homogeneous="os", hr_class="debian gnu/linux 12"))
    assert satisfies(make_executor(os=LINUX, cpu=AMD), committed, WEAKEST)
    assert unmet_requirement(make_executor(os=WINDOWS), committed, WEAKEST) == [
        "platform debian gnu/linux 12"
    ]
    finer = requirement_class(make_task(homogeneous="os+cpu", hr_class="debian gnu/linux 12/amd"))
    assert satisfies(make_executor(os=LINUX, cpu=AMD), finer, WEAKEST)
    assert not satisfies(make_executor(os=LINUX, cpu=INTEL), finer, WEAKEST)


def test_a_homogeneous_task_waits_for_an_executor_whose_platform_is_known() -> None:
    needs = requirement_class(make_task(homogeneous="os+cpu"))
    assert satisfies(make_executor(os=LINUX, cpu=AMD), needs, WEAKEST)
    assert unmet_requirement(make_executor(os=LINUX, cpu=""), needs, WEAKEST) == [
        "a known operating system and CPU family"
    ]


@pytest.mark.parametrize(
    ("distinct", "name", "owner", "may"),
    [
        ("executor", "e1", "", False),
        ("executor", "e2", "lab", True),
        ("owner", "e1", "", False),
        ("owner", "e2", "lab", False),
        ("owner", "e2", "", True),
        ("none", "e1", "lab", True),
    ],
)
@pytest.mark.parametrize("of", [requirement_class, comparison_class])
def test_requirement_class_excludes_executors_that_already_ran_the_task(
    of: Any, distinct: str, name: str, owner: str, may: bool
) -> None:
    finished = over_on_e1(0, Outcome.SUCCESS, executor=E1, owner="lab", result=make_result())
    task = make_task(replicas=(finished, make_replica(1)), distinct=distinct)
    assert satisfies(make_executor(name, owner=owner), of(task), WEAKEST) is may


def test_running_replica_excludes_its_executor_from_replicas_but_not_comparisons() -> None:
    task = make_task(
        replicas=(make_sent_replica(0, executor=E1), over(1, Outcome.NO_REPLY, E2), make_replica(2))
    )
    assert requirement_class(task).executors == (E1,)
    assert comparison_class(task).executors == ()


def test_comparison_run_is_scheduled_before_a_replica() -> None:
    waiting = make_task(replicas=(over(0, Outcome.SUCCESS), make_replica(1)))
    assert next_sendable_class(waiting) == requirement_class(waiting)
    comparing = msgspec.structs.replace(
        waiting, comparison=ComparisonRun(candidates=(0,), ready_time=NOW)
    )
    assert next_sendable_class(comparing) == comparison_class(comparing)
    held = msgspec.structs.replace(
        comparing, comparison=ComparisonRun(candidates=(0,), not_before=NOW + 1)
    )
    assert next_sendable_class(held) == requirement_class(held)
    assert next_sendable_class(make_task(replicas=(make_replica(0, not_before=NOW + 5),))) is None


def test_wait_time_starts_at_the_last_task_activity() -> None:
    late = over_on_e1(0, Outcome.SUCCESS, sent_time=NOW + 5, over_time=NOW + 9)
    assert pending_since(make_task(replicas=(make_replica(0),))) == NOW
    assert pending_since(make_task(replicas=(late, make_replica(1)))) == NOW + 9
    assert (
        pending_since(make_task(replicas=(late, make_replica(1, ready_time=NOW + 4000))))
        == NOW + 4000
    )
    comparing = make_task(
        replicas=(late,), comparison=ComparisonRun(candidates=(0,), ready_time=NOW + 7)
    )
    assert pending_since(comparing) == NOW + 7


def class_for_spec(**spec: Any) -> RequirementClass:
    return requirement_class(make_task(spec=make_spec(**spec)))


def test_memory_is_rounded_up_to_keep_classes_few() -> None:
    limits = [Limits(memory=m * MIB) for m in (4, 100, 512)]
    keys = {class_for_spec(execute=make_step(limits=limit)).key for limit in limits}
    assert len(keys) == 1
    assert class_for_spec(execute=make_step(limits=Limits(memory=513 * MIB))).memory == 1024 * MIB


def test_class_memory_covers_the_larger_step() -> None:
    assert class_for_spec(compile=make_compile_step()).memory == 2048 * MIB
    assert class_for_spec(requires=Requirements(memory=3000 * MIB)).memory == 4096 * MIB


@pytest.mark.parametrize(
    ("spec", "needed"),
    [
        ({}, 512 * MIB * 2 // 3),
        ({"compile": make_compile_step()}, 512 * MIB),
        ({"execute": make_step(limits=Limits(memory=3072 * MIB))}, 3072 * MIB),
    ],
)
def test_only_default_limits_may_exceed_an_executors_offer(
    spec: dict[str, Any], needed: int
) -> None:
    needs = class_for_spec(**spec)
    assert not unmet_requirement(make_executor(memory=needed), needs, "none")
    too_small = make_executor(memory=needed - 1)
    assert unmet_requirement(too_small, needs, "none") == [f"{needed // MIB} MiB of memory"]


def test_class_key_round_trips() -> None:
    class_ = class_for_spec(language="cpp", requires=Requirements(tags=("b", "a", "a"), cpus=2))
    assert RequirementClass.parse(class_.key) == class_
    assert class_.tags == ("a", "b")


@pytest.mark.parametrize(
    ("spec", "missing"),
    [
        ({"language": "go"}, ["language go"]),
        ({"requires": Requirements(tags=("gpu",))}, ["tag gpu"]),
        ({"requires": Requirements(cpus=9)}, ["9 cores"]),
        ({"requires": Requirements(memory=8192 * MIB)}, ["8192 MiB of memory"]),
        ({"language": "cpp"}, []),
        ({"language": "python", "requires": Requirements(language_version="3.11")}, []),
        (
            {"language": "python", "requires": Requirements(language_version="3.12")},
            ["language python 3.12"],
        ),
        ({"language": "go", "requires": Requirements(language_version="1.22")}, ["language go"]),
    ],
)
def test_unmet_requirements_are_described(spec: dict[str, Any], missing: list[str]) -> None:
    assert unmet_requirement(make_executor(), class_for_spec(**spec), WEAKEST) == missing
    assert satisfies(make_executor(), class_for_spec(**spec), WEAKEST) is (not missing)


def test_network_task_needs_an_executor_with_network() -> None:
    assert unmet_requirement(
        make_executor(network=False), class_for_spec(network=True), WEAKEST
    ) == ["network"]
    assert satisfies(make_executor(network=True), class_for_spec(network=True), WEAKEST)
    assert satisfies(make_executor(network=True), class_for_spec(), WEAKEST)
    assert class_for_spec(network=True).key != class_for_spec().key


@pytest.mark.parametrize(
    ("offered", "spec", "unmet"),
    [
        ([ContainerFeature.ROOT, ContainerFeature.USERS], {}, []),
        ([ContainerFeature.ROOT], {}, ["a range of uids"]),
        ([ContainerFeature.ROOT], {"requires": Requirements(allow_single_user=True)}, []),
        ([], {"requires": Requirements(allow_single_user=True)}, ["containers"]),
        ([ContainerFeature.USERS], {"network": True}, ["allowed hosts"]),
    ],
)
def test_an_autograder_needs_a_range_of_uids_unless_its_teacher_opts_out(
    offered: list[str], spec: dict[str, Any], unmet: list[str]
) -> None:
    pack = CasePackRef(content=EMPTY_CONTENT, case_count=1, points=1)
    problem = make_problem(autograder_metadata=EMPTY_CONTENT)
    needs = class_for_spec(case_pack=pack, problem=problem, **spec)
    executor = make_executor(network=True, container_features=tuple(offered))
    assert unmet_requirement(executor, needs, WEAKEST) == unmet


def test_volunteer_executor_gets_only_public_tasks() -> None:
    lacking = ["permission for tasks that are not public"]
    assert unmet_requirement(make_executor(public=True), class_for_spec(), WEAKEST) == lacking
    assert satisfies(make_executor(public=True), class_for_spec(public=True), WEAKEST)
    assert satisfies(make_executor(), class_for_spec(public=True), WEAKEST)


@pytest.mark.parametrize(
    ("level", "required", "enough"),
    [
        ("bwrap+cgv1", "bwrap+cgv1", True),
        ("bwrap+poll", "bwrap+cgv1", False),
        ("bwrap+poll", "", True),
        ("none", "", False),
        ("none", "none", False),  # a task cannot ask for less than the server
    ],
)
def test_weaker_isolation_than_required_does_not_match(
    level: str, required: str, enough: bool
) -> None:
    executor = make_executor(isolation=Isolation(level=level))
    assert (
        satisfies(executor, class_for_spec(requires=Requirements(isolation=required)), WEAKEST)
        is enough
    )


@pytest.mark.parametrize("state", list(ExecutorState))
def test_only_an_executor_that_is_online_is_sent_work(state: ExecutorState) -> None:
    assert accepts_work(make_executor(state=state)) is (state is ExecutorState.ONLINE)


def test_barred_executor_is_excluded_even_without_anti_affinity() -> None:
    task = make_task(distinct="none", excluded_executors=(E1,))
    assert requirement_class(task).executors == (E1,)
    assert is_excluded(task, E1)
    assert not is_excluded(task, E2)
