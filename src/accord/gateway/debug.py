"""The debug service: the same API for administrators, whose answers tell how they came about.

It is an application of its own, and adds the member ``debug`` to JSON objects and the header
``Server-Timing``.
"""

from __future__ import annotations

import json
import traceback
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec
from flask import Response, g, has_app_context, request
from werkzeug.exceptions import HTTPException

from accord.config import Settings, debug_service
from accord.core.lifecycle.history import Event, Spent, spent, story
from accord.core.model.errors import Invalid
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.gateway.api.responses import iso
from accord.gateway.app import GatewayApp, make_api
from accord.gateway.extension import GatewayExtension
from accord.gateway.http import auth
from accord.gateway.http.auth import gateway
from accord.ports.clock import Clock, Ids
from accord.ports.judicator import Judicator, TaskView
from accord.ports.tracing import Call


class DebugApp(GatewayApp):
    """An application that remembers what a request failed with."""

    def handle_user_exception(self, e: Exception) -> Any:
        """See Flask: whatever a view raises comes by here on its way to an answer."""
        g.failure = e
        return super().handle_user_exception(e)


def make_debug_app(
    judicator: Judicator,
    settings: Settings,
    clock: Clock,
    ids: Ids,
    extensions: Sequence[GatewayExtension] = (),
) -> DebugApp:
    """Return the debug service of a gateway with these settings. Raises Invalid where it is to have none."""
    own = debug_service(settings.gateway)
    if own is None:
        raise Invalid("gateway.debug is off.", field="configuration")
    settings = msgspec.structs.replace(settings, gateway=own)
    app = make_api(DebugApp, judicator, settings, clock, ids, extensions)
    app.before_request(_admit)
    app.after_request(_tell)
    return app


def note(call: Call) -> None:
    """Remember a call to a judicator that the current request has made."""
    if has_app_context():  # what is still read while the answer is on its way belongs to none
        _calls().append(call)


def _calls() -> list[Call]:
    found: list[Call] = g.setdefault("calls", [])
    return found


def _admit() -> None:
    auth.caller().need(Role.ADMIN)


def _tell(response: Response) -> Response:
    """Add to an answer how it came about, where it is known that an administrator asks."""
    who = g.get("caller")
    if not (isinstance(who, auth.Caller) and who.admin):
        return response
    seconds = gateway().clock.monotonic() - g.started
    tasks = _tasks(_calls())
    response.headers["Server-Timing"] = _timing(seconds, tasks)
    if not _is_ours(response):
        return response
    document = response.get_json()
    if isinstance(document, dict):
        task = tasks.get(document.get("id") or document.get("task") or "")
        document["debug"] = _debug(seconds, task, response.status_code)
        response.set_data(json.dumps(document))
    return response


def _is_ours(response: Response) -> bool:
    """Return whether it is a document of the API: no file, no stream, and not the API's own description."""
    return (
        response.is_json
        and not response.is_streamed
        and "Content-Disposition" not in response.headers
        and request.blueprint != "openapi"
    )


def _tasks(calls: Iterable[Call]) -> dict[str, Task]:
    found: dict[str, Task] = {}
    for call in calls:
        told = call.result if isinstance(call.result, list) else [call.result]
        for one in told:
            task = one.task if isinstance(one, TaskView) else one
            if isinstance(task, Task):
                found[task.id] = task
    return found


def _timing(seconds: float, tasks: dict[str, Task]) -> str:
    """Return the request, and the task where it is about one, as browsers show them."""
    calls = _calls()
    parts: dict[str, float | None] = {
        "request": seconds,
        "rpc": sum(call.seconds for call in calls),
        "store": sum(call.store or 0.0 for call in calls),
    }
    if len(tasks) == 1:
        (task,) = tasks.values()
        parts |= {
            f"task-{name}": value for name, value in msgspec.structs.asdict(spent(task)).items()
        }
    return ", ".join(f"{n};dur={v * 1000:.3f}" for n, v in parts.items() if v is not None)


def _debug(seconds: float, task: Task | None, status: int) -> dict[str, Any]:
    found: dict[str, Any] = {
        "seconds": _rounded(seconds),
        "calls": [_call_out(call) for call in _calls()],
    }
    if task is not None:
        found["task"] = _spent_out(spent(task))
        found["replicas"] = [_event_out(event) for event in story(task)]
    if status >= 500:
        found["traceback"] = _traceback()
    return found


def _traceback() -> list[str]:
    """Return the places where the request failed, in this gateway and in the judicators; innermost last."""
    failure = g.get("failure")
    inside = [call.traceback for call in _calls() if call.traceback]
    here = (
        traceback.format_exception(failure)
        if isinstance(failure, Exception) and not isinstance(failure, HTTPException)
        else []
    )
    return "".join([*here, *inside]).splitlines()


def _call_out(call: Call) -> dict[str, Any]:
    return {
        "call": call.name,
        "judicator": call.address,
        "seconds": _rounded(call.seconds),
        "inside": _rounded(call.inside),
        "store": _rounded(call.store),
        "error": call.error or None,
    }


def _spent_out(found: Spent) -> dict[str, float | None]:
    return {name: _rounded(value) for name, value in msgspec.structs.asdict(found).items()}


def _event_out(event: Event) -> dict[str, Any]:
    return {**msgspec.structs.asdict(event), "time": iso(event.time)}


def _rounded(seconds: float | None) -> float | None:
    """To microseconds."""
    return None if seconds is None else round(seconds, 6)
