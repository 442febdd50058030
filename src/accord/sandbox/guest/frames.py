"""The framing protocol, over a stream socket, between the executor and either a sandbox's first process
or the helper process that starts sandboxes.

A frame is a list of byte strings, with optional descriptors. Neither end needs to trust the other.
The protocol is also used by a Python that cannot import accord, and by C code, so this module
imports only built-in modules, and numbers are sent as decimal strings.
"""

from __future__ import annotations

import _socket
import os
import struct
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

MAX_FRAME_BYTES = 8 << 20
"""The maximum size of a frame, which is more than the kernel accepts for a program's argv and
environment.
"""
MAX_CHUNK_BYTES = 64 << 10
"""The maximum bytes of file content in one frame."""
_MAX_FDS = 64
"""The most file descriptors in one frame. The request to start a sandbox has one for each generated
file, and two for each module of its runtime.
"""
_MAX_BUFFERED_BYTES = 2000
"""The most bytes that are buffered to be sent with the next frame. Any socket delivers this much at
once, so a frame's header is never split.
"""
_LENGTH_PREFIX = struct.Struct("!I")
_CREDENTIALS = struct.Struct("3i")
_ANCILLARY_BUFFER_BYTES = _socket.CMSG_SPACE(4 * _MAX_FDS) + _socket.CMSG_SPACE(_CREDENTIALS.size)


class ConnectionBroken(Exception):
    """The peer has disconnected, timed out or violated the protocol."""


class SandboxFrame:
    """A received frame: a verb, its arguments, descriptors and the sender's credentials."""

    def __init__(self, fields: list[bytes], fds: list[int], pid: int, uid: int) -> None:
        self.verb = fields[0] if fields else b""
        self.fields = fields[1:]
        self.fds = fds
        self.pid = pid
        """The sender's pid in the receiver's namespace; 0 without SO_PASSCRED."""
        self.uid = uid

    def close(self) -> None:
        """Close the descriptors that came with the frame."""
        while self.fds:
            os.close(self.fds.pop())


class FrameSocket:
    """One end of a connection. Not thread-safe. The timeout applies separately to a frame's header and
    body.
    """

    def __init__(self, sock: _socket.socket) -> None:
        self.socket = sock
        self._timeout = sock.gettimeout()
        self._send_buffer = b""

    def set_timeout(self, seconds: float) -> None:
        """Set the timeout for subsequent calls."""
        if seconds != self._timeout:
            self.socket.settimeout(seconds)
            self._timeout = seconds

    def send(self, *fields: bytes, fds: Sequence[int] = (), more: bool = False) -> None:
        """Send a frame. Raises ConnectionBroken if the peer is gone or the frame is too large.

        With ``more``, a short frame is buffered until the next one, so that the peer wakes only once. Such
        a frame must not have descriptors.
        """
        payload = b"".join([_LENGTH_PREFIX.pack(len(field)) + field for field in fields])
        if len(payload) > MAX_FRAME_BYTES:
            raise ConnectionBroken(f"a frame of {len(payload)} bytes")
        ancillary = [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, struct.pack(f"{len(fds)}i", *fds))]
        data = self._send_buffer + _LENGTH_PREFIX.pack(len(payload)) + payload
        self._send_buffer = b""
        if more and len(data) <= _MAX_BUFFERED_BYTES:
            self._send_buffer = data
            return
        try:
            sent = self.socket.sendmsg([data], ancillary if fds else [])
            if sent < len(data):
                self.socket.sendall(memoryview(data)[sent:])
        except OSError as error:
            raise ConnectionBroken(str(error)) from error

    def recv(self) -> SandboxFrame:
        """Return the next frame. Raises ConnectionBroken on EOF, a malformed frame or a timeout."""
        try:
            header, fds, pid, uid = self._recv_header()
            frame = SandboxFrame([], fds, pid, uid)
            try:
                fields = _parse_fields(self._recv_exactly(_LENGTH_PREFIX.unpack(header)[0]))
            except BaseException:
                frame.close()
                raise
        except OSError as error:
            raise ConnectionBroken(str(error)) from error
        return SandboxFrame(fields, fds, pid, uid)

    def _recv_header(self) -> tuple[bytes, list[int], int, int]:
        header, ancillary, flags, _ = self.socket.recvmsg(
            _LENGTH_PREFIX.size, _ANCILLARY_BUFFER_BYTES, _socket.MSG_CMSG_CLOEXEC
        )
        fds: list[int] = []
        pid = 0
        uid = 0
        for level, kind, data in ancillary:
            if level == _socket.SOL_SOCKET and kind == _socket.SCM_RIGHTS:
                fds.extend(struct.unpack(f"{len(data) // 4}i", data[: len(data) // 4 * 4]))
            elif level == _socket.SOL_SOCKET and kind == _socket.SCM_CREDENTIALS:
                pid, uid, _ = _CREDENTIALS.unpack(data[: _CREDENTIALS.size])
        has_lost_fds = flags & _socket.MSG_CTRUNC  # as when this process has too many open files
        if has_lost_fds or len(header) != _LENGTH_PREFIX.size:
            for fd in fds:
                os.close(fd)
            raise ConnectionBroken("descriptors were lost" if has_lost_fds else "closed")
        return header, fds, pid, uid

    def _recv_exactly(self, size: int) -> bytes:
        if size > MAX_FRAME_BYTES:
            raise ConnectionBroken(f"a frame of {size} bytes")
        chunks = []
        deadline = 0.0
        while size:
            chunk = self.socket.recv(size)
            if not chunk:
                raise ConnectionBroken("closed in the middle of a frame")
            chunks.append(chunk)
            size -= len(chunk)
            if size:
                deadline = self._check_deadline(deadline)
        return b"".join(chunks)

    def _check_deadline(self, deadline: float) -> float:
        """Return the deadline for the rest of the frame (0: not yet set). Raises ConnectionBroken once it
        has passed.

        The socket's timeout alone would let a peer stall the reader by sending one byte at a time.
        """
        timeout = self.socket.gettimeout()
        now = time.monotonic()  # noqa: TID251 - no Clock in the sandbox
        if timeout is not None and deadline and now > deadline:
            raise ConnectionBroken("a frame came in too slowly")
        return deadline or now + (timeout or 0.0)


def _parse_fields(payload: bytes) -> list[bytes]:
    fields = []
    end = 0
    payload_size = len(payload)
    while end < payload_size:
        start = end + _LENGTH_PREFIX.size
        if start > payload_size:
            raise ConnectionBroken("a field without a length")
        end = start + _LENGTH_PREFIX.unpack_from(payload, end)[0]
        if end > payload_size:
            raise ConnectionBroken("a field longer than its frame")
        fields.append(payload[start:end])
    return fields
