"""Finds the scores that a teacher should review, from the tasks and problem versions in the store."""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence

from cachetools import LRUCache

from accord.apps.problems.catalog.handler import find_version
from accord.apps.problems.model.doubts import Doubt, find_judging_failure
from accord.apps.problems.model.target import Target
from accord.core.lifecycle.status import Status
from accord.core.model.ids import TaskId, UserName
from accord.ports.store import Store, TaskScore

_TASKS_PER_READ = 100
_MAX_CACHED_TASKS = 100_000
_REJECTED_STATUSES = (Status.WRONG_ANSWER, Status.RUN_FAILED, Status.FORMAT_ERROR)


class DoubtFinder:
    """Reads each rejected task once, and only if its problem has a checker or function tests. Thread-safe."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._failures: LRUCache[TaskId, Doubt | None] = LRUCache(_MAX_CACHED_TASKS)

    def find(
        self,
        target: Target,
        counted: Sequence[TaskScore],
        rivals: Sequence[TaskScore],
    ) -> Mapping[UserName, tuple[Doubt, TaskId]]:
        """Return the doubt about each user's score that has one, with the submission that causes it.

        ``counted`` are the submissions that count. ``rivals`` are those, oldest first, that would
        improve a score if they were accepted.
        """
        numbers = {submission.version for submission in (*counted, *rivals)}
        found = (find_version(self._store, target.entry.name, number) for number in numbers)
        versions = [version for version in found if version]

        forgeable = {version.number for version in versions if version.has_unisolated_tests}
        doubts = {
            submission.user: (Doubt.UNISOLATED, submission.task)
            for submission in counted
            if submission.points and submission.version in forgeable
        }

        infallible = {v.number for v in versions if not v.may_run_checker}
        rejected = [
            s for s in rivals if s.status in _REJECTED_STATUSES and s.version not in infallible
        ]
        failures = self._read_failures([submission.task for submission in rejected])
        for submission in rejected:
            if failure := failures[submission.task]:
                doubts[submission.user] = failure, submission.task
        return doubts

    def _read_failures(self, task_ids: Sequence[TaskId]) -> dict[TaskId, Doubt | None]:
        with self._lock:
            failures = {task: self._failures[task] for task in task_ids if task in self._failures}

        unread = [task for task in task_ids if task not in failures]
        for start in range(0, len(unread), _TASKS_PER_READ):
            batch = unread[start : start + _TASKS_PER_READ]
            tasks = self._store.get(batch)
            read = {i: find_judging_failure(tasks[i]) if i in tasks else None for i in batch}
            failures |= read
            with self._lock:
                self._failures.update(read)
        return failures
