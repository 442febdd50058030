"""Asks the kernel which account is at the other end of a TCP connection on this machine.

A server without tokens admits only the account that started it, and root. See sock_diag(7).
"""

from __future__ import annotations

import functools
import os
import socket
import struct
from pathlib import Path

OWNER_UID_ENV_VAR = "ACCORD_OWNER_UID"
"""The uid that started the server, for a service that has changed its own since."""

_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_NLM_F_REQUEST = 1
_ALL_STATES = 0xFFFF_FFFF
_NO_COOKIE = 0xFFFF_FFFF_FFFF_FFFF
_HEADER = struct.Struct("=IHHII")
"""``struct nlmsghdr``: the length, type, flags, sequence number and sender."""
_REQUEST = struct.Struct("=BBxxI2s2s16s16sIQ")
"""``struct inet_diag_req_v2``: the family, protocol, states, ports, addresses, interface and cookie."""
_REPLY = struct.Struct("=xB62xII")
"""The state, uid and inode in ``struct inet_diag_msg``."""
_CONNECTED_STATES = frozenset({1, 4, 5})
"""ESTABLISHED, and FIN_WAIT1 and FIN_WAIT2 for a client that has only finished sending."""
_FULL_UID_MAP = ["0", "0", "4294967295"]


def is_from_owner(connection: socket.socket) -> bool:
    """Return whether an accepted connection comes from the account that started the server, or from root."""
    owner_uid = int(os.environ.get(OWNER_UID_ENV_VAR, os.geteuid()))
    return find_peer_uid(connection) in (0, owner_uid)


def can_identify_owner() -> bool:
    """Return whether ``is_from_owner`` recognizes this process. gVisor, for example, names no accounts."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()),
        listener.accept()[0] as connection,
    ):
        return is_from_owner(connection)


def find_peer_uid(connection: socket.socket) -> int | None:
    """Return the uid that created the other end of an accepted TCP connection.

    Return None if that end is closed or is in another network namespace, or if the kernel does not tell.
    """
    if connection.family not in (socket.AF_INET, socket.AF_INET6):
        return None

    try:
        reply = _ask_kernel(connection)
        # This fails after a reset, when the same ports may already belong to somebody else's connection.
        connection.getpeername()
    except OSError:
        return None

    _, message_type, *_ = _HEADER.unpack_from(reply)
    if message_type != _SOCK_DIAG_BY_FAMILY:  # an error: there is no such socket
        return None

    state, uid, inode = _REPLY.unpack_from(reply, _HEADER.size)
    # Without a match, the kernel describes a listener on that port. A socket that its process has closed
    # has no inode, and may show uid 0.
    if state not in _CONNECTED_STATES or not inode or uid == _find_ambiguous_uid():
        return None
    return int(uid)


def _ask_kernel(connection: socket.socket) -> bytes:
    """Return the kernel's description of the peer's socket, or its error message. Raises OSError."""
    own_host, own_port, *_ = connection.getsockname()
    peer_host, peer_port, *_ = connection.getpeername()
    # The kernel itself resolves IPv4-mapped addresses, whichever family each end has.
    request = _REQUEST.pack(
        connection.family,
        socket.IPPROTO_TCP,
        _ALL_STATES,
        peer_port.to_bytes(2),
        own_port.to_bytes(2),
        socket.inet_pton(connection.family, peer_host),
        socket.inet_pton(connection.family, own_host),
        0,
        _NO_COOKIE,
    )
    header = _HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0)

    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.connect((0, 0))  # so that no other process can answer
        kernel.send(header + request)
        return kernel.recv(4096)


@functools.cache
def _find_ambiguous_uid() -> int | None:
    """Return the uid that the kernel shows for all accounts that our user namespace lacks, or None."""
    uid_map = Path("/proc/self/uid_map")  # missing if the kernel has no user namespaces
    if not uid_map.exists() or uid_map.read_text(encoding="ascii").split() == _FULL_UID_MAP:
        return None
    return int(Path("/proc/sys/kernel/overflowuid").read_text(encoding="ascii"))
