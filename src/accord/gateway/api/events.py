"""Server-sent events for a task: state changes and live output.

Event ids are cursors, so a client that reconnects with ``Last-Event-ID`` misses nothing.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Iterator

from flask import Response, request
from flask_openapi3.types import ResponseDict
from pydantic import Field

from accord.core.lifecycle.disagreement import has_differing_results
from accord.core.lifecycle.status import summary_of
from accord.core.model.errors import AccordError
from accord.core.model.ids import TaskId
from accord.gateway.api.responses import API_PREFIX, SummaryOut
from accord.gateway.api.tasks import TaskPath, get_task
from accord.gateway.http.auth import current_caller, current_services, make_token_check
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.parsing import QueryModel
from accord.gateway.http.slow_clients import IS_STOPPING_KEY
from accord.ports.judicator import Judicator, TaskUpdates, TaskView
from accord.ports.store import Chunk
from accord.system import logs

EVENT_STREAM_TYPE = "text/event-stream"
KEEPALIVE_INTERVAL_SECONDS = 8.0
"""The time between keepalives on an idle stream. Writing to a client is the only way to notice that
it has disconnected.
"""
RETRY_DIRECTIVE = "retry: 1000\n\n"
"""Tells the client how many milliseconds to wait before it reconnects."""

_log = logs.get_logger("gateway")

api = api_blueprint("events", "Tasks", f"{API_PREFIX}/tasks")


class EventsQuery(QueryModel):
    """Where the event stream starts."""

    last_event_id: str = Field(
        default="", description="Like the Last-Event-ID header, for the first request."
    )


def stream_openapi(description: str, media_type: str) -> ResponseDict:
    """Return the OpenAPI responses of a streaming endpoint."""
    return {
        200: {"description": description, "content": {media_type: {"schema": {"type": "string"}}}}
    }


@api.get(
    "/<task_id>/events",
    responses=stream_openapi("Events state, output and done.", EVENT_STREAM_TYPE),
    operation_id="stream_task_events",
)
def events(path: TaskPath, query: EventsQuery) -> Response:
    """Stream a task's events: 'state' (its summary), 'output' (a chunk), and finally 'done'."""
    task_id = get_task(path.task_id).task.id
    judicator = current_services().judicator
    cursor = request.headers.get("Last-Event-ID") or query.last_event_id
    first_updates = judicator.follow(task_id, cursor, 0)  # fail before the response starts
    return event_stream(
        _stream_events(judicator, task_id, cursor, first_updates, make_token_check())
    )


def event_stream(events: Iterator[str]) -> Response:
    """Return a response that streams ``events``, and counts toward the user's limit on open requests.
    Raises TooManyRequests.

    The stream ends early if the gateway stops, because it might last for hours. The client resumes it.
    """
    is_stopping = request.environ.get(IS_STOPPING_KEY, lambda: False)

    def until_stopping() -> Iterator[str]:
        for count, event in enumerate(events):
            yield event
            if count and is_stopping():  # the first has no news, only RETRY_DIRECTIVE
                return

    slot = current_services().acquire_request_slot(current_caller().user)
    response = Response(until_stopping(), content_type=EVENT_STREAM_TYPE)
    response.call_on_close(slot.close)
    response.headers["Cache-Control"] = "no-store"
    return response


def _stream_events(
    judicator: Judicator,
    task_id: TaskId,
    cursor: str,
    updates: TaskUpdates,
    check_token: Callable[[], None],
) -> Iterator[str]:
    yield RETRY_DIRECTIVE
    try:
        while True:
            yield _format_events(updates)
            cursor = updates.cursor or cursor
            if updates.done:
                return
            updates = judicator.follow(task_id, cursor, KEEPALIVE_INTERVAL_SECONDS)
            check_token()
    except AccordError as error:
        # The status code has already been sent. The client reconnects by itself.
        _log.info(
            "An event stream was interrupted", extra={"action": "stream_broken", "code": error.code}
        )


def _format_events(updates: TaskUpdates) -> str:
    """Format the updates as events, or as a keepalive comment if there are none."""
    named_events = [("output", _output_data(chunk)) for chunk in updates.chunks]
    if updates.view is not None:
        named_events.append(("state", _state_data(updates.view)))
    if updates.done:
        named_events.append(("done", {"id": updates.view.task.id if updates.view else None}))
    if not named_events:
        return ": alive\n\n"
    lines = [f"event: {name}\ndata: {json.dumps(data)}\n" for name, data in named_events]
    # Only the last event carries the cursor: it covers all of them.
    return "\n".join(lines) + f"id: {updates.cursor}\n\n"


def _state_data(view: TaskView) -> dict[str, object]:
    summary = SummaryOut.from_sources(summary_of(view.task, view.phases)).model_dump()
    return {
        **summary,
        "status": view.status,
        "done": view.status.done,
        "unschedulable": view.unschedulable,
        "results_differ": has_differing_results(view.task),
    }


def _output_data(chunk: Chunk) -> dict[str, object]:
    data: dict[str, object] = {
        "replica": chunk.number,
        "stream": chunk.stream,
        "offset": chunk.offset,
        "size": len(chunk.data),
    }
    try:
        data["text"] = chunk.data.decode("utf-8")
    except UnicodeDecodeError:
        data["base64"] = base64.b64encode(chunk.data).decode("ascii")
    return data
