"""Executor reputation: what counts against an executor is stored at once, the rest every few seconds."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from accord.core.model.ids import ExecutorName
from accord.core.model.result import ErrorClass, Failure
from accord.core.model.spec import Redundancy
from accord.core.scheduling.reputation import (
    ANY_TASK_CLASS,
    MAX_CLASSES_PER_EXECUTOR,
    Reliability,
    TrustPolicy,
)
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor

E1 = ExecutorName("e1")
BROKEN = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="no")


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    return JudicatorHarness(tmp_path)


@pytest.fixture
def machine(world: JudicatorHarness) -> FakeExecutor:
    return world.machine()


def succeed(world: JudicatorHarness, machine: FakeExecutor) -> None:
    world.add()
    machine.finish(*machine.take())


def fail(world: JudicatorHarness, machine: FakeExecutor, times: int = 1, **changes: Any) -> None:
    for _ in range(times):
        task = world.add(**changes)
        machine.finish(*machine.take(), end=BROKEN)
        world.judicator.cancel(task.id)


def stored(world: JudicatorHarness) -> dict[str, Reliability]:
    """Return the stored records of e1, by task class."""
    return {r.task_class: r for r in world.store.reliability() if r.executor == E1}


def test_failure_is_stored_with_its_task(world: JudicatorHarness, machine: FakeExecutor) -> None:
    fail(world, machine, 2)
    world.new_judicator()
    assert [reputation.failures for reputation in world.executor().reputations] == [2]


def test_success_counts_at_once_and_is_stored_later(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    succeed(world, machine)
    assert [reputation.sent_today for reputation in world.executor().reputations] == [1]
    assert stored(world) == {}
    world.work()
    assert [*stored(world)] == [ANY_TASK_CLASS]


def test_planned_stop_loses_nothing(world: JudicatorHarness, machine: FakeExecutor) -> None:
    succeed(world, machine)
    world.judicator.stop()
    world.new_judicator()
    assert [reputation.sent_today for reputation in world.executor().reputations] == [1]


def test_classes_are_kept_apart(world: JudicatorHarness, machine: FakeExecutor) -> None:
    fail(world, machine, labels={"app": "seti"})
    succeed(world, machine)
    failures = {r.task_class: r.failures for r in world.executor().reputations}
    assert failures == {"seti": 1, ANY_TASK_CLASS: 0}


def test_classes_over_the_limit_count_as_any(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    for number in range(MAX_CLASSES_PER_EXECUTOR + 3):
        fail(world, machine, labels={"app": f"a{number:04}"})
    assert len(stored(world)) == MAX_CLASSES_PER_EXECUTOR + 1
    assert stored(world)[ANY_TASK_CLASS].failures == 3


def test_validation_does_not_revive_the_record_of_a_forgotten_executor(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    other = world.machine("e2")
    world.add(redundancy=Redundancy(min_quorum=2, target_replicas=2))
    machine.finish(*machine.take())
    world.pass_time(16, other)
    world.judicator.forget_executor(E1)
    other.finish(*other.take())
    world.work()
    assert [record.executor for record in world.store.reliability()] == ["e2"]


def test_release_ends_quarantine_and_suspension_of_every_class(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    for class_ in "ab":
        fail(world, machine, 5, labels={"app": class_})
    world.judicator.release_executor(E1)
    for class_ in "ab":
        record = stored(world)[class_]
        assert (record.failures, record.quarantined_until, record.suspended_until) == (0, 0.0, 0.0)
        assert record.quota < TrustPolicy().daily_quota


def test_new_installation_resets_the_record(world: JudicatorHarness, machine: FakeExecutor) -> None:
    fail(world, machine)
    world.pass_time(16)
    world.machine(registration="s2", instance_key="another")
    assert stored(world) == {ANY_TASK_CLASS: Reliability(executor=E1, task_class=ANY_TASK_CLASS)}


def test_standings_explain_a_quarantine(world: JudicatorHarness, machine: FakeExecutor) -> None:
    fail(world, machine, 5, labels={"app": "seti"})
    succeed(world, machine)
    any_, seti = world.executor().reputations
    assert (any_.task_class, any_.note) == (ANY_TASK_CLASS, "")
    assert seti.note == (
        "quarantined for seti until 22:14 UTC after 5 failures in a row;"
        " then it gets one task as a test; only for the user whose tasks failed"
    )
    world.pass_time(60, machine)
    assert world.executor().reputations[1].note == (
        "gets one task of seti as a test, after 5 failures in a row;"
        " only for the user whose tasks failed"
    )


def test_what_was_sent_counts_against_the_days_quota(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    world.seed_reliability(E1, quota=1)
    world.add(), world.add()
    assert len(machine.poll(vacant=2).assign) == 1
    (record,) = world.executor().reputations
    assert (record.quota, record.sent_today) == (1, 1)
    assert record.note.startswith("has reached its limit of 1 tasks of any a day; ")
