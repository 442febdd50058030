"""Tools for language models over the Model Context Protocol: 2026-07-28, and 2025-11-25 with its
handshake.

Requests are stateless, so any gateway can serve them. For clients that support
``io.modelcontextprotocol/tasks``, a long run becomes an MCP task with the same ID as the Accord task.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from typing import Any

from flask import Blueprint, Response, request
from werkzeug.exceptions import HTTPException

from accord import __version__
from accord.apps.compat.common import TASK_TTL_SECONDS, read_output, submit_compat_task
from accord.core.lifecycle.status import Status, TaskQuery, display_status_of, result_of, status_of
from accord.core.model.errors import AccordError, Invalid, NotFound
from accord.core.model.task import Task
from accord.core.model.units import format_size
from accord.core.model.user import Role
from accord.gateway.api.abandoned import cancel_unless_done
from accord.gateway.api.documents import format_timestamp
from accord.gateway.api.files import files_of
from accord.gateway.api.intake.uploads import idempotency_key
from accord.gateway.api.languages import find_language
from accord.gateway.api.responses import plain_json_response, short_form, task_out
from accord.gateway.api.tasks import (
    describe_unschedulable,
    explain_task,
    get_task,
    get_task_for_update,
    wait_until_done,
)
from accord.gateway.extension import McpTool, current_extensions
from accord.gateway.http.auth import current_caller, current_services, trade_upload_slot
from accord.gateway.http.middleware import report_isolation
from accord.ports.judicator import TaskView

_CURRENT_VERSION = "2026-07-28"
_LEGACY_VERSIONS = ("2025-11-25", "2025-06-18", "2025-03-26")
_META_PREFIX = "io.modelcontextprotocol/"
_TASKS_EXTENSION = f"{_META_PREFIX}tasks"
_SESSION_HEADER = "Mcp-Session-Id"
"""The header with a random ID that tells the requests of two clients apart. No session is stored."""
_CALL_WAIT_SECONDS = 20.0
"""How long a call waits for its result before telling the model to call ``wait``."""
_TASK_CLIENT_WAIT_SECONDS = 2.0
"""The shorter wait for clients that support MCP tasks, since a task survives a broken connection."""
_WAIT_TOOL_SECONDS = 30.0
_MAX_FILE_BYTES = 64 << 10
_TOOL_LIST_TTL_MS = 300_000
_METHOD_NOT_FOUND = -32601
_INVALID_PARAMS = -32602
_UNSUPPORTED_VERSION = -32022
_HEADER_MISMATCH = -32020

blueprint = Blueprint("mcp", __name__)

_STRING_SCHEMA = {"type": "string"}
_TASK_ID_PROPERTY = {
    "task": {**_STRING_SCHEMA, "description": "The id that run_code or judge gave."}
}
_PROGRAM_PROPERTIES = {
    "code": {**_STRING_SCHEMA, "description": "The whole program."},
    "language": {
        **_STRING_SCHEMA,
        "description": "Such as python, cpp, java or bash. By default python.",
    },
    "timeout": {"type": "number", "description": "Seconds that it may run. By default 60."},
}


def _define_tool(description: str, required: str, properties: Mapping[str, Any]) -> dict[str, Any]:
    schema = {"type": "object", "properties": properties, "required": required.split()}
    return {"description": description, "inputSchema": schema}


TOOLS = {
    "run_code": _define_tool(
        "Run a program in a sandbox and return what it printed. Files that it writes can be read with "
        "read_file.",
        "code",
        {
            **_PROGRAM_PROPERTIES,
            "stdin": _STRING_SCHEMA,
            "files": {
                "type": "object",
                "additionalProperties": _STRING_SCHEMA,
                "description": "Text files for the working directory, by name.",
            },
        },
    ),
    "judge": _define_tool(
        "Run a program for several inputs, and compare what it prints with the expected outputs.",
        "code tests",
        {
            **_PROGRAM_PROPERTIES,
            "tests": {
                "type": "array",
                "items": {
                    "type": "object",
                    "properties": {"input": _STRING_SCHEMA, "expected": _STRING_SCHEMA},
                    "required": ["input", "expected"],
                },
            },
        },
    ),
    "wait": _define_tool(
        "Return the result of a program that was still running.", "task", _TASK_ID_PROPERTY
    ),
    "read_file": _define_tool(
        "Read a file that a program wrote. Without a path, list its files.",
        "task",
        {**_TASK_ID_PROPERTY, "path": _STRING_SCHEMA},
    ),
    "explain": _define_tool(
        "Say why a program failed, or what it waits for.", "task", _TASK_ID_PROPERTY
    ),
}


class _JsonRpcError(Exception):
    """A JSON-RPC error, with the HTTP status to send."""

    def __init__(self, code: int, message: str, status: int = 400, data: object = None) -> None:
        super().__init__(message)
        self.status = status
        self.error = {"code": code, "message": message, **({"data": data} if data else {})}


@blueprint.post("/mcp")
def handle_message() -> Response:
    """Handle one JSON-RPC message."""
    message = request.get_json(force=True)
    if not isinstance(message, dict) or not isinstance(message.get("method"), str):
        raise Invalid("Send one JSON-RPC request.")
    if "id" not in message:  # a notification
        if message["method"] == "notifications/cancelled":
            _cancel_request(message.get("params"))
        return Response(status=202)
    envelope = {"jsonrpc": "2.0", "id": message["id"]}
    try:
        result = _dispatch(message["method"], message.get("params"))
    except _JsonRpcError as rpc_error:
        # ``accord mcp``, which forwards messages from stdin, sends no version header. It cannot
        # pass an HTTP status on, so it gets the error with status 200.
        status = rpc_error.status if "MCP-Protocol-Version" in request.headers else 200
        return plain_json_response({**envelope, "error": rpc_error.error}, status)
    response = plain_json_response({**envelope, "result": result})
    if message["method"] == "initialize":
        response.headers[_SESSION_HEADER] = current_services().ids.random_string()
    return response


def _label_request(request_id: object) -> dict[str, str]:
    """Return the label by which any gateway finds a request's task. Without a session, there is none."""
    if not (session_id := request.headers.get(_SESSION_HEADER)):
        return {}
    return {
        "mcp_request": hashlib.sha256(ascii((session_id, request_id)).encode()).hexdigest()[:32]
    }


def _cancel_request(params: object) -> None:
    """Cancel the task of the request that a ``notifications/cancelled`` message names, if it has one."""
    if isinstance(params, dict) and (labels := _label_request(params.get("requestId"))):
        query = TaskQuery(user=current_caller().user, labels=labels, limit=1)
        for summary in current_services().judicator.search(query).items:
            cancel_unless_done(get_task_for_update(summary.id).task)


def _dispatch(method: str, raw_params: object) -> dict[str, Any]:
    params = raw_params if isinstance(raw_params, dict) else {}
    meta = params.get("_meta") if isinstance(params.get("_meta"), dict) else {}
    version = meta.get(f"{_META_PREFIX}protocolVersion") if meta else None
    if version not in (None, _CURRENT_VERSION, *_LEGACY_VERSIONS):
        versions = {"supported": [_CURRENT_VERSION, *_LEGACY_VERSIONS], "requested": version}
        raise _JsonRpcError(
            _UNSUPPORTED_VERSION, "This version of the protocol is not supported.", data=versions
        )

    name = params.get("taskId" if method.startswith("tasks/") else "name", "")
    for header, value in (("Mcp-Method", method), ("Mcp-Name", name)):
        if request.headers.get(header, value) != value:
            raise _JsonRpcError(_HEADER_MISMATCH, f"The header {header} differs from the message.")

    if method not in _METHOD_HANDLERS:
        status = 404 if version == _CURRENT_VERSION else 200
        raise _JsonRpcError(_METHOD_NOT_FOUND, f"There is no method {method[:50]}.", status)
    try:
        result = _METHOD_HANDLERS[method](params)
    except (NotFound, Invalid) as error:
        raise _JsonRpcError(_INVALID_PARAMS, error.message, 200) from error
    return {"resultType": "complete", **result} if version == _CURRENT_VERSION else result


def _discover(_: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "supportedVersions": [_CURRENT_VERSION, *_LEGACY_VERSIONS],
        "capabilities": {"tools": {}, "extensions": {_TASKS_EXTENSION: {}}},
        "_meta": {f"{_META_PREFIX}serverInfo": {"name": "accord", "version": __version__}},
        "ttlMs": _TOOL_LIST_TTL_MS,
        "cacheScope": "public",
    }


def _initialize(params: Mapping[str, Any]) -> dict[str, Any]:
    requested = params.get("protocolVersion")
    return {
        "protocolVersion": requested if requested in _LEGACY_VERSIONS else _LEGACY_VERSIONS[0],
        "capabilities": {"tools": {}},
        "serverInfo": {"name": "accord", "version": __version__},
    }


def _list_tools(_: Mapping[str, Any]) -> dict[str, Any]:
    definitions = TOOLS | {
        name: _define_tool(tool.description, " ".join(tool.required), tool.properties)
        for name, tool in _list_app_tools().items()
    }
    tools = [{"name": name, **definition} for name, definition in definitions.items()]
    return {"tools": tools, "ttlMs": _TOOL_LIST_TTL_MS, "cacheScope": "public"}


def _list_app_tools() -> dict[str, McpTool]:
    return {name: tool for app in current_extensions() for name, tool in app.mcp_tools.items()}


# -- tools -----------------------------------------------------------------------------------


def _call_tool(params: Mapping[str, Any]) -> dict[str, Any]:
    name = str(params.get("name"))
    arguments = params.get("arguments") or {}
    app_tool = _list_app_tools().get(name)
    if not (name in TOOLS or app_tool) or not isinstance(arguments, dict):
        raise _JsonRpcError(_INVALID_PARAMS, f"There is no tool {name[:50]}.", 200)

    try:
        if app_tool:
            return _text_result(app_tool.call(arguments))
        if name not in ("run_code", "judge"):
            return _TOOL_HANDLERS[name](arguments)
        view = _run_program(
            name,
            arguments,
            _TASK_CLIENT_WAIT_SECONDS if _supports_tasks(params) else _CALL_WAIT_SECONDS,
        )
    except (AccordError, HTTPException) as error:
        message = error.message if isinstance(error, AccordError) else error.description
        return _text_result(message or "The tool call failed.", failed=True)

    return (
        _task_handle(view)
        if _supports_tasks(params) and not view.status.done and not view.unschedulable
        else _tool_result(view)
    )


def _run_program(name: str, arguments: Mapping[str, Any], wait: float) -> TaskView:
    """Submit a program, and return its task once it is done or ``wait`` seconds have passed."""
    current_caller().require_role(Role.SUBMITTER)
    for field in TOOLS[name]["inputSchema"]["required"]:
        if not arguments.get(field):
            raise Invalid(f"{field} is missing.", field=field)

    language = str(arguments.get("language") or "python")
    main_file = find_language(language)[0].file
    files = arguments.get("files") or {}
    tests = arguments.get("tests") or []
    if not isinstance(files, dict):
        raise Invalid("files must be an object that maps names to strings.", field="files")
    if not isinstance(tests, list) or not all(isinstance(case, dict) for case in tests):
        raise Invalid("tests must be a list of objects with input and expected.", field="tests")

    document: dict[str, Any] = {
        "language": language,
        "source": {"files": {**files, main_file: arguments["code"]}}
        if files
        else arguments["code"],
        "stdin": arguments.get("stdin"),
        "labels": _label_request(request.get_json(force=True)["id"]),
    }
    if seconds := arguments.get("timeout"):
        document["limits"] = {"wall": seconds, "cpu": seconds}
    if name == "judge":
        document["cases"] = [
            {"stdin": case.get("input", ""), "expected": case.get("expected", "")} for case in tests
        ]
    else:
        document["outputs"] = ["**"]

    task = submit_compat_task("mcp", document, idempotency_key(request))
    trade_upload_slot()
    return wait_until_done(TaskView(task=task, status=status_of(task)), wait, is_synchronous=True)


def _text_result(text: str, *, failed: bool = False, **extra: Any) -> dict[str, Any]:
    return {"content": [{"type": "text", "text": text}], "isError": failed, **extra}


def _tool_result(view: TaskView) -> dict[str, Any]:
    """Return a task's outcome as text for the model and as structured content."""
    task = view.task
    if view.unschedulable:
        return _text_result(describe_unschedulable(view), failed=True)
    if not view.status.done:
        return _text_result(f"Task {task.id} is still {view.status}. Call wait with this id.")

    report_isolation(result_of(task))
    body = task_out(current_caller().redact(view), current_services().judicator)

    status = display_status_of(body.status, body.verdict)
    parts = [f"Task {task.id}: {status.replace('_', ' ')}"]
    if body.isolation == "none":
        parts.append("ran without a sandbox")
    if body.exit_code:
        parts.append(f"exit code {body.exit_code}")
    if body.limit:
        parts.append(f"exceeded the {body.limit} limit")
    elif body.signal:
        parts.append(f"killed by signal {body.signal}")

    for name in ("compile_stdout", "compile_stderr", "stdout", "stderr"):
        if output := getattr(body, name):
            parts.append(f"{name}:\n{output}")
    parts += [f"{name} is {problem} on the server" for name, problem in body.unreadable.items()]

    if body.feedback:
        parts.append(body.feedback.message)
    if body.cases:
        passed = sum(case.verdict == "ok" for case in body.cases)
        parts.append(f"{passed} of {body.case_count} tests are right.")
    if body.sandbox_advice:
        parts.append(body.sandbox_advice)
    if failed := view.status in (Status.FAILED, Status.CANCELLED):
        parts.append(explain_task(view))

    return _text_result("\n".join(parts), failed=failed, structuredContent=short_form(body))


def _wait_tool(arguments: Mapping[str, Any]) -> dict[str, Any]:
    return _tool_result(get_task(_require_string(arguments), _WAIT_TOOL_SECONDS))


def _read_file_tool(arguments: Mapping[str, Any]) -> dict[str, Any]:
    files = files_of(get_task(_require_string(arguments)).task, None)
    path = arguments.get("path")
    if not path:
        return _text_result("\n".join(files) or "There are no files.")
    content = files.get(f"outputs/{path}") or files.get(path)
    if content is None:
        raise NotFound(f"There is no file {str(path)[:100]}. There are: {', '.join(files)[:1000]}.")
    if content.size > _MAX_FILE_BYTES:
        raise Invalid(
            f"The file is too large. At most {format_size(_MAX_FILE_BYTES)} can be read here."
        )
    return _text_result(read_output(content).decode("utf-8", "replace"))


def _explain_tool(arguments: Mapping[str, Any]) -> dict[str, Any]:
    return _text_result(explain_task(get_task(_require_string(arguments))))


def _require_string(arguments: Mapping[str, Any], name: str = "task") -> str:
    value = arguments.get(name)
    if not isinstance(value, str):
        raise Invalid(f"{name} is missing.", field=name)
    return value


# -- long runs -------------------------------------------------------------------------------


def _supports_tasks(params: Mapping[str, Any]) -> bool:
    meta = params.get("_meta") or {}
    capabilities = meta.get(f"{_META_PREFIX}clientCapabilities") if isinstance(meta, dict) else None
    return isinstance(capabilities, dict) and _TASKS_EXTENSION in (
        capabilities.get("extensions") or {}
    )


def _task_handle(view: TaskView) -> dict[str, Any]:
    return {"resultType": "task", **_task_state(view.task, "working")}


def _task_state(task: Task, status: str) -> dict[str, Any]:
    return {
        "taskId": task.id,
        "status": status,
        "createdAt": format_timestamp(task.add_time),
        "lastUpdatedAt": format_timestamp(task.done_time or task.start_time or task.add_time),
        # Measured from createdAt, but our TTL starts only when the task ends.
        "ttlMs": int((task.done_time - task.add_time + TASK_TTL_SECONDS) * 1000)
        if task.done_time
        else None,
        "pollIntervalMs": 1000,
    }


def _get_task(params: Mapping[str, Any]) -> dict[str, Any]:
    view = get_task(_require_string(params, "taskId"))
    if view.status is Status.CANCELLED:
        return _task_state(view.task, "cancelled")
    if not view.status.done and not view.unschedulable:
        return _task_state(view.task, "working")
    return {
        **_task_state(view.task, "completed"),
        "result": {"resultType": "complete", **_tool_result(view)},
    }


def _cancel_task(params: Mapping[str, Any]) -> dict[str, Any]:
    view = get_task_for_update(_require_string(params, "taskId"))
    if not view.status.done:
        current_services().judicator.cancel(view.task.id, current_caller().user)
    return {}


_Handler = Callable[[Mapping[str, Any]], dict[str, Any]]
_TOOL_HANDLERS: dict[str, _Handler] = {
    "wait": _wait_tool,
    "read_file": _read_file_tool,
    "explain": _explain_tool,
}
_METHOD_HANDLERS: dict[str, _Handler] = {
    "server/discover": _discover,
    "initialize": _initialize,
    "ping": lambda _: {},
    "tools/list": _list_tools,
    "tools/call": _call_tool,
    "tasks/get": _get_task,
    "tasks/update": lambda _: {},  # our tasks never request input
    "tasks/cancel": _cancel_task,
}
