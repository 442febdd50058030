"""Background maintenance: purge old tasks and batches, prune departed executors and recount batches."""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from accord.core.lifecycle.batch import BatchQuery
from accord.core.lifecycle.transitioner import is_purgeable
from accord.core.model.errors import Invalid
from accord.core.model.ids import TaskId, id_prefix_at
from accord.core.model.task import Task
from accord.core.scheduling.reputation import DAY_SECONDS
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.executors import ExecutorAdminHandler
from accord.judicator.records.blob_ledger import announce_expiry
from accord.judicator.scheduler.messages import CorrectCounters
from accord.system import logs

PURGE_PAGE_SIZE = 500
PROBLEMS_PER_PASS = 20
"""How many problems and assignments a pass checks for submissions that may be deleted."""
_AFTER_ALL_KEYS = "~"
EXPIRY_PAGE_SIZE = 50
RECOUNT_PAGE_SIZE = 20
MAX_RECOUNT_TASKS = 10_000
"""Larger batches are not recounted. A recount scans all of a batch's tasks in one query, and if that
times out, MongoDB's client takes the primary for lost.
"""
DEPARTED_EXECUTOR_TTL_SECONDS = 30 * DAY_SECONDS
"""How long the record of a departed executor is kept. It is long, because the machine may only be
switched off and should keep its reputation.
"""

_log = logs.get_logger("jobs")


class PurgeOldTasks:
    """Deletes tasks that ended long enough ago. Tasks of batches are exempt.

    It reads them in the order of ``TaskIndex.purge_key``, so it meets neither batches nor recent tasks, and
    only the oldest of the submissions that an assignment keeps.
    """

    name = "purge"
    interval_seconds = 30.0

    def __init__(self, context: JudicatorContext) -> None:
        self._must_keep = context.submissions.must_keep
        self._store = context.store
        self._task_updater = context.task_updater
        self._policy = context.policy
        self._cursors: dict[str, str] = {}
        """For each problem whose last page was full, that page's last key. "" stands for no problem."""
        self._last_problem = ""

    def run(self, now: float) -> int:
        """Delete a page of submissions and one of other tasks. Returns 0 if nothing more is due."""
        if not self._policy.purge_after:
            return 0
        return self._purge_page("", now) + self._purge_submissions(now)

    def _purge_submissions(self, now: float) -> int:
        for _ in range(PROBLEMS_PER_PASS):
            # "!" sorts after the space that ends a name, and before the characters of longer names.
            keys = self._store.purge_keys(f"{self._last_problem}!", _AFTER_ALL_KEYS, 1)
            if not keys:
                self._last_problem = ""
                break
            problem = keys[0].partition(" ")[0]
            is_kept = any(map(self._must_keep, self._load_tasks(keys)))
            if not is_kept and (work := self._purge_page(problem, now)):
                return work
            self._last_problem = problem
        return 0

    def _purge_page(self, problem: str, now: float) -> int:
        cutoff = f"{problem} {id_prefix_at(now - self._policy.purge_after)}{_AFTER_ALL_KEYS}"
        after = self._cursors.pop(problem, f"{problem} ")
        keys = self._store.purge_keys(after, cutoff, PURGE_PAGE_SIZE)
        if has_more := len(keys) == PURGE_PAGE_SIZE:
            self._cursors[problem] = keys[-1]
        expired = [task for task in self._load_tasks(keys) if self._should_purge(task, now)]
        announce_expiry(self._store, expired)
        removed_count = self._task_updater.purge([task.id for task in expired])
        if removed_count:
            _log.info("Old tasks were removed", extra={"action": "purged", "tasks": removed_count})
        return removed_count or int(has_more)

    def _load_tasks(self, keys: list[str]) -> list[Task]:
        return [*self._store.get([TaskId(key.rpartition(" ")[2]) for key in keys]).values()]

    def _should_purge(self, task: Task, now: float) -> bool:
        return (
            task.batch is None
            and is_purgeable(task, now, self._policy.purge_after)
            and not self._must_keep(task)
        )


class ExpireBatches:
    """Marks the batches whose TTL has expired for deletion, which ``AdvanceBatches`` performs."""

    name = "expire_batches"
    interval_seconds = 10.0

    def __init__(self, context: JudicatorContext) -> None:
        self._store = context.store
        self._task_updater = context.task_updater

    def run(self, now: float) -> int:
        """Mark one page of batches, and return their number."""
        expired = self._store.expired_batches(now, EXPIRY_PAGE_SIZE)
        # The update is a compare-and-swap, so a batch that was retried meanwhile stays.
        marked = [replace(batch, purging=True) for batch in expired]
        return sum(map(self._task_updater.update_batch, marked))


class PruneDepartedExecutors:
    """Deletes the records of executors that left long ago. They would pile up, because an executor
    in a container gets a new name on each start.
    """

    name = "prune_departed_executors"
    interval_seconds = 3600.0

    def __init__(self, context: JudicatorContext) -> None:
        self._store = context.store
        self._executor_admin = ExecutorAdminHandler(context)

    def run(self, now: float) -> int:
        """Return the number of executors that were due for deletion."""
        departed = [
            e.name
            for e in self._store.executors()
            if e.has_left and e.last_report < now - DEPARTED_EXECUTOR_TTL_SECONDS
        ]
        for name in departed:
            with suppress(Invalid):  # the executor has just come back
                self._executor_admin.forget_executor(name)
        return len(departed)


class RecountBatches:
    """Recounts the tasks of small batches, one page per pass. A wrong counter indicates a bug."""

    name = "recount"
    interval_seconds = 30.0

    def __init__(self, context: JudicatorContext) -> None:
        self._store = context.store
        self._loop = context.loop
        self._cursor: str | None = None

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Recount one page. Returns 0, because the rest can wait for the next interval."""
        page = self._store.search_batches(BatchQuery(limit=RECOUNT_PAGE_SIZE, cursor=self._cursor))
        self._cursor = page[-1][0].id if len(page) == RECOUNT_PAGE_SIZE else None
        for batch, counters in page:
            if sum(counters.counts.values()) > MAX_RECOUNT_TASKS:
                continue
            if drift := self._store.find_drift(batch.id):
                self._loop.call(CorrectCounters(batch.id, drift))
                extra = {
                    "action": "recounted",
                    "batch": batch.id,
                    "old_counts": dict(counters.counts),
                }
                _log.error("The counters of a batch were wrong and were corrected", extra=extra)
        return 0
