"""Gives a task's sandbox the network of ``guest.container.network``.

The sandbox has no capabilities, so this runs in a short-lived process outside it, before any program starts.
"""

from __future__ import annotations

import _socket
import fcntl
import os

from accord.sandbox.guest.container.network import RouterNamespace
from accord.sandbox.guest.frames import FrameSocket
from accord.sandbox.guest.image_init import call_libc

_NS_GET_USERNS = 0xB701
_CLONE_NEWUSER = 0x1000_0000
_CLONE_NEWNET = 0x4000_0000


def _attach(namespace_fd: int, uid: int) -> list[int]:
    owner_fd = fcntl.ioctl(namespace_fd, _NS_GET_USERNS)
    if not os.path.samestat(os.fstat(owner_fd), os.stat("/proc/self/ns/user")):  # noqa: PTH116 - pathlib is slow to import
        os.setresuid(uid, uid, uid)  # the creator of a user namespace has all capabilities in it
        call_libc("setns", owner_fd, _CLONE_NEWUSER)
    call_libc("unshare", _CLONE_NEWNET)
    router = RouterNamespace("/proc")
    call_libc("setns", namespace_fd, _CLONE_NEWNET)
    return router.connect()


def main(socket_fd: int, namespace_fd: bytes, uid: bytes) -> None:
    """Respond with ``ok`` and the router's sockets, or with ``fail reason``.

    ``namespace_fd`` is the sandbox's network namespace, and ``uid`` is its uid on the host.
    """
    connection = FrameSocket(_socket.socket(fileno=socket_fd))
    try:
        connection.send(b"ok", fds=_attach(int(namespace_fd), int(uid)))
    except OSError as error:
        connection.send(b"fail", (error.strerror or str(error)).encode())
