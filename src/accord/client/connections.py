"""Connections to a gateway. ``http.client`` writes the requests and reads the answers.

It gets no socket of its own, so that the same code works on those of an event loop (``async_client``).
"""

from __future__ import annotations

import base64
import functools
import io
import os
import socket
import ssl
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse, IncompleteRead
from typing import Any, NamedTuple
from urllib.parse import quote, unquote, urlsplit

from accord.client.errors import AccordClientError, Unreachable

_PIECE = 64 * 1024
_PORTS = {"http": 80, "https": 443}

Body = bytes | Iterable[bytes] | None


class Address(NamedTuple):
    """The parts of a gateway's URL."""

    host: str
    port: int
    tls: ssl.SSLContext | None
    prefix: str
    """The path below which a proxy has the gateway."""
    headers: Mapping[str, str]


def _address(url: str) -> Address:
    try:
        parts = urlsplit(url)
        host, port = (parts.hostname or "").encode("idna").decode(), parts.port
    except ValueError as error:
        raise AccordClientError(f"{url} is not a valid address: {error}.") from error
    if not parts.netloc.rpartition("@")[2].isascii():  # Python's old rules may find another host
        raise AccordClientError(f"{url} is not a valid address. Write its host in ASCII (xn--).")
    if parts.scheme not in _PORTS or not host:
        raise AccordClientError(f"{url} is not an address that begins with http://.")
    usual, name = _PORTS[parts.scheme], f"[{host}]" if ":" in host else host
    headers = {"Host": name if port in (None, usual) else f"{name}:{port}", "User-Agent": "accord"}
    if parts.username or parts.password:
        pair = unquote(f"{parts.username}:{parts.password or ''}")
        headers["Authorization"] = f"Basic {base64.b64encode(pair.encode()).decode()}"
    tls = _trusted() if parts.scheme == "https" else None
    return Address(host, usual if port is None else port, tls, quote(parts.path, "/%"), headers)


def _trusted() -> ssl.SSLContext:
    """Return the certificates to trust: those of ``SSL_CERT_FILE``, else those that are widely known."""
    import certifi

    return ssl.create_default_context(cafile=os.environ.get("SSL_CERT_FILE") or certifi.where())


class Connections:
    """The connections to one gateway, for several threads. Those that a proxy leaves open are used again."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._idle: deque[Any] = deque()

    @functools.cached_property
    def _address(self) -> Address:
        return _address(self._url)

    def _connect(self, timeout: float) -> Any:
        """Return a new socket. Raises OSError."""
        host, port, tls, *_ = self._address
        found = socket.create_connection((host, port), timeout)
        found.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return tls.wrap_socket(found, server_hostname=host) if tls else found

    def _take(self, timeout: float) -> Any:
        with suppress(IndexError):  # none is left
            while not _is_quiet(found := self._idle.pop()):
                found.close()
            found.settimeout(timeout)
            return found
        return self._connect(timeout)

    def close(self) -> None:
        """Close those that are not in use."""
        with suppress(IndexError):  # none is left
            while True:
                self._idle.pop().close()

    @contextmanager
    def exchange(
        self, method: str, target: str, headers: Mapping[str, str], body: Body, timeout: float
    ) -> Iterator[HTTPResponse]:
        """Send a request, and return the answer with its body unread. Raises Unreachable, also for what goes
        wrong while that is read, and what ``body`` raises.
        """
        there, keep = self._address, False
        with _as_ours(self._url):
            connection = self._take(timeout)
        try:
            writer = _Writer(connection, self._url)
            whole = writer.write(method, there.prefix + target, {**headers, **there.headers}, body)
            with _as_ours(self._url), HTTPResponse(connection, method=method) as answer:
                answer.begin()
                yield answer
                keep = whole and answer.isclosed() and not answer.will_close
        finally:
            if keep:
                self._idle.append(connection)
            else:
                connection.close()

    @staticmethod
    def lines_of(answer: HTTPResponse) -> Iterator[str]:
        """Yield the lines of a body as they come. Only a newline ends one."""
        rest = b""
        while piece := answer.read1(_PIECE):
            *whole, rest = (rest + piece).split(b"\n")
            for line in whole:
                yield line.removesuffix(b"\r").decode("utf-8", "replace")
        if rest or answer.length:
            raise IncompleteRead(rest, answer.length)


def _is_quiet(connection: Any) -> bool:
    """Return whether the other side has neither closed an idle connection nor said anything."""
    connection.settimeout(0)
    try:
        connection.recv(1)
    except OSError as error:
        return isinstance(error, BlockingIOError | TimeoutError | ssl.SSLWantReadError)
    return False


class _CutOffError(Exception):
    """The other side reads no more."""


class _Writer(HTTPConnection):
    """Writes one request. A short one goes in one packet, so that the gateway wakes up once."""

    def __init__(self, connection: Any, url: str) -> None:
        super().__init__("", 0)
        self._connection = connection
        self._url = url
        self._unsent = io.BytesIO()

    def write(self, method: str, target: str, headers: Mapping[str, str], body: Body) -> bool:
        """Return whether all was sent. If not, the answer may say why."""
        if not all(value.isascii() and value.isprintable() for value in headers.values()):
            raise AccordClientError("A token or key can have only printable ASCII characters.")
        try:
            self.request(method, target, body, headers)
            self._flush()
        except _CutOffError:
            return False
        return True

    def send(self, data: Any) -> None:
        self._unsent.write(data)
        if self._unsent.tell() >= _PIECE:
            self._flush()

    def _flush(self) -> None:
        data, self._unsent = self._unsent.getbuffer(), io.BytesIO()
        try:
            for begin in range(0, len(data), _PIECE):  # the time-out is for each piece
                self._connection.sendall(data[begin : begin + _PIECE])
        except TimeoutError as error:
            raise Unreachable(f"No answer from {self._url}: timed out.") from error
        except OSError as error:
            raise _CutOffError from error


@contextmanager
def _as_ours(url: str) -> Iterator[None]:
    try:
        yield
    except (OSError, HTTPException) as error:
        reason = str(error) or type(error).__name__
        raise Unreachable(f"No answer from {url}: {reason}.") from error
