"""Resets a sandbox from the inside between two tasks of one user, after all programs have exited.

If anything cannot be removed, the sandbox is discarded. The host then compares the file systems' usage
with that of a fresh sandbox, which also detects files that the wipe cannot see.
"""

from __future__ import annotations

import os
import stat
import time

from accord.sandbox.guest.snapshot import set_times

_OPEN_DIR_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_MAX_DEPTH = 64
_WIPE_TIMEOUT_SECONDS = 0.05
"""The time limit for a wipe. Starting a new sandbox is cheaper than a longer wipe."""
_ENTRIES_PER_DEADLINE_CHECK = 128
_ROOT_DIR_MODES = (0o755, 0o1777, 0o1777)
"""The modes of the work directory, /tmp and /dev/shm."""
_PTY_MODES = {"/dev/pts": 0o755, "/dev/pts/ptmx": 0o666}
"""The modes of the pseudo-terminal files. Programs can change their modes and times, so a wipe
resets them.
"""
_KERNEL_TABLE_PATHS = (
    "/proc/sysvipc/shm",
    "/proc/sysvipc/sem",
    "/proc/sysvipc/msg",
    "/proc/self/net/dev",
    "/proc/self/net/unix",
)
_MAX_TABLE_BYTES = 4096


class WipeFailed(Exception):
    """The sandbox cannot be reset. The message says what remains."""


class Wiper:
    """Wipes one sandbox. Create it before the first program runs, so that it records the clean state."""

    def __init__(self, root_fds: list[int], *, has_namespaces: bool = True) -> None:
        self._root_fds = root_fds
        self._mqueue_fd = os.open("/dev/mqueue", _OPEN_DIR_FLAGS) if has_namespaces else -1
        tables = _KERNEL_TABLE_PATHS if has_namespaces else ()
        self._table_fds = [os.open(path, os.O_RDONLY | os.O_CLOEXEC) for path in tables]
        self._clean_tables = self._read_tables()

    def wipe(self, keep_inodes: frozenset[int] = frozenset()) -> None:
        """Remove everything except the work directory's files with these inodes. Raises WipeFailed or
        OSError.
        """
        deadline = time.monotonic() + _WIPE_TIMEOUT_SECONDS  # noqa: TID251 - no Clock in the sandbox
        remover = _TreeRemover(deadline, keep_inodes)
        for root, mode in zip(self._root_fds, _ROOT_DIR_MODES):  # noqa: B905 - Python 3.8 has no strict
            if remover.keep_inodes:
                mode = stat.S_IMODE(os.fstat(root).st_mode)
            os.fchmod(root, 0o700)
            remover.remove_contents(root, _MAX_DEPTH)
            _reset_metadata(root, mode)
            remover.keep_inodes = frozenset()  # the other file systems reuse inode numbers

        if self._mqueue_fd >= 0:
            if os.listdir(self._mqueue_fd):  # noqa: PTH208 - pathlib is slow to import
                raise WipeFailed("a message queue is left")
            for path, mode in _PTY_MODES.items():
                # Without a user namespace these files are root's, and neither we nor programs can
                # change them.
                status = os.stat(path)  # noqa: PTH116 - pathlib is slow to import
                if stat.S_IMODE(status.st_mode) != mode:
                    os.chmod(path, mode)  # noqa: PTH101 - pathlib is slow to import
                if status.st_uid == os.geteuid():
                    os.utime(path)

        if self._read_tables() != self._clean_tables:
            raise WipeFailed("a System V object or a socket remains, or the network was used")

    def _read_tables(self) -> list[bytes]:
        """Read the kernel tables that reveal what a program left behind.

        - System V IPC objects.
        - Loopback packet counters: connections outlive their processes, and hold their ports for a minute.
        - Unix sockets: those in flight inside each other are only freed by the kernel's garbage collector.
        """
        return [os.pread(table, _MAX_TABLE_BYTES, 0) for table in self._table_fds]


class _TreeRemover:
    def __init__(self, deadline: float, keep_inodes: frozenset[int]) -> None:
        self._deadline = deadline
        self.keep_inodes = keep_inodes
        self._entries_seen = 0

    def remove_contents(self, dir_fd: int, depth: int) -> None:
        """Remove everything in a directory except ``keep_inodes``. Never follows symlinks."""
        with os.scandir(dir_fd) as entries:
            for entry in entries:
                self._check_deadline()
                if entry.is_dir(follow_symlinks=False):
                    self._remove_directory(dir_fd, entry.name, depth)
                elif entry.inode() not in self.keep_inodes:
                    os.unlink(entry.name, dir_fd=dir_fd)

    def _remove_directory(self, parent_fd: int, name: str, depth: int) -> None:
        if depth == 0:
            raise WipeFailed("directories are nested too deeply")
        file_stat = os.stat(name, dir_fd=parent_fd, follow_symlinks=False)
        os.chmod(name, 0o700, dir_fd=parent_fd)
        dir_fd = os.open(name, _OPEN_DIR_FLAGS, dir_fd=parent_fd)
        try:
            self.remove_contents(dir_fd, depth - 1)
            if file_stat.st_ino in self.keep_inodes:
                _reset_metadata(dir_fd, stat.S_IMODE(file_stat.st_mode))
                return
        finally:
            os.close(dir_fd)
        os.rmdir(name, dir_fd=parent_fd)

    def _check_deadline(self) -> None:
        self._entries_seen += 1
        if (
            self._entries_seen % _ENTRIES_PER_DEADLINE_CHECK == 0
            and time.monotonic() > self._deadline  # noqa: TID251 - no Clock in the sandbox
        ):
            raise WipeFailed("there are too many files")


def _reset_metadata(dir_fd: int, mode: int) -> None:
    """Reset a retained directory's extended attributes, ACLs, mode and times, which a program may have
    changed.
    """
    for name in os.listxattr(dir_fd):
        os.removexattr(dir_fd, name)
    os.fchmod(dir_fd, mode)
    set_times(dir_fd, time.time_ns())  # noqa: TID251 - no Clock in the sandbox
