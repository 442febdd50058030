"""Watches files with inotify(7)."""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Iterator
from typing import NamedTuple

_EVENT_HEADER = struct.Struct("iIII")
_READ_BUFFER_BYTES = 64 << 10

_libc = ctypes.CDLL(None, use_errno=True)


class InotifyEvent(NamedTuple):
    """A change to a watched file, or to an entry of a watched directory."""

    watch: int
    """The watch id that ``add_watch`` returned; -1 if events were lost."""
    mask: int
    name: bytes
    """The entry's name; empty for the watched file itself."""


class Inotify:
    """One inotify instance. Raises OSError, for example if the user has too many instances or watches."""

    def __init__(self) -> None:
        self._fd = _check_errno(_libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))

    def add_watch(self, path: bytes, mask: int) -> int:
        return _check_errno(_libc.inotify_add_watch(self._fd, path, mask))

    def read_events(self) -> Iterator[InotifyEvent]:
        """Yield the pending events. Never blocks."""
        while True:
            try:
                events = os.read(self._fd, _READ_BUFFER_BYTES)
                offset = 0
            except BlockingIOError:
                return
            while offset < len(events):
                watch, mask, _, length = _EVENT_HEADER.unpack_from(events, offset)
                offset += _EVENT_HEADER.size + length
                yield InotifyEvent(watch, mask, events[offset - length : offset].rstrip(b"\0"))

    def close(self) -> None:
        os.close(self._fd)


def _check_errno(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
