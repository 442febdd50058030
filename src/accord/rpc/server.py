"""The Thrift server of the judicator. Each active connection has a thread, so no client can block another.

A client that stays silent after connecting, or stalls within a frame, is dropped. Frame size, element
count, frame memory and the number of connections are limited. A node that has made one call may stay idle
indefinitely. A call that returns a Future needs no thread while it waits, and the connection's next call is
read meanwhile.
"""

from __future__ import annotations

import contextlib
import math
import resource
import socket
import ssl
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from functools import partial

import msgspec

from accord.core.cluster.node_identity import EXECUTOR, Peer, peer_from_certificate
from accord.core.model.errors import Unavailable
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.ports.calls import Channel
from accord.ports.clock import Clock
from accord.ports.judicator import JudicatorEndpoint
from accord.ports.reports import ConnectionListener, Report
from accord.rpc import dispatch
from accord.rpc.binary import MalformedMessage
from accord.rpc.dispatch import RpcRequest
from accord.rpc.frames import (
    MAX_FRAME_BYTES,
    WOULD_BLOCK_ERRORS,
    BadFrameLength,
    ConnectionClosed,
    FramedSocket,
)
from accord.rpc.methods import methods_by_name
from accord.rpc.sockets import bound_address, has_hung_up, listen, set_tcp_options, shut_down
from accord.rpc.tracing import CallObserver
from accord.rpc.workers import HANG_UP, WOKEN, WorkerPool
from accord.system import logs

LISTEN_BACKLOG = 1024
MAX_CONNECTIONS = 8192
"""The maximum number of open connections: enough for 2,000 executors with four each. It is reduced
if the open file limit is lower.
"""
UNAUTHENTICATED_IDLE_TIMEOUT_SECONDS = 10.0
"""A new connection must start its first frame within this time. Without a certificate, this applies
to every frame.
"""
FRAME_TIMEOUT_SECONDS = 10.0
"""The timeout for receiving or sending one frame."""
MAX_DROP_WARNINGS_PER_MINUTE = 20
MAX_ANONYMOUS_CALLS = 4
"""The most calls per connection without a certificate. A joining node makes two calls, on separate
connections.
"""
MAX_OPEN_CALLS = 16_384
MAX_OPEN_CALLS_OF_EXECUTOR = 4
"""The most calls of one connection that may wait. Beyond that, its next call is not read."""
SHUTDOWN_GRACE_SECONDS = 5.0
SMALL_FRAME_BYTES = 64 << 10
"""Frames up to this size do not count against the budget for large frames."""
LARGE_FRAME_BUDGET_BYTES = MAX_FRAME_BYTES + MAX_FRAME_BYTES // 2
"""The total for all large frames in flight. Decoded, they take about five times as much."""
_MAX_CONCURRENT_PARSE_BYTES = 4 << 10
"""Larger frames are parsed one at a time, to limit peak memory while decoding."""
_RESERVED_FDS = 256
"""The number of file descriptors that are left for the rest of the process."""

_log = logs.get_logger("rpc")


class ServerTls(msgspec.Struct, frozen=True):
    """The server's side of TLS: its certificate, and the channel that each caller may use."""

    context: Callable[[], ssl.SSLContext]
    """A function that returns the context for a new connection. It may request a client certificate
    without requiring one.
    """
    channel_for: Callable[[Peer | None], Channel]
    """A function that returns the channel that authorizes a node's calls. None stands for a client
    without a certificate.
    """


class _ClientRejected(Exception):
    """The client failed authentication, or sent a request that requires it."""


class _ByteBudget:
    """A FIFO semaphore over the bytes of large frames."""

    def __init__(self, total: int, timeout: float, clock: Clock) -> None:
        self._available = total
        self._timeout = timeout
        self._clock = clock
        self._changed = threading.Condition()
        self._queue: deque[object] = deque()

    @contextlib.contextmanager
    def reserve(self, size: int) -> Iterator[None]:
        """Hold ``size`` bytes. Raises TimeoutError if other holders do not release theirs."""
        self._acquire(size)
        try:
            yield
        finally:
            with self._changed:
                self._available += size
                self._changed.notify_all()

    def _acquire(self, size: int) -> None:
        ticket = object()
        with self._changed:
            self._queue.append(ticket)
            try:
                while self._queue[0] is not ticket or self._available < size:
                    if not self._clock.wait(self._changed, self._timeout):
                        raise TimeoutError("too many large frames at once")
                self._available -= size
            finally:
                self._queue.remove(ticket)
                self._changed.notify_all()


class _Connection:
    """One client connection. Tells the service which executor uses it, and when it closes."""

    def __init__(
        self,
        sock: socket.socket,
        peer: str,
        frames: FramedSocket,
        service: ConnectionListener,
    ) -> None:
        self.sock = sock
        self.peer = peer
        self.frames = frames

        self.open_count = 0
        """The number of calls whose Future has not been answered."""
        self.max_open_count = MAX_OPEN_CALLS
        self.completed: deque[Callable[[], bytes]] = deque()
        """For each Future that is done, the function that encodes its response."""
        self.channel: Channel | None = None
        """The channel that authorizes and runs the connection's calls; None until the client is
        identified.
        """
        self.calls_left = math.inf

        self.busy = False
        """True while a thread is serving the connection."""
        self.has_new_events = False
        """True if the serving thread must check the connection again."""
        self.readable = False
        self.frame_deadline = math.inf
        """When (monotonic) the next frame must have started."""
        self.closed = False
        self.is_evicted = False

        self.node: Peer | None = None
        """The caller, if it has a certificate."""
        self.certificate_expires_at = math.inf
        """When the caller's certificate expires, in seconds since the epoch."""

        self._service = service
        self._lock = threading.Lock()
        self._executor: tuple[ExecutorName, RegistrationId] | None = None

    def record_report(self, report: Report) -> None:
        secure = isinstance(self.sock, ssl.SSLSocket)
        if secure and (self.node is None or self.node.name != report.executor):
            return  # the caller claims to be another executor, and will be rejected
        executor = (report.executor, report.registration)
        with self._lock:
            if self.closed or report.is_forwarded or self._executor == executor:
                return
            if self._executor is not None:
                self._service.connection_closed(*self._executor)
            self._executor = executor
            self._service.connection_opened(*executor)

    def mark_closed(self) -> None:
        """Tell the service that the connection is closed. Idempotent."""
        with self._lock:
            self.closed = True
            executor, self._executor = self._executor, None
            if executor is not None:
                self._service.connection_closed(*executor)


class RpcServer:
    """Serves a judicator over Thrift.

    Args:
        service: called from many threads at once.
        address: ``host:port``, where port 0 picks a free port, or the path of a Unix socket.
        clock: for timeouts.
        max_connections: a further connection replaces one without a certificate, or else is closed at
            once, with a warning in the log.
        unauthenticated_idle_timeout: seconds in which a new connection must start its first frame, and
            a client without a certificate each later one.
        frame_timeout: seconds allowed to receive a whole frame.
        security: enables TLS and per-node authorization. Without it, anyone who can reach the
            address may make any call, in plain text.
    """

    def __init__(
        self,
        service: JudicatorEndpoint,
        address: str,
        clock: Clock,
        max_connections: int = MAX_CONNECTIONS,
        unauthenticated_idle_timeout: float = UNAUTHENTICATED_IDLE_TIMEOUT_SECONDS,
        frame_timeout: float = FRAME_TIMEOUT_SECONDS,
        security: ServerTls | None = None,
    ) -> None:
        self._service = service
        self._methods = methods_by_name(service.calls)
        self._security = security
        self._observer = CallObserver(clock)
        self._untrusted_observer = CallObserver(clock, with_tracebacks=False)
        self.address = address
        """The listening address. After ``start`` it has the actual port."""

        self._clock = clock
        self._max_connections = max_connections
        self._unauthenticated_idle_timeout = unauthenticated_idle_timeout
        self._frame_timeout = frame_timeout

        self._large_frame_budget = _ByteBudget(LARGE_FRAME_BUDGET_BYTES, frame_timeout, clock)
        self._parse_lock = threading.Lock()

        self._listener: socket.socket | None = None
        self._accept_thread: threading.Thread | None = None
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._connections: dict[int, _Connection] = {}
        """The open connections, by file descriptor."""
        self._drop_log = _DropLog(clock)
        self._was_full = False
        self._closing = False

    def start(self) -> None:
        """Start listening and serving. Raises Unavailable if the address cannot be bound."""
        self._max_connections = min(self._max_connections, _raise_open_file_limit() - _RESERVED_FDS)
        listener = self._listen()
        self.address = bound_address(listener, self.address)
        self._workers = WorkerPool(self._handle_events, self._clock)
        self._accept_thread = threading.Thread(
            target=self._accept_loop, args=(listener,), name="rpc-accept", daemon=True
        )
        self._accept_thread.start()
        self._listener = listener

    def stop(self, grace: float = SHUTDOWN_GRACE_SECONDS) -> None:
        """Stop listening, and close connections once their calls finish or after ``grace`` seconds."""
        with self._changed:
            listener, self._listener = self._listener, None
            self._closing = True
        if listener is None or self._accept_thread is None:
            return
        with contextlib.suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)
        self._accept_thread.join()
        listener.close()
        self._drain(grace)
        self._workers.stop()

    def _drain(self, grace: float) -> None:
        deadline = self._clock.monotonic() + grace
        with self._changed:
            for connection in self._connections.values():
                shut_down(connection.sock, socket.SHUT_RD)
            while self._connections and (remaining := deadline - self._clock.monotonic()) > 0:
                self._clock.wait(self._changed, remaining)
            open_fds = list(self._connections)
            for connection in self._connections.values():
                shut_down(connection.sock, socket.SHUT_RDWR)
                connection.mark_closed()
        for fd in open_fds:
            self._handle_events(fd, WOKEN)

    # -- accepting -----------------------------------------------------------------------

    def _listen(self) -> socket.socket:
        try:
            return listen(self.address, LISTEN_BACKLOG)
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

    def _accept_loop(self, listener: socket.socket) -> None:
        while not self._closing:
            try:
                sock, peer = listener.accept()
            except OSError as error:
                self._handle_accept_error(error)
            else:
                self._add_connection(sock, f"{peer[0]}:{peer[1]}" if peer else "this machine")

    def _handle_accept_error(self, error: OSError) -> None:
        """Descriptors or memory ran out: wait up to a second for a connection to close."""
        with self._changed:
            if self._closing or isinstance(error, ConnectionAbortedError):
                return
            extra = {"action": "accept_failed", "reason": str(error)}
            _log.error("A connection could not be accepted", extra=extra)
            self._clock.wait(self._changed, 1.0)

    def _evict_anonymous(self) -> bool:
        """Make room by closing a connection without a certificate. Return False if there is none.

        The oldest such connection of the host that has the most is closed. Without eviction, anyone
        could lock out the cluster's nodes by using up all connections.
        """
        by_host: defaultdict[str, list[_Connection]] = defaultdict(list)
        with self._lock:
            for connection in self._connections.values() if self._security else ():
                if connection.node is None and not connection.is_evicted:
                    by_host[connection.peer.rpartition(":")[0]].append(connection)
            if by_host:
                oldest = max(by_host.values(), key=len)[0]
                oldest.is_evicted = True
                shut_down(oldest.sock, socket.SHUT_RDWR)
        return bool(by_host)

    def _add_connection(self, sock: socket.socket, peer: str) -> None:
        full = len(self._connections) >= self._max_connections and not self._evict_anonymous()
        if full and not self._was_full:
            extra = {"action": "full", "connections": self._max_connections, "peer": peer}
            _log.warning("There are too many connections; new ones are closed", extra=extra)
        self._was_full = full
        if full:
            sock.close()
            return

        try:
            set_tcp_options(sock)
            if self._security is not None:  # a worker does the handshake
                context = self._security.context()
                sock = context.wrap_socket(sock, True, do_handshake_on_connect=False)
            sock.setblocking(False)
            frames = FramedSocket(sock, self._frame_timeout, self._clock.monotonic)
            fd = sock.fileno()
            connection = _Connection(sock, peer, frames, self._service.connections)
            with self._lock:  # so that its first event finds it registered
                self._workers.watch(sock)
                self._connections[fd] = connection
                self._set_frame_deadline(connection)
        except OSError as error:
            sock.close()
            self._drop_log.record(peer, error)

    # -- the workers ---------------------------------------------------------------------

    def _handle_events(self, fd: int, events: int) -> None:
        """Serve a connection, or flag the events for the thread that is already serving it."""
        with self._lock:
            connection = self._connections.get(fd)
            if connection is None:
                return
            # The descriptor may have been reused by another connection, so verify the hang-up.
            hung_up = events & HANG_UP and not self._closing and has_hung_up(connection.sock)
            if events != WOKEN:
                connection.readable = True
            was_busy, connection.busy = connection.busy, True
            connection.has_new_events = was_busy
        if hung_up:
            connection.mark_closed()
            if was_busy:  # the serving thread may have finished meanwhile
                self._handle_events(fd, WOKEN)
        if not was_busy:
            self._serve(connection)

    def _serve(self, connection: _Connection) -> None:
        keep_open = False
        try:
            while self._process_pending(connection):
                with self._lock:
                    connection.busy, connection.has_new_events = connection.has_new_events, False
                    if not connection.busy:
                        keep_open = True
                        return
        except (MalformedMessage, BadFrameLength, _ClientRejected, TimeoutError) as error:
            self._drop_log.record(connection.peer, error)
        except (ConnectionClosed, OSError) as error:  # an ordinary disconnect
            extra = {"action": "ended", "peer": connection.peer, "reason": str(error)}
            _log.debug("A connection ended", extra=extra)
        finally:
            if not keep_open:
                self._close_connection(connection)

    def _process_pending(self, connection: _Connection) -> bool:
        """Handle requests until none is ready. Return False if the connection must be closed."""
        self._send_completed(connection)
        self._read_requests(connection)
        if connection.frame_deadline <= self._clock.monotonic():
            raise TimeoutError("the client sent no request in time")
        keep_open = connection.open_count > 0 or (connection.calls_left > 0 and not self._closing)
        return keep_open and not connection.closed

    def _read_requests(self, connection: _Connection) -> None:
        while (
            connection.readable
            and connection.calls_left
            and connection.open_count < connection.max_open_count
            and not self._closing
        ):
            connection.readable = False
            try:
                connection.channel = connection.channel or self._authenticate(connection)
                size = connection.frames.read_length(0.0)
            except WOULD_BLOCK_ERRORS:
                break
            self._handle_frame(connection, size)
            self._send_completed(connection)
            connection.readable = True  # epoll reports only new data, so read until there is none

    def _authenticate(self, connection: _Connection) -> Channel:
        """Return the channel for the connection's client. Raises one of WOULD_BLOCK_ERRORS during the
        handshake.
        """
        if self._security is None:
            return self._service.channel

        sock = connection.sock
        assert isinstance(sock, ssl.SSLSocket)  # noqa: S101  # see _add_connection
        try:
            sock.do_handshake()
        except ssl.SSLWantReadError:
            raise
        except ssl.SSLError as error:
            _linger(sock)
            raise _ClientRejected(f"the TLS handshake failed: {error.reason or error}") from error

        certificate = sock.getpeercert()
        connection.node = peer_from_certificate(certificate)
        if certificate:
            connection.certificate_expires_at = ssl.cert_time_to_seconds(
                str(certificate["notAfter"])
            )

        if connection.node is None:
            connection.calls_left = MAX_ANONYMOUS_CALLS
        elif connection.node.role == EXECUTOR:
            connection.max_open_count = MAX_OPEN_CALLS_OF_EXECUTOR
        return self._security.channel_for(connection.node)

    def _handle_frame(self, connection: _Connection, size: int) -> None:
        """Read the frame's body, and start the call."""
        anonymous = connection.calls_left < math.inf
        connection.calls_left -= 1
        connection.frame_deadline = math.inf
        if connection.certificate_expires_at <= self._clock.now():
            raise _ClientRejected("its certificate has expired")
        if anonymous and size > SMALL_FRAME_BYTES:
            raise _ClientRejected(f"a frame of {size} bytes from a node without a certificate")
        if size <= SMALL_FRAME_BYTES:
            response = self._dispatch(connection, self._read_request(connection, size))
        else:
            with self._large_frame_budget.reserve(size):
                response = self._dispatch_large(connection, self._read_request(connection, size))
        self._send(connection, response)
        if anonymous:
            self._set_frame_deadline(connection)

    def _set_frame_deadline(self, connection: _Connection) -> None:
        connection.frame_deadline = self._clock.monotonic() + self._unauthenticated_idle_timeout
        self._workers.schedule(connection.sock.fileno(), self._unauthenticated_idle_timeout)

    def _read_request(self, connection: _Connection, size: int) -> RpcRequest:
        frame = connection.frames.read_body(size)
        if size <= _MAX_CONCURRENT_PARSE_BYTES:
            request = dispatch.parse_request(frame, self._methods)
        else:
            with self._parse_lock:
                request = dispatch.parse_request(frame, self._methods)
        if report := request.report:
            connection.record_report(report)
        return request

    def _dispatch(self, connection: _Connection, request: RpcRequest) -> bytes:
        """Return the encoded response, or empty bytes if the call goes on without this thread."""
        assert connection.channel is not None  # noqa: S101  # see _read_requests
        # Tracebacks are meant for the gateway's debugger. Executors and clients without a
        # certificate get none.
        node = connection.node
        is_trusted = self._security is None or (node is not None and node.role != EXECUTOR)
        observer = self._observer if is_trusted else self._untrusted_observer
        response = dispatch.handle_request(connection.channel, request, observer)
        if isinstance(response, bytes):
            return response
        assert request.method is not None  # noqa: S101  # only a known call can return a Future
        encode = partial(
            dispatch.encode_outcome, request.method, request.header.sequence, response.result
        )
        connection.open_count += 1
        response.add_done_callback(lambda _: self._queue_response(connection, encode))
        return b""

    def _dispatch_large(self, connection: _Connection, request: RpcRequest) -> bytes:
        """Dispatch a call that counts against the budget for large frames until this returns.

        Executors are not trusted, so their calls must end by then.
        """
        method = request.method
        channel = connection.channel
        if not (request.report and method and channel):
            return self._dispatch(connection, request)
        report = msgspec.structs.replace(request.report, wait=0.0)
        send = partial(channel.send, method.call, (report,))
        return dispatch.encode_outcome(method, request.header.sequence, send)

    def _queue_response(self, connection: _Connection, encode: Callable[[], bytes]) -> None:
        with self._lock:
            connection.completed.append(encode)
            if connection.busy:
                connection.has_new_events = True
            elif len(connection.completed) == 1 and not connection.closed:
                self._workers.wake(connection.sock.fileno())

    def _send_completed(self, connection: _Connection) -> None:
        """Send the responses that are ready, the small ones in one write."""
        small: list[bytes] = []
        size = 0
        while connection.completed and not connection.closed:
            response = connection.completed.popleft()()
            connection.open_count -= 1
            if size + len(response) <= SMALL_FRAME_BYTES:
                small.append(response)
                size += len(response)
            else:
                self._send(connection, response)
        if small:
            connection.frames.send(*small)

    def _send(self, connection: _Connection, response: bytes) -> None:
        if len(response) > SMALL_FRAME_BYTES:
            with self._large_frame_budget.reserve(len(response)):
                connection.frames.send(response)
        elif response:
            connection.frames.send(response)

    def _close_connection(self, connection: _Connection) -> None:
        connection.mark_closed()
        with self._changed:
            del self._connections[connection.sock.fileno()]
            connection.sock.close()
            self._changed.notify_all()


class _DropLog:
    """Logs dropped connections at a limited rate, because anyone can cause them. Thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._logged_at: deque[float] = deque(maxlen=MAX_DROP_WARNINGS_PER_MINUTE)
        self._skipped_count = 0

    def record(self, peer: str, error: Exception) -> None:
        now = self._clock.monotonic()
        logged_at = self._logged_at
        with self._lock:
            if len(logged_at) == logged_at.maxlen and now - logged_at[0] < 60:
                self._skipped_count += 1
                return
            logged_at.append(now)
            skipped_count, self._skipped_count = self._skipped_count, 0
        extra = {"action": "dropped", "peer": peer, "reason": str(error), "skipped": skipped_count}
        _log.warning("A connection was dropped", extra=extra)


def _linger(sock: socket.socket) -> None:
    """Give the peer time to read the TLS alert about its certificate before the socket closes."""
    with contextlib.suppress(OSError):
        sock.shutdown(socket.SHUT_WR)
        sock.settimeout(1.0)
        for _ in range(16):
            if not sock.recv(4096):
                return


def _raise_open_file_limit() -> int:
    """Raise the soft limit on open files to the hard limit, and return the resulting limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        with contextlib.suppress(ValueError, OSError):  # the hard limit may exceed the kernel's
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
            soft = hard
    return soft
