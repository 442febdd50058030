"""Sockets by address: ``host:port``, or the path of a Unix socket, which begins with ``/``.

On one machine the judicator listens at a path, which only its user and root can open, and no box.
"""

from __future__ import annotations

import contextlib
import os
import select
import socket
from collections.abc import Iterator
from pathlib import Path

from accord.config import address as joined

_KEEPALIVE = ((socket.TCP_KEEPIDLE, 30), (socket.TCP_KEEPINTVL, 10), (socket.TCP_KEEPCNT, 3))


def dial(address: str, timeout: float) -> socket.socket:
    """Return a plain connection to an address. Raises OSError, ValueError for a port that is no number."""
    if not address.startswith("/"):
        return socket.create_connection(_host_and_port(address), timeout)
    with contextlib.ExitStack() as unless_connected:
        sock = unless_connected.enter_context(socket.socket(socket.AF_UNIX))
        sock.settimeout(timeout)
        with _short(address) as path:
            sock.connect(path)
        unless_connected.pop_all()
        return sock


def listen(address: str, backlog: int) -> socket.socket:
    """Return a socket that listens at an address; port 0 takes a free one. Raises OSError."""
    if not address.startswith("/"):
        host, port = _host_and_port(address)
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        return socket.create_server((host, port), family=family, backlog=backlog)
    with contextlib.ExitStack() as unless_bound:
        sock = unless_bound.enter_context(socket.socket(socket.AF_UNIX))
        os.fchmod(
            sock.fileno(), 0o600
        )  # the file gets this mode, so that it is never open to others
        with _short(address) as path:
            Path(path).unlink(missing_ok=True)  # one that was killed leaves its file
            sock.bind(path)
        sock.listen(backlog)
        unless_bound.pop_all()
        return sock


def address_of(listener: socket.socket, address: str) -> str:
    """Return the address at which it listens, with the port that it took."""
    if address.startswith("/"):
        return address
    return joined(_host_and_port(address)[0], listener.getsockname()[1])


def _host_and_port(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


@contextlib.contextmanager
def _short(path: str) -> Iterator[str]:
    """Yield a short path of the same file: the kernel takes at most 107 bytes, and folders may be deep."""
    folder = os.open(Path(path).parent, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{folder}/{Path(path).name}"
    finally:
        os.close(folder)


def tune(sock: socket.socket) -> None:
    """Answers leave at once, and a peer whose machine died is noticed within a minute."""
    if sock.family == socket.AF_UNIX:
        return  # both are so by themselves
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in _KEEPALIVE:
        sock.setsockopt(socket.IPPROTO_TCP, option, value)


def shut_down(sock: socket.socket, how: int) -> None:
    """Let other threads find the connection closed. A TLS socket's own method would not."""
    with contextlib.suppress(OSError):  # the peer was quicker
        socket.socket.shutdown(sock, how)


def gone(sock: socket.socket) -> bool:
    """Return whether the peer has hung up."""
    state = select.poll()
    state.register(sock, select.POLLRDHUP)
    return bool(state.poll(0))
