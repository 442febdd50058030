"""Any judicator answers any call, and executors can switch between them without being declared lost."""

from __future__ import annotations

from functools import partial

import pytest

from accord.core.lifecycle.batch import BatchSource, BatchStatus, NewBatch
from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.model.errors import NoResponse, NotFound, NotLeader, Superseded
from accord.core.model.ids import UserName
from accord.core.model.replica import Phase, ReplicaState
from accord.core.scheduling.executor import ExecutorState
from accord.judicator.loop import routing
from accord.judicator.loop.leadership import MIN_TERM_SECONDS
from accord.judicator.loop.routing import LEADER_TIMEOUT_SECONDS, RETRY_INTERVAL_SECONDS
from accord.ports.calls import TRY_NEXT_FIELD, remote_call_of
from accord.ports.judicator import Judicator
from accord.ports.reports import HeldReplica
from accord.ports.store import Chunk
from tests.support.judicator_group import JudicatorGroup, Node
from tests.support.judicator_helpers import (
    CALL_TIMEOUT_SECONDS,
    LONG_POLL_SECONDS,
    UNKNOWN_TASK_ID,
    BackgroundCall,
    FakeExecutor,
    make_task_request,
)
from tests.support.open_calls import OpenCalls


@pytest.fixture
def open_calls(group: JudicatorGroup, monkeypatch: pytest.MonkeyPatch) -> OpenCalls:
    return OpenCalls(group.clock, monkeypatch)


def connect(node: Node, machine: FakeExecutor) -> None:
    machine.judicator = node.judicator
    connections = node.judicator.served.connections
    connections.connection_opened(machine.info.name, machine.info.registration)
    machine.report()


def disconnect(node: Node, machine: FakeExecutor) -> None:
    connections = node.judicator.served.connections
    connections.connection_closed(machine.info.name, machine.info.registration)
    node.step()


# -- forwarding --------------------------------------------------------------------------


def test_task_runs_although_its_user_and_executor_reach_only_followers(
    group: JudicatorGroup,
) -> None:
    user, machine = group.b.judicator, group.machine(group.c)
    (task,) = user.add([make_task_request(live_input=True)])
    assert [item.id for item in group.c.judicator.search(TaskQuery()).items] == [task.id]
    (run,) = machine.take()
    user.write_input(task.id, -1, b"in", False)
    assert group.c.judicator.read_input(task.id, 0, 0.0).data == b"in"
    chunk = Chunk(task=task.id, number=0, stream="stdout", offset=0, data=b"hello\n")
    held = HeldReplica(task=task.id, number=0, registration=run.registration, phase=Phase.COMPILING)
    machine.report(output=(chunk,), progress=(held,))
    assert user.follow(task.id, "", 0.0).chunks == (chunk,)
    assert user.get(task.id).status is Status.COMPILING
    machine.finish(run)
    assert user.get(task.id).status is Status.SUCCESS
    user.purge(task.id)
    assert group.store.get([task.id]) == {}


def test_follower_serves_batches_and_administers_executors(group: JudicatorGroup) -> None:
    follower, machine = group.b.judicator, group.machine(group.c)
    batch = follower.create_batch(NewBatch(user=UserName("alice"), source=BatchSource.LIST))
    follower.extend_batch(batch.id, 0, [make_task_request()], True)
    follower.quarantine_executor(machine.info.name)
    assert machine.poll(vacant=1).assign == ()
    follower.release_executor(machine.info.name)
    machine.finish(*machine.take())
    group.pass_time(1)
    assert follower.batch(batch.id, LONG_POLL_SECONDS).status is BatchStatus.DONE


def test_follower_passes_on_the_errors_of_the_leader(group: JudicatorGroup) -> None:
    with pytest.raises(NotFound):
        group.b.judicator.cancel(UNKNOWN_TASK_ID)


def test_calls_that_wait_at_followers_are_woken(
    group: JudicatorGroup, open_calls: OpenCalls
) -> None:
    machine = group.machine(group.c)
    poll = BackgroundCall(partial(machine.poll, vacant=1, wait=LONG_POLL_SECONDS + 1))
    open_calls.wait_for(LONG_POLL_SECONDS + 1)
    submission = group.b.judicator.served.channel.begin(
        remote_call_of(Judicator.submit), (make_task_request(), LONG_POLL_SECONDS)
    )
    open_calls.wait_for(LONG_POLL_SECONDS)
    machine.finish(*poll.result().assign)
    assert submission.result(CALL_TIMEOUT_SECONDS).status is Status.SUCCESS


def test_follower_reads_without_a_leader(group: JudicatorGroup) -> None:
    (task,) = group.a.judicator.add([make_task_request()])
    group.a.is_running = False
    assert group.b.judicator.get(task.id).status is Status.PENDING
    assert group.b.judicator.counts() == {Status.PENDING: 1}


def test_call_during_a_handover_waits_for_the_new_leader(group: JudicatorGroup) -> None:
    group.a.stop()
    adding = BackgroundCall(partial(group.c.judicator.add, [make_task_request()]))
    group.clock.wait_for_wait(RETRY_INTERVAL_SECONDS)
    group.step()
    (task,) = adding.result()
    assert [*group.store.get([task.id])] == [task.id]


def test_call_fails_if_no_leader_comes(group: JudicatorGroup) -> None:
    group.a.is_running = False
    adding = BackgroundCall(partial(group.b.judicator.add, [make_task_request()]))
    group.clock.wait_for_wait(RETRY_INTERVAL_SECONDS)
    group.clock.advance(LEADER_TIMEOUT_SECONDS)
    with pytest.raises(NotLeader):
        adding.result()
    assert group.store.counts() == {}


def test_stopped_judicator_sends_its_callers_to_another(group: JudicatorGroup) -> None:
    for node in (group.b, group.a):
        node.stop()
        with pytest.raises(NotLeader) as raised:
            node.judicator.add([make_task_request()])
        assert raised.value.fields[TRY_NEXT_FIELD]


def test_only_the_leader_runs_its_jobs_and_draws_runs(group: JudicatorGroup) -> None:
    machine = group.machine(group.b)
    group.c.judicator.add([make_task_request()])
    machine.finish(*machine.take())
    group.pass_time(6, machine)
    judicators = [node.judicator for node in group.nodes.values()]
    passes = [sum(c.passes for c in j.leader.task_jobs.counters.values()) for j in judicators]
    assert [count > 0 for count in passes] == [True, False, False]
    assert [run.outcome for j in judicators for run in j.activity(False).runs] == ["success"]


# -- lost executors ----------------------------------------------------------------------


def test_executor_that_switches_judicators_is_not_lost(group: JudicatorGroup) -> None:
    machine = group.machine(group.a)
    connect(group.a, machine)
    (task,) = group.a.judicator.add([make_task_request()])
    (run,) = machine.take()
    for target, former in ((group.b, group.a), (group.a, group.b)):
        connect(target, machine)
        disconnect(former, machine)
        group.pass_time(20, machine)
        assert group.executor_state() is ExecutorState.ONLINE
    machine.finish(run)
    assert len(group.store.get([task.id])[task.id].replicas) == 1


def test_report_held_through_a_follower_ends_when_the_old_connection_closes(
    group: JudicatorGroup, open_calls: OpenCalls
) -> None:
    """So the executor reports again before the shorter timeout for a broken connection ends."""
    machine = group.machine(group.a)
    connect(group.a, machine)
    connect(group.b, machine)
    poll = BackgroundCall(partial(machine.poll, wait=LONG_POLL_SECONDS))
    open_calls.wait_for(LONG_POLL_SECONDS)
    disconnect(group.a, machine)
    with pytest.raises(Superseded):
        poll.result()


def test_stop_of_a_follower_is_not_a_disconnection(group: JudicatorGroup) -> None:
    machine = group.machine(group.b)
    connect(group.b, machine)
    disconnect(group.b, machine)
    group.b.stop()
    group.pass_time(14)
    assert group.executor_state() is ExecutorState.ONLINE
    group.pass_time(2)
    assert group.executor_state() is ExecutorState.LOST


def test_followers_do_not_declare_an_executor_lost(group: JudicatorGroup) -> None:
    """They see no reports, and here not even the stored report times."""
    machine = group.machine(group.a)
    for _ in range(60):
        group.clock.advance(0.5)
        machine.report()
        group.b.step()
        group.c.step()
    assert group.executor_state() is ExecutorState.ONLINE


def test_abandoned_report_does_not_end_replicas_of_a_new_registration(
    group: JudicatorGroup, open_calls: OpenCalls
) -> None:
    machine = group.machine(group.b)
    abandoned = BackgroundCall(partial(machine.poll, wait=LONG_POLL_SECONDS))
    open_calls.wait_for(LONG_POLL_SECONDS)
    (task,) = group.a.judicator.add([make_task_request()])
    restarted = FakeExecutor(group.a.judicator, registration="s2")
    restarted.hello()
    restarted.take()
    with pytest.raises(Superseded):
        abandoned.result()
    (replica,) = group.store.get([task.id])[task.id].replicas
    assert replica.state is ReplicaState.IN_PROGRESS


def test_leader_that_commits_but_cannot_be_reached_is_replaced(
    group: JudicatorGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise NoResponse(tried="a")

    monkeypatch.setattr(routing, "LEADER_TIMEOUT_SECONDS", 0.0)
    monkeypatch.setattr(group.a, "send", refuse)
    for _ in range(round(MIN_TERM_SECONDS) + 1):
        assert group.leadership() == ("a", 1)
        with pytest.raises(NotLeader):
            group.b.judicator.add([make_task_request()])
        group.pass_time(1)
    assert group.leadership() == ("b", 2)
    group.b.judicator.add([make_task_request()])
