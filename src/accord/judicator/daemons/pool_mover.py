"""The leader's job that moves unfinished tasks to their pools after an assignment has changed.

The scheduler never sends a task to the wrong pool, even before this job has reached it. But until then,
the right pool does not find the task in its queues.
"""

from __future__ import annotations

from msgspec.structs import replace

from accord.core.lifecycle.status import OPEN_STATUSES, TaskQuery
from accord.judicator.context import JudicatorContext
from accord.judicator.scheduler.messages import ReloadPools

MOVE_PAGE_SIZE = 500


class MoveTasksToPools:
    """Visits all unfinished tasks once for each revision of the assignments, a page per pass."""

    name = "move_to_pools"
    interval_seconds = 0.0

    def __init__(self, context: JudicatorContext) -> None:
        self._store = context.store
        self._pools = context.pools
        self._loop = context.loop
        self._task_updater = context.task_updater
        self._revision = 0
        self._cursor: str | None = None
        """How far the pass over all tasks has come for ``_revision``."""

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Visit one page. Return 1 if there are more."""
        assignments = self._pools.read_cached()
        if assignments.applied_revision >= assignments.revision:
            return 0
        if assignments.revision != self._revision:
            self._loop.call(ReloadPools())  # the call that changed them may have failed midway
            self._revision = assignments.revision
            self._cursor = None

        query = TaskQuery(
            status=tuple(OPEN_STATUSES),
            limit=MOVE_PAGE_SIZE,
            cursor=self._cursor,
            oldest_first=True,
        )
        page = self._store.search(query)
        # The loop puts each task that it visits into its pool, so no event is needed.
        self._task_updater.apply_events({summary.id: () for summary in page.items})

        self._cursor = page.next
        if page.next is not None:
            return 1
        self._pools.update(lambda current: replace(current, applied_revision=assignments.revision))
        return 0
