"""The API of E2B's daemon in a sandbox: processes and files. It is Connect RPC with JSON."""

from __future__ import annotations

import base64
import contextlib
import itertools
import json
import posixpath
import signal
import stat
import struct
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from typing import IO, Annotated, Any

import msgspec
from flask import Blueprint, Response, g, request, stream_with_context
from werkzeug.exceptions import BadRequest, GatewayTimeout, HTTPException
from werkzeug.sansio import multipart

from accord.apps.workspaces import protocol
from accord.apps.workspaces.gateway.e2b.common import (
    Body,
    describe_error,
    format_time,
    parse_body,
    read_body,
)
from accord.apps.workspaces.gateway.session import (
    Session,
    WorkspaceGone,
    decode_line,
    split_lines,
)
from accord.apps.workspaces.gateway.waiting_client import INFRASTRUCTURE_NOTE, NeverStarted
from accord.apps.workspaces.protocol import End, FileEvent, FileInfo, Output, ProcessInfo
from accord.core.model.errors import AccordError, Invalid, NameTaken, NotDone, NotFound
from accord.gateway.api.responses import plain_json_response
from accord.gateway.buffers import REQUEST_MEMORY, Buffer
from accord.gateway.http.slow_clients import IS_DISCONNECTED_KEY, WAIT_WRITABLE_KEY

blueprint = Blueprint("envd", __name__)
_XATTR_PREFIX = "user.e2b."
_METADATA_HEADER_PREFIX = "x-metadata-"
_ENVELOPE = struct.Struct("!BI")
_END_OF_STREAM_FLAG = 2
_CHUNK_BYTES = 64 << 10
_KEEPALIVE_SECONDS = 25.0
"""The pause after which a silent stream gets a message. Load balancers close one after 30 s or more."""
_MAX_LIST_BYTES = 32 << 20
_MAX_FORM_PARTS = 10_000
_FILE_TYPES = {stat.S_IFDIR: "DIRECTORY", stat.S_IFLNK: "SYMLINK"}
_CONNECT_CODES = {
    400: "invalid_argument",
    401: "unauthenticated",
    404: "not_found",
    409: "already_exists",
    413: "out_of_range",
    429: "resource_exhausted",
    502: "unavailable",
    504: "deadline_exceeded",
}


def describe_sandbox_error(error: AccordError | HTTPException) -> tuple[int, str]:
    """Return an error's status and message. Clients recognize a stopped sandbox by a 502 with these words."""
    if isinstance(error, (WorkspaceGone, NotDone)):
        return (
            502,
            "The sandbox was not found. It is paused, was killed or reached its end of life.",
        )

    status, message = describe_error(error)
    if status != 503 or request.blueprint is None:  # a program's port has other clients
        return status, message

    # Clients raise their TimeoutException for a 503. After a 429, Harbor sends a command again.
    if isinstance(error, NeverStarted):
        return 429, message
    return 500, message if INFRASTRUCTURE_NOTE in message else f"{message} {INFRASTRUCTURE_NOTE}"


def read_timeout() -> float:
    """Return the seconds for which the client waits for the whole response, or 0 if it does not say."""
    return max(0, min(request.headers.get("Connect-Timeout-Ms", 0, type=int), 1 << 40)) / 1000


def describe_connect_error(status: int, message: str) -> dict[str, str]:
    return {"code": _CONNECT_CODES.get(status, "internal"), "message": message}


def _session() -> Session:
    session: Session = g.session
    return session


def _user() -> str:
    credentials = request.authorization
    return request.args.get("username") or (credentials.username or "" if credentials else "")


def _resolve(path: str) -> str:
    resolved = _session().resolve(path)
    return posixpath.normpath(resolved) if resolved.startswith("/") else resolved


@blueprint.before_request
def _apply_user() -> None:
    _session().file_user = _user()


def _parse_stream_request(body_type: type[Any]) -> Any:
    data = read_body()
    if data[:1] != b"\0":
        raise Invalid("Send one uncompressed message, as application/connect+json.")
    return parse_body(body_type, data[_ENVELOPE.size :])


def _stream(make_messages: Callable[[], Generator[dict[str, Any]]]) -> Response:
    """Respond with a stream, whose last message has the error, if there is one."""
    is_disconnected = request.environ.get(IS_DISCONNECTED_KEY, lambda: False)
    wait_writable = request.environ.get(WAIT_WRITABLE_KEY, lambda _: None)

    def envelope(message: dict[str, Any], flags: int = 0) -> bytes:
        # Tolerate a long stall: E2B's client does not read a background command's output until the
        # application waits for that command.
        wait_writable(protocol.MAX_STREAM_STALL_SECONDS)
        data = json.dumps(message).encode()
        return _ENVELOPE.pack(flags, len(data)) + data

    def generate() -> Generator[bytes]:
        trailer = {}
        clock = g.services.clock
        sent_at = clock.monotonic()

        try:
            with contextlib.closing(make_messages()) as messages:
                for message in messages:
                    g.check_access()
                    if "keepalive" in message.get("event", message):
                        if is_disconnected():
                            return
                        if clock.monotonic() < sent_at + _KEEPALIVE_SECONDS:
                            continue
                    yield envelope(message)
                    sent_at = clock.monotonic()
        except (AccordError, HTTPException) as error:
            status, text = describe_sandbox_error(error)
            # With this message, the client calls /health to find out whether the sandbox is gone.
            if status == 502 and g.get("has_started"):
                text = "The connection to the sandbox ended before the stream completed"
            trailer = {"error": describe_connect_error(status, text)}

        yield envelope(trailer, _END_OF_STREAM_FLAG)

    return Response(stream_with_context(generate()), content_type="application/connect+json")


# -- processes -------------------------------------------------------------------------------


class _Size(Body):
    cols: Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)] = 80
    rows: Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)] = 24


class _Pty(Body):
    size: _Size = msgspec.field(default_factory=_Size)


class _Config(Body):
    cmd: str
    args: tuple[str, ...] = ()
    envs: dict[str, str] = msgspec.field(default_factory=dict)
    cwd: str | None = None


class _Start(Body):
    process: _Config
    pty: _Pty | None = None
    tag: str | None = None
    stdin: bool = True


class _Selector(Body):
    pid: Annotated[int, msgspec.Meta(ge=0, le=1 << 32)] = 0
    tag: str = ""


class _Control(Body):
    process: _Selector
    input: dict[str, bytes] = msgspec.field(default_factory=dict)
    signal: str | int = 0
    pty: _Pty | None = None


def _find_process(selector: _Selector) -> ProcessInfo:
    for process in _session().list_processes():
        if process.start.tag == selector.tag if selector.tag else process.pid == selector.pid:
            return process
    raise NotFound(f"There is no process {selector.tag[:100] or selector.pid}.")


def _follow(process: ProcessInfo) -> Generator[dict[str, Any]]:
    g.has_started = True
    try:
        yield {"event": {"start": {"pid": process.pid}}}
    except GeneratorExit:
        _session().abandon(process)
        raise

    with contextlib.closing(_session().follow(process)) as outputs:
        for output in outputs:
            for stream, data in output.chunks:
                name = "pty" if stream == "terminal" else stream
                yield {"event": {"data": {name: base64.b64encode(data).decode()}}}

            if output.end is not None:
                if output.end.out_of_memory and output.end.exit_code != 0:
                    # Put the note on stderr too, because clients show a failed command's output,
                    # not its status text.
                    note = base64.b64encode(f"accord: {protocol.OUT_OF_MEMORY_NOTE}\n".encode())
                    yield {"event": {"data": {"stderr": note.decode()}}}
                yield {"event": {"end": _describe_end(output.end)}}
            elif not output.chunks:
                yield {"event": {"keepalive": {}}}


def _describe_end(end: End) -> dict[str, Any]:
    if end.timed_out:
        raise GatewayTimeout("The command has timed out")
    if end.exit_code is None:
        status = f"signal: {(signal.strsignal(end.signal or 1) or 'unknown').lower()}"
    else:
        status = f"exit status {end.exit_code}"
    if end.out_of_memory:
        status += f" ({protocol.OUT_OF_MEMORY_NOTE})"
    if end.exit_code is None:
        return {"exitCode": -1, "exited": False, "status": status, "error": status}
    described = {"exitCode": end.exit_code, "exited": True, "status": status}
    if end.exit_code or end.out_of_memory:
        described["error"] = status
    return described


@blueprint.post("/process.Process/Start")
def start_process() -> Response:
    """Start a process, and stream its output. It goes on if the client disconnects."""
    data = _parse_stream_request(_Start)

    def start() -> Generator[dict[str, Any]]:
        config = data.process
        pty = data.pty
        if data.tag and any(
            process.start.tag == data.tag for process in _session().list_processes()
        ):
            raise NameTaken("A running process has this tag. Connect to it, or choose another tag.")

        is_shell = config.args[-2:-1] == ("-c",)
        process = _session().start(
            (config.cmd, *config.args),
            cwd=config.cwd or "",
            env=config.envs,
            user=_user(),
            has_stdin=data.stdin,
            is_streamed=True,
            terminal=pty and (pty.size.rows, pty.size.cols),
            timeout=read_timeout(),
            tag=data.tag or "",
            text=config.args[-1] if is_shell else " ".join((config.cmd, *config.args)),
        )
        yield from _follow(process)

    return _stream(start)


@blueprint.post("/process.Process/Connect")
def connect_process() -> Response:
    """Stream a process's output from now on."""
    selector = _parse_stream_request(_Control).process
    return _stream(lambda: _follow(_find_process(selector)))


@blueprint.post("/process.Process/List")
def list_processes() -> Response:
    """List the processes that were started through the API."""
    session = _session()
    with g.services.acquire_upload_slot(session.payer):  # the result can take megabytes
        processes = session.call(protocol.ListProcesses(has_commands=True), list[ProcessInfo])
        # A process that has just ended has no arguments any more.
        listed = (p for p in processes if p.start.argv and not p.start.is_internal)
        return _respond_with_list(b'{"processes":[', map(_describe_process, listed), b"]}")


def _describe_process(process: ProcessInfo) -> dict[str, Any]:
    start = process.start
    config = {"cmd": start.argv[0], "args": start.argv[1:], "envs": start.env, "cwd": start.cwd}
    return {"pid": process.pid, "config": config, **({"tag": start.tag} if start.tag else {})}


@blueprint.post("/process.Process/<any(SendInput, SendSignal, CloseStdin, Update):method>")
def control_process(method: str) -> Response:
    """Act on a process."""
    body = parse_body(_Control)
    process = _find_process(body.process).id if body.process.tag else body.process.pid
    number = {"SIGNAL_SIGKILL": 9, "SIGNAL_SIGTERM": 15, 9: 9, 15: 15}.get(body.signal, 0)
    if method == "SendInput":
        _session().write(process, body.input.values())
    elif method == "SendSignal" and not number:
        raise Invalid("The signal must be SIGNAL_SIGKILL or SIGNAL_SIGTERM.")
    else:
        terminal = body.pty and (body.pty.size.rows, body.pty.size.cols)
        _session().control(
            process, closes_stdin=method == "CloseStdin", signal=number, terminal=terminal
        )
    return plain_json_response({})


# -- files -----------------------------------------------------------------------------------


class _Paths(Body):
    path: str = ""
    depth: Annotated[int, msgspec.Meta(ge=0, le=200)] = 0
    source: str = ""
    destination: str = ""


class _Watch(Body):
    path: str = ""
    recursive: bool = False
    include_entry: bool = False
    allow_network_mounts: bool = False
    watcher_id: str = ""


def _describe_entry(info: FileInfo) -> dict[str, Any]:
    """Return a file's description in E2B's format."""
    kind = _FILE_TYPES.get(stat.S_IFMT(info.mode & 0xFFFF), "FILE")
    metadata = {
        n[len(_XATTR_PREFIX) :]: v for n, v in info.xattrs.items() if n.startswith(_XATTR_PREFIX)
    }
    return {
        "name": posixpath.basename(info.path),
        "path": info.path,
        "type": f"FILE_TYPE_{kind}",
        "size": str(info.size),
        "mode": info.mode & 0o777,
        "permissions": stat.filemode(info.mode & 0xFFFF),
        "owner": info.owner,
        "group": info.group,
        "modifiedTime": format_time(max(0.0, min(info.modified_at, 2e11))),
        **({"symlinkTarget": info.link_target} if info.link_target else {}),
        **({"metadata": metadata} if metadata else {}),
    }


@blueprint.post("/filesystem.Filesystem/<any(Stat, MakeDir, Move, Remove, ListDir):method>")
def change_files(method: str) -> Response:
    """Perform a file operation."""
    body = parse_body(_Paths)
    path = _resolve(body.source if method == "Move" else body.path)
    helpers: dict[str, list[Any]] = {
        "Stat": ["stat"],
        "MakeDir": ["make_directory"],
        "Move": ["move", _resolve(body.destination)],
        "Remove": ["remove"],
        "ListDir": ["list", body.depth or 1],
    }
    name, *arguments = helpers[method]
    entries = map(_describe_entry, _session().run_helper(name, path, *arguments))
    if method == "ListDir":
        return _respond_with_list(b'{"entries":[', entries, b"]}")
    if entry := next(entries, None):
        return _respond_with_list(b'{"entry":', [entry], b"}")
    return plain_json_response({})


def _describe_event(line: bytes, *, has_entry: bool) -> dict[str, Any]:
    event = decode_line(line, FileEvent)
    entry = {"entry": _describe_entry(event.info)} if has_entry and event.info else {}
    return {"name": event.name, "type": f"EVENT_TYPE_{event.kind.upper()}", **entry}


@blueprint.post("/filesystem.Filesystem/WatchDir")
def watch_directory() -> Response:
    """Stream the changes in a directory."""
    body = _parse_stream_request(_Watch)

    def watch() -> Generator[dict[str, Any]]:
        helper = _session().start_helper("watch", _resolve(body.path), body.recursive)
        lines = split_lines(_session().stream_helper(helper), _session().payer)
        next(filter(None, lines), None)  # the watch is set up
        g.has_started = True
        yield {"start": {}}
        for line in lines:
            yield (
                {"filesystem": _describe_event(line, has_entry=body.include_entry)}
                if line
                else {"keepalive": {}}
            )

    return _stream(watch)


@blueprint.post("/filesystem.Filesystem/CreateWatcher")
def create_watcher() -> Response:
    """Start to collect the changes in a directory."""
    body = parse_body(_Watch)
    session = _session()
    helper = session.start_helper("watch", _resolve(body.path), body.recursive)
    while not (output := session.read(helper.id, 0)).chunks and not output.end:
        continue
    if output.end or output.chunks[0][0] != "stdout":
        for _ in session.stream_helper(helper):  # raises the watcher's error
            continue
    return plain_json_response({"watcherId": f"{helper.id}.{int(body.include_entry)}"})


@blueprint.post("/filesystem.Filesystem/GetWatcherEvents")
def take_watcher_events() -> Response:
    """Return the changes since the last call."""
    process, _, has_entry = parse_body(_Watch).watcher_id.partition(".")
    output = _session().call(protocol.TakeLines(process=process), Output)
    if output.end is not None:
        raise NotFound("The watcher has stopped.")
    lines = [line for line in output.chunks[0][1].splitlines() if line != b"null"]
    return plain_json_response(
        {"events": [_describe_event(n, has_entry=has_entry == "1") for n in lines]}
    )


@blueprint.post("/filesystem.Filesystem/RemoveWatcher")
def remove_watcher() -> Response:
    """Stop a watcher."""
    _session().control(parse_body(_Watch).watcher_id.partition(".")[0], signal=signal.SIGKILL)
    return plain_json_response({})


@blueprint.get("/files")
def download() -> Response:
    """Return a file as a download.

    A browser must never render it, because its scripts could then run with the website's origin.
    """
    size, chunks = _session().read_file(_resolve(request.args.get("path", "")))
    headers = {
        "Content-Disposition": "attachment",
        **({"Content-Length": str(size)} if size else {}),
    }
    return Response(
        stream_with_context(chunks), content_type="application/octet-stream", headers=headers
    )


@blueprint.post("/files")
def upload() -> Response:
    """Write one or several files."""
    pairs = (
        (name.lower(), value)
        for name, value in request.headers
        if name.lower().startswith(_METADATA_HEADER_PREFIX)
    )
    metadata = {name[len(_METADATA_HEADER_PREFIX) :]: value for name, value in pairs}
    written = (
        _session().run_helper("write", _resolve(name), _XATTR_PREFIX, metadata, stdin=chunks)
        for name, chunks in _read_files()
    )
    entries = map(_describe_entry, itertools.chain.from_iterable(written))
    names = ("name", "path", "metadata")
    results = ({"type": "file", **{n: entry[n] for n in names if n in entry}} for entry in entries)
    return _respond_with_list(b"[", results, b"]")


def _respond_with_list(start: bytes, items: Iterable[object], end: bytes) -> Response:
    """Respond with JSON items between ``start`` and ``end``.

    They count against the memory budget until they are sent.
    """
    payer = _session().payer
    with contextlib.closing(
        Buffer(payer, _MAX_LIST_BYTES, "Ask for fewer files at once.")
    ) as buffer:
        buffer.append(start)
        for number, item in enumerate(items):
            buffer.append((b"," if number else b"") + msgspec.json.encode(item))
        buffer.append(end)
        body = buffer.take()
    response = Response(body, content_type="application/json")
    response.call_on_close(REQUEST_MEMORY.reserve(payer, len(body)).close)
    return response


def _read_files() -> Iterator[tuple[str, Iterable[bytes]]]:
    """Yield the path and the content of each uploaded file. Read each content before the next file."""
    files: Iterable[tuple[str, Iterable[bytes]]]
    body = _read_chunks(request.stream)
    if request.content_encoding == "gzip":
        body = _decompress(body)
    files = _split_form(body) if request.mimetype == "multipart/form-data" else [("", body)]
    path = ""
    for name, content in files:
        if not (path := request.args.get("path") or name):
            break
        yield path, content
    if not path:
        raise Invalid("Send a file with a path. In a form, its field has the name 'file'.")


def _split_form(body: Iterable[bytes]) -> Iterator[tuple[str, Iterable[bytes]]]:
    """Stream the files of a form. Flask's parser would first keep them all in memory or on disk."""
    boundary = request.mimetype_params.get("boundary", "").encode()
    decoder = multipart.MultipartDecoder(boundary, 2 * _CHUNK_BYTES, max_parts=_MAX_FORM_PARTS)
    chunks = iter(body)

    def next_event() -> multipart.Event:
        try:
            while isinstance(event := decoder.next_event(), multipart.NeedData):
                decoder.receive_data(next(chunks, None))
        except ValueError as error:
            raise BadRequest("The form is malformed or incomplete.") from error
        return event

    def read_part() -> Iterator[bytes]:
        while isinstance(event := next_event(), multipart.Data):
            yield event.data
            if not event.more_data:
                return

    while not isinstance(event := next_event(), multipart.Epilogue):
        if isinstance(event, multipart.File) and event.name == "file":
            yield event.filename, read_part()


def _read_chunks(stream: IO[bytes]) -> Iterable[bytes]:
    return iter(partial(stream.read, _CHUNK_BYTES), b"")


def _decompress(chunks: Iterable[bytes]) -> Generator[bytes]:
    """Yield gzip's content in small pieces, however well it is compressed. Raises HTTPException."""
    decompressor = zlib.decompressobj(zlib.MAX_WBITS | 16)
    with contextlib.suppress(zlib.error):  # reported below
        for chunk in itertools.chain(chunks, [b""]):
            data = decompressor.decompress(chunk, _CHUNK_BYTES)
            while data:
                yield data
                data = decompressor.decompress(decompressor.unconsumed_tail, _CHUNK_BYTES)
            if decompressor.unused_data:
                break
    if not decompressor.eof or decompressor.unused_data:
        raise BadRequest("The body must be exactly one complete gzip stream.")
