"""Pages of a task list, built the same way from the rows that either database finds."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from accord.core.lifecycle.status import (
    TOTAL_CEILING,
    Page,
    Query,
    Status,
    Summary,
    index_of,
    summary_of,
)
from accord.core.model.ids import TaskId
from accord.core.model.replica import Phase
from accord.core.model.serialization import Reader
from accord.core.model.task import Task

read_summary = Reader(Summary)

Shown = Mapping[TaskId, Summary]
"""Tasks whose phase says another status than their document, as they are to be shown."""


def shown_of(tasks: Iterable[Task], phases: Mapping[TaskId, Mapping[int, Phase]]) -> Shown:
    found = [(task, summary_of(task, phases[task.id])) for task in tasks]
    return {t.id: summary for t, summary in found if summary.status is not index_of(t).status}


def build_page(
    query: Query,
    shown: Shown,
    rows: Iterable[tuple[Any, ...]],
    read_counters: Callable[[], Mapping[Status, int] | None],
    count_rows: Callable[[], int],
) -> Page:
    """Merge the rows of several index walks into one page.

    Each walk contributes up to ``query.limit + 1`` rows, so that a further page shows. A row sorts in the
    order of the list, and ends with the task's id and its encoded summary. The total comes from
    ``read_counters`` (of the query's batch or user; None if there are none) where it can, since
    ``count_rows`` walks the indexes.
    """
    ordered = sorted(rows, reverse=not query.oldest_first)
    items = tuple(shown.get(id_) or read_summary(data) for *_, id_, data in ordered[: query.limit])
    counts = read_counters() if not shown and _is_counted(query) else None
    if counts is None:
        total = count_rows()
    else:
        total = sum(n for status, n in counts.items() if not query.status or status in query.status)
    has_next = len(ordered) > query.limit and not query.slowest_first
    return Page(
        items=items,
        total=min(total, TOTAL_CEILING),
        more_than_total=total > TOTAL_CEILING,
        next=items[-1].id if has_next else None,
    )


def _is_counted(query: Query) -> bool:
    """Return whether the query filters by nothing but statuses and either a user or a batch."""
    rest = msgspec.structs.replace(
        query, batch=None, user=None, status=(), limit=0, cursor=None, oldest_first=False
    )
    return rest == Query(limit=0) and (query.batch is None or query.user is None)
