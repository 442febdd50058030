"""A socket as a sequence of frames: a length of four bytes, then so many bytes.

A connection may be idle for ever, but a frame that has begun may not stall.
"""

from __future__ import annotations

import mmap
import socket
import ssl
import struct
from collections.abc import Callable

FRAME = 8 << 20
"""The most bytes of one frame."""
PIECE = 64 << 10
"""Bytes asked of the socket at once."""

NOT_NOW = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
"""What a socket raises that would have to wait, and may not."""

_LENGTH = struct.Struct("!i")


class BadFrameLength(Exception):
    """The peer sent a length that no frame of ours has."""


class Cut(Exception):
    """The peer closed the connection."""


class Frames:
    """Reads and writes frames on a connected socket. For one thread at a time.

    ``stall`` is how many seconds a frame that has begun may take to come in whole, by ``now``;
    without ``now`` it is the longest pause between two pieces. Sending may pause as long.
    """

    def __init__(
        self, sock: socket.socket, stall: float, now: Callable[[], float] | None = None
    ) -> None:
        self._sock = sock
        self._stall = stall
        self._now = now
        self._rest = b""
        self._full = False
        self._until = 0.0

    @property
    def drained(self) -> bool:
        """True if all is read that had come at the last reading. TLS reads a record at a time."""
        return not (self._rest or self._full or isinstance(self._sock, ssl.SSLSocket))

    def begin(self, patience: float) -> int:
        """Wait for a frame and return its length. Raises Cut, BadFrameLength, OSError.

        With no patience it raises one of NOT_NOW unless a frame has begun.
        """
        if not self._rest:
            self._allow(patience)
            self._rest = self._piece()
        if self._now:
            self._until = self._now() + self._stall
        (size,) = _LENGTH.unpack(self._exactly(_LENGTH.size))
        if not 0 < size <= FRAME:
            raise BadFrameLength(f"a frame of {size} bytes; they have 1 to {FRAME}")
        return int(size)

    def body(self, size: int) -> bytes | mmap.mmap:
        """Return the frame that has begun. Raises Cut, TimeoutError, OSError."""
        return self._exactly(size) if size <= PIECE else self._mapped(size)

    def send(self, data: bytes) -> None:
        """Write a frame. Raises TimeoutError, OSError; the connection is of no use then."""
        whole = _LENGTH.pack(len(data)) + data
        try:
            sent = self._sock.send(whole) if len(data) <= PIECE else 0  # nearly always at once
        except NOT_NOW:
            sent = 0
        if sent < len(whole):
            self._allow(self._stall)
            self._sock.sendall(memoryview(whole)[sent:])

    def _allow(self, seconds: float) -> None:
        if self._sock.gettimeout() != seconds:  # setting it is a system call
            self._sock.settimeout(seconds)

    def _exactly(self, size: int) -> bytes:
        data = self._rest
        while len(data) < size:
            self._allow(self._left())
            data += self._piece()
        self._rest = data[size:]
        return data[:size]

    def _mapped(self, size: int) -> mmap.mmap:
        """Return a large frame, in memory that goes back to the system with its last reference."""
        frame = mmap.mmap(-1, size, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        view = memoryview(frame)
        have = min(len(self._rest), size)
        view[:have] = self._rest[:have]
        self._rest, self._full = self._rest[have:], True
        while have < size:
            self._allow(self._left())
            count = self._sock.recv_into(view[have:])
            if not count:
                raise Cut
            have += count
        return frame

    def _piece(self) -> bytes:
        found = self._sock.recv(PIECE)
        self._full = len(found) == PIECE
        if not found:
            raise Cut
        return found

    def _left(self) -> float:
        if not self._now:
            return self._stall
        left = self._until - self._now()
        if left <= 0:
            raise TimeoutError("a frame took too long to come in")
        return left
