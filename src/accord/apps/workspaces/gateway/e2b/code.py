"""E2B's code interpreter, which runs cells of code as a notebook does.

The cells of one *context* share their variables. Each context is a Python process in the workspace
(``guest.kernel``), and is found by that process's tag.
"""

from __future__ import annotations

import contextlib
import json
import signal
from collections.abc import Iterator
from typing import Any

import msgspec
from flask import Blueprint, Response, g, request, stream_with_context

from accord.apps.workspaces.gateway.e2b.common import Body, parse_body
from accord.apps.workspaces.gateway.e2b.ipython_archive import build_ipython_archive
from accord.apps.workspaces.gateway.session import Session, decode_line, split_lines
from accord.apps.workspaces.protocol import MAX_CHUNK_BYTES, MAX_TEXT_CHARS, Cell, ProcessInfo
from accord.core.model.errors import AccordError, Invalid, NotFound, NotSupported
from accord.gateway.api.responses import plain_json_response
from accord.gateway.http.slow_clients import IS_DISCONNECTED_KEY
from accord.sandbox.launch.code_bundle import read_source

blueprint = Blueprint("code", __name__)
_TAG_PREFIX = "context/"
_DEFAULT_CONTEXT = "default"
_KERNEL_SOURCE = read_source("accord.apps.workspaces.guest.kernel")
_EVENT_FIELDS = (
    *("execution_count", "name", "value", "traceback", "is_main_result", "text", "html"),
    *("markdown", "svg", "png", "jpeg", "pdf", "latex", "json", "javascript"),
)
_Event = msgspec.defstruct(
    "_Event", [("type", str), *((name, msgspec.Raw, msgspec.Raw()) for name in _EVENT_FIELDS)]
)


class _Request(Body, rename=None):
    code: str = ""
    context_id: str | None = None
    language: str | None = None
    env_vars: dict[str, str] | None = None
    cwd: str | None = None


def _parse_request() -> _Request:
    body = parse_body(_Request)
    if body.language not in (None, "python"):
        raise NotSupported(
            "Accord runs only Python as code with state. Run other languages as commands."
        )
    return body


def _start_kernel(context_id: str, cwd: str = "") -> ProcessInfo:
    """Return the context's process, which is started unless it runs."""
    options: dict[str, Any] = {
        "has_stdin": True,
        "tag": _TAG_PREFIX + context_id,
        "is_internal": True,
    }
    session: Session = g.session
    return session.start(("python3", "-c", _KERNEL_SOURCE), cwd=cwd, **options)


def _list_kernels() -> dict[str, ProcessInfo]:
    processes = g.session.list_processes()
    return {p.start.tag[len(_TAG_PREFIX) :]: p for p in processes if p.start.is_internal}


def _find_kernel(context_id: str) -> ProcessInfo:
    if context_id == _DEFAULT_CONTEXT:
        return _start_kernel(context_id)
    if (kernel := _list_kernels().get(context_id)) is None:
        raise NotFound(
            f"The context {context_id[:100]} does not exist. It may have ended with a pause or a loss."
        )
    return kernel


def _describe_context(context_id: str, kernel: ProcessInfo) -> dict[str, str]:
    return {"id": context_id, "language": "python", "cwd": kernel.start.cwd.removesuffix("/.")}


@blueprint.post("/execute")
def execute() -> Response:
    """Run a cell, and stream its events. A client that disconnects interrupts it."""
    body = _parse_request()
    session: Session = g.session
    kernel = _find_kernel(body.context_id or _DEFAULT_CONTEXT)
    cell = {"id": g.services.ids.random_string(), "code": body.code, "env": body.env_vars or {}}
    _send_cell(session, kernel, cell)
    is_disconnected = request.environ.get(IS_DISCONNECTED_KEY, lambda: False)

    def generate() -> Iterator[bytes]:
        is_running = False
        try:
            for event in _read_events(session, kernel, cell):
                is_running = bool(event) or is_running
                g.check_access()
                if not event and is_disconnected():
                    return
                yield msgspec.json.encode(event) + b"\n" if event else b""
            is_running = False
        except AccordError as error:
            is_running = False
            # Clients would mistake any event for the cell's own result, but raise an error for a line
            # that is not JSON.
            yield f"Accord: {error.message}\n".encode()
        finally:
            if is_running:
                with contextlib.suppress(AccordError):  # the process has ended
                    session.control(kernel.id, signal=signal.SIGINT, detaches=True)

    return Response(stream_with_context(generate()), content_type="application/x-ndjson")


def _send_cell(session: Session, kernel: ProcessInfo, cell: dict[str, Any]) -> None:
    summary = Cell(id=cell["id"], text=cell["code"].strip()[:MAX_TEXT_CHARS])
    with contextlib.suppress(Invalid):  # the process has ended, and its output says why
        session.write(kernel.id, [json.dumps(cell).encode() + b"\n"], cell=summary)


def _upload_ipython(session: Session) -> str:
    """Write a zip archive of IPython into the workspace, and return its path."""
    path = f"/tmp/.accord-ipython-{g.services.ids.random_string()}"  # noqa: S108 - the workspace's
    archive = build_ipython_archive()
    offsets = range(0, len(archive), MAX_CHUNK_BYTES)
    session.run_helper("write", path, stdin=(archive[at : at + MAX_CHUNK_BYTES] for at in offsets))
    return path


def _read_events(
    session: Session, kernel: ProcessInfo, cell: dict[str, Any]
) -> Iterator[dict[str, Any]]:
    """Yield a cell's events as E2B has them, and {} while there are none."""

    def read_chunks() -> Iterator[bytes]:
        for output in session.follow(kernel):
            yield b"".join(data for _, data in output.chunks)
            if output.end is not None and output.end.out_of_memory:
                yield f"\nIt ended with {output.end.describe()}.\n".encode()

    last_text = b""
    for line in split_lines(read_chunks(), session.payer):
        if not line.startswith(b'{"id": "%s"' % cell["id"].encode()):
            last_text = line[:500] if line and line[:1] != b"{" else last_text
            yield {}
            continue

        # The values stay encoded: as objects, a cell's result could take thirty times its size.
        fields = msgspec.structs.asdict(decode_line(line, _Event))
        event = {name: value for name, value in fields.items() if value}
        if fields["type"] == "end":
            break
        if fields["type"] == "needs_ipython" and "ipython_archive" not in cell:
            cell = {**cell, "ipython_archive": _upload_ipython(session)}
            _send_cell(session, kernel, cell)
            continue

        if fields["type"] in ("stdout", "stderr"):
            event["timestamp"] = int(1e9 * g.services.clock.now())
        if fields["type"] == "count":
            event["type"] = "number_of_executions"
        yield event
    else:
        value = "The context's process has ended, and its variables are lost. "
        value += last_text.decode("utf-8", "replace")
        yield {"type": "error", "name": "ContextEnded", "value": value.strip(), "traceback": ""}


@blueprint.post("/contexts")
def create_context() -> Response:
    """Start a context."""
    context_id = g.services.ids.random_string()
    return plain_json_response(
        _describe_context(context_id, _start_kernel(context_id, _parse_request().cwd or ""))
    )


@blueprint.get("/contexts")
def list_contexts() -> Response:
    """List the contexts."""
    _start_kernel(_DEFAULT_CONTEXT)
    return plain_json_response([_describe_context(*item) for item in _list_kernels().items()])


@blueprint.delete("/contexts/<context_id>")
@blueprint.post("/contexts/<context_id>/restart")
def end_context(context_id: str) -> Response:
    """End a context, and for a restart start it again."""
    session: Session = g.session
    session.control((kernel := _find_kernel(context_id)).id, signal=signal.SIGKILL)
    for _ in session.follow(kernel):
        continue
    if request.method == "POST":
        _start_kernel(context_id, kernel.start.cwd)
    return Response(status=204)
