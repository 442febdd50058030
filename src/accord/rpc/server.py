"""The judicator's Thrift service: a thread for each connection, and nobody can hold up another.

Who says nothing after connecting, or stalls within a frame, is dropped; frames, their elements, their
memory and the number of connections are bounded. A node that has spoken once may be silent for ever.
"""

from __future__ import annotations

import contextlib
import math
import resource
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple, Protocol

from accord import logs
from accord.core.errors import Unavailable
from accord.core.identity import Peer, peer_of
from accord.core.ids import ExecutorName, RegistrationId
from accord.ports.clock import Clock
from accord.ports.judicator import Judicator
from accord.ports.reports import Connections, Report
from accord.rpc import dispatch
from accord.rpc.binary import Frame, Malformed
from accord.rpc.frames import FRAME, BadFrameLength, Cut, Frames
from accord.rpc.observing import CallObserver
from accord.rpc.sockets import HangUps, address_of, listen, shut_down, tune

BACKLOG = 1024
"""Connections that the kernel keeps until they are accepted."""
CONNECTIONS = 8192
"""The most at once: 2,000 executors have four each. Fewer where open files are fewer."""
FIRST = 10.0
"""Seconds within which a new connection must begin its first frame, and one without a certificate each."""
STALL = 10.0
"""Seconds that a frame may take to come in whole, or to be taken by the client."""
STRANGERS = 4
"""Calls that a connection without a certificate may make. To join a node makes two, each on its own."""
GRACE = 5.0
"""Seconds that calls under way get when the server stops."""
SMALL = 64 << 10
"""Bytes up to which a frame asks for no part of the allowance."""
LARGE = FRAME + FRAME // 2
"""Bytes that larger frames may have together. What they unfold to is some five times as large."""
STACK = 256 << 10
"""Bytes of a connection thread's stack, most of them never touched; the default is 8 MiB."""
_SPARE = 256
"""Open files that are left to the rest of the process."""

_log = logs.get("rpc")
_stack = threading.Lock()


class ServedJudicator(Judicator, Connections, Protocol):
    """A judicator as the server calls it."""


class Security(NamedTuple):
    """The server's side of TLS: its certificate, and the service that each caller may use."""

    context: Callable[[], ssl.SSLContext]
    """For a new connection. It may ask for a certificate without insisting on one."""
    service_for: Callable[[Peer | None], Judicator]
    """The service as that node may use it; None is one without a certificate."""


class _Allowance:
    """Bytes that large frames share, first come, first served."""

    def __init__(self, total: int, patience: float, clock: Clock) -> None:
        self._left = total
        self._patience = patience
        self._clock = clock
        self._changed = threading.Condition()
        self._queue: deque[object] = deque()

    @contextlib.contextmanager
    def share(self, size: int) -> Iterator[None]:
        """Have ``size`` bytes. Raises TimeoutError where others hold on to theirs."""
        if size <= SMALL:
            yield
            return
        self._have(size)
        try:
            yield
        finally:
            with self._changed:
                self._left += size
                self._changed.notify_all()

    def _have(self, size: int) -> None:
        place = object()
        with self._changed:
            self._queue.append(place)
            try:
                while self._queue[0] is not place or self._left < size:
                    if not self._clock.wait(self._changed, self._patience):
                        raise TimeoutError("too many large frames at once")
                self._left -= size
            finally:
                self._queue.remove(place)
                self._changed.notify_all()


class _Connection:
    """One client. What it said of itself in reports is told to the service, and taken back."""

    def __init__(
        self, sock: socket.socket, peer: str, frames: Frames, service: Connections
    ) -> None:
        self.sock = sock
        self.peer = peer
        self.frames = frames
        self.ended = False
        self.secure = False
        self.node: Peer | None = None
        """The caller, if it has a certificate."""
        self.until = math.inf
        """The time at which that certificate expires, in seconds since the epoch."""
        self._service = service
        self._lock = threading.Lock()
        self._kinds: dict[str, tuple[ExecutorName, RegistrationId]] = {}

    def brought(self, report: Report) -> None:
        if self.secure and (self.node is None or self.node.name != report.executor):
            return  # it speaks for another, and will be refused
        kind = "poll" if report.poll else "push"
        whose = (report.executor, report.registration)
        with self._lock:
            before = self._kinds.get(kind)
            if self.ended or before == whose:
                return
            if before is not None:
                self._service.connection_closed(*before, kind)
            self._kinds[kind] = whose
            self._service.connection_opened(*whose, kind)

    def left(self) -> None:
        """It is gone; may be said twice."""
        with self._lock:
            self.ended = True
            kinds, self._kinds = self._kinds, {}
            for kind, whose in kinds.items():
                self._service.connection_closed(*whose, kind)

    def hang_up(self, how: int) -> None:
        shut_down(self.sock, how)


class RpcServer:
    """Serves a judicator.

    Args:
        service: called from many threads at once.
        address: ``host:port``, where port 0 takes a free one, or the path of a Unix socket.
        clock: for time-outs.
        connections: the most at once; further ones are closed at once, and the log says so.
        first: seconds within which a new connection must begin its first frame.
        stall: seconds that a frame may take to come in whole.
        store: the package of the service's store, whose time observed calls tell apart.
        security: makes it speak TLS, and each node do what it may; without it everybody who reaches the
            address may do everything, in plain text.
    """

    def __init__(
        self,
        service: ServedJudicator,
        address: str,
        clock: Clock,
        connections: int = CONNECTIONS,
        first: float = FIRST,
        stall: float = STALL,
        store: str = "",
        security: Security | None = None,
    ) -> None:
        self._service = service
        self._security = security
        self._watch = CallObserver(clock, store)
        self.address = address
        """Where it listens; once it has started, with the port that it took."""
        self._clock = clock
        self._most = connections
        self._first = first
        self._stall = stall
        self._large = _Allowance(LARGE, stall, clock)
        self._parsing = threading.Lock()
        self._hang_ups: HangUps | None = None
        self._listener: socket.socket | None = None
        self._accepting: threading.Thread | None = None
        self._changed = threading.Condition()
        self._connections: set[_Connection] = set()
        self._full = False
        self._closing = False

    def start(self) -> None:
        """Listen and serve. Raises Unavailable where the address cannot be had."""
        self._most = min(self._most, _open_files() - _SPARE)
        listener = self._listen()
        self.address = address_of(listener, self.address)
        self._hang_ups = HangUps()
        self._accepting = threading.Thread(
            target=self._accept, args=(listener, self._hang_ups), name="rpc-accept", daemon=True
        )
        self._accepting.start()
        self._listener = listener

    def stop(self, grace: float = GRACE) -> None:
        """Stop listening, and close connections when their calls are answered, or after ``grace`` seconds."""
        with self._changed:
            listener, self._listener, self._closing = self._listener, None, True
        if listener is None or self._accepting is None or self._hang_ups is None:
            return
        with contextlib.suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)
        listener.close()
        self._accepting.join()
        self._hang_ups.stop()
        self._drain(grace)

    def _drain(self, grace: float) -> None:
        until = self._clock.monotonic() + grace
        with self._changed:
            for connection in self._connections:
                connection.hang_up(socket.SHUT_RD)
            while self._connections and (left := until - self._clock.monotonic()) > 0:
                self._clock.wait(self._changed, left)
            for connection in self._connections:
                connection.hang_up(socket.SHUT_RDWR)
                connection.left()

    # -- accepting -----------------------------------------------------------------------

    def _listen(self) -> socket.socket:
        try:
            return listen(self.address, BACKLOG)
        except OSError as error:
            remedy = (
                "Choose another path with judicator.socket"
                if self.address.startswith("/")
                else "Stop what uses it, or set judicator.port"
            )
            raise Unavailable(
                f"Cannot listen on {self.address}: {error.strerror}. {remedy}.",
                address=self.address,
            ) from error

    def _accept(self, listener: socket.socket, hang_ups: HangUps) -> None:
        while not self._closing:
            try:
                sock, peer = listener.accept()
            except OSError as error:
                self._not_accepted(error)
            else:
                named = f"{peer[0]}:{peer[1]}" if peer else "this machine"
                self._begin(sock, named, hang_ups)

    def _not_accepted(self, error: OSError) -> None:
        """Wait until a connection ends, at most a second: open files or memory ran out."""
        with self._changed:
            if self._closing or isinstance(error, ConnectionAbortedError):
                return
            extra = {"action": "accept_failed", "why": str(error)}
            _log.error("A connection could not be accepted", extra=extra)
            self._clock.wait(self._changed, 1.0)

    def _begin(self, sock: socket.socket, peer: str, hang_ups: HangUps) -> None:
        if self._security is None:
            self._admit(sock, peer, hang_ups)
            return
        try:  # the handshake is the business of the connection's own thread
            secure = self._security.context().wrap_socket(sock, True, do_handshake_on_connect=False)
        except OSError as error:
            sock.close()
            extra = {"action": "dropped", "peer": peer, "why": str(error)}
            _log.warning("A connection was dropped", extra=extra)
            return
        self._admit(secure, peer, hang_ups)

    def _admit(self, sock: socket.socket, peer: str, hang_ups: HangUps) -> None:
        frames = Frames(sock, self._stall, self._clock.monotonic)
        connection = _Connection(sock, peer, frames, self._service)
        with self._changed:
            full = len(self._connections) >= self._most
            if not full:
                self._connections.add(connection)
            news, self._full = full and not self._full, full
        if full:
            sock.close()
            if news:
                extra = {"action": "full", "connections": self._most, "peer": peer}
                _log.warning("There are too many connections; new ones are closed", extra=extra)
            return
        try:
            tune(sock)
            hang_ups.watch(sock, connection.left)
            _start(threading.Thread(target=self._serve, args=(connection, hang_ups), daemon=True))
        except (OSError, RuntimeError) as error:  # RuntimeError: no more threads
            self._not_served(connection, str(error))
            self._end(connection, hang_ups)

    # -- a connection's thread -----------------------------------------------------------

    def _serve(self, connection: _Connection, hang_ups: HangUps) -> None:
        try:
            self._converse(connection)
        except (Malformed, BadFrameLength, TimeoutError) as error:
            self._not_served(connection, str(error))
        except (Cut, OSError) as error:  # the client is gone, which is its right
            extra = {"action": "ended", "peer": connection.peer, "why": str(error)}
            _log.debug("A connection ended", extra=extra)
        finally:
            self._end(connection, hang_ups)

    def _introduced(self, connection: _Connection) -> Judicator:
        """Return the service as whoever is there may use it."""
        if self._security is None:
            return self._service
        sock = connection.sock
        assert isinstance(sock, ssl.SSLSocket)  # noqa: S101  # see _begin
        sock.settimeout(self._first)
        try:
            sock.do_handshake()
        except ssl.SSLError as error:
            _let_read(sock)
            raise BadFrameLength(f"no TLS of this cluster: {error.reason or error}") from error
        certificate = sock.getpeercert()
        connection.secure, connection.node = True, peer_of(certificate)
        if certificate:
            connection.until = ssl.cert_time_to_seconds(str(certificate["notAfter"]))
        return self._security.service_for(connection.node)

    def _converse(self, connection: _Connection) -> None:
        service, frames = self._introduced(connection), connection.frames
        stranger = connection.secure and connection.node is None
        patience: float | None = self._first
        left = STRANGERS if stranger else math.inf
        while left and not self._closing and not connection.ended:
            size = frames.begin(patience)
            if stranger:
                left -= 1
            else:
                patience = None
            if connection.until <= self._clock.now():
                raise BadFrameLength("its certificate has expired")
            if stranger and size > SMALL:
                raise BadFrameLength(f"a frame of {size} bytes from a node without a certificate")
            with self._large.share(size):
                answer = self._answer(service, connection, frames.body(size))
            with self._large.share(len(answer)):
                frames.send(answer)

    def _answer(self, service: Judicator, connection: _Connection, frame: Frame) -> bytes:
        if len(frame) <= SMALL // 16:
            request = dispatch.parse(frame)
        else:
            with self._parsing:  # one at a time, so that what frames unfold to does not add up
                request = dispatch.parse(frame)
        if request.report is not None:
            connection.brought(request.report)
        return dispatch.answer(service, request, self._watch)

    def _not_served(self, connection: _Connection, why: str) -> None:
        extra = {"action": "dropped", "peer": connection.peer, "why": why}
        _log.warning("A connection was dropped", extra=extra)

    def _end(self, connection: _Connection, hang_ups: HangUps) -> None:
        connection.left()
        hang_ups.forget(connection.sock)
        connection.sock.close()
        with self._changed:
            self._connections.discard(connection)
            self._changed.notify_all()


def _let_read(sock: socket.socket) -> None:
    """Give the other side time to read why its certificate was refused, before the close."""
    with contextlib.suppress(OSError):
        sock.shutdown(socket.SHUT_WR)
        sock.settimeout(1.0)
        for _ in range(16):
            if not sock.recv(4096):
                return


def _start(thread: threading.Thread) -> None:
    """Start it with a small stack. The setting is the process's, so it is put back at once."""
    with _stack:
        before = threading.stack_size(STACK)
        try:
            thread.start()
        finally:
            threading.stack_size(before)


def _open_files() -> int:
    """Raise the soft limit of open files to the hard one; how many that is."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        with contextlib.suppress(ValueError, OSError):  # where the hard one is beyond the kernel's
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
            soft = hard
    return soft
