"""A judicator says whether users are served, and if not, why."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.core.model.errors import Unavailable
from accord.core.model.result import ErrorClass, Failure
from accord.core.model.user import DiskSpace
from accord.judicator.handlers.health import HealthChecker
from accord.judicator.monitoring.probe import Probe
from accord.ports.judicator import ServerStatus
from tests.support.judicator_harness import JudicatorHarness
from tests.support.pools import assign, join


@pytest.fixture
def world(tmp_path: Path) -> Iterator[JudicatorHarness]:
    world = JudicatorHarness(tmp_path / "uploads")
    world.work()
    yield world
    world.judicator.stop()


def codes(world: JudicatorHarness) -> list[str]:
    return [problem.code for problem in world.judicator.problems()]


def test_having_no_executor_is_a_problem_once_a_task_waits(world: JudicatorHarness) -> None:
    assert codes(world) == []
    world.add()
    assert codes(world) == ["no_executor"]
    world.machine()
    assert codes(world) == []


def test_a_silent_executor_is_named_before_its_lease_ends(world: JudicatorHarness) -> None:
    world.machine()
    world.pass_time(11)
    assert [p.detail for p in world.judicator.problems()] == ["e1 has not reported for 11 s."]


def test_an_executor_with_a_full_disk_serves_nobody(world: JudicatorHarness) -> None:
    machine = world.machine()
    machine.report(disk_full=True)
    assert [p.detail for p in world.judicator.problems()] == ["e1 has a full disk."]
    machine.report()
    assert codes(world) == []


@pytest.mark.parametrize(
    ("error_class", "expected"),
    [(ErrorClass.TOOLCHAIN_FAIL, ["no_executor"]), (ErrorClass.INTERRUPTED, [])],
)
def test_an_executor_that_fails_every_run_serves_nobody(world, error_class, expected) -> None:
    machine = world.machine()
    for _ in range(3):
        assert codes(world) == []
        task = world.add()
        machine.finish(*machine.take(), end=Failure(error_class=error_class, message=""))
        world.judicator.cancel(task.id)
    assert codes(world) == expected
    world.add()
    machine.finish(*machine.take())
    assert codes(world) == []


@pytest.mark.parametrize(("free", "inodes"), [(0, None), (1 << 40, 0)])
def test_a_disk_without_bytes_or_inodes_is_a_problem(world, free, inodes) -> None:
    world.store.disk = DiskSpace(free=free, size=1 << 40, free_inodes=inodes)
    world.judicator.context.storage.run(0.0)
    assert codes(world) == ["disk_full"]


def test_damage_that_a_request_has_met_is_a_problem(world, monkeypatch) -> None:
    monkeypatch.setattr(world.store, "known_damage", lambda: "A page is malformed.")
    assert codes(world) == ["store_damaged"]


def test_a_failing_bucket_is_a_problem_until_it_works_again(world: JudicatorHarness) -> None:
    world.blobs.is_failing = True
    assert codes(world) == ["bucket_failing"]
    world.blobs.is_failing = False
    assert codes(world) == []


@pytest.mark.parametrize(("down", "code"), [("c", "store_down"), ("bc", "no_majority")])
def test_an_outage_names_the_members_that_are_down(world, monkeypatch, down, code) -> None:
    def fail() -> None:
        raise Unavailable

    monkeypatch.setattr(world.store, "next_due_time", fail)
    members = [
        ServerStatus(
            kind="mongodb",
            name=f"node-{name}",
            address="",
            state="unreachable" if name in down else "secondary",
            healthy=name not in down,
            voting=True,
            leader=False,
        )
        for name in "abc"
    ]
    servers = Probe(lambda: members, world.clock)
    finder = HealthChecker(world.judicator.context, world.judicator.leadership, servers, dict)
    (problem,) = finder.find()
    assert problem.code == code
    assert [name for name in "abc" if f"node-{name}" in problem.detail] == list(down)


def test_another_pool_does_not_hide_that_a_pool_has_no_executor(world: JudicatorHarness) -> None:
    assign(world.judicator, "exam", "alice")
    shared = join(world.judicator, "shared")
    assert codes(world) == []
    world.add()
    (problem,) = world.judicator.problems()
    assert "in pool exam. Tasks are pending" in problem.detail
    join(world.judicator, "dedicated", "exam")
    assert codes(world) == []
    shared.report(disk_full=True)
    (problem,) = world.judicator.problems()
    assert "not assigned to a pool. shared has a full disk" in problem.detail
