"""Measures the usage of a sandbox's writable directories, with statvfs or by walking all files."""

from __future__ import annotations

import contextlib
import os
import stat
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from accord.sandbox.accounting.procfs import pause_descendants
from accord.sandbox.guest.process_tree import descendants
from accord.sandbox.uids import Capability, act_as_owner, has_capabilities

INODE_OVERHEAD_BYTES = 1024
"""The bytes that are charged per file in addition to its content. On a tmpfs, this is kernel memory."""
_STAT_BLOCK_BYTES = 512
"""The unit of ``st_blocks``."""
_MAX_WALK_DEPTH = 100
"""The deepest directory level that is measured. Deeper nesting could hide files, so it counts as a
full disk.
"""
_MAX_WALK_ATTEMPTS = 20
"""How often measuring a directory tree is attempted. A program that keeps revoking permissions
faster than they are restored counts as over the limit.
"""
_WALK_BACKOFF_FACTOR = 10
"""A walk's result is cached for this many times its duration, which limits the time spent walking."""
_OWNER_READ_EXECUTE = 0o500
_OPEN_DIR_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


class DiskUsage(msgspec.Struct, frozen=True):
    """The usage of one writable directory."""

    used_bytes: int
    file_count: int
    full: bool = False
    """True if nothing more can be written."""


class DiskMeter:
    """Measures with statvfs, for sandboxes whose work directory and /tmp share one tmpfs, and whose
    /dev/shm is another. The usage of /tmp is included in that of the work directory.
    """

    in_memory = True
    """True if a cgroup counts the files as memory."""
    counts_files_being_deleted = True
    """True if a file counts until the kernel has freed its pages, which is after it has lost its name."""
    is_on_data_disk = False
    """True for a working directory that is too large for memory, and so is on the executor's disk.

    It must be measured before it is deleted, and is not reused.
    """

    def __init__(self, own_inodes: int = 1) -> None:
        self._own_inodes = own_inodes
        """The number of inodes on the shared tmpfs that are not the program's, such as its root."""

    def measure(self, roots: Sequence[int], *, fresh: bool) -> Sequence[DiskUsage]:  # noqa: ARG002
        """Return the usage of each directory. Unless ``fresh`` is set, a recent result may be reused."""
        work, shm = (usage_from_statvfs(os.fstatvfs(root)) for root in (roots[0], roots[2]))
        file_count = work.file_count - self._own_inodes
        return [DiskUsage(work.used_bytes, file_count, work.full), DiskUsage(0, 0), shm]

    def is_over_limit(self, roots: Sequence[int]) -> bool:  # noqa: ARG002 - tmpfs enforces it
        """Return whether the files exceed a limit that the file system does not enforce."""
        return False

    def close(self) -> None:
        """Delete the files unless they vanish with their sandbox, whose processes have exited."""


def usage_from_statvfs(stats: os.statvfs_result) -> DiskUsage:
    used = (stats.f_blocks - stats.f_bfree) * stats.f_frsize
    return DiskUsage(used, stats.f_files - stats.f_ffree, stats.f_bfree == 0)


class WalkingDiskMeter(DiskMeter):
    """Measures by visiting every file, for sandboxes on a shared file system."""

    counts_files_being_deleted = False

    def __init__(self, init_pid: int, max_bytes: int, *, in_memory: bool) -> None:
        self.in_memory = in_memory
        self._init_pid = init_pid
        self._max_bytes = max_bytes
        self._cached_usage: Sequence[DiskUsage] = ()
        self._next_walk_at = 0.0

    def measure(self, roots: Sequence[int], *, fresh: bool) -> Sequence[DiskUsage]:
        started_at = time.monotonic()  # noqa: TID251 - times the walk itself
        if fresh or started_at >= self._next_walk_at or not self._cached_usage:
            try:
                work, tmp, shm = (
                    _measure_tree(root, self._max_bytes, unlock=False) for root in roots
                )
            except PermissionError:
                # A program with our uid has made a directory unreadable. Reading it requires a chmod,
                # which a running program could observe, or overwrite with its own.
                with pause_descendants(self._init_pid):
                    started_at = time.monotonic()  # noqa: TID251 - stalling must not delay the next count
                    work, tmp, shm = (_measure_locked_tree(root, self._max_bytes) for root in roots)

            unlinked_bytes = sum(
                _unlinked_open_files(self._init_pid, os.fstat(roots[0]).st_dev).values()
            )
            used_bytes = work.used_bytes + unlinked_bytes
            # /dev/shm may hold as much as the other two. No file system of its own enforces that here.
            if shm.used_bytes > self._max_bytes:
                used_bytes += shm.used_bytes
            work = DiskUsage(used_bytes, work.file_count, work.full or shm.full)

            self._cached_usage = [work, tmp, shm]
            now = time.monotonic()  # noqa: TID251
            self._next_walk_at = now + (now - started_at) * _WALK_BACKOFF_FACTOR
        return self._cached_usage

    def is_over_limit(self, roots: Sequence[int]) -> bool:
        return sum(usage.used_bytes for usage in self.measure(roots, fresh=True)) > self._max_bytes


def _measure_locked_tree(root: int, max_bytes: int) -> DiskUsage:
    """Measure a tree including its unreadable directories, up to ``max_bytes``. Never follows symlinks."""
    for _ in range(_MAX_WALK_ATTEMPTS):
        try:
            return _measure_tree(root, max_bytes, unlock=True)
        except PermissionError:  # a hostile program can resume itself and change modes meanwhile
            continue
    return DiskUsage(max_bytes + 1, 0, full=True)


def _measure_tree(root: int, max_bytes: int, *, unlock: bool) -> DiskUsage:
    size_by_inode: dict[int, int] = {}
    used = 0
    try:
        for file_stat in _walk(root, _MAX_WALK_DEPTH, unlock=unlock):
            size = file_stat.st_blocks * _STAT_BLOCK_BYTES
            # Count a file with several hard links once.
            used += size - size_by_inode.get(file_stat.st_ino, 0)
            size_by_inode[file_stat.st_ino] = size
            if max(used, len(size_by_inode) * INODE_OVERHEAD_BYTES) > max_bytes:
                break
    except RecursionError:
        return DiskUsage(used, len(size_by_inode), full=True)
    return DiskUsage(used, len(size_by_inode))


def _walk(dir_fd: int, depth: int, *, unlock: bool) -> Iterator[os.stat_result]:
    """Yield the stat of every entry in a tree. Without ``unlock``, an unreadable directory raises
    PermissionError.
    """
    if depth == 0:
        raise RecursionError
    with (
        _temporarily_readable(dir_fd) if unlock else contextlib.nullcontext(),
        os.scandir(dir_fd) as entries,
    ):
        for entry in entries:
            try:
                file_stat = entry.stat(follow_symlinks=False)
                yield file_stat
                if stat.S_ISDIR(file_stat.st_mode):
                    with _open_directory(dir_fd, entry.name, unlock=unlock) as child_fd:
                        yield from _walk(child_fd, depth - 1, unlock=unlock)
            except (FileNotFoundError, NotADirectoryError, ValueError):
                continue  # the program has removed it or replaced it with a symlink


@contextlib.contextmanager
def _temporarily_readable(dir_fd: int) -> Iterator[None]:
    """Make a directory readable within the block. A program with our uid may have removed the permission."""
    mode = stat.S_IMODE(os.fstat(dir_fd).st_mode)
    is_readable = mode & _OWNER_READ_EXECUTE == _OWNER_READ_EXECUTE
    if is_readable or has_capabilities(Capability.DAC_OVERRIDE):
        yield
        return
    os.fchmod(dir_fd, mode | _OWNER_READ_EXECUTE)
    try:
        yield
    finally:
        os.fchmod(dir_fd, mode)


@contextlib.contextmanager
def _open_directory(parent_fd: int, name: str, *, unlock: bool) -> Iterator[int]:
    """Yield a descriptor of a directory. With ``unlock``, open it even if its mode forbids that."""
    try:
        fd = os.open(name, _OPEN_DIR_FLAGS, dir_fd=parent_fd)
    except PermissionError:
        if not unlock:
            raise
        # Read the mode again: the program may have changed it since the listing.
        mode = stat.S_IMODE(os.stat(name, dir_fd=parent_fd, follow_symlinks=False).st_mode)
        os.chmod(name, _OWNER_READ_EXECUTE, dir_fd=parent_fd, follow_symlinks=False)
        fd = os.open(name, _OPEN_DIR_FLAGS, dir_fd=parent_fd)
        os.fchmod(fd, mode)
    try:
        yield fd
    finally:
        os.close(fd)


def _unlinked_open_files(init_pid: int, device: int) -> dict[int, int]:
    """Return the sizes, by inode, of deleted files that the sandbox's processes still have open."""
    size_by_inode: dict[int, int] = {}
    for pid in descendants(init_pid):
        try:
            with act_as_owner(pid):
                for link in Path(f"/proc/{pid}/fd").iterdir():
                    file_stat = link.stat()
                    is_unlinked = (file_stat.st_dev, file_stat.st_nlink) == (device, 0)
                    if is_unlinked and stat.S_ISREG(file_stat.st_mode):
                        size_by_inode[file_stat.st_ino] = file_stat.st_blocks * _STAT_BLOCK_BYTES
        except OSError:  # the process has exited, or is not dumpable before its exec
            continue
    return size_by_inode
