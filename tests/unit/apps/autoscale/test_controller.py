"""Pools grow and shrink with the load, and scaling never kills a running task."""

from __future__ import annotations

import random  # noqa: TID251  # seeded
from collections.abc import Collection
from pathlib import Path
from typing import Any

import pytest

from accord.apps.autoscale.client import PoolStub
from accord.apps.autoscale.controller import MAX_COUNTED_QUEUES
from accord.apps.autoscale.handler import PoolHandler
from accord.apps.autoscale.planner import PoolRecord, ScalingDecision
from accord.apps.autoscale.settings import PoolSettings
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import Setup, Workspace
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.core.model.ids import ExecutorName
from accord.core.model.spec import Redundancy, Requirements
from accord.core.model.user import LOCAL_USER
from accord.core.scheduling.executor import ExecutorState
from accord.judicator.scheduler.messages import Disconnect
from accord.ports.reports import AssignedReplica
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor
from tests.support.memory.scaler import MemoryScaler
from tests.support.pools import assign

COOLDOWN_SECONDS = 30.0
LEASE_SECONDS = 15.0
SCALE_UP_SECONDS = 2.0
"""Time within which more executors are requested."""


LAB: dict[str, Any] = {"name": "lab", "maximum": 4, "cooldown": COOLDOWN_SECONDS}


class Lab:
    """A judicator with a pool, whose machines start when a test says so."""

    def __init__(self, root: Path, lease: float = LEASE_SECONDS, **pool: Any) -> None:
        self.world = JudicatorHarness(root, lease=lease, reconnect=lease / 5)
        self.scaler = MemoryScaler("lab")
        self.world.pools = [PoolSettings(**LAB | pool)]
        self.world.scalers = {"lab": self.scaler}
        self.world.new_judicator()
        self.running: dict[str, FakeExecutor] = {}

    def boot(self) -> None:
        """Let all machines that were asked for come up, and those that were removed end."""
        machines = self.scaler.list_machines()
        for name in machines:
            if name not in self.running:
                self.running[name] = self.world.machine(name, slots=2)
        self.running = {name: m for name, m in self.running.items() if name in machines}

    def pass_time(self, seconds: float) -> None:
        self.world.pass_time(seconds, *self.running.values())

    @property
    def record(self) -> PoolRecord:
        record = PoolStub(self.world.judicator.channel).list_pools().get("lab")
        assert record is not None
        return record

    @property
    def last_decision(self) -> ScalingDecision:
        return self.record.decisions[-1]


@pytest.fixture
def lab(tmp_path: Path) -> Lab:
    return Lab(tmp_path)


def test_an_executor_is_started_within_two_seconds_of_the_first_task(lab: Lab) -> None:
    lab.pass_time(60)
    assert lab.scaler.list_machines() == []
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    assert len(lab.scaler.list_machines()) == 1
    assert (
        lab.last_decision.previous_size,
        lab.last_decision.desired_size,
        lab.last_decision.start,
    ) == (0, 1, 1)
    assert lab.last_decision.pending == {"any": 1}


def test_pool_grows_to_fit_the_tasks_once_an_executor_reports_its_capacity(lab: Lab) -> None:
    for _ in range(5):
        lab.world.add()
    lab.pass_time(10)
    assert len(lab.scaler.list_machines()) == 1
    lab.boot()
    lab.running["lab-1"].take(2)
    lab.pass_time(SCALE_UP_SECONDS)
    assert len(lab.scaler.list_machines()) == 3  # 2 slots each


def test_no_more_than_the_maximum_are_started(lab: Lab) -> None:
    for _ in range(50):
        lab.world.add()
    for _ in range(5):
        lab.pass_time(SCALE_UP_SECONDS)
        lab.boot()
    assert len(lab.scaler.list_machines()) == 4


def test_idle_executors_are_drained_removed_and_forgotten(lab: Lab) -> None:
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.pass_time(COOLDOWN_SECONDS + 3)
    assert lab.world.executor("lab-1").state is ExecutorState.DRAINING
    assert lab.scaler.list_machines() == ["lab-1"]
    lab.pass_time(LEASE_SECONDS + 3)
    assert lab.scaler.removed == ["lab-1"]
    lab.boot()
    lab.pass_time(2 * LEASE_SECONDS)
    assert lab.world.judicator.executors() == []
    assert lab.record.desired_size == 0


def test_busy_executor_is_never_removed(lab: Lab) -> None:
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    assigned = lab.running["lab-1"].take()
    PoolStub(lab.world.judicator.channel).pin_pool_size("lab", 0)
    lab.pass_time(50)  # it may run for a minute
    assert lab.world.executor("lab-1").state is ExecutorState.DRAINING
    assert lab.scaler.removed == []
    lab.running["lab-1"].finish(*assigned)
    lab.pass_time(LEASE_SECONDS + 3)
    assert lab.scaler.removed == ["lab-1"]


def test_executor_with_a_workspace_is_not_removed(lab: Lab) -> None:
    channel = lab.world.judicator.channel
    lab.pass_time(1)
    PoolStub(channel).pin_pool_size("lab", 1)
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()

    workspace = Workspace(
        id="w",
        user=LOCAL_USER,
        template="",
        setup=Setup(),
        executor="lab-1",
        session="s1",
    )
    channel.call(WorkspaceCalls.create_workspace, workspace)

    PoolStub(channel).pin_pool_size("lab", 0)
    lab.pass_time(50)
    assert lab.scaler.removed == []
    assert channel.call(WorkspaceCalls.open_workspace, "lab-1", "w", 0).lease.is_draining

    channel.call(WorkspaceCalls.delete_workspace, "w")
    lab.pass_time(LEASE_SECONDS + 3)
    assert lab.scaler.removed == ["lab-1"]


def test_drained_executor_is_reused_before_another_is_started(lab: Lab) -> None:
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.pass_time(COOLDOWN_SECONDS + 3)
    assert lab.world.executor("lab-1").state is ExecutorState.DRAINING
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    assert lab.world.executor("lab-1").state is ExecutorState.ONLINE
    assert lab.last_decision.resume == ("lab-1",)
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    assert lab.scaler.list_machines() == ["lab-1"]


def test_drained_executor_that_is_needed_while_cut_off_resumes_on_its_return(lab: Lab) -> None:
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    machine = lab.running["lab-1"]
    machine.finish(*machine.take())
    lab.pass_time(COOLDOWN_SECONDS + 3)

    lab.world.judicator.context.loop.call(Disconnect(machine.info.name, machine.info.registration))
    lab.world.pass_time(LEASE_SECONDS / 3)
    assert lab.world.executor("lab-1").state is ExecutorState.LOST
    lab.world.add()
    lab.world.pass_time(2 * SCALE_UP_SECONDS)

    machine.hello()
    lab.pass_time(SCALE_UP_SECONDS)
    assert lab.world.executor("lab-1").state is ExecutorState.ONLINE
    assert lab.scaler.list_machines() == ["lab-1"]


def test_minimum_size_is_maintained_without_work(tmp_path: Path) -> None:
    lab = Lab(tmp_path, minimum=2)
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.pass_time(300)
    assert lab.scaler.list_machines() == ["lab-1", "lab-2"]


def test_a_dry_run_says_what_would_be_done_and_does_nothing(tmp_path: Path) -> None:
    lab = Lab(tmp_path, dry_run=True)
    lab.world.add()
    lab.pass_time(10)
    assert lab.scaler.list_machines() == []
    assert (lab.last_decision.desired_size, lab.last_decision.start, lab.last_decision.dry_run) == (
        1,
        1,
        True,
    )
    assert len(lab.record.decisions) == 1


def test_executor_that_does_not_start_is_replaced(tmp_path: Path) -> None:
    lab = Lab(tmp_path, startup_timeout=100.0)
    lab.world.add()
    lab.pass_time(90)
    assert lab.scaler.list_machines() == ["lab-1"]
    lab.pass_time(20)
    assert lab.scaler.list_machines() == ["lab-2"]


def test_dead_executor_is_replaced_and_its_task_runs_again(lab: Lab) -> None:
    task = lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.running["lab-1"].take()
    lab.scaler.remove([ExecutorName("lab-1")])  # as a cloud takes a machine away
    lab.boot()
    lab.pass_time(LEASE_SECONDS + 5)
    assert lab.scaler.list_machines() == ["lab-2"]
    lab.boot()
    (assignment,) = lab.running["lab-2"].take()
    assert assignment.task.id == task.id
    lab.pass_time(LEASE_SECONDS)
    assert [executor.name for executor in lab.world.judicator.executors()] == ["lab-2"]


def test_administrator_pins_and_unpins_the_pool_size(lab: Lab) -> None:
    lab.pass_time(1)
    PoolStub(lab.world.judicator.channel).pin_pool_size("lab", 3)
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.pass_time(300)
    assert len(lab.scaler.list_machines()) == 3
    PoolStub(lab.world.judicator.channel).pin_pool_size("lab", -1)
    lab.pass_time(COOLDOWN_SECONDS + LEASE_SECONDS + 5)
    assert lab.scaler.list_machines() == []
    with pytest.raises(Invalid, match="between 0 and the pool's maximum, 4"):
        PoolStub(lab.world.judicator.channel).pin_pool_size("lab", 5)
    with pytest.raises(NotFound, match="There are: lab"):
        PoolStub(lab.world.judicator.channel).pin_pool_size("labs", 1)


def test_manually_drained_executor_is_left_alone(lab: Lab) -> None:
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.world.judicator.drain_executor(lab.running["lab-1"].info.name)
    lab.pass_time(300)
    assert lab.scaler.removed == []
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    assert lab.scaler.list_machines() == ["lab-1", "lab-2"]


def test_quorum_starts_distinct_executors(lab: Lab) -> None:
    lab.world.add(redundancy=Redundancy(min_quorum=2, target_replicas=2))
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.running["lab-1"].take()
    lab.pass_time(SCALE_UP_SECONDS)
    assert len(lab.scaler.list_machines()) == 2


def test_scaler_failure_is_reported_and_retried(lab: Lab) -> None:
    grow = lab.scaler.grow

    def fail(total: int) -> None:
        raise Unavailable("The cloud does not answer.")

    lab.scaler.grow = fail  # type: ignore[method-assign]
    lab.world.add()
    lab.pass_time(10)
    assert lab.record.error == "The cloud does not answer."
    lab.scaler.grow = grow  # type: ignore[method-assign]
    lab.pass_time(30)
    assert lab.scaler.list_machines() == ["lab-1"]
    assert lab.record.error == ""


def test_tasks_do_not_fail_while_a_pool_could_start_an_executor(lab: Lab) -> None:
    def fail(total: int) -> None:
        raise Unavailable("The cloud does not answer.")

    lab.scaler.grow = fail  # type: ignore[method-assign]
    task = lab.world.add()
    lab.pass_time(1)
    lab.world.clock.advance(2 * lab.world.policy.unsendable_after)
    lab.pass_time(30)
    assert not lab.world.status(task).done
    lab.world.pools = []  # and where there is no pool any more
    lab.world.new_judicator()
    lab.pass_time(1)
    lab.world.clock.advance(2 * lab.world.policy.unsendable_after)
    lab.pass_time(30)
    assert lab.world.status(task).done


def test_external_pool_counts_its_executors_and_shrinks_only_when_all_are_idle(
    tmp_path: Path,
) -> None:
    lab = Lab(tmp_path)
    lab.world.scalers = {}
    lab.world.new_judicator()

    lab.world.add()
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    assert lab.record.desired_size == 1

    first, second = (lab.world.machine(f"lab-{n}", slots=2, pool="lab") for n in "ab")
    lab.running = {"a": first, "b": second}
    held, done = first.take(), second.take()
    lab.pass_time(SCALE_UP_SECONDS)
    assert lab.record.desired_size == 2  # though both would fit on one
    assert lab.last_decision.reason == "These executors are busy."

    second.finish(*done)
    lab.pass_time(50)  # the other may run for a minute
    assert lab.record.desired_size == 2

    first.finish(*held)
    lab.pass_time(COOLDOWN_SECONDS + 3)
    assert lab.record.desired_size == 0
    assert lab.world.executor("lab-a").state is ExecutorState.ONLINE


def test_external_pool_keeps_a_manually_drained_executor_until_its_task_ends(
    tmp_path: Path,
) -> None:
    lab = Lab(tmp_path)
    lab.world.scalers = {}
    lab.world.new_judicator()
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.running = {"a": lab.world.machine("lab-a", slots=2, pool="lab")}
    held = lab.running["a"].take()
    lab.world.judicator.drain_executor(lab.running["a"].info.name)
    lab.pass_time(50)  # it may run for a minute
    assert lab.record.desired_size == 1
    lab.world.add()
    lab.pass_time(2 * SCALE_UP_SECONDS)
    assert lab.record.desired_size == 2  # the drained one is one of them
    lab.running["b"] = lab.world.machine("lab-b", slots=2, pool="lab")
    lab.running["b"].finish(*lab.running["b"].take())
    lab.running["a"].finish(*held)
    lab.pass_time(COOLDOWN_SECONDS + 3)
    assert lab.record.desired_size == 0


def test_external_pools_count_executors_by_their_pool_and_not_by_name(tmp_path: Path) -> None:
    lab = Lab(tmp_path)
    lab.world.pools.append(PoolSettings(name="lab-gpu"))
    lab.world.scalers = {}
    lab.world.new_judicator()
    pools = {"lab-gpu-a": "lab-gpu", "lab-gpu-b": "lab", "lab-c": ""}
    lab.running = {name: lab.world.machine(name, pool=pool) for name, pool in pools.items()}
    lab.pass_time(SCALE_UP_SECONDS)
    assert [
        record.machine_names for record in PoolStub(lab.world.judicator.channel).list_pools().items
    ] == [
        ("lab-gpu-b",),
        ("lab-gpu-a",),
    ]


def test_unservable_tasks_do_not_hide_servable_ones(lab: Lab) -> None:
    lab.pass_time(1)
    PoolStub(lab.world.judicator.channel).pin_pool_size("lab", 1)
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    PoolStub(lab.world.judicator.channel).pin_pool_size("lab", -1)
    lab.pass_time(COOLDOWN_SECONDS + LEASE_SECONDS + 5)
    assert lab.scaler.list_machines() == []  # and it is known what they are like
    for number in range(MAX_COUNTED_QUEUES):
        lab.world.add(requires=Requirements(tags=(f"t{number}",)))
    lab.world.clock.advance(1)
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    assert len(lab.scaler.list_machines()) == 1


def test_failed_removal_does_not_block_scale_up(lab: Lab) -> None:
    def fail(names: Collection[ExecutorName]) -> None:
        raise Unavailable("The cloud does not answer.")

    lab.scaler.remove = fail  # type: ignore[method-assign]
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.pass_time(COOLDOWN_SECONDS + LEASE_SECONDS + 20)
    assert lab.record.error == "The cloud does not answer."
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    assert lab.scaler.list_machines() == ["lab-1", "lab-2"]


def test_pool_reports_why_its_machines_do_not_start(lab: Lab) -> None:
    lab.scaler.waits_for = "There is no room."
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    assert lab.record.error == "There is no room."
    lab.scaler.waits_for = ""
    lab.boot()
    lab.pass_time(SCALE_UP_SECONDS)
    assert lab.record.error == ""


def test_removal_completes_before_scale_up(lab: Lab) -> None:
    """A scaler that knows only a number would keep it."""
    calls: list[tuple[float, str]] = []
    grow, remove = lab.scaler.grow, lab.scaler.remove

    def growing(total: int) -> None:
        calls.append((lab.world.clock.now(), "grow"))
        grow(total)

    def removing(names: Collection[ExecutorName]) -> None:
        calls.append((lab.world.clock.now(), "remove"))
        remove(names)

    lab.scaler.grow, lab.scaler.remove = growing, removing  # type: ignore[method-assign]
    lab.world.add()
    # It does not start, and another takes its place.
    lab.pass_time(lab.world.pools[0].max_startup_seconds + 5)
    assert [operation for _, operation in calls] == ["grow", "remove", "grow"]
    assert calls[1][0] < calls[2][0]


def test_hanging_scalers_do_not_block_other_pools_from_shrinking(lab: Lab) -> None:
    def hang() -> list[ExecutorName]:
        lab.world.clock.advance(6)
        raise Unavailable("The cloud does not answer.")

    for name in ("one", "two"):
        hanging = MemoryScaler(name)
        hanging.list_machines = hang  # type: ignore[method-assign]
        lab.world.scalers[name] = hanging
        lab.world.pools.insert(0, PoolSettings(name=name))
    lab.world.new_judicator()
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.pass_time(COOLDOWN_SECONDS + LEASE_SECONDS + 5)
    assert lab.scaler.removed == ["lab-1"]


def test_next_pool_takes_over_if_a_scaler_fails(lab: Lab) -> None:
    def fail(total: int) -> None:
        raise Unavailable("The cloud does not answer.")

    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.running["lab-1"].take()  # and it is known what they are like
    lab.scaler.grow = fail  # type: ignore[method-assign]
    other = lab.world.scalers["other"] = MemoryScaler("other")
    lab.world.pools.append(PoolSettings(name="other"))
    lab.world.new_judicator()
    lab.pass_time(LEASE_SECONDS)  # until it leads
    assert other.list_machines() == []
    lab.world.add()
    lab.world.add()
    lab.pass_time(2 * SCALE_UP_SECONDS)
    assert other.list_machines() == ["other-1"]


def test_drained_executor_must_be_empty_for_a_lease_despite_a_slow_scaler(
    lab: Lab,
) -> None:
    slow = lab.world.scalers["slow"] = MemoryScaler("slow")
    lab.world.pools.insert(0, PoolSettings(name="slow", maximum=0))
    lab.world.new_judicator()
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    PoolStub(lab.world.judicator.channel).pin_pool_size("lab", 0)

    def answer_late() -> list[ExecutorName]:
        if lab.world.executor("lab-1").state is ExecutorState.DRAINING:
            del slow.list_machines
            lab.world.clock.advance(2 * LEASE_SECONDS)
            lab.running["lab-1"].report()
        return []

    slow.list_machines = answer_late  # type: ignore[method-assign]
    lab.pass_time(LEASE_SECONDS - 1)
    assert slow.list_machines != answer_late
    assert lab.scaler.removed == []
    lab.pass_time(SCALE_UP_SECONDS + 1)
    assert lab.scaler.removed == ["lab-1"]


def test_judicator_with_other_pools_preserves_existing_records(lab: Lab) -> None:
    lab.pass_time(1)
    PoolStub(lab.world.judicator.channel).pin_pool_size("lab", 2)
    others = PoolHandler(lab.world.store, ["attic"])
    assert others.list_pools().items == ()
    assert others.replace_if_unchanged(PoolRecord(pool=PoolSettings(name="attic")), None)
    assert lab.record.pinned_size == 2


def test_executor_that_ended_without_a_judicator_is_forgotten(lab: Lab) -> None:
    lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.pass_time(1)
    lab.scaler.remove(lab.scaler.list_machines())  # as when the server stops
    lab.boot()
    lab.world.new_judicator()
    lab.pass_time(3 * LEASE_SECONDS)
    assert lab.world.judicator.executors() == []


ROUNDS = [(0, 60), *(pytest.param(seed, 250, marks=pytest.mark.soak) for seed in (1, 2, 3, 4))]
"""Seeds, each with so many decisions."""


@pytest.mark.parametrize(("seed", "decisions"), ROUNDS)
def test_random_scaling_never_kills_a_running_task(
    tmp_path: Path, seed: int, decisions: int
) -> None:
    """Executors poll for work at the very moment at which machines are removed."""
    rng, lease = random.Random(seed), 6.0
    lab = Lab(tmp_path, lease, maximum=8, cooldown=1.0)
    leader = lab.world.judicator
    lab.pass_time(1)
    running: dict[ExecutorName, FakeExecutor] = {}

    def ask(name: ExecutorName) -> None:
        machine = running[name]
        vacant = 2 - len(machine.held) if rng.random() < 0.7 else 0
        assigned = machine.poll(vacant=vacant).assign
        if assigned and rng.random() < 0.4:
            machine.finish(*assigned)
        elif machine.held and rng.random() < 0.2:
            held = next(iter(machine.held.values()))
            task = lab.world.judicator.get(held.task).task
            machine.finish(
                AssignedReplica(task=task, number=held.number, registration=held.registration)
            )

    killed = 0
    remove = lab.scaler.remove

    def removing(names: Collection[ExecutorName]) -> None:
        nonlocal killed
        lab.world.add()
        for name in [name for name in names if name in running]:
            ask(name)
            killed += len(running.pop(name).held)
        remove(names)

    lab.scaler.remove = removing  # type: ignore[method-assign]
    decided, last = 0, lab.record.decisions
    while decided < decisions:
        if rng.random() < 0.15:
            for _ in range(rng.randint(1, 12)):
                lab.world.add()
        if rng.random() < 0.1:
            PoolStub(leader.channel).pin_pool_size("lab", rng.randint(-1, 8))

        for name in lab.scaler.list_machines():
            if name not in running and rng.random() < 0.5:
                running[name] = FakeExecutor(leader, name, slots=2)
                running[name].hello()
        for name in running:
            ask(name)

        lab.world.clock.advance(rng.choice((0.5, 1.0)))
        lab.world.work()
        now = lab.record.decisions
        decided += sum(decision not in last for decision in now)
        last = now

    assert killed == 0
    assert len(lab.scaler.removed) > decisions / 12


@pytest.mark.parametrize(
    ("pool", "wanted", "other"), [("lab", "ada", "bob"), ("exam", "bob", "ada")]
)
def test_pool_grows_only_for_the_work_that_it_may_run(
    lab: Lab, pool: str, wanted: str, other: str
) -> None:
    assign(lab.world.judicator, pool, "ada", is_forced=True)
    lab.world.add(user=other)
    lab.pass_time(SCALE_UP_SECONDS)
    assert lab.scaler.list_machines() == []
    task = lab.world.add(user=wanted)
    lab.pass_time(SCALE_UP_SECONDS)
    assert len(lab.scaler.list_machines()) == 1
    assert "Pool lab starts an executor" in lab.world.judicator.explain(task.id)


def test_dedicated_pool_whose_machines_have_another_token_reports_that(lab: Lab) -> None:
    assign(lab.world.judicator, "lab", "alice")
    for _ in range(9):
        lab.world.add()
    lab.pass_time(SCALE_UP_SECONDS)
    lab.boot()
    lab.pass_time(SCALE_UP_SECONDS)
    assert "token that does not name the pool lab" in lab.record.error
    assert len(lab.scaler.list_machines()) == 1
