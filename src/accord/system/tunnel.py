"""Carries many TCP connections over one channel of frames, with a bounded buffer for each.

An executor has one end of a tunnel, and ``accord docker`` the other. Neither trusts its peer. Only the
executor's end opens connections.

A frame has a kind (1 byte), a connection's number (8) and a value (4), in network byte order. The value is
the port for OPEN, the size of the bytes that follow for DATA, and a further allowance of bytes for CREDIT.
END closes one direction. CLOSE is each side's last frame, and without an END before it stands for a reset.
"""

from __future__ import annotations

import contextlib
import enum
import itertools
import selectors
import socket
import struct
import threading
from collections.abc import Callable, Iterator

from accord.system.clock import SystemClock, call_in_thread

MAX_CONNECTIONS = 64
WINDOW_BYTES = 256 << 10
"""How far a sender may be ahead of the program that reads a connection."""
_MAX_DATA_BYTES = 128 << 10
_HEADER = struct.Struct("!BQI")
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)
"""A ``struct linger`` with no time to linger."""
_BLOCKED_POLL_SECONDS = 0.5


class Kind(enum.IntEnum):
    """The first byte of a frame."""

    OPEN = 1
    DATA = 2
    CREDIT = 3
    END = 4
    CLOSE = 5


class BadFrame(ValueError):
    """The peer has broken the protocol."""


def encode_frame(kind: Kind, number: int, value: int = 0, data: bytes = b"") -> bytes:
    return _HEADER.pack(kind, number, len(data) or value) + data


def decode_frames(frames: bytes) -> Iterator[tuple[Kind, int, int, bytes]]:
    """Yield the kind, number, value and data of whole frames. Raises BadFrame."""
    offset = 0
    while offset < len(frames):
        try:
            code, number, value = _HEADER.unpack_from(frames, offset)
            kind = Kind(code)
        except (struct.error, ValueError) as error:
            raise BadFrame("A frame's header is cut off, or has an unknown kind.") from error

        start = offset + _HEADER.size
        offset = start + (value if kind is Kind.DATA else 0)
        if offset > len(frames):
            raise BadFrame("A frame's data is cut off.")
        yield kind, number, value, frames[start:offset]


def reset_on_close(connection: socket.socket) -> None:
    """Let the program see an error, instead of an end that it would take for a whole response."""
    with contextlib.suppress(OSError):  # it has been reset already
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)


class _Connection:
    """One end of a connection. One thread reads its socket, and another writes to it."""

    def __init__(
        self, number: int, send: Callable[[bytes], None], pause: Callable[[], None]
    ) -> None:
        self._number = number
        self._send = send
        self._pause = pause

        self._changed = threading.Condition()
        self._socket: socket.socket | None = None
        self._credit = WINDOW_BYTES
        self._inbox = bytearray()
        self._uncredited_bytes = 0
        self._is_broken = False
        """True once its own socket has failed."""
        self._has_peer_ended = False
        self._has_peer_closed = False

    @property
    def awaits_peer(self) -> bool:
        """Whether the peer may still send data."""
        return not (self._has_peer_ended or self._has_peer_closed)

    def receive(self, kind: Kind, value: int = 0, data: bytes = b"") -> None:
        """Apply a frame of the peer. This never waits for the socket. Raises BadFrame."""
        with self._changed:
            if self._has_peer_closed:  # closing the tunnel can overtake frames
                return
            if kind is Kind.DATA:
                if self._has_peer_ended or self._uncredited_bytes + len(data) > WINDOW_BYTES:
                    raise BadFrame("A connection's data exceeds its credit, or follows its end.")
                self._uncredited_bytes += len(data)
                self._inbox += data
            elif kind is Kind.CREDIT:
                self._credit += value
            elif kind is Kind.END:
                self._has_peer_ended = True
            else:
                self._has_peer_closed = True
                self._wake_reader()
            self._changed.notify_all()

    def _wake_reader(self) -> None:
        if self._socket is not None:
            with contextlib.suppress(OSError):  # it is not connected any more
                self._socket.shutdown(socket.SHUT_RD)

    def relay(self, local: socket.socket) -> None:
        """Return once both directions have ended. Raises RuntimeError if no thread can start."""
        local.settimeout(None)
        with contextlib.suppress(OSError):  # it has been reset already, as reading shows
            local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        with self._changed:
            self._socket = local
        try:
            writing = call_in_thread(lambda: self._write_all(local), "tunnel")
            self._read_all(local)
            writing.result()
        finally:
            with self._changed:
                self._socket = None

        if self._is_broken or not self._has_peer_ended:
            reset_on_close(local)

    def wait_for_end(self, timeout: float) -> None:
        with self._changed:
            self._changed.wait_for(lambda: not self.awaits_peer, timeout)

    def wait_for_close(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._has_peer_closed)

    def _break(self) -> None:
        with self._changed:
            self._is_broken = True
            self._wake_reader()
            self._changed.notify_all()

    def _read_all(self, local: socket.socket) -> None:
        while size := self._wait_for_credit():
            try:
                data = local.recv(size)
            except OSError:
                self._break()
                return
            if not data:
                break

            with self._changed:
                self._credit -= len(data)
            self._send(encode_frame(Kind.DATA, self._number, data=data))
            self._pause()

        if not (self._is_broken or self._has_peer_closed):
            self._send(encode_frame(Kind.END, self._number))

    def _wait_for_credit(self) -> int:
        """Return how many bytes may be sent, or 0 if no more ever will."""
        with self._changed:
            self._changed.wait_for(lambda: self._credit or self._has_peer_closed or self._is_broken)
            return 0 if self._has_peer_closed else min(self._credit, _MAX_DATA_BYTES)

    def _write_all(self, local: socket.socket) -> None:
        written_bytes = 0
        try:
            while data := self._take_inbox():
                self._write(local, data)
                self._pause()

                # Most requests and responses are small, and so need no further frame.
                written_bytes += len(data)
                if written_bytes >= WINDOW_BYTES // 2:
                    with self._changed:
                        self._uncredited_bytes -= written_bytes
                    self._send(encode_frame(Kind.CREDIT, self._number, written_bytes))
                    written_bytes = 0

            if self._has_peer_ended:
                local.shutdown(socket.SHUT_WR)
        except OSError:
            self._break()

    def _take_inbox(self) -> bytes:
        """Return the next bytes for the socket, or none at the end."""
        with self._changed:
            self._changed.wait_for(lambda: self._inbox or not self.awaits_peer or self._is_broken)
            data = bytes(self._inbox)
            self._inbox.clear()
            return data

    def _write(self, local: socket.socket, data: bytes) -> None:
        """Like ``sendall``, but stop waiting for a program that does not read once the peer has reset."""
        rest = memoryview(data)
        while rest:
            try:
                rest = rest[local.send(rest, socket.MSG_DONTWAIT) :]
            except BlockingIOError:
                if self._has_peer_closed and not self._has_peer_ended:
                    raise
                with selectors.PollSelector() as selector:
                    selector.register(local, selectors.EVENT_WRITE)
                    selector.select(_BLOCKED_POLL_SECONDS)


class Tunnel:
    """One end of a tunnel. Thread-safe. The callers own the sockets, and close them.

    Args:
        send: passes whole frames to the peer, in the order of each thread's calls. It may wait, but
            must not raise.
        pause: called between chunks, to limit the CPU time.
    """

    def __init__(
        self, send: Callable[[bytes], None], pause: Callable[[], None] = lambda: None
    ) -> None:
        self._send = send
        self._pause = pause
        self._lock = threading.Lock()
        self._numbers = itertools.count()
        self._connections: dict[int, _Connection] = {}
        self._is_closed = False

    def receive(self, frames: bytes, on_open: Callable[[int, int], None] | None = None) -> None:
        """Apply whole frames of the peer, without waiting. Raises BadFrame.

        ``on_open`` receives a new connection's number and port. Another thread must then ``answer`` it.
        """
        for kind, number, value, data in decode_frames(frames):
            if kind is Kind.OPEN:
                if on_open is None:
                    raise BadFrame("Only the workspace can open a connection.")
                self._add(number)
                on_open(number, value)
            elif connection := self._connections.get(number):  # or else this end has closed it
                connection.receive(kind, value, data)

    def _add(self, number: int) -> _Connection:
        connection = _Connection(number, self._send, self._pause)
        with self._lock:
            if number in self._connections or len(self._connections) >= MAX_CONNECTIONS:
                raise BadFrame("There are too many connections, or two with one number.")
            self._connections[number] = connection
            if self._is_closed:
                connection.receive(Kind.CLOSE)
        return connection

    def open(self, port: int, local: socket.socket) -> None:
        """Relay a socket to a port at the other end, until it ends. At most ``MAX_CONNECTIONS`` at a time."""
        number = next(self._numbers)
        connection = self._add(number)
        try:
            self._send(encode_frame(Kind.OPEN, number, port))
            connection.relay(local)
            self._send(encode_frame(Kind.CLOSE, number))
            # So the peer never has more connections than this end.
            connection.wait_for_close()
        finally:
            with self._lock:
                del self._connections[number]

    def answer(self, number: int, local: socket.socket | None) -> None:
        """Relay a connection that the peer has opened to a socket, until it ends. Without one, reset it."""
        if local is not None:
            self._connections[number].relay(local)
        with self._lock:
            del self._connections[number]
        self._send(encode_frame(Kind.CLOSE, number))

    def _list_connections(self) -> list[_Connection]:
        with self._lock:
            return [*self._connections.values()]

    @property
    def has_senders(self) -> bool:
        """Whether the peer may still send data on some connection."""
        return any(connection.awaits_peer for connection in self._list_connections())

    def drain(self, timeout: float) -> None:
        """End the present connections, after waiting for up to ``timeout`` seconds for the peer's data."""
        clock = SystemClock()
        deadline = clock.monotonic() + timeout
        for connection in self._list_connections():
            connection.wait_for_end(max(0.0, deadline - clock.monotonic()))
            connection.receive(Kind.CLOSE)

    def close(self) -> None:
        """End all connections, including later ones."""
        with self._lock:
            self._is_closed = True
        self.drain(0.0)
