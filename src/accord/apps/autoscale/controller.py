"""The periodic job that scales the pools of executors: observe, plan, store the plan, then act.

It runs only on the leader. The plan is stored before it is carried out, so the next pass completes an
interrupted one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

import msgspec

from accord.apps.autoscale.handler import PoolHandler
from accord.apps.autoscale.interface import Scaler
from accord.apps.autoscale.planner import (
    PoolMachine,
    PoolRecord,
    PoolSnapshot,
    ScalingPlan,
    ScalingTimers,
    explain_wrong_token,
    plan_pool,
)
from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.errors import AccordError
from accord.core.model.ids import ExecutorName, id_prefix_at
from accord.core.model.replica import ComparisonState, ReplicaState
from accord.core.model.task import Task
from accord.core.scheduling.executor import ExecutorState
from accord.core.scheduling.matching import (
    Queue,
    RequirementClass,
    comparison_class,
    requirement_class,
)
from accord.judicator.context import JudicatorContext
from accord.judicator.daemons.periodic import FailureBackoff, UptimeTracker
from accord.judicator.handlers.executors import AppWork, ExecutorAdminHandler
from accord.system import logs

MIN_PENDING_SECONDS = 0.5
"""Tasks that have been pending for less than this do not count as demand: an executor with free
capacity may be about to claim them.
"""
MAX_COUNTED_QUEUES = 500
"""Each pass counts the tasks of this many queues per pool, oldest first. Every other queue counts as one
task.

A queue holds the pending tasks that have the same requirements.
"""
MAX_COUNT_PER_QUEUE = 1000
MAX_BACKOFF_SECONDS = 30.0
MAX_PASS_GAP_SECONDS = 10.0
"""A gap between passes that is longer than this resets the timers, since another judicator may have
been the leader.
"""

_replace = msgspec.structs.replace
_log = logs.get_logger("scaling")


class AutoscaleJob:
    """Scales every configured pool in each pass."""

    name = "scale"
    interval_seconds = 0.0

    def __init__(
        self,
        context: JudicatorContext,
        executor_admin: ExecutorAdminHandler,
        pool_handler: PoolHandler,
        pools: Sequence[PoolSettings],
        scalers: Mapping[str, Scaler],
        list_other_work: Callable[[], Iterable[AppWork]] = tuple,
    ) -> None:
        self._list_other_work = list_other_work
        """Returns what runs on executors besides tasks, such as workspaces."""
        self._store = context.store
        self._executors = context.executors
        self._assignments = context.pools
        self._executor_admin = executor_admin
        self._pool_handler = pool_handler
        self._pools = pools
        self._scalers = scalers
        self._min_isolation = context.settings.min_isolation
        self._drain_settle_seconds = context.settings.lease
        self._timers: dict[str, ScalingTimers] = {}
        self._backoff: FailureBackoff[tuple[str, str]] = FailureBackoff(MAX_BACKOFF_SECONDS)
        """The backoff of failed steps, keyed by (pool name, step)."""
        self._uptime = UptimeTracker(MAX_PASS_GAP_SECONDS)

    def run(self, now: float) -> int:
        """Run one pass over all pools. Always returns 0, since no work is left for an immediate rerun."""
        if self._uptime.record_pass(now) == now:  # another judicator may have led meanwhile
            self._timers = {}

        stored = self._pool_handler.list_pools()
        pending = self._count_pending(now)
        for pool in self._pools:
            previous = stored.get(pool.name)
            record = previous or PoolRecord(pool=pool)
            names: list[ExecutorName] = []
            if not self._try_step(
                pool, "list_machines", partial(self._collect_machines, pool, record, names)
            ):
                continue

            if previous is None:
                record = _replace(record, desired_size=len(names))
            plan = self._plan(pool, record, names, pending)
            # The next pool plans only for the tasks that this one leaves.
            pending = plan.unserved
            if self._save_record(previous, plan.record):
                self._timers[pool.name] = plan.timers
                self._execute(pool, plan)

        self._uptime.record_pass(self._store.now())  # scalers may have taken long to respond
        return 0

    def _count_pending(self, now: float) -> Mapping[RequirementClass, int]:
        counts: dict[RequirementClass, int] = {}
        cutoff = id_prefix_at(now - MIN_PENDING_SECONDS)
        queues = sorted(
            (first, key) for key, first in self._store.queues().items() if first < cutoff
        )
        queues_by_pool: Counter[str] = Counter()
        for _, key in queues:
            needs = Queue.parse(key).needs
            queues_by_pool[needs.pool] += 1
            count = (
                self._store.count_queued(key, limit=MAX_COUNT_PER_QUEUE)
                if queues_by_pool[needs.pool] <= MAX_COUNTED_QUEUES
                else 1
            )
            counts[needs] = counts.get(needs, 0) + count
        return counts

    def _collect_machines(
        self, pool: PoolSettings, record: PoolRecord, names: list[ExecutorName]
    ) -> None:
        """Append the pool's machines to ``names``. Without a scaler, these are its live executors."""
        scaler = self._scalers.get(pool.name)
        if scaler is not None:
            names += scaler.list_machines()
            return
        names += [
            e.name
            for e in self._executors.refresh_if_stale()
            if e.info.pool == pool.name and e.state is not ExecutorState.LOST
        ]
        names += [ExecutorName("")] * (record.desired_size - len(names))

    def _plan(
        self,
        pool: PoolSettings,
        record: PoolRecord,
        names: Sequence[ExecutorName],
        pending: Mapping[RequirementClass, int],
    ) -> ScalingPlan:
        self._executors.refresh_if_stale()
        now = self._store.now()  # read again: earlier pools may have taken long

        running = {name: [*self._running_requirements(name)] for name in names}
        for work in self._list_other_work() if names else ():
            if work.executor in running:
                running[work.executor].append(work.requirements)
        machines = [
            PoolMachine(name, self._executors.get(name), tuple(running[name])) for name in names
        ]

        snapshot = PoolSnapshot(
            now=now,
            machines=machines,
            executors={executor.name: executor.state for executor in self._executors.all()},
            pending=pending,
            min_isolation=self._min_isolation,
            assignments=self._assignments.read_cached(),
            drain_settle_seconds=self._drain_settle_seconds,
            can_remove_by_name=pool.name in self._scalers,
            can_grow=not self._backoff.is_backing_off((pool.name, "grow"), now),
        )
        return plan_pool(pool, record, self._timers.get(pool.name, ScalingTimers()), snapshot)

    def _running_requirements(self, name: ExecutorName) -> tuple[RequirementClass, ...]:
        tasks = self._store.tasks_held_by(name) if name else []
        return tuple(needs for task in tasks for needs in _requirements_running_on(task, name))

    def _save_record(self, before: PoolRecord | None, after: PoolRecord) -> bool:
        """Store the record. Return False if it changed concurrently; the next pass then plans again."""
        if after == before:
            return True
        if not self._pool_handler.replace_if_unchanged(after, before):
            return False
        if after.decisions != (before.decisions if before else ()):
            decision = after.decisions[-1]
            sizes = {
                "pool": after.pool.name,
                "previous_size": decision.previous_size,
                "desired_size": decision.desired_size,
            }
            extra = {
                "action": "scaled",
                **sizes,
                "reason": decision.reason,
                "dry_run": decision.dry_run,
            }
            _log.info("Scaling decision recorded", extra=extra)
        return True

    def _try_step(self, pool: PoolSettings, step: str, work: Callable[[], None]) -> bool:
        """Run a step and return whether it succeeded. A failed step backs off without blocking the others."""

        def run_step() -> int:
            work()
            return 1

        now = self._store.now()
        on_error = partial(self._report_failure, pool)
        return bool(self._backoff.attempt((pool.name, step), now, run_step, on_error))

    def _execute(self, pool: PoolSettings, plan: ScalingPlan) -> None:
        succeeded = [
            self._try_step(pool, "update_executors", partial(self._update_executors, plan))
        ]
        scaler = self._scalers.get(pool.name)
        if scaler is not None and plan.remove:
            succeeded.append(self._try_step(pool, "remove", partial(scaler.remove, plan.remove)))
        if scaler is not None and plan.grow_to and not (plan.remove and succeeded[-1]):
            succeeded.append(self._try_step(pool, "grow", partial(scaler.grow, plan.grow_to)))
        error = scaler.last_error() if scaler else ""
        error = error or explain_wrong_token(plan.record, self._assignments.read_cached())
        if all(succeeded) and plan.record.error != error:
            self._save_error(pool, error)

    def _update_executors(self, plan: ScalingPlan) -> None:
        for name in plan.resume:
            self._executor_admin.resume(name)
        for name in plan.drain:
            self._executor_admin.drain_executor(name)
        for name in plan.forget:
            self._executor_admin.forget_executor(name)

    def _report_failure(self, pool: PoolSettings, error: Exception, pause: float) -> None:
        message = error.message if isinstance(error, AccordError) else type(error).__name__
        record = self._pool_handler.list_pools().get(pool.name)
        if record is None or record.error != message:
            extra = {"action": "scaling_failed", "pool": pool.name, "retry_delay": pause}
            _log.warning("Scaling a pool failed; will retry", extra=extra, exc_info=error)
            self._save_error(pool, message)

    def _save_error(self, pool: PoolSettings, message: str) -> None:
        """Store the pool's error message. A lost race is harmless: the next failure or success stores it."""
        record = self._pool_handler.list_pools().get(pool.name)
        self._save_record(record, _replace(record or PoolRecord(pool=pool), error=message))


def _requirements_running_on(task: Task, name: ExecutorName) -> list[RequirementClass]:
    """Return the requirements of each of the task's runs that is in progress on the executor."""
    requirements = [
        requirement_class(task)
        for r in task.replicas
        if r.executor == name and r.state is ReplicaState.IN_PROGRESS
    ]
    comparison = task.comparison
    if (
        comparison is not None
        and comparison.executor == name
        and comparison.state is ComparisonState.IN_PROGRESS
    ):
        requirements.append(comparison_class(task))
    return requirements
