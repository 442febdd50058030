"""End connections that take places from others: half a request, or an answer that nobody reads.

uWSGI gives each connection a place from its first byte on. Where there are more than
``gateway.concurrency``, whoever has the most loses the oldest.
"""

from __future__ import annotations

import os
import socket
import stat
import sys
import threading
from collections import defaultdict
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from accord import logs
from accord.ports.clock import Clock
from accord.tls.credentials import MARK

GREET = "accord.greet"
"""In the environment of a request: a function to call with the user once that is known."""
PATIENCE = 15.0
"""Seconds after which a connection ends that has not said who it is."""
_PAUSE = 0.4
_HURRY = 0.02
"""Seconds between two looks while others wait at the door."""
_log = logs.get("gateway")


def is_over(fd: int) -> bool:
    """Return whether the client has hung up, or its connection was ended here."""
    try:
        with socket.socket(fileno=os.dup(fd)) as one:
            one.setblocking(False)
            return one.recv(1, socket.MSG_PEEK) == b""
    except BlockingIOError:
        return False
    except OSError:
        return True


def client_of(fd: int) -> str:
    """Return the address of a client whose connection ``gateway.proxy`` has; empty of others."""
    with suppress(OSError), socket.socket(fileno=os.dup(fd)) as one:
        return _marked(one.getpeername())
    return ""


def _marked(peer: object) -> str:
    marked = isinstance(peer, bytes) and peer.startswith(MARK)
    return peer.removeprefix(MARK).split(b"/")[0].decode() if marked else ""  # type: ignore[attr-defined]  # see above


def listening() -> list[socket.socket]:
    """Return the sockets at which this process accepts connections of the network."""
    found = []
    for fd in _sockets().values():
        one = socket.socket(fileno=os.dup(fd))
        accepts = one.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
        if accepts and one.family != socket.AF_UNIX:
            found.append(one)
        else:
            one.close()
    return found


def waiting(at: Collection[socket.socket]) -> int:
    """Return how many connections were not accepted yet."""
    told = [one.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 32) for one in at]
    return sum(int.from_bytes(info[24:28], sys.byteorder) for info in told)


class _Connection(NamedTuple):
    fd: int
    host: str
    since: float


class Doorman:
    """Ends connections that take places from others.

    Args:
        ports: on which this process answers.
        most: connections that it keeps. It must have places for more, so that others can come in.
    """

    def __init__(self, ports: Collection[int], most: int, clock: Clock) -> None:
        self._ports = ports
        self._most = most
        self._clock = clock
        self._here: dict[int, _Connection | None] = {}
        """By inode; None for what is no connection of a client."""
        self._users: dict[int, str] = {}

    def greet(self, fd: int, user: str) -> None:
        """Note that the connection is this user's; empty: of somebody who may take all places."""
        self._users[os.fstat(fd).st_ino] = user

    def run(self) -> None:
        never, ended = threading.Event(), 0
        while not self._clock.wait_event(never, _HURRY if ended else _PAUSE):
            ended = self.step()

    def step(self) -> int:
        """Look once, and end what has been silent for too long or takes too many places; returns how many."""
        sockets = _sockets()
        self._here = {
            inode: self._here[inode] if inode in self._here else self._look(fd)
            for inode, fd in sockets.items()
        }
        self._users = {inode: user for inode, user in self._users.items() if inode in sockets}
        found = {inode: one for inode, one in self._here.items() if one}
        begun = self._clock.monotonic() - PATIENCE
        late = {n: one for n, one in found.items() if one.since < begun and n not in self._users}
        rest = {n: one for n, one in found.items() if n not in late and self._users.get(n) != ""}
        ending = [*late.values(), *self._oldest(rest, len(found) - len(late) - self._most)]
        for one in ending:
            _end(one.fd)
        if ending:
            _log.warning(
                "Connections that took places from others were ended",
                extra={"action": "connections_ended", "number": len(ending)},
            )
        return len(ending)

    def _look(self, fd: int) -> _Connection | None:
        try:
            with socket.socket(fileno=os.dup(fd)) as one:
                peer = one.getpeername()
                if host := _marked(peer):
                    return _Connection(fd, host, self._clock.monotonic())
                if one.getsockname()[1] in self._ports:
                    return _Connection(fd, peer[0], self._clock.monotonic())
        except (OSError, IndexError):  # it listens, is none of the network, or has gone
            pass
        return None

    def _oldest(self, found: Mapping[int, _Connection], number: int) -> list[_Connection]:
        """Return so many connections, or all: each time the oldest of whoever has the most left."""
        owned = defaultdict(list)
        for inode, one in sorted(found.items(), key=lambda item: item[1].since, reverse=True):
            owned[self._users.get(inode, f"from {one.host}")].append(one)
        number = min(number, len(found))
        return [max(owned.values(), key=len).pop() for _ in range(number)]


def _sockets() -> dict[int, int]:
    """Return the descriptors of this process's sockets by their inodes, which no other socket gets soon."""
    found = {}
    for entry in Path("/proc/self/fd").iterdir():
        with suppress(OSError):  # it was closed just now
            status = os.fstat(int(entry.name))
            if stat.S_ISSOCK(status.st_mode):
                found[status.st_ino] = int(entry.name)
    return found


def _end(fd: int) -> None:
    with suppress(OSError), socket.socket(fileno=os.dup(fd)) as one:
        one.shutdown(socket.SHUT_RDWR)
