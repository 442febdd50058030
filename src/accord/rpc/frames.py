"""Framing on a socket: a four-byte length, followed by that many bytes.

A connection may be idle indefinitely, but a frame that has started must not stall.
"""

from __future__ import annotations

import mmap
import socket
import ssl
import struct
from collections.abc import Callable
from typing import TypeVar

MAX_FRAME_BYTES = 8 << 20
RECV_BYTES = 64 << 10
_MAX_HEAP_FRAME_BYTES = (1 << 20) + RECV_BYTES
"""Enough for a chunk of a blob. A new mapping for each would cost more than the rest of its transfer."""

WOULD_BLOCK_ERRORS = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)

_LENGTH = struct.Struct("!i")
_Buffer = TypeVar("_Buffer", bytearray, mmap.mmap)


class BadFrameLength(Exception):
    """The peer sent a frame length that is out of range."""


class ConnectionClosed(Exception):
    """The peer closed the connection."""


class FramedSocket:
    """Reads and writes frames on a connected socket. Not thread-safe.

    With a ``now`` clock, ``stall_timeout`` is the seconds allowed to receive a whole frame; without one,
    the seconds allowed between two reads. It also limits sending.
    """

    def __init__(
        self, sock: socket.socket, stall_timeout: float, now: Callable[[], float] | None = None
    ) -> None:
        self._sock = sock
        self._stall_timeout = stall_timeout
        self._now = now
        self._buffer = b""
        self._may_have_more = False
        self._deadline = 0.0

    @property
    def is_drained(self) -> bool:
        """True if the last read consumed all available data. Never for TLS, which reads one record at a
        time.
        """
        return not (self._buffer or self._may_have_more or isinstance(self._sock, ssl.SSLSocket))

    def read_length(self, timeout: float) -> int:
        """Wait up to ``timeout`` seconds for a frame to start, and return its length.

        Raises ConnectionClosed, BadFrameLength or OSError. With a timeout of 0, raises one of
        WOULD_BLOCK_ERRORS if no frame has started.
        """
        if not self._buffer:
            self._set_timeout(timeout)
            self._buffer = self._recv()
        if self._now:
            self._deadline = self._now() + self._stall_timeout
        (size,) = _LENGTH.unpack(self._read_exactly(_LENGTH.size))
        if not 0 < size <= MAX_FRAME_BYTES:
            raise BadFrameLength(
                f"a frame of {size} bytes; the size must be 1 to {MAX_FRAME_BYTES}"
            )
        return int(size)

    def read_body(self, size: int) -> bytes | mmap.mmap:
        """Read the body after ``read_length``. Raises ConnectionClosed, TimeoutError or OSError."""
        if size <= RECV_BYTES:
            return self._read_exactly(size)
        if size <= _MAX_HEAP_FRAME_BYTES:
            return bytes(self._read_into(bytearray(size)))
        # An anonymous mapping returns to the OS when it is freed.
        return self._read_into(mmap.mmap(-1, size, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS))

    def send(self, data: bytes) -> None:
        """Write a frame. Raises TimeoutError or OSError, after which the connection is unusable."""
        frame = _LENGTH.pack(len(data)) + data
        try:
            sent = self._sock.send(frame) if len(data) <= RECV_BYTES else 0  # the fast path
        except WOULD_BLOCK_ERRORS:
            sent = 0
        if sent < len(frame):
            self._set_timeout(self._stall_timeout)
            self._sock.sendall(memoryview(frame)[sent:])

    def _set_timeout(self, seconds: float) -> None:
        if self._sock.gettimeout() != seconds:  # setting it is a system call
            self._sock.settimeout(seconds)

    def _read_exactly(self, size: int) -> bytes:
        data = self._buffer
        while len(data) < size:
            self._set_timeout(self._seconds_left())
            data += self._recv()
        self._buffer = data[size:]
        return data[:size]

    def _read_into(self, frame: _Buffer) -> _Buffer:
        view, size = memoryview(frame), len(frame)
        received = min(len(self._buffer), size)
        view[:received] = self._buffer[:received]
        self._buffer, self._may_have_more = self._buffer[received:], True
        while received < size:
            self._set_timeout(self._seconds_left())
            count = self._sock.recv_into(view[received:])
            if not count:
                raise ConnectionClosed
            received += count
        return frame

    def _recv(self) -> bytes:
        data = self._sock.recv(RECV_BYTES)
        self._may_have_more = len(data) == RECV_BYTES
        if not data:
            raise ConnectionClosed
        return data

    def _seconds_left(self) -> float:
        if not self._now:
            return self._stall_timeout
        remaining = self._deadline - self._now()
        if remaining <= 0:
            raise TimeoutError("a frame took too long to come in")
        return remaining
