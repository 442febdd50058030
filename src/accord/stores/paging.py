"""Build a page of a task list from the rows of either database, within a time limit.

Most searches find their page in an index at once. One that must look at too many tasks is stopped, and
repeated in ranges of IDs for as long as there is time. Its page may then be short or empty, and its cursor
continues after the last range. So a search ends well before a remote call times out.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Protocol

import msgspec

from accord.core.lifecycle.status import (
    MAX_EXACT_TOTAL,
    TaskPage,
    TaskQuery,
    TaskSummary,
    index_of,
    summary_of,
)
from accord.core.lifecycle.status_keys import select_status_keys
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.ids import TaskId
from accord.core.model.replica import Phase
from accord.core.model.serialization import Decoder
from accord.core.model.task import Task
from accord.system.clock import SystemClock

FIRST_ATTEMPT_SECONDS = 0.5
RANGE_SEARCH_SECONDS = 1.5
"""No further range of IDs is begun after this time."""
COUNT_SECONDS = 0.5
MAX_QUERY_SECONDS = 3.0
"""The time limit of a query that has no fallback."""
FIRST_RANGE_TASKS = 2000
_QUICK_RANGE_SECONDS = 0.1
"""After a range that took less time than this, the next one is twice as large."""

# The limits are about real work, so they use real time even if a test gives the store a fake clock.
monotonic = SystemClock().monotonic

read_summary = Decoder(TaskSummary)

Row = tuple[Any, ...]
"""A task in a list. Rows sort in list order, and end with the task's ID and encoded summary."""

StatusOverrides = Mapping[TaskId, TaskSummary]
"""Up-to-date summaries of the tasks whose stored status lags behind the progress that their
executors have reported.
"""


def status_overrides(
    tasks: Iterable[Task], phases: Mapping[TaskId, Mapping[int, Phase]]
) -> StatusOverrides:
    summaries = [(task, summary_of(task, phases[task.id])) for task in tasks]
    return {t.id: summary for t, summary in summaries if summary.status is not index_of(t).status}


class SearchTimeout(Unavailable):
    """The search took too long. Add filters, or try again later."""


class TaskScanner(Protocol):
    """One database's queries for one search.

    A query that is still running at its ``deadline``, a monotonic time, is stopped and raises SearchTimeout.
    """

    def read_rows(self, query: TaskQuery, last_id: str | None, deadline: float) -> list[Row]:
        """Return matches after ``query.cursor``, up to and including ``last_id``, in any order.

        They include the first ``query.limit + 1``; the extra row reveals a next page.
        """

    def find_range_end(self, query: TaskQuery, size: int, deadline: float) -> str | None:
        """Return the ID that is ``size`` tasks after ``query.cursor``, ignoring the filters, or None."""

    def count_rows(self, deadline: float) -> int:
        """Count all matches. Counting may stop above ``MAX_EXACT_TOTAL``."""

    def read_counters(self) -> Mapping[str, int] | None:
        """Return the counters of the search's batch or user, or None if there are none."""


def build_page(query: TaskQuery, overrides: StatusOverrides, scanner: TaskScanner) -> TaskPage:
    """Return a page. Raises SearchTimeout if the database is too slow to make any progress.

    Raises Invalid if a search with the order ``slowest_first``, which has no cursor, takes too long.
    """
    rows, stopped_at = _find_rows(query, scanner)
    rows.sort(reverse=not query.oldest_first)
    items = tuple(
        overrides.get(task_id) or read_summary(data) for *_, task_id, data in rows[: query.limit]
    )
    is_full = len(rows) > query.limit
    total: int | None = None
    if query.cursor is None and not is_full:  # counting would only repeat the search
        total = None if stopped_at else len(rows)
    else:
        with suppress(SearchTimeout):
            total = _count_matches(query, overrides, scanner)
    return TaskPage(
        items=items,
        total=min(len(rows) if total is None else total, MAX_EXACT_TOTAL),
        total_is_lower_bound=total is None or total > MAX_EXACT_TOTAL,
        next=items[-1].id if is_full and not query.slowest_first else stopped_at,
    )


def _find_rows(query: TaskQuery, scanner: TaskScanner) -> tuple[list[Row], str | None]:
    """Return the rows for a page and, if time ran out first, the last ID that was searched."""
    seconds = MAX_QUERY_SECONDS if query.slowest_first else FIRST_ATTEMPT_SECONDS
    try:
        return scanner.read_rows(query, None, monotonic() + seconds), None
    except SearchTimeout as error:
        if query.slowest_first:
            message = (
                "Finding the slowest tasks took too long. Remove filters, or change the order."
            )
            raise Invalid(message, field="order") from error
    return _search_ranges(query, scanner)


def _search_ranges(query: TaskQuery, scanner: TaskScanner) -> tuple[list[Row], str | None]:
    rows: list[Row] = []
    rest = query
    size = FIRST_RANGE_TASKS
    started_at = monotonic()
    deadline = started_at + MAX_QUERY_SECONDS

    while True:
        range_started_at = monotonic()
        try:
            last_id = scanner.find_range_end(rest, size, deadline)
            rows += scanner.read_rows(rest, last_id, deadline)
        except SearchTimeout:
            if rest is query:
                raise
            return rows, rest.cursor

        if last_id is None or len(rows) > query.limit:
            return rows, None
        if monotonic() - started_at >= RANGE_SEARCH_SECONDS:
            return rows, last_id

        rest = msgspec.structs.replace(query, cursor=last_id)
        if monotonic() - range_started_at < _QUICK_RANGE_SECONDS:
            size *= 2


def _count_matches(query: TaskQuery, overrides: StatusOverrides, scanner: TaskScanner) -> int:
    counts = scanner.read_counters() if not overrides and _can_use_counters(query) else None
    if counts is None:
        return scanner.count_rows(monotonic() + COUNT_SECONDS)
    keys = select_status_keys(query.status) if query.status else counts
    return sum(counts.get(key, 0) for key in keys)


def _can_use_counters(query: TaskQuery) -> bool:
    """Return whether the query filters only by status and at most one of user and batch."""
    other_filters = msgspec.structs.replace(
        query, batch=None, user=None, status=(), limit=0, cursor=None, oldest_first=False
    )
    return other_filters == TaskQuery(limit=0) and (query.batch is None or query.user is None)
