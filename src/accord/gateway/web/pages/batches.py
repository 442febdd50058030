"""The batch list, and the page of one batch: progress, failures, tasks and result."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from urllib.parse import urlencode

import msgspec
from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response as BaseResponse

from accord.core.lifecycle.batch import (
    RETRYABLE_STATUSES,
    Batch,
    BatchPage,
    BatchStatus,
    BatchView,
    batch_expires_at,
)
from accord.core.lifecycle.status import DISPLAY_STATUSES, Status, TaskQuery, TaskSummary
from accord.core.model.errors import AlreadyDone, Invalid, NotFound
from accord.core.model.ids import TaskId
from accord.core.model.parameters import Axis, ListAxis, RangeAxis, TableAxis, format_value
from accord.gateway.api.batches import (
    BatchListQuery,
    cancel_batch,
    get_batch,
    get_batch_for_update,
    purge_batch,
    to_batch_query,
)
from accord.gateway.api.responses import TaskOut, batch_out, batch_page_out, task_out
from accord.gateway.api.tasks import explain_task
from accord.gateway.extension import current_extensions, find_batch_group
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.fairness import render_cooperatively, yield_to_others
from accord.gateway.web.widgets.batch_failures import group_failures
from accord.gateway.web.widgets.batch_tasks import build_task_table
from accord.gateway.web.widgets.dependency_graph import build_batch_graph
from accord.gateway.web.widgets.images import OutputImage, list_images
from accord.gateway.web.widgets.progress_bar import (
    FAILED_STATUS_FILTER,
)
from accord.gateway.web.widgets.source_files import highlight_sources
from accord.gateway.web.widgets.throughput_chart import build_throughput_chart
from accord.gateway.web.widgets.verdict import describe_status
from accord.ports.judicator import TaskView

_SLOWEST_TASK_COUNT = 5
_MAX_LISTED_VALUES = 8
"""For a parameter with more values than this, only the first three and last three values are shown."""
_MAX_VALUE_CHARS = 60

blueprint = Blueprint("batches", __name__, url_prefix="/batches")


class ParameterValues(msgspec.Struct, frozen=True, kw_only=True):
    """A row of the parameter table: one parameter, or table columns that vary together."""

    names: tuple[str, ...]
    values: str
    size: int


class ReduceTaskSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The reduce task as shown on the batch page."""

    task: TaskOut
    explanation: str
    """Why the reduce task has no result, or empty."""
    images: list[OutputImage]


@blueprint.get("")
def index() -> tuple[str, int]:
    """Show the list of batches; its filters are the API's parameters."""
    args = {name: values for name, values in request.args.lists() if any(values)}
    labels = {name: values for name, values in args.items() if name == "label"}
    query = BatchListQuery.model_validate({**{n: v[0] for n, v in args.items()}, **labels})
    try:
        found = current_services().judicator.batches(to_batch_query(query, current_caller()))
    except Invalid as invalid:  # shown with the form
        return render_template("batches.html", query=query, error=invalid.message), 422

    page = batch_page_out(_merge_groups(found, query.search))
    next_url = None
    if page.next:
        next_url = f"{url_for('.index')}?{urlencode({**args, 'cursor': page.next}, doseq=True)}"
    return render_template("batches.html", page=page, query=query, next=next_url, error=None), 200


def _merge_groups(page: BatchPage, search: str) -> BatchPage:
    """Return a page with one row for each group of batches."""
    id_prefix = search.strip().upper()
    rows: dict[str, BatchView] = {}
    for view in page.items:
        yield_to_others()
        may_have_parts = any(app.may_have_parts(view) for app in current_extensions())
        group = find_batch_group(view) if may_have_parts else None
        is_named = id_prefix and view.batch.id.startswith(id_prefix)
        if group is None:
            rows.setdefault(view.batch.id, view)
        # The row takes the place of the last part, which has the status that a filter has matched.
        elif is_named or view.batch.id == group.parts[-1].batch.id:
            rows[group.whole.batch.id] = group.whole
    return BatchPage(items=tuple(rows.values()), next=page.next)


@blueprint.get("/<batch_id>")
def show(batch_id: str) -> str | BaseResponse:
    """Show one batch, live while it runs."""
    view = get_batch(batch_id)
    parts = [view]
    if group := find_batch_group(view):
        if group.whole.batch.id != view.batch.id:
            return redirect(url_for(".show", batch_id=group.whole.batch.id))
        # A list of batches, from which the later parts come, lacks some of their fields.
        parts += [get_batch(part.batch.id) for part in group.parts[1:]]
        view = group.whole

    batch = view.batch
    counters = view.counters
    return render_cooperatively(
        group.template if group else "batch.html",
        parts=[batch_out(part) for part in parts],
        batch=batch_out(view),
        duration=batch.done - batch.created - batch.idle_seconds if batch.done else None,
        expires_at=batch_expires_at(batch),
        waiting=_explain_wait(parts[-1]),
        axes=[_summarize_axis(axis) for axis in batch.axes],
        chart=build_throughput_chart(counters, view.now, live=not view.status.done),
        slowest=_find_slowest(parts),
        load_failures=partial(group_failures, view),
        any_failing=FAILED_STATUS_FILTER,
        load_table=partial(build_task_table, batch.id, request.args.get("cursor") or None),
        reduce=_reduce_task_summary(batch),
        dependencies=build_batch_graph(view),
        sources=highlight_sources(batch.template.spec, []) if batch.template else [],
        followers=view.dependents,
        actions=_available_actions(view),
        statuses=DISPLAY_STATUSES,
    )


def _find_slowest(parts: Sequence[BatchView]) -> list[TaskSummary]:
    tasks: list[TaskSummary] = []
    for part in parts:
        query = TaskQuery(batch=part.batch.id, slowest_first=True, limit=_SLOWEST_TASK_COUNT)
        if part.counters.done:
            tasks += current_services().judicator.search(query).items
    return sorted(tasks, key=lambda task: -(task.wall_time or 0))[:_SLOWEST_TASK_COUNT]


def _explain_wait(view: BatchView) -> str:
    """Return why the first pending task has not started, if all unfinished tasks are pending."""
    if view.unschedulable:  # the batch's own explanation has the reason
        return ""
    if not 0 < view.counters.counts.get(Status.PENDING, 0) == view.counters.open:
        return ""
    judicator = current_services().judicator
    query = TaskQuery(batch=view.batch.id, status=(Status.PENDING,), oldest_first=True, limit=1)
    first = next((judicator.get(task.id) for task in judicator.search(query).items), None)
    return explain_task(first) if first and first.status is Status.PENDING else ""


def _summarize_axis(axis: Axis) -> ParameterValues:
    return ParameterValues(names=tuple(axis.names), values=_format_values(axis), size=axis.size)


def _format_values(axis: Axis) -> str:
    """Format a parameter's values, eliding the middle of a long one.

    >>> _format_values(RangeAxis(name="n", start=0, stop=1000, step=2))
    '0, 2, 4, … 994, 996, 998'
    >>> _format_values(ListAxis(name="c", values=("a", 0.5, True)))
    'a, 0.5, true'
    """
    if isinstance(axis, TableAxis):
        return "rows of a table"
    indexes = list(range(axis.size)) if axis.size <= _MAX_LISTED_VALUES else [0, 1, 2]
    head = ", ".join(_format_value(axis, number) for number in indexes)
    if axis.size <= _MAX_LISTED_VALUES:
        return head
    tail = ", ".join(_format_value(axis, axis.size - number) for number in (3, 2, 1))
    return f"{head}, … {tail}"


def _format_value(axis: RangeAxis | ListAxis, position: int) -> str:
    text = format_value(axis.values_at(position)[0])
    return text if len(text) <= _MAX_VALUE_CHARS else f"{text[:_MAX_VALUE_CHARS]}…"


def _reduce_task_summary(batch: Batch) -> ReduceTaskSummary | None:
    view = _get_reduce_task(batch.reduce_task)
    if view is None:
        return None
    judicator = current_services().judicator
    task = task_out(view, judicator)
    return ReduceTaskSummary(
        task=task,
        explanation="" if task.verdict else describe_status(view.status, explain_task(view)).detail,
        images=list_images(view.task),
    )


def _get_reduce_task(task_id: TaskId | None) -> TaskView | None:
    """Return the reduce task, or None if there is none or it was purged separately."""
    if task_id is not None:
        with suppress(NotFound):
            return current_services().judicator.get(task_id)
    return None


# -- changing --------------------------------------------------------------------------------


def _available_actions(view: BatchView) -> set[str]:
    if not view.status.done:
        if view.status is BatchStatus.CANCELLING:
            return set()
        return {"cancel", "retry"} if _has_retryable_tasks(view) else {"cancel"}
    can_retry = view.status is BatchStatus.CANCELLED or _has_retryable_tasks(view)
    return {"purge", "retry"} if can_retry else {"purge"}


def _has_retryable_tasks(view: BatchView) -> bool:
    return bool(RETRYABLE_STATUSES & view.counters.by_status.keys()) or (
        view.reduce_status is not None and view.reduce_status in RETRYABLE_STATUSES
    )


@blueprint.post("/<batch_id>/cancel")
def cancel(batch_id: str) -> BaseResponse:
    """Cancel a batch and all its tasks, and redirect to it."""
    view = get_batch_for_update(batch_id)
    with suppress(AlreadyDone):  # the batch finished after the page was rendered
        cancel_batch(view)
    return redirect(url_for(".show", batch_id=view.batch.id), 303)


@blueprint.post("/<batch_id>/retry")
def retry(batch_id: str) -> BaseResponse:
    """Retry a batch's unsuccessful tasks, and redirect to it."""
    authorized_id = get_batch_for_update(batch_id).batch.id
    current_services().judicator.retry_batch(authorized_id)
    return redirect(url_for(".show", batch_id=authorized_id), 303)


@blueprint.post("/<batch_id>/purge")
def purge(batch_id: str) -> BaseResponse:
    """Permanently delete a batch and its tasks, and redirect to the list."""
    purge_batch(batch_id)
    return redirect(url_for(".index"), 303)
