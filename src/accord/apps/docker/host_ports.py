"""Decides which ports of this machine a container may reach, and connects to them."""

from __future__ import annotations

import contextlib
import socket
import sys
from collections.abc import Callable, Collection, Iterator
from urllib.parse import urlsplit

from accord.apps.docker.config import LOOPBACK_ADDRESS
from accord.system.own_ports import is_own_port, mark_port

_DEFAULT_PORTS = {"http": 80, "https": 443}
_MAX_WARNINGS = 20
"""A container may try every port."""
_HAS_MARKS = sys.platform == "linux"


class HostPorts:
    """The ports of this machine's loopback address. Thread-safe.

    An Accord server would take a forwarded connection for its owner's, and a published port leads into
    another container. So those are never reached.

    Args:
        forwarded: the ports that the user has named.
        server_url: it may lead to a port here that has no mark, as through SSH or a proxy.
        report: receives each line for the user.
    """

    def __init__(
        self, forwarded: Collection[int], server_url: str, report: Callable[[str], None]
    ) -> None:
        self.forwarded = forwarded
        self._report = report
        self._server_port = _find_local_port(server_url)
        self._published: list[int] = []
        self._reported_ports: set[int] = set()

    @contextlib.contextmanager
    def protect(self, port: int) -> Iterator[None]:
        """Keep containers away from a published port during the block, also those of other runs."""
        with mark_port(port) if _HAS_MARKS else contextlib.nullcontext():
            self._published.append(port)
            try:
                yield
            finally:
                self._published.remove(port)

    def is_protected(self, port: int) -> bool:
        """Return whether a port belongs to an Accord server or to a container. Raises OSError."""
        if port == self._server_port or port in self._published:
            return True
        return _HAS_MARKS and is_own_port(LOOPBACK_ADDRESS, port)

    def connect(self, port: int) -> socket.socket | None:
        """Return a connection, or None after a warning. Raises OSError if this machine has failed."""
        if port not in self.forwarded:
            return self._refuse(port, "To allow that, name it with --forward.")

        connection = None if self.is_protected(port) else _connect_to_loopback(port)
        # A port is protected before it listens, which may have begun since the first look.
        if self.is_protected(port):
            if connection:
                connection.close()
            return self._refuse(port, "It belongs to an Accord server, or to a container.")
        return connection or self._refuse(port, "No server accepts it on the loopback address.")

    def _refuse(self, port: int, reason: str) -> socket.socket | None:
        if port not in self._reported_ports and len(self._reported_ports) < _MAX_WARNINGS:
            self._reported_ports.add(port)
            self._report(f"A container was refused port {port} of this machine. {reason}")
        return None


def _find_local_port(url: str) -> int | None:
    """Return a URL's port if its host is this machine."""
    parts = urlsplit(url)
    # Only the machine's own addresses can be bound. Behind a proxy, the name may not even resolve.
    with contextlib.suppress(OSError):
        for family, kind, _, _, address in socket.getaddrinfo(parts.hostname, 0):
            with contextlib.suppress(OSError), socket.socket(family, kind) as probe:
                probe.bind(address)
                return parts.port or _DEFAULT_PORTS.get(parts.scheme)
    return None


def _connect_to_loopback(port: int) -> socket.socket | None:
    """Return None if no server accepts the connection. Raises OSError for any other failure of IPv4."""
    # A container can make this time out, by filling the server's queue.
    with contextlib.suppress(ConnectionError, TimeoutError):
        return socket.create_connection((LOOPBACK_ADDRESS, port))
    with contextlib.suppress(OSError):  # the machine may have no IPv6
        return socket.create_connection(("::1", port))
    return None
