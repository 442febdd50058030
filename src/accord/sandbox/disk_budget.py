"""Bounds the directories that sandboxes write to on an executor's disk: each one, each user's, and all.

A directory that is a file system of its own (``sandbox.volume``) is *exact*: the kernel counts its bytes, so
nothing can be hidden in it, and it is never blamed for bytes that it does not have.

Without root there are no such file systems, and a measurement has to visit every file (``guest.file_trees``).
It is therefore rare, unless the disk's free space, which is cheap to read, falls by enough that a limit may
have been crossed. A program can hide files from it, so the blame for a full disk is then an estimate.

An exact directory takes none of the disk's inodes. The others' inodes count toward their user's share,
together with those of the user's images. A shortage of inodes is relieved like one of bytes.
"""

from __future__ import annotations

import contextlib
import math
import threading
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec

from accord.core.model.errors import OwnLimitExceeded, SandboxError
from accord.core.model.units import format_size
from accord.core.model.user import RESERVE_INODES, DiskSpace
from accord.ports.clock import Clock
from accord.sandbox.guest.file_trees import MIN_ENTRY_BYTES
from accord.system import disk
from accord.system.clock import call_in_thread
from accord.system.disk import DiskAmount

_MIN_ROUTINE_INTERVAL_SECONDS = 5.0
_ROUTINE_BACKOFF_FACTOR = 100.0
"""The pause between two routine measurements of a directory, as a multiple of one's duration."""
_MAX_ROUTINE_INTERVAL_SECONDS = 60.0
_MAX_MEASURE_WAIT_SECONDS = 1.0
"""While the disk is short of space, evictions wait this long for the measurements in progress."""
_RESERVE_FACTOR = 3
"""Sandboxes must leave this multiple of the disk's reserve free.

The reserve is the free space below which new tasks are rejected. With this margin, directories are
evicted before that happens.
"""
_MIN_FREE_INODES = 10 * RESERVE_INODES
_MIN_PENALIZED_BYTES = 1 << 20
"""Ending a sandbox with fewer bytes would not relieve the disk."""


class Measurement(msgspec.Struct, frozen=True):
    """What a directory and the deleted files of its sandbox take on the disk."""

    used_bytes: int
    is_incomplete: bool = False
    """True if the sandbox may hold deleted files whose size cannot be read."""
    unwritten_bytes: int = 0
    """The part of ``used_bytes`` that is still in memory, and has not reduced the free space yet."""
    inodes: int = 0
    """The inodes that the files take on the executor's own disk."""


class BoundedDirectory(msgspec.Struct, kw_only=True, eq=False):
    """A directory under a ``DiskBudget``. Its owner sets ``may_have_changed`` while programs run."""

    user: str
    max_bytes: int
    measure: Callable[[], Measurement]
    """A function that runs in a separate thread. If it raises SandboxError, the directory is evicted."""
    evict: Callable[[SandboxError], None]
    """Kills the sandbox, deletes the directory and removes it from the budget. It receives the reason, in a
    thread of its own. That is OwnLimitExceeded if no other directory has a part in it.
    """
    is_exact: bool = False
    """True if ``measure`` misses nothing and returns at once. ``enforce`` then calls it each time."""
    limits_itself: bool = False
    """True if writes fail at about ``max_bytes``, so that it is not evicted for reaching that."""
    max_user_bytes: float = math.inf
    """The limit for all directories of the user together."""
    may_have_changed: bool = False
    used_bytes: int = 0
    used_inodes: int = 0
    possible_growth_bytes: int = 0
    """How far the disk's free space has fallen since the last measurement, while programs ran."""
    is_incomplete: bool = False
    """True if the latest measurement may have missed files."""
    unexplained_baseline: DiskAmount = DiskAmount()
    """The disk's usage outside all directories when this one was last measured completely."""
    initial_unexplained: DiskAmount = DiskAmount()
    """The disk's usage outside all directories when this one was added."""
    is_measuring: bool = False
    measure_started_at: float = 0.0
    next_routine_at: float = 0.0
    is_evicted: bool = False

    @property
    def used(self) -> DiskAmount:
        return DiskAmount(self.used_bytes, self.used_inodes)


def count_spare_bytes(space: DiskSpace) -> float:
    """Return how many more bytes sandboxes may write to a disk, or a negative number if it is too full."""
    if space.size and space.lacks_inodes(_MIN_FREE_INODES):
        return -1
    return _count_bytes_above_reserve(space)


def _count_bytes_above_reserve(space: DiskSpace) -> float:
    if not space.size:  # some FUSE file systems report no size
        return math.inf
    return space.free - _RESERVE_FACTOR * space.reserve()


def _weigh_bytes(amount: DiskAmount) -> int:
    return amount.size


def _weigh_inodes(amount: DiskAmount) -> int:
    """Return an amount's inodes as the bytes for which they count, so that the same thresholds apply."""
    return amount.inodes * MIN_ENTRY_BYTES


class CachedFiles(msgspec.Struct, frozen=True):
    """Describes the executor's caches on the same disk. The default is that there are none."""

    count_used: Callable[[], DiskAmount] = DiskAmount
    list_held_inodes: Callable[[], Mapping[str, int]] = dict
    """Returns the inodes that each user keeps from being evicted."""


class DiskBudget:
    """Watches the directories on the disk of ``path``.

    Call ``enforce`` several times a second. Thread-safe. ``user_share`` is the fraction of the
    disk's inodes that one user may take, of those that other files leave.
    """

    def __init__(
        self, path: Path, clock: Clock, cached: CachedFiles = CachedFiles(), user_share: float = 1.0
    ) -> None:
        self._cached = cached
        self._user_share = user_share
        self._inode_pool = 0
        """The inodes that directories and caches can take together."""
        self._path = path
        self._clock = clock
        self._lock = threading.Lock()
        self._directories: list[BoundedDirectory] = []
        self._free = DiskAmount()
        self._short_since = math.inf

    def add(self, directory: BoundedDirectory) -> None:
        with self._lock:
            directory.unexplained_baseline = self._count_unexplained()
            directory.initial_unexplained = directory.unexplained_baseline
            if all(item.is_exact for item in self._directories):
                self._inode_pool = 0
            self._update_inode_pool(disk.measure(self._path))
            self._directories.append(directory)

    def remove(self, directory: BoundedDirectory) -> None:
        with self._lock:
            self._directories.remove(directory)

    def count_user_bytes(self, user: str) -> int:
        with self._lock:
            return sum(item.used_bytes for item in self._directories if item.user == user)

    def enforce(self) -> None:
        """Start the measurements that are due, and evict what exceeds a limit. This waits for neither."""
        with self._lock:
            unwritten_bytes = self._measure_exact_directories()
            space = disk.measure(self._path)
            is_short = count_spare_bytes(space) < unwritten_bytes
            now = self._clock.monotonic()
            self._short_since = min(self._short_since, now) if is_short else math.inf

            free = DiskAmount(space.free, space.free_inodes or 0)
            growth = self._free - free
            growth_bytes = max(0, _weigh_bytes(growth), _weigh_inodes(growth))
            self._free = free

            by_user: dict[str, list[BoundedDirectory]] = {}
            for directory in self._directories:
                if directory.may_have_changed and not directory.is_exact:
                    directory.possible_growth_bytes += growth_bytes
                if not directory.is_evicted:
                    by_user.setdefault(directory.user, []).append(directory)

            self._update_inode_pool(space)
            held_inodes = self._cached.list_held_inodes()
            for user, directories in by_user.items():
                _enforce_limits(directories)
                if space.free_inodes is not None:
                    self._enforce_inode_share(directories, held_inodes.get(user, 0))
                self._start_measurements(directories, now, is_short=is_short)

            if space.size and space.lacks_inodes(_MIN_FREE_INODES):
                self._relieve_disk(now, _weigh_inodes, held_inodes)
            if _count_bytes_above_reserve(space) < unwritten_bytes:
                self._relieve_disk(now, _weigh_bytes, {})

    def _update_inode_pool(self, space: DiskSpace) -> None:
        # It is independent of measurements, which a program can mislead. And it never shrinks beside a
        # directory, or one user's files would cut another's share.
        spare = (space.free_inodes or 0) + self._cached.count_used().inodes
        self._inode_pool = max(self._inode_pool, spare)

    def _enforce_inode_share(self, directories: Sequence[BoundedDirectory], held: int) -> None:
        """Evict a user's directory with the most inodes, if they take the user beyond the share."""
        largest = max(directories, key=lambda item: item.used_inodes)
        files = sum((item.used for item in directories), DiskAmount())
        has_files = _weigh_inodes(files) >= _MIN_PENALIZED_BYTES
        if has_files and files.inodes + held > self._user_share * self._inode_pool:
            _evict(
                largest,
                "Its owner's files and images exceeded their share of the executor's inodes.",
            )

    def _measure_exact_directories(self) -> int:
        """Update their sizes, and return how many of their bytes have yet to reach the disk."""
        unwritten_bytes = 0
        for directory in self._directories:
            # An evicted directory keeps its size, so that the blame does not move on while it shrinks.
            if directory.is_exact and not directory.is_evicted:
                with contextlib.suppress(SandboxError):  # it is being deleted
                    measurement = directory.measure()
                    growth = measurement.used_bytes - directory.used_bytes
                    directory.possible_growth_bytes = max(0, growth)
                    directory.used_bytes = measurement.used_bytes
                    unwritten_bytes += measurement.unwritten_bytes
        return unwritten_bytes

    def _start_measurements(
        self, directories: Sequence[BoundedDirectory], now: float, *, is_short: bool
    ) -> None:
        """Measure one of a user's directories at a time, so that their number does not add to the load."""
        if any(item.is_measuring for item in directories):
            return
        user_bytes = sum(item.used_bytes for item in directories)
        due = []
        for item in directories:
            if item.is_exact:
                continue
            room = min(item.max_bytes - item.used_bytes, item.max_user_bytes - user_bytes)
            is_urgent = item.possible_growth_bytes > (0 if is_short else room)
            if is_urgent or (item.may_have_changed and now >= item.next_routine_at):
                item.is_measuring = True
                item.measure_started_at = now
                due.append(item)
        if due:
            call_in_thread(partial(self._measure_all, due))

    def _measure_all(self, directories: Sequence[BoundedDirectory]) -> None:
        for directory in directories:
            try:
                self._measure(directory)
            except (SandboxError, OSError) as error:
                reason = f"Its files could not be measured. {error}"
                with self._lock:
                    _evict(directory, reason, is_at_fault=isinstance(error, OwnLimitExceeded))
            finally:
                directory.is_measuring = False

    def _measure(self, directory: BoundedDirectory) -> None:
        started_at = self._clock.monotonic()
        growth = directory.possible_growth_bytes
        directory.may_have_changed = False
        measurement = directory.measure()
        now = self._clock.monotonic()
        pause = max(_MIN_ROUTINE_INTERVAL_SECONDS, _ROUTINE_BACKOFF_FACTOR * (now - started_at))
        with self._lock:
            directory.next_routine_at = now + min(pause, _MAX_ROUTINE_INTERVAL_SECONDS)
            # Killing the program frees its deleted files, which must not erase why it was evicted.
            used = DiskAmount(measurement.used_bytes, measurement.inodes)
            if directory.is_evicted:
                used = used.at_least(directory.used)
            directory.used_bytes = used.size
            directory.used_inodes = used.inodes
            directory.possible_growth_bytes -= growth
            directory.is_incomplete = measurement.is_incomplete
            if not measurement.is_incomplete:
                directory.unexplained_baseline = self._count_unexplained()

    def _count_unexplained(self) -> DiskAmount:
        """Return the disk's usage that no measurement accounts for, less the disk's size."""
        space = disk.measure(self._path)
        explained = sum((item.used for item in self._directories), self._cached.count_used())
        return DiskAmount() - DiskAmount(space.free, space.free_inodes or 0) - explained

    def _relieve_disk(
        self, now: float, weigh: Callable[[DiskAmount], int], held_inodes: Mapping[str, int]
    ) -> None:
        """Evict the largest directory of the user who has the most of the resource that ``weigh`` selects.

        A directory that cannot be measured completely and in time is blamed for the unexplained growth.
        """
        directories = self._directories
        is_measuring = any(item.is_measuring for item in directories)
        if is_measuring and now < self._short_since + _MAX_MEASURE_WAIT_SECONDS:
            return

        unexplained = self._count_unexplained()
        measured: Counter[str] = Counter()
        suspected: Counter[str] = Counter()
        sizes: dict[BoundedDirectory, int] = {}
        for item in directories:
            is_late = (
                item.is_measuring and now >= item.measure_started_at + _MAX_MEASURE_WAIT_SECONDS
            )
            hidden_bytes = 0
            if item.is_incomplete or is_late:
                hidden_bytes = max(0, weigh(unexplained - item.unexplained_baseline))
            measured[item.user] += weigh(item.used)
            suspected[item.user] = max(suspected[item.user], hidden_bytes)
            sizes[item] = weigh(item.used) + hidden_bytes
        totals = measured + suspected
        for user in totals:
            if totals[user] >= _MIN_PENALIZED_BYTES:  # ending it must relieve the disk at once
                totals[user] += weigh(DiskAmount(inodes=held_inodes.get(user, 0)))

        # If far more has appeared than any user seems to have, a running program may have hidden it.
        threshold = max(2 * max(totals.values(), default=0), disk.measure(self._path).reserve())
        for item in reversed(directories):
            if item.is_exact:
                continue
            is_active = item.may_have_changed or item.is_measuring or item.is_evicted
            if is_active and weigh(unexplained - item.initial_unexplained) > threshold:
                _evict(item, "Its executor's disk filled up while it was running.")
                return

        for user, total in totals.most_common(1):
            own = [item for item in directories if item.user == user]
            # While a directory is being deleted, only those that may still grow have to go as well.
            if any(item.is_evicted for item in own):
                own = [item for item in own if item.possible_growth_bytes and not item.is_evicted]
            if own and total >= _MIN_PENALIZED_BYTES:
                largest = max(own, key=sizes.__getitem__)
                _evict(largest, "Its executor's disk was almost full, and its owner used the most.")


def _enforce_limits(directories: Sequence[BoundedDirectory]) -> None:
    """Evict a user's directories that exceed their own limit, and the largest ones beyond the user's."""
    total = 0
    for directory in sorted(directories, key=lambda item: item.used_bytes):
        if directory.used_bytes > directory.max_bytes and not directory.limits_itself:
            limit = format_size(directory.max_bytes)
            _evict(directory, f"Its files exceeded the limit of {limit}.", is_at_fault=True)
            continue
        total += directory.used_bytes
        if total > directory.max_user_bytes:
            quota = format_size(int(directory.max_user_bytes))
            _evict(
                directory,
                f"Its owner's files on the executor exceeded the storage quota of {quota}.",
                is_at_fault=directory.used_bytes > directory.max_user_bytes,
            )


def _evict(directory: BoundedDirectory, reason: str, *, is_at_fault: bool = False) -> None:
    if not directory.is_evicted:
        directory.is_evicted = True
        error = OwnLimitExceeded(reason) if is_at_fault else SandboxError(reason)
        call_in_thread(partial(directory.evict, error))
