"""Files that stay in a box for the next case of a task: they are copied once for all cases on a slot.

The kernel tells the host (inotify) what a program does in the work directory. If it has touched one of these
files, the box is emptied, and they are copied again. If it has only added others, those are removed.
"""

from __future__ import annotations

import ctypes
import os
import struct

_EVENT = struct.Struct("iIII")
_NEW_FD = os.O_NONBLOCK | os.O_CLOEXEC
_CHANGES = 0x002 | 0x004 | 0x008 | 0x040 | 0x080 | 0x100 | 0x200 | 0x400 | 0x800
"""IN_MODIFY, ATTRIB, CLOSE_WRITE, MOVED_FROM, MOVED_TO, CREATE, DELETE, DELETE_SELF and MOVE_SELF."""
_OF_A_LINK = 0x0200_0000
"""IN_DONT_FOLLOW."""
_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_MOST_FILES = 10_000
_PIECE = 64 << 10

_libc = ctypes.CDLL(None, use_errno=True)


class StayingFiles:
    """The files below ``root`` that were copied from the file ``saved``. Raises OSError where the kernel
    cannot watch them. No program may run in the box meanwhile.
    """

    def __init__(self, root: int, saved: int) -> None:
        self.inodes: set[int] = set()
        self._names = {os.fsencode(name) for name in os.listdir(root)}
        self._saved = os.dup(saved)  # as long as it is open, no other file has its inode
        self._events = _checked(_libc.inotify_init1(_NEW_FD))
        try:
            self._root = self._watch(root)
        except BaseException:
            self.close()
            raise

    def _watch(self, folder: int) -> int:
        place = b"/proc/self/fd/%d" % folder
        watch = self._watched(place, 0)
        with os.scandir(folder) as entries:
            for entry in entries:
                self.inodes.add(entry.inode())
                if len(self.inodes) > _MOST_FILES:
                    raise OSError("there are too many files")
                if entry.is_dir(follow_symlinks=False):
                    below = os.open(entry.name, _FOLDER, dir_fd=folder)
                    try:
                        self._watch(below)
                    finally:
                        os.close(below)
                else:  # of its own, since what is done by another name is told with that
                    self._watched(place + b"/" + os.fsencode(entry.name), _OF_A_LINK)
        return watch

    def _watched(self, path: bytes, how: int) -> int:
        return _checked(_libc.inotify_add_watch(self._events, path, _CHANGES | how))

    def come_from(self, saved: int) -> bool:
        """Return whether they were copied from that file."""
        return os.path.sameopenfile(self._saved, saved)

    def touched(self) -> bool | None:
        """Return whether one of them was touched since the last look; None if there are only new files beside
        them. A folder in which there were others counts as touched: it still tells how many.
        """
        found: bool | None = False
        while events := self._read():
            at = 0
            while at < len(events):
                watch, _, _, length = _EVENT.unpack_from(events, at)
                at += _EVENT.size + length
                name = events[at - length : at].rstrip(b"\0")
                if not name or watch != self._root or name in self._names:  # or events were lost
                    found = True
                elif not found:
                    found = None
        return found

    def _read(self) -> bytes:
        try:
            return os.read(self._events, _PIECE)
        except BlockingIOError:
            return b""

    def close(self) -> None:
        """Forget them."""
        os.close(self._events)
        os.close(self._saved)


def _checked(fd: int) -> int:
    if fd < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return fd
