"""A pool of connections to judicators. Multiplexed calls share one; any other call has its own.

A connection is closed after anything but a response to its own request, and is never reused after a fork.
All blocking happens in ``socket``, ``select`` and ``threading``, which gevent patches.
"""

from __future__ import annotations

import itertools
import os
import select
import socket
import ssl
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Protocol

import msgspec

from accord.rpc.binary import Frame, MalformedMessage, ThriftReader
from accord.rpc.frames import (
    WOULD_BLOCK_ERRORS,
    BadFrameLength,
    ConnectionClosed,
    FramedSocket,
    encode_frame,
    pop_frame,
)
from accord.rpc.methods import JudicatorError
from accord.rpc.sockets import dial, set_tcp_options, shut_down
from accord.system.clock import call_in_thread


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


_CONNECTION_ERRORS = (ConnectionClosed, OSError, BadFrameLength, MalformedMessage)
_READ_BYTES = 64 << 10


def _describe_loss(error: BaseException) -> ResponseLost:
    if isinstance(error, ConnectionClosed):
        return ResponseLost("the judicator closed the connection")
    certificate_error = describe_certificate_error(error)
    lost = ResponseLost(
        certificate_error or str(error) or "timed out", timed_out=isinstance(error, TimeoutError)
    )
    lost.certificate_rejected = bool(certificate_error)
    return lost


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
        except _CONNECTION_ERRORS as error:
            raise _describe_loss(error) from error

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


class _OpenCall:
    """A call on a shared connection. ``answered`` is released once it has a response or an error."""

    def __init__(self) -> None:
        self.response = b""
        self.answered = threading.Lock()
        self.answered.acquire()


class SharedConnection:
    """One connection with many calls in flight, whose responses are matched by sequence number.

    Its own thread reads them, and closes the socket at the end. A call that times out fails alone if
    other responses still arrive. Otherwise the judicator or the network hangs, and all calls fail.
    """

    def __init__(self, sock: socket.socket, response_timeout: float, version: object) -> None:
        self.version = version
        """The dialer's version when the connection was opened."""
        self.failure: BaseException | None = None
        self._sock = sock
        self._fd = sock.fileno()
        self._response_timeout = response_timeout
        self._calls: dict[int, _OpenCall] = {}
        self._response_count = 0
        self._received_bytes = 0
        self._is_retired = False
        self._send_lock = threading.Lock()
        self._lock = threading.Lock()
        """Guards the fields, and each use of the socket: a TLS socket must not be used by two threads."""
        sock.setblocking(False)
        threading.Thread(target=self._read_responses, name="rpc-responses", daemon=True).start()

    def call(self, method: CallCodec, message: bytes, sequence: int, wait: float) -> Any:
        """Return the call's result. Raises ResponseLost or JudicatorError."""
        call = _OpenCall()
        try:
            with self._lock:
                self._calls[sequence] = call
            self._send(encode_frame(message))
            self._wait_for_response(call, wait)
            if not call.response:
                raise ConnectionClosed
            return method.decode_response(call.response, sequence)
        except _CONNECTION_ERRORS as error:
            raise _describe_loss(self.abort(error)) from error
        finally:
            with self._lock:
                del self._calls[sequence]
            if self._is_retired:
                self.close()

    def _wait_for_response(self, call: _OpenCall, wait: float) -> None:
        """Raise ResponseLost if only this call is overdue, or TimeoutError if the connection is silent."""
        if call.answered.acquire(timeout=wait):
            return
        response_count = self._response_count
        while True:  # on a slow link, a large response may still be arriving
            received_bytes = self._received_bytes
            if call.answered.acquire(timeout=self._response_timeout):
                return
            if self._response_count != response_count:
                raise ResponseLost("timed out", timed_out=True)
            if self._received_bytes == received_bytes:
                raise TimeoutError

    def _send(self, frame: bytes) -> None:
        remaining = memoryview(frame)
        with self._send_lock:
            try:
                while remaining:
                    remaining = remaining[self._send_some(remaining) :]
            finally:
                if 0 < len(remaining) < len(frame):  # also if the greenlet was killed
                    self.abort(OSError("a request was interrupted"))

    def _send_some(self, data: memoryview) -> int:
        try:
            with self._lock:
                if self.failure is not None:
                    raise ConnectionClosed
                return self._sock.send(data)
        except WOULD_BLOCK_ERRORS:
            if not self._wait_for(select.POLLOUT, self._response_timeout):
                raise TimeoutError from None
            return 0

    def _wait_for(self, event: int, timeout: float | None) -> bool:
        poll = select.poll()
        poll.register(self._fd, event)
        return bool(poll.poll(None if timeout is None else timeout * 1000))

    def _read_responses(self) -> None:
        received = bytearray()
        try:
            while True:
                received += self._receive()
                while (response := pop_frame(received)) is not None:
                    self._response_count += 1
                    call = self._calls.get(ThriftReader(response).header.sequence)
                    if call is not None and not call.response:
                        call.response = response
                        call.answered.release()
        except _CONNECTION_ERRORS as error:
            self.abort(error)
        with self._lock:
            self._sock.close()
            for call in self._calls.values():
                if not call.response:
                    call.answered.release()

    def _receive(self) -> bytes:
        with self._lock:
            is_buffered = isinstance(self._sock, ssl.SSLSocket) and self._sock.pending()
        if not is_buffered:
            self._wait_for(select.POLLIN, None)
        try:
            with self._lock:
                data = self._sock.recv(_READ_BYTES)
        except WOULD_BLOCK_ERRORS:
            return b""
        if not data:
            raise ConnectionClosed
        self._received_bytes += len(data)
        return data

    def close(self) -> None:
        """Close the connection once no call is in flight. Idempotent."""
        self._is_retired = True
        if not self._calls:
            self.abort()

    def abort(self, error: BaseException | None = None) -> BaseException:
        """Fail all calls, and return the first error that has ended the connection."""
        with self._lock:
            if self.failure is None:
                self.failure = error or ConnectionClosed()
                shut_down(self._sock, socket.SHUT_RDWR)
            return self.failure


class _PoolState:
    """The connections of one process."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.lock = threading.Lock()
        self.idle: dict[str, list[RpcConnection]] = {}
        self.busy: dict[RpcConnection, str] = {}
        self.shared: dict[str, SharedConnection] = {}
        self.opening: dict[str, Future[SharedConnection]] = {}
        """The shared connections that are being opened, so that callers wait for one attempt together."""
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

    def call(
        self,
        address: str,
        method: CallCodec,
        arguments: tuple[Any, ...],
        wait: float,
        *,
        is_multiplexed: bool = False,
    ) -> Any:
        """Call a judicator, which may delay its response by ``wait`` seconds.

        Raises the judicator's error, ConnectFailed, ResponseLost, or Invalid or TooLarge for bad
        arguments.
        """
        state = self._current_state()
        sequence = next(state.sequences) & 0x7FFFFFFF
        message = method.encode_request(sequence, arguments)

        if is_multiplexed:
            try:
                return self._share(state, address).call(method, message, sequence, wait)
            except JudicatorError as remote:
                raise remote.error from None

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
        """Close all connections, or those to ``address``, once they are idle."""
        state = self._current_state()
        with state.lock:
            addresses = list(state.idle) if address is None else [address]
            idle = [c for target in addresses for c in state.idle.pop(target, ())]
            shared = [c for target, c in state.shared.items() if address in (None, target)]
            state.shared = {target: c for target, c in state.shared.items() if c not in shared}
        for connection in idle:
            connection.close()
        for shared_connection in shared:
            shared_connection.close()

    def reset(self, address: str | None = None) -> None:
        """Close all connections, or those to ``address``. Calls in flight fail."""
        state = self._current_state()
        with state.lock:
            busy: list[RpcConnection | SharedConnection] = [
                *(c for c, target in state.busy.items() if address in (None, target)),
                *(c for target, c in state.shared.items() if address in (None, target)),
            ]
        self.close(address)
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
                return RpcConnection(self._open(address), self._response_timeout, version)
            if connection.version == version and connection.is_reusable():
                return connection
            connection.close()

    def _share(self, state: _PoolState, address: str) -> SharedConnection:
        """Return the shared connection to a judicator, opening it if necessary. Raises ConnectFailed."""
        version = self._dialer.version()
        with state.lock:
            current = state.shared.get(address)
            if current is not None and current.failure is None and current.version == version:
                return current
            opening = state.opening.get(address)
            if opening is None:
                opening = state.opening[address] = call_in_thread(
                    partial(self._open_shared, state, address, version), "rpc-connect"
                )
        return opening.result()

    def _open_shared(self, state: _PoolState, address: str, version: object) -> SharedConnection:
        try:
            connection = SharedConnection(self._open(address), self._response_timeout, version)
            with state.lock:
                previous = state.shared.get(address)
                state.shared[address] = connection
        finally:
            with state.lock:
                del state.opening[address]
        if previous is not None:
            previous.close()
        return connection

    def _open(self, address: str) -> socket.socket:
        try:
            sock = self._dialer.open(address, self._connect_timeout)
        except (OSError, ValueError) as error:  # ValueError: a non-numeric port
            certificate_error = describe_certificate_error(error)
            failure = ConnectFailed(f"{address}: {certificate_error or error}")
            failure.certificate_rejected = bool(certificate_error)
            raise failure from error
        set_tcp_options(sock)
        return sock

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
