"""Build a page of a task list from the rows of either database."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from accord.core.lifecycle.status import (
    MAX_EXACT_TOTAL,
    Status,
    TaskPage,
    TaskQuery,
    TaskSummary,
    index_of,
    summary_of,
)
from accord.core.model.ids import TaskId
from accord.core.model.replica import Phase
from accord.core.model.serialization import Decoder
from accord.core.model.task import Task

read_summary = Decoder(TaskSummary)

StatusOverrides = Mapping[TaskId, TaskSummary]
"""Up-to-date summaries of the tasks whose stored status lags behind the progress that their
executors have reported.
"""


def status_overrides(
    tasks: Iterable[Task], phases: Mapping[TaskId, Mapping[int, Phase]]
) -> StatusOverrides:
    summaries = [(task, summary_of(task, phases[task.id])) for task in tasks]
    return {t.id: summary for t, summary in summaries if summary.status is not index_of(t).status}


def build_page(
    query: TaskQuery,
    overrides: StatusOverrides,
    rows: Iterable[tuple[Any, ...]],
    read_counters: Callable[[], Mapping[Status, int] | None],
    count_rows: Callable[[], int],
) -> TaskPage:
    """Merge the rows of several index scans into one page.

    Each scan contributes up to ``query.limit + 1`` rows; the extra row reveals a next page. Rows sort in
    list order and end with the task's ID and encoded summary. The total comes from ``read_counters`` (the
    batch's or user's counters, or None) if possible, because ``count_rows`` scans the indexes.
    """
    ordered = sorted(rows, reverse=not query.oldest_first)
    items = tuple(
        overrides.get(task_id) or read_summary(data) for *_, task_id, data in ordered[: query.limit]
    )
    counts = read_counters() if not overrides and _can_use_counters(query) else None
    if counts is None:
        total = count_rows()
    else:
        total = sum(n for status, n in counts.items() if not query.status or status in query.status)
    has_next = len(ordered) > query.limit and not query.slowest_first
    return TaskPage(
        items=items,
        total=min(total, MAX_EXACT_TOTAL),
        total_is_lower_bound=total > MAX_EXACT_TOTAL,
        next=items[-1].id if has_next else None,
    )


def _can_use_counters(query: TaskQuery) -> bool:
    """Return whether the query filters only by status and at most one of user and batch."""
    other_filters = msgspec.structs.replace(
        query, batch=None, user=None, status=(), limit=0, cursor=None, oldest_first=False
    )
    return other_filters == TaskQuery(limit=0) and (query.batch is None or query.user is None)
