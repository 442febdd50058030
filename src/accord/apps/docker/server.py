"""HTTP on a Unix socket, with the hijacked connections and multiplexed streams of Docker's API."""

from __future__ import annotations

import contextlib
import fcntl
import io
import json
import re
import socket
import socketserver
import struct
import tempfile
import termios
from collections.abc import Callable, Iterable, Iterator, Mapping
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import IO, Any
from urllib.parse import parse_qsl, unquote

from accord.apps.docker.config import LISTEN_BACKLOG
from accord.apps.docker.errors import BadRequest, DaemonError, describe_own_failure
from accord.apps.docker.workspace import MAX_INPUT_BYTES
from accord.client.files.nesting import parse_nested
from accord.core.model.backoff import exponential_delay
from accord.ports.clock import Clock

API_VERSION = "1.44"
ENGINE_VERSION = "25.0.0"
"""The version of Docker that has introduced this API. Harnesses such as Inspect check it."""
_VERSION_PREFIX_PATTERN = re.compile(r"^/v[\d.]+")
_FRAME_HEADER = struct.Struct(">BxxxI")
_MAX_BODY_BYTES_IN_MEMORY = 1 << 20
_MIN_HEADER_POLL_SECONDS = 0.002
_MAX_HEADER_POLL_SECONDS = 0.25
"""A harness with a thousand threads may be slow to read, and quick polls would slow it further."""
_HEADER_GUESS_SECONDS = 0.1
_UNSERVED_TIMEOUT_SECONDS = 5.0
"""How long a silent client without a thread can keep all others waiting."""


class Server(socketserver.ThreadingUnixStreamServer):
    """Passes each request to ``dispatch``, which responds or raises DaemonError.

    ``on_failure`` receives each request that this machine has failed, as with a full disk, and the reason.
    """

    daemon_threads = True
    request_queue_size = LISTEN_BACKLOG

    def __init__(
        self,
        path: Path,
        dispatch: Callable[[Request], None],
        on_failure: Callable[[Request, str], None],
        clock: Clock,
    ) -> None:
        super().__init__(str(path), Request)
        self.dispatch = dispatch
        self.on_failure = on_failure
        self.clock = clock

    def process_request(self, request: Any, client_address: Any) -> None:
        """Serve a connection in a thread. Without one, still read its request, for the record."""
        try:
            super().process_request(request, client_address)
        except RuntimeError:
            _UnservedRequest(request, client_address, self)
            self.shutdown_request(request)


class Request(BaseHTTPRequestHandler):
    """A connection, and its current request. ``route`` is the path without the API's version."""

    protocol_version = "HTTP/1.1"
    server: Server
    rfile: io.BufferedReader
    route: str
    query: Mapping[str, str]
    body: IO[bytes]

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # the client has gone
            super().handle()

    def finish(self) -> None:
        # This wakes a thread that reads a process's input. Closing the file would wait for it.
        with contextlib.suppress(OSError):  # the client has closed it
            self.connection.shutdown(socket.SHUT_RDWR)
        super().finish()

    def log_message(self, *_: object) -> None:
        """Keep the harness's standard error free of an access log."""

    def _serve(self) -> None:
        path, _, query = self.path.partition("?")
        self.route = _VERSION_PREFIX_PATTERN.sub("", unquote(path))
        self.query = dict(parse_qsl(query))
        self._has_responded = False
        self._is_in_interim_response = False

        self.body = tempfile.SpooledTemporaryFile(_MAX_BODY_BYTES_IN_MEMORY)  # noqa: SIM115 - a record reads it
        try:
            self._read_body()
            self._dispatch()
        except DaemonError as error:
            self._respond_error(error)
        except ConnectionError:
            raise
        except Exception as error:  # noqa: BLE001 - a harness would take it for a result
            message = f"{describe_own_failure(error)} The request: {self.command} {self.route}"
            self.server.on_failure(self, message)
            self.close_connection = True  # a part of the body may be unread
            self._respond_error(DaemonError(message))
        finally:
            with contextlib.suppress(OSError):  # a failed write is recorded, and fails here again
                self.body.close()

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = _serve  # noqa: N815 - http.server's names

    def _dispatch(self) -> None:
        self.server.dispatch(self)

    def _respond_error(self, error: DaemonError) -> None:
        if self._has_responded:  # the missing last chunk tells the client
            self.close_connection = True
        else:
            self.respond({"message": str(error)}, error.status)

    def _read_body(self) -> None:
        if self.headers.get("Transfer-Encoding", "").lower() == "chunked":
            while size := int(self._read_line().partition(b";")[0], 16):
                self._copy_to_body(size)
                self._read_line()
            self._read_line()
        else:
            self._copy_to_body(int(self.headers.get("Content-Length", 0)))
        self.body.seek(0)

    def _read_line(self) -> bytes:
        if not (line := self.rfile.readline()):
            raise ConnectionAbortedError
        return line

    def _copy_to_body(self, size: int) -> None:
        while size > 0:
            if not (chunk := self.rfile.read(min(size, MAX_INPUT_BYTES))):
                raise ConnectionAbortedError
            size -= self.body.write(chunk)

    def read_json(self) -> dict[str, Any]:
        self.body.seek(0)
        try:
            return dict(parse_nested(json.loads, self.body.read() or "{}") or {})
        except (ValueError, TypeError) as error:
            raise BadRequest(f"The body is not a JSON object: {error}") from error

    def has_flag(self, name: str) -> bool:
        """Read a boolean parameter, as ``httputils.BoolValue`` in Docker does."""
        return self.query.get(name, "").lower() not in ("", "0", "no", "false", "none")

    def read_number(self, name: str, default: float) -> float:
        try:
            return float(self.query.get(name, default))
        except ValueError as error:
            raise BadRequest(f"The parameter {name} must be a number.") from error

    def is_connected(self) -> bool:
        """Return whether the client can still receive. It may have closed its own direction."""
        try:
            self.connection.send(b"")
        except OSError:
            return False
        return True

    @property
    def is_from_docker_py(self) -> bool:
        return self.headers.get("User-Agent", "").startswith("docker-sdk-python")

    @property
    def is_from_docker_command(self) -> bool:
        return self.headers.get("User-Agent", "").startswith("Docker-Client/")

    def extend_timeout(self) -> None:
        """Keep docker-py waiting, which by default gives up after 60 silent seconds.

        Python accepts only 100 interim responses. So each call adds a space to the status line of a single
        one, which may have 64 KiB. The ``docker`` command has no timeout.
        """
        if self.is_from_docker_py:
            with contextlib.suppress(ConnectionError):  # ``is_connected`` tells
                self.wfile.write(b" " if self._is_in_interim_response else b"HTTP/1.1 100 Continue")
                self._is_in_interim_response = True

    def send_head(self, status: HTTPStatus, headers: Mapping[str, str]) -> None:
        self._has_responded = True
        if self._is_in_interim_response:
            self.wfile.write(b"\r\n\r\n")
        self.send_response_only(status)
        for name, value in {"Api-Version": API_VERSION, "Ostype": "linux", **headers}.items():
            self.send_header(name, value)
        self.end_headers()

    def respond(self, value: object, status: HTTPStatus = HTTPStatus.OK) -> None:
        """Send a value as JSON."""
        body = json.dumps(value).encode() + b"\n"
        self.send_head(
            status, {"Content-Type": "application/json", "Content-Length": str(len(body))}
        )
        if self.command != "HEAD":
            self.wfile.write(body)

    def respond_empty(self, status: HTTPStatus = HTTPStatus.NO_CONTENT) -> None:
        self.send_head(status, {"Content-Length": "0"})

    def respond_chunks(
        self, chunks: Iterable[bytes], content_type: str, headers: Mapping[str, str] = {}
    ) -> None:
        """Send the headers at once, and then each chunk as it comes."""
        self.send_head(
            HTTPStatus.OK, {"Content-Type": content_type, "Transfer-Encoding": "chunked", **headers}
        )
        if self.command != "HEAD":
            for chunk in filter(None, chunks):
                self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))
            self.wfile.write(b"0\r\n\r\n")

    def hijack(self, *, is_terminal: bool) -> Stream:
        """Turn the connection into the standard streams of a process."""
        headers = {"Content-Type": get_stream_type(is_terminal=is_terminal)}
        if "Upgrade" in self.headers:
            self.send_head(
                HTTPStatus.SWITCHING_PROTOCOLS,
                {**headers, "Connection": "Upgrade", "Upgrade": "tcp"},
            )
        else:
            self.send_head(HTTPStatus.OK, headers)
        self.close_connection = True
        return Stream(self, is_terminal=is_terminal)


class _UnservedRequest(Request):
    """A connection for which no thread could start. Its first request fails."""

    timeout = _UNSERVED_TIMEOUT_SECONDS

    def _dispatch(self) -> None:
        raise RuntimeError("can't start new thread")


class Stream:
    """A hijacked connection."""

    def __init__(self, request: Request, *, is_terminal: bool) -> None:
        self._request = request
        self._is_terminal = is_terminal
        self._has_sent = False
        self.is_connected = request.is_connected

    def send(self, stream: int, data: bytes) -> bool:
        """Send output, and return False if the client has gone."""
        if not self._has_sent:
            self._has_sent = True
            self._wait_until_head_is_read()
        try:
            self._request.wfile.write(encode_frame(stream, data, is_terminal=self._is_terminal))
        except OSError:
            return False
        return True

    def _wait_until_head_is_read(self) -> None:
        """docker-py bypasses its buffer after the headers, and so loses output that arrives with them."""
        clock = self._request.server.clock
        attempt = 0
        try:
            while any(fcntl.ioctl(self._request.connection, termios.TIOCOUTQ, bytes(4))):
                attempt += 1
                delay = exponential_delay(
                    attempt, _MIN_HEADER_POLL_SECONDS, _MAX_HEADER_POLL_SECONDS
                )
                clock.sleep(delay)
        except OSError:  # only Linux tells how much is unread
            clock.sleep(_HEADER_GUESS_SECONDS)

    def receive(self) -> Iterator[bytes]:
        """Yield the client's input until it ends."""
        with contextlib.suppress(OSError, ValueError):  # the connection has been closed
            while chunk := self._request.rfile.read1(MAX_INPUT_BYTES):
                yield chunk


def encode_frame(stream: int, data: bytes, *, is_terminal: bool) -> bytes:
    return data if is_terminal else _FRAME_HEADER.pack(stream, len(data)) + data


def get_stream_type(*, is_terminal: bool) -> str:
    return f"application/vnd.docker.{'raw' if is_terminal else 'multiplexed'}-stream"
