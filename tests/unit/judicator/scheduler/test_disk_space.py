"""The scheduler reserves the space that a task may fill with files."""

from __future__ import annotations

import pytest

from accord.core.model.limits import Limits
from accord.core.model.spec import Step
from tests.support.judicator_harness import JudicatorHarness

GIB = 1 << 30


@pytest.fixture
def world(tmp_path):
    return JudicatorHarness(tmp_path)


def add_task(world, **limits):
    return world.add(execute=Step(command=("true",), limits=Limits(**limits)))


@pytest.mark.parametrize(
    ("executor_disk", "limits", "count"),
    [
        (25 * GIB, {"disk": 10 * GIB}, 2),
        (None, {"disk": 3 * GIB}, 2),
        (25 * GIB, {"memory": 3 * GIB}, 2),
        (25 * GIB, {"memory": 8 * GIB}, 1),
        (0, {}, 4),
    ],
)
def test_executor_gets_only_the_tasks_whose_files_fit(world, executor_disk, limits, count):
    machine = world.machine(slots=4, memory=8 * GIB, disk=executor_disk)
    for _ in range(4):
        add_task(world, **limits)
    assert len(machine.poll(vacant=4).assign) == count


def test_space_of_running_tasks_is_not_given_away(world):
    machine = world.machine(slots=4, disk=15 * GIB)
    add_task(world, disk=10 * GIB)
    assert not machine.poll(vacant=3, reserved_disk=10 * GIB).assign
    assert machine.poll(vacant=4).assign


@pytest.mark.parametrize("executor_disk", [None, 9 * GIB])
def test_task_whose_files_fit_nowhere_says_so(world, executor_disk):
    machine = world.machine(memory=8 * GIB, disk=executor_disk)
    task = add_task(world, disk=10 * GIB)
    assert not machine.poll(vacant=1).assign
    assert "10240 MiB of space for limits.disk" in world.judicator.explain(task.id)
