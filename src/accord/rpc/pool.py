"""Connections to judicators: one caller at a time on each, kept while they are sound.

After anything but an answer to its own question a connection is closed. None outlives a fork. Nothing here
waits other than in ``socket`` and ``threading``, which gevent makes its own.
"""

from __future__ import annotations

import itertools
import os
import socket
import ssl
import threading
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from accord.rpc.binary import Frame, Malformed
from accord.rpc.frames import BadFrameLength, Cut, Frames
from accord.rpc.methods import Declared
from accord.rpc.sockets import dial, shut_down, tune


class Question(Protocol):
    """A call as a message, and what an answer to it holds: see Method."""

    name: str

    def request(self, sequence: int, arguments: Sequence[Any]) -> bytes:
        """Return the message. Raises Invalid, TooLarge."""

    def response(self, data: Frame, sequence: int) -> Any:
        """Return the result. Raises Declared, Malformed."""


class Unreached(Exception):
    """No connection could be made: nothing was sent."""

    distrust = False
    """True if that is because one of the two does not trust the other."""


class Unanswered(Exception):
    """The connection failed under way: the judicator may or may not have done what was asked."""

    def __init__(self, why: str, *, late: bool = False) -> None:
        super().__init__(why)
        self.late = late
        """No answer came in time, so that asking the same judicator again would take as long."""
        self.distrust = False
        """True if the judicator does not take this node's certificate; nothing was done then."""


class Dial(NamedTuple):
    """Makes connections."""

    open: Callable[[str, float], socket.socket] = dial
    """Opens one to an address within so many seconds. Raises OSError."""
    version: Callable[[], object] = lambda: None
    """Another one whenever those that were opened before are to be used no longer."""


def secured(
    context: Callable[[], ssl.SSLContext], version: Callable[[], object] = lambda: None
) -> Dial:
    """By TLS; ``context`` is asked for each, ``version`` is that of the certificate which it shows."""

    def dial_securely(address: str, timeout: float) -> socket.socket:
        return context().wrap_socket(dial(address, timeout))

    return Dial(dial_securely, version)


PLAIN = Dial()
"""In plain text."""
_CLOCKS = {9: "is not valid yet", 10: "has expired"}
"""OpenSSL's numbers."""


def distrusted(error: BaseException) -> str:
    """Return what to do if one side does not trust the other; else an empty text."""
    if isinstance(error, ssl.SSLCertVerificationError):
        when = _CLOCKS.get(error.verify_code)
        if when:
            return f"its certificate {when}. Check the clocks of both machines"
        return f"it is not a judicator of this node's cluster ({error.verify_message})"
    if isinstance(error, ssl.SSLError) and "ALERT" in (error.reason or ""):
        told = str(error.reason).lower().replace("_", " ")
        return (
            f"it refuses this node's certificate ({told}). It may have expired, or be "
            "for another cluster. Join again with a new token: --node-join"
        )
    return ""


class Connection:
    """One connection, for one caller at a time."""

    def __init__(self, sock: socket.socket, patience: float, version: object) -> None:
        self.version = version
        """The version of the Dial when it was opened."""
        self._sock = sock
        self._patience = patience
        self._frames = Frames(sock, patience)
        sock.settimeout(patience)

    def call(self, method: Question, message: bytes, sequence: int, wait: float) -> Any:
        """Return the result of a call. Raises Unanswered, or Declared: then the connection is sound."""
        try:
            self._frames.send(message)
            size = self._frames.begin(wait + self._patience)
            return method.response(self._frames.body(size), sequence)
        except Cut as error:
            raise Unanswered("the judicator closed the connection") from error
        except (OSError, BadFrameLength, Malformed) as error:
            why = distrusted(error)
            broken = Unanswered(why or str(error), late=isinstance(error, TimeoutError))
            broken.distrust = bool(why)
            raise broken from error

    def idle(self) -> bool:
        """Return whether it is open and silent, as one that waits for its next call must be."""
        try:
            os.read(self._sock.fileno(), 1)  # a byte that nobody asked for makes it useless anyway
        except BlockingIOError:  # a socket with a time-out does not block
            return True
        except OSError:
            return False
        return False

    def close(self) -> None:
        """Close it; may be called twice."""
        self._sock.close()

    def cut(self) -> None:
        """Let the call that is under way in another thread fail."""
        shut_down(self._sock, socket.SHUT_RDWR)


class _Shelf:
    """The idle connections of one process."""

    def __init__(self) -> None:
        self.process = os.getpid()
        self.lock = threading.Lock()
        self.idle: dict[str, list[Connection]] = {}
        self.busy: dict[Connection, str] = {}
        self.sequences = itertools.count(1)


class ConnectionPool:
    """Connections by address. Any number may be in use; ``keep`` idle ones stay for each."""

    def __init__(self, keep: int, connect: float, patience: float, dial: Dial = PLAIN) -> None:
        self._keep = keep
        self._connect = connect
        self._patience = patience
        self._dial = dial
        self._shelf = _Shelf()

    def call(self, address: str, method: Question, arguments: tuple[Any, ...], wait: float) -> Any:
        """Call that judicator. Raises what it declared, Unreached, Unanswered, Invalid, TooLarge."""
        shelf = self._own()
        sequence = next(shelf.sequences) & 0x7FFFFFFF
        message = method.request(sequence, arguments)
        connection = self._take(shelf, address)
        with shelf.lock:
            shelf.busy[connection] = address
        sound = False
        try:
            result = connection.call(method, message, sequence, wait)
            sound = True
        except Declared as declared:
            sound = True
            raise declared.error from None
        finally:  # also where a greenlet is killed or a signal's exception passes through
            self._give(shelf, address, connection, sound=sound)
        return result

    def close(self, address: str | None = None) -> None:
        """Close what is idle, to that address or to all. Calls under way go on."""
        shelf = self._own()
        with shelf.lock:
            chosen = list(shelf.idle) if address is None else [address]
            idle = [c for one in chosen for c in shelf.idle.pop(one, ())]
        for connection in idle:
            connection.close()

    def reset(self, address: str | None = None) -> None:
        """Close all connections, or those to that address; calls under way fail."""
        self.close(address)
        shelf = self._own()
        with shelf.lock:
            busy = [c for c, where in shelf.busy.items() if address in (None, where)]
        for connection in busy:
            connection.cut()

    def _own(self) -> _Shelf:
        """This process's shelf. After a fork the parent's is let be, its lock may be held."""
        if self._shelf.process != os.getpid():
            self._shelf = _Shelf()
        return self._shelf

    def _take(self, shelf: _Shelf, address: str) -> Connection:
        version = self._dial.version()
        while True:
            with shelf.lock:
                idle = shelf.idle.get(address)
                connection = idle.pop() if idle else None
            if connection is None:
                return self._open(address, version)
            if connection.version == version and connection.idle():
                return connection
            connection.close()

    def _open(self, address: str, version: object) -> Connection:
        try:
            sock = self._dial.open(address, self._connect)
        except (OSError, ValueError) as error:  # ValueError: a port that is no number
            why = distrusted(error)
            unreached = Unreached(f"{address}: {why or error}")
            unreached.distrust = bool(why)
            raise unreached from error
        tune(sock)
        return Connection(sock, self._patience, version)

    def _give(self, shelf: _Shelf, address: str, connection: Connection, *, sound: bool) -> None:
        with shelf.lock:
            shelf.busy.pop(connection, None)
            if sound:
                idle = shelf.idle.setdefault(address, [])
                if len(idle) < self._keep:
                    idle.append(connection)
                    return
        connection.close()
