"""The proxy's client connections, and the bounds on those that are slow or idle."""

from __future__ import annotations

import select
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import gevent
from gevent import socket

from accord.gateway.client_info import ClientInfo
from accord.gateway.proxy.messages import ProxyRequest, ProxyResponse
from accord.gateway.proxy.reader import MessageReader

SETUP_TIMEOUT_SECONDS = 15.0
"""The time allowed for a client to finish the TLS handshake and send its request; also for a
gateway to start.
"""
IDLE_TIMEOUT_SECONDS = 620.0
"""How long a connection stays open between requests. A load balancer must close its idle connections
first, or it may send a request on one that is just being closed. Google Cloud's keeps them for 600 s.
"""
MIN_IDLE_SECONDS = 2.0
"""Even a proxy that stops keeps an idle connection this long. A busy client is about to send its next
request, and learns from the response that the connection ends.
"""
CONNECTION_OVERHEAD_BYTES = 256 << 10
"""The memory that each slow connection is charged in addition to its request or response."""

_Group = tuple[str, bool]
"""A client's host, and whether its connections are receiving a response."""


class SlowClientBudget:
    """A memory budget for connections that are waiting for their client.

    When they exceed ``budget_bytes``, the group that uses the most loses its oldest connection. A client
    therefore cannot lock others out by sending nothing or reading nothing. Each host has two groups, so
    that a burst of its new connections does not end the responses that it is receiving.
    """

    def __init__(self, budget_bytes: int) -> None:
        self._free_bytes = budget_bytes
        self._bytes_by_group: Counter[_Group] = Counter()
        self._greenlets_by_group: dict[_Group, dict[gevent.Greenlet, int]] = {}

    @contextmanager
    def wait_for_client(
        self, host: str, timeout: float | None, size: int = 0, *, is_responding: bool = False
    ) -> Iterator[None]:
        """Charge ``size`` bytes to ``host`` during the block. Raises TimeoutError after ``timeout``
        seconds.
        """
        current = gevent.getcurrent()
        group = host, is_responding
        size += CONNECTION_OVERHEAD_BYTES
        self._greenlets_by_group.setdefault(group, {})[current] = size
        self._bytes_by_group[group] += size
        self._free_bytes -= size

        while self._free_bytes < 0:
            [(heaviest_group, _)] = self._bytes_by_group.most_common(1)
            oldest = next(iter(self._greenlets_by_group[heaviest_group]))
            self._release(heaviest_group, oldest)
            oldest.kill(block=False)

        try:
            # Do not raise TimeoutError inside the block: that is an OSError, which code in the block
            # may mistake for a failed socket.
            with gevent.Timeout(timeout, False):
                yield
                return
            raise TimeoutError
        finally:
            self._release(group, current)

    def _release(self, group: _Group, greenlet: gevent.Greenlet) -> None:
        if size := self._greenlets_by_group.get(group, {}).pop(greenlet, 0):
            self._free_bytes += size
            self._bytes_by_group[group] -= size
            if not self._bytes_by_group[group]:
                del self._bytes_by_group[group], self._greenlets_by_group[group]


class KeepAlive:
    """Decides which connections stay open after a response, and knows those that are idle.

    A connection beyond ``capacity`` gets ``Connection: close``. None is closed to make room, because its
    client might be sending a request at that moment.
    """

    def __init__(self, capacity: int) -> None:
        self.is_stopping = False
        """If true, every response closes its connection."""
        self._capacity = capacity
        self._kept: set[ClientConnection] = set()
        self._count_by_host: Counter[str] = Counter()
        self._idle: dict[gevent.Greenlet, tuple[socket.socket, float]] = {}

    def admit(self, connection: ClientConnection) -> bool:
        """Return whether a connection may stay open. It then counts until ``release``."""
        if self.is_stopping:
            return False
        # A host takes at most half of what the others have left.
        has_room = self._count_by_host[connection.host] < self._capacity - len(self._kept)
        if has_room and connection not in self._kept:
            self._kept.add(connection)
            self._count_by_host[connection.host] += 1
        return connection in self._kept

    def release(self, connection: ClientConnection) -> None:
        if connection in self._kept:
            self._kept.remove(connection)
            self._count_by_host[connection.host] -= 1
            if not self._count_by_host[connection.host]:
                del self._count_by_host[connection.host]

    @contextmanager
    def idle(self, sock: socket.socket) -> Iterator[None]:
        """Let ``close_idle`` end the current greenlet while the block waits for a request's first byte."""
        current = gevent.getcurrent()
        self._idle[current] = sock, _loop_time()
        try:
            yield
        finally:
            del self._idle[current]

    def close_idle(self) -> None:
        """Close the connections that have been idle for ``MIN_IDLE_SECONDS``."""
        for greenlet in list(self._idle):
            # Each kill lets other greenlets run, so the connection may have a request by now.
            if greenlet in self._idle:
                sock, idle_since = self._idle[greenlet]
                if _loop_time() - idle_since >= MIN_IDLE_SECONDS and not is_readable(sock):
                    greenlet.kill()


class ClientConnection:
    """A client's connection, which carries one request after the other."""

    def __init__(self, sock: socket.socket, info: ClientInfo, keep_alive: KeepAlive) -> None:
        self.socket = sock
        self.info = info
        self.host = info.host
        self.reader = MessageReader(sock)
        self.is_reusable = False
        """True if the last response has told the client that it may send another request."""
        self.has_unread_body = False
        """True until the current request has been read to its end."""
        self._keep_alive = keep_alive

    def start_response(
        self, request: ProxyRequest, response: ProxyResponse, *, is_delimited: bool = True
    ) -> bytes:
        """Decide whether the connection stays open, and return the encoded response that says so.

        Unless the body ``is_delimited`` by a length or by chunks, only closing the connection can end it.
        """
        self.is_reusable = (
            is_delimited
            and request.allows_keep_alive
            and not (self.has_unread_body or self.reader.has_discarded)
            and self._keep_alive.admit(self)
        )
        # uWSGI's header is about its own connection.
        response = response.without_headers("Connection")
        if not self.is_reusable:
            response = response.with_header("Connection", "close")
        return response.encode()


def is_readable(sock: socket.socket) -> bool:
    """Return whether a socket has data or, if it listens, a connection to accept. Never waits."""
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return bool(poll.poll(0))


def _loop_time() -> float:
    now: float = gevent.get_hub().loop.now()
    return now
