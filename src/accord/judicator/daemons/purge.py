"""Upkeep that nobody waits for: old tasks, blobs that no task names, counters of batches, old executors."""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

from accord import logs
from accord.apps.problems.handler import problem_blobs
from accord.core.grading.redaction import disclosed
from accord.core.lifecycle.batch import BatchQuery
from accord.core.lifecycle.events import Assimilated, Tick
from accord.core.lifecycle.status import Query
from accord.core.lifecycle.transitioner import purgeable
from accord.core.model.errors import Invalid
from accord.core.model.ids import TaskId
from accord.core.model.policy import Policy
from accord.core.model.task import Task
from accord.core.scheduling.reputation import DAY
from accord.judicator.context import Shared
from accord.judicator.daemons.periodic import Patience
from accord.judicator.handlers.environments import environment_blobs
from accord.judicator.handlers.executors import ExecutorControl
from accord.judicator.handlers.result_export import line_of, read
from accord.judicator.state.storage_quota import SPARING
from accord.judicator.state.task_updater import Changes
from accord.ports.assimilator import KEEP, Assimilator, Ending
from accord.ports.blobs import Blobs
from accord.ports.clock import Clock
from accord.ports.store import Store

TASKS = 500
"""Old tasks that one pass looks at."""
BATCHES = 20
"""Batches that one pass recounts."""
READY = 500
"""Tasks that the store is asked for at once of those whose handler is to be called."""
PAGES = 20
"""So often one pass asks for more, where the handlers of all that it got have a pause."""

SWEEP = 5.0
"""Seconds between two sweeps of blobs."""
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


class SweepBlobs:
    """Removes blobs that nothing refers to after the grace, and the files of purged tasks within seconds."""

    name = "sweep_blobs"

    def __init__(self, store: Store, blobs: Blobs, clock: Clock, grace: float) -> None:
        self.every = SWEEP
        self._longest = max(60.0, grace / 12)
        self._store = store
        self._blobs = blobs
        self._clock = clock
        self._grace = grace

    def run(self, now: float) -> int:
        """Sweep once. One pass does it all, so it answers 0: nothing is left for the next."""
        began = self._clock.monotonic()
        named = itertools.chain(problem_blobs(self._store), environment_blobs(self._store))
        marked = itertools.chain(named, self._store.blob_digests())
        self._blobs.sweep(marked, now, self._grace)
        took = self._clock.monotonic() - began
        self.every = min(max(SWEEP, SPARING * took), self._longest)
        return 0


class Recount:
    """Counts the tasks of all batches anew, a few in a pass. A wrong counter is a fault of ours."""

    name = "recount"
    every = 30.0

    def __init__(self, store: Store) -> None:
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


class Assimilate:
    """Assimilation: calls the handler of a task that has come to its end, at least once (rule A1)."""

    name = "assimilate"
    every = 0.0

    def __init__(
        self, store: Store, blobs: Blobs, changes: Changes, handlers: Mapping[str, Assimilator]
    ) -> None:
        self._store = store
        self._changes = changes
        self._handlers = handlers
        self._blobs = blobs
        self._patience: Patience[TaskId] = Patience()
        """Of tasks whose handler raised."""
        self._after: TaskId | None = None
        """The last task of the present round, so that failing handlers keep no others waiting."""

    def run(self, now: float) -> int:
        """Assimilate a batch of tasks that are ready for it; how many."""
        for _ in range(PAGES):
            ready = self._store.to_assimilate(READY, self._after)
            self._after = ready[-1].id if len(ready) == READY else None
            due = [task for task in ready if not self._patience.rests(task.id, now)]
            if due:
                return self._assimilate(due, now)
            if self._after is None:
                break
        return 0

    def _assimilate(self, due: Sequence[Task], now: float) -> int:
        called = [task for task in due if self._handled(task, now)]
        # Every decision of Changes ends by assimilating what is kept; a Tick adds nothing else.
        events = {t.id: (Tick() if _kept(t) else Assimilated(),) for t in called}
        changed = self._changes.many_of(called, events)
        return sum(c.task is not None for c in changed.values())

    def _handled(self, task: Task, now: float) -> bool:
        """Call the handler; whether it returned."""
        if _kept(task):
            return True
        call = partial(self._call, task)
        return self._patience.attempt(task.id, now, call, partial(_complain, task)) > 0

    def _call(self, task: Task) -> int:
        wish = task.spec.assimilate
        handler = self._handlers.get(wish.handler)
        if handler is None:
            raise LookupError(f"There is no assimilator {wish.handler!r} in this judicator.")
        handler.assimilate(
            Ending(
                token=task.id,
                task=disclosed(task),
                options=wish.options,
                result=line_of(task, self._blobs),
                read=partial(read, blobs=self._blobs),
            )
        )
        return 1


def _complain(task: Task, error: Exception, pause: float) -> None:
    extra = {"action": "assimilation_failed", "task": task.id, "pause": pause}
    _log.warning("An assimilator raised and is called again", extra=extra, exc_info=error)


def _kept(task: Task) -> bool:
    return task.spec.assimilate.handler == KEEP
