"""Notify tasks when their dependencies end. The rules are in ``core.model.dependencies``.

A task or batch with dependents stays flagged in its own document until all of them have been
notified, so notification resumes after a crash or a failover.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from accord.core.lifecycle.admission import check_path
from accord.core.lifecycle.batch import (
    Batch,
    BatchCounters,
    batch_dependency_outcome,
    status_of_batch,
)
from accord.core.lifecycle.events import DependencyEnded, DependentAdded, DependentsNotified
from accord.core.lifecycle.status import dependency_outcome_of, is_done, summary_of
from accord.core.model.dependencies import (
    NOTIFY_DEPENDENTS_HOLDER,
    dependency_holder,
    is_blocked,
    unfinished_dependencies,
)
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import MAX_ATTEMPTS_PER_INDEX, BatchId, TaskId, UserName
from accord.core.model.spec import Dependency
from accord.core.model.task import DependencyOutcome, NewTask, Task
from accord.judicator.loop.task_updater import TaskUpdater
from accord.judicator.records.dependency_files import share_files
from accord.judicator.records.versioned import cas_attempts
from accord.ports.blobs import BlobStore
from accord.ports.store import Store

NOTIFY_PAGE_SIZE = 100
"""The number of dependents notified per commit."""
MAX_ENDED_TASKS_PER_PASS = 500
CACHE_TTL_SECONDS = 1.0
"""How long the state of a dependency is cached. A stale "not ended" is harmless, because a new task
checks its dependencies again after the entry has expired.
"""

_replace = msgspec.structs.replace
_EndCache = dict[tuple[UserName, str], DependencyOutcome | None]


class DependencyTracker:
    """Resolves the dependencies of new tasks. As a periodic job, notifies the dependents of ended tasks.

    ``daemons.work_generator`` triggers the notifications for batches.
    """

    name = "dependencies"
    interval_seconds = 0.0

    def __init__(self, store: Store, blobs: BlobStore, task_updater: TaskUpdater) -> None:
        self._store = store
        self._blobs = blobs
        self._task_updater = task_updater
        self._end_cache: _EndCache = {}
        self._validated: set[tuple[UserName, str]] = set()
        self._cache_started_at = 0.0

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Notify some dependents of ended tasks, and return the number of those ended tasks.

        Each user has a budget per pass, so that thousands of dependents of one user do not delay the
        others.
        """
        ended_tasks = self._store.tasks_held_by(NOTIFY_DEPENDENTS_HOLDER, MAX_ENDED_TASKS_PER_PASS)
        budget_by_user = {task.user: NOTIFY_PAGE_SIZE for task in ended_tasks}
        fully_notified = []
        for task in ended_tasks:
            if budget_by_user[task.user] > 0:
                end = dependency_outcome_of(task)
                count = self._notify_page(self._compact_outcome(end, task.user))
                budget_by_user[task.user] -= count + len(end.files) + 1
                fully_notified += [task] if count < NOTIFY_PAGE_SIZE else []
        self._task_updater.apply_events(
            {task.id: (DependentsNotified(),) for task in fully_notified}
        )
        return len(ended_tasks)

    def notify_all_dependents(self, task: Task) -> None:
        if not task.has_dependents:
            return
        end = self._compact_outcome(dependency_outcome_of(task), task.user)
        while self._notify_page(end) == NOTIFY_PAGE_SIZE:
            pass

    def notify_batch_dependents(self, batch: Batch, counters: BatchCounters) -> bool:
        """Notify one page of the dependents of a done batch. Return whether it was the last page."""
        return self._notify_page(self._batch_end(batch, counters)) < NOTIFY_PAGE_SIZE

    def _notify_page(self, end: DependencyOutcome) -> int:
        """Notify one page of dependents. Return their number."""
        dependents = self._store.tasks_held_by(dependency_holder(end.id), NOTIFY_PAGE_SIZE)
        event = DependencyEnded(end=end)
        self._task_updater.apply_events({task.id: (event,) for task in dependents})
        return len(dependents)

    # -- new tasks -----------------------------------------------------------------------

    def validate(self, new_task: NewTask) -> None:
        """Raise NotFound if a dependency does not exist, or Invalid if it is a batch that is still open.

        Otherwise a task could be added to the batch that it waits for, and would never start.
        """
        if not new_task.spec.after:
            return

        self._expire_cache()
        for index, dependency in enumerate(new_task.spec.after):
            # The result is cached, because thousands of tasks may name the same dependencies.
            if (new_task.user, dependency.id) in self._validated:
                continue

            field = f"after.{index}"
            target = self._find_task_or_batch(dependency.id, new_task.user)
            if target is None:
                raise NotFound(
                    f"You have no task or batch {dependency.id}.", field=field, id=dependency.id
                )
            if isinstance(target, tuple) and target[0].closed is None:
                raise Invalid(
                    f"The batch {dependency.id} is still open, so it has no end. Close it first: "
                    f"accord batch close {dependency.id}",
                    field=field,
                )
            self._validated.add((new_task.user, dependency.id))

    def _expire_cache(self) -> None:
        now = self._store.now()
        if now > self._cache_started_at + CACHE_TTL_SECONDS:
            self._end_cache = {}
            self._validated = set()
            self._cache_started_at = now

    def known_ends(self, new_task: NewTask) -> tuple[DependencyOutcome, ...]:
        """Return the outcomes of the dependencies that have ended. The others are flagged, so that they
        notify their dependents when they end.
        """
        if not new_task.spec.after:
            return ()
        self._expire_cache()
        return self._cached_ends(new_task.spec.after, new_task.user, self._end_cache)

    def poll_ended(self, tasks: Sequence[Task]) -> dict[TaskId, tuple[DependencyEnded, ...]]:
        """Look up the dependencies of these tasks, and return an event for each that has ended."""
        cache: _EndCache = {}
        return {
            task.id: tuple(
                DependencyEnded(end=end)
                for end in self._cached_ends(unfinished_dependencies(task), task.user, cache)
            )
            for task in tasks
            if is_blocked(task)
        }

    def point_to_latest_attempts(self, new_task: NewTask) -> NewTask:
        """Return a retried task with each dependency replaced by its latest attempt."""
        if not new_task.spec.after:
            return new_task
        after = tuple(
            _replace(dependency, id=self._latest_attempt_id(dependency.id, new_task.user))
            for dependency in new_task.spec.after
        )
        return _replace(new_task, spec=_replace(new_task.spec, after=after))

    def _latest_attempt_id(self, id_: str, user: UserName) -> str:
        for _ in range(MAX_ATTEMPTS_PER_INDEX):
            target = self._find_task_or_batch(id_, user)
            retry_id = isinstance(target, Task) and (target.retried_by or target.replayed_by)
            if not retry_id:
                break
            id_ = retry_id
        return id_

    def describe_unmet(self, task: Task) -> Mapping[str, str]:
        """Return a description of the status of each dependency that the task still waits for, by id."""
        descriptions = {}
        for dependency in unfinished_dependencies(task) if is_blocked(task) else ():
            target = self._find_task_or_batch(dependency.id, task.user)
            if isinstance(target, Task):
                status = summary_of(target).display_status
                descriptions[dependency.id] = f"task {dependency.id} ({status})"
            elif target is not None:
                progress = f"{target[1].done:,} of {target[0].total:,} tasks are done"
                descriptions[dependency.id] = (
                    f"batch {dependency.id} ({status_of_batch(*target)}, {progress})"
                )
        return descriptions

    # -- lookups -------------------------------------------------------------------------

    def _cached_ends(
        self, dependencies: Sequence[Dependency], user: UserName, cache: _EndCache
    ) -> tuple[DependencyOutcome, ...]:
        for dependency in dependencies:
            if (user, dependency.id) not in cache:
                cache[user, dependency.id] = self._get_end_or_subscribe(dependency.id, user)
        return tuple(end for dependency in dependencies if (end := cache[user, dependency.id]))

    def _get_end_or_subscribe(self, id_: str, user: UserName) -> DependencyOutcome | None:
        """Return the outcome of a task or batch. If it has not ended, flag it as awaited and return None."""
        for _ in cas_attempts("batch"):
            target = self._find_task_or_batch(id_, user)
            if target is None:
                return DependencyOutcome(id=id_, failed="deleted")

            if isinstance(target, Task):
                if not is_done(target) and not target.has_dependents:
                    target = self._task_updater.apply_event(target.id, DependentAdded())
                return (
                    self._compact_outcome(dependency_outcome_of(target), user)
                    if is_done(target)
                    else None
                )

            batch, counters = target
            if batch.done is not None:
                return self._batch_end(batch, counters)
            if batch.has_dependents or self._task_updater.update_batch(
                _replace(batch, has_dependents=True)
            ):
                break
        return None

    def _batch_end(self, batch: Batch, counters: BatchCounters) -> DependencyOutcome:
        reduce_task_id = batch.reduce_task
        reduce_task = (
            self._store.get([reduce_task_id]).get(reduce_task_id) if reduce_task_id else None
        )
        return self._compact_outcome(
            batch_dependency_outcome(batch, counters, reduce_task), batch.user
        )

    def _find_task_or_batch(
        self, id_: str, user: UserName
    ) -> Task | tuple[Batch, BatchCounters] | None:
        """Return the user's task or batch with this id. Batches come first: a task may share its batch's
        id.
        """
        batch_entry = self._store.batches([BatchId(id_)]).get(BatchId(id_))
        if batch_entry is not None:
            return (
                batch_entry if batch_entry[0].user == user and not batch_entry[0].purging else None
            )
        task = self._store.get([TaskId(id_)]).get(TaskId(id_))
        return task if task and task.user == user else None

    def _compact_outcome(self, end: DependencyOutcome, user: UserName) -> DependencyOutcome:
        """Prepare an outcome for being copied into many tasks. Drops files with invalid paths."""
        files = {path: content for path, content in end.files.items() if _is_valid_path(path)}
        return share_files(_replace(end, files=files), user, self._store, self._blobs)


def _is_valid_path(path: str) -> bool:
    try:
        check_path(path, "")
    except Invalid:
        return False
    return True
