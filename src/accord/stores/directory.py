"""Manage the files beside a single machine's SQLite database: detect a lost database, and reserve
disk space.

Boot uses this module too, so it imports no database driver.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path

from accord.core.model.errors import Corrupt
from accord.core.model.user import RESERVE_INODES
from accord.system import disk

TERM_FILE_NAME = "term"
"""The file in which the scheduler counts its periods as leader. If it exists, a server has run in
this directory.
"""
MAX_BALLAST_BYTES = 8 << 20
START_BYTES = 1 << 20
START_INODES = 40
"""The space and inodes that starting the server needs for pid files, sockets and settings."""


def check_not_lost(path: Path) -> None:
    """Raise Corrupt if the database is empty, or has vanished. SQLite would start a new one."""
    if path.exists():
        is_lost = not path.stat().st_size
        state = "is empty"
    else:
        is_lost = (path.parent / TERM_FILE_NAME).exists()
        state = "is missing"
    if is_lost:
        raise Corrupt(
            f"The database {path} {state}, so its tasks and users are lost. Restore a backup: accord "
            f"admin restore FILE --force. Or move {path.parent} away to start empty."
        )


class Ballast:
    """Placeholder files that reserve space, to be freed when the disk is full.

    The space is released in small steps, because the program that filled the disk would take any
    freed space that Accord does not use at once.
    """

    def __init__(self, directory: Path) -> None:
        self._path = directory / "ballast"
        self._inodes = directory / "ballast.d"

    @property
    def size(self) -> int:
        """The size of the placeholder file in bytes."""
        return self._path.stat().st_size if self._path.exists() else 0

    def reserve(self) -> None:
        """Grow the placeholder files to their full size, unless free space is low."""
        space = disk.measure(self._path.parent)
        size = min(MAX_BALLAST_BYTES, space.floor)
        is_low = space.free <= 4 * size or space.lacks_inodes(RESERVE_INODES + START_INODES)
        if is_low or (self.size >= size and self._inodes.exists()):
            return
        with suppress(OSError):  # the disk has filled meanwhile; a later call tries again
            self._inodes.mkdir(mode=0o700, exist_ok=True)
            for number in range(START_INODES):
                (self._inodes / str(number)).touch(0o600)
            with self._path.open("ab") as file:
                os.posix_fallocate(file.fileno(), 0, size)

    def release(self, size: int) -> bool:
        """Free up to ``size`` bytes. Return False if there were none."""
        if remaining := self.size:
            # Do not follow symlinks or block on a FIFO: root may run this in a directory that an
            # unprivileged user owns.
            descriptor = os.open(self._path, os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
            try:
                os.ftruncate(descriptor, max(0, remaining - size))
            finally:
                os.close(descriptor)
        return bool(remaining)

    def make_room_to_start(self) -> None:
        """Free the space that starting the server needs, if the disk is full."""
        if self._path.exists() and not disk.measure(self._path).has_room():
            self.release(START_BYTES)
            shutil.rmtree(self._inodes, ignore_errors=True)
