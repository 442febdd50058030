"""The executor's LRU disk cache for task inputs and compiler output.

An item is a file that starts with the SHA-256 of the rest, which is verified on every open. If several
runs need the same item, one fetches it and the others wait (``SingleFlight``).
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

CHUNK_BYTES = 1 << 20
_CHECKSUM_BYTES = 32
_ITEM_NAME_PATTERN = re.compile(r"[a-z]+-[0-9a-f]{64}")
_MAX_ITEM_DIVISOR = 4
"""An item may fill at most 1/N of the cache, so that it cannot evict all others."""

_log = logs.get_logger("executor.cache")


class CacheFull(Exception):
    """The item does not fit. Internal to this module."""


class DiskCache:
    """A directory of cached items. Thread-safe. A ``max_bytes`` of 0 disables caching."""

    def __init__(self, root: Path, max_bytes: int) -> None:
        self._root = root
        self._max_bytes = max(0, max_bytes)
        self._lock = threading.Lock()
        self._sizes: OrderedDict[str, int] = OrderedDict()
        self._total_bytes = 0
        """Includes items that are still being written."""
        self._temp_numbers = itertools.count()
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._restore()

    @property
    def max_item_bytes(self) -> int:
        return max(0, self._max_bytes // _MAX_ITEM_DIVISOR - _CHECKSUM_BYTES)

    @property
    def size(self) -> int:
        with self._lock:
            return self._total_bytes

    def open(self, name: str) -> int | None:
        """Return a file descriptor that the caller must close, or None if the item is missing or corrupt."""
        with self._lock:
            if name not in self._sizes:
                return None
            self._sizes.move_to_end(name)
        try:
            fd = os.open(self._root / name, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
        except OSError as error:
            self._drop_corrupt(name, error.strerror or "it cannot be opened")
            return None
        if not _verify_checksum(fd):
            os.close(fd)
            self._drop_corrupt(name, "its checksum does not match")
            return None
        os.utime(fd)  # preserves the LRU order across restarts
        return fd

    def add(self, name: str, chunks: Iterator[bytes]) -> bool:
        """Store an item. Return False if it does not fit or cannot be written."""
        temp_path = self._root / f"{next(self._temp_numbers)}.new"
        with self._reservation() as reserved:
            try:
                self._write(temp_path, chunks, reserved)
                with self._lock:
                    self._remove(name)
                    temp_path.rename(self._root / name)
                    self._sizes[name], reserved.bytes = reserved.bytes, 0
            except CacheFull:
                return False
            except OSError as error:
                _log.warning(
                    "Could not write a cache item; continuing without it",
                    extra={"action": "cache_failed", "item": name, "reason": str(error)},
                )
                return False
            else:
                return True
            finally:
                temp_path.unlink(missing_ok=True)

    def drop(self, name: str) -> None:
        with self._lock:
            self._remove(name)

    def _write(self, path: Path, chunks: Iterator[bytes], reserved: _Reservation) -> None:
        digest = hashlib.sha256()
        with path.open("xb") as file:
            self._reserve(reserved, _CHECKSUM_BYTES)
            file.write(bytes(_CHECKSUM_BYTES))
            for chunk in chunks:
                self._reserve(reserved, len(chunk))
                file.write(chunk)
                digest.update(chunk)
            file.seek(0)
            file.write(digest.digest())

    def _reserve(self, reserved: _Reservation, size: int) -> None:
        with self._lock:
            if reserved.bytes + size > self.max_item_bytes + _CHECKSUM_BYTES:
                raise CacheFull
            while self._total_bytes + size > self._max_bytes and self._sizes:
                self._remove(next(iter(self._sizes)))
            if self._total_bytes + size > self._max_bytes:
                raise CacheFull  # the remaining space is reserved by concurrent writers
            self._total_bytes += size
            reserved.bytes += size

    @contextmanager
    def _reservation(self) -> Iterator[_Reservation]:
        reserved = _Reservation()
        try:
            yield reserved
        finally:
            with self._lock:
                self._total_bytes -= reserved.bytes

    def _drop_corrupt(self, name: str, reason: str) -> None:
        with self._lock:
            if name not in self._sizes:
                return  # it was just evicted, not damaged
            self._remove(name)
        _log.warning(
            "An item of the cache is damaged and was dropped",
            extra={"action": "cache_corrupt", "item": name, "reason": reason},
        )

    def _remove(self, name: str) -> None:
        if name in self._sizes:
            self._total_bytes -= self._sizes.pop(name)
            (self._root / name).unlink(missing_ok=True)

    def _restore(self) -> None:
        """Load the items left by an earlier process, in LRU order."""
        items = []
        for path in self._root.iterdir():
            if _ITEM_NAME_PATTERN.fullmatch(path.name) and path.is_file():
                stat = path.stat()
                items.append((stat.st_mtime_ns, path.name, stat.st_size))
            elif path.is_file():
                path.unlink()
        self._sizes.update((name, size) for _, name, size in sorted(items))
        self._total_bytes = sum(self._sizes.values())
        while self._total_bytes > self._max_bytes:
            self._remove(next(iter(self._sizes)))


class _Reservation:
    bytes = 0


def read_fd_chunks(fd: int, size: int | None = None) -> Iterator[bytes]:
    """Yield the next ``size`` bytes of a file descriptor in chunks, or everything up to EOF."""
    while size is None or size > 0:
        chunk = os.read(fd, CHUNK_BYTES if size is None else min(CHUNK_BYTES, size))
        if not chunk:
            return
        if size is not None:
            size -= len(chunk)
        yield chunk


def _verify_checksum(fd: int) -> bool:
    """Return whether the checksum matches, leaving the descriptor positioned just after it."""
    try:
        checksum = os.read(fd, _CHECKSUM_BYTES)
        digest = hashlib.sha256()
        for chunk in read_fd_chunks(fd):
            digest.update(chunk)
        os.lseek(fd, _CHECKSUM_BYTES, os.SEEK_SET)
    except OSError:
        return False
    return digest.digest() == checksum


_STOP_CHECK_INTERVAL_SECONDS = 0.1


class Stopped(Exception):
    """The run was stopped externally. Never propagates beyond the run."""


class SharedCall:
    """Work that one run, the leader, performs while others wait."""

    def __init__(self, *, is_leader: bool) -> None:
        self.is_leader = is_leader
        """True if the caller must do the work."""
        self.has_result: bool | None = None
        """Set by the leader. If it stays None, a waiter becomes the new leader."""
        self.finished = threading.Event()


class SingleFlight:
    """Deduplicates concurrent work by name. Thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._calls: dict[str, SharedCall] = {}

    @contextmanager
    def join(self, name: str, stop: threading.Event) -> Iterator[SharedCall]:
        """Become the leader for ``name``, or wait for the leader. Raises Stopped if ``stop`` is set
        meanwhile.
        """
        while True:
            own_call = SharedCall(is_leader=True)
            with self._lock:
                call = self._calls.setdefault(name, own_call)
            if call is own_call:
                break
            self._wait(call, stop)
            if call.has_result is not None:
                follower_call = SharedCall(is_leader=False)
                follower_call.has_result = call.has_result
                yield follower_call
                return
        try:
            yield own_call
        finally:
            with self._lock:
                del self._calls[name]
            own_call.finished.set()

    def _wait(self, call: SharedCall, stop: threading.Event) -> None:
        while not self._clock.wait_event(call.finished, _STOP_CHECK_INTERVAL_SECONDS):
            if stop.is_set():
                raise Stopped
        if stop.is_set():
            raise Stopped
