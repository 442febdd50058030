"""Periodic jobs that handle task deadlines, retry delays, lost executors, and tasks that no
executor can run.

The leader among the judicators (scheduler nodes) runs them. A *pass* is one run of a job. An
executor *holds* the replicas (runs of tasks) that are assigned to it and have not ended.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from accord import logs
from accord.core.lifecycle.events import Event, Lost, Tick, Unsendable
from accord.core.lifecycle.transitioner import task_expires_at
from accord.core.model.errors import AccordError, NotRegistered
from accord.core.model.ids import ExecutorName, TaskId
from accord.core.model.replica import ComparisonState, ReplicaState
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor, ExecutorState, LeaseTimeouts, is_lost
from accord.core.scheduling.matching import Forecast, Queue, pending_since, satisfies
from accord.judicator.context import JudicatorContext
from accord.judicator.daemons.periodic import UptimeTracker
from accord.judicator.state.dependencies import DependencyTracker

MAX_DUE_TASKS_PER_PASS = 500
"""The number of due tasks that one pass handles. It is limited so that the other jobs of the loop
get their turn.
"""
MAX_DUE_TASKS_DURING_GRACE = 10_000
"""The number of due tasks that one pass reads just after an outage. It is larger, because the
overdue tasks that are skipped after an outage stay at the head of the list.
"""
LOST_EXECUTOR_SETTLE_SECONDS = 60.0
"""How long a lost executor is checked for tasks on every pass. An assignment that was in flight
when it was lost has been stored by then.
"""
UNSENDABLE_PAGE_SIZE = 200
MAX_UNSENDABLE_PAGES = 10
"""The most pages of unsendable tasks (those that no executor can run) that one pass reads, which bounds
its cost however long the queue is.
"""
OUTAGE_GAP_SECONDS = 60.0
"""A gap between two passes that is longer than this counts as an outage."""

_log = logs.get_logger("jobs")


class TransitionDueTasks:
    """Advances each task whose ``transition_time`` has come, and deletes those whose TTL has expired.

    After an outage, overdue replicas get one more lease (the timeout for an executor's reports) to
    finish.
    """

    name = "transition"
    interval_seconds = 0.0

    def __init__(
        self, context: JudicatorContext, outage_gap: float, dependencies: DependencyTracker
    ) -> None:
        self._dependencies = dependencies
        self._store = context.store
        self._task_updater = context.task_updater
        self._storage = context.storage
        self._uptime = UptimeTracker(outage_gap)
        self._lease = context.settings.lease
        self._grace_until: float | None = None

    def run(self, now: float) -> int:
        """Process one page of due tasks, and return how many changed."""
        due = self._due_tasks(now)
        if not due:
            return 0
        expired = [task for task in due if task_expires_at(task) <= now]
        if expired:
            self._storage.release_blobs(expired)
            self._store.purge([task.id for task in expired])
        retained = {task.id: task for task in due if task_expires_at(task) > now}
        dependency_events = self._dependencies.poll_ended([*retained.values()])
        events: dict[TaskId, Sequence[Event]] = {
            task_id: (*dependency_events.get(task_id, ()), Tick()) for task_id in retained
        }
        results = self._task_updater.apply_events_to([*retained.values()], events)
        was_changed = (
            result.task is not None and result.task.version != retained[task_id].version
            for task_id, result in results.items()
        )
        return len(expired) + sum(was_changed)

    def _due_tasks(self, now: float) -> list[Task]:
        in_grace = self._grace_until is None or now < self._grace_until
        tasks = self._store.due_tasks(
            now, MAX_DUE_TASKS_DURING_GRACE if in_grace else MAX_DUE_TASKS_PER_PASS
        )
        self._grace_until = self._uptime.record_pass(now) + self._lease
        if now >= self._grace_until:
            return tasks
        return [task for task in tasks if not _has_overdue_replica(task, now)][
            :MAX_DUE_TASKS_PER_PASS
        ]


def _has_overdue_replica(task: Task, now: float) -> bool:
    return any(
        r.state is ReplicaState.IN_PROGRESS and (r.report_deadline or now) < now
        for r in task.replicas
    )


class ExpireExecutors:
    """Declares silent executors lost and ends their runs. Silence during a judicator outage does not
    count.
    """

    name = "expire_executors"
    interval_seconds = 0.0

    def __init__(self, context: JudicatorContext, outage_gap: float) -> None:
        self._store = context.store
        self._task_updater = context.task_updater
        self._executors = context.executors
        self._sessions = context.sessions
        self._polls = context.polls
        self._lease = LeaseTimeouts(
            lease=context.settings.lease, reconnect=context.settings.reconnect
        )
        self._uptime = UptimeTracker(outage_gap)
        self._seen_empty_at: dict[tuple[ExecutorName, float], tuple[float, float]] = {}
        """By name and last report: when a lost executor was first and last seen to hold no runs."""

    def run(self, now: float) -> int:
        """Return the number of executors declared lost plus the number of tasks taken from lost executors."""
        executors = self._executors.refresh()
        up_since = self._uptime.record_pass(now)
        disconnected = frozenset(self._sessions.disconnected_executors())
        lease_cutoff = now - self._lease.lease
        suspects = [
            e for e in executors if e.last_report <= lease_cutoff or e.info.name in disconnected
        ]
        expired = [executor for executor in suspects if self._is_lost(executor, up_since, now)]
        declared = [executor for executor in expired if self._declare_lost(executor)]
        already_lost = [executor for executor in executors if executor.state is ExecutorState.LOST]
        return len(declared) + self._end_lost_runs(already_lost + declared, now)

    def expire_disconnected(self, now: float) -> int:
        """Expire the executors whose connections to this judicator broke, which the leader cannot see."""
        up_since = self._sessions.up_since = self._uptime.record_pass(now)
        executors = [self._executors.get(name) for name in self._sessions.disconnected_executors()]
        expired = [e for e in executors if e and self._is_lost(e, up_since, now)]
        return sum(self._declare_lost(executor) for executor in expired)

    def _is_lost(self, executor: Executor, up_since: float, now: float) -> bool:
        if executor.state is ExecutorState.LOST:
            return False
        return is_lost(self._sessions.contact(executor), self._lease, up_since, now)

    def _declare_lost(self, executor: Executor) -> bool:
        registration = executor.info.registration
        try:
            self._executors.update(executor.name, lambda stored: _as_lost(stored, executor))
        except _RegistrationChanged:
            return False
        self._sessions.end_session(executor.name, registration)
        self._polls.abort(executor.name, NotRegistered(executor=executor.name))
        extra = {"action": "executor_lost", "executor": executor.name, "registration": registration}
        _log.warning("Executor %s is lost: it stopped reporting", executor.name, extra=extra)
        return True

    def _end_lost_runs(self, lost_executors: Sequence[Executor], now: float) -> int:
        """End the runs that these lost executors hold, and return the number of tasks."""
        held_by_executor = {}
        previous, self._seen_empty_at = self._seen_empty_at, {}
        for executor in lost_executors:
            key = (executor.name, executor.last_report)  # changes if the executor came back
            first_seen, last_seen = previous.get(key, (now, now))
            # Check on every pass while assignments may be in flight, and only occasionally after
            # that.
            if (
                now < first_seen + LOST_EXECUTOR_SETTLE_SECONDS
                or now >= last_seen + LOST_EXECUTOR_SETTLE_SECONDS
            ):
                if held := self._store.tasks_held_by(executor.name):
                    held_by_executor[executor.name] = held
                    continue
                last_seen = now
            self._seen_empty_at[key] = first_seen, last_seen
        if not held_by_executor:
            return 0
        # Check again: an executor that has meanwhile reconnected to another judicator may hold new
        # work from there. Its own poll reconciles what it still has.
        lost_now = {e.name for e in self._executors.refresh() if e.state is ExecutorState.LOST}
        ended_count = 0
        for name, held in held_by_executor.items():
            if name in lost_now or self._executors.get(name) is None:
                events = {task.id: (_lost_event(task, name),) for task in held}
                ended_count += len(self._task_updater.apply_events_to(held, events))
        return ended_count


def _lost_event(task: Task, name: ExecutorName) -> Lost:
    """Return an event that names only the runs seen so far, since the executor may return and get new
    ones.
    """
    numbers = tuple(
        r.number
        for r in task.replicas
        if r.executor == name and r.state is ReplicaState.IN_PROGRESS
    )
    comparison = task.comparison
    holds_comparison = (
        comparison is not None
        and comparison.executor == name
        and comparison.state is ComparisonState.IN_PROGRESS
    )
    return Lost(executor=name, numbers=numbers, comparison=holds_comparison)


class _RegistrationChanged(AccordError):
    """The executor has registered again in the meantime."""


def _as_lost(stored: Executor | None, observed: Executor) -> Executor:
    if stored is None or stored.info.registration != observed.info.registration:
        raise _RegistrationChanged
    has_left = stored.state is ExecutorState.DRAINING
    return msgspec.structs.replace(stored, state=ExecutorState.LOST, departed=has_left)


class FailUnsendable:
    """Fails tasks that no executor could run for ``Policy.unsendable_after``.

    If only the run that compares a task's results lacks an executor, that run is skipped instead.

    A lost executor still counts for that long after its last report, or after a judicator outage. A task
    must not fail because its only machine is restarting or everything was off overnight. Nor does it fail
    while an app is about to start an executor for it.
    """

    name = "unsendable"
    interval_seconds = 10.0

    def __init__(self, context: JudicatorContext, forecast: Forecast) -> None:
        self._forecast = forecast
        self._store = context.store
        self._task_updater = context.task_updater
        self._executors = context.executors
        self._policy = context.policy
        self._min_isolation = context.settings.min_isolation
        self._uptime = UptimeTracker(OUTAGE_GAP_SECONDS)

    def run(self, now: float) -> int:
        """Fail one page of unsendable tasks, and return their number."""
        cutoff = now - self._policy.unsendable_after
        had_recent_outage = self._uptime.record_pass(now) > cutoff
        alive_since = None if had_recent_outage else cutoff
        orphaned = [*self._store.queues()]
        if orphaned:
            orphaned = self._keep_unserved(
                orphaned, self._executors.refresh_if_stale(), alive_since
            )
        if orphaned:  # an executor may have just registered
            orphaned = self._keep_unserved(orphaned, self._executors.refresh(), alive_since)
        expected = self._forecast({Queue.parse(key).needs for key in orphaned}) if orphaned else {}
        orphaned = [key for key in orphaned if Queue.parse(key).needs not in expected]
        unsendable = self._pending_since(orphaned, cutoff) if orphaned else []
        results = self._task_updater.apply_events_to(
            unsendable, {task.id: (_unsendable_event(task),) for task in unsendable}
        )
        return sum(c.task is not None and not c.refusals for c in results.values())

    def _keep_unserved(
        self, queue_keys: list[str], executors: Iterable[Executor], alive_since: float | None
    ) -> list[str]:
        """Return the queues that no executor can serve. Without ``alive_since``, executors that
        stopped reporting count as available.
        """
        available = [
            executor
            for executor in executors
            if alive_since is None or _was_recently_alive(executor, alive_since)
        ]
        return [key for key in queue_keys if not self._can_any_serve(available, key)]

    def _can_any_serve(self, executors: list[Executor], queue_key: str) -> bool:
        requirements = Queue.parse(queue_key).needs
        return any(satisfies(executor, requirements, self._min_isolation) for executor in executors)

    def _pending_since(self, queues: list[str], cutoff: float) -> list[Task]:
        seen: list[TaskId] = []
        for _ in range(MAX_UNSENDABLE_PAGES):
            page = self._store.claimable_tasks(queues, UNSENDABLE_PAGE_SIZE, seen)
            overdue = [task for task in page if pending_since(task) <= cutoff]
            if overdue or len(page) < UNSENDABLE_PAGE_SIZE:
                return overdue
            seen += [task.id for task in page]
        return []


def _unsendable_event(task: Task) -> Unsendable:
    return Unsendable(comparison=task.comparison is not None and task.comparison.sendable)


def _was_recently_alive(executor: Executor, cutoff: float) -> bool:
    return executor.state is not ExecutorState.LOST or executor.last_report > cutoff
