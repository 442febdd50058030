"""A pool of connections to judicators, each used by one caller at a time.

A connection is closed after anything but a response to its own request, and is never reused after a fork.
All blocking happens in ``socket`` and ``threading``, which gevent patches.
"""

from __future__ import annotations

import itertools
import os
import socket
import ssl
import threading
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import msgspec

from accord.rpc.binary import Frame, MalformedMessage
from accord.rpc.frames import BadFrameLength, ConnectionClosed, FramedSocket
from accord.rpc.methods import JudicatorError
from accord.rpc.sockets import dial, set_tcp_options, shut_down


class CallCodec(Protocol):
    """Encodes the request and decodes the response of one remote call."""

    name: str

    def encode_request(self, sequence: int, arguments: Sequence[Any]) -> bytes:
        """Return the request message. Raises Invalid or TooLarge."""

    def decode_response(self, data: Frame, sequence: int) -> Any:
        """Return the result. Raises JudicatorError or MalformedMessage."""


class ConnectFailed(Exception):
    """No connection could be opened, so nothing was sent."""

    certificate_rejected = False
    """True if either side rejected the other's certificate."""


class ResponseLost(Exception):
    """The connection failed during a call. The judicator may or may not have executed it."""

    def __init__(self, reason: str, *, timed_out: bool = False) -> None:
        super().__init__(reason)
        self.timed_out = timed_out
        """True if the call timed out, in which case retrying the same judicator would probably time
        out again.
        """
        self.certificate_rejected = False
        """True if the judicator rejected this node's certificate, and so executed nothing."""


class Dialer(msgspec.Struct, frozen=True):
    """Opens connections."""

    open: Callable[[str, float], socket.socket] = dial
    """A function that connects to an address within a timeout in seconds. Raises OSError."""
    version: Callable[[], object] = lambda: None
    """A function that returns a different value whenever existing connections must be discarded."""


def tls_dialer(
    context: Callable[[], ssl.SSLContext], version: Callable[[], object] = lambda: None
) -> Dialer:
    """Return a TLS dialer. ``context`` is called per connection; ``version`` identifies the client
    certificate.
    """

    def dial_tls(address: str, timeout: float) -> socket.socket:
        return context().wrap_socket(dial(address, timeout))

    return Dialer(dial_tls, version)


PLAINTEXT_DIALER = Dialer()
_CERTIFICATE_TIME_ERRORS = {9: "is not valid yet", 10: "has expired"}
"""Descriptions of certificate validity errors, by OpenSSL verification code."""


def describe_certificate_error(error: BaseException) -> str:
    """Return an explanation and remedy for a rejected certificate, or an empty string for other errors."""
    if isinstance(error, ssl.SSLCertVerificationError):
        time_error = _CERTIFICATE_TIME_ERRORS.get(error.verify_code)
        if time_error:
            return f"its certificate {time_error}. Check the clocks of both machines"
        return f"it is not a judicator of this node's cluster ({error.verify_message})"
    if isinstance(error, ssl.SSLError) and "ALERT" in (error.reason or ""):
        alert = str(error.reason).lower().replace("_", " ")
        return (
            f"it refuses this node's certificate ({alert}). It may have expired, or be "
            "for another cluster. Join again with a new token in ACCORD_NODE_JOIN"
        )
    return ""


class RpcConnection:
    """One connection, for one caller at a time."""

    def __init__(self, sock: socket.socket, response_timeout: float, version: object) -> None:
        self.version = version
        """The dialer's version when the connection was opened."""
        self._sock = sock
        self._response_timeout = response_timeout
        self._frames = FramedSocket(sock, response_timeout)
        sock.settimeout(response_timeout)

    def call(self, method: CallCodec, message: bytes, sequence: int, wait: float) -> Any:
        """Return the call's result. Raises ResponseLost, or JudicatorError, after which the connection is
        reusable.
        """
        try:
            self._frames.send(message)
            size = self._frames.read_length(wait + self._response_timeout)
            return method.decode_response(self._frames.read_body(size), sequence)
        except ConnectionClosed as error:
            raise ResponseLost("the judicator closed the connection") from error
        except (OSError, BadFrameLength, MalformedMessage) as error:
            certificate_error = describe_certificate_error(error)
            lost = ResponseLost(
                certificate_error or str(error), timed_out=isinstance(error, TimeoutError)
            )
            lost.certificate_rejected = bool(certificate_error)
            raise lost from error

    def is_reusable(self) -> bool:
        """Return whether the connection is open and has no unread data."""
        try:
            os.read(self._sock.fileno(), 1)  # an unsolicited byte makes it unusable anyway
        except BlockingIOError:  # a socket with a timeout is non-blocking at the OS level
            return True
        except OSError:
            return False
        return False

    def close(self) -> None:
        """Close the connection. Idempotent."""
        self._sock.close()

    def abort(self) -> None:
        """Fail the call that another thread has in flight."""
        shut_down(self._sock, socket.SHUT_RDWR)


class _PoolState:
    """The connections of one process."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.lock = threading.Lock()
        self.idle: dict[str, list[RpcConnection]] = {}
        self.busy: dict[RpcConnection, str] = {}
        self.sequences = itertools.count(1)


class ConnectionPool:
    """Connections by address. Any number may be in use; up to ``max_idle`` idle ones are kept per address."""

    def __init__(
        self,
        max_idle: int,
        connect_timeout: float,
        response_timeout: float,
        dial: Dialer = PLAINTEXT_DIALER,
    ) -> None:
        self._max_idle = max_idle
        self._connect_timeout = connect_timeout
        self._response_timeout = response_timeout
        self._dialer = dial
        self._state = _PoolState()

    def call(self, address: str, method: CallCodec, arguments: tuple[Any, ...], wait: float) -> Any:
        """Call a judicator, which may delay its response by ``wait`` seconds.

        Raises the judicator's error, ConnectFailed, ResponseLost, or Invalid or TooLarge for bad
        arguments.
        """
        state = self._current_state()
        sequence = next(state.sequences) & 0x7FFFFFFF
        message = method.encode_request(sequence, arguments)
        connection = self._acquire(state, address)
        with state.lock:
            state.busy[connection] = address
        reusable = False
        try:
            result = connection.call(method, message, sequence, wait)
            reusable = True
        except JudicatorError as remote:
            reusable = True
            raise remote.error from None
        finally:  # also if a greenlet is killed or a signal handler raises
            self._release(state, address, connection, reusable=reusable)
        return result

    def close(self, address: str | None = None) -> None:
        """Close all idle connections, or those to ``address``. Calls in flight continue."""
        state = self._current_state()
        with state.lock:
            addresses = list(state.idle) if address is None else [address]
            idle = [c for target in addresses for c in state.idle.pop(target, ())]
        for connection in idle:
            connection.close()

    def reset(self, address: str | None = None) -> None:
        """Close all connections, or those to ``address``. Calls in flight fail."""
        self.close(address)
        state = self._current_state()
        with state.lock:
            busy = [c for c, target in state.busy.items() if address in (None, target)]
        for connection in busy:
            connection.abort()

    def _current_state(self) -> _PoolState:
        """Return this process's state. After a fork, the parent's is abandoned, because its lock may be
        held.
        """
        if self._state.pid != os.getpid():
            self._state = _PoolState()
        return self._state

    def _acquire(self, state: _PoolState, address: str) -> RpcConnection:
        version = self._dialer.version()
        while True:
            with state.lock:
                idle = state.idle.get(address)
                connection = idle.pop() if idle else None
            if connection is None:
                return self._open(address, version)
            if connection.version == version and connection.is_reusable():
                return connection
            connection.close()

    def _open(self, address: str, version: object) -> RpcConnection:
        try:
            sock = self._dialer.open(address, self._connect_timeout)
        except (OSError, ValueError) as error:  # ValueError: a non-numeric port
            certificate_error = describe_certificate_error(error)
            failure = ConnectFailed(f"{address}: {certificate_error or error}")
            failure.certificate_rejected = bool(certificate_error)
            raise failure from error
        set_tcp_options(sock)
        return RpcConnection(sock, self._response_timeout, version)

    def _release(
        self, state: _PoolState, address: str, connection: RpcConnection, *, reusable: bool
    ) -> None:
        with state.lock:
            state.busy.pop(connection, None)
            if reusable:
                idle = state.idle.setdefault(address, [])
                if len(idle) < self._max_idle:
                    idle.append(connection)
                    return
        connection.close()
