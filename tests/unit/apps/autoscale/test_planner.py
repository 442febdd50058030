"""Desired pool size and which executors may be removed. See also the controller's tests."""

from __future__ import annotations

import random  # noqa: TID251  # seeded
from typing import Any

import msgspec
import pytest

from accord.apps.autoscale.planner import (
    MAX_DECISION_HISTORY,
    PoolMachine,
    PoolRecord,
    PoolSnapshot,
    RemovalPhase,
    ScalingTimers,
    forecast,
    plan_pool,
)
from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.limits import MIB
from accord.core.scheduling.executor import Executor, ExecutorInfo, ExecutorState, Isolation
from accord.core.scheduling.matching import RequirementClass

SETTLE_SECONDS = 15.0
POOL = PoolSettings(name="lab", maximum=10, cooldown=60.0)
PYTHON = RequirementClass(language="python", memory=512 * MIB, reserved_memory=512 * MIB)
WIDE = RequirementClass(language="python", cpus=4, memory=512 * MIB, reserved_memory=512 * MIB)
GO = RequirementClass(language="go", memory=512 * MIB, reserved_memory=512 * MIB)


def make_executor(name="lab-1", state=ExecutorState.ONLINE):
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


def make_machine(name="lab-1", *held, state=ExecutorState.ONLINE):
    return PoolMachine(ExecutorName(name), make_executor(name, state), held)


RECORD = PoolRecord(pool=POOL, executor_profile=make_executor().info, profile_time=1e9)


def make_view(*machines, now=1e9, **fields):
    executors = {m.name: m.executor.state for m in machines if m.executor}
    default: dict[str, Any] = {
        "pending": {},
        "min_isolation": "none",
        "drain_settle_seconds": SETTLE_SECONDS,
    }
    return PoolSnapshot(now=now, machines=machines, executors=executors, **default | fields)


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
def test_desired_size_fits_the_tasks(waiting, held, wanted):
    machines = [make_machine("lab-1", *held)] if held else []
    plan = plan_pool(POOL, RECORD, ScalingTimers(), make_view(*machines, pending=waiting))
    assert plan.record.desired_size == wanted


def test_what_a_pool_cannot_take_is_left_for_the_next_one():
    small = msgspec.structs.replace(POOL, maximum=1)
    plan = plan_pool(small, RECORD, ScalingTimers(), make_view(pending={PYTHON: 6, GO: 2}))
    assert plan.unserved == {PYTHON: 2, GO: 2}


@pytest.mark.parametrize(
    ("pool", "known", "watch", "view"),
    [
        ({"dry_run": True}, {}, {}, {}),
        ({"maximum": 0}, {}, {}, {}),
        ({}, {"pinned_size": 0}, {}, {}),
        ({}, {"executor_profile": None}, {}, {}),
        ({}, {}, {}, {"can_grow": False}),
        ({}, {}, {"start_timed_out": True}, {}),
    ],
)
def test_a_pool_that_may_get_no_executors_leaves_all_tasks_for_the_next_one(
    pool, known, watch, view
):
    pool = msgspec.structs.replace(POOL, **pool)
    known = msgspec.structs.replace(RECORD, **known)
    plan = plan_pool(pool, known, ScalingTimers(**watch), make_view(pending={PYTHON: 6}, **view))
    assert plan.unserved == {PYTHON: 6}


def test_next_pool_gets_the_tasks_while_a_machine_is_late_to_start():
    starting, now = PoolMachine(ExecutorName("lab-1")), 1e9
    record, timers, left = RECORD, ScalingTimers(), []
    for machine in (starting, starting, starting, make_machine("lab-1", *[PYTHON] * 4)):
        plan = plan_pool(POOL, record, timers, make_view(machine, now=now, pending={PYTHON: 2}))
        record, timers = plan.record, plan.timers
        left.append(plan.unserved)
        now += POOL.max_startup_seconds / 2
    assert left == [{}, {}, {PYTHON: 2}, {}]


def test_a_machine_that_cannot_be_removed_counts_for_the_maximum():
    pool = msgspec.structs.replace(POOL, maximum=1)
    record = msgspec.structs.replace(
        RECORD, removal_phases={ExecutorName("lab-1"): RemovalPhase.REMOVED}
    )
    stuck = make_machine(state=ExecutorState.DRAINING)
    plan = plan_pool(pool, record, ScalingTimers(), make_view(stuck, pending={PYTHON: 1}))
    assert (plan.remove, plan.grow_to) == (("lab-1",), 0)


def test_quarantined_executor_counts_toward_the_maximum():
    pool = msgspec.structs.replace(POOL, maximum=1)
    held = make_machine(state=ExecutorState.QUARANTINED)
    assert plan_pool(
        pool, RECORD, ScalingTimers(), make_view(held, pending={PYTHON: 1})
    ).unserved == {PYTHON: 1}


@pytest.mark.parametrize(("others_come", "taken_back"), [(False, ("lab-1",)), (True, ())])
def test_unnamed_machines_count_only_for_a_while_after_the_last_arrival(others_come, taken_back):
    """As pods that a quota forbids: a drained executor is better than they are."""
    unnamed, now = PoolMachine(ExecutorName("")), 1e9
    record = msgspec.structs.replace(
        RECORD, removal_phases={ExecutorName("lab-1"): RemovalPhase.DRAINING}
    )
    drained, timers, back = make_machine(state=ExecutorState.DRAINING), ScalingTimers(), []
    for number in range(3):
        others = [make_machine(f"new-{number}", WIDE)] if others_come else []
        view = make_view(
            drained, unnamed, *others, now=now, pending={PYTHON: 1}, drain_settle_seconds=1e9
        )
        plan = plan_pool(POOL, record, timers, view)
        record, timers = plan.record, plan.timers
        back.append(plan.resume)
        now += POOL.max_startup_seconds / 2
    assert back == [(), (), taken_back]


def test_starting_machines_are_removed_before_idle_ones():
    record = msgspec.structs.replace(RECORD, pinned_size=1)
    machines = (
        make_machine("lab-1"),
        PoolMachine(ExecutorName("lab-2")),
        PoolMachine(ExecutorName("")),
    )
    plan = plan_pool(POOL, record, ScalingTimers(), make_view(*machines))
    assert plan.record.removal_phases == {"lab-2": RemovalPhase.DRAINING}


def test_a_queued_slurm_job_is_cancelled_once_it_is_not_needed():
    pool = msgspec.structs.replace(POOL, scaler="slurm")
    record, timers, removed = RECORD, ScalingTimers(), []
    for seconds, pending in ((0, {PYTHON: 1}), (900, {PYTHON: 1}), (901, {}), (961, {}), (962, {})):
        view = make_view(PoolMachine(ExecutorName("lab-1")), now=1e9 + seconds, pending=pending)
        plan = plan_pool(pool, record, timers, view)
        record, timers = plan.record, plan.timers
        removed.append(plan.remove)
    assert removed == [(), (), (), (), ("lab-1",)]


def test_short_tasks_may_share_a_slot():
    short = msgspec.structs.replace(POOL, tasks_per_slot=10)
    assert (
        plan_pool(
            short, RECORD, ScalingTimers(), make_view(pending={PYTHON: 80})
        ).record.desired_size
        == 2
    )


def test_pool_shrinks_to_its_recent_peak_not_its_all_time_peak():
    machines = [make_machine(f"lab-{n}") for n in range(1, 6)]
    record, timers, wanted = RECORD, ScalingTimers(), []
    gone: set[str] = set()
    for second in range(0, 200, 10):
        busy = [
            msgspec.structs.replace(m, running=(WIDE,)) for m in machines[: 3 if second < 30 else 1]
        ]
        present = [*busy, *machines[len(busy) :]]
        present = [m for m in present if m.name not in gone]
        plan = plan_pool(POOL, record, timers, make_view(*present, now=1e9 + second))
        record, timers = plan.record, plan.timers
        wanted.append(record.desired_size)
        gone |= record.removal_phases.keys()
    assert wanted == [5] * 6 + [3] * 6 + [1] * 8


def test_decision_history_records_only_changes_and_is_capped():
    record, timers = RECORD, ScalingTimers()
    for n in range(300):
        waiting = {PYTHON: 4 * (1 + n // 2 % 3)}
        plan = plan_pool(POOL, record, timers, make_view(now=1e9 + n, pending=waiting))
        record, timers = plan.record, plan.timers
    assert len(record.decisions) == MAX_DECISION_HISTORY
    assert record.decisions[-1].at - record.decisions[0].at >= 2 * (MAX_DECISION_HISTORY - 1)


@pytest.mark.parametrize("seed", range(2))
def test_random_plans_remove_only_machines_drained_and_empty_long_enough(seed):
    """Whatever comes, goes, is lost, released by hand, or forgotten by a new leader."""
    rng = random.Random(seed)
    pool = msgspec.structs.replace(POOL, cooldown=3.0)
    states = list(ExecutorState)
    record, timers, now, created = RECORD, ScalingTimers(), 1e9, 0
    machines: dict[str, PoolMachine] = {}
    empty: dict[str, float] = {}
    removed = 0

    for _ in range(1000):
        now += rng.choice((1.0, 1.0, 5.0))
        for name, machine in machines.items():
            executor = machine.executor or (make_executor(name) if rng.random() < 0.5 else None)
            if executor and rng.random() < 0.02:
                executor = make_executor(name, rng.choice(states))
            is_online = executor and executor.state is ExecutorState.ONLINE
            extra = (rng.choice((PYTHON, WIDE)),) if is_online and rng.random() < 0.1 else ()
            held = machine.running[1:] if rng.random() < 0.2 else machine.running
            machines[name] = PoolMachine(machine.name, executor, held + extra)
            is_drained = (
                executor and executor.state is ExecutorState.DRAINING and not (held + extra)
            )
            empty = {n: t for n, t in empty.items() if n != name or is_drained}
            empty |= {name: empty.get(name, now)} if is_drained else {}

        waiting = {PYTHON: rng.randint(1, 60)} if rng.random() < 0.05 else {}
        if rng.random() < 0.02:
            timers = ScalingTimers()
        plan = plan_pool(
            pool, record, timers, make_view(*machines.values(), now=now, pending=waiting)
        )
        record, timers = plan.record, plan.timers

        for name in plan.remove:
            machine = machines.pop(name)
            removed += 1
            dead = machine.executor is None or machine.executor.state is ExecutorState.LOST
            assert not machine.running
            assert dead or now - empty[name] >= SETTLE_SECONDS

        for name, state in [(n, ExecutorState.ONLINE) for n in plan.resume] + [
            (n, ExecutorState.DRAINING) for n in plan.drain
        ]:
            machines[name] = msgspec.structs.replace(
                machines[name], executor=make_executor(name, state)
            )
        while not plan.remove and len(machines) < plan.grow_to:
            created += 1
            machines[f"lab-{created}"] = PoolMachine(ExecutorName(f"lab-{created}"))
        assert len(machines) <= POOL.maximum

    assert removed > 10
    assert RemovalPhase.REMOVED not in [
        record.removal_phases.get(m.name) for m in machines.values()
    ]


@pytest.mark.parametrize(
    ("changes", "sentence"),
    [
        ({}, "Pool lab starts an executor for it."),
        ({"error": "No quota."}, "Pool lab cannot start an executor for it: No quota."),
        (
            {"pinned_size": 0},
            "Pool lab could start an executor for it, but an administrator keeps it at 0.",
        ),
    ],
)
def test_the_forecast_names_the_first_pool_that_serves_a_class(changes, sentence):
    dry_run = PoolRecord(pool=PoolSettings(name="dry", dry_run=True))
    later = msgspec.structs.replace(RECORD, pool=PoolSettings(name="later"))
    pools = [dry_run, msgspec.structs.replace(RECORD, **changes), later]
    assert forecast(pools, [PYTHON, GO], "none") == {PYTHON: sentence}
