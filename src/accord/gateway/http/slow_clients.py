"""Closes connections that tie up request slots without sending a request, or without authenticating.

uWSGI has a fixed number of request slots, and a connection takes one from its first byte. When more than
``gateway.concurrency`` connections have not sent their request yet, the oldest one of the host that has the
most is closed. ``fairness.RequestQueue`` limits the others, and never closes one.
"""

from __future__ import annotations

import math
import os
import select
import socket
import stat
import sys
from collections import defaultdict
from collections.abc import Collection, Container, Sequence
from contextlib import suppress

import msgspec
from gevent import monkey

from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock
from accord.system import logs

MARK_AUTHENTICATED_KEY = "accord.greet"
"""The WSGI environ key of a function to call with the user name after authentication. It raises
Unavailable if that is too late.
"""
MARK_STREAM_KEY = "accord.mark_stream"
"""The WSGI environ key of a function that exempts the request from ``gateway.concurrency``. The caller
must keep to ``GatewaySettings.max_streams``.
"""
LIFT_AUTH_TIMEOUT_KEY = "accord.lift_auth_timeout"
"""The WSGI environ key of a function that exempts the request from ``AUTH_TIMEOUT_SECONDS``. The caller must
not wait for the client before it has authenticated it.
"""
ARRIVED_AT_KEY = "accord.arrived_at"
"""The WSGI environ key of the monotonic time at which the request began to wait for its turn."""
IS_DISCONNECTED_KEY = "accord.is_disconnected"
"""The WSGI environ key of a function that returns whether the client has disconnected."""
WAIT_WRITABLE_KEY = "accord.wait_writable"
"""The WSGI environ key of a function that waits, for the given seconds at most, until the client can receive
more. uWSGI itself closes a connection after a write has stalled for a few seconds.
"""
IS_STOPPING_KEY = "accord.is_stopping"
"""The WSGI environ key of a function that returns whether a planned stop of this gateway has begun."""
AUTH_TIMEOUT_SECONDS = 15.0
"""A connection has this long to send its request, and from its turn this long again to authenticate."""
_POLL_SECONDS = 0.4
_BUSY_POLL_SECONDS = 0.02
"""The shorter interval between checks after connections were closed, because others may be waiting
for a slot.
"""
_log = logs.get_logger("gateway")


def is_disconnected(fd: int) -> bool:
    """Return whether the client has disconnected, or this process has shut the connection down."""
    # Unlike a read, POLLRDHUP sees past a body that is still unread. gevent's poll does not have it.
    poll = monkey.get_original("select", "poll")()
    poll.register(fd, select.POLLRDHUP)
    return bool(poll.poll(0))


def wait_writable(fd: int, timeout: float) -> None:
    """Wait until a connection can take more data or is closed, or until the timeout in seconds."""
    poll = select.poll()
    poll.register(fd, select.POLLOUT)
    poll.poll(1000 * timeout)


def listening_sockets() -> list[socket.socket]:
    """Return duplicates of this process's listening TCP sockets."""
    listeners = []
    for fd in _socket_fds_by_inode().values():
        sock = socket.socket(fileno=os.dup(fd))
        is_listening = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
        if is_listening and sock.family != socket.AF_UNIX:
            listeners.append(sock)
        else:
            sock.close()
    return listeners


def accept_queue_length(listeners: Collection[socket.socket]) -> int:
    """Return the number of connections that have not been accepted yet."""
    tcp_infos = [sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 32) for sock in listeners]
    # Bytes 24 to 27 are tcpi_unacked, which for a listening socket is the accept queue's length.
    return sum(int.from_bytes(info[24:28], sys.byteorder) for info in tcp_infos)


class _Connection(msgspec.Struct, frozen=True):
    fd: int
    host: str
    first_seen: float


class OpenRequest:
    """A request that has arrived. It has no timeout while it waits for its turn."""

    def __init__(self, fd: int, clock: Clock) -> None:
        self.fd = fd
        self.inode = os.fstat(fd).st_ino
        self.deadline = math.inf
        self._has_expired = False
        self._clock = clock

    def start_auth_timeout(self) -> None:
        self.deadline = self._clock.monotonic() + AUTH_TIMEOUT_SECONDS

    def lift_auth_timeout(self) -> None:
        """Let the request go on without a timeout. Raises Unavailable if its connection has been closed.

        The client sends such a request again. If this one went on too, it would take the closed
        connection for a client that has left, and cancel the task that both wait for.
        """
        if self._has_expired:
            raise Unavailable("The token was not checked in time. Send the request again.")
        self.deadline = math.inf

    def expire(self) -> None:
        """Record that the connection is being closed for its timeout."""
        self._has_expired = True
        self.deadline = math.inf


class SlowClientReaper:
    """Closes connections that do not send their request or authenticate in time.

    Args:
        ports: the TCP ports that this process serves. The proxy passes on only requests that have arrived.
        max_silent: how many connections without a request to keep.
    """

    def __init__(self, ports: Collection[int], max_silent: int, clock: Clock) -> None:
        self._ports = ports
        self._max_silent = max_silent
        self._clock = clock
        self._sockets: dict[int, _Connection | None] = {}
        """The sockets without a request, by inode. None for those that are not client connections."""
        self._requests: dict[int, OpenRequest] = {}
        """The open requests, by file descriptor."""

    def add_request(self, fd: int) -> OpenRequest:
        """Record that a connection's request has arrived. Call ``remove_request`` when it has ended."""
        request = self._requests[fd] = OpenRequest(fd, self._clock)
        return request

    def remove_request(self, request: OpenRequest) -> None:
        if self._requests.get(request.fd) is request:  # the descriptor may have been reused
            del self._requests[request.fd]

    def step(self) -> float:
        """Close expired and excess connections once, and return the seconds until the next check."""
        return _BUSY_POLL_SECONDS if self.reap() else _POLL_SECONDS

    def reap(self) -> int:
        """Close expired and excess connections, and return how many were closed."""
        fds = [*self._list_silent_victims(), *self._take_expired_requests()]
        for fd in fds:
            _shut_down(fd)
        if fds:
            _log.warning(
                "Closed slow or excess connections",
                extra={"action": "connections_closed", "count": len(fds)},
            )
        return len(fds)

    def _list_silent_victims(self) -> list[int]:
        earlier = self._sockets
        self._sockets = {
            inode: earlier[inode] if inode in earlier else self._inspect_socket(fd)
            for inode, fd in _socket_fds_by_inode(self._requests).items()
        }
        excess_count = sum(map(bool, self._sockets.values())) - self._max_silent

        # A connection that is seen for the first time may be part of a burst, and about to be read.
        known = [conn for inode, conn in self._sockets.items() if conn and inode in earlier]
        cutoff = self._clock.monotonic() - AUTH_TIMEOUT_SECONDS
        expired = [conn for conn in known if conn.first_seen < cutoff]
        others = [conn for conn in known if conn.first_seen >= cutoff]
        victims = [*expired, *_choose_victims(others, excess_count - len(expired))]
        return [conn.fd for conn in victims]

    def _take_expired_requests(self) -> list[int]:
        now = self._clock.monotonic()
        fds = []
        for request in [request for request in self._requests.values() if request.deadline < now]:
            request.expire()
            with suppress(OSError):  # it has just ended
                if os.fstat(request.fd).st_ino == request.inode:
                    fds.append(request.fd)
        return fds

    def _inspect_socket(self, fd: int) -> _Connection | None:
        # OSError: it is listening, or already closed.
        with suppress(OSError), socket.socket(fileno=os.dup(fd)) as sock:
            if sock.family != socket.AF_UNIX and sock.getsockname()[1] in self._ports:
                return _Connection(fd, sock.getpeername()[0], self._clock.monotonic())
        return None


def _choose_victims(connections: Sequence[_Connection], count: int) -> list[_Connection]:
    """Return up to ``count`` connections, each the oldest of the host that has the most left."""
    by_host = defaultdict(list)
    for conn in sorted(connections, key=lambda conn: conn.first_seen, reverse=True):
        by_host[conn.host].append(conn)
    count = min(count, len(connections))
    return [max(by_host.values(), key=len).pop() for _ in range(count)]


def _socket_fds_by_inode(ignored_fds: Container[int] = ()) -> dict[int, int]:
    """List this process's sockets. Unlike descriptors, inodes are not reused soon."""
    fds = {}
    for fd in map(int, os.listdir("/proc/self/fd")):  # noqa: PTH208 - far faster for thousands
        if fd not in ignored_fds:
            with suppress(OSError):  # the descriptor was closed just now
                status = os.fstat(fd)
                if stat.S_ISSOCK(status.st_mode):
                    fds[status.st_ino] = fd
    return fds


def _shut_down(fd: int) -> None:
    with suppress(OSError), socket.socket(fileno=os.dup(fd)) as sock:
        sock.shutdown(socket.SHUT_RDWR)
