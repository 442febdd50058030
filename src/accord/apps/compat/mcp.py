"""Tools for language models, by the Model Context Protocol: versions 2026-07-28 and, with its handshake,
2025-11-25.

Each request stands for itself, so any gateway can answer it. A program that runs long becomes a task of the
protocol (``io.modelcontextprotocol/tasks``) for clients that know these. Its id is that of the task here.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from flask import Blueprint, Response, request
from werkzeug.exceptions import HTTPException

from accord import __version__
from accord.apps.compat.common import KEPT, submitted, whole
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import AccordError, Invalid, NotFound
from accord.core.model.languages import preset
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.gateway.api.files import files_of
from accord.gateway.api.intake.uploads import idempotency_key
from accord.gateway.api.responses import iso, json_answer, short_form, task_out
from accord.gateway.api.tasks import at_end, explained, read, read_to_change
from accord.gateway.http.auth import caller, gateway, next_large
from accord.ports.judicator import TaskView

_MODERN = "2026-07-28"
_FORMER = ("2025-11-25", "2025-06-18", "2025-03-26")
_META = "io.modelcontextprotocol/"
_TASKS = f"{_META}tasks"
_HELD = 20.0
"""Seconds for which a call waits for a program before the model is told to call ``wait``."""
_HELD_BEFORE_TASK = 2.0
"""The same for clients that know tasks. It is short, since a task outlives a broken connection."""
_POLL = 30.0
"""Seconds for which the tool ``wait`` waits."""
_SHOWN = 64 << 10
"""Bytes of a file that a model gets."""
_LIFETIME = 300_000
"""Milliseconds for which clients may cache the list of tools."""
_NO_METHOD, _WRONG, _NO_VERSION, _OTHER_HEADER = -32601, -32602, -32022, -32020

door = Blueprint("mcp", __name__)

_TEXT = {"type": "string"}
_ID = {"task": {**_TEXT, "description": "The id that run_code or judge gave."}}
_PROGRAM = {
    "code": {**_TEXT, "description": "The whole program."},
    "language": {**_TEXT, "description": "Such as python, cpp, java or bash. By default python."},
    "timeout": {"type": "number", "description": "Seconds that it may run. By default 60."},
}


def _tool(about: str, needed: str, fields: Mapping[str, Any]) -> dict[str, Any]:
    schema = {"type": "object", "properties": fields, "required": needed.split()}
    return {"description": about, "inputSchema": schema}


TOOLS = {
    "run_code": _tool(
        "Run a program in a sandbox and return what it printed. Files that it writes can be read with "
        "read_file.",
        "code",
        {
            **_PROGRAM,
            "stdin": _TEXT,
            "files": {
                "type": "object",
                "additionalProperties": _TEXT,
                "description": "Texts that lie beside the program, by name.",
            },
        },
    ),
    "judge": _tool(
        "Run a program for several inputs, and compare what it prints with the expected outputs.",
        "code tests",
        {
            **_PROGRAM,
            "tests": {
                "type": "array",
                "items": {
                    "type": "object",
                    "properties": {"input": _TEXT, "expected": _TEXT},
                    "required": ["input", "expected"],
                },
            },
        },
    ),
    "wait": _tool("Return the result of a program that was still running.", "task", _ID),
    "read_file": _tool(
        "Read a file that a program wrote. Without a path, list its files.",
        "task",
        {**_ID, "path": _TEXT},
    ),
    "explain": _tool("Say why a program failed, or what it waits for.", "task", _ID),
}


class _Refused(Exception):
    """An error of the protocol."""

    def __init__(self, code: int, message: str, status: int = 400, data: object = None) -> None:
        super().__init__(message)
        self.status = status
        self.error = {"code": code, "message": message, **({"data": data} if data else {})}


@door.post("/mcp")
def call() -> Response:
    """Answer one message."""
    message = request.get_json(force=True)
    if not isinstance(message, dict) or not isinstance(message.get("method"), str):
        raise Invalid("Send one JSON-RPC request.")
    if "id" not in message:  # a notification
        return Response(status=202)
    about = {"jsonrpc": "2.0", "id": message["id"]}
    try:
        return json_answer({**about, "result": _answered(message["method"], message.get("params"))})
    except _Refused as refused:
        # over stdio there is no status, and no header either
        status = refused.status if "MCP-Protocol-Version" in request.headers else 200
        return json_answer({**about, "error": refused.error}, status)


def _answered(method: str, params: object) -> dict[str, Any]:
    given = params if isinstance(params, dict) else {}
    meta = given.get("_meta") if isinstance(given.get("_meta"), dict) else {}
    version = meta.get(f"{_META}protocolVersion") if meta else None
    if version not in (None, _MODERN, *_FORMER):
        there = {"supported": [_MODERN, *_FORMER], "requested": version}
        raise _Refused(_NO_VERSION, "This version of the protocol is not supported.", data=there)
    name = given.get("taskId" if method.startswith("tasks/") else "name", "")
    for header, value in (("Mcp-Method", method), ("Mcp-Name", name)):
        if request.headers.get(header, value) != value:
            raise _Refused(_OTHER_HEADER, f"The header {header} differs from the message.")
    if method not in _METHODS:
        status = 404 if version == _MODERN else 200
        raise _Refused(_NO_METHOD, f"There is no method {method[:50]}.", status)
    try:
        found = _METHODS[method](given)
    except (NotFound, Invalid) as error:
        raise _Refused(_WRONG, error.message, 200) from error
    return {"resultType": "complete", **found} if version == _MODERN else found


def _discover(_: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "supportedVersions": [_MODERN, *_FORMER],
        "capabilities": {"tools": {}, "extensions": {_TASKS: {}}},
        "serverInfo": {"name": "accord", "version": __version__},
        "ttlMs": _LIFETIME,
        "cacheScope": "public",
    }


def _initialize(given: Mapping[str, Any]) -> dict[str, Any]:
    asked = given.get("protocolVersion")
    return {
        "protocolVersion": asked if asked in _FORMER else _FORMER[0],
        "capabilities": {"tools": {}},
        "serverInfo": {"name": "accord", "version": __version__},
    }


def _list(_: Mapping[str, Any]) -> dict[str, Any]:
    tools = [{"name": name, **about} for name, about in TOOLS.items()]
    return {"tools": tools, "ttlMs": _LIFETIME, "cacheScope": "public"}


# -- tools -----------------------------------------------------------------------------------


def _call(given: Mapping[str, Any]) -> dict[str, Any]:
    name, arguments = str(given.get("name")), given.get("arguments") or {}
    if name not in TOOLS or not isinstance(arguments, dict):
        raise _Refused(_WRONG, f"There is no tool {name[:50]}.", 200)
    try:
        if name not in ("run_code", "judge"):
            return _ANSWERS[name](arguments)
        view = _run(name, arguments, _HELD_BEFORE_TASK if _knows_tasks(given) else _HELD)
    except (AccordError, HTTPException) as error:
        said = error.message if isinstance(error, AccordError) else error.description
        return _said(said or "It did not work.", failed=True)
    return _handle(view) if _knows_tasks(given) and not view.status.done else _result(view)


def _run(name: str, given: Mapping[str, Any], wait: float) -> TaskView:
    """Run a program, and return its task at its end or after ``wait`` seconds."""
    caller().need(Role.SUBMITTER)
    for needed in TOOLS[name]["inputSchema"]["required"]:
        if not given.get(needed):
            raise Invalid(f"{needed} is missing.", field=needed)
    chosen = preset(str(given.get("language") or "python"))
    files, tests = given.get("files") or {}, given.get("tests") or []
    if not isinstance(files, dict):
        raise Invalid("files must be an object: texts by their names.", field="files")
    if not isinstance(tests, list) or not all(isinstance(one, dict) for one in tests):
        raise Invalid("tests must be a list of objects with input and expected.", field="tests")
    document: dict[str, Any] = {
        "language": chosen.name,
        "source": {"files": {**files, chosen.file: given["code"]}} if files else given["code"],
        "stdin": given.get("stdin"),
    }
    if seconds := given.get("timeout"):
        document["limits"] = {"wall": seconds, "cpu": seconds}
    if name == "judge":
        document["cases"] = [
            {"stdin": one.get("input", ""), "expected": one.get("expected", "")} for one in tests
        ]
    else:
        document["outputs"] = ["**"]
    task = submitted("mcp", document, once=False, key=idempotency_key(request))
    next_large()
    return at_end(TaskView(task=task, status=status_of(task)), wait)


def _said(text: str, *, failed: bool = False, **more: Any) -> dict[str, Any]:
    return {"content": [{"type": "text", "text": text}], "isError": failed, **more}


def _result(view: TaskView) -> dict[str, Any]:
    """Return what a task came to, in words for a model and as a document."""
    task = view.task
    if not view.status.done:
        return _said(f"Task {task.id} is still {view.status}. Call wait with this id.")
    body = task_out(caller().shown(view), gateway().judicator)
    parts = [f"Task {task.id}: {view.status.replace('_', ' ')}"]
    if body.exit_code:
        parts.append(f"exit code {body.exit_code}")
    for name in ("compile_stdout", "compile_stderr", "stdout", "stderr"):
        if printed := getattr(body, name):
            parts.append(f"{name}:\n{printed}")
    if body.finding:
        parts.append(body.finding.message)
    if body.cases:
        right = sum(case.verdict == "ok" for case in body.cases)
        parts.append(f"{right} of {body.all_cases} tests are right.")
    if failed := view.status is Status.FAILED:
        parts.append(explained(view))
    return _said("\n".join(parts), failed=failed, structuredContent=short_form(body))


def _wait(given: Mapping[str, Any]) -> dict[str, Any]:
    return _result(read(_named(given), _POLL))


def _read_file(given: Mapping[str, Any]) -> dict[str, Any]:
    files = files_of(read(_named(given)).task, None)
    path = given.get("path")
    if not path:
        return _said("\n".join(files) or "There are no files.")
    found = files.get(f"outputs/{path}") or files.get(path)
    if found is None:
        raise NotFound(f"There is no file {str(path)[:100]}. There are: {', '.join(files)[:1000]}.")
    if found.size > _SHOWN:
        raise Invalid(f"The file has {found.size} bytes. At most {_SHOWN} can be read here.")
    return _said(whole(found).decode("utf-8", "replace"))


def _explain(given: Mapping[str, Any]) -> dict[str, Any]:
    return _said(explained(read(_named(given))))


def _named(given: Mapping[str, Any], name: str = "task") -> str:
    found = given.get(name)
    if not isinstance(found, str):
        raise Invalid(f"{name} is missing.", field=name)
    return found


# -- long runs -------------------------------------------------------------------------------


def _knows_tasks(given: Mapping[str, Any]) -> bool:
    meta = given.get("_meta") or {}
    can = meta.get(f"{_META}clientCapabilities") if isinstance(meta, dict) else None
    return isinstance(can, dict) and _TASKS in (can.get("extensions") or {})


def _handle(view: TaskView) -> dict[str, Any]:
    return {"resultType": "task", **_state(view.task, "working")}


def _state(task: Task, status: str) -> dict[str, Any]:
    return {
        "taskId": task.id,
        "status": status,
        "createdAt": iso(task.add_time),
        "lastUpdatedAt": iso(task.done_time or task.start_time or task.add_time),
        # it counts from createdAt, and a task may wait for longer than it is kept
        "ttlMs": int((task.done_time - task.add_time + KEPT) * 1000) if task.done_time else None,
        "pollIntervalMs": 1000,
    }


def _get_task(given: Mapping[str, Any]) -> dict[str, Any]:
    view = read(_named(given, "taskId"))
    if view.status is Status.CANCELLED:
        return _state(view.task, "cancelled")
    if not view.status.done:
        return _state(view.task, "working")
    return {**_state(view.task, "completed"), "result": {"resultType": "complete", **_result(view)}}


def _cancel_task(given: Mapping[str, Any]) -> dict[str, Any]:
    view = read_to_change(_named(given, "taskId"))
    if not view.status.done:
        gateway().judicator.cancel(view.task.id)
    return {}


_Answer = Callable[[Mapping[str, Any]], dict[str, Any]]
_ANSWERS: dict[str, _Answer] = {"wait": _wait, "read_file": _read_file, "explain": _explain}
_METHODS: dict[str, _Answer] = {
    "server/discover": _discover,
    "initialize": _initialize,
    "ping": lambda _: {},
    "tools/list": _list,
    "tools/call": _call,
    "tasks/get": _get_task,
    "tasks/update": lambda _: {},  # no task of ours asks for anything
    "tasks/cancel": _cancel_task,
}
