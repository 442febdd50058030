"""Closes connections that tie up request slots, such as unfinished requests and unread responses.

uWSGI has a fixed number of request slots, and a connection takes one from its first byte. When there are
more connections than ``gateway.concurrency``, the oldest one of the client that has the most is closed.
"""

from __future__ import annotations

import os
import select
import socket
import stat
import sys
from collections import defaultdict
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec
from gevent import monkey

from accord.ports.clock import Clock
from accord.system import logs
from accord.tls.credentials import PROXY_PEER_PREFIX

MARK_AUTHENTICATED_KEY = "accord.greet"
"""The WSGI environ key of a function to call with the user name after authentication."""
MARK_STREAM_KEY = "accord.mark_stream"
"""The WSGI environ key of a function that exempts the connection from the limit and from its count. The
caller must keep to ``config.MAX_STREAMS_PER_PROCESS``.
"""
IS_DISCONNECTED_KEY = "accord.is_disconnected"
"""The WSGI environ key of a function that returns whether the client has disconnected."""
WAIT_WRITABLE_KEY = "accord.wait_writable"
"""The WSGI environ key of a function that waits, for the given seconds at most, until the client can receive
more. uWSGI itself closes a connection after a write has stalled for a few seconds.
"""
IS_EVICTED_KEY = "accord.is_evicted"
"""The WSGI environ key of a function that returns whether this process has closed the connection."""
IS_STOPPING_KEY = "accord.is_stopping"
"""The WSGI environ key of a function that returns whether a planned stop of this gateway has begun."""
AUTH_TIMEOUT_SECONDS = 15.0
"""A connection that has not authenticated within this time is closed."""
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


def proxied_client_host(fd: int) -> str:
    """Return the client's address if the connection comes through ``gateway.proxy``, otherwise ""."""
    with suppress(OSError), socket.socket(fileno=os.dup(fd)) as sock:
        return _host_from_peer_name(sock.getpeername())
    return ""


def _host_from_peer_name(peer: object) -> str:
    if not (isinstance(peer, bytes) and peer.startswith(PROXY_PEER_PREFIX)):
        return ""
    return peer.removeprefix(PROXY_PEER_PREFIX).split(b"/")[0].decode()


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


class SlowClientReaper:
    """Closes connections that do not authenticate in time, or that exceed the limit.

    Args:
        ports: the ports that this process serves.
        max_connections: how many to keep. uWSGI must have more slots, so that new clients can connect.
    """

    def __init__(self, ports: Collection[int], max_connections: int, clock: Clock) -> None:
        self._ports = ports
        self._max_connections = max_connections
        self._clock = clock
        self._connections: dict[int, _Connection | None] = {}
        """This process's sockets, by inode. None for sockets that are not client connections."""
        self._users: dict[int, str] = {}
        self._evicted: set[_Connection] = set()

    def mark_authenticated(self, fd: int, user: str) -> None:
        """Record the connection's user. An empty name exempts the connection from the limit."""
        self._users[os.fstat(fd).st_ino] = user

    def mark_stream(self, fd: int) -> None:
        """Exempt a connection from the limit on client connections, and from their count."""
        self._connections[os.fstat(fd).st_ino] = None

    def is_evicted(self, fd: int) -> bool:
        """Return whether ``reap`` has closed a connection, whose client may therefore try again."""
        return self._connections.get(os.fstat(fd).st_ino) in self._evicted

    def step(self) -> float:
        """Close expired and excess connections once, and return the seconds until the next check."""
        return _BUSY_POLL_SECONDS if self.reap() else _POLL_SECONDS

    def reap(self) -> int:
        """Close expired and excess connections, and return how many were closed."""
        sockets = _socket_fds_by_inode()
        self._connections = {
            inode: self._connections[inode]
            if inode in self._connections
            else self._inspect_socket(fd)
            for inode, fd in sockets.items()
        }
        self._users = {inode: user for inode, user in self._users.items() if inode in sockets}
        connections = {inode: conn for inode, conn in self._connections.items() if conn}
        cutoff = self._clock.monotonic() - AUTH_TIMEOUT_SECONDS
        expired = {
            inode: conn
            for inode, conn in connections.items()
            if conn.first_seen < cutoff and inode not in self._users
        }
        evictable = {
            inode: conn
            for inode, conn in connections.items()
            if inode not in expired and self._users.get(inode) != ""
        }
        to_close = [
            *expired.values(),
            *self._choose_victims(
                evictable, len(connections) - len(expired) - self._max_connections
            ),
        ]
        self._evicted = self._evicted.intersection(connections.values()).union(to_close)
        for conn in to_close:
            _shut_down(conn.fd)
        if to_close:
            _log.warning(
                "Closed slow or excess connections",
                extra={"action": "connections_closed", "count": len(to_close)},
            )
        return len(to_close)

    def _inspect_socket(self, fd: int) -> _Connection | None:
        try:
            with socket.socket(fileno=os.dup(fd)) as sock:
                peer = sock.getpeername()
                if host := _host_from_peer_name(peer):
                    return _Connection(fd, host, self._clock.monotonic())
                if sock.getsockname()[1] in self._ports:
                    return _Connection(fd, peer[0], self._clock.monotonic())
        except (OSError, IndexError):  # listening, not TCP, or already closed
            pass
        return None

    def _choose_victims(
        self, connections: Mapping[int, _Connection], count: int
    ) -> list[_Connection]:
        """Return up to ``count`` connections, each the oldest of the client that has the most left."""
        by_client = defaultdict(list)
        for inode, conn in sorted(
            connections.items(), key=lambda item: item[1].first_seen, reverse=True
        ):
            by_client[self._users.get(inode, f"from {conn.host}")].append(conn)
        count = min(count, len(connections))
        return [max(by_client.values(), key=len).pop() for _ in range(count)]


def _socket_fds_by_inode() -> dict[int, int]:
    """List this process's sockets. Unlike descriptors, inodes are not reused soon."""
    fds = {}
    for entry in Path("/proc/self/fd").iterdir():
        with suppress(OSError):  # the descriptor was closed just now
            status = os.fstat(int(entry.name))
            if stat.S_ISSOCK(status.st_mode):
                fds[status.st_ino] = int(entry.name)
    return fds


def _shut_down(fd: int) -> None:
    with suppress(OSError), socket.socket(fileno=os.dup(fd)) as sock:
        sock.shutdown(socket.SHUT_RDWR)
