"""What the gateway knows about a client from its connection, which no request header can change.

The proxy passes it on in the name of its socket. Only the server's own account can connect to uWSGI's.
"""

from __future__ import annotations

import itertools
import os
import socket
from contextlib import suppress

import msgspec

from accord.system.peers import is_from_owner

_SOCKET_NAME_PREFIX = b"\0accord/"
_OWNER = b"owner"
_connection_numbers = itertools.count()


class ClientInfo(msgspec.Struct, frozen=True):
    """The client of one connection."""

    host: str
    """Its IP address. Empty if that is not known."""
    is_owner: bool = False
    """True if it is known to be the account that started the server, or root."""

    def make_socket_name(self) -> bytes:
        """Return a new abstract name for a connection of the proxy to uWSGI on behalf of this client."""
        account = _OWNER if self.is_owner else b"other"
        unique = f"{os.getpid()}/{next(_connection_numbers)}".encode()
        return _SOCKET_NAME_PREFIX + b"/".join([self.host.encode(), account, unique])


def read_client_info(fd: int, *, checks_account: bool) -> ClientInfo:
    """Return the client of a connection that uWSGI has accepted, directly or from the proxy.

    Without ``checks_account``, the kernel is not asked who a direct client is.
    """
    # OSError: the client has disconnected.
    with suppress(OSError), socket.socket(fileno=os.dup(fd)) as connection:
        peer = connection.getpeername()
        if connection.family != socket.AF_UNIX:
            return ClientInfo(peer[0], checks_account and is_from_owner(connection))
        if isinstance(peer, bytes) and peer.startswith(_SOCKET_NAME_PREFIX):
            host, account, *_ = peer.removeprefix(_SOCKET_NAME_PREFIX).split(b"/")
            return ClientInfo(host.decode(), account == _OWNER)
    return ClientInfo("")
