"""Provides POSIX shared memory, named semaphores and ``tmpfile`` in sandboxes without namespaces.

C libraries hard-code /dev/shm and /tmp for these, and the host's directories must stay out of reach. The
monitor therefore performs those calls in the sandbox's own directories. Landlock does not restrict the
monitor's access to files, so it uses only single names below a directory descriptor, and follows no links.
"""

from __future__ import annotations

import errno
import os
import stat

from accord.system.linux_constants import O_PATH, O_TMPFILE_BIT

_SHM_PREFIX = b"/dev/shm/"
_TMP_PATH = b"/tmp"
_TMPFILE_FLAGS = O_TMPFILE_BIT | os.O_EXCL
"""With these flags, open creates a file that can never get a name."""
_CALLER_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_TRUNC | os.O_APPEND
"""The flags of open that a program may choose."""
_PERMISSION_BITS = 0o777
_RANDOM_NAME_BYTES = 16


def parse_shm_name(path: bytes) -> bytes | None:
    """Return NAME if the path is exactly /dev/shm/NAME, and otherwise None."""
    if not path.startswith(_SHM_PREFIX):
        return None
    name = path[len(_SHM_PREFIX) :]
    if b"/" in name or name in (b"", b".", b".."):
        return None
    return name


class SharedMemoryFiles:
    """The directories that stand in for /dev/shm and /tmp. All methods raise OSError as their calls do."""

    def __init__(self, sandbox_dir: bytes) -> None:
        self._shm_fd = os.open(sandbox_dir + b"/shm", O_PATH | os.O_CLOEXEC)
        self._tmp_fd = os.open(sandbox_dir + b"/tmp", O_PATH | os.O_CLOEXEC)

    def open(self, pid: int, path: bytes, flags: int, mode: int) -> int | None:
        """Open a file for the process ``pid``. Return its descriptor, or None for an unrelated path."""
        if path == _TMP_PATH and flags & _TMPFILE_FLAGS == _TMPFILE_FLAGS:
            # Not with O_TMPFILE itself, which the overlayfs of many containers lacks.
            temporary_name = os.urandom(_RANDOM_NAME_BYTES).hex().encode()
            fd = _open_regular_file(pid, self._tmp_fd, temporary_name, flags | os.O_CREAT, mode)
            try:
                os.unlink(temporary_name, dir_fd=self._tmp_fd)
            except OSError:
                os.close(fd)
                raise
            return fd
        name = parse_shm_name(path)
        if name is None:
            return None
        return _open_regular_file(pid, self._shm_fd, name, flags, mode)

    def link(self, old_name: bytes, new_name: bytes) -> None:
        os.link(
            old_name,
            new_name,
            src_dir_fd=self._shm_fd,
            dst_dir_fd=self._shm_fd,
            follow_symlinks=False,
        )

    def unlink(self, name: bytes) -> None:
        os.unlink(name, dir_fd=self._shm_fd)


def _open_regular_file(pid: int, dir_fd: int, name: bytes, flags: int, mode: int) -> int:
    # Without O_NONBLOCK, a FIFO would block the monitor, which then could not clean up.
    safe_flags = flags & _CALLER_FLAGS | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    own_umask = os.umask(read_umask(pid))
    try:
        fd = os.open(name, safe_flags, mode & _PERMISSION_BITS, dir_fd=dir_fd)
    finally:
        os.umask(own_umask)
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        os.close(fd)
        raise PermissionError(errno.EACCES, "not a regular file")
    os.set_blocking(fd, not flags & os.O_NONBLOCK)
    return fd


def read_umask(pid: int) -> int:
    """Return a process's umask. Raises OSError."""
    with open(f"/proc/{pid}/status", "rb") as file:  # noqa: PTH123 - pathlib is slow to import
        # The kernel escapes line breaks in the name that precedes this field.
        return int(file.read().partition(b"\nUmask:")[2].split(maxsplit=1)[0], 8)
