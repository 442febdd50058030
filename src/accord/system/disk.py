"""Writing files, replacing them atomically, and free disk space.

Everything that writes files of unbounded size or number checks the space here first. Writers stop in this
order as a disk fills: caches, new tasks, new runs, then results and logs. What remains, ``DiskSpace.floor``,
is for the database, so that users can still cancel and purge.
"""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import msgspec

from accord.core.model.user import DiskSpace

_MAX_SEPARATE_SYNCS = 32
"""For more files, one flush of their whole file system is faster, although it also writes other data."""


class DiskAmount(msgspec.Struct, frozen=True):
    """An amount of both resources of a disk. Each operation treats the two separately."""

    size: int = 0
    """The bytes."""
    inodes: int = 0

    def __add__(self, other: DiskAmount) -> DiskAmount:
        return DiskAmount(self.size + other.size, self.inodes + other.inodes)

    def __sub__(self, other: DiskAmount) -> DiskAmount:
        return DiskAmount(self.size - other.size, self.inodes - other.inodes)

    def at_least(self, other: DiskAmount) -> DiskAmount:
        return DiskAmount(max(self.size, other.size), max(self.inodes, other.inodes))

    def at_most(self, other: DiskAmount) -> DiskAmount:
        return DiskAmount(min(self.size, other.size), min(self.inodes, other.inodes))

    @property
    def is_positive(self) -> bool:
        """True if either part is above 0."""
        return self.size > 0 or self.inodes > 0


@contextmanager
def open_replacement(path: Path, *, durable: bool = True) -> Iterator[IO[bytes]]:
    """Yield a new file with mode 0600, which atomically replaces ``path`` unless the block raises.

    Concurrent writers are safe: the last one wins. Unless ``durable`` is false, the file also survives a
    power failure. Raises OSError.
    """
    descriptor, name = tempfile.mkstemp(".new", f"{path.name}.", path.parent)
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
            if durable:
                file.flush()
                os.fsync(descriptor)
        Path(name).replace(path)
    except BaseException:
        Path(name).unlink(missing_ok=True)
        raise
    if durable:
        sync_directory(path.parent)


def replace_file(path: Path, data: bytes) -> None:
    """Replace a file atomically and durably with these bytes, with mode 0600. Raises OSError."""
    with open_replacement(path) as file:
        file.write(data)


def write_all(descriptor: int, data: bytes) -> None:
    """Write all of ``data``, whereas ``os.write`` may write only a part. Raises OSError."""
    remaining = memoryview(data)
    while remaining:
        remaining = remaining[os.write(descriptor, remaining) :]


def sync_directory(path: Path) -> None:
    """Fsync a directory, so that renames and deletions in it survive a crash. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def sync_all(
    paths: Collection[Path], directory: Path, max_separate_syncs: int = _MAX_SEPARATE_SYNCS
) -> None:
    """Make files and directories durable that are on the file system of ``directory``. Raises OSError.

    Those that have been deleted are skipped.
    """
    if len(paths) > max_separate_syncs:
        from accord.system import syscalls  # only Linux has it, and clients use this module too

        syscalls.sync_file_system(str(directory))
        return

    for path in paths:
        try:
            descriptor = os.open(path, os.O_RDONLY)
        except FileNotFoundError:
            continue
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def measure(where: Path | int) -> DiskSpace:
    """Return the space of the file system that holds a path or a descriptor. Raises OSError."""
    stats = os.statvfs(where)
    return DiskSpace(
        free=stats.f_bavail * stats.f_frsize,
        size=stats.f_blocks * stats.f_frsize,
        free_inodes=stats.f_favail if stats.f_files else None,  # Btrfs has no limit
    )


def require_room(where: Path | int, size: int) -> None:
    """Raise the OSError of a full disk unless ``size`` more bytes fit without using the space that
    is kept for the database.
    """
    space = measure(where)
    if space.size and not space.has_room(size):  # some FUSE file systems report no size
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def while_room(where: Path | int, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the chunks to write to a file.

    Raises the OSError of a full disk at the first chunk that does not fit.
    """
    for chunk in chunks:
        require_room(where, len(chunk))
        yield chunk


def is_full_error(error: BaseException) -> bool:
    """Return whether the error means that a disk or a disk quota has no bytes or inodes left."""
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)
