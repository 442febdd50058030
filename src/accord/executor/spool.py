"""The executor's disk spool: output of running programs, and results that are not yet stored.

A stream (``OutputCapture``) starts in memory and spills to a file. A result's entry has a SHA-256
checksum, and is written after its blob files are synced. If a crash leaves it incomplete, the task
runs again. Each entry is a file, ``TASK.NUMBER.result``.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import struct
import threading
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import msgspec

from accord.core.model import serialization
from accord.core.model.errors import Corrupt, Invalid
from accord.core.model.ids import Digest, TaskId, parse_task_id
from accord.core.model.result import EMPTY_CONTENT, Content
from accord.core.model.task import MAX_INLINE_STREAM_BYTES
from accord.ports.reports import FinishedReplica
from accord.system import disk, logs
from accord.system.disk import sync_directory, write_all

_MAGIC = b"ACCORD-RESULT-2\n"
_HEADER = struct.Struct(f"!{len(_MAGIC)}s32sQ")
"""An entry's header: the magic bytes, and the SHA-256 digest and size of the encoded entry that follows."""
_ENTRY_SUFFIX = ".result"
_DISK_SIZE_DIVISOR = 16
"""The spool may fill at most 1/N of its disk.

The share is small because the store may be on the same disk, and needs twice a result's size to
receive it.
"""
_CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_TRUNC

ReplicaKey = tuple[TaskId, int]
"""Identifies a replica by its task's id and its number."""

_log = logs.get_logger("executor.spool")


class SpoolEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A spooled result, and the names of the files that hold its blobs."""

    finished: FinishedReplica
    blob_files: Mapping[Digest, str] = {}
    """File names in the replica's directory, by digest."""
    blob_bytes: int = 0
    """Total size of the files in bytes."""

    @property
    def key(self) -> ReplicaKey:
        return self.finished.task, self.finished.number


class Spool:
    """The directory of finished results. Thread-safe. Start no more work while it ``is_full``.

    Slot workers use only ``replica_directory`` and ``prepare``.
    """

    def __init__(self, root: Path, max_entries: int = 1_000, max_bytes: int = 2 << 30) -> None:
        self._root = root
        self._max_entries = max_entries
        self._lock = threading.Lock()
        self._sizes: dict[ReplicaKey, int] = {}
        """Bytes of the files of each entry."""
        self._total_bytes = 0
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._max_bytes = min(max_bytes, disk.measure(root).size // _DISK_SIZE_DIVISOR or max_bytes)
        self.is_disk_full = False
        """True if the disk was full at the last call of ``measure_disk``."""

    @property
    def is_full(self) -> bool:
        """True if the limit on entries or bytes is reached, or the disk is full."""
        is_at_limit = len(self._sizes) >= self._max_entries or self._total_bytes >= self._max_bytes
        return is_at_limit or self.is_disk_full

    def measure_disk(self) -> None:
        self.is_disk_full = not disk.measure(self._root).has_room_for_runs

    def replica_directory(self, key: ReplicaKey) -> Path:
        """Return the directory for a replica's files. Raises Invalid if the task ID is malformed."""
        return self._root / _file_stem(key)

    def prepare(self, finished: FinishedReplica, files: Mapping[Digest, Path]) -> SpoolEntry:
        """Return the entry for a result whose ``files`` are in the replica's directory. Raises OSError."""
        if not files:
            return SpoolEntry(finished=finished)
        sync_directory(self.replica_directory((finished.task, finished.number)))
        return SpoolEntry(
            finished=finished,
            blob_files={digest: path.name for digest, path in files.items()},
            blob_bytes=sum(path.stat().st_size for path in files.values()),
        )

    def write(self, entry: SpoolEntry, encoded: bytes) -> None:
        """Write an entry, given also its encoding. Raises OSError.

        It counts against the limits until it is removed, even if it could not be written.
        """
        key = entry.key
        data = _HEADER.pack(_MAGIC, hashlib.sha256(encoded).digest(), len(encoded)) + encoded
        with self._lock:
            self._track(key, entry.blob_bytes)
        with os.fdopen(os.open(self._entry_path(key), _CREATE_FLAGS, 0o600), "wb") as file:
            file.write(data)

    def _track(self, key: ReplicaKey, blob_bytes: int) -> None:
        self._total_bytes += blob_bytes - self._sizes.get(key, 0)
        self._sizes[key] = blob_bytes

    def restore(self) -> list[SpoolEntry]:
        """Return the entries left by an earlier process, oldest task first. Call once, at startup."""
        entries = {entry.key: entry for entry in self._restore_files()}
        with self._lock:
            for key, entry in entries.items():
                self._track(key, entry.blob_bytes)
        live_stems = set(map(_file_stem, entries))
        for path in self._root.iterdir():
            if path.is_dir() and path.name not in live_stems:
                _remove_tree(path)
        return [entries[key] for key in sorted(entries)]

    def _restore_files(self) -> Iterator[SpoolEntry]:
        for path in list(self._root.glob(f"*{_ENTRY_SUFFIX}")):
            try:
                yield self._read_file(path)
            except (Corrupt, OSError) as error:
                _log_corrupt(path.name, error)
                with contextlib.suppress(OSError):  # the next start tries again
                    path.unlink()

    def _read_file(self, path: Path) -> SpoolEntry:
        entry = decode_entry(path.read_bytes())
        if self._entry_path(entry.key) != path:
            raise Corrupt("The entry does not belong to the replica in its file name.")
        for name in entry.blob_files.values():
            if not self.file_path(entry.key, name).is_file():
                raise Corrupt(f"Its file {name} is missing.")
        return entry

    def file_path(self, key: ReplicaKey, name: str) -> Path:
        return self.replica_directory(key) / Path(name).name

    def remove(self, key: ReplicaKey) -> None:
        """Delete an entry and its files. If a crash undoes the deletion, the result is reported again."""
        with self._lock:
            self._total_bytes -= self._sizes.pop(key, 0)
        self._entry_path(key).unlink(missing_ok=True)
        self.drop_files(key)

    def drop_files(self, key: ReplicaKey) -> None:
        """Remove the files of a replica that will not be spooled, or was removed."""
        directory = self.replica_directory(key)
        if os.access(directory, os.F_OK):
            _remove_tree(directory)

    def _entry_path(self, key: ReplicaKey) -> Path:
        return self._root / f"{_file_stem(key)}{_ENTRY_SUFFIX}"


def _log_corrupt(name: str, error: Exception) -> None:
    _log.error(
        "A spooled result cannot be read and is dropped; its replica will run again",
        extra={"action": "spool_corrupt", "entry": name, "reason": str(error)},
    )


_entry_reader = serialization.Decoder(SpoolEntry)


def decode_entry(data: bytes) -> SpoolEntry:
    """Decode a written entry. Raises Corrupt for anything else.

    >>> decode_entry(b"")
    Traceback (most recent call last):
    accord.core.model.errors.Corrupt: The entry is torn: its checksum does not match.
    """
    magic, digest, size = _HEADER.unpack_from(data.ljust(_HEADER.size, b"\0"))
    payload = data[_HEADER.size : _HEADER.size + size]
    if magic != _MAGIC or hashlib.sha256(payload).digest() != digest:
        raise Corrupt("The entry is torn: its checksum does not match.")
    entry = _entry_reader(payload)
    try:
        _file_stem(entry.key)
    except Invalid as error:
        raise Corrupt(error.message) from error
    return entry


def read_file_chunks(path: Path, size: int) -> Iterator[bytes]:
    """Yield the file in chunks of ``size`` bytes. OSError is raised on iteration, not by the call."""
    with path.open("rb") as file:
        while chunk := file.read(size):
            yield chunk


def _file_stem(key: ReplicaKey) -> str:
    task_id, number = key
    checked = parse_task_id(task_id)
    if checked is None:
        raise Invalid(f"{task_id!r} is not the id of a task.", field="task")
    return f"{checked}.{number}"


def _remove_tree(directory: Path) -> None:
    try:
        shutil.rmtree(directory)
    except OSError as error:
        _log.warning(
            "Files of a replica could not be removed; the next start tries again",
            extra={"action": "spool_leftover", "directory": directory.name, "reason": str(error)},
        )


MAX_IN_MEMORY_BYTES = 64 << 10
"""A stream longer than this is moved from memory to a file."""
_CHUNK_BYTES = 1 << 20


class OutputCapture:
    """Buffers an output stream. One thread appends, calling ``on_output`` each time, while others read."""

    def __init__(self, directory: Path, name: str, on_output: Callable[[], None]) -> None:
        self._directory = directory
        self._name = name
        self._on_output = on_output
        self._lock = threading.Lock()
        self._memory = bytearray()
        self._fd: int | None = None
        self._size = 0
        self._digest = hashlib.sha256()
        self._write_error: OSError | None = None

    @property
    def size(self) -> int:
        return self._size

    @property
    def spilled_path(self) -> Path | None:
        """The stream's file, if it has one and is not closed."""
        return None if self._fd is None else self._directory / self._name

    def raise_write_error(self) -> None:
        """Raise the OSError that made the stream incomplete, if any."""
        if self._write_error is not None:
            raise self._write_error

    def append(self, data: bytes) -> None:
        """Append bytes. A write error, such as a full disk, is raised later by ``finish``."""
        with self._lock:
            if self._write_error is None:
                try:
                    self._store(data)
                except OSError as error:
                    self._write_error = error
        self._on_output()

    def read(self, offset: int, size: int) -> bytes:
        """Return up to ``size`` bytes at ``offset``, without waiting for more output."""
        with self._lock:
            if self._fd is None:
                return bytes(self._memory[offset : offset + size])
            return os.pread(self._fd, size, offset)

    def chunks(self) -> Iterator[bytes]:
        offset = 0
        while chunk := self.read(offset, _CHUNK_BYTES):
            offset += len(chunk)
            yield chunk

    def finish(self) -> tuple[Content, Path | None]:
        """Return the stream's content, and its file if it is too long to inline. Raises OSError."""
        with self._lock:
            self.raise_write_error()
            if not self._size:
                return EMPTY_CONTENT, None
            digest = Digest(self._digest.hexdigest())
            if self._size <= MAX_INLINE_STREAM_BYTES:
                return Content(digest=digest, size=self._size, inline=bytes(self._memory)), None
            if self._fd is None:
                self._spill()
            os.fsync(self._require_fd())
            return Content(digest=digest, size=self._size), self._directory / self._name

    def close(self) -> None:
        """Close the file without deleting it, and discard the memory buffer. Idempotent."""
        with self._lock:
            if self._fd is not None:
                os.close(self._fd)
            self._fd = None
            self._memory.clear()

    def remove(self) -> None:
        """Close the capture and delete its file. Idempotent."""
        spilled = self._fd is not None
        self.close()
        if spilled:
            (self._directory / self._name).unlink(missing_ok=True)

    def _store(self, data: bytes) -> None:
        if self._fd is None and self._size + len(data) > MAX_IN_MEMORY_BYTES:
            self._spill()
        if self._fd is None:
            self._memory += data
        else:
            disk.require_room(self._fd, len(data))
            write_all(self._fd, data)
        self._digest.update(data)
        self._size += len(data)

    def _spill(self) -> None:
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        self._fd = os.open(self._directory / self._name, flags, 0o600)
        write_all(self._fd, bytes(self._memory))
        self._memory.clear()

    def _require_fd(self) -> int:
        if self._fd is None:
            raise OSError("the stream's file was closed before it was finished")
        return self._fd


class StreamMirror:
    """Reads a stream that an ``OutputCapture`` in a slot worker writes. Not thread-safe.

    The worker sends the first ``MAX_IN_MEMORY_BYTES``. A longer stream is in the file at ``path``.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._head = bytearray()
        self.size = 0

    def extend(self, head: bytes, size: int) -> None:
        """Append to the stream's first bytes, and note its new size."""
        self._head += head
        self.size = size

    def read(self, offset: int, size: int) -> bytes:
        """Return up to ``size`` bytes at ``offset``; fewer if the file is gone because the run failed."""
        if offset < len(self._head) or offset >= self.size:
            return bytes(self._head[offset : offset + size])
        try:
            with self._path.open("rb", buffering=0) as file:
                return os.pread(file.fileno(), min(size, self.size - offset), offset)
        except OSError:
            self.size = len(self._head)
            return b""
