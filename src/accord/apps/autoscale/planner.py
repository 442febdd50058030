"""Decide how many executors each pool needs, and which ones to remove.

``plan_pool`` derives its plan from the observed and the stored state, so an interrupted step is planned
again. A machine is first drained, then observed empty for a while, and only then removed. The pool's scaler
carries out the plan.
"""

from __future__ import annotations

import enum
import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.scheduling.executor import Executor, ExecutorInfo, ExecutorState, Isolation
from accord.core.scheduling.matching import (
    RequirementClass,
    is_in_pool,
    resources_for,
    unmet_requirement,
    violates_anti_affinity,
)
from accord.core.scheduling.pools import PoolAssignments
from accord.metrics.catalog import count_by_requirements

MAX_DECISION_HISTORY = 50
PROFILE_TTL_SECONDS = 86_400.0
"""How long a pool's next executor is assumed to resemble its last one."""
_EPSILON = 1e-9
_UNNAMED = ExecutorName("")
_UNKNOWN_EXECUTOR = ExecutorInfo(
    name=_UNNAMED, instance_key="", registration=RegistrationId(""), isolation=Isolation(level="")
)

_replace = msgspec.structs.replace


class RemovalPhase(enum.StrEnum):
    """The progress of a machine that is scheduled for removal."""

    DRAINING = "draining"
    """The machine finishes its current tasks and gets no new ones."""
    RESUMING = "resuming"
    """The machine is needed again, so the drain is being cancelled."""
    REMOVED = "removed"
    """The machine is safe to stop, and the scaler is asked to remove it."""


class ScalingDecision(msgspec.Struct, frozen=True, kw_only=True):
    """One scaling decision, with the figures behind it."""

    at: float
    """When the decision was made, by the store's clock."""
    previous_size: int
    """The number of executors that were accepting work or starting."""
    desired_size: int
    reason: str
    start: int = 0
    """The number of executors to start once the removed ones are gone."""
    resume: tuple[ExecutorName, ...] = ()
    """Draining executors to resume."""
    drain: tuple[ExecutorName, ...] = ()
    """Executors that should finish their tasks and take no more."""
    remove: tuple[ExecutorName, ...] = ()
    """Drained, empty executors to stop."""
    pending: Mapping[str, int] = {}
    """Pending tasks, by requirements."""
    running: Mapping[str, int] = {}
    """Tasks on the pool's executors, by requirements."""
    machines: Mapping[str, int] = {}
    """The number of machines, by state."""
    minimum: int = 0
    maximum: int = 0
    pinned_size: int | None = None
    dry_run: bool = False

    @property
    def has_actions(self) -> bool:
        return bool(self.start or self.resume or self.drain or self.remove)


class PoolRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The stored state of a pool."""

    pool: PoolSettings
    """The pool's settings, from the configuration of the server that last scaled it."""
    desired_size: int = 0
    pinned_size: int | None = None
    """The size that an administrator pinned, regardless of demand."""
    removal_phases: Mapping[ExecutorName, RemovalPhase] = {}
    executor_profile: ExecutorInfo | None = None
    """The capabilities that the pool's last executor reported. The next one is assumed to have the same."""
    profile_time: float = 0.0
    """When ``executor_profile`` was last refreshed."""
    error: str = ""
    """The scaler's current error, or an empty string."""
    machine_names: tuple[ExecutorName, ...] = ()
    """The machines seen in the last pass."""
    decisions: tuple[ScalingDecision, ...] = ()
    """The most recent decisions, oldest first."""


class Pools(msgspec.Struct, frozen=True, kw_only=True):
    """The stored state of all pools."""

    items: tuple[PoolRecord, ...] = ()

    def get(self, name: str) -> PoolRecord | None:
        return next((record for record in self.items if record.pool.name == name), None)


class PoolMachine(msgspec.Struct, frozen=True):
    """The current state of one machine in a pool."""

    name: ExecutorName
    """The name of the machine's executor; empty if the machine was requested but does not exist yet."""
    executor: Executor | None = None
    """The stored executor record; None until its first report."""
    running: tuple[RequirementClass, ...] = ()
    """The requirements of each task in progress on the machine."""


class ScalingTimers(msgspec.Struct, frozen=True, kw_only=True):
    """Timers that are kept only in memory. They restart when another server takes over scaling."""

    absent_since: Mapping[ExecutorName, float] = {}
    """Since when each machine has had no live executor."""
    start_timed_out: bool = False
    """True if a machine failed to start in time, and none has come up since."""
    empty_since: Mapping[ExecutorName, float] = {}
    """Since when each draining executor has had no tasks."""
    cooldown_window: tuple[float, int] | None = None
    """Since when the pool has been larger than needed, and the peak size needed since then."""


class PoolSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The observed state from which a pool is planned."""

    now: float
    machines: Sequence[PoolMachine]
    executors: Mapping[ExecutorName, ExecutorState]
    """The state of every stored executor, including those outside any pool."""
    pending: Mapping[RequirementClass, int]
    """The number of runnable but unassigned tasks, by requirements."""
    min_isolation: str
    """The cluster's lowest isolation level."""
    assignments: PoolAssignments = PoolAssignments()
    drain_settle_seconds: float
    """How long a drain takes to reach every judicator.

    Until then another judicator may still assign a task, so an executor must stay empty this long before
    it is removed.
    """
    can_remove_by_name: bool = True
    """False if an external autoscaler chooses which machines to remove."""
    can_grow: bool = True
    """False while backing off after the scaler failed to add machines."""


class ScalingPlan(msgspec.Struct, frozen=True):
    """The actions for one pool. ``record`` must be stored before any of the others is carried out."""

    record: PoolRecord
    timers: ScalingTimers
    resume: tuple[ExecutorName, ...] = ()
    """Draining executors to put back into service."""
    drain: tuple[ExecutorName, ...] = ()
    remove: tuple[ExecutorName, ...] = ()
    grow_to: int = 0
    """The minimum number of machines to request; 0 if none need to start."""
    forget: tuple[ExecutorName, ...] = ()
    """Lost executors whose machines are gone permanently."""
    unserved: Mapping[RequirementClass, int] = {}
    """Pending tasks that this pool cannot take. They are offered to the next pool."""


def plan_pool(
    pool: PoolSettings, previous: PoolRecord, timers: ScalingTimers, snapshot: PoolSnapshot
) -> ScalingPlan:
    """Return the next scaling plan for a pool. Has no side effects."""
    names = tuple(sorted(m.name for m in snapshot.machines if m.name))
    record = _update_profile(_replace(previous, pool=pool, machine_names=names), snapshot)
    timers = _update_timers(record, previous.machine_names, timers, snapshot)

    if (
        snapshot.can_remove_by_name
        and snapshot.now - timers.absent_since.get(_UNNAMED, snapshot.now)
        >= pool.max_startup_seconds
    ):
        # Give up on machines that never appeared.
        snapshot = _replace(snapshot, machines=[m for m in snapshot.machines if m.name])

    phases = _removal_phases(
        record, previous.machine_names if snapshot.can_remove_by_name else (), timers, snapshot
    )
    active = [m for m in snapshot.machines if _is_active(m, phases.get(m.name))]
    out_of_service = sum(
        m.name not in phases and not _is_active(m, None) for m in snapshot.machines
    )

    demand = _estimate_demand(record, active, out_of_service, timers, snapshot)
    change = _choose_size(record, timers, snapshot, phases, active, out_of_service, demand)

    removable = [
        m.name
        for m in snapshot.machines
        if phases.get(m.name) is RemovalPhase.REMOVED and not m.running
    ]
    decision = ScalingDecision(
        at=snapshot.now,
        previous_size=change.current,
        desired_size=change.desired,
        reason=_explain_decision(record, demand, change, removable),
        start=change.start,
        resume=change.resume,
        drain=change.drain,
        remove=tuple(removable),
        pending=count_by_requirements(snapshot.pending.items()),
        running=count_by_requirements((needs, 1) for m in snapshot.machines for needs in m.running),
        machines=_count_by_state(snapshot.machines, phases),
        minimum=pool.minimum,
        maximum=pool.maximum,
        pinned_size=record.pinned_size,
        dry_run=pool.dry_run,
    )

    record = _replace(_append_decision(record, decision), desired_size=change.desired)
    timers = _replace(timers, cooldown_window=change.cooldown_window)
    if pool.dry_run:
        return ScalingPlan(record, timers, unserved=snapshot.pending)

    phases |= dict.fromkeys(change.resume, RemovalPhase.RESUMING) | dict.fromkeys(
        change.drain, RemovalPhase.DRAINING
    )
    return _build_plan(
        _replace(record, removal_phases=phases), timers, snapshot, decision, demand.unserved
    )


def _build_plan(
    record: PoolRecord,
    timers: ScalingTimers,
    snapshot: PoolSnapshot,
    decision: ScalingDecision,
    unserved: Mapping[RequirementClass, int],
) -> ScalingPlan:
    """Return the actions still needed to reach the state in ``record``."""
    phases = record.removal_phases
    existing = {m.name for m in snapshot.machines}

    def select(phase: RemovalPhase, state: ExecutorState) -> tuple[ExecutorName, ...]:
        return tuple(
            n for n, p in phases.items() if p is phase and snapshot.executors.get(n) is state
        )

    lost = select(RemovalPhase.REMOVED, ExecutorState.LOST)
    return ScalingPlan(
        record,
        timers,
        resume=select(RemovalPhase.RESUMING, ExecutorState.DRAINING),
        drain=select(RemovalPhase.DRAINING, ExecutorState.ONLINE),
        remove=decision.remove,
        grow_to=len(snapshot.machines) + decision.start if decision.start else 0,
        forget=tuple(name for name in lost if name not in existing),
        unserved=unserved,
    )


class _Resize(msgspec.Struct, frozen=True):
    """A change in a pool's size."""

    current: int
    desired: int
    cooldown_window: tuple[float, int] | None = None
    """Since when the pool has been larger than needed, and the peak size needed since then."""
    start: int = 0
    resume: tuple[ExecutorName, ...] = ()
    drain: tuple[ExecutorName, ...] = ()


def _choose_size(
    record: PoolRecord,
    timers: ScalingTimers,
    snapshot: PoolSnapshot,
    phases: Mapping[ExecutorName, RemovalPhase],
    active: Sequence[PoolMachine],
    out_of_service: int,
    demand: _Demand,
) -> _Resize:
    """Scale up immediately, but down only after the cooldown.

    ``out_of_service`` counts the machines that were drained or quarantined outside the autoscaler.
    """
    pool = record.pool
    current = len(active)
    busy = sum(bool(m.running) for m in snapshot.machines)
    needed = current + demand.extra_machines if demand.extra_machines else demand.used_machines
    if not snapshot.can_remove_by_name:  # external scaler: count every machine
        needed = max(needed + out_of_service if needed else 0, busy)
        current = record.desired_size

    target = (
        min(max(needed, pool.minimum), pool.maximum)
        if record.pinned_size is None
        else record.pinned_size
    )

    if target >= current:
        resume = _choose_to_resume(snapshot.machines, phases, target - current)
        start = min(
            target - current - len(resume), max(pool.maximum, target) - len(snapshot.machines)
        )
        return _Resize(current, target, start=max(0, start), resume=resume)

    since, peak = timers.cooldown_window or (snapshot.now, target)
    peak = max(peak, target)
    cooled_down = record.pinned_size is not None or snapshot.now - since >= pool.cooldown
    if not cooled_down or (busy and not snapshot.can_remove_by_name):
        return _Resize(current, current, (since, peak))

    if not snapshot.can_remove_by_name:
        return _Resize(current, peak, (snapshot.now, target))
    drain = _choose_to_drain(active, current - peak)
    return _Resize(current, current - len(drain), (snapshot.now, target), drain=drain)


# -- observed state ----------------------------------------------------------------------


def _has_live_executor(machine: PoolMachine) -> bool:
    return machine.executor is not None and machine.executor.state is not ExecutorState.LOST


def _is_active(machine: PoolMachine, phase: RemovalPhase | None) -> bool:
    """Return whether the machine accepts work, or will once it has started."""
    if phase is not None:
        return phase is RemovalPhase.RESUMING
    if machine.executor is None or not _has_live_executor(machine):
        return True
    return machine.executor.state is ExecutorState.ONLINE


def _update_profile(record: PoolRecord, snapshot: PoolSnapshot) -> PoolRecord:
    """Refresh the pool's executor profile from its live executors, or expire it."""
    live = [m.executor.info for m in snapshot.machines if m.executor and _has_live_executor(m)]
    if live:
        same = record.executor_profile is not None and _same_capabilities(
            record.executor_profile, live[-1]
        )
        if not same or snapshot.now - record.profile_time > PROFILE_TTL_SECONDS / 24:
            return _replace(
                record, executor_profile=_strip_identity(live[-1]), profile_time=snapshot.now
            )
    elif record.executor_profile and snapshot.now - record.profile_time > PROFILE_TTL_SECONDS:
        return _replace(record, executor_profile=None)
    return record


def _strip_identity(info: ExecutorInfo) -> ExecutorInfo:
    """Return the info without the fields that identify one executor."""
    isolation = Isolation(level=info.isolation.level)
    blank_identity = {
        "name": ExecutorName(""),
        "registration": RegistrationId(""),
        "instance_key": "",
        "directory_id": "",
        "address": "",
    }
    return _replace(info, **blank_identity, isolation=isolation)


def _same_capabilities(first: ExecutorInfo, second: ExecutorInfo) -> bool:
    fields = (
        "slots",
        "cores",
        "memory",
        "tags",
        "languages",
        "owner",
        "network",
        "os",
        "cpu",
        "pool",
    )
    same = all(getattr(first, name) == getattr(second, name) for name in fields)
    return same and first.isolation.level == second.isolation.level


def _update_timers(
    record: PoolRecord,
    previous_names: Collection[ExecutorName],
    timers: ScalingTimers,
    snapshot: PoolSnapshot,
) -> ScalingTimers:
    """Update since when each machine has been absent or empty."""
    live = [m.name for m in snapshot.machines if _has_live_executor(m)]
    any_started = any(name in timers.absent_since or name not in previous_names for name in live)
    # Machines without a name share one timer, which restarts whenever a machine comes up.
    carried_over = {n: since for n, since in timers.absent_since.items() if n or not any_started}
    absent = {
        m.name: carried_over.get(m.name, snapshot.now)
        for m in snapshot.machines
        if not _has_live_executor(m)
    }

    timed_out = any(
        m.executor is None and snapshot.now - absent[m.name] >= record.pool.max_startup_seconds
        for m in snapshot.machines
    )

    empty = [
        m.name
        for m in snapshot.machines
        if record.removal_phases.get(m.name) is RemovalPhase.DRAINING
        and m.executor
        and m.executor.state is ExecutorState.DRAINING
        and not m.running
    ]

    return _replace(
        timers,
        absent_since=absent,
        start_timed_out=timed_out or (timers.start_timed_out and not any_started),
        empty_since={name: timers.empty_since.get(name, snapshot.now) for name in empty},
    )


def _removal_phases(
    record: PoolRecord,
    previous_names: Collection[ExecutorName],
    timers: ScalingTimers,
    snapshot: PoolSnapshot,
) -> dict[ExecutorName, RemovalPhase]:
    """Return the phase of each departing machine, including those that died or left on their own."""
    machines = {m.name: m for m in snapshot.machines if m.name}
    gone = [
        n
        for n in {*record.removal_phases, *previous_names}
        if n not in machines and n in snapshot.executors
    ]
    # A machine that is gone stays in this phase until its executor has timed out and the executor's
    # record has been deleted.
    phases = dict.fromkeys(sorted(gone), RemovalPhase.REMOVED)

    for name, phase in record.removal_phases.items():
        if name in machines and (phase is not RemovalPhase.RESUMING or _is_drained(machines[name])):
            working = phase is RemovalPhase.REMOVED and _is_active(machines[name], None)
            phases[name] = (
                RemovalPhase.DRAINING if working and _has_live_executor(machines[name]) else phase
            )

    for name, since in timers.empty_since.items():
        if snapshot.now - since >= snapshot.drain_settle_seconds:
            phases[name] = RemovalPhase.REMOVED

    for name, since in timers.absent_since.items() if snapshot.can_remove_by_name else ():
        if not name or machines[name].running:
            continue
        # An unwanted Slurm job is removed before it starts, because it could wait in the queue for
        # days. Other kinds of machines start soon, and are drained then.
        is_unwanted_job = (
            record.pool.scaler == "slurm"
            and phases.get(name) is RemovalPhase.DRAINING
            and machines[name].executor is None
        )
        if is_unwanted_job or snapshot.now - since >= record.pool.max_startup_seconds:
            phases[name] = RemovalPhase.REMOVED
    return phases


def _is_drained(machine: PoolMachine) -> bool:
    return machine.executor is not None and machine.executor.is_drained


def _count_by_state(
    machines: Iterable[PoolMachine], phases: Mapping[ExecutorName, RemovalPhase]
) -> Mapping[str, int]:
    def state(machine: PoolMachine) -> str:
        if machine.name in phases:
            return phases[machine.name].value
        if not machine.executor or not _has_live_executor(machine):
            return "starting" if machine.executor is None else "lost"
        if machine.executor.state is ExecutorState.ONLINE:
            return "busy" if machine.running else "idle"
        return f"{machine.executor.state} by hand"

    return dict(sorted(Counter(map(state, machines)).items()))


# -- demand ------------------------------------------------------------------------------


class _Demand(msgspec.Struct, frozen=True):
    """The result of packing the pending tasks onto a pool's machines."""

    extra_machines: int
    """Additional machines needed, within the pool's maximum."""
    used_machines: int
    """How many of the existing machines the tasks fill."""
    unserved: Mapping[RequirementClass, int]
    pending_count: int
    """The number of pending tasks that this pool can run."""


def _estimate_demand(
    record: PoolRecord,
    active: Sequence[PoolMachine],
    out_of_service: int,
    timers: ScalingTimers,
    snapshot: PoolSnapshot,
) -> _Demand:
    """Pack the pending tasks into the free capacity, measured in machines.

    If the pool has no executor profile yet, ask for one machine in order to learn it.
    """
    pool = record.pool
    profile = record.executor_profile
    if profile is None:
        pending_count = sum(
            count
            for needs, count in snapshot.pending.items()
            if can_serve(record, needs, snapshot.min_isolation, snapshot.assignments)
        )
        return _Demand(
            int(pending_count > 0 and not active),
            min(len(active), pending_count),
            snapshot.pending,
            pending_count,
        )

    free = [1.0 - _utilization(m, profile) for m in active]
    used = sum(1.0 - spare for spare in free)
    max_size = pool.maximum - out_of_service if record.pinned_size is None else record.pinned_size
    headroom = float(max(0, max_size - len(active)))
    growth_works = snapshot.can_grow and not timers.start_timed_out
    extra = 0.0
    pending_count = 0
    unserved = {}

    for needs, count in snapshot.pending.items():
        if not can_serve(record, needs, snapshot.min_isolation, snapshot.assignments):
            unserved[needs] = count
            continue

        pending_count += count
        share = _machine_share(needs, profile) / pool.tasks_per_slot
        remaining = count
        on_starting_machines = 0

        for index, machine in enumerate(active):
            if machine.executor is None or not violates_anti_affinity(machine.executor, needs):
                fits = min(remaining, int((free[index] + _EPSILON) / share))
                free[index] -= fits * share
                used += fits * share
                remaining -= fits
                on_starting_machines += 0 if _has_live_executor(machine) else fits

        fits = min(remaining, int((headroom - extra + _EPSILON) / share))
        extra += fits * share
        # While the pool cannot grow, leave to other pools every task that would need a new or starting
        # machine.
        overflow = remaining - fits if growth_works else remaining + on_starting_machines
        if overflow:
            unserved[needs] = overflow

    return _Demand(math.ceil(extra - _EPSILON), math.ceil(used - _EPSILON), unserved, pending_count)


def _utilization(machine: PoolMachine, profile: ExecutorInfo) -> float:
    """Return the fraction of a machine in use, capped at 1 since it may hold more tasks than it can run."""
    info = machine.executor.info if machine.executor else profile
    return min(1.0, sum(_machine_share(needs, info) for needs in machine.running))


def _machine_share(needs: RequirementClass, info: ExecutorInfo) -> float:
    """Return the fraction of a machine that one such task uses, by slots, memory or disk space."""
    size = resources_for(needs, info)
    by_memory = info.memory // size.memory if size.memory else info.slots
    by_disk = (info.disk or 0) // size.disk if size.disk else info.slots
    return 1.0 / max(1, min(info.slots // size.slots, by_memory, by_disk))


def can_serve(
    record: PoolRecord, needs: RequirementClass, min_isolation: str, assignments: PoolAssignments
) -> bool:
    """Return whether the pool's next executor could run such tasks.

    While its capabilities are unknown, it is assumed to run all the work that its pool may take.
    """
    profile = record.executor_profile
    if profile is None:
        info = _replace(_UNKNOWN_EXECUTOR, pool=record.pool.name)
        return is_in_pool(assignments.mark_executor(Executor(info=info)), needs.pool)
    executor = assignments.mark_executor(Executor(info=profile))
    return profile.owner not in needs.owners and not unmet_requirement(
        executor, needs, min_isolation
    )


def explain_wrong_token(record: PoolRecord, assignments: PoolAssignments) -> str:
    """Return an error if the pool's machines join another pool, and so take the wrong work. Else ""."""
    name = record.pool.name
    joined = record.executor_profile.pool if record.executor_profile else name
    if joined == name or assignments.dedicated_pools.isdisjoint((name, joined)):
        return ""
    return (
        f"Its executors join with a token that does not name the pool {name}. Give them one from accord "
        f"token create --node executor --pool {name} --reusable, and pin the pool to start one."
    )


def forecast(
    pools: Iterable[PoolRecord],
    classes: Collection[RequirementClass],
    min_isolation: str,
    assignments: PoolAssignments = PoolAssignments(),
) -> dict[RequirementClass, str]:
    """For each set of task requirements, describe the first pool that would start an executor for it."""
    sentences: dict[RequirementClass, str] = {}
    for record in pools:
        if record.pool.maximum and not record.pool.dry_run:
            for needs in classes:
                if needs not in sentences and can_serve(record, needs, min_isolation, assignments):
                    sentences[needs] = _describe_start(record)
    return sentences


def _describe_start(record: PoolRecord) -> str:
    name = record.pool.name
    if record.error:
        return f"Pool {name} cannot start an executor for it: {record.error}"
    if record.pinned_size == 0:
        return f"Pool {name} could start an executor for it, but an administrator keeps it at 0."
    return f"Pool {name} starts an executor for it."


# -- choosing machines -------------------------------------------------------------------


def _choose_to_resume(
    machines: Sequence[PoolMachine], phases: Mapping[ExecutorName, RemovalPhase], count: int
) -> tuple[ExecutorName, ...]:
    """Return up to ``count`` draining machines, busiest first, since the others are closer to removal."""
    draining = [m for m in machines if phases.get(m.name) is RemovalPhase.DRAINING]
    draining.sort(key=lambda m: (not _has_live_executor(m), -len(m.running), m.name))
    return tuple(m.name for m in draining[: max(0, count)])


def _choose_to_drain(active: Sequence[PoolMachine], count: int) -> tuple[ExecutorName, ...]:
    """Return up to ``count`` machines: first those still starting, then idle ones, then the least busy."""
    candidates = sorted(active, key=lambda m: (len(m.running), _has_live_executor(m), m.name))
    return tuple(m.name for m in candidates[: max(0, count)] if m.name)


# -- decision history --------------------------------------------------------------------


def _explain_decision(
    record: PoolRecord, demand: _Demand, change: _Resize, removable: Sequence[ExecutorName]
) -> str:
    pool = record.pool
    desired = change.desired
    current = change.current

    if record.pinned_size is not None and desired != current:
        reason = f"An administrator keeps it at {record.pinned_size}."
    elif desired > current and demand.extra_machines:
        tasks = (
            "1 task waits" if demand.pending_count == 1 else f"{demand.pending_count} tasks wait"
        )
        reason = f"{tasks} for a free slot."
    elif desired > max(current, pool.minimum):
        reason = "These executors are busy."
    elif desired > current:
        reason = f"The minimum is {pool.minimum}."
    elif desired < current:
        needed = f"{desired} {'was' if desired == 1 else 'were'} needed"
        reason = f"For {pool.cooldown:g} s at most {needed}."
    else:
        reason = "" if removable else "There are enough executors."

    return f"{reason} Drained executors are empty and stop.".lstrip() if removable else reason


def _append_decision(record: PoolRecord, decision: ScalingDecision) -> PoolRecord:
    """Add the decision to the history, unless it repeats the last one or changes nothing."""
    last = record.decisions[-1] if record.decisions else None
    if last is None:
        is_new = decision.has_actions or decision.desired_size > 0
    else:
        is_new = _decision_key(decision) != _decision_key(last) and (
            decision.has_actions or decision.desired_size != last.desired_size
        )
    if not is_new:
        return record
    return _replace(record, decisions=(*record.decisions, decision)[-MAX_DECISION_HISTORY:])


def _decision_key(decision: ScalingDecision) -> tuple[object, ...]:
    actions = (decision.start, decision.resume, decision.drain, decision.remove)
    return (decision.desired_size, *actions, decision.pinned_size, decision.dry_run)
