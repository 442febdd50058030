"""Blobs as files by their digest (port ``Blobs``).

A blob lies in ``ab/cd/DIGEST``; an empty file ``DIGEST.USER`` beside it says that this user may name it. It
is written below ``tmp/`` and renamed when whole and synced. A put locks its temporary file, so that a sweep
can tell it from a dead one's; whoever moves, renews or removes a blob holds the file ``lock``.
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
from accord.core.model.user import LEAST_FILE
from accord.ports.blobs import RENEWED, Blobs
from accord.ports.clock import Clock
from accord.stores.common import copy_blob

CHUNK = 1 << 20


class FileBlobs(Blobs):
    """See the module's docstring. ``root`` is made where it is not there."""

    def __init__(self, root: Path, clock: Clock) -> None:
        self._root = root
        self._clock = clock
        self._temporaries = root / "tmp"
        root.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._temporaries.mkdir(exist_ok=True, mode=0o700)

    def put(
        self, chunks: Iterable[bytes], user: UserName | None = None, expected: Digest | None = None
    ) -> tuple[Digest, int]:
        with _no_os_errors():
            descriptor, name = tempfile.mkstemp(dir=self._temporaries)
        temporary = Path(name)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            digest, size = copy_blob(chunks, partial(_write_all, descriptor))
            ids.check_digest(digest, expected)
            with _no_os_errors():
                self._keep(temporary, descriptor, self._path(digest), user)
        finally:
            temporary.unlink(missing_ok=True)
            os.close(descriptor)
        return digest, size

    def _keep(self, temporary: Path, descriptor: int, path: Path, user: UserName | None) -> None:
        if not path.exists():
            os.fsync(descriptor)  # before the lock, which others wait for
            self._make_directory(path.parent)
        with self._lock():
            try:
                self._renew(path)
            except FileNotFoundError:
                self._stamp(descriptor)
                os.fsync(descriptor)
                temporary.rename(path)
            if user:
                _right(path, user).touch()
        sync_directory(path.parent)  # also a renewed one: its first put may be yet to do this

    def allow(self, digest: Digest, user: UserName) -> int | None:
        path = self._path(digest)
        with _no_os_errors():
            with self._lock():
                if not path.exists():
                    return None
                self._renew(path)
                _right(path, user).touch()
            sync_directory(path.parent)
        return self.size(digest)

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        path = self._path(digest)
        if not _right(path, user).exists():
            return None
        if _is_older(path, _nanoseconds(self._clock.now() - RENEWED)):
            return self.allow(digest, user)
        return self.size(digest)

    def users(self, digest: Digest) -> list[UserName]:
        return sorted(UserName(p.name[len(digest) + 1 :]) for p in _rights(self._path(digest)))

    def stored(self) -> dict[UserName, int]:
        found: Counter[UserName] = Counter()
        for folder in self._folders():
            for path in folder.iterdir():
                digest, _, user = path.name.partition(".")
                if user:
                    found[UserName(user)] += max(self.size(Digest(digest)) or 0, LEAST_FILE)
        return dict(found)

    def release(self, digests: Mapping[Digest, float], user: UserName, put: float) -> None:
        for digest, since in digests.items():
            path = self._path(digest)
            with _no_os_errors(), self._lock():
                alone = _rights(path) == [_right(path, user)]
                if alone and _is_older(path, _nanoseconds(since) + 1):
                    os.utime(path, ns=(_nanoseconds(put), _nanoseconds(put)))

    def _renew(self, path: Path) -> None:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            self._stamp(descriptor)
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def _stamp(self, descriptor: int) -> None:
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
        return _Chunks(descriptor, start, size)

    def size(self, digest: Digest) -> int | None:
        try:
            return self._path(digest).stat().st_size
        except FileNotFoundError:
            return None

    def digests(self) -> Iterator[Digest]:
        return (Digest(path.name) for path in self._all())

    def sweep(self, marked: Iterable[Digest], now: float, grace: float) -> int:
        """Remove blobs without a mark, and temporary files, that are older than ``grace`` seconds."""
        keep = frozenset(marked)
        before = _nanoseconds(now - grace)
        for path in list(self._temporaries.iterdir()):
            _remove_remains(path, before)
        return sum(self._remove_old(path, before) for path in self._all() if path.name not in keep)

    def _all(self) -> Iterator[Path]:
        for folder in self._folders():
            yield from sorted(path for path in folder.iterdir() if "." not in path.name)

    def _folders(self) -> Iterator[Path]:
        for first in sorted(self._root.iterdir()):
            if len(first.name) == 2:  # else it is tmp or the lock
                yield from sorted(first.iterdir())

    def _remove_old(self, path: Path, before: int) -> bool:
        if not _is_older(path, before):
            return False
        with self._lock():
            if not _is_older(path, before):  # renewed, or removed, in the meantime
                return False
            for right in _rights(path):
                right.unlink()
            path.unlink()
            return True

    def _path(self, digest: Digest) -> Path:
        name = ids.digest(digest)  # also what keeps the path below the root
        return self._root / name[:2] / name[2:4] / name

    @contextmanager
    def _lock(self) -> Iterator[None]:
        descriptor = os.open(self._root / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield
        finally:
            os.close(descriptor)


def _right(path: Path, user: UserName) -> Path:
    """Return the file that says that the user may name the blob at ``path``."""
    return path.with_name(f"{path.name}.{ids.name(user, 'user')}")


def _rights(path: Path) -> list[Path]:
    return list(path.parent.glob(f"{path.name}.*"))


class _Chunks(Iterator[bytes]):
    """Reads on; closes its file at the end, or when nobody wants it any more."""

    def __init__(self, descriptor: int, start: int, size: int | None) -> None:
        self._descriptor: int | None = descriptor
        self._at = start
        self._left = size

    def __next__(self) -> bytes:
        if self._descriptor is None:
            raise StopIteration
        wanted = CHUNK if self._left is None else min(CHUNK, self._left)
        data = os.pread(self._descriptor, wanted, self._at) if wanted > 0 else b""
        if not data:
            self.close()
            raise StopIteration
        self._at += len(data)
        if self._left is not None:
            self._left -= len(data)
        return data

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def __del__(self) -> None:
        self.close()


def _write_all(descriptor: int, data: bytes) -> None:
    left = memoryview(data)
    with _no_os_errors():
        while left:
            left = left[os.write(descriptor, left) :]


def _nanoseconds(time: float) -> int:
    return int(time * 1e9)


def _is_older(path: Path, before: int) -> bool:
    try:
        return path.stat().st_mtime_ns < before
    except FileNotFoundError:
        return False


def _remove_remains(path: Path, before: int) -> None:
    if not _is_older(path, before):
        return
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except FileNotFoundError:  # its put has ended
        return
    try:
        with suppress(BlockingIOError):  # its put is under way
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            path.unlink(missing_ok=True)
    finally:
        os.close(descriptor)


@contextmanager
def _no_os_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Unavailable(f"The blob store cannot write: {error.strerror}.") from error


def sync_directory(path: Path) -> None:
    """Make what was renamed into a directory, or removed from it, outlast a crash."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def write_durably(path: Path, data: bytes) -> None:
    """Replace a small file at once and for good. Raises OSError."""
    temporary = path.with_name(f".{path.name}.new")
    with temporary.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    sync_directory(path.parent)
