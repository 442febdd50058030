"""How long files are kept."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.lifecycle import transitioner
from accord.core.lifecycle.events import Assimilated, CancelRequested, Tick
from accord.core.lifecycle.expiry import TaskExpiry, find_expiry
from accord.core.lifecycle.state_machine import decide, replace
from accord.core.model.ids import UserName
from accord.core.model.policy import Policy
from accord.core.model.replica import Stage, Validity
from accord.core.model.result import Content
from accord.core.model.spec import CaseAccess, ProblemRef, Source
from accord.core.model.task import NEVER, Task, referenced_blobs
from tests.support.builders import (
    NOW,
    make_finished_replica,
    make_result,
    make_spec,
    make_step_result,
    make_task,
    make_task_from_codes,
    replicas,
)

MONTH = 30 * 86400.0
POLICY = Policy()
EAGER = Policy(delete_delay=0.0)
PROBLEM = ProblemRef(name="sum", access=CaseAccess(owner=UserName("ada")))
IN_COURSE = make_spec(problem=replace(PROBLEM, assignment="cs1/sum/1"))


def delete_states(task: Task) -> tuple[str, str]:
    """Return the first letters of the deletion states: of the inputs, and of each replica's outputs."""
    return str(task.file_delete_state)[0], "".join(r.file_delete_state[0] for r in task.replicas)


def states_after_delete(task: Task, policy: Policy = EAGER, now: float = NOW) -> tuple[str, str]:
    return delete_states(transitioner.mark_files_for_deletion(task, now, policy))


def finished_task(codes: str, **changes: Any) -> Task:
    fields: dict[str, Any] = {"canonical": 0, "assimilate_state": Stage.DONE}
    return make_task_from_codes(codes, **fields | changes)


@pytest.mark.parametrize("stage", [Stage.INIT, Stage.READY])
def test_t14_nothing_is_deleted_before_assimilation(stage: Stage) -> None:
    task = finished_task("SV SV", assimilate_state=stage)
    assert transitioner.mark_files_for_deletion(task, NOW, EAGER) is task


def test_t14_a_settled_task_keeps_only_its_inputs_and_canonical_outputs() -> None:
    assert states_after_delete(finished_task("SV SI SC SN SL E")) == ("i", "irrrrr")


def test_t14_a_submission_outside_a_course_keeps_its_outputs() -> None:
    assert states_after_delete(finished_task("SV", spec=make_spec(problem=PROBLEM))) == ("i", "i")


def test_t14_replicas_without_output_have_nothing_to_delete() -> None:
    assert states_after_delete(finished_task("SV G X D CS")) == ("i", "iiiii")


def test_q5_outputs_of_unreadable_and_lost_replicas_are_deleted_too() -> None:
    assert states_after_delete(finished_task("SV VE N")) == ("i", "irr")


@pytest.mark.parametrize("codes", ["SV SV S", "SV SV P"])
def test_t14_a_course_keeps_the_canonical_outputs_until_the_task_is_settled(codes: str) -> None:
    assert states_after_delete(finished_task(codes, spec=IN_COURSE)) == ("i", "iri")


def test_t14_a_failed_task_has_no_canonical_outputs_to_keep() -> None:
    assert states_after_delete(finished_task("E SN P", canonical=None, error_mask=2)) == (
        "i",
        "rri",
    )


def test_t14_the_delay_counts_from_the_last_result() -> None:
    late = tuple(replace(r, received_time=NOW + 50 * r.number) for r in replicas("SV SV"))
    task = finished_task("", replicas=late)
    assert transitioner.outputs_expire_at(task, POLICY) == NOW + 50 + MONTH
    assert states_after_delete(task, POLICY, NOW + 50 + MONTH - 1) == ("i", "ii")
    assert states_after_delete(task, POLICY, NOW + 50 + MONTH) == ("i", "ir")
    assert transitioner.next_file_deletion_time(task, NOW, POLICY) == NOW + 50 + MONTH


def test_task_that_never_ran_keeps_its_inputs() -> None:
    task = decide(make_task(), CancelRequested(), NOW, POLICY).task
    task = decide(task, Assimilated(), NOW, POLICY).task
    assert task.transition_time == NEVER
    assert decide(task, Tick(), NOW + 100 * MONTH, POLICY).task is task


def assimilated_task(**changes: Any) -> Task:
    """A task with two agreeing results, right after assimilation."""
    task = decide(make_task_from_codes("S=a S=a", **changes), Tick(), NOW, POLICY).task
    return decide(task, Assimilated(), NOW, POLICY).task


def test_non_canonical_outputs_are_deleted_at_assimilation() -> None:
    assert delete_states(assimilated_task()) == ("i", "id")


def test_inputs_and_the_accepted_result_never_expire() -> None:
    task = assimilated_task()
    assert task.transition_time == NEVER
    assert decide(task, Tick(), NOW + 100 * MONTH, POLICY).task is task


def test_a_task_that_an_earlier_release_has_scheduled_for_expiry_keeps_its_files() -> None:
    task = replace(assimilated_task(), transition_time=NOW + MONTH)
    after = decide(task, Tick(), NOW + MONTH, POLICY).task
    assert (delete_states(after), after.transition_time) == (("i", "id"), NEVER)


def test_a_course_drops_the_outputs_after_a_month_and_keeps_the_inputs() -> None:
    task = assimilated_task(spec=replace(IN_COURSE, redundancy=assimilated_task().spec.redundancy))
    assert task.transition_time == NOW + MONTH
    gone = decide(task, Tick(), NOW + MONTH, POLICY).task
    assert delete_states(gone) == ("i", "dd")
    assert gone.transition_time > NOW + 1e9
    assert decide(gone, Tick(), NOW + 2 * MONTH, POLICY).task is gone


def test_early_deletion_waits_for_running_replicas() -> None:
    task = decide(make_task_from_codes("S=a S=a P", target_replicas=3), Tick(), NOW, POLICY).task
    assert delete_states(decide(task, Assimilated(), NOW, POLICY).task) == ("i", "iii")


def blob(letter: str) -> Content:
    return Content(digest=letter * 64, size=9)  # type: ignore[arg-type]


def test_d1_deleted_files_no_longer_reference_their_blobs() -> None:
    kept = [
        make_finished_replica(n, result=make_result(execute=step_with_blob_output(c)))
        for n, c in enumerate("bc")
    ]
    spec = make_spec(source=Source(zip=blob("a")))
    task = make_task(spec=spec, replicas=tuple(kept))
    assert referenced_blobs(task) == {c * 64 for c in "abc"}
    other = replace(kept[1], file_delete_state=Stage.DONE)
    task = replace(task, replicas=(kept[0], other))
    assert referenced_blobs(task) == {c * 64 for c in "ab"}
    assert referenced_blobs(replace(task, file_delete_state=Stage.DONE)) == {"b" * 64}


def step_with_blob_output(letter: str) -> Any:
    return replace(make_step_result(), stdout=blob(letter))


def test_d1_files_marked_ready_become_deleted() -> None:
    task = transitioner.mark_files_for_deletion(finished_task("SV SV"), NOW, EAGER)
    assert delete_states(transitioner.complete_file_deletion(task, NOW, EAGER)) == ("i", "id")


def test_d2_task_is_purgeable_once_old_enough_and_no_longer_needed() -> None:
    task = finished_task("SV SV", done_time=NOW)
    for needed in (replace(task, assimilate_state=Stage.READY), replace(task, has_dependents=True)):
        assert not transitioner.is_purgeable(needed, NOW + 1e9, 10.0)
    assert not transitioner.is_purgeable(task, NOW + 9, 10.0)
    assert transitioner.is_purgeable(task, NOW + 10, 10.0)
    assert not transitioner.is_purgeable(replace(task, done_time=None), NOW + 10, 10.0)


def task_with_large_output(**changes: Any) -> Task:
    replica = make_finished_replica(0, result=make_result(execute=step_with_blob_output("b")))
    replica = replace(replica, validity=Validity.VALID, received_time=NOW)
    return finished_task("", replicas=(replica,), done_time=NOW, **changes)


@pytest.mark.parametrize(
    ("changes", "purge_after", "must_keep", "expected"),
    [
        ({}, 0, False, TaskExpiry()),
        ({"spec": make_spec(ttl=60)}, 0, False, TaskExpiry(task_at=NOW + 60)),
        ({"spec": make_spec(ttl=60)}, 10, False, TaskExpiry(task_at=NOW + 10)),
        ({"batch": "B"}, 10, False, TaskExpiry()),
        ({"spec": IN_COURSE}, 10, True, TaskExpiry(outputs_at=NOW + MONTH)),
        ({"spec": IN_COURSE}, 10, False, TaskExpiry(task_at=NOW + 10)),
        ({"canonical": None, "error_mask": 4}, 0, False, TaskExpiry(outputs_at=NOW + MONTH)),
    ],
)
def test_a_task_shows_the_earliest_date_that_applies_to_it(
    changes: dict[str, Any], purge_after: float, must_keep: bool, expected: TaskExpiry
) -> None:
    task = task_with_large_output(**changes)
    assert find_expiry(task, None, Policy(purge_after=purge_after), must_keep=must_keep) == expected


def test_small_outputs_in_a_course_have_no_date() -> None:
    task = finished_task("SV", spec=IN_COURSE, done_time=NOW)
    assert find_expiry(task, None, POLICY, must_keep=True) == TaskExpiry()
