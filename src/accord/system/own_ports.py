"""Marks the ports of the Accord servers on this machine, so that no executor relays a sandbox to them.

A relayed connection has the executor's account, which a server without tokens would admit. That holds for
other nodes and servers too, whose settings the executor does not know.

A mark is an abstract Unix socket. Like a port, it belongs to a network namespace, and ends with its process.
"""

from __future__ import annotations

import errno
import socket
from contextlib import ExitStack, suppress

_MARKS_PER_PORT = 32
"""Several servers can use one port, on different addresses. Each holds a mark of its own."""


def mark_port(port: int) -> socket.socket:
    """Mark a port until the returned socket is closed. Raises OSError."""
    with ExitStack() as on_failure:
        mark = on_failure.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        for name in _list_names(port):
            with suppress(OSError):  # another server has this one
                mark.bind(name)
                on_failure.pop_all()
                return mark
        raise OSError(errno.EADDRINUSE, "Too many servers use this port")


def is_own_port(address: str, port: int) -> bool:
    """Return whether the port is marked, and the IP address leads to this machine. Raises OSError."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        is_marked = any(probe.connect_ex(name) != errno.ECONNREFUSED for name in _list_names(port))
    return is_marked and _is_local(address)


def _is_local(address: str) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                return False
            raise
    return True


def _list_names(port: int) -> list[str]:
    return [f"\0accord-port/{port}/{number}" for number in range(_MARKS_PER_PORT)]
