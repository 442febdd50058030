"""The table of a batch's tasks, with their parameters and outputs. It reads one page of tasks."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import msgspec

from accord.core.lifecycle.status import TaskQuery, TaskSummary, result_of
from accord.core.model.errors import Corrupt, NotFound, describe_unreadable
from accord.core.model.ids import BatchId
from accord.core.model.result import Content
from accord.core.model.task import Task
from accord.gateway.api.responses import FileOut, file_out, read_content
from accord.gateway.api.tasks import get_task
from accord.gateway.http.auth import current_services
from accord.gateway.http.fairness import yield_to_others
from accord.gateway.web.widgets.calls import CallRow, read_calls

PAGE_ROWS = 25
"""A page ends with the task that reaches this many rows. A task has a row for each function call."""
MAX_LINE_CHARS = 200
_MAX_LISTED_FILES = 2
_MAX_TAIL_BYTES = 4096


class TaskRow(msgspec.Struct, frozen=True, kw_only=True):
    """A task and a short form of what it produced."""

    task: TaskSummary
    output: str = ""
    """The last line of stdout, after an ellipsis if there is more."""
    files: Sequence[FileOut] = ()
    omitted_files: int = 0
    calls: Sequence[CallRow] = ()


class TaskTable(msgspec.Struct, frozen=True, kw_only=True):
    """Consecutive tasks of a batch."""

    rows: Sequence[TaskRow]
    parameters: Sequence[str]
    next: str | None
    """The cursor of the next page."""


def build_task_table(batch_id: BatchId, cursor: str | None) -> TaskTable:
    """Return the tasks after ``cursor``. The caller must be allowed to see the batch. Raises Invalid."""
    query = TaskQuery(batch=batch_id, oldest_first=True, limit=PAGE_ROWS, cursor=cursor)
    page = current_services().judicator.search(query)
    rows: list[TaskRow] = []
    for summary in page.items:
        rows.append(_build_row(summary))
        if sum(len(row.calls) or 1 for row in rows) >= PAGE_ROWS:
            break
    return TaskTable(
        rows=rows,
        parameters=list(dict.fromkeys(name for row in rows for name in row.task.parameters)),
        next=rows[-1].task.id if len(rows) < len(page.items) else page.next,
    )


def _build_row(summary: TaskSummary) -> TaskRow:
    task = load_task(summary) if summary.verdict else None
    result = result_of(task) if task else None
    if task is None or result is None or result.execute is None:
        return TaskRow(task=summary)
    if calls := read_calls(task):
        return TaskRow(task=summary, calls=calls)
    lines = read_last_lines(result.execute.stdout)
    last_line = lines[-1] if lines else ""
    paths = [] if task.spec.warm_worker else sorted(result.output_files)
    return TaskRow(
        task=summary,
        output=f"… {last_line}" if len(lines) > 1 else last_line,
        files=[
            file_out(task, f"outputs/{path}", result.output_files[path])
            for path in paths[:_MAX_LISTED_FILES]
        ],
        omitted_files=len(paths[_MAX_LISTED_FILES:]),
    )


def load_task(summary: TaskSummary) -> Task | None:
    """Return the task as the caller may see it, or None if it was deleted or the caller may not."""
    yield_to_others()
    with suppress(NotFound):
        return get_task(summary.id).task
    return None


def read_last_lines(content: Content) -> list[str]:
    """Return the last lines of an output that are not blank, each shortened, or why it is unreadable."""
    start = max(0, content.size - _MAX_TAIL_BYTES)
    try:
        data = read_content(current_services().judicator, content, start, _MAX_TAIL_BYTES)
    except (NotFound, Corrupt) as error:
        return [f"(The output is {describe_unreadable(error)}.)"]
    ellipsis = "…" if start else ""
    lines = (ellipsis + data.decode("utf-8", "replace")).splitlines()
    return [shorten_line(line.rstrip()) for line in lines if line.strip()]


def shorten_line(line: str) -> str:
    return line if len(line) <= MAX_LINE_CHARS else f"{line[: MAX_LINE_CHARS - 1]}…"
