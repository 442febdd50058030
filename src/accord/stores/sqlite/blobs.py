"""A content-addressed blob store on the file system.

A blob is stored at ``ab/cd/DIGEST``. An empty grant file ``DIGEST.USER`` beside it lets that user
reference it. Blobs are written to ``tmp/``, fsynced and then renamed. A put locks its temporary file, so
that a sweep can tell it from one left by a crash. Renaming, renewing and deleting a blob require the file
``lock``.
"""

from __future__ import annotations

import fcntl
import os
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from accord.core.model import ids
from accord.core.model.errors import NotFound, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.core.model.user import MIN_CHARGED_FILE_BYTES
from accord.ports.blobs import RENEW_INTERVAL_SECONDS, BlobStore
from accord.ports.clock import Clock
from accord.stores.common import copy_blob, select_unmarked

CHUNK_BYTES = 1 << 20


class FileBlobStore(BlobStore):
    """Stores blobs under ``root``, which is created if missing. A blob's age is its file's mtime."""

    def __init__(self, root: Path, clock: Clock) -> None:
        self._root = root
        self._clock = clock
        self._temp_dir = root / "tmp"
        root.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._temp_dir.mkdir(exist_ok=True, mode=0o700)

    def put(
        self, chunks: Iterable[bytes], user: UserName | None = None, expected: Digest | None = None
    ) -> tuple[Digest, int]:
        with _translate_os_errors():
            descriptor, name = tempfile.mkstemp(dir=self._temp_dir)
        temporary = Path(name)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            digest, size = copy_blob(chunks, partial(_write_all, descriptor))
            ids.check_digest(digest, expected)
            with _translate_os_errors():
                self._publish(temporary, descriptor, self._path(digest), user)
        finally:
            temporary.unlink(missing_ok=True)
            os.close(descriptor)
        return digest, size

    def _publish(self, temporary: Path, descriptor: int, path: Path, user: UserName | None) -> None:
        """Move the temporary file into place, or renew the blob if it already exists."""
        if not path.exists():
            os.fsync(descriptor)  # slow, so do it before taking the lock
            self._make_directory(path.parent)
        with self._lock():
            try:
                self._renew(path)
            except FileNotFoundError:
                self._touch(descriptor)
                os.fsync(descriptor)
                temporary.rename(path)
            if user:
                _grant_path(path, user).touch()
        sync_directory(path.parent)  # even if renewed: the first put may not have synced yet

    def allow(self, digest: Digest, user: UserName) -> int | None:
        path = self._path(digest)
        with _translate_os_errors():
            with self._lock():
                if not path.exists():
                    return None
                self._renew(path)
                _grant_path(path, user).touch()
            sync_directory(path.parent)
        return self.size(digest)

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        path = self._path(digest)
        if not _grant_path(path, user).exists():
            return None
        if _is_older(path, _nanoseconds(self._clock.now() - RENEW_INTERVAL_SECONDS)):
            return self.allow(digest, user)
        return self.size(digest)

    def users(self, digest: Digest) -> list[UserName]:
        return sorted(UserName(p.name[len(digest) + 1 :]) for p in _grant_paths(self._path(digest)))

    def usage_by_user(self) -> dict[UserName, int]:
        bytes_by_user: Counter[UserName] = Counter()
        for directory in self._leaf_directories():
            for path in directory.iterdir():
                digest, _, user = path.name.partition(".")
                if user:
                    bytes_by_user[UserName(user)] += max(
                        self.size(Digest(digest)) or 0, MIN_CHARGED_FILE_BYTES
                    )
        return dict(bytes_by_user)

    def release(self, digests: Mapping[Digest, float], user: UserName, written_at: float) -> None:
        for digest, since in digests.items():
            path = self._path(digest)
            with _translate_os_errors(), self._lock():
                is_sole_user = _grant_paths(path) == [_grant_path(path, user)]
                if is_sole_user and _is_older(path, _nanoseconds(since) + 1):
                    os.utime(path, ns=(_nanoseconds(written_at), _nanoseconds(written_at)))

    def _renew(self, path: Path) -> None:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            self._touch(descriptor)
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def _touch(self, descriptor: int) -> None:
        now = _nanoseconds(self._clock.now())
        os.utime(descriptor, ns=(now, now))

    def _make_directory(self, path: Path) -> None:
        path.mkdir(parents=True, exist_ok=True, mode=0o700)
        sync_directory(path.parent)
        sync_directory(self._root)

    def read(self, digest: Digest, start: int = 0, size: int | None = None) -> Iterator[bytes]:
        try:
            descriptor = os.open(self._path(digest), os.O_RDONLY)
        except FileNotFoundError as error:
            raise NotFound(f"There is no blob {digest}.", digest=digest) from error
        return _ChunkReader(descriptor, start, size)

    def size(self, digest: Digest) -> int | None:
        try:
            return self._path(digest).stat().st_size
        except FileNotFoundError:
            return None

    def digests(self) -> Iterator[Digest]:
        return (Digest(path.name) for path in self._blob_paths())

    def sweep(self, marked: Iterable[Digest], now: float, grace: float) -> int:
        """Delete unmarked blobs and abandoned temporary files older than ``grace`` seconds."""
        cutoff_ns = _nanoseconds(now - grace)
        for path in list(self._temp_dir.iterdir()):
            _remove_abandoned_temp_file(path, cutoff_ns)
        expired = {path.name: path for path in self._blob_paths() if _is_older(path, cutoff_ns)}
        unmarked = select_unmarked(expired, marked)
        return sum(self._remove_if_older(expired[name], cutoff_ns) for name in unmarked)

    def _blob_paths(self) -> Iterator[Path]:
        for directory in self._leaf_directories():
            yield from sorted(path for path in directory.iterdir() if "." not in path.name)

    def _leaf_directories(self) -> Iterator[Path]:
        for top_level in sorted(self._root.iterdir()):
            if len(top_level.name) == 2:  # skip tmp and the lock file
                yield from sorted(top_level.iterdir())

    def _remove_if_older(self, path: Path, cutoff_ns: int) -> bool:
        with self._lock():
            if not _is_older(path, cutoff_ns):  # renewed, or removed, in the meantime
                return False
            for grant in _grant_paths(path):
                grant.unlink()
            path.unlink()
            return True

    def _path(self, digest: Digest) -> Path:
        name = ids.parse_digest(digest)  # validation also prevents path traversal
        return self._root / name[:2] / name[2:4] / name

    @contextmanager
    def _lock(self) -> Iterator[None]:
        descriptor = os.open(self._root / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield
        finally:
            os.close(descriptor)


def _grant_path(path: Path, user: UserName) -> Path:
    """Return the path of the file that lets ``user`` reference the blob at ``path``."""
    return path.with_name(f"{path.name}.{ids.validate_name(user, 'user')}")


def _grant_paths(path: Path) -> list[Path]:
    return list(path.parent.glob(f"{path.name}.*"))


class _ChunkReader(Iterator[bytes]):
    """Iterates over a byte range of a file, and closes it when exhausted or garbage-collected."""

    def __init__(self, descriptor: int, start: int, size: int | None) -> None:
        self._descriptor: int | None = descriptor
        self._offset = start
        self._remaining = size

    def __next__(self) -> bytes:
        if self._descriptor is None:
            raise StopIteration
        read_size = CHUNK_BYTES if self._remaining is None else min(CHUNK_BYTES, self._remaining)
        data = os.pread(self._descriptor, read_size, self._offset) if read_size > 0 else b""
        if not data:
            self.close()
            raise StopIteration
        self._offset += len(data)
        if self._remaining is not None:
            self._remaining -= len(data)
        return data

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def __del__(self) -> None:
        self.close()


def _write_all(descriptor: int, data: bytes) -> None:
    remaining = memoryview(data)
    with _translate_os_errors():
        while remaining:
            remaining = remaining[os.write(descriptor, remaining) :]


def _nanoseconds(time: float) -> int:
    return int(time * 1e9)


def _is_older(path: Path, cutoff_ns: int) -> bool:
    try:
        return path.stat().st_mtime_ns < cutoff_ns
    except FileNotFoundError:
        return False


def _remove_abandoned_temp_file(path: Path, cutoff_ns: int) -> None:
    if not _is_older(path, cutoff_ns):
        return
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except FileNotFoundError:  # its put has ended
        return
    try:
        with suppress(BlockingIOError):  # its put is still running
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            path.unlink(missing_ok=True)
    finally:
        os.close(descriptor)


@contextmanager
def _translate_os_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Unavailable(f"The blob store cannot write: {error.strerror}.") from error


def sync_directory(path: Path) -> None:
    """Fsync a directory, so that renames and deletions in it survive a crash."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def write_durably(path: Path, data: bytes) -> None:
    """Replace a small file atomically and durably. Raises OSError."""
    temporary = path.with_name(f".{path.name}.new")
    with temporary.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    sync_directory(path.parent)
