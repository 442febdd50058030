"""Finds the tasks that no known executor or autoscaled pool can run, so that their clients need not wait.

Nothing is stored. Such a task stays queued until a suitable executor joins or ``FailUnsendable`` fails it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from msgspec.structs import replace

from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.disagreement import describe_differing_results
from accord.core.lifecycle.explain import explain_unschedulable
from accord.core.lifecycle.status import Status
from accord.core.model.dependencies import is_blocked, unfinished_dependencies
from accord.core.model.ids import BatchId, TaskId
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor, toolchain_for
from accord.core.scheduling.matching import (
    Forecast,
    RequirementClass,
    accepts_work,
    awaited_class,
    is_in_pool,
    requirement_class,
    satisfies,
)
from accord.judicator.context import JudicatorContext
from accord.judicator.loop.watches import Watch

RECHECK_SECONDS = 5.0
"""A long poll checks this often, because changes of executors and pools do not wake it."""
CONFIRM_SECONDS = 0.5
"""How long a long poll waits if its task is already unschedulable. The delay keeps a caller that
polls again from busy-looping.
"""
STARTUP_GRACE_SECONDS = 60.0
"""For this long after the judicators start, an executor outside the pools may have yet to register."""
_MAX_CHECKED_DEPENDENCIES = 20
_NO_POOL_REASON = (
    "No executor is running, and no pool can start one that meets its requirements."
    " Start such an executor, add a pool, or require less."
)
_DISAGREEMENT_ADVICE = (
    "Make the program's result the same on every run, or let another executor decide."
)
_QUEUED_STATUSES = (Status.PENDING, Status.RETRYING, Status.VALIDATING)


class Schedulability:
    """Compares what tasks require with what the executors and pools offer."""

    def __init__(self, context: JudicatorContext, forecast: Forecast) -> None:
        self._store = context.store
        self._executors = context.executors
        self._presence = context.presence
        self._toolchains = context.toolchains
        self._policy = context.policy
        self._min_isolation = context.settings.min_isolation
        self._forecast = forecast

    def is_served(self, task: Task) -> bool:
        """Return whether the task is certainly schedulable, without reading the store."""
        needs = awaited_class(task)
        return not is_blocked(task) and (needs is None or self._has_executor_for(needs))

    def _has_executor_for(self, needs: RequirementClass) -> bool:
        return any(
            accepts_work(executor) and satisfies(executor, needs, self._min_isolation)
            for executor in self._executors.all()
        )

    def lacks_language(self, task: Task) -> bool:
        """Return whether no known executor that may run a new task has its language, and no pool could."""
        needs = requirement_class(task)
        if not needs.language or task.spec.toolchain or self._has_executor_for(needs):
            return False
        executors = [e for e in self._list_known_executors() if is_in_pool(e, needs.pool)]
        has_language = any(toolchain_for(e.info.languages, needs.language, "") for e in executors)
        return bool(executors) and not has_language and needs not in self._forecast({needs})

    def explain_task(self, task: Task) -> str:
        """Return why the task or one that it waits for is unschedulable, or an empty string if none is."""
        queue = deque([task])
        visited: set[str] = set()
        while queue:
            current = queue.popleft()
            if reason := self._explain_requirements(current):
                return reason if current is task else f"It waits for task {current.id}. {reason}"
            if not is_blocked(current):
                continue
            for dependency in unfinished_dependencies(current):
                if dependency.id not in visited and len(visited) < _MAX_CHECKED_DEPENDENCIES:
                    visited.add(dependency.id)
                    queue.extend(self._load_dependency(dependency.id))
        return ""

    def explain_batch(self, batch: Batch) -> str:
        """Return why the batch's first queued task or its final (reduce) task is unschedulable, if
        it is.
        """
        if batch.done is not None or batch.cancel_requested_at is not None:
            return ""
        if batch.reduce_task:
            tasks = list(self._store.get([batch.reduce_task]).values())
        else:
            tasks = self._store.batch_tasks(batch.id, _QUEUED_STATUSES, limit=1)
        return self.explain_task(tasks[0]) if tasks else ""

    def _load_dependency(self, dependency_id: str) -> list[Task]:
        """Return the task with this ID, or the first queued task of the batch with this ID."""
        tasks = list(self._store.get([TaskId(dependency_id)]).values())
        return tasks or self._store.batch_tasks(BatchId(dependency_id), _QUEUED_STATUSES, limit=1)

    def _explain_requirements(self, task: Task) -> str:
        needs = awaited_class(task)
        if needs is None or self._has_executor_for(needs):
            return ""  # the usual case, which must not read the store
        reason = explain_unschedulable(needs, self._list_known_executors(), self._min_isolation)
        if reason and needs.language and not needs.is_pinned:
            present = self._toolchains.create_chooser(needs.pool).select(
                needs.language, needs.version
            )
            if present and present.digest:
                reason = (
                    f"The toolchain {present.name} was installed after this task was submitted. Cancel "
                    "the task, and submit it again."
                )
        if not reason and self._has_only_pools():
            reason = _NO_POOL_REASON
        if not reason or needs in self._forecast({needs}):
            return ""

        if difference := describe_differing_results(task):
            return f"{difference} {_DISAGREEMENT_ADVICE} {reason}"
        return reason

    def _has_only_pools(self) -> bool:
        """Return whether there are pools, all at size zero, and no executor outside them."""
        is_starting = self._store.now() < self._presence.up_since + STARTUP_GRACE_SECONDS
        if is_starting or not all(executor.departed for executor in self._executors.all()):
            return False
        return bool(self._forecast({RequirementClass()}))

    def _list_known_executors(self) -> list[Executor]:
        """Return the executors that are online, or were lost recently enough that they may come
        back.

        The list is empty until an online executor has reported since the last outage. Before that,
        the records may be out of date: a server is often restarted because a language was
        installed.
        """
        self._executors.refresh_if_stale()
        executors = self._executors.all()
        up_since = self._presence.up_since
        last_report = self._presence.last_report
        if not any(accepts_work(e) and last_report(e) >= up_since for e in executors):
            return []
        cutoff = self._store.now() - self._policy.unsendable_after
        return [
            _restore_lost_languages(executor)
            for executor in executors
            if max(last_report(executor), up_since) > cutoff
        ]


def _restore_lost_languages(executor: Executor) -> Executor:
    languages = {**executor.info.lost_languages, **executor.info.languages}
    return replace(executor, info=replace(executor.info, languages=languages))


def wait_while_schedulable(watch: Watch, explain: Callable[[], str]) -> bool:
    """Wait for a change. Return False if the long poll has timed out or ``explain`` has a reason."""
    if not explain():
        return watch.wait(RECHECK_SECONDS)
    return watch.wait(CONFIRM_SECONDS) and not explain()
