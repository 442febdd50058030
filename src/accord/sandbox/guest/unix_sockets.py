"""Binds Unix sockets for programs in sandboxes without namespaces.

Landlock restricts where a program connects, but not which abstract names it binds. With one of those, it
could pose as a service of the host, such as X11. BPF cannot read an address, and a program could change it
after the monitor's check. The monitor therefore binds a new socket, which replaces the program's.
"""

from __future__ import annotations

import _socket
import errno
import os
import stat
import sys

from accord.sandbox.guest.shared_memory import read_umask

MAX_SOCKET_ADDRESS_BYTES = 110
"""The size of struct sockaddr_un."""
_UNIX_FAMILY = _socket.AF_UNIX.to_bytes(2, sys.byteorder)


def read_socket_flags(pid: int, fd: int) -> int:
    """Return the flags of a process's descriptor, such as O_CLOEXEC. Raises OSError unless it is a socket."""
    if not stat.S_ISSOCK(os.stat(f"/proc/{pid}/fd/{fd}").st_mode):  # noqa: PTH116 - pathlib is slow to import
        raise OSError(errno.ENOTSOCK, "not a socket")
    with open(f"/proc/{pid}/fdinfo/{fd}", "rb") as file:  # noqa: PTH123 - as above
        return int(file.read().partition(b"flags:")[2].split(maxsplit=1)[0], 8)


def bind_stream_socket(pid: int, address: bytes, flags: int) -> int:
    """Return the descriptor of a socket that is bound as if by the process ``pid``. Raises OSError.

    The path needs no check, because the monitor's Landlock domain allows socket files only in the sandbox.
    """
    path = address[len(_UNIX_FAMILY) :].partition(b"\0")[0]
    if not address.startswith(_UNIX_FAMILY) or not path:
        raise PermissionError(errno.EPERM, "only a path can be bound")
    umask = read_umask(pid)
    socket = _socket.socket(_socket.AF_UNIX, _socket.SOCK_STREAM)
    own_umask = os.umask(umask)
    try:
        os.chdir(f"/proc/{pid}/cwd")
        socket.bind(path)
        socket.setblocking(not flags & os.O_NONBLOCK)
        return socket.detach()
    finally:
        socket.close()
        os.umask(own_umask)
        os.chdir("/")
