"""Reads HTTP messages from a socket, one after the other, in linear time."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress

import gevent
from gevent import socket

from accord.gateway.proxy.messages import END_OF_HEAD, LAST_CHUNK, encode_chunk

READ_BYTES = 64 << 10
MAX_HEAD_BYTES = 64 << 10
"""The size of uWSGI's buffer for a request's head."""
_MAX_LINE_BYTES = 4 << 10
"""The maximum length of a chunk's size line, and of a trailer field."""
_MAX_TRAILER_FIELDS = 100
_CHUNK_SIZE_PATTERN = re.compile(rb"([0-9A-Fa-f]{1,16})[ \t]*(;[\t -~]*)?\r\n")
_TRAILER_PATTERN = re.compile(rb"[\w-]+:[\t -~]*\r\n")
_DISCARD_PAUSE_SECONDS = 0.2


class FramingError(OSError):
    """The peer has sent something that cannot be delimited, so the connection is of no further use."""


class MessageReader:
    """A socket with a buffer, which keeps the bytes that belong to the next message.

    Methods raise ConnectionError if the peer closes the connection early, and other OSErrors.
    """

    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock
        self._buffer = bytearray()
        self.has_discarded = False
        """True if bytes were dropped, so that the next message cannot be read."""

    @property
    def buffered_bytes(self) -> int:
        return len(self._buffer)

    def wait_for_data(self) -> None:
        if not self._buffer:
            self._receive()

    def read_head(self) -> bytes:
        """Return a head, with its empty line. Raises FramingError if it exceeds ``MAX_HEAD_BYTES``."""
        # Some clients send a line break after a body (RFC 9112, section 2.2).
        return self._read_through(END_OF_HEAD, MAX_HEAD_BYTES).removeprefix(b"\r\n")

    def read_exactly(self, size: int) -> Iterator[bytes]:
        """Yield the next ``size`` bytes in parts, as they arrive."""
        while size:
            self.wait_for_data()
            part = self._take(size)
            size -= len(part)
            yield part

    def read_chunked(self) -> Iterator[bytes]:
        """Yield a chunked body as it arrives, encoded again without extensions and trailers.

        ``LAST_CHUNK`` comes only after a complete body. Raises FramingError.
        """
        while size := self._read_chunk_size():
            yield from map(encode_chunk, self.read_exactly(size))
            self._read_through(b"\r\n", len(b"\r\n"))
            gevent.sleep(0)  # a flood of tiny chunks must not starve other connections
        for _ in range(_MAX_TRAILER_FIELDS):
            line = self._read_through(b"\r\n", _MAX_LINE_BYTES)
            if line == b"\r\n":
                yield LAST_CHUNK
                return
            if not _TRAILER_PATTERN.fullmatch(line):
                break
        raise FramingError("The trailer of a chunked body is malformed.")

    def read_until_closed(self) -> Iterator[bytes]:
        """Yield everything up to the end of the connection."""
        if self._buffer:
            yield self._take(len(self._buffer))
        while part := self.socket.recv(READ_BYTES):
            yield part

    def wait_for_disconnect(self) -> None:
        """Return when the peer has disconnected. A request that it sends meanwhile stays in the buffer."""
        with suppress(OSError):
            while True:
                self._receive()
                if len(self._buffer) > MAX_HEAD_BYTES:
                    # The end of the connection shows only after all of its data has been read.
                    self._buffer.clear()
                    self.has_discarded = True
                    gevent.sleep(_DISCARD_PAUSE_SECONDS)

    def _read_chunk_size(self) -> int:
        match = _CHUNK_SIZE_PATTERN.fullmatch(self._read_through(b"\r\n", _MAX_LINE_BYTES))
        if match is None:
            raise FramingError("The size of a chunk is malformed.")
        return int(match[1], 16)

    def _read_through(self, delimiter: bytes, max_bytes: int) -> bytes:
        start = 0
        while (position := self._buffer.find(delimiter, start, max_bytes)) < 0:
            if len(self._buffer) >= max_bytes:
                raise FramingError(f"A line or head is longer than {max_bytes} bytes.")
            start = max(0, len(self._buffer) - len(delimiter))
            self._receive()
        return self._take(position + len(delimiter))

    def _take(self, max_bytes: int) -> bytes:
        part = bytes(self._buffer[:max_bytes])
        del self._buffer[:max_bytes]
        return part

    def _receive(self) -> None:
        received = self.socket.recv(READ_BYTES)
        if not received:
            raise ConnectionError("The peer has disconnected.")
        self._buffer += received
