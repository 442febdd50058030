"""One user's batches and single tasks take turns."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from accord.core.lifecycle.batch import BatchSource, NewBatch
from accord.core.lifecycle.status import Status
from accord.core.model.ids import BatchId, UserName
from accord.core.model.result import Content, StepResult
from accord.core.model.spec import Requirements
from accord.judicator.handlers.queue_position import estimate_position
from accord.judicator.scheduler import queues
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, make_result, make_task_request

ALICE, BOB = UserName("alice"), UserName("bob")
RUN_SECONDS = {"slow": 2.0, "fast": 0.02}


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    return JudicatorHarness(tmp_path)


def add_batch(
    world: JudicatorHarness, name: str, count: int, user: UserName = ALICE, **fields: Any
) -> BatchId:
    batch = world.judicator.create_batch(NewBatch(user=user, source=BatchSource.LIST))
    requests = [make_task_request(name=name, user=user, **fields)] * count
    world.judicator.extend_batch(batch.id, 0, requests, True)
    return batch.id


def run_one_by_one(world: JudicatorHarness, machine: FakeExecutor, count: int) -> list[str]:
    """Return the names of the next tasks. Each takes its ``RUN_SECONDS``, or else a second."""
    names = []
    for _ in range(count):
        (run,) = machine.take()
        seconds = RUN_SECONDS.get(run.task.name, 1.0)
        world.clock.advance(seconds)
        machine.finish(run, end=make_result(execute=StepResult(exit_code=0, wall_time=seconds)))
        names.append(run.task.name)
    return names


@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize("memory", [0, 2 << 30])
def test_new_work_gets_the_next_slot_beside_a_long_batch(world, is_batch, memory):
    machine = world.machine()
    add_batch(world, "slow", 20)
    for _ in range(3):
        assert run_one_by_one(world, machine, 2) == ["slow", "slow"]
        fields: dict[str, Any] = {"requires": Requirements(memory=memory)} if memory else {}
        if is_batch:
            add_batch(world, "fast", 1, **fields)
        else:
            world.add(name="fast", **fields)
        assert run_one_by_one(world, machine, 1) == ["fast"]


def test_a_batch_takes_turns_with_older_single_tasks(world):
    world.judicator.add([make_task_request(name="single")] * 20)
    add_batch(world, "batch", 20)
    assert Counter(run_one_by_one(world, world.machine(), 10)) == {"single": 5, "batch": 5}


def test_batches_share_time_and_not_a_number_of_tasks(world):
    machine = world.machine()
    add_batch(world, "slow", 20)
    run_one_by_one(world, machine, 5)
    add_batch(world, "fast", 100)
    assert run_one_by_one(world, machine, 100).count("slow") <= 1


def test_one_claim_is_divided_between_batches(world):
    for name in "abc":
        add_batch(world, name, 20)
    names = Counter(run.task.name for run in world.machine(slots=12).take(12))
    assert (sorted(names), max(names.values()) <= 5) == (["a", "b", "c"], True)


def test_a_claim_of_several_slots_starts_with_new_work_of_another_size(world):
    machine = world.machine()
    add_batch(world, "slow", 20)
    run_one_by_one(world, machine, 2)
    world.add(name="large", requires=Requirements(memory=2 << 30))
    assert machine.take(2)[0].task.name == "large"


def test_the_wait_of_a_prefetched_task_is_not_charged_to_its_batch(world):
    machine = world.machine(slots=8)
    add_batch(world, "slow", 20)
    run_one_by_one(world, machine, 1)
    add_batch(world, "fast", 60)
    (prefetched,) = machine.take()
    world.clock.advance(RUN_SECONDS["slow"])
    machine.finish(prefetched, end=make_result(execute=StepResult(exit_code=0, wall_time=0.02)))
    assert set(run_one_by_one(world, machine, 30)) == {"fast"}


def test_a_stream_of_new_batches_does_not_starve_an_old_one(world):
    machine = world.machine()
    add_batch(world, "old", 20)
    names = []
    for _ in range(30):
        add_batch(world, "new", 1)
        names += run_one_by_one(world, machine, 1)
    assert names[5:].count("old") >= 3


def test_a_batch_that_could_not_run_has_earned_no_credit(world):
    machine = world.machine()
    add_batch(world, "tagged", 20, requires=Requirements(tags=("gpu",)))
    add_batch(world, "plain", 30)
    run_one_by_one(world, machine, 10)
    names = [run.task.name for run in world.machine("e2", slots=6, tags=("gpu",)).take(6)]
    assert names.count("plain") >= 2


def test_cached_inputs_do_not_take_another_batchs_turn(world):
    digest, size = world.blobs.put([b"x" * 9000], ALICE)
    machine = world.machine()
    add_batch(world, "cached", 20, data=Content(digest=digest, size=size))
    run_one_by_one(world, machine, 2)
    digest, size = world.blobs.put([b"y" * 9000], ALICE)
    add_batch(world, "new", 1, data=Content(digest=digest, size=size))
    assert run_one_by_one(world, machine, 1) == ["new"]


def test_priorities_and_other_users_come_before_turns(world):
    add_batch(world, "low", 5, priority=-1)
    for _ in range(5):
        add_batch(world, "alice", 2)
    add_batch(world, "bob", 10, BOB)
    names = run_one_by_one(world, world.machine(), 16)
    assert Counter(names) == {"alice": 8, "bob": 8}


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_batch_behind_more_ids_than_memory_holds_gets_its_turn(world, monkeypatch, is_restarted):
    monkeypatch.setattr(queues, "MAX_QUEUED_IDS", 10)
    monkeypatch.setattr(queues, "QUEUE_PAGE_SIZE", 4)
    add_batch(world, "first", 50)
    add_batch(world, "second", 50)
    world.add(name="single")
    if is_restarted:
        world.new_judicator()
    machine = world.machine()
    assert set(run_one_by_one(world, machine, 3)) == {"first", "second", "single"}
    run_one_by_one(world, machine, 98)
    assert world.store.counts() == {Status.SUCCESS: 101}


@pytest.mark.parametrize("is_restarted", [False, True])
def test_batches_beyond_the_limit_wait_in_the_store_and_leave_nothing_behind(
    world, monkeypatch, is_restarted
):
    monkeypatch.setattr(queues, "MAX_LANES_PER_USER", 4)
    monkeypatch.setattr(queues, "MIN_LANES_PER_QUEUE", 2)
    for name in "abcdefghij":
        add_batch(world, name, 3)
    if is_restarted:
        world.new_judicator()
    machine = world.machine(slots=24)
    assert set(run_one_by_one(world, machine, 6)) == set("abcd")
    machine.finish(*machine.take(24))

    heads = world.judicator.context.loop._scheduler.tasks.queues
    assert (heads.oldest, heads.lanes._users, heads.lanes._runs) == ({}, {}, {})


def test_no_slot_stays_idle_behind_lanes_whose_tasks_were_cancelled(world, monkeypatch):
    monkeypatch.setattr(queues, "MAX_QUEUED_IDS", 0)
    monkeypatch.setattr(queues, "MAX_LANES_PER_USER", 2)
    monkeypatch.setattr(queues, "MIN_LANES_PER_QUEUE", 1)
    cancelled = [add_batch(world, "cancelled", 1) for _ in range(2)]
    add_batch(world, "last", 1)
    for batch_id in cancelled:
        world.judicator.cancel_batch(batch_id)
    world.work()
    assert run_one_by_one(world, world.machine(), 1) == ["last"]


def test_the_position_of_a_task_allows_for_turns(world):
    world.machine()
    add_batch(world, "long", 50)
    tasks = [world.add(), *world.store.batch_tasks(add_batch(world, "short", 3))]
    executors = world.judicator.executors()
    positions = [estimate_position(t, world.store, executors, "none", {}).position for t in tasks]
    assert positions == [0, 0, 2, 4]
