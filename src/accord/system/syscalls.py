"""Linux system calls that some CPython builds lack.

CPython includes a call only if the headers that it was compiled against declare it, and portable builds
(conda-forge's, for example) use old headers. These functions always call the C library, so every build runs
the same code. Each raises OSError as its counterpart in ``os`` does.

This module is sent to the helper process that starts sandboxes, so it imports only the standard library
and the calls' numbers.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import select
import stat
import struct

from accord.system.syscall_numbers import SYSCALL_NUMBERS

# These constants from linux/memfd.h, linux/fcntl.h and linux/mount.h are the same on x86-64 and AArch64.
_MFD_CLOEXEC = 1
_MFD_ALLOW_SEALING = 2
_F_ADD_SEALS = 1033
_F_GET_SEALS = 1034
_IMMUTABLE_SEALS = 0b1111
"""The seals that make a memfd immutable: F_SEAL_SEAL, F_SEAL_SHRINK, F_SEAL_GROW and F_SEAL_WRITE."""
_F_SEAL_WRITE = 0b1000
_M_ARENA_MAX = -8
_MAX_MALLOC_ARENAS = 2
_AT_FDCWD = -100
_AT_EMPTY_PATH = 0x1000
_OPEN_TREE_CLONE = 1
_MOVE_MOUNT_FROM_FD = 4
_FS_CLOEXEC = 1
_FSCONFIG_SET_FLAG = 0
_FSCONFIG_SET_STRING = 1
_FSCONFIG_CMD_CREATE = 6
_MOUNT_ATTR_RDONLY = 1
_MOUNT_ATTR_IDMAP = 0x10_0000
_MOUNT_ATTR_NOSUID = 2
_MOUNT_ATTR_NODEV = 4
_AT_RECURSIVE = 0x8000
THREAD_ID_ERRORS = (errno.ENOENT, errno.EINVAL)
"""``pidfd_open(2)`` fails with one of these, depending on the kernel, if a thread has reused the pid."""
_UNAVAILABLE_CALL_ERRORS = (errno.ENOSYS, errno.EPERM)
"""The seccomp filters of older container engines return EPERM for calls that they do not know."""
_EXIT_POLL_MS = 5

_libc = ctypes.CDLL(None, use_errno=True)


def memfd_create(name: str) -> int:
    """Return a close-on-exec descriptor of a new in-memory file, which can be sealed."""
    return _check(_libc.memfd_create(os.fsencode(name), _MFD_CLOEXEC | _MFD_ALLOW_SEALING))


def seal(memfd: int) -> None:
    """Make a memfd's contents immutable."""
    fcntl.fcntl(memfd, _F_ADD_SEALS, _IMMUTABLE_SEALS)


def seal_size(memfd: int) -> None:
    """Fix a memfd's size. Its contents can still be overwritten."""
    fcntl.fcntl(memfd, _F_ADD_SEALS, _IMMUTABLE_SEALS & ~_F_SEAL_WRITE)


def is_sealed(fd: int) -> bool:
    """Return whether the descriptor refers to a memfd that can never be modified."""
    try:
        return fcntl.fcntl(fd, _F_GET_SEALS) & _IMMUTABLE_SEALS == _IMMUTABLE_SEALS
    except OSError:  # not a memfd
        return False


def has_pidfds() -> bool:
    """Return whether ``pidfd_open(2)`` works. gVisor and Linux before 5.3 lack it."""
    pidfd = pidfd_open(os.getpid())
    try:
        return not _is_proc_directory(pidfd)
    finally:
        os.close(pidfd)


def pidfd_open(pid: int) -> int:
    """Return a close-on-exec descriptor of the process. Raises ProcessLookupError if there is none.

    Without the system call, this opens the process's directory in /proc, which also stays bound to that
    process. Such a descriptor cannot be polled, so wait for it with ``wait_for_exit``.
    """
    try:
        return _syscall(SYSCALL_NUMBERS["pidfd_open"], pid, 0)
    except OSError as error:
        if error.errno in THREAD_ID_ERRORS:
            raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH)) from error
        if error.errno not in _UNAVAILABLE_CALL_ERRORS:
            raise
    try:
        return os.open(f"/proc/{pid}", os.O_RDONLY | os.O_DIRECTORY)
    except FileNotFoundError as error:
        raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH)) from error


def pidfd_send_signal(pidfd: int, signum: int) -> None:
    """Signal the process. Raises ProcessLookupError if it has been reaped."""
    try:
        _syscall(SYSCALL_NUMBERS["pidfd_send_signal"], pidfd, signum, 0, 0)
    except OSError as error:
        # The directory names a pid of its own /proc, which must be this process's too.
        is_host_process = os.fstat(pidfd).st_dev == os.stat("/proc").st_dev  # noqa: PTH116
        if not (error.errno in _UNAVAILABLE_CALL_ERRORS and is_host_process):
            raise
        pid = _read_live_pid(pidfd)
        if pid is None:
            raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH)) from error
        os.kill(pid, signum)


def wait_for_exit(pidfd: int, timeout: float) -> bool:
    """Return whether the process exits within ``timeout`` seconds."""
    poll = select.poll()
    if not _is_proc_directory(pidfd):
        poll.register(pidfd, select.POLLIN)
        return bool(poll.poll(timeout * 1000))
    for _ in range(int(timeout * 1000 / _EXIT_POLL_MS)):
        if _read_live_pid(pidfd) is None:
            return True
        poll.poll(_EXIT_POLL_MS)
    return _read_live_pid(pidfd) is None


def _is_proc_directory(pidfd: int) -> bool:
    return stat.S_ISDIR(os.fstat(pidfd).st_mode)


def _read_live_pid(proc_directory_fd: int) -> int | None:
    """Return the pid of the process that has this directory in /proc, or None if it has exited."""
    try:
        with os.fdopen(os.open("stat", os.O_RDONLY, dir_fd=proc_directory_fd), "rb") as file:
            text = file.read()
    except (FileNotFoundError, ProcessLookupError):
        return None
    pid = int(text.partition(b" ")[0] or 0)
    state = text.rpartition(b")")[2].lstrip()[:1]
    # gVisor shows a reaped process as pid 0.
    return pid if pid > 0 and state not in b"ZX" else None


def sync_file_system(path: str) -> None:
    """Write everything on the file system of ``path`` to its disk."""
    fd = os.open(path, os.O_RDONLY)
    try:
        _check(_libc.syncfs(fd))
    finally:
        os.close(fd)


def bind_with_owner(source: bytes, target: bytes, userns_fd: int) -> None:
    """Mount ``source`` read-only at ``target``, with owners translated by a user namespace (Linux 5.12)."""
    tree = _check(
        _libc.syscall(
            SYSCALL_NUMBERS["open_tree"], _AT_FDCWD, source, _OPEN_TREE_CLONE | os.O_CLOEXEC
        )
    )
    try:
        attributes = struct.pack("4Q", _MOUNT_ATTR_RDONLY | _MOUNT_ATTR_IDMAP, 0, 0, userns_fd)
        size = ctypes.c_size_t(len(attributes))
        _check(
            _libc.syscall(
                SYSCALL_NUMBERS["mount_setattr"], tree, b"", _AT_EMPTY_PATH, attributes, size
            )
        )
        attach_mount(tree, target)
    finally:
        os.close(tree)


def create_mount(file_system: str, device: str, options: tuple[str, ...]) -> int:
    """Mount a device without attaching it to a directory, and return a close-on-exec descriptor of it."""
    context = _check(_libc.syscall(SYSCALL_NUMBERS["fsopen"], file_system.encode(), _FS_CLOEXEC))

    def configure(command: int, key: bytes | None = None, value: bytes | None = None) -> None:
        _check(_libc.syscall(SYSCALL_NUMBERS["fsconfig"], context, command, key, value, 0))

    try:
        configure(_FSCONFIG_SET_STRING, b"source", os.fsencode(device))
        for option in options:
            configure(_FSCONFIG_SET_FLAG, option.encode())
        configure(_FSCONFIG_CMD_CREATE)
        return _syscall(SYSCALL_NUMBERS["fsmount"], context, _FS_CLOEXEC, _MOUNT_ATTR_NODEV)
    finally:
        os.close(context)


def attach_mount(mount_fd: int, target: bytes) -> None:
    """Attach a mount, such as one from ``create_mount``, to a directory."""
    number = SYSCALL_NUMBERS["move_mount"]
    _check(_libc.syscall(number, mount_fd, b"", _AT_FDCWD, target, _MOVE_MOUNT_FROM_FD))


def restrict_mounts(path: str, *, is_read_only: bool) -> None:
    """Forbid setuid programs and devices, and possibly writing, on a mount and all below it (Linux 5.12)."""
    flags = _MOUNT_ATTR_NOSUID | _MOUNT_ATTR_NODEV
    if is_read_only:
        flags |= _MOUNT_ATTR_RDONLY
    attributes = struct.pack("4Q", flags, 0, 0, 0)
    size = ctypes.c_size_t(len(attributes))
    number = SYSCALL_NUMBERS["mount_setattr"]
    _check(_libc.syscall(number, _AT_FDCWD, os.fsencode(path), _AT_RECURSIVE, attributes, size))


def keep_freed_buffers() -> None:
    """Make glibc reuse freed 1 MiB file transfer buffers, instead of returning them to the kernel.

    That avoids page faults for each new buffer. This function allocates and frees one large block,
    which raises glibc's thresholds for mapping and trimming; see mallopt(3). Other C libraries are
    not affected. Call this before any thread starts.
    """
    # Each arena keeps its own freed blocks, and by default there are eight arenas for each core.
    if hasattr(_libc, "mallopt"):
        _libc.mallopt(_M_ARENA_MAX, _MAX_MALLOC_ARENAS)
    bytes(4 << 20)


def _syscall(*arguments: int) -> int:
    return _check(_libc.syscall(*map(ctypes.c_long, arguments)))


def _check(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
