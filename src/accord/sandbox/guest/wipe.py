"""Empty a box between two tasks of one user, from inside it, once every process of the run is dead.

If something cannot be emptied, the box is thrown away. The host then compares the file systems' own counts
with those of the fresh box, so a file that hides is found as well.
"""

from __future__ import annotations

import os
import stat
import time

from accord.sandbox.guest.snapshot import set_times

_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_DEEPEST = 64
_PATIENCE = 0.05
"""Seconds; a fresh box costs less than a longer wipe."""
_LOOK = 128
"""Entries between two looks at the clock."""
_MODES = (0o755, 0o1777, 0o1777)
_TERMINALS = {"/dev/pts": 0o755, "/dev/pts/ptmx": 0o666}
"""By which programs make some; their modes are the program's to change."""
_TABLES = (
    *("/proc/sysvipc/shm", "/proc/sysvipc/sem", "/proc/sysvipc/msg"),
    *("/proc/self/net/dev", "/proc/self/net/unix"),
)
_MOST_TABLE = 4096


class Dirty(Exception):
    """The box cannot be made as new; the message says what is left."""


class Wiper:
    """Wipes one box; made before the first program runs, so that it knows what new looks like."""

    def __init__(self, roots: list[int], *, namespaces: bool = True) -> None:
        self._roots = roots
        self._queues = os.open("/dev/mqueue", _FOLDER) if namespaces else -1
        tables = _TABLES if namespaces else ()
        self._tables = [os.open(path, os.O_RDONLY | os.O_CLOEXEC) for path in tables]
        self._new = self._read()

    def wipe(self, staying: frozenset[int] = frozenset()) -> None:
        """Empty it, but for the files in the work directory that have these inodes."""
        until = time.monotonic() + _PATIENCE  # noqa: TID251 - no clock is sent in
        emptying = _Emptying(until, staying)
        for root, mode in zip(self._roots, _MODES):  # noqa: B905 - Python 3.8 has no strict
            if emptying.staying:
                mode = stat.S_IMODE(os.fstat(root).st_mode)
            os.fchmod(root, 0o700)
            emptying.empty(root, _DEEPEST)
            _as_made(root, mode)
            emptying.staying = frozenset()  # other places have the same numbers
        if self._queues >= 0:
            if os.listdir(self._queues):  # noqa: PTH208 - pathlib is slow to import
                raise Dirty("a message queue is left")
            for path, mode in _TERMINALS.items():
                # Without a user namespace they are root's, and neither we nor programs can change them.
                if stat.S_IMODE(os.stat(path).st_mode) != mode:  # noqa: PTH116 - as above
                    os.chmod(path, mode)  # noqa: PTH101 - as above
        if self._read() != self._new:
            raise Dirty("something of System V or a socket is left, or the network was used")

    def _read(self) -> list[bytes]:
        """Read the kernel's tables that show what a program left behind: objects of System V; the packets
        that went over the loopback, since connections outlive their processes and their ports stay taken
        for a minute; local sockets, since those that are on their way in each other are only found by the
        kernel's garbage collector.
        """
        return [os.pread(table, _MOST_TABLE, 0) for table in self._tables]


class _Emptying:
    def __init__(self, until: float, staying: frozenset[int]) -> None:
        self._until = until
        self.staying = staying
        self._count = 0

    def empty(self, folder: int, depth: int) -> None:
        """Remove everything below but what stays; no link is followed."""
        with os.scandir(folder) as entries:
            for entry in entries:
                self._look()
                if entry.is_dir(follow_symlinks=False):
                    self._remove(folder, entry.name, depth)
                elif entry.inode() not in self.staying:
                    os.unlink(entry.name, dir_fd=folder)

    def _remove(self, above: int, name: str, depth: int) -> None:
        if depth == 0:
            raise Dirty("folders are nested too deep")
        about = os.stat(name, dir_fd=above, follow_symlinks=False)
        os.chmod(name, 0o700, dir_fd=above)
        folder = os.open(name, _FOLDER, dir_fd=above)
        try:
            self.empty(folder, depth - 1)
            if about.st_ino in self.staying:
                _as_made(folder, stat.S_IMODE(about.st_mode))
                return
        finally:
            os.close(folder)
        os.rmdir(name, dir_fd=above)

    def _look(self) -> None:
        self._count += 1
        if self._count % _LOOK == 0 and time.monotonic() > self._until:  # noqa: TID251 - as above
            raise Dirty("there are too many files")


def _as_made(folder: int, mode: int) -> None:
    """Attributes, access lists and times of a folder that stays, which was the program's too."""
    for name in os.listxattr(folder):
        os.removexattr(folder, name)
    os.fchmod(folder, mode)
    set_times(folder, time.time_ns())  # noqa: TID251 - no clock is sent in
