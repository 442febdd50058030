"""The leader's memory is bounded however many tasks wait, and the bounds do not change their order."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from accord.core.lifecycle.events import CancelRequested
from accord.core.lifecycle.status import Status
from accord.core.model.errors import Invalid, TooLarge
from accord.core.model.ids import TaskId, UserName
from accord.core.model.spec import Dependency
from accord.core.model.task import Task
from accord.judicator.scheduler import queues, tasks
from accord.judicator.scheduler.dispatch import MAX_STRAYS
from accord.judicator.scheduler.messages import ApplyEvents
from accord.judicator.scheduler.tasks import TaskTable, task_bytes
from accord.ports.reports import HeldReplica
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import make_task_request

CACHE_BYTES = 20_000
QUEUED_IDS = 100
USERS = [UserName(name) for name in ("alice", "bob", "carol")]


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> JudicatorHarness:
    monkeypatch.setattr(tasks, "MAX_CACHE_BYTES", CACHE_BYTES)
    monkeypatch.setattr(queues, "QUEUE_PAGE_SIZE", 20)
    monkeypatch.setattr(queues, "MAX_QUEUED_IDS", QUEUED_IDS)
    monkeypatch.setattr(queues, "MAX_QUEUES_PER_USER", 3)
    return JudicatorHarness(tmp_path)


def table_of(world: JudicatorHarness) -> TaskTable:
    scheduler = world.judicator.context.loop._scheduler
    assert scheduler is not None
    return scheduler.tasks


def assert_within_bounds(world: JudicatorHarness, added: list[Task]) -> None:
    table = table_of(world)
    cached = filter(None, (table.peek(task.id) for task in added))
    assert sum(map(task_bytes, cached)) <= CACHE_BYTES
    heads = table.queues
    ids = [heads.ids(key, lane) for key in heads.oldest for lane in heads.list_lanes(key)]
    assert sum(map(len, ids)) <= QUEUED_IDS


@pytest.mark.parametrize("is_restarted", [False, True])
def test_backlog_stays_in_the_store_and_runs_in_order(
    world: JudicatorHarness, is_restarted: bool
) -> None:
    added: list[Task] = []
    for user in USERS * 2:
        added += world.judicator.add([make_task_request(user=user) for _ in range(60)])
        assert_within_bounds(world, added)
    if is_restarted:
        world.new_judicator()
    machine = world.machine(slots=8)
    started: list[Task] = []
    while runs := machine.poll(vacant=8).assign:
        started += [run.task for run in runs]
        assert_within_bounds(world, added)
        machine.finish(*runs)
    for user in USERS:
        assert [t.id for t in started if t.user == user] == [t.id for t in added if t.user == user]
    assert world.store.counts() == {Status.SUCCESS: len(added)}
    assert table_of(world).queues.oldest == {}


def test_task_that_is_not_in_memory_is_cancelled_and_found_by_its_key(
    world: JudicatorHarness,
) -> None:
    first, second, third, *_ = world.judicator.add(
        [make_task_request(key=f"k{number}") for number in range(60)]
    )
    assert table_of(world).peek(first.id) is table_of(world).peek(second.id) is None
    assert world.judicator.cancel(first.id).status is Status.CANCELLED
    assert world.add(key="k1").id == second.id
    assert [run.task.id for run in world.machine().take(2)] == [second.id, third.id]


def test_user_has_a_limited_number_of_queues(world: JudicatorHarness) -> None:
    first, *_ = (world.add(priority=priority) for priority in range(3))
    with pytest.raises(TooLarge, match="combinations of requirements and priority"):
        world.judicator.add([make_task_request(priority=1), make_task_request(priority=3)])
    assert world.store.counts() == {Status.PENDING: 3}
    world.add(priority=1)
    world.add(priority=3, user=UserName("bob"))
    world.judicator.cancel(first.id)
    world.add(priority=3)
    world.new_judicator()
    with pytest.raises(TooLarge):
        world.add(priority=4)


def test_queues_that_a_dependency_starts_beyond_the_limit_wait_in_the_store(
    world: JudicatorHarness,
) -> None:
    machine, gate = world.machine(), world.add()
    after = (Dependency(id=gate.id),)
    world.judicator.add([make_task_request(priority=-n, after=after) for n in range(10)])
    machine.finish(*machine.take())
    world.work()
    assert (len(world.store.queues()), len(table_of(world).queues.oldest)) == (10, 3)
    for _ in range(10):
        machine.finish(*machine.take())
    assert world.store.counts() == {Status.SUCCESS: 11}


def test_large_changes_are_spread_over_commits(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    added = world.judicator.add([make_task_request() for _ in range(40)])
    monkeypatch.setattr(tasks, "LOAD_PAGE_SIZE", 5)
    monkeypatch.setattr(tasks, "MAX_BYTES_PER_TURN", 1)
    context = world.judicator.context
    commits_before = world.store.read_fence().commits
    context.task_updater.apply_events({task.id: (CancelRequested(),) for task in added[:20]})
    assert world.store.read_fence().commits == commits_before + 4
    messages = [ApplyEvents({task.id: (CancelRequested(),)}) for task in added[20:]]
    replies = [context.loop.post(message, may_take_turn=False) for message in messages]
    context.loop.step()
    assert all(reply.done() for reply in replies)
    assert world.store.read_fence().commits == commits_before + 24
    assert world.store.counts() == {Status.CANCELLED: 40}


def test_results_that_do_not_fit_a_turn_are_not_acknowledged(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.judicator.add([make_task_request() for _ in range(8)])
    machine = world.machine(slots=8)
    runs = machine.take(8)
    monkeypatch.setattr(tasks, "LOAD_PAGE_SIZE", 5)
    monkeypatch.setattr(tasks, "MAX_BYTES_PER_TURN", 1)
    assert len(machine.finish(*runs).acknowledged) == world.store.counts()[Status.SUCCESS] == 5
    assert len(machine.finish(*runs[5:]).acknowledged) == 3


def test_executor_cannot_make_the_leader_keep_or_load_what_it_lists(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, *_ = world.judicator.add([make_task_request() for _ in range(60)])
    machine = world.machine()
    registration = machine.info.registration
    loaded: list[TaskId] = []
    read = world.store.get

    def record_read(ids: list[TaskId]) -> object:
        loaded.extend(ids)
        return read(ids)

    monkeypatch.setattr(world.store, "get", record_read)
    held = [HeldReplica(task=first.id, number=n, registration=registration) for n in range(5_000)]
    assert len(machine.report(held_replicas=tuple(held)).cancel) == MAX_STRAYS
    assert loaded == [first.id]
    with pytest.raises(Invalid):
        machine.report(held_replicas=(replace(held[0], task=TaskId("x" * 1_000)),))
