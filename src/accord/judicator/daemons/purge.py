"""Upkeep that nobody waits for: purges old tasks, forgets departed executors and recounts batches."""

from __future__ import annotations

from contextlib import suppress

from accord import logs
from accord.core.lifecycle.batch import BatchQuery
from accord.core.lifecycle.status import Query
from accord.core.lifecycle.transitioner import purgeable
from accord.core.model.errors import Invalid
from accord.core.model.policy import Policy
from accord.core.model.task import Task
from accord.core.scheduling.reputation import DAY
from accord.judicator.context import Shared
from accord.judicator.handlers.executors import ExecutorControl
from accord.ports.store import BatchStore, Store

TASKS = 500
"""Old tasks that one pass looks at."""
BATCHES = 20
"""Batches that one pass recounts."""
AWAY = 30 * DAY
"""Seconds for which an executor that left is remembered, with its reliability: it may be switched off."""

_log = logs.get("duties")


class Purge:
    """Removes tasks that ended long enough ago (rule D2), a page in a pass. Those of a batch stay with it."""

    name = "purge"
    every = 30.0

    def __init__(self, store: Store, policy: Policy) -> None:
        self._store = store
        self._policy = policy
        self._cursor: str | None = None

    def run(self, now: float) -> int:
        """Look at a page of old tasks; how many were removed."""
        if not self._policy.purge_after:
            return 0
        until = now - self._policy.purge_after
        page = self._store.search(
            Query(until=until, oldest_first=True, limit=TASKS, cursor=self._cursor)
        )
        self._cursor = page.next
        found = self._store.get([item.id for item in page.items])
        gone = [task.id for task in found.values() if self._goes(task, now)]
        removed = self._store.purge(gone) if gone else 0
        if removed:
            _log.info("Old tasks were removed", extra={"action": "purged", "tasks": removed})
        return removed

    def _goes(self, task: Task, now: float) -> bool:
        return task.batch is None and purgeable(task, now, self._policy.purge_after)


class ForgetLeft:
    """Forgets executors that left long ago: containers have a new name each time."""

    name = "forget_left"
    every = 3600.0

    def __init__(self, shared: Shared) -> None:
        self._store = shared.store
        self._control = ExecutorControl(shared)

    def run(self, now: float) -> int:
        """Forget them all; how many."""
        found = [e.name for e in self._store.executors() if e.left and e.last_report < now - AWAY]
        for name in found:
            with suppress(Invalid):  # it has just come back
                self._control.steer(name, "forget")
        return len(found)


class Recount:
    """Counts the tasks of all batches anew, a few in a pass. A wrong counter is a fault of ours."""

    name = "recount"
    every = 30.0

    def __init__(self, store: BatchStore) -> None:
        self._store = store
        self._cursor: str | None = None

    def run(self, now: float) -> int:  # noqa: ARG002  # part of the duty's shape
        """Recount a few. It answers 0: the rest can wait for the next pass."""
        page = self._store.search_batches(BatchQuery(limit=BATCHES, cursor=self._cursor))
        self._cursor = page[-1][0].id if len(page) == BATCHES else None
        for batch, counters in page:
            if self._store.recount(batch.id):
                extra = {"action": "recounted", "batch": batch.id, "were": dict(counters.counts)}
                _log.error("The counters of a batch were wrong and were put right", extra=extra)
        return 0
