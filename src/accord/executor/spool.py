"""The executor's disk spool: output of running programs, and results that are not yet stored.

A stream (``OutputCapture``) starts in memory and spills to a file. A result is one file,
``TASK.NUMBER.result``, with a SHA-256 checksum, written after its blob files are synced. If a crash leaves
it torn, the replica runs again.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import shutil
import threading
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import msgspec

from accord import logs
from accord.core.model import serialization
from accord.core.model.errors import Corrupt, Invalid
from accord.core.model.ids import Digest, TaskId, parse_task_id
from accord.core.model.result import EMPTY_CONTENT, Content
from accord.core.model.task import MAX_INLINE_STREAM_BYTES
from accord.ports.reports import FinishedReplica
from accord.sandbox.guest.unzip import write_all

_MAGIC = b"ACCORD-RESULT-1\n"
_ENTRY_SUFFIX = ".result"
_MAX_TORN_ENTRIES = 20
"""The newest torn entries are kept for inspection."""

ReplicaKey = tuple[TaskId, int]
"""Task ID and replica number."""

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
    """The directory of finished results. Thread-safe. Request no more work while it ``is_full``."""

    def __init__(self, root: Path, max_entries: int = 1_000, max_bytes: int = 2 << 30) -> None:
        self._root = root
        self._max_entries = max_entries
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        self._sizes: dict[ReplicaKey, int] = {}
        """Bytes of the files of each entry."""
        self._total_bytes = 0
        root.mkdir(mode=0o700, parents=True, exist_ok=True)

    @property
    def is_full(self) -> bool:
        """True if the limit on entries or bytes is reached."""
        return len(self._sizes) >= self._max_entries or self._total_bytes >= self._max_bytes

    def replica_directory(self, key: ReplicaKey) -> Path:
        """Return the directory for a replica's files. Raises Invalid if the task ID is malformed."""
        return self._root / _file_stem(key)

    def write(self, finished: FinishedReplica, files: Mapping[Digest, Path]) -> SpoolEntry:
        """Write a result to disk. Its ``files`` must be in the replica's directory. Raises OSError.

        A slot worker may call this. The process that delivers results then calls ``track``.
        """
        names = {digest: path.name for digest, path in files.items()}
        size = sum(path.stat().st_size for path in files.values())
        entry = SpoolEntry(finished=finished, blob_files=names, blob_bytes=size)
        if names:
            _fsync_directory(self.replica_directory(entry.key))
        self._write(self._entry_path(entry.key), serialization.encode(entry))
        return entry

    def track(self, entry: SpoolEntry) -> None:
        """Count a written entry against the limits until it is removed."""
        with self._lock:
            self._total_bytes += entry.blob_bytes - self._sizes.get(entry.key, 0)
            self._sizes[entry.key] = entry.blob_bytes

    def restore(self) -> list[SpoolEntry]:
        """Return the entries left by an earlier process, oldest task first. Call once, at startup."""
        entries = [
            entry
            for path in sorted(self._root.iterdir())
            if (entry := self._read_or_set_aside(path))
        ]
        live_stems = {_file_stem(entry.key) for entry in entries}
        for path in self._root.iterdir():
            if path.is_dir() and path.name not in live_stems and path.name != "torn":
                _remove_tree(path)
        with self._lock:
            self._sizes = {entry.key: entry.blob_bytes for entry in entries}
            self._total_bytes = sum(self._sizes.values())
        return entries

    def file_path(self, key: ReplicaKey, name: str) -> Path:
        return self.replica_directory(key) / Path(name).name

    def remove(self, key: ReplicaKey) -> None:
        """Delete an entry and its files. If a crash undoes the deletion, the result is reported again."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._entry_path(key))  # noqa: PTH108  # hot path: once per result
        self._forget(key)

    def _forget(self, key: ReplicaKey) -> None:
        self.drop_files(key)
        with self._lock:
            self._total_bytes -= self._sizes.pop(key, 0)

    def drop_files(self, key: ReplicaKey) -> None:
        """Remove the files of a replica that will not be spooled, or was removed."""
        directory = f"{self._root}/{_file_stem(key)}"
        if os.access(directory, os.F_OK):
            _remove_tree(Path(directory))

    def set_aside(self, key: ReplicaKey) -> None:
        """Move a damaged entry to ``torn/`` and forget its files."""
        self._move_to_torn(Path(self._entry_path(key)))
        self._forget(key)

    def _entry_path(self, key: ReplicaKey) -> str:
        return f"{self._root}/{_file_stem(key)}{_ENTRY_SUFFIX}"

    def _write(self, path: str, payload: bytes) -> None:
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            write_all(fd, _MAGIC + hashlib.sha256(payload).digest() + payload)
        finally:
            os.close(fd)

    def _read_or_set_aside(self, path: Path) -> SpoolEntry | None:
        if path.suffix != _ENTRY_SUFFIX:
            return None
        try:
            return self._read(path)
        except (Corrupt, OSError) as error:
            _log.exception(
                "A spooled result cannot be read and is set aside; its replica will run again",
                extra={"action": "spool_corrupt", "entry": path.name, "reason": str(error)},
            )
            self._move_to_torn(path)
            return None

    def _read(self, path: Path) -> SpoolEntry:
        entry = decode_entry(path.read_bytes())
        if self._entry_path(entry.key) != str(path):
            raise Corrupt(
                f"The entry does not belong to the replica in its file name, {path.name}."
            )
        for name in entry.blob_files.values():
            if not self.file_path(entry.key, name).is_file():
                raise Corrupt(f"Its file {name} is missing.")
        return entry

    def _move_to_torn(self, path: Path) -> None:
        torn = self._root / "torn"
        try:
            torn.mkdir(mode=0o700, exist_ok=True)
            path.rename(torn / path.name)
            for old in sorted(torn.iterdir(), key=lambda p: p.stat().st_mtime)[:-_MAX_TORN_ENTRIES]:
                old.unlink(missing_ok=True)
        except OSError as error:
            _log.warning(
                "A corrupt spool entry could not be moved aside",
                extra={
                    "action": "spool_move_failed",
                    "entry": path.name,
                    "reason": str(error),
                },
            )


_entry_reader = serialization.Decoder(SpoolEntry)


def decode_entry(data: bytes) -> SpoolEntry:
    """Decode the contents of an entry file. Raises Corrupt for anything that ``write`` did not write.

    >>> decode_entry(b"")
    Traceback (most recent call last):
    accord.core.model.errors.Corrupt: The entry is torn: its checksum does not match.
    """
    magic_size = len(_MAGIC)
    digest, payload = data[magic_size : magic_size + 32], data[magic_size + 32 :]
    if data[:magic_size] != _MAGIC or hashlib.sha256(payload).digest() != digest:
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


@functools.lru_cache(1024)  # called several times per replica
def _file_stem(key: ReplicaKey) -> str:
    checked = parse_task_id(key[0])
    if checked is None:
        raise Invalid(f"{key[0]!r} is not the id of a task.", field="task")
    return f"{checked}.{key[1]}"


def _fsync_directory(directory: Path) -> None:
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def _remove_tree(directory: Path) -> None:
    try:
        shutil.rmtree(directory)
    except OSError as error:
        _log.warning(
            "Files of a replica could not be removed; the next start tries again",
            extra={"action": "spool_leftover", "directory": directory.name, "reason": str(error)},
        )


MAX_IN_MEMORY_BYTES = 64 << 10
"""A longer stream is moved to a file."""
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
