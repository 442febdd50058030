"""Tasks that wait for others: told by the judicator, whoever leads, and whatever is lost on the way."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from accord.core.lifecycle.batch import BatchSource
from accord.core.lifecycle.status import Reason, Status, reason_of
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import UserName
from accord.core.model.result import Verdict, content
from accord.core.model.spec import Dependency, Source
from accord.core.model.task import Task
from accord.judicator.state import dependencies
from accord.judicator.state.task_updater import task_bytes
from accord.rpc.frames import FRAME
from tests.support.judicator_parts import NOBODY, Machine, a_new, a_result, names
from tests.support.judicator_world import World
from tests.support.suites.batch_suite import a_batch, a_sweep

BAD = a_result(verdict=Verdict.RUNTIME_ERROR)


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path)


@pytest.fixture
def machine(world: World) -> Machine:
    return world.machine(slots=100)


def after(*others: Any, **how: str) -> dict[str, Any]:
    """The field of a task that waits for these."""
    return {"after": tuple(Dependency(id=one.id, **how) for one in others)}


def run(world: World, machine: Machine, **end: Any) -> list[str]:
    """Run what can be run now; the names of the tasks."""
    world.work()
    given = machine.poll(vacant=100).assign
    machine.finish(*given, **end)
    world.work()
    return sorted(names([one.task for one in given]))


def reason(world: World, task: Task) -> Reason | None:
    return reason_of(world.judicator.get(task.id).task)


def test_a_task_begins_when_all_that_it_waits_for_have_succeeded(
    world: World, machine: Machine
) -> None:
    first, second = world.add(name="1"), world.add(name="2")
    last = world.add(name="3", **after(first, second))
    given = machine.poll(vacant=100).assign
    assert names([one.task for one in given]) == ["1", "2"]
    machine.finish(given[0])
    world.work()
    assert machine.poll(vacant=100).assign == ()
    assert "Waiting for task" in world.judicator.explain(last.id)
    assert f"{second.id} (running)" in world.judicator.explain(last.id)
    machine.finish(given[1])
    assert run(world, machine) == ["3"]
    assert world.status(last) is Status.SUCCESS


def test_a_task_whose_dependency_failed_fails_and_says_by_which(
    world: World, machine: Machine
) -> None:
    first = world.add(name="1")
    second = world.add(name="2", **after(first))
    third = world.add(name="3", **after(second))
    anyway = world.add(name="4", **after(first, on="end"))
    assert run(world, machine, end=BAD) == ["1"]
    assert run(world, machine) == ["4"]
    assert [world.status(task) for task in (second, third)] == [Status.FAILED] * 2
    assert reason(world, second) is reason(world, third) is Reason.DEPENDENCY_FAILED
    assert f"{first.id} ended as run failed" in world.judicator.explain(second.id)
    assert world.status(anyway) is Status.SUCCESS


def test_the_files_that_a_dependency_kept_are_files_of_the_next(
    world: World, machine: Machine
) -> None:
    first = world.add(name="1")
    kept = {"model.bin": content(b"m"), "own.txt": content(b"theirs"), "a\nb": content(b"")}
    world.add(name="2", source=Source(files={"own.txt": content(b"ours")}), **after(first))
    world.add(name="3", **after(first, folder="in"))
    assert run(world, machine, end=a_result(kept=kept)) == ["1"]
    given = {one.task.name: one.task.spec for one in machine.poll(vacant=100).assign}
    found = {name: dict(spec.source.files) for name, spec in given.items() if spec.source}
    assert found == {
        "2": {"model.bin": content(b"m"), "own.txt": content(b"ours")},
        "3": {"in/model.bin": content(b"m"), "in/own.txt": content(b"theirs")},
    }


def test_long_files_become_blobs_that_are_kept_for_the_next(world: World, machine: Machine) -> None:
    first = world.add(name="1")
    next_ = world.add(name="2", **after(first, world.add(name="other")))
    (given, _) = machine.poll(vacant=100).assign
    kept = {"a": content(b"a" * 5000), "b": content(b"b" * 5000)}
    machine.finish(given, end=a_result(kept=kept))
    world.work()
    world.judicator.purge(first.id)
    world.pass_time(86400 // 4000, machine)
    (end,) = world.store.get([next_.id])[next_.id].ended
    assert [found.inline for found in end.files.values()] == [None, None]
    assert {found.digest for found in end.files.values()} <= set(world.store.blob_digests())


def test_a_task_waits_for_a_batch_and_a_batch_for_a_task(world: World, machine: Machine) -> None:
    first = world.add(name="first")
    sweep = a_sweep(3, template=a_new(name="{n}", **after(first)))
    batch = world.judicator.create_batch(sweep)
    last = world.add(name="last", **after(batch))
    world.work()
    assert "0 of 3 tasks are done" in world.judicator.explain(last.id)
    assert run(world, machine) == ["first"]
    assert run(world, machine) == ["0", "1", "2"]
    assert run(world, machine) == ["last"]
    assert not world.store.batches([batch.id])[batch.id][0].awaited


def test_what_has_ended_already_is_not_waited_for(world: World, machine: Machine) -> None:
    first = world.add(name="1")
    run(world, machine)
    world.add(name="2", **after(first))
    assert run(world, machine) == ["2"]


def test_the_order_outlives_the_judicator(world: World, machine: Machine) -> None:
    first = world.add(name="1")
    world.add(name="2", **after(first))
    machine.finish(*machine.poll(vacant=100).assign)  # nobody was told when it died
    world.new_judicator()
    assert run(world, world.machine(registration="s2")) == ["2"]


def test_a_dependency_that_ends_while_the_task_is_being_stored_is_noticed(
    world: World, machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = world.add(name="1")
    add = world.store.add

    def slowly(tasks: Any) -> Any:
        monkeypatch.undo()
        assert run(world, machine) == ["1"]
        return add(tasks)

    monkeypatch.setattr(world.store, "add", slowly)
    world.add(name="2", **after(first))
    world.work()
    assert machine.poll(vacant=1).assign == ()
    world.pass_time(3, machine)
    assert run(world, machine) == ["2"]


def test_a_waiting_task_can_be_cancelled_and_its_own_followers_learn_of_it(
    world: World, machine: Machine
) -> None:
    first = world.add(name="1")
    second = world.add(name="2", **after(first))
    third = world.add(name="3", **after(second))
    assert world.judicator.cancel(second.id).status is Status.CANCELLED
    world.work()
    assert reason(world, third) is Reason.DEPENDENCY_FAILED
    assert run(world, machine) == ["1"]


def test_only_what_is_there_and_has_an_end_can_be_waited_for(world: World) -> None:
    bobs = world.judicator.add([a_new(user=UserName("bob"))])[0]
    for id_ in (NOBODY, bobs.id):
        with pytest.raises(NotFound, match="You have no task or batch"):
            world.add(after=(Dependency(id=id_),))
    assert not world.store.get([bobs.id])[bobs.id].awaited
    batch = world.judicator.create_batch(a_batch(BatchSource.LIST))
    with pytest.raises(Invalid, match="Close it first"):  # a task of it could wait for itself
        world.judicator.extend_batch(batch.id, 0, [a_new(**after(batch))], True)
    world.judicator.extend_batch(batch.id, 0, [a_new(), a_new()], True)
    world.judicator.cancel(first := world.store.batch_tasks(batch.id)[0].id)
    with pytest.raises(Invalid, match="its own batch"):
        world.judicator.replace_tasks(batch.id, [a_new(retry_of=first, **after(batch))])


def test_who_is_tried_again_waits_for_the_latest_attempt(world: World, machine: Machine) -> None:
    first = world.add(name="1")
    second = world.add(name="2", **after(first))
    assert run(world, machine, end=BAD) == ["1"]
    world.judicator.retry_task(first.id)
    again = world.judicator.retry_task(second.id)
    assert world.status(again) is Status.PENDING
    assert run(world, machine) == ["1"]
    assert run(world, machine) == ["2"]


def test_a_purged_task_tells_its_end_first(world: World, machine: Machine) -> None:
    first = world.add(name="1")
    world.add(name="2", **after(first))
    machine.finish(*machine.poll(vacant=100).assign)
    world.judicator.purge(first.id)
    assert run(world, machine) == ["2"]


def test_all_learn_of_an_end_however_many_they_are(
    world: World, machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dependencies, "PORTION", 7)
    first = world.add(name="first")
    for number in range(20):
        world.add(name=str(number), **after(first))
    assert run(world, machine) == ["first"]
    assert len(run(world, machine)) == 20


def test_a_task_that_is_not_kept_tells_its_end_first(world: World, machine: Machine) -> None:
    first = world.add(name="1", keep=0.0)
    world.add(name="2", **after(first))
    assert run(world, machine, end=a_result(kept={"a": content(b"a")})) == ["1"]
    assert world.store.get([first.id]) == {}
    (given,) = machine.poll(vacant=1).assign
    assert given.task.spec.source
    assert "a" in given.task.spec.source.files


def test_nobody_waits_for_the_thousands_that_wait_for_a_task_of_another(
    world: World, machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dependencies, "PORTION", 2)
    anns = [world.add(name="a") for _ in range(3)]
    others = [world.add(name="of ann", **after(*anns, on="end")).id for _ in range(5)]
    bobs = world.judicator.add([a_new(user=UserName("bob"))])[0]
    next_ = world.judicator.add([a_new(user=UserName("bob"), **after(bobs))])[0]
    machine.finish(*machine.poll(vacant=100).assign)
    world.judicator.leader.leadership.step()
    world.judicator.leader.batch_duties.step()
    found = world.store.get([next_.id, *others])
    assert found.pop(next_.id).ended
    assert not all(task.ended for task in found.values()), "all this before anything else is done"


def test_a_task_with_too_many_files_of_others_fails_and_can_still_be_sent(
    world: World, machine: Machine
) -> None:
    """An assignment that is too large for a message would block each executor that claims it."""
    others = [world.add(name=str(n)) for n in range(9)]
    last = world.add(name="last", **after(*others, on="end"))
    few = world.add(name="few", **after(*others[:2]))
    kept = {f"{n:0120}": content(b"") for n in range(1000)}
    given = machine.poll(vacant=100).assign
    for one in given:
        machine.finish(one, end=a_result(kept=kept))
        world.work()
    assert reason(world, last) is Reason.DEPENDENCY_FAILED
    assert "kept too many files" in world.judicator.explain(last.id)
    assert task_bytes(world.store.get([last.id])[last.id]) < FRAME // 4
    again = world.add(name="again", **after(*others))  # all have ended already
    assert task_bytes(world.store.get([again.id])[again.id]) < FRAME // 4
    assert run(world, machine) == ["few"]
    assert world.status(few) is Status.SUCCESS


def test_what_thousands_of_tasks_wait_for_is_looked_up_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    others = [world.add(name=str(n)) for n in range(3)]
    asked: list[Any] = []
    batches = world.store.batches

    def noted(ids: Any) -> Any:
        asked.append(ids)
        return batches(ids)

    monkeypatch.setattr(world.store, "batches", noted)
    world.judicator.add([a_new(**after(*others)) for _ in range(50)])
    assert len(asked) <= 2 * len(others)
