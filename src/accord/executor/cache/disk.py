"""The cache of an executor on disk: inputs of tasks, and what compilers made.

An item is a file that begins with the SHA-256 of the rest, which is checked whenever it is opened. What was
used longest ago makes room. If several runs want the same item, one fetches it, and the others wait
(``SingleFlight``).
"""

from __future__ import annotations

import hashlib
import itertools
import os
import re
import threading
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from accord import logs
from accord.ports.clock import Clock

PIECE = 1 << 20
_HEAD = 32
_NAME = re.compile(r"[a-z]+-[0-9a-f]{64}")
_SHARE = 4
"""No item takes more than one part in so many, else one would drive out all others."""

_log = logs.get("executor.cache")


class Full(Exception):
    """There is no room for more of the item. Never leaves this module."""


class DiskCache:
    """A folder of cached items, for any thread. ``bound`` is in bytes; 0 keeps nothing."""

    def __init__(self, root: Path, bound: int) -> None:
        self._root = root
        self._bound = max(0, bound)
        self._lock = threading.Lock()
        self._sizes: OrderedDict[str, int] = OrderedDict()
        self._total = 0
        """Bytes of all items, those included that are being added."""
        self._numbers = itertools.count()
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._restore()

    @property
    def largest(self) -> int:
        return max(0, self._bound // _SHARE - _HEAD)

    @property
    def size(self) -> int:
        with self._lock:
            return self._total

    def open(self, name: str) -> int | None:
        """Return a descriptor of the item, which the caller closes; None where it is missing or damaged."""
        with self._lock:
            if name not in self._sizes:
                return None
            self._sizes.move_to_end(name)
        try:
            fd = os.open(self._root / name, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
        except OSError as error:
            self._drop(name, error.strerror or "it cannot be opened")
            return None
        if not _holds(fd):
            os.close(fd)
            self._drop(name, "its checksum does not match")
            return None
        os.utime(fd)  # the order of use, for after a restart
        return fd

    def add(self, name: str, chunks: Iterator[bytes]) -> bool:
        """Keep these bytes under that name. Return whether there was room."""
        beside = self._root / f"{next(self._numbers)}.new"
        with self._reserving() as reserved:
            try:
                self._write(beside, chunks, reserved)
                with self._lock:
                    self._remove(name)
                    beside.rename(self._root / name)
                    self._sizes[name], reserved.bytes = reserved.bytes, 0
            except Full:
                return False
            except OSError as error:
                _log.warning(
                    "The cache could not take an item; the executor goes on without",
                    extra={"action": "cache_failed", "item": name, "why": str(error)},
                )
                return False
            else:
                return True
            finally:
                beside.unlink(missing_ok=True)

    def drop(self, name: str) -> None:
        with self._lock:
            self._remove(name)

    def _write(self, path: Path, chunks: Iterator[bytes], reserved: _Reserved) -> None:
        digest = hashlib.sha256()
        with path.open("xb") as file:
            self._reserve(reserved, _HEAD)
            file.write(bytes(_HEAD))
            for chunk in chunks:
                self._reserve(reserved, len(chunk))
                file.write(chunk)
                digest.update(chunk)
            file.seek(0)
            file.write(digest.digest())

    def _reserve(self, reserved: _Reserved, size: int) -> None:
        with self._lock:
            if reserved.bytes + size > self.largest + _HEAD:
                raise Full
            while self._total + size > self._bound and self._sizes:
                self._remove(next(iter(self._sizes)))
            if self._total + size > self._bound:
                raise Full  # the others are being added at this moment
            self._total += size
            reserved.bytes += size

    @contextmanager
    def _reserving(self) -> Iterator[_Reserved]:
        reserved = _Reserved()
        try:
            yield reserved
        finally:
            with self._lock:
                self._total -= reserved.bytes

    def _drop(self, name: str, why: str) -> None:
        with self._lock:
            if name not in self._sizes:
                return  # it made room for another just now
            self._remove(name)
        _log.warning(
            "An item of the cache is damaged and was dropped",
            extra={"action": "cache_torn", "item": name, "why": why},
        )

    def _remove(self, name: str) -> None:
        if name in self._sizes:
            self._total -= self._sizes.pop(name)
            (self._root / name).unlink(missing_ok=True)

    def _restore(self) -> None:
        """Take over what an earlier process left, in the order in which it was used."""
        found = []
        for path in self._root.iterdir():
            if _NAME.fullmatch(path.name) and path.is_file():
                about = path.stat()
                found.append((about.st_mtime_ns, path.name, about.st_size))
            elif path.is_file():
                path.unlink()
        self._sizes.update((name, size) for _, name, size in sorted(found))
        self._total = sum(self._sizes.values())
        while self._total > self._bound:
            self._remove(next(iter(self._sizes)))


class _Reserved:
    bytes = 0


def pieces(fd: int, size: int | None = None) -> Iterator[bytes]:
    """Yield the next ``size`` bytes of a descriptor, or all of them to the end."""
    while size is None or size > 0:
        piece = os.read(fd, PIECE if size is None else min(PIECE, size))
        if not piece:
            return
        if size is not None:
            size -= len(piece)
        yield piece


def _holds(fd: int) -> bool:
    """Return whether the checksum is right. The descriptor is then at the first byte after it."""
    try:
        head = os.read(fd, _HEAD)
        digest = hashlib.sha256()
        for piece in pieces(fd):
            digest.update(piece)
        os.lseek(fd, _HEAD, os.SEEK_SET)
    except OSError:
        return False
    return digest.digest() == head


_LOOK = 0.1
"""Seconds after which whoever waits looks whether it was stopped."""


class Stopped(Exception):
    """The run was stopped from outside. Never leaves the run."""


class SharedCall:
    """Something that one run does, and others may wait for."""

    def __init__(self, *, first: bool) -> None:
        self.first = first
        """True if the caller is the one who is to do it."""
        self.done: bool | None = None
        """True if the result can be had now. None: the next one takes the place of the first."""
        self.over = threading.Event()


class SingleFlight:
    """The shared calls under way, by name. Safe from any thread."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._calls: dict[str, SharedCall] = {}

    @contextmanager
    def join(self, name: str, stop: threading.Event) -> Iterator[SharedCall]:
        """Be the first at ``name``, and set ``done``, or wait for the first. Raises Stopped."""
        while True:
            mine = SharedCall(first=True)
            with self._lock:
                call = self._calls.setdefault(name, mine)
            if call is mine:
                break
            self._wait(call, stop)
            if call.done is not None:
                followed = SharedCall(first=False)
                followed.done = call.done
                yield followed
                return
        try:
            yield mine
        finally:
            with self._lock:
                del self._calls[name]
            mine.over.set()

    def _wait(self, call: SharedCall, stop: threading.Event) -> None:
        while not self._clock.wait_event(call.over, _LOOK):
            if stop.is_set():
                raise Stopped
        if stop.is_set():
            raise Stopped
