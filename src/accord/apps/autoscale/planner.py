"""Decide how many executors each pool should have, and which of them may go.

A *pool* is a set of machines that are alike and can be had by number. What ``decide`` wants follows from
what is there and what is stored, so a step that was cut off is wanted again. A machine is drained, seen
empty for a while, and only then removed.
"""

from __future__ import annotations

import enum
import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from accord.config import Pool
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.scheduling.executor import Executor, ExecutorInfo, ExecutorState, Isolation
from accord.core.scheduling.matching import RequirementClass, kept_apart, lacks, size_of
from accord.metrics.catalog import gathered

DECISIONS = 50
"""Of each pool so many are kept, the latest."""
BELIEVED = 86_400.0
"""Seconds for which the next executor of a pool is expected to be like the last one."""
_TINY = 1e-9
_UNNAMED = ExecutorName("")

_replace = msgspec.structs.replace


class RemovalPhase(enum.StrEnum):
    """The progress of a machine that is to go."""

    DRAINING = "draining"
    """It is to end what it has, and to get no more."""
    BACK = "back"
    """It is wanted again."""
    REMOVED = "removed"
    """Its end was confirmed to be harmless, and its scaler is told to remove it. No way leads back."""


class ScalingDecision(msgspec.Struct, frozen=True, kw_only=True):
    """The decision about a pool, and its reasons."""

    at: float
    """The store's time."""
    had: int
    """Executors that took work, or would once they have started."""
    wanted: int
    why: str
    start: int = 0
    """Executors that are to be started, once those to be removed are gone."""
    back: tuple[ExecutorName, ...] = ()
    """Those that are taken back though they were to go."""
    drain: tuple[ExecutorName, ...] = ()
    remove: tuple[ExecutorName, ...] = ()
    """Those that are seen to be empty, and end."""
    waiting: Mapping[str, int] = {}
    """Tasks that found no executor, by what they need."""
    running: Mapping[str, int] = {}
    """Tasks that its executors hold, by what they need."""
    machines: Mapping[str, int] = {}
    """The number of machines, by state."""
    minimum: int = 0
    maximum: int = 0
    fixed: int | None = None
    dry_run: bool = False

    @property
    def acts(self) -> bool:
        """True if anything changes by it."""
        return bool(self.start or self.back or self.drain or self.remove)


class PoolRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A pool as it is stored."""

    pool: Pool
    """As the leader is configured."""
    wanted: int = 0
    fixed: int | None = None
    """The number at which an administrator keeps it, whatever is to be done."""
    leaving: Mapping[ExecutorName, RemovalPhase] = {}
    offer: ExecutorInfo | None = None
    """The facts that its last executor told of itself. The next one will be alike."""
    offered: float = 0.0
    """The time at which that one was last seen."""
    trouble: str = ""
    """Why its scaler does not do what it is told."""
    names: tuple[ExecutorName, ...] = ()
    """The machines that there were."""
    decisions: tuple[ScalingDecision, ...] = ()
    """The latest, oldest first."""


class Pools(msgspec.Struct, frozen=True, kw_only=True):
    """All that is stored of pools."""

    all: tuple[PoolRecord, ...] = ()

    def get(self, name: str) -> PoolRecord | None:
        return next((known for known in self.all if known.pool.name == name), None)


class PoolMachine(NamedTuple):
    """One machine of a pool as it is now."""

    name: ExecutorName
    """Its executor's; empty where it was asked for and has none yet."""
    executor: Executor | None = None
    """As the store has it; None until it has reported once."""
    held: tuple[RequirementClass, ...] = ()
    """The needs of each task that is in progress there."""


class ScalingTimers(msgspec.Struct, frozen=True, kw_only=True):
    """The facts that only time tells. They live in the leader: another one begins anew."""

    absent: Mapping[ExecutorName, float] = {}
    """Since when machines are there whose executor is not."""
    late: bool = False
    """True if a machine did not start in time, and none has come up since."""
    empty: Mapping[ExecutorName, float] = {}
    """Since when drained executors hold nothing."""
    ample: tuple[float, int] | None = None
    """Since when fewer executors are enough, and how many at most were needed since."""


class View(msgspec.Struct, frozen=True, kw_only=True):
    """All that there is at one moment."""

    now: float
    machines: Sequence[PoolMachine]
    executors: Mapping[ExecutorName, ExecutorState]
    """All that the store knows, those of no pool too."""
    waiting: Mapping[RequirementClass, int]
    """Tasks that wait though they could be sent, by what they need."""
    weakest: str
    """The cluster's lowest isolation level."""
    settled: float
    """Seconds after which every judicator knows that an executor is drained. Until then another one may still
    send it a task, so it must be seen empty for this long before it is removed."""
    picks: bool = True
    """True if the scaler removes the machines that it is told to."""
    grows: bool = True
    """True if the scaler did not refuse the last time that more were wanted."""


class Plan(NamedTuple):
    """The things to do now, in this order: store what is known, then the rest."""

    known: PoolRecord
    watch: ScalingTimers
    back: tuple[ExecutorName, ...] = ()
    """Executors that get work again."""
    drain: tuple[ExecutorName, ...] = ()
    remove: tuple[ExecutorName, ...] = ()
    total: int = 0
    """Machines that there must be at least; 0 where nothing is to be started."""
    forget: tuple[ExecutorName, ...] = ()
    """Lost executors whose machines are gone for good."""
    left: Mapping[RequirementClass, int] = {}
    """Waiting tasks that this pool has no room for: the next one may have them."""


def decide(pool: Pool, before: PoolRecord, watch: ScalingTimers, view: View) -> Plan:
    """Return what is to become of a pool."""
    there = tuple(sorted(m.name for m in view.machines if m.name))
    known = _learnt(_replace(before, pool=pool, names=there), view)
    watch = _watched(known, before.names, watch, view)
    if view.picks and view.now - watch.absent.get(_UNNAMED, view.now) >= pool.patience:
        view = _replace(view, machines=[m for m in view.machines if m.name])  # as with a quota
    phases = _phases(known, before.names if view.picks else (), watch, view)
    able = [m for m in view.machines if _is_able(m, phases.get(m.name))]
    aside = sum(m.name not in phases and not _is_able(m, None) for m in view.machines)
    fit = _fit(known, able, aside, watch, view)
    change = _change(known, watch, view, phases, able, aside, fit)
    gone = [
        m.name for m in view.machines if phases.get(m.name) is RemovalPhase.REMOVED and not m.held
    ]
    decision = ScalingDecision(
        at=view.now,
        had=change.had,
        wanted=change.wanted,
        why=_why(known, fit, change, gone),
        start=change.start,
        back=change.back,
        drain=change.drain,
        remove=tuple(gone),
        waiting=gathered(view.waiting.items()),
        running=gathered((needs, 1) for m in view.machines for needs in m.held),
        machines=_counted(view.machines, phases),
        minimum=pool.minimum,
        maximum=pool.maximum,
        fixed=known.fixed,
        dry_run=pool.dry_run,
    )
    known = _replace(_recorded(known, decision), wanted=change.wanted)
    watch = _replace(watch, ample=change.ample)
    if pool.dry_run:
        return Plan(known, watch, left=view.waiting)
    phases |= dict.fromkeys(change.back, RemovalPhase.BACK) | dict.fromkeys(
        change.drain, RemovalPhase.DRAINING
    )
    return _plan(_replace(known, leaving=phases), watch, view, decision, fit.left)


def _plan(
    known: PoolRecord,
    watch: ScalingTimers,
    view: View,
    decision: ScalingDecision,
    left: Mapping[RequirementClass, int],
) -> Plan:
    """Return what is to be done so that everything is as ``known`` says, whatever was done of it before."""
    phases, there = known.leaving, {m.name for m in view.machines}

    def these(phase: RemovalPhase, state: ExecutorState) -> tuple[ExecutorName, ...]:
        return tuple(n for n, p in phases.items() if p is phase and view.executors.get(n) is state)

    lost = these(RemovalPhase.REMOVED, ExecutorState.LOST)
    return Plan(
        known,
        watch,
        back=these(RemovalPhase.BACK, ExecutorState.DRAINING),
        drain=these(RemovalPhase.DRAINING, ExecutorState.ONLINE),
        remove=decision.remove,
        total=len(view.machines) + decision.start if decision.start else 0,
        forget=tuple(name for name in lost if name not in there),
        left=left,
    )


class _Change(NamedTuple):
    """Of a pool's number."""

    had: int
    wanted: int
    ample: tuple[float, int] | None = None
    """See ``ScalingTimers``."""
    start: int = 0
    back: tuple[ExecutorName, ...] = ()
    drain: tuple[ExecutorName, ...] = ()


def _change(
    known: PoolRecord,
    watch: ScalingTimers,
    view: View,
    phases: Mapping[ExecutorName, RemovalPhase],
    able: Sequence[PoolMachine],
    aside: int,
    fit: _Fit,
) -> _Change:
    """More at once, fewer only after a while. ``aside`` are those that a person took out of work."""
    pool, have, busy = known.pool, len(able), sum(bool(m.held) for m in view.machines)
    needed = have + fit.more if fit.more else fit.enough
    if not view.picks:  # the number is of all, and what is to end is there until somebody ends it
        needed = max(needed + aside if needed else 0, busy)
        have = known.wanted
    target = min(max(needed, pool.minimum), pool.maximum) if known.fixed is None else known.fixed
    if target >= have:
        back = _returning(view.machines, phases, target - have)
        start = min(target - have - len(back), max(pool.maximum, target) - len(view.machines))
        return _Change(have, target, start=max(0, start), back=back)
    since, most = watch.ample or (view.now, target)
    most = max(most, target)
    rested = known.fixed is not None or view.now - since >= pool.cooldown
    if not rested or (busy and not view.picks):
        return _Change(have, have, (since, most))
    if not view.picks:
        return _Change(have, most, (view.now, target))
    drain = _spared(able, have - most)
    return _Change(have, have - len(drain), (view.now, target), drain=drain)


# -- what is there -----------------------------------------------------------------------


def _is_here(machine: PoolMachine) -> bool:
    return machine.executor is not None and machine.executor.state is not ExecutorState.LOST


def _is_able(machine: PoolMachine, phase: RemovalPhase | None) -> bool:
    """Return whether it takes work, or will once it has started."""
    if phase is not None:
        return phase is RemovalPhase.BACK
    if machine.executor is None or not _is_here(machine):
        return True
    return machine.executor.state is ExecutorState.ONLINE


def _learnt(known: PoolRecord, view: View) -> PoolRecord:
    """With what the executors that are there say of themselves."""
    here = [m.executor.info for m in view.machines if m.executor and _is_here(m)]
    if here:
        same = known.offer is not None and _alike(known.offer, here[-1])
        if not same or view.now - known.offered > BELIEVED / 24:
            return _replace(known, offer=_bare(here[-1]), offered=view.now)
    elif known.offer and view.now - known.offered > BELIEVED:
        return _replace(known, offer=None)
    return known


def _bare(info: ExecutorInfo) -> ExecutorInfo:
    """Without what is that executor's alone."""
    level = Isolation(level=info.isolation.level)
    nobody = {
        "name": ExecutorName(""),
        "registration": RegistrationId(""),
        "instance_key": "",
        "address": "",
    }
    return _replace(info, **nobody, isolation=level)


def _alike(one: ExecutorInfo, other: ExecutorInfo) -> bool:
    fields = ("slots", "cores", "memory", "tags", "languages", "owner", "network", "os", "cpu")
    same = all(getattr(one, name) == getattr(other, name) for name in fields)
    return same and one.isolation.level == other.isolation.level


def _watched(
    known: PoolRecord, former: Collection[ExecutorName], watch: ScalingTimers, view: View
) -> ScalingTimers:
    """With since when each is absent or empty. ``former`` are the machines that there were."""
    here = [m.name for m in view.machines if _is_here(m)]
    came = any(name in watch.absent or name not in former for name in here)
    before = {n: since for n, since in watch.absent.items() if n or not came}
    absent = {m.name: before.get(m.name, view.now) for m in view.machines if not _is_here(m)}
    late = any(
        m.executor is None and view.now - absent[m.name] >= known.pool.patience
        for m in view.machines
    )
    empty = [
        m.name
        for m in view.machines
        if known.leaving.get(m.name) is RemovalPhase.DRAINING
        and m.executor
        and m.executor.state is ExecutorState.DRAINING
        and not m.held
    ]
    return _replace(
        watch,
        absent=absent,
        late=late or (watch.late and not came),
        empty={name: watch.empty.get(name, view.now) for name in empty},
    )


def _phases(
    known: PoolRecord, former: Collection[ExecutorName], watch: ScalingTimers, view: View
) -> dict[ExecutorName, RemovalPhase]:
    """Return how far each is that was to go; with them those that died, or went by themselves."""
    there = {m.name: m for m in view.machines if m.name}
    gone = [n for n in {*known.leaving, *former} if n not in there and n in view.executors]
    found = dict.fromkeys(
        sorted(gone), RemovalPhase.REMOVED
    )  # until its executor is lost, and forgotten
    for name, phase in known.leaving.items():
        if name in there and (phase is not RemovalPhase.BACK or _is_drained(there[name])):
            working = phase is RemovalPhase.REMOVED and _is_able(there[name], None)
            found[name] = RemovalPhase.DRAINING if working and _is_here(there[name]) else phase
    for name, since in watch.empty.items():
        if view.now - since >= view.settled:
            found[name] = RemovalPhase.REMOVED
    for name, since in watch.absent.items() if view.picks else ():
        if name and view.now - since >= known.pool.patience and not there[name].held:
            found[name] = RemovalPhase.REMOVED
    return found


def _is_drained(machine: PoolMachine) -> bool:
    return machine.executor is not None and machine.executor.state is ExecutorState.DRAINING


def _counted(
    machines: Iterable[PoolMachine], phases: Mapping[ExecutorName, RemovalPhase]
) -> Mapping[str, int]:
    def state(machine: PoolMachine) -> str:
        if machine.name in phases:
            return phases[machine.name].value
        if not machine.executor or not _is_here(machine):
            return "starting" if machine.executor is None else "lost"
        if machine.executor.state is ExecutorState.ONLINE:
            return "busy" if machine.held else "idle"
        return f"{machine.executor.state} by hand"

    return dict(sorted(Counter(map(state, machines)).items()))


# -- what is needed ----------------------------------------------------------------------


class _Fit(NamedTuple):
    """Return how the work fits on what there is."""

    more: int
    """Machines that are missing."""
    enough: int
    """Machines on which everything would fit."""
    left: Mapping[RequirementClass, int]
    waits: int
    """Tasks that wait and are for this pool."""


def _fit(
    known: PoolRecord, able: Sequence[PoolMachine], aside: int, watch: ScalingTimers, view: View
) -> _Fit:
    """Lay the waiting tasks into what is free. If nothing is known of the executors, start one."""
    pool, offer = known.pool, known.offer
    if offer is None:
        waits = sum(view.waiting.values())
        return _Fit(int(waits > 0 and not able), min(len(able), waits), view.waiting, waits)
    free = [1.0 - _load(m, offer) for m in able]
    used = sum(1.0 - room for room in free)
    most = pool.maximum - aside if known.fixed is None else known.fixed
    beyond, reliable = float(max(0, most - len(able))), view.grows and not watch.late
    more, waits, left = 0.0, 0, {}
    for needs, number in view.waiting.items():
        if not serves(known, needs, view.weakest):
            left[needs] = number
            continue
        waits += number
        part = _part(needs, offer) / pool.tasks_per_slot
        rest, unsure = number, 0
        for place, machine in enumerate(able):
            if machine.executor is None or not kept_apart(machine.executor, needs):
                fits = min(rest, int((free[place] + _TINY) / part))
                free[place] -= fits * part
                used += fits * part
                rest -= fits
                unsure += 0 if _is_here(machine) else fits
        fits = min(rest, int((beyond - more + _TINY) / part))
        more += fits * part
        over = rest - fits if reliable else rest + unsure
        if over:
            left[needs] = over
    return _Fit(math.ceil(more - _TINY), math.ceil(used - _TINY), left, waits)


def _load(machine: PoolMachine, offer: ExecutorInfo) -> float:
    """Return the part of a machine that its tasks take. It may hold more than it can run at once."""
    info = machine.executor.info if machine.executor else offer
    return min(1.0, sum(_part(needs, info) for needs in machine.held))


def _part(needs: RequirementClass, info: ExecutorInfo) -> float:
    """Return the part of a machine that one such task takes, by its slots and its memory."""
    size = size_of(needs, info)
    by_memory = info.memory // size.memory if size.memory else info.slots
    return 1.0 / max(1, min(info.slots // size.slots, by_memory))


def serves(known: PoolRecord, needs: RequirementClass, weakest: str) -> bool:
    """Return whether the pool's next executor could be sent such tasks, as far as is known."""
    offer = known.offer
    if offer is None:
        return True
    return offer.owner not in needs.owners and not lacks(Executor(info=offer), needs, weakest)


def forecast(
    pools: Iterable[PoolRecord], classes: Collection[RequirementClass], weakest: str
) -> dict[RequirementClass, str]:
    """Describe for each class the first pool that is to start an executor, even if it cannot just now."""
    sentences: dict[RequirementClass, str] = {}
    for record in pools:
        if record.pool.maximum and not record.pool.dry_run:
            for needs in classes:
                if needs not in sentences and serves(record, needs, weakest):
                    sentences[needs] = _describe_start(record)
    return sentences


def _describe_start(record: PoolRecord) -> str:
    name = record.pool.name
    if record.trouble:
        return f"Pool {name} cannot start an executor for it: {record.trouble}"
    if record.fixed == 0:
        return f"Pool {name} could start an executor for it, but an administrator keeps it at 0."
    return f"Pool {name} starts an executor for it."


# -- who comes back, who goes ------------------------------------------------------------


def _returning(
    machines: Sequence[PoolMachine], phases: Mapping[ExecutorName, RemovalPhase], number: int
) -> tuple[ExecutorName, ...]:
    """So many of those that are being drained, the busiest first: the others are nearer to their end."""
    found = [m for m in machines if phases.get(m.name) is RemovalPhase.DRAINING]
    found.sort(key=lambda m: (not _is_here(m), -len(m.held), m.name))
    return tuple(m.name for m in found[: max(0, number)])


def _spared(able: Sequence[PoolMachine], number: int) -> tuple[ExecutorName, ...]:
    """Return so many that may go: first those that are starting, then idle ones, then the least busy."""
    found = sorted(able, key=lambda m: (len(m.held), _is_here(m), m.name))
    return tuple(m.name for m in found[: max(0, number)] if m.name)


# -- what is told of it ------------------------------------------------------------------


def _why(known: PoolRecord, fit: _Fit, change: _Change, gone: Sequence[ExecutorName]) -> str:
    pool, wanted, had = known.pool, change.wanted, change.had
    if known.fixed is not None and wanted != had:
        why = f"An administrator keeps it at {known.fixed}."
    elif wanted > had and fit.more:
        tasks = "1 task waits" if fit.waits == 1 else f"{fit.waits} tasks wait"
        why = f"{tasks}, but the pool cannot grow further."
    elif wanted > max(had, pool.minimum):
        why = "These executors are busy."
    elif wanted > had:
        why = f"The minimum is {pool.minimum}."
    elif wanted < had:
        needed = f"{wanted} {'was' if wanted == 1 else 'were'} needed"
        why = f"For {pool.cooldown:g} s at most {needed}."
    else:
        why = "" if gone else "There are enough executors."
    return f"{why} Drained executors are empty and stop.".lstrip() if gone else why


def _recorded(known: PoolRecord, decision: ScalingDecision) -> PoolRecord:
    """With the decision, where it is another one than the last."""
    last = known.decisions[-1] if known.decisions else None
    if last is None:
        new = decision.acts or decision.wanted > 0
    else:
        new = _gist(decision) != _gist(last) and (decision.acts or decision.wanted != last.wanted)
    if not new:
        return known
    return _replace(known, decisions=(*known.decisions, decision)[-DECISIONS:])


def _gist(decision: ScalingDecision) -> tuple[object, ...]:
    made = (decision.start, decision.back, decision.drain, decision.remove)
    return (decision.wanted, *made, decision.fixed, decision.dry_run)
