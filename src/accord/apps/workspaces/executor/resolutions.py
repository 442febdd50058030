"""An executor's cache of what references stand for. ``resolver.py`` decides when to ask the registry.

Each entry is also a file, because the cached layers outlast a restart, and are useless without it.
"""

from __future__ import annotations

import hashlib
import math
import threading
from pathlib import Path

import msgspec
from cachetools import LRUCache

from accord.core.model.errors import Corrupt
from accord.core.model.serialization import Decoder, encode
from accord.core.model.spec import Image
from accord.system import logs
from accord.system.disk import open_replacement

_MAX_CACHE_BYTES = 64 << 20
MIN_ENTRY_BYTES = 4096
"""An entry counts as at least one block of the disk, which also bounds the number of files."""
_CHECKSUM_BYTES = 32

_log = logs.get_logger("workspaces")


class Resolution(msgspec.Struct, frozen=True):
    """What a reference stands for."""

    digest: str
    """As the registry names it: that of the outermost index, if the image has one."""
    image: Image


_decode_resolution = Decoder(Resolution)


class _Entry(msgspec.Struct, frozen=True):
    encoded: bytes
    """The resolution. Decoded, it could take many times the memory that is counted."""
    fresh_until: float


class ResolutionCache:
    """The most recently used resolutions, by keys that are file names. Thread-safe.

    Without a ``directory``, or if that cannot be written, they last until the process ends.
    """

    def __init__(self, directory: Path | None, max_bytes: int = _MAX_CACHE_BYTES) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._entries: LRUCache[str, _Entry] = LRUCache(max_bytes, _count_bytes)
        if directory is not None:
            self._load(directory)

    def get(self, key: str) -> Resolution | None:
        with self._lock:
            entry = self._entries.get(key)
        return _decode_resolution(entry.encoded) if entry else None

    def is_fresh(self, key: str, now: float) -> bool:
        """Return whether an entry's ``fresh_until`` is still ahead. After a restart, none is."""
        with self._lock:
            entry = self._entries.get(key)
        return entry is not None and now < entry.fresh_until

    def put(self, key: str, resolution: Resolution, fresh_until: float) -> None:
        """Add or replace an entry. ``fresh_until`` is a monotonic time in seconds."""
        entry = _Entry(encode(resolution), fresh_until)
        with self._lock:
            previous = self._entries.pop(key, None)
            self._insert(key, entry)
            if previous is None or previous.encoded != entry.encoded:
                self._write_file(key, entry.encoded)

    def forget(self, key: str) -> None:
        with self._lock:
            self._entries.pop(key, None)
            self._delete_file(key)

    def _insert(self, key: str, entry: _Entry) -> None:
        while self._entries.currsize + _count_bytes(entry) > self._entries.maxsize:
            evicted_key, _ = self._entries.popitem()
            self._delete_file(evicted_key)
        self._entries[key] = entry

    def _load(self, directory: Path) -> None:
        try:
            paths = sorted(directory.glob("*"), key=lambda path: path.stat().st_mtime)
        except OSError as error:
            _log_disk_error(error)
            return

        for path in paths:
            try:
                encoded = _read_file(path)
            except (OSError, Corrupt) as error:
                _log_disk_error(error)
                self._delete_file(path.name)
            else:
                self._insert(path.name, _Entry(encoded, -math.inf))

    def _write_file(self, key: str, encoded: bytes) -> None:
        if self._directory is None:
            return
        try:
            self._directory.mkdir(0o700, parents=True, exist_ok=True)
            # After a power failure, the checksum exposes an incomplete file.
            with open_replacement(self._directory / key, durable=False) as file:
                file.write(_compute_checksum(key, encoded) + encoded)
        except OSError as error:
            _log_disk_error(error)
            self._delete_file(key)  # a tag must not return to an older digest after a restart

    def _delete_file(self, key: str) -> None:
        if self._directory is None:
            return
        try:
            (self._directory / key).unlink(missing_ok=True)
        except OSError as error:
            _log_disk_error(error)


def _count_bytes(entry: _Entry) -> int:
    return max(len(entry.encoded), MIN_ENTRY_BYTES)


def _compute_checksum(key: str, encoded: bytes) -> bytes:
    return hashlib.sha256(key.encode(errors="replace") + encoded).digest()


def _read_file(path: Path) -> bytes:
    """Return the encoded resolution in a file. Raises OSError or Corrupt."""
    data = path.read_bytes()
    checksum = data[:_CHECKSUM_BYTES]
    encoded = data[_CHECKSUM_BYTES:]
    if checksum != _compute_checksum(path.name, encoded):
        raise Corrupt(f"The file {path} has the wrong checksum.")
    return encoded


def _log_disk_error(error: Exception) -> None:
    _log.warning(
        "A resolved reference could not be kept on disk. Its registry may be asked again",
        extra={"action": "resolution_not_stored", "reason": str(error)},
    )
