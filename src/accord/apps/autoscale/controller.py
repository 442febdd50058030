"""The leader's job that scales the pools: it observes, lets ``planner`` decide, stores the plan and acts.

What is stored before it is done is done again by the next pass, should this one be cut off.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec

from accord import logs
from accord.apps.autoscale.handler import PoolRecords
from accord.apps.autoscale.interface import Scaler
from accord.apps.autoscale.planner import Plan, PoolMachine, PoolRecord, ScalingTimers, View, decide
from accord.config import Pool
from accord.core.model.errors import AccordError
from accord.core.model.ids import ExecutorName, moment
from accord.core.model.replica import JudgingState, ReplicaState
from accord.core.model.task import Task
from accord.core.scheduling.executor import ExecutorState
from accord.core.scheduling.matching import (
    Queue,
    RequirementClass,
    judging_class,
    requirement_class,
)
from accord.judicator.context import Shared
from accord.judicator.daemons.periodic import Patience, Uptime
from accord.judicator.handlers.executors import ExecutorControl

WAITS = 0.5
"""Seconds for which a task must have waited: whoever has room takes it sooner."""
QUEUES = 500
"""Queues of which one pass counts the tasks, those of the oldest first. Of each other one it sees one."""
COUNTED = 1000
"""Tasks of one queue that are counted at most."""
LONGEST = 30.0
"""Seconds at most until a scaler that failed is tried again."""
GAP = 10.0
"""Seconds from one pass to the next after which what was seen before is forgotten."""

_replace = msgspec.structs.replace
_log = logs.get("scaling")


class Scale:
    """See the module's docstring. ``settled`` is ``View.settled``."""

    name = "scale"
    every = 0.0

    def __init__(
        self,
        shared: Shared,
        control: ExecutorControl,
        scaling: PoolRecords,
        pools: Sequence[Pool],
        scalers: Mapping[str, Scaler],
    ) -> None:
        self._store = shared.store
        self._executors = shared.executors
        self._control = control
        self._scaling = scaling
        self._pools = pools
        self._scalers = scalers
        self._weakest = shared.settings.weakest_isolation
        self._settled = shared.settings.lease
        self._watches: dict[str, ScalingTimers] = {}
        self._patience: Patience[tuple[str, str]] = Patience(LONGEST)
        """Of each step with each pool."""
        self._uptime = Uptime(GAP)

    def run(self, now: float) -> int:
        """One pass over all pools. Never more to do at once."""
        if self._uptime.seen(now) == now:  # another may have led meanwhile
            self._watches = {}
        stored = self._scaling.pools()
        waiting = self._waiting(now)
        for pool in self._pools:
            before = stored.get(pool.name)
            known = before or PoolRecord(pool=pool)
            names: list[ExecutorName] = []
            if not self._attempt(pool, "look", partial(self._look, pool, known, names)):
                continue
            if before is None:
                known = _replace(known, wanted=len(names))
            plan = self._plan(pool, known, names, waiting)
            waiting = plan.left
            if self._remember(before, plan.known):
                self._watches[pool.name] = plan.watch
                self._carry_out(pool, plan)
        self._uptime.seen(self._store.now())  # scalers may have taken long to answer
        return 0

    def _waiting(self, now: float) -> Mapping[RequirementClass, int]:
        found: dict[RequirementClass, int] = {}
        late = moment(now - WAITS)
        queues = sorted((first, key) for key, first in self._store.queues().items() if first < late)
        for place, (_, key) in enumerate(queues):
            needs = Queue.parse(key).needs
            number = self._store.queued(key, most=COUNTED) if place < QUEUES else 1
            found[needs] = found.get(needs, 0) + number
        return found

    def _look(self, pool: Pool, known: PoolRecord, found: list[ExecutorName]) -> None:
        """Find the machines of the pool; where somebody else starts them, by their names."""
        scaler = self._scalers.get(pool.name)
        if scaler is not None:
            found += scaler.machines()
            return
        there = [e.name for e in self._executors.recent() if e.state is not ExecutorState.LOST]
        found += [name for name in there if self._pool_of(name) == pool.name]
        found += [ExecutorName("")] * (known.wanted - len(found))

    def _pool_of(self, name: ExecutorName) -> str:
        """Of pools whose names begin alike, the one with the longest."""
        names = [pool.name for pool in self._pools if name.startswith(f"{pool.name}-")]
        return max(names, key=len, default="")

    def _plan(
        self,
        pool: Pool,
        known: PoolRecord,
        names: Sequence[ExecutorName],
        waiting: Mapping[RequirementClass, int],
    ) -> Plan:
        self._executors.recent()
        now = self._store.now()  # the pass may have begun long ago, and what is seen now is new
        machines = [
            PoolMachine(name, self._executors.get(name), self._held(name)) for name in names
        ]
        view = View(
            now=now,
            machines=machines,
            executors={executor.name: executor.state for executor in self._executors.all()},
            waiting=waiting,
            weakest=self._weakest,
            settled=self._settled,
            picks=pool.name in self._scalers,
            grows=not self._patience.rests((pool.name, "grow"), now),
        )
        return decide(pool, known, self._watches.get(pool.name, ScalingTimers()), view)

    def _held(self, name: ExecutorName) -> tuple[RequirementClass, ...]:
        tasks = self._store.held_by(name) if name else []
        return tuple(needs for task in tasks for needs in _held_there(task, name))

    def _remember(self, before: PoolRecord | None, after: PoolRecord) -> bool:
        """Store what was decided; False where somebody changed a pool meanwhile: the next pass sees it."""
        if after == before:
            return True
        if not self._scaling.put(after, before):
            return False
        if after.decisions != (before.decisions if before else ()):
            last = after.decisions[-1]
            about = {"pool": after.pool.name, "had": last.had, "wanted": last.wanted}
            extra = {"action": "scaled", **about, "why": last.why, "dry_run": last.dry_run}
            _log.info("Another number of executors is wanted", extra=extra)
        return True

    def _attempt(self, pool: Pool, step: str, work: Callable[[], None]) -> bool:
        """Return whether it was done. A step that fails rests for a while, and the other steps go on."""

        def done() -> int:
            work()
            return 1

        now, complain = self._store.now(), partial(self._complain, pool)
        return bool(self._patience.attempt((pool.name, step), now, done, complain))

    def _carry_out(self, pool: Pool, plan: Plan) -> None:
        done = [self._attempt(pool, "steer", partial(self._steer, plan))]
        scaler = self._scalers.get(pool.name)
        if scaler is not None and plan.remove:
            done.append(self._attempt(pool, "remove", partial(scaler.remove, plan.remove)))
        if scaler is not None and plan.total and not (plan.remove and done[-1]):
            done.append(self._attempt(pool, "grow", partial(scaler.grow, plan.total)))
        trouble = scaler.trouble() if scaler else ""
        if all(done) and plan.known.trouble != trouble:
            self._note(pool, trouble)

    def _steer(self, plan: Plan) -> None:
        for name in plan.back:
            self._control.resume(name)
        for name in plan.drain:
            self._control.steer(name, "drain")
        for name in plan.forget:
            self._control.steer(name, "forget")

    def _complain(self, pool: Pool, error: Exception, pause: float) -> None:
        trouble = error.message if isinstance(error, AccordError) else type(error).__name__
        known = self._scaling.pools().get(pool.name)
        if known is None or known.trouble != trouble:
            extra = {"action": "scaling_failed", "pool": pool.name, "pause": pause}
            _log.warning("A pool cannot be scaled; it is tried again", extra=extra, exc_info=error)
            self._note(pool, trouble)

    def _note(self, pool: Pool, trouble: str) -> None:
        """If a race is lost, the next failure or success is stored instead."""
        known = self._scaling.pools().get(pool.name)
        self._remember(known, _replace(known or PoolRecord(pool=pool), trouble=trouble))


def _held_there(task: Task, name: ExecutorName) -> list[RequirementClass]:
    """Return the needs of each run of the task that is in progress on that executor."""
    runs = [
        requirement_class(task)
        for r in task.replicas
        if r.executor == name and r.state is ReplicaState.IN_PROGRESS
    ]
    run = task.judging
    if run is not None and run.executor == name and run.state is JudgingState.IN_PROGRESS:
        runs.append(judging_class(task))
    return runs
