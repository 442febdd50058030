"""How an executor's reputation affects its assignments, its credit and the explanations."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.state_machine import create_task
from accord.core.lifecycle.status import Status
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.replica import Outcome, Validity
from accord.core.model.result import ErrorClass, Failure, inline_content
from accord.core.model.spec import JsonComparator, Redundancy
from accord.core.model.task import Task
from accord.core.scheduling.executor import Credit
from accord.core.scheduling.reputation import AuditPolicy, Reliability, TrustPolicy
from accord.judicator.scheduler.messages import AddTasks
from accord.ports.reports import AssignedReplica
from tests.support.builders import spec_from_preset
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, make_result, make_task_request, task_names
from tests.support.store_writes import commit

BROKEN = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="the disk is full")
RETRY = {"redundancy": Redundancy(max_error_replicas=9)}


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    return JudicatorHarness(tmp_path)


def store_task(world: JudicatorHarness, redundancy: Redundancy, **changes: Any) -> Task:
    """Store a task as admission would store it."""
    now = world.store.now()
    new = make_task_request(redundancy=redundancy, **changes)
    task = create_task(new, world.ids.new_task_id(now), now, world.policy)
    world.judicator.context.loop.call(AddTasks([task]))
    return task


def poll_names(machine: FakeExecutor, vacant: int = 2) -> list[str]:
    """The names of the tasks that a poll gives."""
    return task_names([a.task for a in machine.poll(vacant=vacant).assign])


def result_with_cpu(seconds: float, stdout: bytes = b"hello\n") -> Any:
    """A result that took that much CPU time."""
    result = make_result(stdout)
    assert result.execute
    return msgspec.structs.replace(
        result, execute=msgspec.structs.replace(result.execute, cpu_time=seconds)
    )


def fail(world: JudicatorHarness, machine: FakeExecutor, times: int, class_: str = "any") -> None:
    """Make the executor fail ``times`` tasks in a row. Each task is then cancelled."""
    for _ in range(times):
        task = world.add(name="bad", labels={} if class_ == "any" else {"app": class_})
        (sent,) = machine.take()
        machine.finish(sent, end=BROKEN)
        world.judicator.cancel(task.id)


# -- quarantine --------------------------------------------------------------------------


def test_an_executor_that_fails_in_a_row_gets_one_probe_after_a_minute(
    world: JudicatorHarness,
) -> None:
    machine = world.machine()
    fail(world, machine, 5)
    for name in "abc":
        world.add(name=name)
    assert poll_names(machine) == []
    world.pass_time(59.5, machine)
    assert poll_names(machine) == []
    world.pass_time(0.5, machine)
    (probe,) = machine.poll(vacant=2).assign
    assert machine.poll(vacant=1).assign == ()
    machine.finish(probe)
    assert poll_names(machine) == ["b", "c"]


def test_a_probe_that_fails_doubles_the_pause(world: JudicatorHarness) -> None:
    machine = world.machine()
    fail(world, machine, 5)
    world.pass_time(60, machine)
    fail(world, machine, 1)
    world.add(name="next")
    world.pass_time(119.5, machine)
    assert poll_names(machine) == []
    world.pass_time(0.5, machine)
    assert poll_names(machine) == ["next"]


def test_the_quarantine_of_one_class_keeps_no_other_work_away(world: JudicatorHarness) -> None:
    machine = world.machine()
    fail(world, machine, 5, "seti")
    for number in range(100):
        world.add(name=f"seti {number}", labels={"app": "seti"}, priority=5)
    world.add(name="python", spec=_python())
    assert poll_names(machine, 1) == ["python"]


def test_quarantine_does_not_block_other_classes_in_the_same_queue(world: JudicatorHarness) -> None:
    machine = world.machine()
    fail(world, machine, 5, "seti")
    for number in range(30):
        world.add(name=f"seti {number}", labels={"app": "seti"}, priority=5)
    for name in "abc":
        world.add(name=name)
    assert poll_names(machine, 2) == ["a", "b"]


def _python() -> Any:
    return spec_from_preset("python", inline_content(b"1"))


def test_task_withheld_by_quarantine_goes_to_another_executor(world: JudicatorHarness) -> None:
    bad, good = world.machine(), world.machine("e2")
    fail(world, bad, 5)
    world.add(name="a")
    assert poll_names(bad) == []
    assert poll_names(good) == ["a"]


def test_a_power_cut_is_no_failure(world: JudicatorHarness) -> None:
    """A task may have caused it."""
    machine = world.machine(slots=8)
    other = world.machine("e2")
    for _ in range(8):
        world.add()
    machine.take(8)
    world.pass_time(16, other)
    machine.hello()
    (reputation,) = world.executor().reputations
    assert (reputation.failures, reputation.note) == (0, "")


def test_release_ends_a_quarantine(world: JudicatorHarness) -> None:
    machine = world.machine()
    fail(world, machine, 5)
    world.add(name="a")
    assert poll_names(machine) == []
    (reputation,) = world.judicator.release_executor(machine.info.name).reputations
    assert reputation.note == ""
    assert poll_names(machine) == ["a"]
    assert world.store.reliability()[0].failures == 0


def test_another_judicator_knows_of_a_quarantine_from_the_store(world: JudicatorHarness) -> None:
    fail(world, world.machine(), 5)
    world.judicator.housekeeping.step()
    world.add(name="a")
    world.new_judicator().housekeeping.step()
    assert poll_names(world.machine(registration="s2")) == []


def test_another_installation_of_the_name_is_not_blamed(world: JudicatorHarness) -> None:
    fail(world, world.machine(), 5)
    world.add(name="a")
    world.pass_time(20)
    assert poll_names(world.machine(registration="s2", instance_key="another")) == ["a"]


# -- the day's quota ---------------------------------------------------------------------


def test_daily_quota_blocks_assignments_until_the_next_day(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.seed_reliability("e1", quota=1)
    world.add(name="a")
    world.add(name="b")
    assert poll_names(machine, 2) == ["a"]
    assert poll_names(machine, 1) == []
    assert "has reached its limit of 1 tasks of any a day" in world.executor().reputations[0].note
    world.pass_time(1)
    world.clock.advance(86400)
    machine.report()
    assert poll_names(machine, 1) == ["b"]


def test_success_raises_the_quota(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.seed_reliability("e1", quota=1)
    for _ in range(3):
        world.add()
    (sent,) = machine.take()
    assert poll_names(machine, 1) == []
    machine.finish(sent)
    assert len(poll_names(machine, 2)) == 2


# -- trust -------------------------------------------------------------------------------

ADAPTIVE = Redundancy(min_quorum=2, target_replicas=2, adaptive=True)


def test_untrusted_executor_needs_the_full_quorum(world: JudicatorHarness) -> None:
    machine, other = world.machine(), world.machine("e2")
    task = store_task(world, ADAPTIVE)
    machine.finish(*machine.take())
    assert world.status(task) is not Status.SUCCESS
    other.finish(*other.take())
    assert world.status(task) is Status.SUCCESS
    stored = world.judicator.get(task.id).task
    assert [r.validity for r in stored.replicas] == [Validity.VALID] * 2
    assert world.store.reliability() == []
    world.work()
    assert [(r.executor, r.confirmed_results) for r in world.store.reliability()] == [
        ("e1", 1),
        ("e2", 1),
    ]


def test_trusted_executor_needs_no_quorum(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.seed_reliability("e1", confirmed_results=50)
    assert world.executor().reputations[0].trusted
    task = store_task(world, ADAPTIVE)
    machine.finish(*machine.take())
    assert world.status(task) is Status.SUCCESS
    assert len(world.judicator.get(task.id).task.replicas) == 1


def test_a_task_that_is_drawn_for_a_check_is_run_twice(world: JudicatorHarness) -> None:
    world.ids = type(world.ids)(jitter=0.07)
    world.new_judicator()
    machine = world.machine()
    world.seed_reliability("e1", confirmed_results=1000)
    task = store_task(world, ADAPTIVE)
    machine.finish(*machine.take())
    assert len(world.judicator.get(task.id).task.replicas) == 2


def test_caught_executor_is_suspended_and_restarts_probation(world: JudicatorHarness) -> None:
    world.trust, world.audits = TrustPolicy(min_spot_check_rate=1.0), AuditPolicy(sample=0)
    world.new_judicator()
    liar, one, other = (world.machine(name) for name in ("e1", "e2", "e3"))
    world.seed_reliability("e1", confirmed_results=world.trust.probation)
    store_task(world, Redundancy(min_quorum=3, target_replicas=3, adaptive=True))
    for machine, stdout in ((liar, b"no"), (one, b"yes"), (other, b"yes")):
        machine.finish(*machine.take(), end=make_result(stdout))
    world.add(name="next")
    assert poll_names(liar) == []
    (reputation,) = world.executor().reputations
    assert (reputation.invalid_results, reputation.trusted) == (1, False)
    assert reputation.note.startswith("no tasks of any until")
    world.pass_time(600, liar, one)
    assert poll_names(liar) == ["next"]


def _contradict(
    world: JudicatorHarness, machines: Sequence[FakeExecutor], outputs: Sequence[bytes]
) -> None:
    """Each executor polls and reports its own entry of ``outputs``."""
    for machine, stdout in zip(machines, outputs, strict=True):
        for assignment in machine.poll(vacant=1).assign:
            machine.finish(assignment, end=make_result(stdout))
    world.work()


def test_nondeterministic_program_suspends_no_executor(world: JudicatorHarness) -> None:
    machines = [world.machine(name) for name in ("e1", "e2", "e3")]
    for _ in range(6):
        world.add(labels={"app": "python"}, redundancy=ADAPTIVE)
        for outputs in ((b"0", b"1", b"1"), (b"1", b"0", b"0")):
            _contradict(world, machines, outputs)
    mine = world.add(user="bob", name="mine", language="python")
    assert [poll_names(machine) for machine in machines] == [["mine"], [], []]
    (reputation,) = [s for s in world.executor().reputations if s.task_class == "app:python"]
    assert reputation.invalid_results
    assert not reputation.note
    assert mine.user == "bob"


def test_what_programs_print_quarantines_nobody(world: JudicatorHarness) -> None:
    machine = world.machine(slots=20)
    redundancy = Redundancy(
        min_quorum=6,
        target_replicas=6,
        max_success_replicas=8,
        max_total_replicas=20,
        distinct="none",
        comparator=JsonComparator(),
    )
    task = world.add(redundancy=redundancy)
    sent = [assignment for _ in range(6) for assignment in machine.take()]
    for number, assignment in enumerate(sent):
        machine.finish(assignment, end=make_result(b"no json %d" % number))
    outcomes = {r.outcome for r in world.judicator.get(task.id).task.replicas}
    assert Outcome.VALIDATE_ERROR in outcomes
    (reputation,) = world.executor().reputations
    assert (reputation.failures, reputation.invalid_results, reputation.note) == (0, 0, "")


# -- retries ------------------------------------------------------


def enable_retry_boost(world: JudicatorHarness, bump: int = 20) -> None:
    """Let retries have a higher priority."""
    world.policy = msgspec.structs.replace(world.policy, priority_on_over=bump)
    world.new_judicator()


def failed_once(world: JudicatorHarness, first: FakeExecutor, **changes: Any) -> Task:
    """A task that failed on that executor, its next replica ready to be sent."""
    task = world.add(**RETRY, **changes)
    first.finish(*first.take(), end=BROKEN)
    world.pass_time(1.5, first)
    return task


def test_a_retry_goes_before_others_by_its_bump(world: JudicatorHarness) -> None:
    enable_retry_boost(world, 5)
    first, other = world.machine(), world.machine("e2")
    failed_once(world, first, name="retry")
    world.add(name="early", priority=4)
    assert poll_names(other) == ["retry", "early"]


# -- credit ------------------------------------------------------------------------------


def test_valid_replicas_earn_equal_credit_for_users_and_owners(world: JudicatorHarness) -> None:
    fast = world.machine(benchmark=2.0, owner="lab")
    slow = world.machine("e2", benchmark=1.0, owner="home")
    task = store_task(world, Redundancy(min_quorum=2, target_replicas=2))
    (one,), (other,) = fast.take(), slow.take()
    world.clock.advance(4)
    fast.finish(one, end=result_with_cpu(3.0))
    slow.finish(other, end=result_with_cpu(4.0))
    assert [r.credit for r in world.judicator.get(task.id).task.replicas] == [5.0, 5.0]
    assert [world.executor(name).credit for name in ("e1", "e2")] == [5.0, 5.0]
    world.work()
    owners = {"home": 5.0, "lab": 5.0}
    assert world.judicator.credit() == Credit(users={"alice": 10.0}, owners=owners)


def test_late_valid_replica_earns_the_same_credit(world: JudicatorHarness) -> None:
    machines = [world.machine(name) for name in ("e1", "e2", "e3")]
    task = store_task(world, Redundancy(min_quorum=2, target_replicas=3))
    sent = [machine.take()[0] for machine in machines]
    world.clock.advance(9)
    for machine, assignment, seconds in zip(machines, sent, (2.0, 4.0, 99.0), strict=True):
        machine.finish(assignment, end=result_with_cpu(seconds))
    assert [r.credit for r in world.judicator.get(task.id).task.replicas] == [3.0] * 3
    world.work()
    assert world.judicator.credit().users == {"alice": 9.0}


def test_invalid_replica_earns_nothing(world: JudicatorHarness) -> None:
    machines = [world.machine(name) for name in ("e1", "e2", "e3")]
    store_task(world, Redundancy(min_quorum=3, target_replicas=3))
    sent = [machine.take()[0] for machine in machines]
    world.clock.advance(2)
    for machine, assignment, stdout in zip(machines, sent, (b"no", b"yes", b"yes"), strict=True):
        machine.finish(assignment, end=result_with_cpu(2.0, stdout))
    assert [world.executor(name).credit for name in ("e1", "e2", "e3")] == [0.0, 2.0, 2.0]


@pytest.mark.parametrize("benchmark", [0.0, -1.0, 1001.0, float("inf")])
def test_implausible_benchmark_is_rejected(world: JudicatorHarness, benchmark: float) -> None:
    with pytest.raises(Invalid, match="benchmark"):
        world.machine(benchmark=benchmark)


# -- explanations ------- ----------------------------------------------------------------


def test_explain_names_quarantined_executors(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add(name="a", labels={"app": "seti"})
    before = world.judicator.explain(task.id)
    world.judicator.cancel(task.id)
    fail(world, machine, 5, "seti")
    waiting = world.add(name="b", labels={"app": "seti"})
    assert world.judicator.explain(waiting.id) == (
        f"{before} These executors do not get it now: e1 (quarantined for seti until 22:14 UTC after"
        " 5 failures in a row; then it gets one task as a test; only for the user whose tasks failed)."
    )
    other = world.add(name="c")
    assert "do not get it now" not in world.judicator.explain(other.id)


def test_reputation_is_flushed_on_stop(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.judicator.start()
    world.add()
    machine.finish(*machine.take())
    world.judicator.stop()
    (record,) = world.store.reliability()
    assert (record.sent_today, record.quota) == (1, world.trust.daily_quota + 1)


def test_duplicate_report_counts_once(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.add()
    (sent,) = machine.take()
    _deliver_twice(machine, sent)
    assert world.executor().reputations[0].failures == 1


def _deliver_twice(machine: FakeExecutor, sent: AssignedReplica) -> None:
    machine.finish(sent, end=BROKEN)
    machine.finish(sent, end=BROKEN)


def test_failed_commit_does_not_affect_reputation(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_arguments: object) -> None:
        raise Unavailable

    machine = world.machine()
    world.add()
    (sent,) = machine.take()
    world.work()
    monkeypatch.setattr(world.store, "commit", refuse)
    with pytest.raises(Unavailable):
        machine.finish(sent, end=BROKEN)
    monkeypatch.undo()
    machine.finish(sent, end=BROKEN)
    (reputation,) = world.executor().reputations
    assert (reputation.failures, reputation.sent_today) == (1, 1)


def test_forgetting_an_executor_clears_its_reputation(world: JudicatorHarness) -> None:
    machine = world.machine()
    fail(world, machine, 5)
    world.pass_time(16)
    world.judicator.forget_executor(machine.info.name)
    world.add(name="a")
    assert poll_names(world.machine(registration="s2")) == ["a"]


def test_reputation_is_loaded_on_start(world: JudicatorHarness) -> None:
    machine = world.machine()
    record = Reliability(executor=machine.info.name, task_class="any", confirmed_results=7)
    commit(world.store, reliability=[record])
    judicator = world.new_judicator()
    judicator.start()
    assert world.executor().reputations[0].confirmed_results == 7
    judicator.stop()
