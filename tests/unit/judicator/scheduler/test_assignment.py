"""Who is sent what, through the judicator: users' shares, room, inputs that are there, explanations."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from accord.core.model.ids import UserName
from accord.core.model.limits import MIB
from accord.core.model.result import Content, content
from accord.core.model.spec import Requires
from accord.core.model.user import User
from tests.support.judicator_parts import LONG, Call, Machine, a_new, names
from tests.support.judicator_world import World

GIB = 1024 * MIB
ALICE, BOB = UserName("alice"), UserName("bob")


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path / "uploads")
    yield world
    world.judicator.stop()


def given(machine: Machine, vacant: int, memory: int | None = None) -> list[str]:
    return names([a.task for a in machine.poll(vacant=vacant, memory=memory).assign])


def test_a_task_of_another_user_does_not_wait_for_hundreds(world: World) -> None:
    for number in range(300):
        world.add(user=ALICE, name=f"a{number}")
    machine = world.machine(slots=4)
    assert given(machine, 4) == ["a0", "a1", "a2", "a3"]
    world.add(user=BOB, name="b0")
    assert given(machine, 1) == ["b0"]
    assert given(machine, 1) == ["a4"]


def test_the_weight_that_the_store_knows_counts(world: World) -> None:
    world.store.put_user(User(name=BOB, weight=3.0))
    world.judicator.housekeeping.step()
    for number in range(20):
        world.add(user=ALICE, name=f"a{number}")
        world.add(user=BOB, name=f"b{number}")
    found = given(world.machine(slots=8), 8)
    assert sorted(name[0] for name in found) == ["a"] * 2 + ["b"] * 6


def test_a_large_task_waits_for_room_which_is_kept_for_it(world: World) -> None:
    machine = world.machine(slots=4, cores=4)
    for number in range(9):
        world.add(name=f"small {number}")
    first = machine.take(4)
    world.add(name="large", user=BOB, requires=Requires(cpus=3))
    for count in (1, 2):
        machine.finish(first[count])
        assert given(machine, count) == []  # it is the large one's turn
    machine.finish(first[3])
    assert given(machine, 3) == ["large"]
    machine.finish(first[0])
    assert given(machine, 1) == ["small 4"]


def test_while_one_executor_keeps_room_the_others_go_on(world: World) -> None:
    one, other = (world.machine(name, slots=2, cores=2) for name in ("e1", "e2"))
    world.add(), world.add()
    (running,) = one.take()
    other.take()
    world.add(name="large", user=BOB, requires=Requires(cpus=2))
    for number in range(5):
        world.add(name=f"small {number}")
    assert given(one, 1) == []
    assert given(other, 1) == ["small 0"]
    one.finish(running)
    assert given(one, 2) == ["large"]


def test_an_executor_without_enough_room_even_when_idle_goes_on_with_others(world: World) -> None:
    """As one does that has lost a slot."""
    machine = world.machine(slots=2, cores=2)
    world.add(name="large", user=BOB, requires=Requires(cpus=2))
    world.add(name="small")
    assert given(machine, 1) == ["small"]


def test_no_more_memory_is_asked_for_than_is_free(world: World) -> None:
    machine = world.machine(slots=4, memory=8 * GIB)
    world.add()
    machine.take()
    world.add(name="hungry", user=BOB, requires=Requires(memory=6 * GIB))
    world.add(name="small")
    assert given(machine, 2, memory=5 * GIB) == []
    assert given(machine, 2, memory=6 * GIB + 512 * MIB) == ["hungry", "small"]


def test_new_work_wakes_an_executor_that_has_room_for_it(world: World) -> None:
    world.judicator.start()
    crowded, free = (world.machine(name, slots=4, cores=4) for name in ("e1", "e2"))
    first = Call(partial(crowded.poll, vacant=1, wait=LONG))
    world.clock.wait_for_wait(LONG)
    second = Call(partial(free.poll, vacant=4, wait=LONG + 1))
    world.clock.wait_for_wait(LONG + 1)
    world.add(name="large", requires=Requires(cpus=4))
    assert names([a.task for a in second.answer().assign]) == ["large"]
    world.add(name="small")
    assert names([a.task for a in first.answer().assign]) == ["small"]


def test_new_work_wakes_as_many_executors_as_it_fills(world: World) -> None:
    world.judicator.start()
    calls = []
    for number, name in enumerate(("e1", "e2")):
        machine, wait = world.machine(name, slots=4, cores=4), LONG + number
        calls.append(Call(partial(machine.poll, vacant=4, wait=wait)))
        world.clock.wait_for_wait(wait)
    world.judicator.add([a_new(requires=Requires(cpus=3)) for _ in calls])
    assert [len(call.answer().assign) for call in calls] == [1, 1]


def test_an_executor_is_sent_what_needs_the_blobs_that_it_has(world: World) -> None:
    blobs = [world.blobs.put([bytes([n]) * 9000], UserName("alice")) for n in range(2)]
    data = [Content(digest=digest, size=size) for digest, size in blobs]
    for number in range(8):
        world.add(name=f"{number}", data=data[number % 2])
    one, other = world.machine("e1"), world.machine("e2")
    assert [given(m, 1) for m in (one, other, one, other, other)] == [
        ["0"],
        ["1"],
        ["2"],
        ["3"],
        ["5"],
    ]


def test_what_is_first_is_not_overtaken_for_ever_by_what_is_nearer(world: World) -> None:
    digest, size = world.blobs.put([b"x" * 9000], UserName("alice"))
    near = Content(digest=digest, size=size)
    digest, size = world.blobs.put([b"y" * 9000], UserName("alice"))
    machine = world.machine()
    world.add(name="near", data=near)
    assert given(machine, 1) == ["near"]
    world.add(name="far", data=Content(digest=digest, size=size))
    for number in range(20):
        world.add(name=f"{number}", data=near)
    order = [given(machine, 1)[0] for _ in range(12)]
    assert order.index("far") == 8


def test_explain_tells_the_share_and_the_place_among_others(world: World) -> None:
    world.machine()
    world.store.put_user(User(name=ALICE, weight=3.0))
    world.judicator.housekeeping.step()
    for _ in range(50):
        world.add(user=ALICE)
    world.add(user=BOB)
    last = world.add(user=BOB)
    world.add(user=UserName("carol"), priority=9)
    assert world.judicator.explain(last.id) == (
        "Waiting for an executor. 1 of 1 online executor can run it. About 8 tasks are before it in the"
        " queue. 1 other user waits too. Its user gets 25% of the executors."
    )


def test_content_in_the_document_is_everywhere(world: World) -> None:
    machine = world.machine()
    for number in range(3):
        world.add(name=f"{number}", data=content(b"zip"))
    assert given(machine, 2) == ["0", "1"]
