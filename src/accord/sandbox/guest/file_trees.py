"""Measures and hashes files that untrusted code has created. No function follows a symbolic link.

The caller must be able to read every directory: as root, or with capabilities in the owner's user namespace.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import re
import stat
import time

MIN_ENTRY_BYTES = 4096
"""Each name counts as at least this much, so that a limit on bytes also bounds inodes."""
MAX_DIRECTORY_DEPTH = 3000
_MAX_THREAD_DESCRIPTORS = 20_000
"""The number of descriptors after which only each process's main thread is examined, to bound the time."""
_CLOCK_REALTIME_COARSE = 5
_STAT_BLOCK_BYTES = 512
_CHUNK_BYTES = 1 << 20
_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_DELETED_MAPPING_PATTERN = re.compile(rb"^(?:\S+ ){3}(?!00:01 )\S+ \d+ +/(?!dev/).* \(deleted\)$")
"""Matches a mapping of a deleted file. The device 00:01 holds memfds and anonymous shared memory."""
_LIVE_STATE_PATTERN = re.compile(rb"^State:\t[^ZX]")
_QUEUED_DESCRIPTORS_PATTERN = re.compile(rb"^scm_fds: [1-9]")
_UNREADABLE_ERRNOS = (errno.EACCES, errno.ENAMETOOLONG, errno.ENOENT, errno.ENOTDIR)


class TreeTooDeep(OSError):
    """Directories are nested too deep to be measured."""


def measure_tree(path: str, max_bytes: int) -> tuple[int, int, bool]:
    """Return the bytes and inodes that a directory takes, and whether a rename may have hidden some.

    Counting stops soon after ``max_bytes``.
    Raises OSError, or TreeTooDeep beyond ``MAX_DIRECTORY_DEPTH``.
    """
    total = 0
    inodes = 0.0
    has_changed = False
    started_at_ns = time.clock_gettime_ns(_CLOCK_REALTIME_COARSE)  # the clock of ctimes

    # Each item is an open directory, and the names of its subdirectories that are still to be visited.
    stack = [(os.open(path, _DIRECTORY_FLAGS), ["."])]
    try:
        while stack and total <= max_bytes:
            parent_fd, names = stack[-1]
            if not names:
                has_changed |= os.fstat(parent_fd).st_ctime_ns >= started_at_ns
                os.close(stack.pop()[0])
                continue

            if len(stack) > MAX_DIRECTORY_DEPTH:
                raise TreeTooDeep(f"Directories are nested over {MAX_DIRECTORY_DEPTH} deep")
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):  # just replaced
                stack.append((os.open(names.pop(), _DIRECTORY_FLAGS, dir_fd=parent_fd), []))
                own_bytes, own_inodes = _measure_entries(*stack[-1])
                total += own_bytes
                inodes += own_inodes
    finally:
        for fd, _ in stack:
            os.close(fd)
    return total, round(inodes), has_changed


def _measure_entries(directory_fd: int, subdirectories: list[str]) -> tuple[int, float]:
    """Return the bytes and inodes of a directory's own entries, and append its directories to the list."""
    total = 0
    inodes = 0.0
    with os.scandir(directory_fd) as entries:
        for entry in entries:
            try:
                status = entry.stat(follow_symlinks=False)
            except FileNotFoundError:
                continue

            name_count = 1
            if stat.S_ISDIR(status.st_mode):
                subdirectories.append(entry.name)
            else:
                name_count = max(1, status.st_nlink)  # each hard link counts for its share
            total += max(MIN_ENTRY_BYTES, status.st_blocks * _STAT_BLOCK_BYTES // name_count)
            inodes += 1 / name_count
    return total, inodes


class DeletedFiles:
    """Measures the deleted files that still take space because a process has them open.

    ``proc_dir`` is the sandbox's own /proc.
    """

    def __init__(self, proc_dir: str) -> None:
        self.disk_bytes = 0
        self.disk_inodes = 0
        self.memfd_bytes = 0
        self.is_incomplete = False
        """True if a process may hold a file whose size cannot be read: in a mapping, or in a socket."""
        self._seen: set[tuple[int, int]] = set()
        self._descriptor_count = 0
        for name in os.listdir(proc_dir):
            if name.isdigit() and name != "1":
                with contextlib.suppress(OSError):  # the process has ended
                    self._add_process(f"{proc_dir}/{name}")

    def _add_process(self, process_dir: str) -> None:
        # A thread can have descriptors of its own, and the main thread has none once it has ended.
        threads = os.listdir(f"{process_dir}/task")
        for number, thread in enumerate(threads):
            if number and self._descriptor_count > _MAX_THREAD_DESCRIPTORS:
                self.is_incomplete = True
                return
            thread_dir = f"{process_dir}/task/{thread}"
            try:
                for fd in os.listdir(f"{thread_dir}/fd"):
                    self._descriptor_count += 1
                    with contextlib.suppress(OSError):  # it has just been closed
                        self._add_descriptor(thread_dir, fd)
                if number < 2:  # all live threads have the same mappings
                    self._check_for(_DELETED_MAPPING_PATTERN, f"{thread_dir}/maps")
            except PermissionError:  # a zombie, which holds nothing, or one of Accord's helpers
                self._check_for(_LIVE_STATE_PATTERN, f"{thread_dir}/status")
            except OSError:  # the thread has ended
                continue

    def _add_descriptor(self, process_dir: str, fd: str) -> None:
        link = f"{process_dir}/fd/{fd}"
        status = os.stat(link)
        identity = status.st_dev, status.st_ino
        if identity in self._seen:
            return
        self._seen.add(identity)
        if stat.S_ISSOCK(status.st_mode):
            self._check_for(_QUEUED_DESCRIPTORS_PATTERN, f"{process_dir}/fdinfo/{fd}")
        elif not status.st_nlink:
            size = max(MIN_ENTRY_BYTES, status.st_blocks * _STAT_BLOCK_BYTES)
            if not os.statvfs(link).f_blocks:  # the file system of memfds reports no size
                self.memfd_bytes += size
            else:
                self.disk_bytes += size
                self.disk_inodes += 1

    def _check_for(self, pattern: re.Pattern[bytes], path: str) -> None:
        with open(path, "rb") as file:
            if any(map(pattern.search, file)):
                self.is_incomplete = True


def hash_tree(root: bytes) -> bytes:
    """Return a digest of all names, modes, link targets and contents. Raises OSError."""
    tree = hashlib.sha256()
    pending = [root]
    while pending:
        path = pending.pop()
        content = b""
        try:
            mode = os.lstat(path).st_mode
            if stat.S_ISDIR(mode):
                pending += sorted(path + b"/" + name for name in os.listdir(path))
            elif stat.S_ISLNK(mode):
                content = os.readlink(path)
            elif stat.S_ISREG(mode):
                content = _hash_file(path)
        except OSError as error:
            # An image may have unreadable files, and paths that are too long. A passing fault of the
            # machine must not become part of the digest.
            if error.errno not in _UNREADABLE_ERRNOS:
                raise
            mode = 0
            content = str(error.errno).encode()

        tree.update(b"%b\0%d\0%b\0" % (path[len(root) :], mode, content))
    return tree.digest()


def _hash_file(path: bytes) -> bytes:
    digest = hashlib.sha256()
    with open(path, "rb", buffering=0) as file:
        while chunk := file.read(_CHUNK_BYTES):
            digest.update(chunk)
    return digest.digest()
