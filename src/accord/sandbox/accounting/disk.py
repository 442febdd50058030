"""Measure how full the places are that a box can write: by their file systems, or by counting all files."""

from __future__ import annotations

import contextlib
import os
import stat
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from accord.sandbox.accounting.procfs import descendants, pause_descendants

INODE = 1024
"""Bytes that a file takes besides its content: of kernel memory, where it is in a tmpfs."""
_BLOCK = 512
"""Bytes of what st_blocks counts."""
_DEEPEST = 100
"""Folders; where they are nested deeper, files could hide, so the place counts as full."""
_TRIES = 20
"""Attempts at counting. Whoever shuts folders faster than they can be opened has written too much."""
_SHARE = 10
"""Counting takes at most one part in so many of the time."""
_LOOK = 0o500
_OPEN = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


class DiskUsage(msgspec.Struct, frozen=True):
    """The use of one place."""

    used: int
    """Bytes."""
    files: int
    full: bool = False
    """True if nothing more can be written."""


class Disk:
    """Work directory, /tmp and /dev/shm are file systems of the box's own, which know."""

    in_memory = True
    """True if files are part of what a control group counts as memory."""

    def look(self, roots: Sequence[int], *, fresh: bool) -> Sequence[DiskUsage]:  # noqa: ARG002 - it is
        """Return how full each place is. With ``fresh`` an answer of some milliseconds ago will not do."""
        return [_told(os.fstatvfs(root)) for root in roots]

    def over(self, roots: Sequence[int]) -> bool:  # noqa: ARG002 - nothing can be
        """Return whether more was written than may be, though nothing refused it."""
        return False


def _told(about: os.statvfs_result) -> DiskUsage:
    used = (about.f_blocks - about.f_bfree) * about.f_frsize
    return DiskUsage(used, about.f_files - about.f_ffree, about.f_bfree == 0)


class CountedDisk(Disk):
    """Folders of a file system that others use too, so every file is visited. ``most`` is in bytes."""

    def __init__(self, init: int, most: int, *, in_memory: bool) -> None:
        self.in_memory = in_memory
        self._init = init
        self._most = most
        self._last: Sequence[DiskUsage] = ()
        self._next = 0.0

    def look(self, roots: Sequence[int], *, fresh: bool) -> Sequence[DiskUsage]:
        began = time.monotonic()  # noqa: TID251 - of the effort, not of what is measured
        if fresh or began >= self._next or not self._last:
            try:
                first, *others = (_walked(root, self._most, unlock=False) for root in roots)
            except PermissionError:
                # A program with our uid has made a folder unreadable. Reading it takes a change of its
                # mode, which a running program could see, or overwrite with a change of its own.
                with pause_descendants(self._init):
                    began = time.monotonic()  # noqa: TID251 - stalling must not delay the next count
                    first, *others = (_counted(root, self._most) for root in roots)
            hidden = sum(_nameless(self._init, os.fstat(roots[0]).st_dev).values())
            self._last = [DiskUsage(first.used + hidden, first.files, first.full), *others]
            now = time.monotonic()  # noqa: TID251
            self._next = now + (now - began) * _SHARE
        return self._last

    def over(self, roots: Sequence[int]) -> bool:
        return sum(place.used for place in self.look(roots, fresh=True)) > self._most


def _counted(root: int, most: int) -> DiskUsage:
    """Count everything below a folder, unreadable folders too, up to ``most`` bytes. No link is followed."""
    for _ in range(_TRIES):
        try:
            return _walked(root, most, unlock=True)
        except PermissionError:  # a hostile program can resume itself and change modes meanwhile
            continue
    return DiskUsage(most + 1, 0, full=True)


def _walked(root: int, most: int, *, unlock: bool) -> DiskUsage:
    sizes: dict[int, int] = {}
    used = 0
    try:
        for about in _below(root, _DEEPEST, unlock=unlock):
            size = about.st_blocks * _BLOCK
            used += size - sizes.get(about.st_ino, 0)
            sizes[about.st_ino] = size
            if max(used, len(sizes) * INODE) > most:
                break
    except RecursionError:
        return DiskUsage(used, len(sizes), full=True)
    return DiskUsage(used, len(sizes))


def _below(folder: int, depth: int, *, unlock: bool) -> Iterator[os.stat_result]:
    """Yield all entries below a folder. Without ``unlock`` an unreadable one raises PermissionError."""
    if depth == 0:
        raise RecursionError
    with _readable(folder) if unlock else contextlib.nullcontext(), os.scandir(folder) as entries:
        for entry in entries:
            try:
                about = entry.stat(follow_symlinks=False)
                yield about
                if stat.S_ISDIR(about.st_mode):
                    with _entered(folder, entry.name, unlock=unlock) as below:
                        yield from _below(below, depth - 1, unlock=unlock)
            except (FileNotFoundError, NotADirectoryError, ValueError):
                continue  # the program has removed it, or put a link in its place


@contextlib.contextmanager
def _readable(folder: int) -> Iterator[None]:
    """Open a folder to ourselves for a moment: a program with our uid may have shut it."""
    mode = stat.S_IMODE(os.fstat(folder).st_mode)
    if os.geteuid() == 0 or mode & _LOOK == _LOOK:
        yield
        return
    os.fchmod(folder, mode | _LOOK)
    try:
        yield
    finally:
        os.fchmod(folder, mode)


@contextlib.contextmanager
def _entered(above: int, name: str, *, unlock: bool) -> Iterator[int]:
    """Yield a descriptor of a folder; with ``unlock`` also where its mode forbids that."""
    try:
        folder = os.open(name, _OPEN, dir_fd=above)
    except PermissionError:
        if not unlock:
            raise
        # looked at only now: the program may have shut it after it was listed, and shut it stays
        mode = stat.S_IMODE(os.stat(name, dir_fd=above, follow_symlinks=False).st_mode)
        os.chmod(name, _LOOK, dir_fd=above, follow_symlinks=False)
        folder = os.open(name, _OPEN, dir_fd=above)
        os.fchmod(folder, mode)
    try:
        yield folder
    finally:
        os.close(folder)


def _nameless(init: int, device: int) -> dict[int, int]:
    """Return the bytes of removed files that processes of the box still have open, by inode."""
    found: dict[int, int] = {}
    for pid in descendants(init):
        try:
            for link in Path(f"/proc/{pid}/fd").iterdir():
                about = link.stat()
                if (about.st_dev, about.st_nlink) == (device, 0) and stat.S_ISREG(about.st_mode):
                    found[about.st_ino] = about.st_blocks * _BLOCK
        except OSError:  # it has ended, or hides since it is not the program yet
            continue
    return found
