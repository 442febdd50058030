"""Server-sent events of one task: its states and its live output.

Each event's id is a cursor, so a client that comes back with ``Last-Event-ID`` misses nothing.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Iterator

from flask import Response, request
from flask_openapi3.types import ResponseDict
from pydantic import Field

from accord import logs
from accord.core.lifecycle.status import summary_of
from accord.core.model.errors import AccordError
from accord.core.model.ids import TaskId
from accord.gateway.api.responses import API, SummaryOut
from accord.gateway.api.tasks import TaskPath, read
from accord.gateway.http.auth import caller, gateway, recheck
from accord.gateway.http.errors import blueprint
from accord.gateway.http.parsing import Parameters
from accord.ports.judicator import Judicator, News, TaskView
from accord.ports.store import Chunk

EVENTS = "text/event-stream"
BEAT = 8.0
"""Seconds between signs of life: a client that has gone is noticed only by writing to it."""
RECONNECT = "retry: 1000\n\n"
"""Milliseconds after which a client whose stream broke comes back."""

_log = logs.get("gateway")

api = blueprint("events", "Tasks", f"{API}/tasks")


class EventsQuery(Parameters):
    """The place where the stream begins."""

    last_event_id: str = Field(
        default="", description="As the header Last-Event-ID, for a first request."
    )


def described(what: str, media: str) -> ResponseDict:
    """Return the description of a stream, for the API's document."""
    return {200: {"description": what, "content": {media: {"schema": {"type": "string"}}}}}


@api.get("/<task_id>/events", responses=described("Events state, output and done.", EVENTS))
def events(path: TaskPath, query: EventsQuery) -> Response:
    """Follow a task: 'state' (its summary), 'output' (a piece), 'done' (the last one)."""
    id_ = read(path.task_id).task.id
    judicator = gateway().judicator
    cursor = request.headers.get("Last-Event-ID") or query.last_event_id
    first = judicator.follow(id_, cursor, 0)  # what is wrong is told before the stream begins
    return event_stream(_stream(judicator, id_, cursor, first, recheck()))


def event_stream(events: Iterator[str]) -> Response:
    """Answer with events as they come. Raises TooManyRequests."""
    place = gateway().hold(caller().user)
    response = Response(events, content_type=EVENTS)
    response.call_on_close(place.close)
    response.headers["Cache-Control"] = "no-store"
    response.headers["X-Accel-Buffering"] = "no"
    return response


def _stream(
    judicator: Judicator, id_: TaskId, cursor: str, news: News, check: Callable[[], None]
) -> Iterator[str]:
    yield RECONNECT
    try:
        while True:
            yield _event_lines(news)
            cursor = news.cursor or cursor
            if news.done:
                return
            news = judicator.follow(id_, cursor, BEAT)
            check()
    except AccordError as error:
        # The answer has begun, so its status cannot tell; the client comes back by itself.
        _log.info("A stream broke off", extra={"action": "stream_broken", "code": error.code})


def _event_lines(news: News) -> str:
    """Return the events of some news; a comment where there is none."""
    told = [("output", _chunk(chunk)) for chunk in news.chunks]
    if news.view is not None:
        told.append(("state", _state(news.view)))
    if news.done:
        told.append(("done", {"id": news.view.task.id if news.view else None}))
    if not told:
        return ": alive\n\n"
    lines = [f"event: {name}\ndata: {json.dumps(data)}\n" for name, data in told]
    # Only the last event carries the cursor: it stands for all of them.
    return "\n".join(lines) + f"id: {news.cursor}\n\n"


def _state(view: TaskView) -> dict[str, object]:
    summary = SummaryOut.of(summary_of(view.task, view.phases)).model_dump()
    return {**summary, "status": view.status, "done": view.status.done}


def _chunk(chunk: Chunk) -> dict[str, object]:
    told: dict[str, object] = {
        "replica": chunk.number,
        "stream": chunk.stream,
        "offset": chunk.offset,
        "size": len(chunk.data),
    }
    try:
        told["text"] = chunk.data.decode("utf-8")
    except UnicodeDecodeError:
        told["base64"] = base64.b64encode(chunk.data).decode("ascii")
    return told
