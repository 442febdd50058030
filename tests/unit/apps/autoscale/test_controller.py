"""Executors come with the work and go without it, and nothing that runs is killed by that."""

from __future__ import annotations

import random  # noqa: TID251  # seeded
from collections.abc import Collection
from pathlib import Path
from typing import Any

import pytest

from accord.apps.autoscale.client import PoolStub
from accord.apps.autoscale.controller import QUEUES
from accord.apps.autoscale.handler import PoolRecords
from accord.apps.autoscale.planner import PoolRecord, ScalingDecision
from accord.config import Pool
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.core.model.ids import ExecutorName
from accord.core.model.spec import Redundancy, Requires
from accord.core.scheduling.executor import ExecutorState
from accord.ports.reports import Assignment
from tests.support.judicator_parts import Machine
from tests.support.judicator_world import World
from tests.support.memory.scaler import MemoryScaler

COOLDOWN = 30.0
LEASE = 15.0
SOON = 2.0
"""Seconds within which more executors are asked for."""


LAB: dict[str, Any] = {"name": "lab", "maximum": 4, "cooldown": COOLDOWN}


class Lab:
    """A judicator with a pool, whose machines start when a test says so."""

    def __init__(self, root: Path, lease: float = LEASE, **pool: Any) -> None:
        self.world = World(root, lease=lease, reconnect=lease / 5)
        self.scaler = MemoryScaler("lab")
        self.world.pools = [Pool(**LAB | pool)]
        self.world.scalers = {"lab": self.scaler}
        self.world.new_judicator()
        self.running: dict[str, Machine] = {}

    def boot(self) -> None:
        """Let all machines that were asked for come up, and those that were removed end."""
        there = self.scaler.machines()
        for name in there:
            if name not in self.running:
                self.running[name] = self.world.machine(name, slots=2)
        self.running = {name: m for name, m in self.running.items() if name in there}

    def pass_time(self, seconds: float) -> None:
        self.world.pass_time(seconds, *self.running.values())

    @property
    def known(self) -> PoolRecord:
        found = PoolStub(self.world.judicator.channel).pools().get("lab")
        assert found is not None
        return found

    @property
    def last(self) -> ScalingDecision:
        return self.known.decisions[-1]


@pytest.fixture
def lab(tmp_path: Path) -> Lab:
    return Lab(tmp_path)


def test_an_executor_is_started_within_two_seconds_of_the_first_task(lab: Lab) -> None:
    lab.pass_time(60)
    assert lab.scaler.machines() == []
    lab.world.add()
    lab.pass_time(SOON)
    assert len(lab.scaler.machines()) == 1
    assert (lab.last.had, lab.last.wanted, lab.last.start) == (0, 1, 1)
    assert lab.last.waiting == {"any": 1}


def test_as_many_are_started_as_the_tasks_fill_once_one_has_told_what_it_has(lab: Lab) -> None:
    for _ in range(5):
        lab.world.add()
    lab.pass_time(10)
    assert len(lab.scaler.machines()) == 1
    lab.boot()
    lab.running["lab-1"].take(2)
    lab.pass_time(SOON)
    assert len(lab.scaler.machines()) == 3  # 2 slots each


def test_no_more_than_the_maximum_are_started(lab: Lab) -> None:
    for _ in range(50):
        lab.world.add()
    for _ in range(5):
        lab.pass_time(SOON)
        lab.boot()
    assert len(lab.scaler.machines()) == 4


def test_idle_ones_are_drained_seen_empty_and_removed_and_leave_no_name_behind(lab: Lab) -> None:
    lab.world.add()
    lab.pass_time(SOON)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.pass_time(COOLDOWN + 3)
    assert lab.world.executor("lab-1").state is ExecutorState.DRAINING
    assert lab.scaler.machines() == ["lab-1"]
    lab.pass_time(LEASE + 3)
    assert lab.scaler.removed == ["lab-1"]
    lab.boot()
    lab.pass_time(2 * LEASE)
    assert lab.world.judicator.executors() == []
    assert lab.known.wanted == 0


def test_a_busy_one_is_never_removed(lab: Lab) -> None:
    lab.world.add()
    lab.pass_time(SOON)
    lab.boot()
    given = lab.running["lab-1"].take()
    PoolStub(lab.world.judicator.channel).fix_pool("lab", 0)
    lab.pass_time(50)  # it may run for a minute
    assert lab.world.executor("lab-1").state is ExecutorState.DRAINING
    assert lab.scaler.removed == []
    lab.running["lab-1"].finish(*given)
    lab.pass_time(LEASE + 3)
    assert lab.scaler.removed == ["lab-1"]


def test_a_drained_one_is_taken_back_before_another_is_started(lab: Lab) -> None:
    lab.world.add()
    lab.pass_time(SOON)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.pass_time(COOLDOWN + 3)
    assert lab.world.executor("lab-1").state is ExecutorState.DRAINING
    lab.world.add()
    lab.pass_time(SOON)
    assert lab.world.executor("lab-1").state is ExecutorState.ONLINE
    assert lab.last.back == ("lab-1",)
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    assert lab.scaler.machines() == ["lab-1"]


def test_the_minimum_is_there_without_work(tmp_path: Path) -> None:
    lab = Lab(tmp_path, minimum=2)
    lab.pass_time(SOON)
    lab.boot()
    lab.pass_time(300)
    assert lab.scaler.machines() == ["lab-1", "lab-2"]


def test_a_dry_run_says_what_would_be_done_and_does_nothing(tmp_path: Path) -> None:
    lab = Lab(tmp_path, dry_run=True)
    lab.world.add()
    lab.pass_time(10)
    assert lab.scaler.machines() == []
    assert (lab.last.wanted, lab.last.start, lab.last.dry_run) == (1, 1, True)
    assert len(lab.known.decisions) == 1


def test_one_that_does_not_start_is_replaced(tmp_path: Path) -> None:
    lab = Lab(tmp_path, patience=100.0)
    lab.world.add()
    lab.pass_time(90)
    assert lab.scaler.machines() == ["lab-1"]
    lab.pass_time(20)
    assert lab.scaler.machines() == ["lab-2"]


def test_one_that_died_is_replaced_and_what_it_held_runs_again(lab: Lab) -> None:
    task = lab.world.add()
    lab.pass_time(SOON)
    lab.boot()
    lab.running["lab-1"].take()
    lab.scaler.remove([ExecutorName("lab-1")])  # as a cloud takes a machine away
    lab.boot()
    lab.pass_time(LEASE + 5)
    assert lab.scaler.machines() == ["lab-2"]
    lab.boot()
    (given,) = lab.running["lab-2"].take()
    assert given.task.id == task.id
    lab.pass_time(LEASE)
    assert [executor.name for executor in lab.world.judicator.executors()] == ["lab-2"]


def test_an_administrator_fixes_the_number_and_lets_it_go_again(lab: Lab) -> None:
    lab.pass_time(1)
    PoolStub(lab.world.judicator.channel).fix_pool("lab", 3)
    lab.pass_time(SOON)
    lab.boot()
    lab.pass_time(300)
    assert len(lab.scaler.machines()) == 3
    PoolStub(lab.world.judicator.channel).fix_pool("lab", -1)
    lab.pass_time(COOLDOWN + LEASE + 5)
    assert lab.scaler.machines() == []
    with pytest.raises(Invalid, match="between 0 and the pool's maximum, 4"):
        PoolStub(lab.world.judicator.channel).fix_pool("lab", 5)
    with pytest.raises(NotFound, match="There are: lab"):
        PoolStub(lab.world.judicator.channel).fix_pool("labs", 1)


def test_what_a_person_drained_is_left_alone(lab: Lab) -> None:
    lab.world.add()
    lab.pass_time(SOON)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.world.judicator.steer(lab.running["lab-1"].info.name, "drain")
    lab.pass_time(300)
    assert lab.scaler.removed == []
    lab.world.add()
    lab.pass_time(SOON)
    assert lab.scaler.machines() == ["lab-1", "lab-2"]


def test_results_that_must_come_from_others_get_others(lab: Lab) -> None:
    lab.world.add(redundancy=Redundancy(min_quorum=2, target_replicas=2))
    lab.pass_time(SOON)
    lab.boot()
    lab.running["lab-1"].take()
    lab.pass_time(SOON)
    assert len(lab.scaler.machines()) == 2


def test_a_scaler_that_fails_is_told_of_and_tried_again(lab: Lab) -> None:
    grow = lab.scaler.grow

    def fail(total: int) -> None:
        raise Unavailable("The cloud does not answer.")

    lab.scaler.grow = fail  # type: ignore[method-assign]
    lab.world.add()
    lab.pass_time(10)
    assert lab.known.trouble == "The cloud does not answer."
    lab.scaler.grow = grow  # type: ignore[method-assign]
    lab.pass_time(30)
    assert lab.scaler.machines() == ["lab-1"]
    assert lab.known.trouble == ""


def test_tasks_do_not_fail_for_want_of_an_executor_that_a_pool_is_to_start(lab: Lab) -> None:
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


def test_who_somebody_else_starts_is_counted_by_name_and_goes_only_when_all_are_idle(
    tmp_path: Path,
) -> None:
    lab = Lab(tmp_path)
    lab.world.scalers = {}
    lab.world.new_judicator()
    lab.world.add()
    lab.world.add()
    lab.pass_time(SOON)
    assert lab.known.wanted == 1
    first, second = (lab.world.machine(f"lab-{n}", slots=2) for n in "ab")
    lab.running = {"a": first, "b": second}
    held, done = first.take(), second.take()
    lab.pass_time(SOON)
    assert lab.known.wanted == 2  # though both would fit on one
    assert lab.last.why == "These executors are busy."
    second.finish(*done)
    lab.pass_time(50)  # the other may run for a minute
    assert lab.known.wanted == 2
    first.finish(*held)
    lab.pass_time(COOLDOWN + 3)
    assert lab.known.wanted == 0
    assert lab.world.executor("lab-a").state is ExecutorState.ONLINE


def test_who_somebody_else_starts_outlives_its_task_where_a_person_drained_it(
    tmp_path: Path,
) -> None:
    lab = Lab(tmp_path)
    lab.world.scalers = {}
    lab.world.new_judicator()
    lab.world.add()
    lab.pass_time(SOON)
    lab.running = {"a": lab.world.machine("lab-a", slots=2)}
    held = lab.running["a"].take()
    lab.world.judicator.steer(lab.running["a"].info.name, "drain")
    lab.pass_time(50)  # it may run for a minute
    assert lab.known.wanted == 1
    lab.world.add()
    lab.pass_time(2 * SOON)
    assert lab.known.wanted == 2  # the drained one is one of them
    lab.running["b"] = lab.world.machine("lab-b", slots=2)
    lab.running["b"].finish(*lab.running["b"].take())
    lab.running["a"].finish(*held)
    lab.pass_time(COOLDOWN + 3)
    assert lab.known.wanted == 0


def test_of_pools_whose_names_begin_alike_each_counts_its_own(tmp_path: Path) -> None:
    lab = Lab(tmp_path)
    lab.world.pools.append(Pool(name="lab-gpu"))
    lab.world.scalers = {}
    lab.world.new_judicator()
    lab.running = {"a": lab.world.machine("lab-gpu-a"), "b": lab.world.machine("lab-b")}
    lab.pass_time(SOON)
    assert [known.names for known in PoolStub(lab.world.judicator.channel).pools().all] == [
        ("lab-b",),
        ("lab-gpu-a",),
    ]


def test_tasks_that_nobody_can_serve_hide_no_others(lab: Lab) -> None:
    lab.pass_time(1)
    PoolStub(lab.world.judicator.channel).fix_pool("lab", 1)
    lab.pass_time(SOON)
    lab.boot()
    PoolStub(lab.world.judicator.channel).fix_pool("lab", -1)
    lab.pass_time(COOLDOWN + LEASE + 5)
    assert lab.scaler.machines() == []  # and it is known what they are like
    for number in range(QUEUES):
        lab.world.add(requires=Requires(tags=(f"t{number}",)))
    lab.world.clock.advance(1)
    lab.world.add()
    lab.pass_time(SOON)
    assert len(lab.scaler.machines()) == 1


def test_a_removal_that_fails_keeps_no_machine_from_being_started(lab: Lab) -> None:
    def fail(names: Collection[ExecutorName]) -> None:
        raise Unavailable("The cloud does not answer.")

    lab.scaler.remove = fail  # type: ignore[method-assign]
    lab.world.add()
    lab.pass_time(SOON)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.pass_time(COOLDOWN + LEASE + 20)
    assert lab.known.trouble == "The cloud does not answer."
    lab.world.add()
    lab.pass_time(SOON)
    assert lab.scaler.machines() == ["lab-1", "lab-2"]


def test_a_pool_tells_why_its_machines_do_not_start_until_they_do(lab: Lab) -> None:
    lab.scaler.waits_for = "There is no room."
    lab.world.add()
    lab.pass_time(SOON)
    assert lab.known.trouble == "There is no room."
    lab.scaler.waits_for = ""
    lab.boot()
    lab.pass_time(SOON)
    assert lab.known.trouble == ""


def test_what_was_removed_is_gone_before_others_are_started(lab: Lab) -> None:
    """A scaler that knows only a number would keep it."""
    told: list[tuple[float, str]] = []
    grow, remove = lab.scaler.grow, lab.scaler.remove

    def growing(total: int) -> None:
        told.append((lab.world.clock.now(), "grow"))
        grow(total)

    def removing(names: Collection[ExecutorName]) -> None:
        told.append((lab.world.clock.now(), "remove"))
        remove(names)

    lab.scaler.grow, lab.scaler.remove = growing, removing  # type: ignore[method-assign]
    lab.world.add()
    lab.pass_time(lab.world.pools[0].patience + 5)  # it does not start, and another takes its place
    assert [what for _, what in told] == ["grow", "remove", "grow"]
    assert told[1][0] < told[2][0]


def test_scalers_that_hang_keep_no_other_pool_from_shrinking(lab: Lab) -> None:
    def hang() -> list[ExecutorName]:
        lab.world.clock.advance(6)
        raise Unavailable("The cloud does not answer.")

    for name in ("one", "two"):
        hanging = MemoryScaler(name)
        hanging.machines = hang  # type: ignore[method-assign]
        lab.world.scalers[name] = hanging
        lab.world.pools.insert(0, Pool(name=name))
    lab.world.new_judicator()
    lab.world.add()
    lab.pass_time(SOON)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.pass_time(COOLDOWN + LEASE + 5)
    assert lab.scaler.removed == ["lab-1"]


def test_the_next_pool_steps_in_where_a_scaler_refuses(lab: Lab) -> None:
    def fail(total: int) -> None:
        raise Unavailable("The cloud does not answer.")

    lab.world.add()
    lab.pass_time(SOON)
    lab.boot()
    lab.running["lab-1"].take()  # and it is known what they are like
    lab.scaler.grow = fail  # type: ignore[method-assign]
    other = lab.world.scalers["other"] = MemoryScaler("other")
    lab.world.pools.append(Pool(name="other"))
    lab.world.new_judicator()
    lab.pass_time(LEASE)  # until it leads
    assert other.machines() == []
    lab.world.add()
    lab.world.add()
    lab.pass_time(2 * SOON)
    assert other.machines() == ["other-1"]


def test_a_drained_one_is_seen_empty_for_a_lease_also_where_another_scaler_is_slow(
    lab: Lab,
) -> None:
    slow = lab.world.scalers["slow"] = MemoryScaler("slow")
    lab.world.pools.insert(0, Pool(name="slow", maximum=0))
    lab.world.new_judicator()
    lab.world.add()
    lab.pass_time(SOON)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    PoolStub(lab.world.judicator.channel).fix_pool("lab", 0)

    def answer_late() -> list[ExecutorName]:
        if lab.world.executor("lab-1").state is ExecutorState.DRAINING:
            del slow.machines
            lab.world.clock.advance(2 * LEASE)
            lab.running["lab-1"].report(poll=False)
        return []

    slow.machines = answer_late  # type: ignore[method-assign]
    lab.pass_time(LEASE - 1)
    assert slow.machines != answer_late
    assert lab.scaler.removed == []
    lab.pass_time(SOON + 1)
    assert lab.scaler.removed == ["lab-1"]


def test_a_judicator_with_other_pools_leaves_what_is_known_of_these(lab: Lab) -> None:
    lab.pass_time(1)
    PoolStub(lab.world.judicator.channel).fix_pool("lab", 2)
    others = PoolRecords(lab.world.store, ["attic"])
    assert others.pools().all == ()
    assert others.put(PoolRecord(pool=Pool(name="attic")), None)
    assert lab.known.fixed == 2


def test_what_ended_while_no_judicator_was_there_leaves_no_name_behind(lab: Lab) -> None:
    lab.world.add()
    lab.pass_time(SOON)
    lab.boot()
    lab.running["lab-1"].finish(*lab.running["lab-1"].take())
    lab.pass_time(1)
    lab.scaler.remove(lab.scaler.machines())  # as with the platform
    lab.boot()
    lab.world.new_judicator()
    lab.pass_time(3 * LEASE)
    assert lab.world.judicator.executors() == []


ROUNDS = [(0, 60), *(pytest.param(seed, 250, marks=pytest.mark.soak) for seed in (1, 2, 3, 4))]
"""Seeds, each with so many decisions."""


@pytest.mark.parametrize(("seed", "decisions"), ROUNDS)
def test_of_a_thousand_decisions_none_kills_a_running_task(
    tmp_path: Path, seed: int, decisions: int
) -> None:
    """Executors report to a judicator that learns of the leader's wishes seconds later, and ask for work
    at the very moment at which machines are removed.
    """
    chance, lease = random.Random(seed), 6.0
    lab = Lab(tmp_path, lease, maximum=8, cooldown=1.0)
    leader = lab.world.judicator
    lab.pass_time(1)
    other = lab.world.new_judicator(name="other")
    lab.world.judicator = leader
    running: dict[ExecutorName, Machine] = {}

    def ask(name: ExecutorName) -> None:
        machine = running[name]
        vacant = 2 - len(machine.held) if chance.random() < 0.7 else 0
        given = machine.poll(vacant=vacant).assign
        if given and chance.random() < 0.4:
            machine.finish(*given)
        elif machine.held and chance.random() < 0.2:
            held = next(iter(machine.held.values()))
            task = lab.world.judicator.get(held.task).task
            machine.finish(
                Assignment(task=task, number=held.number, registration=held.registration)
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
    decided, looks, last = 0, 0.0, lab.known.decisions
    while decided < decisions:
        if chance.random() < 0.15:
            for _ in range(chance.randint(1, 12)):
                lab.world.add()
        if chance.random() < 0.1:
            PoolStub(leader.channel).fix_pool("lab", chance.randint(-1, 8))
        for name in lab.scaler.machines():
            if name not in running and chance.random() < 0.5:
                running[name] = Machine(other, name, slots=2)
                running[name].hello()
        for name in running:
            ask(name)
        lab.world.clock.advance(chance.choice((0.5, 1.0)))
        if lab.world.clock.now() >= looks:
            other.housekeeping.step()
            looks = lab.world.clock.now() + lease / 2
        lab.world.work()
        now = lab.known.decisions
        decided += sum(decision not in last for decision in now)
        last = now
    assert killed == 0
    assert len(lab.scaler.removed) > decisions / 12
