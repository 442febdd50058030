"""The leader's periodic jobs."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.batch import BatchSource, NewBatch
from accord.core.lifecycle.state_machine import create_task
from accord.core.lifecycle.status import Reason, Status, reason_of
from accord.core.model.errors import NameTaken, NotFound, NotRegistered, Unavailable
from accord.core.model.ids import ExecutorName, TaskId, UserName
from accord.core.model.limits import Limits
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome, ReplicaState, Stage
from accord.core.model.result import ErrorClass, Failure
from accord.core.model.spec import NumbersComparator, Redundancy, Requirements
from accord.core.scheduling.executor import ExecutorState, Isolation
from accord.core.scheduling.reputation import DAY_SECONDS
from accord.judicator.daemons.assimilator import AssimilateTasks
from accord.judicator.daemons.work_generator import FinalizeBatches
from accord.ports.store import Chunk
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, make_result, make_step, make_task_request
from tests.support.memory.store import MemoryStore
from tests.support.store_writes import add_tasks, commit, update_tasks
from tests.support.suites.redundancy_suite import LARGE_OUTPUT, make_large_result

ALICE = UserName("alice")


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    return JudicatorHarness(tmp_path)


class FlakyStore(MemoryStore):
    """A store in which the assimilator's query fails."""

    def users_to_assimilate(self) -> list[UserName]:
        raise Unavailable


# -- leases ------------------------------------------------------------------------------


def test_an_executor_is_lost_after_a_lease_without_a_report_and_its_work_goes_on(
    world: JudicatorHarness,
) -> None:
    machine, other = world.machine(), world.machine("e2")
    task = world.add()
    machine.take()
    world.pass_time(14.5, other)
    assert world.executor().state is ExecutorState.ONLINE
    world.pass_time(1.0, other)
    assert world.executor().state is ExecutorState.LOST
    assert world.status(task) is Status.RETRYING
    world.pass_time(2, other)
    (assignment,) = other.take()
    assert (assignment.task.id, assignment.number) == (task.id, 1)


def test_heartbeats_keep_an_executor(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.add()
    machine.take()
    world.pass_time(60, machine)
    assert world.executor().state is ExecutorState.ONLINE


def test_lost_executor_registers_again_and_is_online(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.pass_time(16)
    with pytest.raises(NotRegistered):
        machine.poll()
    machine.hello()
    assert world.executor().state is ExecutorState.ONLINE
    machine.poll()


def test_drained_and_stopped_executor_is_unlisted_until_it_returns(world: JudicatorHarness) -> None:
    machine, _ = world.machine(), world.machine("killed")
    machine.poll(draining=True)
    world.pass_time(16)
    assert [executor.name for executor in world.judicator.executors()] == ["killed"]
    world.machine(registration="restarted")
    assert {executor.name for executor in world.judicator.executors()} == {"e1", "killed"}
    assert world.executor().state is ExecutorState.ONLINE


@pytest.mark.parametrize("missed_leases", [0, 1, 2])
@pytest.mark.parametrize("has_new_leader", [False, True])
def test_a_drain_outlasts_missed_leases_and_leaders(
    world: JudicatorHarness, missed_leases: int, has_new_leader: bool
) -> None:
    machine = world.machine()
    world.judicator.drain_executor(machine.info.name)
    world.add()
    for _ in range(missed_leases):
        machine.hello()
        world.pass_time(16)
        assert [executor.state for executor in world.judicator.executors()] == [ExecutorState.LOST]
    if has_new_leader:
        world.reload()

    assert machine.poll(vacant=1, hello=machine.info).assign == ()
    assert world.executor().state is ExecutorState.DRAINING


def test_a_drained_executor_can_be_released_while_it_is_lost(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.judicator.drain_executor(machine.info.name)
    world.pass_time(16)
    assert world.judicator.release_executor(machine.info.name).state is ExecutorState.LOST
    machine.hello()
    assert world.executor().state is ExecutorState.ONLINE


def test_long_departed_executor_is_pruned(world: JudicatorHarness) -> None:
    machine = world.machine()
    machine.poll(draining=True)
    world.pass_time(16)
    assert ExecutorName("e1") in {executor.name for executor in world.store.executors()}
    world.clock.advance(31 * DAY_SECONDS)
    world.pass_time(1)
    assert world.store.executors() == []


def test_late_result_of_a_lost_executor_is_accepted_if_still_needed(
    world: JudicatorHarness,
) -> None:
    machine = world.machine()
    task = world.add()
    (assignment,) = machine.take()
    world.pass_time(16)
    assert world.status(task) is Status.RETRYING
    machine.hello()
    assert machine.poll().cancel == ()  # it may run on: nobody else has taken over yet
    machine.finish(assignment, end=make_result(b"late"))
    assert world.status(task) is Status.SUCCESS


def test_reassigned_replica_is_cancelled_on_the_returning_executor(world: JudicatorHarness) -> None:
    machine, other = world.machine(), world.machine("e2")
    task = world.add()
    (assignment,) = machine.take()
    world.pass_time(18, other)
    other.take()
    machine.hello()
    assert machine.poll().cancel == ((task.id, assignment.number),)


def test_a_judicator_that_starts_expires_nobody_before_one_lease_has_passed(
    world: JudicatorHarness,
) -> None:
    machine = world.machine()
    task = world.add()
    machine.take()
    world.clock.advance(3600)  # all judicators were down
    judicator = world.new_judicator()
    world.pass_time(14.5)
    assert world.executor().state is ExecutorState.ONLINE
    assert world.status(task) is Status.RUNNING
    silent, machine = machine, FakeExecutor(judicator, registration="s1")
    machine.held = silent.held
    machine.poll()  # it reports in time, by the registration that it had
    world.pass_time(10, machine)
    assert world.executor().state is ExecutorState.ONLINE


def test_an_executor_whose_connection_broke_is_lost_sooner(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.pass_time(1, machine)
    _open(world, machine)
    world.pass_time(5, machine)
    _close(world, machine)
    world.work()
    world.pass_time(2.5)
    assert world.executor().state is ExecutorState.ONLINE
    world.pass_time(1)
    assert world.executor().state is ExecutorState.LOST


def test_one_broken_or_renewed_connection_does_not_lose_the_executor(
    world: JudicatorHarness,
) -> None:
    machine = world.machine()
    _open(world, machine)
    _open(world, machine)
    world.pass_time(1, machine)
    _close(world, machine)
    world.pass_time(6)
    assert world.executor().state is ExecutorState.ONLINE
    _close(world, machine)
    world.pass_time(1)
    machine.poll()
    _open(world, machine)
    world.pass_time(6)
    assert world.executor().state is ExecutorState.ONLINE


def _open(world: JudicatorHarness, machine: FakeExecutor) -> None:
    connections = world.judicator.served.connections
    connections.connection_opened(machine.info.name, machine.info.registration)


def _close(world: JudicatorHarness, machine: FakeExecutor) -> None:
    connections = world.judicator.served.connections
    connections.connection_closed(machine.info.name, machine.info.registration)


def test_report_times_are_flushed_in_batches(world: JudicatorHarness) -> None:
    machine = world.machine()
    before = world.store.executors()[0].last_report
    world.clock.advance(1)
    machine.report()
    assert world.store.executors()[0].last_report == before
    assert world.executor().last_report == before + 1
    world.work()
    assert world.store.executors()[0].last_report == before + 1


def test_replicas_of_a_lost_executor_are_recovered_after_a_restart(world: JudicatorHarness) -> None:
    """Covers a crash between marking the executor lost and ending its replicas."""
    machine = world.machine()
    task = world.add()
    machine.take()
    stored = world.store.executors()[0]
    lost = msgspec.structs.replace(stored, state=ExecutorState.LOST)
    commit(world.store, executors=[lost])
    world.new_judicator()
    world.pass_time(1)
    assert world.status(task) is Status.RETRYING


SHORT_STEP = make_step(limits=Limits(wall=5.0))


@pytest.mark.parametrize(
    ("delay_bound", "load", "lost_after"), [(None, 1, 65), (None, 3, 195), (65.0, 3, 65)]
)
def test_default_report_deadline_grows_with_load(
    world: JudicatorHarness, delay_bound: float | None, load: int, lost_after: int
) -> None:
    machine = world.machine()
    task = world.add(execute=SHORT_STEP, redundancy=Redundancy(delay_bound=delay_bound))
    machine.take()
    world.pass_time(20, machine)
    machine.poll(load=load)
    world.pass_time(lost_after - 22, machine)
    assert world.status(task) is Status.RUNNING
    world.pass_time(4, machine)
    assert world.status(task) is not Status.RUNNING


def test_a_run_that_waits_for_the_blob_store_is_not_lost(world: JudicatorHarness) -> None:
    machine, task = world.machine(), world.add(execute=SHORT_STEP)
    machine.take()
    world.pass_time(20, machine)
    world.blobs.is_failing = True
    machine.poll()
    world.pass_time(100, machine)
    assert world.status(task) is Status.RUNNING


def test_overdue_replica_is_killed_before_its_task_is_cancelled(world: JudicatorHarness) -> None:
    """The executor is alive and may still run it: a missed deadline does not mean the sandbox is gone."""
    machine = world.machine()
    task = world.add(execute=SHORT_STEP, redundancy=Redundancy(delay_bound=5.0))
    (assignment,) = machine.take()
    world.pass_time(17, machine)
    assert world.status(task) is Status.RETRYING
    assert world.judicator.cancel(task.id).status is Status.CANCELLING
    assert machine.poll().cancel == ((task.id, assignment.number),)
    machine.finish(assignment, killed=True)
    assert world.status(task) is Status.CANCELLED


def test_overdue_replica_is_cancelled_once_its_executor_is_lost(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add(execute=SHORT_STEP, redundancy=Redundancy(delay_bound=5.0))
    machine.take()
    world.pass_time(17, machine)
    assert world.judicator.cancel(task.id).status is Status.CANCELLING
    world.pass_time(16)
    assert world.status(task) is Status.CANCELLED


def test_a_lost_executor_can_be_forgotten(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.pass_time(16)
    world.judicator.forget_executor(machine.info.name)
    assert world.judicator.executors() == []


# -- transition --------------------------------------------------------------------------


def test_a_retry_is_sent_when_its_back_off_is_over(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.add()
    fault = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="The disk is full.")
    machine.finish(machine.take()[0], end=fault)
    assert machine.poll(vacant=1).assign == ()
    world.pass_time(1.5, machine)
    assert len(machine.poll(vacant=1).assign) == 1


def test_a_replica_past_its_report_deadline_is_given_up(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add(execute=make_step())
    (assignment,) = machine.take()
    deadline = assignment.task.replicas[0].report_deadline
    assert deadline is not None
    world.pass_time(deadline - world.clock.now() + 1, machine)
    assert world.status(task) is Status.RETRYING


def test_hung_executor_is_told_to_cancel_once_its_task_is_reassigned(
    world: JudicatorHarness,
) -> None:
    """Until the reassignment, its late result would still be accepted."""
    hung, other = world.machine("e1"), world.machine("e2")
    task = world.add(execute=SHORT_STEP, redundancy=Redundancy(delay_bound=5.0))
    (assignment,) = hung.take()
    world.pass_time(17, hung, other)
    assert hung.poll().cancel == ()
    (again,) = other.take()
    assert hung.report().cancel == ((task.id, assignment.number),)
    other.finish(again)
    assert world.status(task) is Status.SUCCESS


def test_a_task_past_its_own_deadline_fails(world: JudicatorHarness) -> None:
    task = world.add(deadline=5.0)
    world.pass_time(6)
    view = world.judicator.get(task.id)
    assert view.status is Status.FAILED
    assert reason_of(view.task) is Reason.DEADLINE


def test_task_stored_without_replicas_is_recovered(world: JudicatorHarness) -> None:
    """A task that was stored without any replica: the write after it never came."""
    task = create_task(
        make_task_request(),
        world.ids.new_task_id(world.clock.now()),
        world.clock.now(),
        world.policy,
    )
    add_tasks(world.store, [msgspec.structs.replace(task, replicas=(), transition_time=0.0)])
    world.pass_time(1)
    assert len(world.machine().poll(vacant=1).assign) == 1


def test_unassimilated_task_is_recovered(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    machine.finish(machine.take()[0])
    done = world.store.get([task.id])[task.id]
    assert done.assimilate_state is Stage.DONE
    update_tasks(world.store, [msgspec.structs.replace(done, assimilate_state=Stage.READY)])
    world.reload()
    world.pass_time(1)
    assert world.store.get([task.id])[task.id].assimilate_state is Stage.DONE


def test_executors_that_are_long_gone_cost_nothing(world: JudicatorHarness, monkeypatch) -> None:
    for number in range(5):
        world.machine(f"e{number}", f"s{number}")
    world.pass_time(90)
    queried: list[str] = []
    held_by = world.store.tasks_held_by

    def ask(name: str, limit: int) -> Any:
        queried.append(name)
        return held_by(name, limit)

    monkeypatch.setattr(world.store, "tasks_held_by", ask)
    world.pass_time(60)
    assert not {executor.name for executor in world.store.executors()}.intersection(queried)


def test_name_stays_reserved_for_one_lease_after_an_outage(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.clock.advance(300)
    judicator = world.new_judicator()
    other = FakeExecutor(judicator, registration="s2", instance_key="another")
    with pytest.raises(NameTaken):
        other.hello()
    world.pass_time(10)
    with pytest.raises(NameTaken):
        other.hello()
    assert world.executor().info == machine.info
    world.pass_time(6)  # one lease without a report
    other.hello()
    assert world.executor().info == other.info


def test_name_of_a_stopped_executor_is_free_after_an_outage(world: JudicatorHarness) -> None:
    world.machine().report(draining=True)
    world.clock.advance(300)
    other = FakeExecutor(world.new_judicator(), registration="s2", instance_key="another")
    other.hello()
    assert world.executor().info == other.info


# -- unsendable --------------------------------------------------------------------------


def test_unsendable_task_fails_after_an_hour(world: JudicatorHarness) -> None:
    machine = world.machine()
    gpu = world.add(requires=Requirements(tags=("gpu",)))
    world.clock.advance(3590)
    machine.report()
    world.pass_time(5, machine)
    assert world.status(gpu) is Status.PENDING
    world.pass_time(20, machine)
    view = world.judicator.get(gpu.id)
    assert view.status is Status.FAILED
    assert reason_of(view.task) is Reason.UNSENDABLE


def test_sendable_task_stays_pending_indefinitely(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    for _ in range(20):
        world.clock.advance(360)
        machine.report()
        world.work()
    assert world.status(task) is Status.PENDING


def test_a_task_does_not_fail_because_its_only_executor_was_just_lost(
    world: JudicatorHarness,
) -> None:
    world.add()
    world.clock.advance(7200)
    world.machine()
    world.pass_time(40)
    assert world.executor().state is ExecutorState.LOST
    assert world.judicator.counts() == {Status.PENDING: 1}


def test_no_task_fails_because_everything_was_off_over_night(world: JudicatorHarness) -> None:
    world.machine()
    world.pass_time(60)
    assert world.executor().state is ExecutorState.LOST
    task = world.add()
    world.clock.advance(10 * 3600)
    world.new_judicator()
    world.pass_time(120)  # executors take longer to start
    assert world.status(task) is Status.PENDING
    for _ in range(120):  # but this one does not come back
        world.clock.advance(30)
        world.work()
    assert reason_of(world.judicator.get(task.id).task) is Reason.UNSENDABLE


def test_replica_added_after_an_unsendable_comparison_run_gets_its_own_hour(
    world: JudicatorHarness,
) -> None:
    machines = [world.machine(name, f"of {name}") for name in ("e1", "e2")]
    redundancy = Redundancy(min_quorum=2, target_replicas=2, comparator=NumbersComparator(rel=1e-3))
    task = world.add(redundancy=redundancy)
    for machine, blank in zip(machines, (b"", b" "), strict=True):
        end = make_large_result(world.judicator, LARGE_OUTPUT + blank)
        machine.finish(*machine.take(), end=end)

    for _ in range(2):
        assert not world.status(task).done
        world.clock.advance(3500)
        for machine in machines:
            machine.report()
        world.pass_time(50, *machines)
        assert not world.status(task).done
        world.pass_time(70, *machines)
    assert len(world.judicator.get(task.id).task.replicas) == 3
    assert reason_of(world.judicator.get(task.id).task) is Reason.UNSENDABLE


def test_young_tasks_of_high_priority_do_not_hide_the_old(world: JudicatorHarness) -> None:
    machine = world.machine()
    needs = Requirements(tags=("gpu",))
    old = world.add(requires=needs)
    world.clock.advance(3601)
    for _ in range(3):
        world.judicator.add([make_task_request(requires=needs, priority=9) for _ in range(100)])
    machine.report()
    world.work()
    assert world.status(old) is Status.FAILED
    assert world.judicator.counts()[Status.PENDING] == 300


def test_isolation_below_the_cluster_minimum_makes_a_task_unsendable(
    world: JudicatorHarness,
) -> None:
    machine = world.machine(isolation=Isolation(level="none"))
    task = world.add()
    assert machine.poll(vacant=1).assign == ()
    world.clock.advance(3601)
    machine.report()
    world.work()
    assert world.status(task) is Status.FAILED


# -- blobs and output --------------------------------------------------------------------


def test_blobs_referenced_by_a_result_stay(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    machine.finish(machine.take()[0], end=make_result(b"x" * 20_000))
    world.clock.advance(7200)
    world.work()
    result = world.judicator.get(task.id).task.replicas[0].result
    assert result is not None
    assert result.execute is not None
    stdout = result.execute.stdout
    assert stdout.inline is None
    assert world.judicator.read_blob(stdout.digest, 0, 1 << 20) == b"x" * 20_000


def test_live_output_is_deleted_some_time_after_the_result(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    (assignment,) = machine.take()
    chunk = Chunk(
        task=task.id, number=assignment.number, stream="stdout", offset=0, data=b"hello\n"
    )
    machine.report(output=(chunk,))
    machine.finish(assignment)
    world.pass_time(50, machine)
    assert world.store.output_sizes(task.id, assignment.number) == {"stdout": 6}
    world.pass_time(20, machine)
    assert world.store.output_sizes(task.id, assignment.number) == {}
    assert world.judicator.follow(task.id, "", 0.0).chunks == (chunk,)


def test_live_input_is_deleted_some_time_after_the_task_ends(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add(live_input=True)
    world.judicator.write_input(task.id, -1, b"hello\n", False)
    machine.finish(machine.take()[0])
    world.pass_time(50, machine)
    assert world.judicator.read_input(task.id, 0, 0.0).data == b"hello\n"
    world.pass_time(20, machine)
    assert world.judicator.read_input(task.id, 0, 0.0).data == b""


# -- the loop ----------------------------------------------------------------------------


def test_failing_job_backs_off_without_stopping_the_others(tmp_path: Path) -> None:
    world = JudicatorHarness(tmp_path, FlakyStore)
    task = world.add(deadline=5.0)
    world.pass_time(10)
    counters = world.judicator.leader.completion_jobs.counters
    assert 1 < counters[AssimilateTasks.name].failures < 10
    assert counters[FinalizeBatches.name].passes >= 10
    assert world.status(task) is Status.FAILED


def test_the_loop_waits_no_longer_than_for_the_next_task_that_is_due(
    world: JudicatorHarness,
) -> None:
    machine = world.machine()
    assert world.judicator.leader.task_jobs.step() == 1.0
    world.add()
    machine.finish(
        machine.take()[0], end=Failure(error_class=ErrorClass.INTERNAL_FAIL, message="no")
    )
    world.clock.advance(0.75)
    assert world.judicator.leader.task_jobs.step() == pytest.approx(0.25)


@pytest.mark.parametrize("moment", ["before", "after"])
def test_starting_and_stopping_twice_or_out_of_order_is_safe(
    world: JudicatorHarness, moment: str
) -> None:
    judicator = world.judicator
    calls: dict[str, list[Callable[[], None]]] = {
        "before": [judicator.stop, judicator.start, judicator.stop],
        "after": [judicator.start, judicator.start, judicator.stop, judicator.stop],
    }
    for call in calls[moment]:
        call()
    assert not judicator.context.loop.is_leader
    assert world.registry.judicators() == []


def test_replica_of_a_lost_executor_ends_as_no_reply(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    machine.take()
    world.pass_time(16)
    replica = world.judicator.get(task.id).task.replicas[0]
    assert (replica.state, replica.outcome) == (ReplicaState.OVER, Outcome.NO_REPLY)


# -- removal -----------------------------------------------------------------------------


def add_old_task(world: JudicatorHarness, purge_after: float = 0.0) -> TaskId:
    """A task that has ended, longer ago than ``delete_delay``."""
    world.policy = Policy(delete_delay=10.0, purge_after=purge_after)
    world.new_judicator()
    task, machine = world.add(), world.machine()
    machine.finish(*machine.take())
    world.pass_time(40, machine)
    assert world.judicator.get(task.id).task.file_delete_state is Stage.INIT
    return task.id


def test_d2_a_task_is_removed_when_it_is_old_enough(
    world: JudicatorHarness,
) -> None:
    old = add_old_task(world, purge_after=100.0)
    waiting = world.add()
    world.pass_time(30)
    assert world.judicator.get(old)
    world.pass_time(70)
    with pytest.raises(NotFound):
        world.judicator.get(old)
    assert world.judicator.get(waiting.id)


def test_d2_purging_neither_reads_batches_nor_pauses_between_pages(world, monkeypatch) -> None:
    monkeypatch.setattr("accord.judicator.daemons.purge.PURGE_PAGE_SIZE", 2)
    world.policy = Policy(purge_after=5.0)
    world.new_judicator()
    batch = world.judicator.create_batch(NewBatch(user=ALICE, source=BatchSource.LIST))
    world.judicator.extend_batch(batch.id, 0, [make_task_request()] * 10, True)
    world.judicator.cancel_batch(batch.id)
    ids = [world.judicator.cancel(world.add().id).task.id for _ in range(7)]
    world.pass_time(1)
    assert len(world.store.purge_keys("", "~", 100)) == 7
    world.pass_time(35)
    assert world.store.get(ids) == {}


def test_d2_tasks_are_never_purged_by_default(world: JudicatorHarness) -> None:
    old = add_old_task(world)
    world.pass_time(200)
    assert world.judicator.get(old)


def test_task_is_deleted_after_its_ttl(world: JudicatorHarness) -> None:
    machine = world.machine()
    short, usual = world.add(ttl=100.0).id, world.add().id
    for _ in range(2):
        machine.finish(*machine.take())
    world.pass_time(90, machine)
    assert world.judicator.get(short)
    world.pass_time(15, machine)
    with pytest.raises(NotFound):
        world.judicator.get(short)
    assert world.judicator.get(usual)


def test_d2_tasks_of_a_batch_stay_as_long_as_it_does(world: JudicatorHarness) -> None:
    world.policy = Policy(delete_delay=10.0, purge_after=20.0)
    world.new_judicator()
    batch = world.judicator.create_batch(NewBatch(user=ALICE, source=BatchSource.LIST))
    world.judicator.extend_batch(batch.id, 0, [make_task_request()], True)
    machine = world.machine()
    machine.finish(*machine.take())
    world.pass_time(120, machine)
    assert world.judicator.batch(batch.id).counters.counts == {Status.SUCCESS: 1}
