"""The leader's periodic jobs for task deadlines, retry delays, and tasks that no executor can run."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from accord.core.lifecycle.events import Event, Tick, Unsendable
from accord.core.lifecycle.transitioner import outputs_expire_at, task_expires_at
from accord.core.model.ids import TaskId, id_prefix_at
from accord.core.model.replica import ReplicaState
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor, ExecutorState
from accord.core.scheduling.matching import Forecast, Queue, pending_since, satisfies
from accord.judicator.context import JudicatorContext
from accord.judicator.daemons.periodic import UptimeTracker
from accord.judicator.handlers.dependencies import DependencyTracker
from accord.judicator.records.blob_ledger import announce_expiry

MAX_DUE_TASKS_PER_PASS = 500
"""The number of due tasks that one pass handles. It is limited so that the other jobs of the loop
get their turn.
"""
MAX_DUE_TASKS_DURING_GRACE = 10_000
"""The number of due tasks that one pass reads just after an outage. It is larger, because the
overdue tasks that are skipped after an outage stay at the head of the list.
"""
UNSENDABLE_PAGE_SIZE = 200
MAX_UNSENDABLE_PAGES = 10
"""The most pages of unsendable tasks (those that no executor can run) that one pass reads of a queue,
which bounds its cost however long that is.
"""
OUTAGE_GAP_SECONDS = 60.0
"""A gap between two passes that is longer than this counts as an outage."""


class TransitionDueTasks:
    """Advances each task whose ``transition_time`` has come, and deletes those whose TTL has expired.

    After an outage, overdue replicas get one more lease to finish.
    """

    name = "transition"
    interval_seconds = 0.0

    def __init__(
        self, context: JudicatorContext, outage_gap: float, dependencies: DependencyTracker
    ) -> None:
        self._dependencies = dependencies
        self._store = context.store
        self._task_updater = context.task_updater
        self._uptime = UptimeTracker(outage_gap)
        self._lease = context.settings.lease
        self._policy = context.policy
        self._grace_until: float | None = None

    def run(self, now: float) -> int:
        """Process one page of due tasks, and return how many changed."""
        due = self._due_tasks(now)
        if not due:
            return 0

        expired = [task for task in due if task_expires_at(task) <= now]
        losing_files = [task for task in due if outputs_expire_at(task, self._policy) <= now]
        announce_expiry(self._store, [*expired, *losing_files])
        if expired:
            self._task_updater.purge([task.id for task in expired])

        retained = {task.id: task for task in due if task_expires_at(task) > now}
        dependency_events = self._dependencies.poll_ended([*retained.values()])
        events: dict[TaskId, Sequence[Event]] = {
            task_id: (*dependency_events.get(task_id, ()), Tick()) for task_id in retained
        }
        results = self._task_updater.apply_events(events)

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
        results = self._task_updater.apply_events(
            {task.id: (_unsendable_event(task),) for task in unsendable}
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
        """Return one page of the tasks in these queues that have waited since ``cutoff``."""
        overdue: list[Task] = []
        for queue in queues:
            after = None
            for _ in range(MAX_UNSENDABLE_PAGES):
                ids = self._store.queued_ids(queue, after, UNSENDABLE_PAGE_SIZE)
                old_ids = [id_ for id_ in ids if id_ < id_prefix_at(cutoff + 1)]
                overdue += [
                    t for t in self._store.get(old_ids).values() if pending_since(t) <= cutoff
                ]
                if len(overdue) >= UNSENDABLE_PAGE_SIZE:
                    return overdue
                if len(old_ids) < UNSENDABLE_PAGE_SIZE:
                    break
                after = ids[-1]
        return overdue


def _unsendable_event(task: Task) -> Unsendable:
    return Unsendable(comparison=task.comparison is not None and task.comparison.sendable)


def _was_recently_alive(executor: Executor, cutoff: float) -> bool:
    return executor.state is not ExecutorState.LOST or executor.last_report > cutoff
