"""The task list, and bulk actions on the tasks that match its filters."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from urllib.parse import urlencode

from flask import Blueprint, Response, render_template, request, url_for
from msgspec.structs import replace

from accord.core.lifecycle.admission import is_unfilled_template
from accord.core.lifecycle.batch import RETRYABLE_STATUSES
from accord.core.lifecycle.status import (
    DISPLAY_STATUSES,
    FAILING_VERDICTS,
    MAX_EXACT_TOTAL,
    OPEN_STATUSES,
    Status,
    TaskPage,
    TaskQuery,
    TaskSummary,
)
from accord.core.model.errors import AlreadyDone, Invalid, NotFound
from accord.core.model.result import Verdict
from accord.gateway.api.responses import SummaryOut
from accord.gateway.api.tasks import ListQuery, get_task_for_update, retry_tasks, to_task_query
from accord.gateway.extension import is_scoring
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.fairness import render_cooperatively, yield_to_others
from accord.gateway.http.parsing import parse_timestamp
from accord.gateway.http.slow_clients import IS_DISCONNECTED_KEY
from accord.gateway.web.widgets.progress_bar import DONE_STATUSES, FAILED_STATUS_FILTER
from accord.gateway.web.widgets.scatter_plot import build_scatter_plot
from accord.system.clock import format_timestamp

PAGE_SIZE = 200
"""The number of tasks per scatter plot, per bulk request and per read of a download."""

blueprint = Blueprint("tasks", __name__)


@blueprint.get("/tasks")
def index() -> tuple[str, int]:
    """Show the list of tasks; its filters are the API's parameters."""
    principal = current_caller()
    query = _parse_filters()

    error = ""
    scatter = None
    page = TaskPage(items=(), total=0)
    try:
        search = replace(to_task_query(query, principal), limit=max(query.limit, PAGE_SIZE))
        found = current_services().judicator.search(search)
        page = _drop_superseded(found, search)
        scatter = build_scatter_plot(page.items)
        # If the page has only tasks that have not run yet, plot the finished tasks instead.
        if not scatter and page.next and len(found.items) == search.limit and not search.status:
            done = current_services().judicator.search(replace(search, status=DONE_STATUSES))
            scatter = build_scatter_plot(_drop_superseded(done, search).items)
    except Invalid as invalid:  # shown with the form
        error = invalid.message

    rows = page.items[: query.limit]
    cursor = rows[-1].id if len(page.items) > len(rows) else page.next
    backlog = (
        current_services().backlog("").for_user(query.user if principal.admin else principal.user)
    )

    chosen = ",".join(query.status).split(",")
    # A link may have a value that the form does not offer, such as run_failed. The form must keep it.
    linked = [name for name in (*Status, *Verdict) if name in chosen]

    html = render_cooperatively(
        "tasks.html",
        page=page,
        rows=rows,
        query=query,
        chosen=chosen,
        times={"since": _to_datetime_input(query.since), "until": _to_datetime_input(query.until)},
        plot=scatter,
        any_failing=FAILED_STATUS_FILTER,
        statuses=list(dict.fromkeys((*DISPLAY_STATUSES, *linked))),
        stuck=[group for group in backlog if group.stuck and principal.sees_machines],
        list_url=cache(_list_url),
        next=_list_url(cursor=cursor) if cursor and query.order != "slowest" else None,
        max_exact_total=MAX_EXACT_TOTAL,
        error=error,
    )
    return html, 422 if error else 200


def _drop_superseded(page: TaskPage, query: TaskQuery) -> TaskPage:
    """List each of one user's rejudged submissions once, by the task that counts.

    The total still includes the superseded tasks of other pages.
    """
    if query.user is None or query.batch or query.dead_letter_group:
        return page
    superseded = {
        task_id
        for policy in current_services().task_policies
        for task_id in policy.list_superseded(query.user, page.items)
    }
    items = tuple(task for task in page.items if task.id not in superseded)
    return replace(page, items=items, total=page.total - len(page.items) + len(items))


def _nonempty_args() -> dict[str, list[str]]:
    return {
        name: list(filter(None, values)) for name, values in request.args.lists() if any(values)
    }


def _parse_filters() -> ListQuery:
    return ListQuery.model_validate(
        {
            name: values if name in {"status", "label"} else values[0]
            for name, values in _nonempty_args().items()
        }
    )


def _list_url(view: str = "index", **changes: str) -> str:
    """Return the URL of the first page with this request's filters, overridden by ``changes``."""
    query = urlencode({**_nonempty_args(), "cursor": [], **changes}, doseq=True)
    return f"{url_for(f'web.tasks.{view}')}?{query}".rstrip("?")


def _to_datetime_input(text: str | None) -> str:
    """Format a time in UTC for a datetime input. Return an empty string if it is invalid.

    >>> _to_datetime_input("2026-01-31T12:00+02:00"), _to_datetime_input("soon"), _to_datetime_input("1e30")
    ('2026-01-31T10:00:00', '', '')
    """
    try:
        seconds = parse_timestamp(text, "time")
        return "" if seconds is None else format_timestamp(seconds)[:19]
    except (Invalid, ValueError, OverflowError, OSError):
        return ""


def _bulk_query() -> TaskQuery:
    """Return the query for one page. Newest first, so tasks added during the operation are not included."""
    query = to_task_query(_parse_filters(), current_caller())
    return replace(query, limit=PAGE_SIZE, oldest_first=False, slowest_first=False)


@blueprint.post("/tasks")
def apply_bulk_action() -> str:
    """Cancel or retry one page of matching tasks. The response has a form for the next page."""
    action = request.form.get("action_name")
    if action not in {"cancel", "retry"}:
        raise Invalid("action_name must be cancel or retry.", field="action_name")
    query = _bulk_query()
    eligible = OPEN_STATUSES if action == "cancel" else {*RETRYABLE_STATUSES, *FAILING_VERDICTS}
    statuses = tuple(status for status in query.status or Status if status in eligible)
    page = TaskPage(items=(), total=0)
    if statuses:
        page = current_services().judicator.search(replace(query, status=statuses))

    count = sum(map(_cancel, page.items)) if action == "cancel" else _retry(page.items)
    return render_template(
        "changed.html",
        action=action,
        count=request.form.get("count", 0, type=int) + count,
        next=_list_url(cursor=page.next) if page.next else None,
        back=_list_url(),
    )


def _cancel(task: TaskSummary) -> bool:
    """Cancel a task, and return whether that succeeded."""
    yield_to_others()
    with suppress(AlreadyDone, NotFound):  # the task ended or was deleted meanwhile
        current_services().judicator.cancel(task.id, current_caller().user)
        return True
    return False


def _retry(tasks: Sequence[TaskSummary]) -> int:
    """Retry those of these unsuccessful tasks that have no retry yet, and return their number."""
    views = []
    for task in tasks:
        yield_to_others()
        # A retry would use another attempt at a problem, and would not change a grader's score.
        if not (task.problem or is_scoring(task.labels)):
            with suppress(NotFound):  # the task was deleted meanwhile
                views.append(get_task_for_update(task.id))

    due = [
        view
        for view in views
        if not (view.task.retried_by or view.task.replayed_by or is_unfilled_template(view.task))
    ]
    return len(retry_tasks(due, None))


@blueprint.get("/tasks.jsonl")
def download() -> Response:
    """Stream all matching tasks as JSON Lines."""
    query = _bulk_query()
    judicator = current_services().judicator
    # An empty page writes nothing, so no failed write would end the search.
    is_disconnected = request.environ.get(IS_DISCONNECTED_KEY, lambda: False)

    def lines(page: TaskPage) -> Iterator[str]:
        while True:
            yield "".join(
                f"{SummaryOut.from_sources(summary).model_dump_json()}\n" for summary in page.items
            )
            if not page.next or is_disconnected():
                return
            page = judicator.search(replace(query, cursor=page.next))

    response = Response(lines(judicator.search(query)), content_type="application/x-ndjson")
    response.call_on_close(current_services().acquire_request_slot(current_caller().user).close)
    return response
