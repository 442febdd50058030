"""The process at the gateway's address, where that has HTTPS or doors: it passes on what clients say to the
gateway beside it.

It speaks TLS, which uWSGI as it comes from PyPI does not. Programs on this machine may use plain HTTP at the
same port, so that no command needs to know the certificate. Others who do are sent to the address with
``https``.

It also outlives the gateway, so it keeps the requests of clients that take any failure for a wrong program
(``retried_paths``): it asks again until there is a result.
"""

from __future__ import annotations

import hashlib
import itertools
import os
import re
import resource
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress

import gevent
from gevent import socket, ssl
from gevent.lock import BoundedSemaphore
from gevent.pool import Pool
from gevent.server import StreamServer

from accord import logs
from accord.clock import SystemClock
from accord.config import Settings, is_loopback
from accord.tls.credentials import MARK, SOCKET, website_files

_PATIENCE = 15.0
"""Seconds for a client to begin, to agree on a key, and to say what it wants; also for a gateway to start."""
_FAREWELL = 1.0
"""Seconds for a client to say that it has read all."""
_PIECE = 64 << 10
_PLACE = 256 << 10
"""Bytes as which a connection counts, beside its request or answer."""
_SLOW_ROOM = 512 << 20
"""Bytes of all connections for whose clients we wait."""
_RELOAD = 60.0
"""Seconds between two looks whether there is a new certificate."""
_PAUSE = 0.2
"""Seconds between two attempts to reach a gateway, or to ask it again."""
_LONGEST_PAUSE = 2.0
_HANDSHAKE = b"\x16"
_HOST = re.compile(rb"\r\nHost: *([\w.:\[\]-]+)", re.IGNORECASE)
_LENGTH = re.compile(rb"\r\nContent-Length: *(\d{1,18})\b", re.IGNORECASE)
_LARGEST = 4 << 20
"""Bytes of a request that is kept, as the gateway takes them in a document."""

_ROOM = 1 << 30
"""Bytes of all requests that are kept. Others go on unread to the gateway, which looks at the token first."""
_FETCHED = 60.0
"""Seconds for a client to take its answer."""

# Clients that reward programs give up 10 seconds after both time-outs. They ask again after 504 alone, and
# three times in all.
_TIMES = re.compile(rb'"(compile|run)_timeout" *: *(\d+(?:\.\d+)?)')
_USUAL_TIME = 10.0
_MARGIN = 2.0
_ATTEMPTS = 3
_LAST = 3600.0
"""Seconds for which the last attempt is kept."""
_BEAT = 4.0
"""Seconds between two signs of life to whoever makes the last attempt."""
_ALIVE = b"HTTP/1.1 100 Continue\r\n\r\n"
_WHY = b'{"detail": "The program is not done yet. Ask again to get its result."}'
_LATE = (
    b"HTTP/1.1 504 Gateway Timeout\r\nContent-Type: application/json\r\nConnection: close\r\n"
    b"Content-Length: %d\r\n\r\n%s" % (len(_WHY), _WHY)
)
_AGAIN = frozenset({429, 500, 502, 503, 504, 507})
"""The answers that speak of the platform, and never of the program."""
_REMEMBERED = 100_000
_ENTRANCES, _ENTRANCE = 10, 0.05
"""So many requests go on to a process of the gateway in so many seconds: about as many as it can answer."""

_log = logs.get("gateway")
_clock = SystemClock()
_numbers = itertools.count()


def patience(body: bytes | bytearray) -> float:
    """Return for how many seconds the sender of a request to run a program waits, less a margin.

    >>> patience(b'{"code": "1", "compile_timeout": 5, "run_timeout": 2.5}'), patience(b"{}")
    (15.5, 28.0)
    """
    times = {name: float(seconds) for name, seconds in _TIMES.findall(body)}
    given = (times.get(name, _USUAL_TIME) for name in (b"compile", b"run"))
    return min(sum(given), _LAST) + 10.0 - _MARGIN


class SlowClients:
    """The connections for whose clients we wait. If they take more than ``room`` bytes, the address that has
    the most loses its oldest. So nobody keeps others out by saying nothing, or by reading nothing.
    """

    def __init__(self, room: int) -> None:
        self._free = room
        self._taken: Counter[str] = Counter()
        self._waiting: dict[str, dict[gevent.Greenlet, int]] = {}

    @contextmanager
    def waiting(self, host: str, seconds: float | None, size: int = 0) -> Iterator[None]:
        """Wait for a client while ``size`` bytes are kept for it. Raises TimeoutError after ``seconds``."""
        own = gevent.getcurrent()
        self._waiting.setdefault(host, {})[own] = size = size + _PLACE
        self._taken[host] += size
        self._free -= size
        while self._free < 0:
            [(worst, _)] = self._taken.most_common(1)
            oldest = next(iter(self._waiting[worst]))
            self._leave(worst, oldest)
            oldest.kill(block=False)
        try:
            with gevent.Timeout(seconds, TimeoutError):
                yield
        finally:
            self._leave(host, own)

    def _leave(self, host: str, one: gevent.Greenlet) -> None:
        if size := self._waiting.get(host, {}).pop(one, 0):
            self._free += size
            self._taken[host] -= size
            if not self._taken[host]:
                del self._taken[host], self._waiting[host]


class Front:
    """Answers at the gateway's address. See the module's docstring."""

    def __init__(self, settings: Settings, retried_paths: Sequence[bytes]) -> None:
        self._settings = settings.gateway
        self._retried = tuple(b"POST %s " % path for path in retried_paths)
        self._files = website_files(settings) if settings.gateway.secure else ()
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.minimum_version = ssl.TLSVersion.TLSv1_2
        self._loaded: list[int] = []
        self._places = BoundedSemaphore(max(1, settings.gateway.held))
        self._entrances = BoundedSemaphore(_ENTRANCES * settings.gateway.processes)
        self._most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        self._slow = SlowClients(min(_SLOW_ROOM, self._most_files // 4 * _PLACE))
        self._taken = 0
        """Bytes of the requests that are kept now."""
        self._put_off: Counter[bytes] = Counter()
        """How often each request was answered with 504, by its digest."""

    def serve(self, hosts: Sequence[str]) -> None:
        """Answer for ever. Raises OSError where the certificate cannot be used."""
        self._load()
        resource.setrlimit(resource.RLIMIT_NOFILE, (self._most_files,) * 2)
        places = Pool(self._most_files // 2)  # each has a second connection, to the gateway
        for host in hosts:
            there = host, self._settings.port
            StreamServer(there, self._answer, spawn=places, backlog=1024).start()
        while True:
            gevent.sleep(_RELOAD)
            try:
                self._load()
            except OSError as error:  # the old one stays
                _log.error(
                    "The new certificate of the website cannot be used",
                    extra={"action": "certificate_failed", "error": str(error)},
                )

    def _load(self) -> None:
        found = [path.stat().st_mtime_ns for path in self._files]
        if found != self._loaded:
            self._context.load_cert_chain(*self._files)
            self._loaded = found

    def _answer(self, client: socket.socket, peer: tuple[str, int]) -> None:
        host = peer[0]
        # the client has gone, or does not speak TLS
        with suppress(OSError), ExitStack() as opened:
            with self._slow.waiting(host, _PATIENCE):
                if (agreed := self._agreed(client, host)) is None:
                    return
                begun = _head(opened.enter_context(agreed))
            if self._settings.doors and begun.startswith(self._retried):
                begun = self._kept(agreed, host, begun)
            if begun:
                self._connect(agreed, host, begun)
            if isinstance(agreed, ssl.SSLSocket):
                with self._slow.waiting(host, _FAREWELL):
                    agreed.unwrap()

    def _connect(self, client: socket.socket, host: str, begun: bytes) -> None:
        """Pass on what client and gateway say to each other, until the gateway has said all."""
        with socket.socket(socket.AF_UNIX) as inner:
            inner.bind(MARK + f"{host}/{os.getpid()}/{next(_numbers)}".encode())
            with self._slow.waiting(host, _PATIENCE):
                _reach(inner)
            inner.sendall(begun)
            asking = gevent.spawn(_copy, client, inner)
            try:
                while piece := inner.recv(_PIECE):
                    with self._slow.waiting(host, None):  # a reader may pause, as a pager does
                        client.sendall(piece)
            finally:
                asking.kill()

    def _agreed(self, client: socket.socket, host: str) -> socket.socket | None:
        """Return the connection as it is to be read; None where the client was sent elsewhere."""
        if not self._settings.secure:
            return client
        if client.recv(1, socket.MSG_PEEK) == _HANDSHAKE:
            return self._context.wrap_socket(client, server_side=True)
        if is_loopback(host) or host == client.getsockname()[0]:
            return client
        client.sendall(_elsewhere(client.recv(_PIECE)))
        return None

    def _kept(self, client: socket.socket, host: str, begun: bytes) -> bytes:
        """Answer a request as soon as there is a result. Return what was read of one that cannot be kept."""
        head = begun.partition(b"\r\n\r\n")[0]
        length = _LENGTH.search(head)
        if length is None or int(length[1]) > _LARGEST:
            return begun
        size = len(head) + 4 + int(length[1])
        request = bytearray(begun)  # to which a byte is added without copying the others
        self._taken += _PIECE + len(request)  # only what has come counts: a promise costs nothing
        try:
            with self._slow.waiting(host, _PATIENCE):
                while len(request) < size and self._taken <= _ROOM:
                    if not (piece := client.recv(_PIECE)):
                        return b""
                    request += piece
                    self._taken += len(piece)
            if self._taken > _ROOM:
                return bytes(request)
            answer = self.result(request, patience(request), client.sendall)
            with self._slow.waiting(host, _FETCHED, len(answer)):
                client.sendall(answer)
        finally:
            self._taken -= _PIECE + len(request)
        return b""

    def result(
        self, request: bytes | bytearray, patient: float, tell: Callable[[bytes], object]
    ) -> bytes:
        """Return the gateway's answer, or 504 shortly before the client gives up. It does not ask again after
        its last attempt, so that one is told that somebody is there for as long as it takes.
        """
        name = hashlib.sha256(request).digest()
        last = self._put_off[name] >= _ATTEMPTS - 1
        until = _clock.monotonic() + (_LAST if last else patient)
        asking = gevent.spawn(self._ask, request)
        try:
            while (left := until - _clock.monotonic()) > 0:
                asking.join(min(left, _BEAT) if last else left)
                if asking.ready():
                    self._put_off.pop(name, None)
                    return bytes(asking.get())
                if last:
                    tell(_ALIVE)
        finally:
            asking.kill()
        if len(self._put_off) >= _REMEMBERED:
            self._put_off.clear()
        self._put_off[name] += 1
        return _LATE

    def _ask(self, request: bytes) -> bytes:
        """Ask the gateway until it has a result."""
        with self._places:
            self._enter()
            pause = _PAUSE
            while not (answer := _answer_of(request)):
                gevent.sleep(pause)
                # longer each time, since it may be the request that it cannot answer
                pause = min(1.2 * pause, _LONGEST_PAUSE)
        return answer

    def _enter(self) -> None:
        """Wait until the gateway can take one more. Else a burst would go before the pages of others."""
        self._entrances.acquire()
        gevent.spawn_later(_ENTRANCE, self._entrances.release)


def _answer_of(request: bytes) -> bytes:
    """Return the gateway's answer; b"" where it is not whole, or speaks of the platform alone."""
    found = bytearray()
    with suppress(OSError), socket.socket(socket.AF_UNIX) as inner:
        inner.connect(SOCKET)
        inner.sendall(request)
        while piece := inner.recv(_PIECE):
            found += piece
    answer = bytes(found)
    head, _, body = answer.partition(b"\r\n\r\n")
    length = _LENGTH.search(head)
    if length is None or len(body) < int(length[1]) or int(head.split(maxsplit=2)[1]) in _AGAIN:
        return b""
    return answer


def _head(client: socket.socket) -> bytes:
    """Return what a client says, at least to the end of the headers; b"" where it has gone."""
    found = b""
    while b"\r\n\r\n" not in found and len(found) < _PIECE:
        if not (piece := client.recv(_PIECE)):
            return b""
        found += piece
    return found


def _elsewhere(request: bytes) -> bytes:
    r"""Return the answer that sends whoever asked in plain text to the same page with ``https``.

    >>> _elsewhere(b"GET /problems HTTP/1.1\r\nHost: lab:7000\r\n\r\n").split(b"\r\n")[1]
    b'Location: https://lab:7000/problems'
    """
    host = _HOST.search(request)
    words = request.split(maxsplit=2)
    if host is None or len(words) < 3 or not words[1].startswith(b"/"):
        return b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    return (
        b"HTTP/1.1 308 Permanent Redirect\r\nLocation: https://%s%s\r\n"
        b"Content-Length: 0\r\nConnection: close\r\n\r\n" % (host[1], words[1])
    )


def _reach(inner: socket.socket) -> None:
    """Connect to the gateway, which may just be started again."""
    while inner.connect_ex(SOCKET):
        gevent.sleep(_PAUSE)


def _copy(client: socket.socket, inner: socket.socket) -> None:
    with suppress(OSError):  # one of them has gone, which ends the other
        while piece := client.recv(_PIECE):
            inner.sendall(piece)
    with suppress(OSError):
        inner.shutdown(socket.SHUT_WR)
