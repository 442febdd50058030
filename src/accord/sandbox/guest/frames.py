"""Frames over a stream socket between the executor, its spawner, and the init of a box.

A frame is a list of byte strings, with descriptors beside it. Each end may distrust the other. A Python
without accord and a program in C read it, so this imports only built-in modules, and numbers are decimal
text.
"""

from __future__ import annotations

import _socket
import os
import struct
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

LARGEST_FRAME = 8 << 20
"""Bytes; more than the kernel takes as argv and environment of one program."""
LARGEST_CHUNK = 64 << 10
"""Bytes of a file in one frame."""
_MOST_FDS = 16
_MOST_HELD = 2000
"""Bytes that every socket delivers in one piece: the head of a frame must not be cut."""
_LENGTH = struct.Struct("!I")
_CREDENTIALS = struct.Struct("3i")
_BESIDE = _socket.CMSG_SPACE(4 * _MOST_FDS) + _socket.CMSG_SPACE(_CREDENTIALS.size)


class ConnectionBroken(Exception):
    """The other end is gone, or does not keep to the format."""


class BoxFrame:
    """A received frame: a verb, its arguments, descriptors, and who sent it."""

    def __init__(self, fields: list[bytes], fds: list[int], pid: int, uid: int) -> None:
        self.verb = fields[0] if fields else b""
        self.fields = fields[1:]
        self.fds = fds
        self.pid = pid
        """The sender as the kernel names it here; 0 where credentials were not asked for."""
        self.uid = uid

    def close(self) -> None:
        """Close the descriptors that came along."""
        while self.fds:
            os.close(self.fds.pop())


class FrameSocket:
    """One end of a connection, for one thread. A frame may take two time-outs."""

    def __init__(self, sock: _socket.socket) -> None:
        self.socket = sock
        self._timeout = sock.gettimeout()
        self._held = b""

    def set_timeout(self, seconds: float) -> None:
        """Set how many seconds a call may wait from now on."""
        if seconds != self._timeout:
            self.socket.settimeout(seconds)
            self._timeout = seconds

    def send(self, *fields: bytes, fds: Sequence[int] = (), more: bool = False) -> None:
        """Send a frame. With ``more`` a short one without descriptors waits for the next, so that the other
        end wakes only once. Raises ConnectionBroken where nobody is there to read it.
        """
        payload = b"".join([_LENGTH.pack(len(field)) + field for field in fields])
        if len(payload) > LARGEST_FRAME:
            raise ConnectionBroken(f"a frame of {len(payload)} bytes")
        beside = [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, struct.pack(f"{len(fds)}i", *fds))]
        whole, self._held = self._held + _LENGTH.pack(len(payload)) + payload, b""
        if more and len(whole) <= _MOST_HELD:
            self._held = whole
            return
        try:
            sent = self.socket.sendmsg([whole], beside if fds else [])
            if sent < len(whole):
                self.socket.sendall(memoryview(whole)[sent:])
        except OSError as error:
            raise ConnectionBroken(str(error)) from error

    def recv(self) -> BoxFrame:
        """Return the next frame. Raises ConnectionBroken at the end, on nonsense, and when time runs out."""
        try:
            head, fds, pid, uid = self._head()
            frame = BoxFrame([], fds, pid, uid)
            try:
                fields = _fields(self._exactly(_LENGTH.unpack(head)[0]))
            except BaseException:
                frame.close()
                raise
        except OSError as error:
            raise ConnectionBroken(str(error)) from error
        return BoxFrame(fields, fds, pid, uid)

    def _head(self) -> tuple[bytes, list[int], int, int]:
        head, beside, _, _ = self.socket.recvmsg(_LENGTH.size, _BESIDE, _socket.MSG_CMSG_CLOEXEC)
        fds: list[int] = []
        pid = uid = 0
        for level, kind, data in beside:
            if level == _socket.SOL_SOCKET and kind == _socket.SCM_RIGHTS:
                fds.extend(struct.unpack(f"{len(data) // 4}i", data[: len(data) // 4 * 4]))
            elif level == _socket.SOL_SOCKET and kind == _socket.SCM_CREDENTIALS:
                pid, uid, _ = _CREDENTIALS.unpack(data[: _CREDENTIALS.size])
        if len(head) != _LENGTH.size:
            for fd in fds:
                os.close(fd)
            raise ConnectionBroken("closed")
        return head, fds, pid, uid

    def _exactly(self, size: int) -> bytes:
        if size > LARGEST_FRAME:
            raise ConnectionBroken(f"a frame of {size} bytes")
        parts = []
        until = 0.0
        while size:
            part = self.socket.recv(size)
            if not part:
                raise ConnectionBroken("closed in the midst of a frame")
            parts.append(part)
            size -= len(part)
            if size:
                until = self._in_time(until)
        return b"".join(parts)

    def _in_time(self, until: float) -> float:
        """Return when the rest of a frame must be there."""
        patience = self.socket.gettimeout()
        now = time.monotonic()  # noqa: TID251 - no clock is sent in
        if patience is not None and until and now > until:
            raise ConnectionBroken("a frame came in too slowly")
        return until or now + (patience or 0.0)


def _fields(payload: bytes) -> list[bytes]:
    fields, at = [], 0
    while at < len(payload):
        if len(payload) - at < _LENGTH.size:
            raise ConnectionBroken("a field without a length")
        (size,) = _LENGTH.unpack_from(payload, at)
        at += _LENGTH.size
        if size > len(payload) - at:
            raise ConnectionBroken("a field longer than its frame")
        fields.append(payload[at : at + size])
        at += size
    return fields
