"""The list of tasks, and what is done with all tasks that match its filters."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from urllib.parse import urlencode

from flask import Blueprint, Response, render_template, request, url_for
from msgspec.structs import replace

from accord.clock import format_timestamp
from accord.core.lifecycle.status import Page, Query, Status, Summary
from accord.core.model.errors import AlreadyDone, Invalid, NotFound
from accord.gateway.api.responses import SummaryOut
from accord.gateway.api.tasks import ListQuery, query_of, read_to_change, retried
from accord.gateway.http.auth import caller, gateway
from accord.gateway.http.fairness import let_others, rendered
from accord.gateway.http.parsing import moment_of
from accord.gateway.web.widgets.progress_bar import ANY_FAILING, DONE
from accord.gateway.web.widgets.scatter_plot import plot

PORTION = 200
"""Tasks that are drawn as dots, changed by one request, or read at once for a download."""

blueprint = Blueprint("tasks", __name__)


@blueprint.get("/tasks")
def index() -> tuple[str, int]:
    """Show the list; its filters are the API's parameters."""
    who, query = caller(), _filters()
    error, dots, found = "", None, Page(items=(), total=0)
    try:
        wanted = replace(query_of(query, who), limit=max(query.limit, PORTION))
        found = gateway().judicator.search(wanted)
        dots = plot(found.items)
        if not dots and found.next and not wanted.status:  # a long queue hides those that ran
            dots = plot(gateway().judicator.search(replace(wanted, status=DONE)).items)
    except Invalid as wrong:  # the form comes back with it
        error = wrong.message
    rows = found.items[: query.limit]
    more = query.order != "slowest" and (found.next or len(found.items) > len(rows))
    waiting = gateway().backlog("").of(query.user if who.admin else who.user)
    text = rendered(
        "tasks.html",
        page=found,
        rows=rows,
        query=query,
        chosen=",".join(query.status).split(","),
        times={"since": _in_field(query.since), "until": _in_field(query.until)},
        plot=dots,
        any_failing=ANY_FAILING,
        statuses=list(Status),
        stuck=[one for one in waiting if one.stuck and who.sees_machines],
        address=cache(_address),
        next=_address(cursor=rows[-1].id) if more else None,
        error=error,
    )
    return text, 422 if error else 200


def _given() -> dict[str, list[str]]:
    return {name: list(filter(None, all_)) for name, all_ in request.args.lists() if any(all_)}


def _filters() -> ListQuery:
    return ListQuery.model_validate(
        {name: all_ if name in {"status", "label"} else all_[0] for name, all_ in _given().items()}
    )


def _address(view: str = "index", **changes: str) -> str:
    """Return an address with the filters of this request, but for the changes. It leads to the first page."""
    query = urlencode({**_given(), "cursor": [], **changes}, doseq=True)
    return f"{url_for(f'web.tasks.{view}')}?{query}".rstrip("?")


def _in_field(text: str | None) -> str:
    """Return a time in UTC as a field of a form takes it; nothing for what is no time.

    >>> _in_field("2026-01-31T12:00+02:00"), _in_field("soon"), _in_field("1e30")
    ('2026-01-31T10:00:00', '', '')
    """
    try:
        seconds = moment_of(text, "time")
        return "" if seconds is None else format_timestamp(seconds)[:19]
    except (Invalid, ValueError, OverflowError, OSError):
        return ""


def _matching() -> Query:
    """Return the query of a portion. The newest come first, so tasks that are added meanwhile are not met."""
    wanted = query_of(_filters(), caller())
    return replace(wanted, limit=PORTION, oldest_first=False, slowest_first=False)


@blueprint.post("/tasks")
def change() -> str:
    """Cancel a portion of the tasks that match, or run it again. The answer has a form for the next one."""
    verb = request.form.get("verb")
    if verb not in {"cancel", "retry"}:
        raise Invalid("verb must be cancel or retry.", field="verb")
    wanted = _matching()
    able = tuple(one for one in wanted.status or Status if one.done == (verb == "retry"))
    found = Page(items=(), total=0)
    if able:
        found = gateway().judicator.search(replace(wanted, status=able))
    return render_template(
        "changed.html",
        verb=verb,
        number=request.form.get("number", 0, type=int) + sum(map(_change, found.items)),
        next=_address(cursor=found.next) if found.next else None,
        back=_address(),
    )


def _change(task: Summary) -> bool:
    """Cancel a task, or run it again if it is done. Return whether that was possible."""
    let_others()
    if task.status.done and task.problem:  # it would be another attempt
        return False
    with suppress(AlreadyDone, NotFound):  # it ended or was deleted meanwhile
        if task.status.done:
            retried(read_to_change(task.id), None)
        else:
            gateway().judicator.cancel(task.id)
        return True
    return False


@blueprint.get("/tasks.jsonl")
def download() -> Response:
    """Send all tasks that match, each as a line of JSON."""
    wanted, judicator = _matching(), gateway().judicator

    def lines(page: Page) -> Iterator[str]:
        while True:
            yield "".join(f"{SummaryOut.of(one).model_dump_json()}\n" for one in page.items)
            if not page.next:
                return
            page = judicator.search(replace(wanted, cursor=page.next))

    response = Response(lines(judicator.search(wanted)), content_type="application/x-ndjson")
    response.call_on_close(gateway().hold(caller().user).close)
    return response
