"""The judicator's Thrift service: a thread for each call that is at work, and nobody can hold up another.

Who says nothing after connecting, or stalls within a frame, is dropped; frames, their elements, their
memory and the number of connections are bounded. A node that has spoken once may be silent for ever.
A silent connection and a parked poll cost a socket, and no thread.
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
from functools import partial
from typing import NamedTuple

import msgspec

from accord import logs
from accord.core.cluster.node_identity import Peer, peer_of
from accord.core.model.errors import Unavailable
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.ports.calls import Channel
from accord.ports.clock import Clock
from accord.ports.judicator import Served
from accord.ports.reports import Connections, Parked, Parking, Report, ServedPoll
from accord.rpc import dispatch
from accord.rpc.binary import Malformed
from accord.rpc.dispatch import RpcRequest
from accord.rpc.frames import FRAME, NOT_NOW, BadFrameLength, Cut, Frames
from accord.rpc.methods import methods_by_name
from accord.rpc.sockets import address_of, gone, listen, shut_down, tune
from accord.rpc.tracing import CallObserver
from accord.rpc.workers import DUE, HANG_UP, WOKEN, Workers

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
_SPARE = 256
"""Open files that are left to the rest of the process."""

_log = logs.get("rpc")


class Security(NamedTuple):
    """The server's side of TLS: its certificate, and the channel that each caller may use."""

    context: Callable[[], ssl.SSLContext]
    """For a new connection. It may ask for a certificate without insisting on one."""
    channel_for: Callable[[Peer | None], Channel]
    """Returns the channel that authorizes that node's calls; None is one without a certificate."""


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
        self, sock: socket.socket, peer: str, frames: Frames, service: Connections, parking: Parking
    ) -> None:
        self.sock = sock
        self.peer = peer
        self.frames = frames
        self.parking = parking
        self.parked: RpcRequest | None = None
        self.permitted: Channel | None = None
        """The channel of its calls; None until it is known who it is."""
        self.calls = math.inf
        """So many it may still make."""
        self.busy = False
        """True while a thread attends to it."""
        self.news = False
        """True if that thread is to look again."""
        self.due = False
        """True if a tick is among the news."""
        self.readable = False
        self.muted: float | None = None
        """The monotonic time since which it is not read, until the next tick."""
        self.expected = math.inf
        """The monotonic time by which it must begin a frame."""
        self.ended = False
        self.node: Peer | None = None
        """The caller, if it has a certificate."""
        self.until = math.inf
        """The time at which that certificate expires, in seconds since the epoch."""
        self._service = service
        self._lock = threading.Lock()
        self._kinds: dict[str, tuple[ExecutorName, RegistrationId]] = {}

    def brought(self, report: Report) -> None:
        secure = isinstance(self.sock, ssl.SSLSocket)
        if secure and (self.node is None or self.node.name != report.executor):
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
        service: Served,
        address: str,
        clock: Clock,
        connections: int = CONNECTIONS,
        first: float = FIRST,
        stall: float = STALL,
        store: str = "",
        security: Security | None = None,
    ) -> None:
        self._service = service
        self._methods = methods_by_name(service.calls)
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
        self._listener: socket.socket | None = None
        self._accepting: threading.Thread | None = None
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._connections: dict[int, _Connection] = {}
        """By the numbers of their sockets."""
        self._full = False
        self._closing = False

    def start(self) -> None:
        """Listen and serve. Raises Unavailable where the address cannot be had."""
        self._most = min(self._most, _open_files() - _SPARE)
        listener = self._listen()
        self.address = address_of(listener, self.address)
        self._workers = Workers(self._attend, self._clock)
        self._accepting = threading.Thread(
            target=self._accept, args=(listener,), name="rpc-accept", daemon=True
        )
        self._accepting.start()
        self._listener = listener

    def stop(self, grace: float = GRACE) -> None:
        """Stop listening, and close connections when their calls are answered, or after ``grace`` seconds."""
        with self._changed:
            listener, self._listener, self._closing = self._listener, None, True
        if listener is None or self._accepting is None:
            return
        with contextlib.suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)
        self._accepting.join()
        listener.close()
        self._drain(grace)
        self._workers.stop()

    def _drain(self, grace: float) -> None:
        until = self._clock.monotonic() + grace
        with self._changed:
            for connection in self._connections.values():
                shut_down(connection.sock, socket.SHUT_RD)
            while self._connections and (left := until - self._clock.monotonic()) > 0:
                self._clock.wait(self._changed, left)
            rest = list(self._connections)
            for connection in self._connections.values():
                shut_down(connection.sock, socket.SHUT_RDWR)
                connection.left()
        for number in rest:
            self._attend(number, WOKEN)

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

    def _accept(self, listener: socket.socket) -> None:
        while not self._closing:
            try:
                sock, peer = listener.accept()
            except OSError as error:
                self._not_accepted(error)
            else:
                self._begin(sock, f"{peer[0]}:{peer[1]}" if peer else "this machine")

    def _not_accepted(self, error: OSError) -> None:
        """Wait until a connection ends, at most a second: open files or memory ran out."""
        with self._changed:
            if self._closing or isinstance(error, ConnectionAbortedError):
                return
            extra = {"action": "accept_failed", "why": str(error)}
            _log.error("A connection could not be accepted", extra=extra)
            self._clock.wait(self._changed, 1.0)

    def _begin(self, sock: socket.socket, peer: str) -> None:
        full = len(self._connections) >= self._most
        if full and not self._full:
            extra = {"action": "full", "connections": self._most, "peer": peer}
            _log.warning("There are too many connections; new ones are closed", extra=extra)
        self._full = full
        if full:
            sock.close()
            return
        try:
            tune(sock)
            if self._security is not None:  # the handshake is the business of the workers
                context = self._security.context()
                sock = context.wrap_socket(sock, True, do_handshake_on_connect=False)
            sock.setblocking(False)
            frames, number = Frames(sock, self._stall, self._clock.monotonic), sock.fileno()
            parking = Parking(partial(self._workers.wake, number))
            connection = _Connection(sock, peer, frames, self._service.connections, parking)
            with self._lock:  # so that its first news finds it
                self._workers.watch(sock)
                self._connections[number] = connection
                self._expect(connection)
        except OSError as error:
            sock.close()
            _dropped(peer, error)

    # -- the workers ---------------------------------------------------------------------

    def _attend(self, number: int, events: int) -> None:
        """Do what there is to do on a connection, or leave word for the thread that is at it."""
        with self._lock:
            connection = self._connections.get(number)
            if connection is None:
                return
            # The number may be another connection's by now: only what is gone is told of.
            hung_up = events & HANG_UP and not self._closing and gone(connection.sock)
            if events == DUE:
                connection.due = True
            elif events != WOKEN:
                connection.readable = True
            taken, connection.busy = connection.busy, True
            connection.news = taken
        if hung_up:
            connection.left()
            if taken:  # that thread may have gone since
                self._attend(number, WOKEN)
        if not taken:
            self._serve(connection)

    def _serve(self, connection: _Connection) -> None:
        goes_on = False
        try:
            while self._converse(connection):
                with self._lock:
                    connection.busy, connection.news = connection.news, False
                    if not connection.busy:
                        goes_on = True
                        return
        except (Malformed, BadFrameLength, TimeoutError) as error:
            _dropped(connection.peer, error)
        except (Cut, OSError) as error:  # the client is gone, which is its right
            extra = {"action": "ended", "peer": connection.peer, "why": str(error)}
            _log.debug("A connection ended", extra=extra)
        finally:
            if not goes_on:
                self._end(connection)

    def _converse(self, connection: _Connection) -> bool:
        """Answer until there is nothing to do for now. Return False if the connection is to end."""
        due, muted, connection.due = connection.due, connection.muted, False
        if connection.parked and not connection.ended:
            answer = self._answer(connection, connection.parked)
            if answer and due:  # its executor is idle, and the next poll can wait for the next tick
                connection.muted = self._clock.monotonic()
                self._workers.mute(connection.sock, muted=True)
                self._workers.later(connection.sock.fileno(), 0.0)
            self._send(connection, answer)
        if muted is not None:
            connection.readable, connection.muted = True, None
            connection.parking.unread = self._clock.monotonic() - muted
        self._read_all(connection)
        if muted is not None:
            connection.parking.unread = 0.0
            self._workers.mute(connection.sock, muted=False)
        if connection.expected <= self._clock.monotonic():
            raise TimeoutError("it has said nothing")
        wanted = connection.parked is not None or (connection.calls > 0 and not self._closing)
        return wanted and not connection.ended

    def _read_all(self, connection: _Connection) -> None:
        while connection.readable and connection.calls and not (connection.parked or self._closing):
            connection.readable = False
            try:
                connection.permitted = connection.permitted or self._introduced(connection)
                size = connection.frames.begin(0.0)
            except NOT_NOW:
                break
            self._call(connection, size)
            if not connection.frames.drained:
                connection.readable = True

    def _introduced(self, connection: _Connection) -> Channel:
        """Return the channel for the caller on this connection. Raises NOT_NOW during the handshake."""
        if self._security is None:
            return self._service.channel
        sock = connection.sock
        assert isinstance(sock, ssl.SSLSocket)  # noqa: S101  # see _begin
        try:
            sock.do_handshake()
        except ssl.SSLWantReadError:
            raise
        except ssl.SSLError as error:
            _let_read(sock)
            raise BadFrameLength(f"no TLS of this cluster: {error.reason or error}") from error
        certificate = sock.getpeercert()
        connection.node = peer_of(certificate)
        if certificate:
            connection.until = ssl.cert_time_to_seconds(str(certificate["notAfter"]))
        if connection.node is None:
            connection.calls = STRANGERS
        return self._security.channel_for(connection.node)

    def _call(self, connection: _Connection, size: int) -> None:
        """Read the frame that has begun, and answer or park it."""
        stranger = connection.calls < math.inf
        connection.calls -= 1
        connection.expected = math.inf
        if connection.until <= self._clock.now():
            raise BadFrameLength("its certificate has expired")
        if stranger and size > SMALL:
            raise BadFrameLength(f"a frame of {size} bytes from a node without a certificate")
        if size <= SMALL:
            answer = self._answer(connection, self._read(connection, size))
        else:
            with self._large.share(size):
                answer = self._answer(connection, self._read(connection, size))
        self._send(connection, answer)
        if stranger:
            self._expect(connection)

    def _expect(self, connection: _Connection) -> None:
        connection.expected = self._clock.monotonic() + self._first
        self._workers.later(connection.sock.fileno(), self._first)

    def _read(self, connection: _Connection, size: int) -> RpcRequest:
        frame = connection.frames.body(size)
        if size <= SMALL // 16:
            request = dispatch.parse(frame, self._methods)
        else:
            with self._parsing:  # one at a time, so that what frames unfold to does not add up
                request = dispatch.parse(frame, self._methods)
        if report := request.report:
            connection.brought(report)
            if report.wait and size <= SMALL:  # a large one keeps its share while it waits
                fields = msgspec.structs.asdict(report)
                request.arguments[0] = ServedPoll(**fields, parking=connection.parking)
        return request

    def _answer(self, connection: _Connection, request: RpcRequest) -> bytes:
        """Return the answer; nothing if the call is parked."""
        assert connection.permitted is not None  # noqa: S101  # see _read_all
        try:
            answer = dispatch.answer(connection.permitted, request, self._watch)
        except Parked as parked:
            self._workers.later(connection.sock.fileno(), parked.seconds)
            connection.parked = request
            return b""
        connection.parked = None
        connection.parking.clear()  # it may have been refused on its way to the judicator
        return answer

    def _send(self, connection: _Connection, answer: bytes) -> None:
        if len(answer) > SMALL:
            with self._large.share(len(answer)):
                connection.frames.send(answer)
        elif answer:
            connection.frames.send(answer)

    def _end(self, connection: _Connection) -> None:
        connection.left()
        connection.parking.clear()
        with self._changed:
            del self._connections[connection.sock.fileno()]
            connection.sock.close()
            self._changed.notify_all()


def _dropped(peer: str, why: Exception) -> None:
    extra = {"action": "dropped", "peer": peer, "why": str(why)}
    _log.warning("A connection was dropped", extra=extra)


def _let_read(sock: socket.socket) -> None:
    """Give the other side time to read why its certificate was refused, before the close."""
    with contextlib.suppress(OSError):
        sock.shutdown(socket.SHUT_WR)
        sock.settimeout(1.0)
        for _ in range(16):
            if not sock.recv(4096):
                return


def _open_files() -> int:
    """Raise the soft limit of open files to the hard one; how many that is."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        with contextlib.suppress(ValueError, OSError):  # where the hard one is beyond the kernel's
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
            soft = hard
    return soft
