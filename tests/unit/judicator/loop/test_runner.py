"""What a turn stores, and what happens to its messages if it fails."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any, get_args

import pytest

from accord.core.lifecycle.state_machine import create_task
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import AccordError, Corrupt, DiskFull, NotFound, TooLarge, Unavailable
from accord.core.model.ids import BatchId, Digest, ExecutorName, TaskId, UserName
from accord.core.scheduling.executor import MAX_PREFETCH_PER_SLOT, Executor, ExecutorState
from accord.judicator.scheduler.messages import (
    AddTasks,
    ChangeExecutor,
    FlushRecords,
    KnownMessage,
    Message,
    PurgeTasks,
)
from accord.ports.calls import remote_call_of
from accord.ports.clock import Clock
from accord.ports.judicator import Judicator
from accord.ports.reports import FinishedReplica
from accord.ports.store import Writes
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import (
    LONG_POLL_SECONDS,
    BackgroundCall,
    FakeExecutor,
    make_result,
    make_task_request,
)
from tests.support.memory.store import MemoryStore
from tests.support.open_calls import OpenCalls


class ObservedStore(MemoryStore):
    """Records its commits, and calls hooks before and after each."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(clock)
        self.commits: list[Writes] = []
        self.before_commit: Callable[[Writes], None] = lambda _: None
        self.after_commit: Callable[[Writes], None] = lambda _: None

    def commit(self, token: str, writes: Writes) -> list[BatchId]:
        self.before_commit(writes)
        due_batches = super().commit(token, writes)
        self.commits.append(writes)
        self.after_commit(writes)
        return due_batches


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    return JudicatorHarness(tmp_path, ObservedStore)


@pytest.fixture
def open_calls(world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch) -> OpenCalls:
    return OpenCalls(world.clock, monkeypatch)


def make_addition(world: JudicatorHarness, name: str = "") -> AddTasks:
    now = world.store.now()
    request = make_task_request(name=name)
    return AddTasks([create_task(request, world.ids.new_task_id(now), now, world.policy)])


def post_together(world: JudicatorHarness, *messages: Message[Any]) -> list[Future[Any]]:
    """Give these messages one turn, and return their replies."""
    loop = world.judicator.context.loop
    replies = [loop.post(message, may_take_turn=False) for message in messages]
    loop.step()
    assert all(reply.done() for reply in replies)
    return replies


def raise_unavailable(_writes: Writes) -> None:
    raise Unavailable


# -- what is stored ----------------------------------------------------------------------


def test_lone_task_that_finds_a_free_slot_is_stored_once_already_assigned(
    world: JudicatorHarness, open_calls: OpenCalls
) -> None:
    poll = BackgroundCall(partial(world.machine().poll, vacant=1, wait=LONG_POLL_SECONDS))
    open_calls.wait_for(LONG_POLL_SECONDS)
    world.store.commits.clear()
    task = world.add()
    assert [run.task.id for run in poll.result().assign] == [task.id]
    (writes,) = world.store.commits
    assert ([status_of(added) for added in writes.added], writes.updated) == ([Status.RUNNING], ())


def test_submissions_that_one_thread_reads_from_a_connection_share_a_commit(
    world: JudicatorHarness,
) -> None:
    world.machine()
    world.store.commits.clear()
    for _ in range(20):
        arguments = make_task_request(), LONG_POLL_SECONDS
        world.judicator.served.channel.begin(remote_call_of(Judicator.submit), arguments)
    world.judicator.context.loop.step()
    assert [len(writes.added) for writes in world.store.commits] == [1, 19]


def test_messages_of_a_turn_share_a_commit_and_are_answered_after_it(
    world: JudicatorHarness,
) -> None:
    loop = world.judicator.context.loop
    replies = [loop.post(make_addition(world), may_take_turn=False) for _ in range(3)]
    answered_early = []
    world.store.after_commit = lambda _: answered_early.append(sum(r.done() for r in replies))
    loop.step()
    assert answered_early == [0]
    assert [reply.result(0)[0] for reply in replies] == [*world.store.commits[-1].added]


def test_deleting_a_task_and_repeating_its_key_do_not_fail_their_turn(
    world: JudicatorHarness,
) -> None:
    task = world.add(key="once")
    now = world.store.now()
    repeated = create_task(
        make_task_request(key="once"), world.ids.new_task_id(now), now, world.policy
    )
    deletion, addition = post_together(world, PurgeTasks([task.id]), AddTasks([repeated]))
    assert deletion.result() == [True]
    assert [added.id for added in addition.result()] == [task.id]


def test_results_of_one_report_are_stored_in_one_commit(world: JudicatorHarness) -> None:
    machine = world.machine(slots=50)
    world.judicator.add([make_task_request() for _ in range(50)])
    runs = machine.take(50)
    world.store.commits.clear()
    assert len(machine.finish(*runs).acknowledged) == 50
    assert [len(writes.updated) for writes in world.store.commits] == [50]


def test_executor_at_its_limit_of_held_runs_gets_work_with_its_results(
    world: JudicatorHarness,
) -> None:
    machine = world.machine(slots=1)
    max_held = 2 * (1 + MAX_PREFETCH_PER_SLOT)
    world.judicator.add([make_task_request() for _ in range(max_held + 5)])
    runs = machine.poll(vacant=max_held + 5, memory=1 << 60).assign
    assert len(runs) == max_held
    finished = tuple(
        FinishedReplica(
            task=run.task.id, number=0, registration=run.registration, end=make_result()
        )
        for run in runs[:3]
    )
    response = machine.report(finished=finished, vacant=5, memory=1 << 60, wait=LONG_POLL_SECONDS)
    assert (len(response.acknowledged), len(response.assign)) == (3, 3)


# -- failures ----------------------------------------------------------------------------


@pytest.mark.parametrize(("raised", "replied"), [(NotFound, NotFound), (KeyError, AccordError)])
def test_message_that_raises_fails_alone(
    world: JudicatorHarness, raised: type[Exception], replied: type[AccordError]
) -> None:
    def fail(_executor: Executor) -> Executor:
        raise raised

    world.machine()
    bad = ChangeExecutor(ExecutorName("e1"), fail)
    replies = post_together(world, make_addition(world), bad, make_addition(world))
    assert [type(reply.exception()) for reply in replies] == [type(None), replied, type(None)]
    assert world.store.counts() == {Status.PENDING: 2}


@pytest.mark.parametrize(
    ("raised", "replied"), [(TooLarge, TooLarge), (DiskFull, DiskFull), (ValueError, AccordError)]
)
def test_message_that_cannot_be_stored_fails_alone(
    world: JudicatorHarness, raised: type[Exception], replied: type[AccordError]
) -> None:
    def refuse_bad_task(writes: Writes) -> None:
        if any(task.name == "bad" for task in writes.added):
            raise raised

    world.store.before_commit = refuse_bad_task
    replies = post_together(world, *(make_addition(world, name) for name in ("a", "bad", "b")))
    assert [type(reply.exception()) for reply in replies] == [type(None), replied, type(None)]
    assert [run.task.name for run in world.machine().poll(vacant=3).assign] == ["a", "b"]


@pytest.mark.parametrize("hook", ["before_commit", "after_commit"])
def test_result_of_a_failed_or_doubtful_commit_is_accepted_once(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch, hook: str
) -> None:
    machine, task = world.machine(), world.add()
    (run,) = machine.take()
    monkeypatch.setattr(world.store, hook, raise_unavailable)
    with pytest.raises(Unavailable):
        machine.finish(run)
    monkeypatch.undo()
    assert machine.finish(run).acknowledged == ((task.id, 0),)
    view = world.judicator.get(task.id)
    assert (view.status, len(view.task.replicas)) == (Status.SUCCESS, 1)
    assert world.store.read_fence().term == 1


@pytest.mark.parametrize("hook", ["before_commit", "after_commit"])
def test_assignment_of_a_failed_or_doubtful_commit_is_sent_once(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch, hook: str
) -> None:
    machine, task = world.machine(), world.add()
    monkeypatch.setattr(world.store, hook, raise_unavailable)
    with pytest.raises(Unavailable):
        machine.poll(vacant=1)
    monkeypatch.undo()
    assert [(run.task.id, run.number) for run in machine.poll(vacant=2).assign] == [(task.id, 0)]
    assert machine.poll(vacant=1).assign == ()


def test_task_of_a_doubtful_commit_is_found_by_its_key_and_runs(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(world.store, "after_commit", raise_unavailable)
    with pytest.raises(Unavailable):
        world.add(key="once")
    monkeypatch.undo()
    task = world.add(key="once")
    assert [run.task.id for run in world.machine().poll(vacant=2).assign] == [task.id]


def test_response_number_from_before_a_reload_confirms_nothing(world: JudicatorHarness) -> None:
    machine = FakeExecutor(world.judicator)
    applied = machine.hello().number
    task = world.add()
    world.clock.advance(0.1)
    world.reload()
    assert machine.poll(vacant=1).assign  # this response is lost
    assert [run.task.id for run in machine.report(last_response=applied).assign] == [task.id]


def test_refused_commits_do_not_renew_the_lease_of_a_dead_executor(world: JudicatorHarness) -> None:
    def refuse_new_tasks(writes: Writes) -> None:
        if writes.added:
            raise DiskFull

    world.store.before_commit = refuse_new_tasks
    world.machine("dead")
    alive = world.machine("alive")
    for _ in range(4):
        world.pass_time(5, alive)
        with pytest.raises(DiskFull):
            world.add()
    states = world.executor("dead").state, world.executor("alive").state
    assert states == (ExecutorState.LOST, ExecutorState.ONLINE)


def test_blobs_of_a_result_are_granted_outside_the_turn(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine, task = world.machine(), world.add()
    (run,) = machine.take()
    was_loop_free: list[bool] = []
    allow, loop = world.blobs.allow, world.judicator.context.loop

    def record_grant(digest: Digest, user: UserName) -> int | None:
        # Inside a turn, another message would have to wait.
        was_loop_free.append(loop.post(FlushRecords()).done())
        return allow(digest, user)

    monkeypatch.setattr(world.blobs, "allow", record_grant)
    result = make_result(b"x" * (1 << 20))
    machine.finish(run, end=result)
    assert was_loop_free == [True]
    assert world.blobs.users(next(c for c in result.contents() if c.size).digest) == [task.user]


def test_damaged_task_does_not_block_the_other_runs_of_its_executor(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine, damaged, intact = world.machine(), world.add(), world.add()
    runs = machine.take(2)
    world.reload()
    documents = world.store._tasks.documents
    read = world.store.get

    def read_unless_damaged(read: Callable[[Any], Any], ids: list[TaskId]) -> Any:
        if damaged.id in ids:
            raise Corrupt
        return read(ids)

    monkeypatch.setattr(world.store, "get", partial(read_unless_damaged, read))
    monkeypatch.setattr(world.store._tasks, "documents", partial(read_unless_damaged, documents))
    later = world.add()
    assert [run.task.id for run in machine.poll(vacant=1).assign] == [later.id]
    assert len(machine.finish(*runs).acknowledged) == 2
    assert world.status(intact) is Status.SUCCESS


def test_damaged_reliability_record_does_not_stop_scheduling(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_damaged(*_: object) -> None:
        raise Corrupt

    machine = world.machine()
    monkeypatch.setattr(world.store, "reliability", read_damaged)
    world.reload()
    task = world.add()
    machine.finish(*machine.take(1))
    assert world.status(task) is Status.SUCCESS


def test_the_scheduler_knows_every_message() -> None:
    assert set(Message.__subclasses__()) == set(get_args(KnownMessage))
