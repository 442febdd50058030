"""The executor's LRU disk cache for task inputs and compiler output.

An item is a file that starts with the SHA-256 of the rest. An input has that in its name instead, so that
sandboxes can read its file. The checksum is verified on every open, unless the item is large and unchanged
since this executor wrote or verified it. If several runs need the same item, one fetches it and the others
wait (``SingleFlight``). Each worker process reads and writes the files itself (``DiskCache``); only the
bookkeeping (``CacheIndex``) is shared.
"""

from __future__ import annotations

import hashlib
import math
import os
import re
import shutil
import tempfile
import threading
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Protocol

from accord.core.model.user import RESERVE_INODES
from accord.executor.stopping import Stopped
from accord.ports.clock import Clock
from accord.system import disk, logs
from accord.system.disk import write_all

CHUNK_BYTES = 1 << 20
_CHECKSUM_BYTES = 32
INPUT_PREFIX = "input-"
"""The name of an input is this prefix and its SHA-256."""
INPUT_MODE = 0o555
"""Any sandbox's uid can use an input that it is shown. Only the executor can enter the cache's directory."""
LARGE_ITEM_BYTES = 1 << 20
"""An item of at least this size is not hashed again if it has been verified and is unchanged."""
_ITEM_NAME_PATTERN = re.compile(r"[a-z]+-[0-9a-f]{64}")
_MAX_ITEM_DIVISOR = 4
"""An item may fill at most 1/N of the cache, so that it cannot evict all others."""
_DISK_SIZE_DIVISOR = 8
"""The cache may fill at most 1/N of its disk's bytes, and of its inodes."""

_log = logs.get_logger("executor.cache")


class CacheFull(Exception):
    """The item does not fit in the cache. This error never leaves the module."""


class CacheLedger(Protocol):
    """The bookkeeping of a cache directory. Files are given by name. Thread-safe."""

    def touch(self, name: str) -> None:
        """Note that an item was used."""

    def reserve(self, temp_name: str, size: int) -> bool:
        """Make room for ``size`` more bytes of a temporary file. Return False if there is none."""

    def commit(self, temp_name: str, name: str) -> None:
        """Turn a temporary file into an item. Raises OSError."""

    def abort(self, temp_name: str) -> None:
        """Delete a temporary file and release its room."""

    def drop(self, name: str) -> None:
        """Delete an item, if it exists."""

    def mark_verified(self, name: str, modified_ns: int) -> None:
        """Note that an item was intact when its file had this modification time."""

    def is_verified(self, name: str, modified_ns: int) -> bool:
        """Return whether an item has been marked with this modification time."""


class CacheIndex:
    """The ``CacheLedger`` of the process that owns the directory.

    It evicts the least recently used items.
    """

    def __init__(self, root: Path, max_bytes: int) -> None:
        self._root = root
        self._lock = threading.Lock()
        self._sizes: OrderedDict[str, int] = OrderedDict()
        self._reserved: dict[str, int] = {}
        self._verified: dict[str, int] = {}
        self._total_bytes = 0
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._max_bytes = _cap_to_disk(root, max_bytes)
        self._max_items = os.statvfs(root).f_files // _DISK_SIZE_DIVISOR or math.inf
        self._restore()

    @property
    def size(self) -> int:
        """The cache's size in bytes, including items that are still being written."""
        return self._total_bytes

    def touch(self, name: str) -> None:
        with self._lock:
            if name in self._sizes:
                self._sizes.move_to_end(name)

    def reserve(self, temp_name: str, size: int) -> bool:
        with self._lock:
            if not self._make_room(size):
                return False
            self._total_bytes += size
            self._reserved[temp_name] = self._reserved.get(temp_name, 0) + size
            return True

    def shrink(self) -> None:
        """Evict items while the disk is short of space."""
        with self._lock:
            self._make_room(0)

    def _make_room(self, size: int) -> bool:
        """Evict until ``size`` bytes fit.

        The cache shrinks before the disk gets so full that new tasks are rejected.
        """
        while True:
            space = disk.measure(self._root)
            is_short = space.free - size < 2 * space.reserve() or space.lacks_inodes(
                2 * RESERVE_INODES
            )
            fits = (
                self._total_bytes + size <= self._max_bytes and len(self._sizes) < self._max_items
            )
            if fits and not (space.size and is_short):
                return True
            if not self._sizes:
                return False
            self._remove(next(iter(self._sizes)))

    def commit(self, temp_name: str, name: str) -> None:
        with self._lock:
            self._remove(name)
            (self._root / temp_name).rename(self._root / name)
            self._sizes[name] = self._reserved.pop(temp_name)

    def abort(self, temp_name: str) -> None:
        with self._lock:
            self._total_bytes -= self._reserved.pop(temp_name, 0)
        (self._root / temp_name).unlink(missing_ok=True)

    def drop(self, name: str) -> None:
        with self._lock:
            self._remove(name)

    def mark_verified(self, name: str, modified_ns: int) -> None:
        with self._lock:
            if name in self._sizes:
                self._verified[name] = modified_ns

    def is_verified(self, name: str, modified_ns: int) -> bool:
        return self._verified.get(name) == modified_ns

    def _remove(self, name: str) -> None:
        self._verified.pop(name, None)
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
            else:  # its links would keep evicted items on the disk
                shutil.rmtree(path, ignore_errors=True)
        self._sizes.update((name, size) for _, name, size in sorted(items))
        self._total_bytes = sum(self._sizes.values())
        while self._total_bytes > self._max_bytes:
            self._remove(next(iter(self._sizes)))


def _cap_to_disk(root: Path, max_bytes: int) -> int:
    return max(0, min(max_bytes, disk.measure(root).size // _DISK_SIZE_DIVISOR or max_bytes))


class DiskCache:
    """Reads and writes cached items. Thread-safe. A ``max_bytes`` of 0 disables caching.

    Without a ``ledger``, this process owns the directory.
    """

    def __init__(self, root: Path, max_bytes: int, ledger: CacheLedger | None = None) -> None:
        self._root = root
        self._ledger = ledger or CacheIndex(root, max_bytes)
        self._max_bytes = _cap_to_disk(root, max_bytes)

    @property
    def max_item_bytes(self) -> int:
        return max(0, self._max_bytes // _MAX_ITEM_DIVISOR - _CHECKSUM_BYTES)

    def has(self, name: str) -> bool:
        """Return whether there is such an item, without checking it."""
        return (self._root / name).exists()

    def open(self, name: str) -> int | None:
        """Return a file descriptor that the caller must close, or None if the item is missing or corrupt."""
        try:
            fd = os.open(self._root / name, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
        except FileNotFoundError:
            return None
        except OSError as error:
            self._drop_corrupt(name, error.strerror or "it cannot be opened")
            return None
        info = os.fstat(fd)
        if info.st_size >= LARGE_ITEM_BYTES and self._ledger.is_verified(name, info.st_mtime_ns):
            os.lseek(fd, _measure_header(name), os.SEEK_SET)
        elif _verify_checksum(fd, name):
            os.utime(fd)  # preserves the LRU order across restarts
            self._mark_verified(name, fd)
        else:
            os.close(fd)
            self._drop_corrupt(name, "its checksum does not match")
            return None
        self._ledger.touch(name)
        return fd

    def _mark_verified(self, name: str, fd: int) -> None:
        if (info := os.fstat(fd)).st_size >= LARGE_ITEM_BYTES:
            self._ledger.mark_verified(name, info.st_mtime_ns)

    def make_directory(self, name: str) -> Path:
        """Return a directory for ``link``, which sandboxes can read. It lasts until the executor restarts."""
        path = self._root / name
        if not path.exists():
            path.mkdir()
            path.chmod(0o755)
        return path

    def link(self, name: str, path: Path) -> bool:
        """Replace ``path`` with a hard link to an input. Return False, and remove it, if that fails."""
        path.unlink(missing_ok=True)
        try:
            path.hardlink_to(self._root / name)
        except OSError:  # it has just been evicted, or the file system has no hard links
            return False
        return True

    def add(self, name: str, chunks: Iterator[bytes]) -> bool:
        """Store an item. Return False if it does not fit or cannot be written.

        An input is not hashed here: ``chunks`` must raise unless it has the digest in its name.
        """
        try:
            with self._create_temp_file() as (fd, temp_name):
                self._write(fd, temp_name, chunks, _measure_header(name))
                self._ledger.commit(temp_name, name)
                self._mark_verified(name, fd)
        except CacheFull:
            return False
        except OSError as error:
            _log.warning(
                "Could not write a cache item; continuing without it",
                extra={"action": "cache_failed", "item": name, "reason": str(error)},
            )
            return False
        return True

    def drop(self, name: str) -> None:
        self._ledger.drop(name)

    @contextmanager
    def _create_temp_file(self) -> Iterator[tuple[int, str]]:
        fd, path = tempfile.mkstemp(suffix=".new", dir=self._root)
        try:
            yield fd, Path(path).name
        except BaseException:
            self._ledger.abort(Path(path).name)
            raise
        finally:
            os.close(fd)

    def _write(self, fd: int, temp_name: str, chunks: Iterator[bytes], header_bytes: int) -> None:
        """Write the item in large blocks, because each reservation may be a call to another process."""
        digest = hashlib.sha256()
        block = bytearray(header_bytes)
        size = 0
        for chunk in chunks:
            size += len(chunk)
            if size > self.max_item_bytes:
                raise CacheFull
            if header_bytes:
                digest.update(chunk)
            block += chunk
            if len(block) >= CHUNK_BYTES:
                self._write_block(fd, temp_name, block)
        self._write_block(fd, temp_name, block)
        if header_bytes:
            os.pwrite(fd, digest.digest(), 0)
        else:
            os.fchmod(fd, INPUT_MODE)

    def _write_block(self, fd: int, temp_name: str, block: bytearray) -> None:
        if not self._ledger.reserve(temp_name, len(block)):
            raise CacheFull
        write_all(fd, bytes(block))
        block.clear()

    def _drop_corrupt(self, name: str, reason: str) -> None:
        self._ledger.drop(name)
        _log.warning(
            "An item of the cache is damaged and was dropped",
            extra={"action": "cache_corrupt", "item": name, "reason": reason},
        )


def read_fd_chunks(fd: int, size: int | None = None) -> Iterator[bytes]:
    """Yield the next ``size`` bytes of a file descriptor in chunks, or everything up to EOF."""
    while size is None or size > 0:
        chunk = os.read(fd, CHUNK_BYTES if size is None else min(CHUNK_BYTES, size))
        if not chunk:
            return
        if size is not None:
            size -= len(chunk)
        yield chunk


def _measure_header(name: str) -> int:
    return 0 if name.startswith(INPUT_PREFIX) else _CHECKSUM_BYTES


def _verify_checksum(fd: int, name: str) -> bool:
    """Return whether the checksum matches, leaving the descriptor at the start of the content."""
    header_bytes = _measure_header(name)
    try:
        checksum = (
            os.read(fd, header_bytes).hex() if header_bytes else name.removeprefix(INPUT_PREFIX)
        )
        digest = hashlib.sha256()
        for chunk in read_fd_chunks(fd):
            digest.update(chunk)
        os.lseek(fd, header_bytes, os.SEEK_SET)
    except OSError:
        return False
    return digest.hexdigest() == checksum


_STOP_CHECK_INTERVAL_SECONDS = 0.1


class SharedCall:
    """Work that the first run to ask performs while others wait."""

    def __init__(self, *, is_first: bool) -> None:
        self.is_first = is_first
        """True if the caller must do the work."""
        self.has_result: bool | None = None
        """Whether the work produced a result. If it stays None, a waiter takes over."""
        self.finished = threading.Event()


class CallGroup(Protocol):
    """Deduplicates concurrent work by name. Thread-safe."""

    def join(self, name: str, stop: threading.Event) -> AbstractContextManager[SharedCall]:
        """Take on the work ``name``, or wait for the run that has it. Raises Stopped if ``stop`` is set
        meanwhile.
        """


class SingleFlight:
    """Deduplicates concurrent work by name, among the threads of this process."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._calls: dict[str, SharedCall] = {}

    @contextmanager
    def join(self, name: str, stop: threading.Event) -> Iterator[SharedCall]:
        while True:
            own_call = SharedCall(is_first=True)
            with self._lock:
                call = self._calls.setdefault(name, own_call)
            if call is own_call:
                break
            self._wait(call, stop)
            if call.has_result is not None:
                waiter_call = SharedCall(is_first=False)
                waiter_call.has_result = call.has_result
                yield waiter_call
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
