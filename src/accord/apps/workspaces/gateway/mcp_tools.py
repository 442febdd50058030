"""The tools with which a language model uses a workspace."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from accord.apps.workspaces.gateway import access, services
from accord.apps.workspaces.gateway.session import Session
from accord.apps.workspaces.model import DeadlineChange, Expiry
from accord.core.model.errors import Invalid
from accord.gateway.api.abandoned import is_client_disconnected
from accord.gateway.extension import McpTool
from accord.gateway.http.auth import current_caller, current_services

_MAX_TEXT_BYTES = 64 << 10
_IDLE_TIMEOUT_SECONDS = 3600.0


class _Create(msgspec.Struct, forbid_unknown_fields=True):
    template: str = "base"


class _Target(msgspec.Struct, forbid_unknown_fields=True):
    workspace: str


class _Run(_Target):
    command: str
    timeout: float = 60.0


class _Write(_Target):
    path: str
    text: str


def _open(target: _Target) -> Session:
    """Return a handle for calls to a workspace, after resuming it or extending its timeout."""
    session = services.open_session(target.workspace)
    session.move_deadline(DeadlineChange(seconds=_IDLE_TIMEOUT_SECONDS, only_extends=True))
    return session


def _create(arguments: _Create) -> str:
    access.require_permission()
    context = current_services()
    user = current_caller().user
    template = arguments.template
    setup = services.find_request_setup(template)
    with services.hold_stream(user, is_creating=True):
        session = services.create_workspace(
            context,
            user,
            template,
            setup,
            timeout=_IDLE_TIMEOUT_SECONDS,
            on_timeout=Expiry.STOP,
            network=True,
        )
    return session.workspace.id


def _run(arguments: _Run) -> str:
    if not 0 < arguments.timeout <= _IDLE_TIMEOUT_SECONDS:
        raise Invalid(f"timeout must be above 0, and at most {_IDLE_TIMEOUT_SECONDS:.0f}.")
    session = _open(arguments)
    with services.hold_session(session):
        end, output = session.run(
            arguments.command, _MAX_TEXT_BYTES, is_client_disconnected, timeout=arguments.timeout
        )
    notes = [end.describe()]
    if len(output) == _MAX_TEXT_BYTES:
        notes.append("only the end of the output is shown")
    return f"{output.decode('utf-8', 'replace')}\n[{'; '.join(notes)}]"


def _write(arguments: _Write) -> str:
    session = _open(arguments)
    data = arguments.text.encode("utf-8", "replace")
    with services.hold_session(session):
        (info,) = session.run_helper("write", session.resolve(arguments.path), stdin=[data])
    return f"Wrote {info.size} bytes to {info.path}."


def _delete(arguments: _Target) -> str:
    services.delete_workspace(arguments.workspace)
    return "The workspace is deleted."


def _define[A: msgspec.Struct](
    description: str, arguments_type: type[A], function: Callable[[A], str]
) -> McpTool:
    def call(arguments: Mapping[str, Any]) -> str:
        try:
            parsed = msgspec.convert(arguments, arguments_type)
        except msgspec.ValidationError as error:
            raise Invalid(f"{error}.") from error
        return function(parsed)

    schema = msgspec.json.schema(arguments_type)["$defs"][arguments_type.__name__]
    return McpTool(
        description=description,
        properties=schema["properties"],
        required=schema["required"],
        call=call,
    )


TOOLS = {
    "create_workspace": _define(
        "Create a Linux sandbox whose files persist between commands, and return its id.",
        _Create,
        _create,
    ),
    "run_in_workspace": _define(
        "Run a shell command in a workspace, and return its output. timeout is in seconds.",
        _Run,
        _run,
    ),
    "write_workspace_file": _define("Write a text file in a workspace.", _Write, _write),
    "delete_workspace": _define("Delete a workspace with its files.", _Target, _delete),
}
