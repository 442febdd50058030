"""How many executors a pool should have, and which may go; more of it is tested with the leader's duty."""

from __future__ import annotations

import random  # noqa: TID251  # seeded
from typing import Any

import msgspec
import pytest

from accord.apps.autoscale.planner import (
    DECISIONS,
    PoolMachine,
    PoolRecord,
    RemovalPhase,
    ScalingTimers,
    View,
    decide,
    forecast,
)
from accord.config import Pool
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.limits import MIB
from accord.core.scheduling.executor import Executor, ExecutorInfo, ExecutorState, Isolation
from accord.core.scheduling.matching import RequirementClass

SETTLED = 15.0
POOL = Pool(name="lab", maximum=10, cooldown=60.0)
PYTHON = RequirementClass(language="python", memory=512 * MIB, takes=512 * MIB)
WIDE = RequirementClass(language="python", cpus=4, memory=512 * MIB, takes=512 * MIB)
GO = RequirementClass(language="go", memory=512 * MIB, takes=512 * MIB)


def an_executor(name="lab-1", state=ExecutorState.ONLINE):
    info = ExecutorInfo(
        name=ExecutorName(name),
        instance_key="k",
        registration=RegistrationId("s"),
        languages={"python": "Python 3.11"},
        cores=4,
        slots=4,
        memory=8192 * MIB,
        isolation=Isolation(level="bwrap+cgv2"),
    )
    return Executor(info=info, state=state)


def a_machine(name="lab-1", *held, state=ExecutorState.ONLINE):
    return PoolMachine(ExecutorName(name), an_executor(name, state), held)


KNOWN = PoolRecord(pool=POOL, offer=an_executor().info, offered=1e9)


def a_view(*machines, now=1e9, **fields):
    executors = {m.name: m.executor.state for m in machines if m.executor}
    default: dict[str, Any] = {"waiting": {}, "weakest": "none", "settled": SETTLED}
    return View(now=now, machines=machines, executors=executors, **default | fields)


@pytest.mark.parametrize(
    ("waiting", "held", "wanted"),
    [
        ({PYTHON: 4}, (), 1),
        ({PYTHON: 5}, (), 2),
        ({PYTHON: 4}, (PYTHON,), 2),  # one of four slots is taken
        ({PYTHON: 1}, (WIDE,), 2),  # all four are
        ({WIDE: 3}, (PYTHON,), 4),  # each needs a machine of its own
        ({PYTHON: 1000}, (), 10),
        ({GO: 7}, (), 0),  # nobody there has it
    ],
)
def test_as_many_are_wanted_as_the_tasks_fill(waiting, held, wanted):
    machines = [a_machine("lab-1", *held)] if held else []
    plan = decide(POOL, KNOWN, ScalingTimers(), a_view(*machines, waiting=waiting))
    assert plan.known.wanted == wanted


def test_what_a_pool_cannot_take_is_left_for_the_next_one():
    small = msgspec.structs.replace(POOL, maximum=1)
    plan = decide(small, KNOWN, ScalingTimers(), a_view(waiting={PYTHON: 6, GO: 2}))
    assert plan.left == {PYTHON: 2, GO: 2}


@pytest.mark.parametrize(
    ("pool", "known", "watch", "view"),
    [
        ({"dry_run": True}, {}, {}, {}),
        ({"maximum": 0}, {}, {}, {}),
        ({}, {"fixed": 0}, {}, {}),
        ({}, {"offer": None}, {}, {}),
        ({}, {}, {}, {"grows": False}),
        ({}, {}, {"late": True}, {}),
    ],
)
def test_a_pool_that_may_get_no_executors_leaves_all_tasks_for_the_next_one(
    pool, known, watch, view
):
    pool = msgspec.structs.replace(POOL, **pool)
    known = msgspec.structs.replace(KNOWN, **known)
    plan = decide(pool, known, ScalingTimers(**watch), a_view(waiting={PYTHON: 6}, **view))
    assert plan.left == {PYTHON: 6}


def test_where_a_machine_does_not_start_in_time_the_next_pool_gets_its_tasks_until_one_does():
    starting, now = PoolMachine(ExecutorName("lab-1")), 1e9
    known, watch, left = KNOWN, ScalingTimers(), []
    for machine in (starting, starting, starting, a_machine("lab-1", *[PYTHON] * 4)):
        plan = decide(POOL, known, watch, a_view(machine, now=now, waiting={PYTHON: 2}))
        known, watch = plan.known, plan.watch
        left.append(plan.left)
        now += POOL.patience / 2
    assert left == [{}, {}, {PYTHON: 2}, {}]


def test_a_machine_that_cannot_be_removed_counts_for_the_maximum():
    pool = msgspec.structs.replace(POOL, maximum=1)
    known = msgspec.structs.replace(KNOWN, leaving={ExecutorName("lab-1"): RemovalPhase.REMOVED})
    stuck = a_machine(state=ExecutorState.DRAINING)
    plan = decide(pool, known, ScalingTimers(), a_view(stuck, waiting={PYTHON: 1}))
    assert (plan.remove, plan.total) == (("lab-1",), 0)


def test_what_a_person_took_out_of_work_fills_its_pool():
    pool = msgspec.structs.replace(POOL, maximum=1)
    held = a_machine(state=ExecutorState.QUARANTINED)
    assert decide(pool, KNOWN, ScalingTimers(), a_view(held, waiting={PYTHON: 1})).left == {
        PYTHON: 1
    }


@pytest.mark.parametrize(("others_come", "taken_back"), [(False, ("lab-1",)), (True, ())])
def test_machines_without_a_name_count_only_for_a_while_after_the_last_one_came(
    others_come, taken_back
):
    """As pods that a quota forbids: a drained executor is better than they are."""
    nobody, now = PoolMachine(ExecutorName("")), 1e9
    known = msgspec.structs.replace(KNOWN, leaving={ExecutorName("lab-1"): RemovalPhase.DRAINING})
    drained, watch, back = a_machine(state=ExecutorState.DRAINING), ScalingTimers(), []
    for number in range(3):
        others = [a_machine(f"new-{number}", WIDE)] if others_come else []
        there = a_view(drained, nobody, *others, now=now, waiting={PYTHON: 1}, settled=1e9)
        plan = decide(POOL, known, watch, there)
        known, watch = plan.known, plan.watch
        back.append(plan.back)
        now += POOL.patience / 2
    assert back == [(), (), taken_back]


def test_those_that_are_not_there_yet_go_before_idle_ones():
    known = msgspec.structs.replace(KNOWN, fixed=1)
    machines = a_machine("lab-1"), PoolMachine(ExecutorName("lab-2")), PoolMachine(ExecutorName(""))
    plan = decide(POOL, known, ScalingTimers(), a_view(*machines))
    assert plan.known.leaving == {"lab-2": RemovalPhase.DRAINING}


def test_short_tasks_may_share_a_slot():
    short = msgspec.structs.replace(POOL, tasks_per_slot=10)
    assert decide(short, KNOWN, ScalingTimers(), a_view(waiting={PYTHON: 80})).known.wanted == 2


def test_it_shrinks_to_the_most_that_was_needed_of_late_and_not_ever():
    machines = [a_machine(f"lab-{n}") for n in range(1, 6)]
    known, watch, wanted = KNOWN, ScalingTimers(), []
    gone: set[str] = set()
    for second in range(0, 200, 10):
        busy = [m._replace(held=(WIDE,)) for m in machines[: 3 if second < 30 else 1]]
        there = [*busy, *machines[len(busy) :]]
        there = [m for m in there if m.name not in gone]
        plan = decide(POOL, known, watch, a_view(*there, now=1e9 + second))
        known, watch = plan.known, plan.watch
        wanted.append(known.wanted)
        gone |= known.leaving.keys()
    assert wanted == [5] * 6 + [3] * 6 + [1] * 8


def test_decisions_are_kept_only_where_something_changes_and_only_so_many():
    known, watch = KNOWN, ScalingTimers()
    for n in range(300):
        waiting = {PYTHON: 4 * (1 + n // 2 % 3)}
        plan = decide(POOL, known, watch, a_view(now=1e9 + n, waiting=waiting))
        known, watch = plan.known, plan.watch
    assert len(known.decisions) == DECISIONS
    assert known.decisions[-1].at - known.decisions[0].at >= 2 * (DECISIONS - 1)


@pytest.mark.parametrize("seed", range(2))
def test_a_thousand_plans_remove_nothing_but_what_was_drained_and_empty_for_long(seed):
    """Whatever comes, goes, is lost, released by hand, or forgotten by a new leader."""
    chance = random.Random(seed)
    pool = msgspec.structs.replace(POOL, cooldown=3.0)
    states = list(ExecutorState)
    known, watch, now, made = KNOWN, ScalingTimers(), 1e9, 0
    machines: dict[str, PoolMachine] = {}
    empty: dict[str, float] = {}
    removed = 0
    for _ in range(1000):
        now += chance.choice((1.0, 1.0, 5.0))
        for name, machine in machines.items():
            executor = machine.executor or (an_executor(name) if chance.random() < 0.5 else None)
            if executor and chance.random() < 0.02:
                executor = an_executor(name, chance.choice(states))
            may = executor and executor.state is ExecutorState.ONLINE
            more = (chance.choice((PYTHON, WIDE)),) if may and chance.random() < 0.1 else ()
            held = machine.held[1:] if chance.random() < 0.2 else machine.held
            machines[name] = PoolMachine(machine.name, executor, held + more)
            quiet = executor and executor.state is ExecutorState.DRAINING and not (held + more)
            empty = {n: t for n, t in empty.items() if n != name or quiet}
            empty |= {name: empty.get(name, now)} if quiet else {}
        waiting = {PYTHON: chance.randint(1, 60)} if chance.random() < 0.05 else {}
        if chance.random() < 0.02:
            watch = ScalingTimers()
        plan = decide(pool, known, watch, a_view(*machines.values(), now=now, waiting=waiting))
        known, watch = plan.known, plan.watch
        for name in plan.remove:
            machine = machines.pop(name)
            removed += 1
            dead = machine.executor is None or machine.executor.state is ExecutorState.LOST
            assert not machine.held
            assert dead or now - empty[name] >= SETTLED
        for name, state in [(n, ExecutorState.ONLINE) for n in plan.back] + [
            (n, ExecutorState.DRAINING) for n in plan.drain
        ]:
            machines[name] = machines[name]._replace(executor=an_executor(name, state))
        while not plan.remove and len(machines) < plan.total:
            made += 1
            machines[f"lab-{made}"] = PoolMachine(ExecutorName(f"lab-{made}"))
        assert len(machines) <= POOL.maximum
    assert removed > 10
    assert RemovalPhase.REMOVED not in [known.leaving.get(m.name) for m in machines.values()]


@pytest.mark.parametrize(
    ("changes", "sentence"),
    [
        ({}, "Pool lab starts an executor for it."),
        ({"trouble": "No quota."}, "Pool lab cannot start an executor for it: No quota."),
        (
            {"fixed": 0},
            "Pool lab could start an executor for it, but an administrator keeps it at 0.",
        ),
    ],
)
def test_the_forecast_names_the_first_pool_that_serves_a_class(changes, sentence):
    dry_run = PoolRecord(pool=Pool(name="dry", dry_run=True))
    later = msgspec.structs.replace(KNOWN, pool=Pool(name="later"))
    pools = [dry_run, msgspec.structs.replace(KNOWN, **changes), later]
    assert forecast(pools, [PYTHON, GO], "none") == {PYTHON: sentence}
