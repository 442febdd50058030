"""One volunteer, with any number of machines, decides nothing and has no effect on private work."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.core.grading.cases import encode_case_results, spill_case_results
from accord.core.lifecycle.batch import BatchSource, NewBatch
from accord.core.lifecycle.status import Status, dependency_outcome_of, result_of
from accord.core.model.ids import UserName
from accord.core.model.result import (
    EMPTY_CONTENT,
    CaseResult,
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
    inline_content,
)
from accord.core.model.spec import FilesComparator, NumbersComparator, Redundancy
from accord.core.model.task import Task
from accord.core.model.volunteers import MAX_FAILURES_PER_VOLUNTEER, confirmed_part
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, make_result, make_task_request
from tests.support.site import open_site


class World(JudicatorHarness):
    def volunteer(self, name: str, **info: Any) -> FakeExecutor:
        return self.machine(name, owner=name.partition("-")[0], public=True, **info)

    def add_public(self, **changes: Any) -> Task:
        return self.add(**public_fields(**changes))


def public_fields(**changes: Any) -> dict[str, Any]:
    defaults: dict[str, Any] = {
        "min_quorum": 2,
        "target_replicas": 2,
        "distinct": "owner",
        "adaptive": True,
    }
    return {"public": True, "redundancy": Redundancy(**defaults | changes)}


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path)


def produce(pickle: bytes, stdout: bytes = b"42", stderr: bytes = b"", cpu: float = 0.0) -> Result:
    streams = {"stdout": inline_content(stdout), "stderr": inline_content(stderr)}
    step = StepResult(exit_code=0, cpu_time=cpu, wall_time=1.0, **streams)  # type: ignore[arg-type]  # both are Content
    files = {"same": inline_content(b"same"), "pickle": inline_content(pickle)}
    return make_result(execute=step, output_files=files)


@pytest.mark.parametrize(
    ("comparator", "stdout"),
    [(NumbersComparator(), b"42"), (FilesComparator(paths=("same",)), b"evil")],
)
def test_public_task_yields_only_what_two_owners_produced(
    world: World, comparator: Any, stdout: bytes
) -> None:
    judicator, eve, ada = world.judicator, world.volunteer("eve"), world.volunteer("ada")
    batch = judicator.create_batch(NewBatch(user=UserName("alice"), source=BatchSource.STREAM))
    judicator.extend_batch(
        batch.id, 0, [make_task_request(**public_fields(comparator=comparator))], True
    )

    (assigned,) = eve.take()
    task_id = assigned.task.id
    eve.finish(assigned, end=produce(b"evil", stdout, b"evil"))
    assert judicator.follow(task_id, "", 0).chunks == ()
    ada.finish(*ada.take(), end=produce(b"good"))

    view = judicator.get(task_id)
    result = result_of(view.task)
    assert (view.status, view.task.canonical) == (Status.SUCCESS, assigned.number)
    assert result
    assert (list(result.output_files), result.dropped_output_files) == (["same"], ("pickle",))

    assert all(
        c.inline != b"evil" for r in view.task.replicas if r.result for c in r.result.contents()
    )
    assert all(chunk.data != b"evil" for chunk in judicator.follow(task_id, "", 0).chunks)
    assert list(json.loads(judicator.results(batch.id, "", 1).lines[0])["files"]) == ["same"]
    assert list(dependency_outcome_of(world.store.get([task_id])[task_id]).files) == ["same"]


def test_spilled_cases_and_dropped_names_need_confirmation(world: World) -> None:
    task_id = world.add_public().id
    for name in ("eve", "ada"):
        volunteer = world.volunteer(name)
        volunteer.finish(*volunteer.take(), end=produce(b"good"))
    task = world.store.get([task_id])[task_id]
    replicas = []
    for number, replica in enumerate(task.replicas):
        cases = [CaseResult(verdict=Verdict.OK, peak_memory=number)]
        end = spill_case_results(produce(b""), cases, inline_content(encode_case_results(cases)))
        end = msgspec.structs.replace(end, dropped_output_files=("large", f"invented-{number}"))
        replicas.append(msgspec.structs.replace(replica, result=end))
    task = msgspec.structs.replace(task, replicas=tuple(replicas))
    result = confirmed_part(task, replicas[0]).result
    assert result
    assert result.spilled_cases
    assert (result.spilled_cases.file, result.dropped_output_files) == (EMPTY_CONTENT, ("large",))


def test_own_machine_provides_the_result_and_the_credit(world: World) -> None:
    task = world.add_public(comparator=NumbersComparator())
    eve, own = world.volunteer("eve", benchmark=1000.0, cores=128), world.machine()
    assigned = (*eve.take(), *own.take())
    world.clock.advance(1)
    eve.finish(assigned[0], end=produce(b"evil", cpu=1e6))
    own.finish(assigned[1], end=produce(b"good", cpu=0.02))
    task = world.judicator.get(task.id).task
    result = result_of(task)
    assert result
    assert result.output_files["pickle"].inline == b"good"
    assert [r.credit for r in task.replicas] == [0.02, 0.02]
    assert world.executor().reputations[0].confirmed_results == 0


def test_one_volunteer_cannot_raise_the_credit(world: World) -> None:
    task = world.add_public()
    for name, benchmark, cpu in (("eve", 1000.0, 1e6), ("ada", 1.0, 0.02)):
        machine = world.volunteer(name, benchmark=benchmark)
        assigned = machine.take()
        world.clock.advance(1)
        machine.finish(*assigned, end=produce(b"", cpu=cpu))
    assert [r.credit for r in world.judicator.get(task.id).task.replicas] == [0.02, 0.02]


@pytest.mark.parametrize(
    "report",
    [
        {"end": Failure(error_class=ErrorClass.BAD_INPUT, message="Visit evil.example")},
        {"end": Failure(error_class=ErrorClass.INTERNAL_FAIL, message="Visit evil.example")},
        {"killed": True, "started": True},
    ],
)
def test_machines_of_one_owner_cannot_fail_a_task(world: World, report: dict[str, Any]) -> None:
    task = world.add_public(max_error_replicas=1, max_success_replicas=2, max_total_replicas=2)
    for number in range(MAX_FAILURES_PER_VOLUNTEER):
        machine = world.volunteer(f"eve-{number}")
        machine.finish(*machine.take(), **report)
        world.pass_time(6)
        assert "evil" not in world.judicator.explain(task.id) + repr(world.judicator.get(task.id))
    assert world.volunteer("eve-last").poll(vacant=1).assign == ()
    for name in ("ada", "bob"):
        machine = world.volunteer(name)
        machine.finish(*machine.take())
    assert world.status(task) is Status.SUCCESS


def test_repeated_request_returns_nothing_unconfirmed(world: World) -> None:
    request = make_task_request(key="k", **public_fields())
    world.judicator.add([request])
    eve = world.volunteer("eve")
    eve.finish(*eve.take(), end=Failure(error_class=ErrorClass.BAD_INPUT, message="evil.example"))
    assert "evil" not in repr(world.judicator.add([request]))


def test_two_owners_can_fail_a_task(world: World) -> None:
    task = world.add_public()
    for machine in (world.volunteer("ada"), world.volunteer("bob")):
        failure = Failure(error_class=ErrorClass.BAD_INPUT, message="Not a zip file")
        machine.finish(*machine.take(), end=failure)
    assert world.status(task) is Status.FAILED
    assert "Not a zip file" in world.judicator.explain(task.id)


def test_volunteer_cannot_commit_a_task_to_an_invented_platform(world: World) -> None:
    world.add_public(homogeneous="os")
    world.volunteer("eve-2", os="invented")
    assert world.volunteer("eve-1", os="invented").poll(vacant=1).assign == ()
    world.volunteer("bob", os="linux")
    world.volunteer("ada", os="linux").take()


def test_volunteers_cannot_harm_the_reputation_of_an_own_machine(world: World) -> None:
    task = world.add_public()
    for machine in (world.volunteer("eve"), world.machine(), world.volunteer("mal")):
        machine.finish(*machine.take(), end=make_result(b"lie" if machine.info.public else b"true"))
    assert world.status(task) is Status.SUCCESS
    assert world.executor().reputations[0].invalid_results == 0


def test_tasks_held_by_a_volunteer_do_not_reduce_their_users_share(world: World) -> None:
    for user in ("alice", "bob") * 4:
        world.add(user=user)
    for _ in range(20):
        world.add_public()
    world.volunteer("eve", slots=20, memory=1 << 40).take(20)
    users = [assigned.task.user for assigned in world.machine(slots=4).take(4)]
    assert sorted(users) == ["alice", "alice", "bob", "bob"]


def test_volunteers_description_of_itself_reaches_no_list_of_languages(tmp_path: Path) -> None:
    with open_site(tmp_path, compat_apis=("piston", "judge0")) as site:
        FakeExecutor(site.judicator, languages={"python": "3.11.2", "unknown": "1"}).hello()
        paths = ("/api/v2/runtimes", "/languages", "/api/v1/languages")
        before = [site.get(path) for path in paths]
        languages = {"python": "6.6.6", "c": "6.6.6", "invented": "1"}
        FakeExecutor(site.judicator, "eve", owner="eve", public=True, languages=languages).hello()
        assert [response.status_code for response in before] == [200] * 3
        assert [site.get(path).json for path in paths] == [response.json for response in before]
