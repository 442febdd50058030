"""The disk of an executor: streams of running programs, and finished results until they are stored.

The beginning of a stream (``Capture``) is in memory, the rest in a file. An entry is one file,
``TASK.NUMBER.result``, that begins with the SHA-256 of the rest, and is written after its files were
synced. After a crash one may be torn; then its replica runs again.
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
from accord.core.model.ids import Digest, TaskId, task_id
from accord.core.model.result import EMPTY, Content
from accord.core.model.task import INLINE_STREAM
from accord.ports.reports import Finished
from accord.sandbox.guest.unzip import write_all

_MARK = b"ACCORD-RESULT-1\n"
_SUFFIX = ".result"
_TORN_KEPT = 20
"""Torn entries that are kept for a person to look at; the oldest go."""

Key = tuple[TaskId, int]
"""A replica: its task and its number."""

_log = logs.get("executor.spool")


class Spooled(msgspec.Struct, frozen=True, kw_only=True):
    """An entry: the result, and the names of the files that hold its blobs."""

    finished: Finished
    files: Mapping[Digest, str] = {}
    """Names of the files in the replica's folder, by digest."""
    size: int = 0
    """Bytes of these files."""

    @property
    def key(self) -> Key:
        """The replica whose end this is."""
        return self.finished.task, self.finished.number


class Spool:
    """The folder of finished results, for any thread. Ask for no more work while it is ``full``."""

    def __init__(self, root: Path, max_entries: int = 1_000, max_bytes: int = 2 << 30) -> None:
        self._root = root
        self._max_entries = max_entries
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        self._sizes: dict[Key, int] = {}
        """Bytes of the files of each entry."""
        self._bytes = 0
        root.mkdir(mode=0o700, parents=True, exist_ok=True)

    @property
    def full(self) -> bool:
        """True if there are so many results that no more work should be taken."""
        return len(self._sizes) >= self._max_entries or self._bytes >= self._max_bytes

    def folder(self, key: Key) -> Path:
        """Return the folder of a replica's files until they are stored. Raises Invalid."""
        return self._root / _stem(key)

    def put(self, finished: Finished, files: Mapping[Digest, Path]) -> Spooled:
        """Keep a result durably; its files lie in the replica's folder. Raises OSError."""
        names = {digest: path.name for digest, path in files.items()}
        size = sum(path.stat().st_size for path in files.values())
        entry = Spooled(finished=finished, files=names, size=size)
        if names:
            _sync(self.folder(entry.key))
        self._write(self._entry(entry.key), serialization.encode(entry))
        with self._lock:
            self._bytes += size - self._sizes.get(entry.key, 0)
            self._sizes[entry.key] = size
        return entry

    def restore(self) -> list[Spooled]:
        """Return the entries that an earlier process left, oldest task first. To be called once, at first."""
        found = [entry for path in sorted(self._root.iterdir()) if (entry := self._restored(path))]
        kept = {_stem(entry.key) for entry in found}
        for path in self._root.iterdir():
            if path.is_dir() and path.name not in kept and path.name != "torn":
                _remove_tree(path)
        with self._lock:
            self._sizes = {entry.key: entry.size for entry in found}
            self._bytes = sum(self._sizes.values())
        return found

    def file(self, key: Key, name: str) -> Path:
        return self.folder(key) / Path(name).name

    def remove(self, key: Key) -> None:
        """Forget a replica and its files. What comes back after a crash is told once more."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._entry(key))  # noqa: PTH108  # for each result
        self._forget(key)

    def _forget(self, key: Key) -> None:
        self.drop_files(key)
        with self._lock:
            self._bytes -= self._sizes.pop(key, 0)

    def drop_files(self, key: Key) -> None:
        """Remove the files of a replica that will not be spooled, or was removed."""
        folder = f"{self._root}/{_stem(key)}"
        if os.access(folder, os.F_OK):
            _remove_tree(Path(folder))

    def set_aside(self, key: Key) -> None:
        """Move a damaged entry to ``torn/`` and forget its files."""
        self._set_aside(Path(self._entry(key)))
        self._forget(key)

    def _entry(self, key: Key) -> str:
        return f"{self._root}/{_stem(key)}{_SUFFIX}"

    def _write(self, path: str, payload: bytes) -> None:
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            write_all(fd, _MARK + hashlib.sha256(payload).digest() + payload)
        finally:
            os.close(fd)

    def _restored(self, path: Path) -> Spooled | None:
        if path.suffix != _SUFFIX:
            return None
        try:
            return self._read(path)
        except (Corrupt, OSError) as error:
            _log.exception(
                "A spooled result cannot be read and is set aside; its replica will run again",
                extra={"action": "spool_torn", "entry": path.name, "why": str(error)},
            )
            self._set_aside(path)
            return None

    def _read(self, path: Path) -> Spooled:
        entry = decode_entry(path.read_bytes())
        if self._entry(entry.key) != str(path):
            raise Corrupt(f"The entry is of another replica than {path.name} says.")
        for name in entry.files.values():
            if not self.file(entry.key, name).is_file():
                raise Corrupt(f"Its file {name} is missing.")
        return entry

    def _set_aside(self, path: Path) -> None:
        torn = self._root / "torn"
        try:
            torn.mkdir(mode=0o700, exist_ok=True)
            path.rename(torn / path.name)
            for old in sorted(torn.iterdir(), key=lambda p: p.stat().st_mtime)[:-_TORN_KEPT]:
                old.unlink(missing_ok=True)
        except OSError as error:
            _log.warning(
                "A torn entry could not be set aside",
                extra={"action": "spool_torn_kept", "entry": path.name, "why": str(error)},
            )


_read_entry = serialization.Reader(Spooled)


def decode_entry(data: bytes) -> Spooled:
    """Return the entry that a file holds. Raises Corrupt for anything but what ``put`` wrote.

    >>> decode_entry(b"")
    Traceback (most recent call last):
    accord.core.model.errors.Corrupt: The entry is torn: its checksum does not match.
    """
    head = len(_MARK)
    digest, payload = data[head : head + 32], data[head + 32 :]
    if data[:head] != _MARK or hashlib.sha256(payload).digest() != digest:
        raise Corrupt("The entry is torn: its checksum does not match.")
    entry = _read_entry(payload)
    try:
        _stem(entry.key)
    except Invalid as error:
        raise Corrupt(error.message) from error
    return entry


def chunks_of(path: Path, size: int) -> Iterator[bytes]:
    """Yield the file's bytes in pieces of ``size``. Raises OSError at the first piece."""
    with path.open("rb") as file:
        while piece := file.read(size):
            yield piece


@functools.lru_cache(1024)  # each replica's is asked for several times
def _stem(key: Key) -> str:
    checked = task_id(key[0])
    if checked is None:
        raise Invalid(f"{key[0]!r} is not the id of a task.", field="task")
    return f"{checked}.{key[1]}"


def _sync(folder: Path) -> None:
    fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def _remove_tree(folder: Path) -> None:
    try:
        shutil.rmtree(folder)
    except OSError as error:
        _log.warning(
            "Files of a replica could not be removed; the next start tries again",
            extra={"action": "spool_leftover", "folder": folder.name, "why": str(error)},
        )


IN_MEMORY = 64 << 10
"""Bytes of a stream that stay in memory; beyond, all of it lies in a file."""
_PIECE = 1 << 20


class Capture:
    """Takes a stream's bytes from one thread, which calls ``noticed``, while others read what is there."""

    def __init__(self, folder: Path, name: str, noticed: Callable[[], None]) -> None:
        self._folder = folder
        self._name = name
        self._noticed = noticed
        self._lock = threading.Lock()
        self._memory = bytearray()
        self._fd: int | None = None
        self._size = 0
        self._digest = hashlib.sha256()
        self._failed: OSError | None = None

    @property
    def size(self) -> int:
        return self._size

    def append(self, data: bytes) -> None:
        """Take more bytes. Never raises: a full disk is told by ``finish``."""
        with self._lock:
            if self._failed is None:
                try:
                    self._store(data)
                except OSError as error:
                    self._failed = error
        self._noticed()

    def read(self, offset: int, size: int) -> bytes:
        """Return at most ``size`` bytes from ``offset`` on; nothing beyond the end so far."""
        with self._lock:
            if self._fd is None:
                return bytes(self._memory[offset : offset + size])
            return os.pread(self._fd, size, offset)

    def pieces(self) -> Iterator[bytes]:
        at = 0
        while piece := self.read(at, _PIECE):
            at += len(piece)
            yield piece

    def finish(self) -> tuple[Content, Path | None]:
        """Return the stream as content, and its file where it is too long to be inline. Raises OSError."""
        with self._lock:
            if self._failed is not None:
                raise self._failed
            if not self._size:
                return EMPTY, None
            digest = Digest(self._digest.hexdigest())
            if self._size <= INLINE_STREAM:
                return Content(digest=digest, size=self._size, inline=bytes(self._memory)), None
            if self._fd is None:
                self._spill()
            os.fsync(self._file())
            return Content(digest=digest, size=self._size), self._folder / self._name

    def close(self) -> None:
        """Let go of the file, which stays; what was not spilled is gone. May be called twice."""
        with self._lock:
            if self._fd is not None:
                os.close(self._fd)
            self._fd = None
            self._memory.clear()

    def remove(self) -> None:
        """Let go of all of it, also of its file. May be called twice."""
        spilled = self._fd is not None
        self.close()
        if spilled:
            (self._folder / self._name).unlink(missing_ok=True)

    def _store(self, data: bytes) -> None:
        if self._fd is None and self._size + len(data) > IN_MEMORY:
            self._spill()
        if self._fd is None:
            self._memory += data
        else:
            write_all(self._fd, data)
        self._digest.update(data)
        self._size += len(data)

    def _spill(self) -> None:
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        self._fd = os.open(self._folder / self._name, flags, 0o600)
        write_all(self._fd, bytes(self._memory))
        self._memory.clear()

    def _file(self) -> int:
        if self._fd is None:
            raise OSError("the stream's file was closed before it was finished")
        return self._fd
