"""A content-addressed blob store on the file system.

A blob is stored at ``ab/cd/DIGEST``. An empty grant file ``DIGEST.USER`` beside it lets that user
reference it, and a blob over 512 KiB has a checksum for each block of that size in
``checksums/DIGEST``. Blobs are written to ``tmp/``, fsynced and then renamed. A put locks its
temporary file, so that garbage collection can tell it from one left by a crash. Renaming, renewing
and deleting a blob require the file ``lock``.
"""

from __future__ import annotations

import errno
import fcntl
import os
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path

from accord.core.model import ids
from accord.core.model.errors import DiskFull, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.core.model.user import strip_account_suffix
from accord.ports.blobs import RENEW_INTERVAL_SECONDS
from accord.stores.checked_blobs import BLOCK_BYTES, BlobInfo, CheckedBlobStore, hash_blob
from accord.system import disk
from accord.system.disk import sync_directory


def find_blob_file(root: Path, digest: Digest) -> Path:
    """Return the path that a blob has in the store under ``root``, whether or not it exists."""
    name = ids.parse_digest(digest)  # validation also prevents path traversal
    return root / name[:2] / name[2:4] / name


class FileBlobStore(CheckedBlobStore):
    """Stores blobs under ``root``, which is created if missing. A blob's age is its file's mtime.

    ``now`` must be the store's clock, because the collector compares those times with it.
    """

    def __init__(self, root: Path, now: Callable[[], float]) -> None:
        super().__init__()
        self._root = root
        self._now = now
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
            digest, info = hash_blob(chunks, partial(_write_all, descriptor))
            ids.check_digest(digest, expected)
            with _translate_os_errors():
                self._publish(temporary, descriptor, digest, info, user)
        finally:
            temporary.unlink(missing_ok=True)
            os.close(descriptor)
        return digest, info.size

    def _publish(
        self,
        temporary: Path,
        descriptor: int,
        digest: Digest,
        info: BlobInfo,
        user: UserName | None,
    ) -> None:
        """Move the temporary file into place. It replaces an existing blob, which may be damaged."""
        path = self._path(digest)
        os.fsync(descriptor)  # slow, so do it before taking the lock
        if not path.exists():
            self._make_directory(path.parent)
        with self._lock():
            self._touch(descriptor)
            temporary.rename(path)
            if user:
                _grant_path(path, user).touch()
        os.fsync(descriptor)  # its new time
        sync_directory(path.parent)
        with suppress(Unavailable):  # the first read computes the checksums
            self._save_checksums(digest, info)

    def allow(self, digest: Digest, user: UserName) -> int | None:
        path = self._path(digest)
        with _translate_os_errors():
            if not self._renew(path, user):
                return None
            sync_directory(path.parent)
        return self.size(digest)

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        path = self._path(digest)
        if not (
            _grant_path(path, user).exists() and self._is_intact(digest, self._load_info(digest))
        ):
            return None
        size = self.renew(digest)
        # The blob may have been removed and stored again since the first look.
        return size if _grant_path(path, user).exists() else None

    def renew(self, digest: Digest) -> int | None:
        path = self._path(digest)
        if _is_older(path, _nanoseconds(self._now() - RENEW_INTERVAL_SECONDS)):
            with _translate_os_errors():
                self._renew(path)
        return self.size(digest)

    def users(self, digest: Digest) -> list[UserName]:
        return sorted(UserName(p.name[len(digest) + 1 :]) for p in _grant_paths(self._path(digest)))

    def _renew(self, path: Path, user: UserName | None = None) -> bool:
        """Renew a blob durably, and grant ``user`` access. Return False if there is no such blob."""
        with ExitStack() as stack:
            with self._lock():
                if not path.exists():
                    return False
                descriptor = os.open(path, os.O_RDONLY)
                stack.callback(os.close, descriptor)
                self._touch(descriptor)
                if user:
                    _grant_path(path, user).touch()
            os.fsync(descriptor)  # slow, so do it after releasing the lock
        return True

    def _touch(self, descriptor: int) -> None:
        now = _nanoseconds(self._now())
        os.utime(descriptor, ns=(now, now))

    def _make_directory(self, path: Path) -> None:
        path.mkdir(parents=True, exist_ok=True, mode=0o700)
        sync_directory(path.parent)
        sync_directory(self._root)

    def _load_info(self, digest: Digest) -> BlobInfo | None:
        if (size := self.size(digest)) is None:
            return None
        try:
            return BlobInfo(size, self._checksums_path(digest).read_bytes())
        except OSError:
            return BlobInfo(size, b"")

    def _save_checksums(self, digest: Digest, info: BlobInfo) -> None:
        """Write a blob's checksum file, unless the blob has only one block.

        No fsync is needed, because torn checksums are recomputed.
        """
        path = self._checksums_path(digest)
        with _translate_os_errors():
            if not info.checksums:
                path.unlink(missing_ok=True)
            elif info.size > BLOCK_BYTES:
                # Root must not follow links that the store's owner has created.
                if os.geteuid() != self._root.stat().st_uid:
                    raise Unavailable("Only the owner of the store writes checksums.")
                path.parent.mkdir(exist_ok=True, mode=0o700)
                path.write_bytes(info.checksums)

    def _checksums_path(self, name: str) -> Path:
        return self._root / "checksums" / name

    def _read_blocks(self, digest: Digest, indexes: range) -> Iterator[bytes]:
        return (self._read_block(digest, index) for index in indexes)

    def _read_block(self, digest: Digest, index: int) -> bytes:
        try:
            with self._path(digest).open("rb", buffering=0) as file:
                return os.pread(file.fileno(), BLOCK_BYTES, index * BLOCK_BYTES)
        except OSError as error:
            if error.errno in (errno.ENOENT, errno.EIO, errno.EBADMSG, errno.EUCLEAN):
                return b""
            raise Unavailable(f"The blob store cannot read: {error.strerror}.") from error

    def size(self, digest: Digest) -> int | None:
        try:
            return self._path(digest).stat().st_size
        except FileNotFoundError:
            return None

    def digests(self) -> Iterator[Digest]:
        return self._list_digests("")

    def scan(self, after: str, limit: int) -> list[Digest]:
        return list(islice(self._list_digests(after), limit))

    def _list_digests(self, after: str) -> Iterator[Digest]:
        for top_level in sorted(path.name for path in self._root.iterdir()):
            if len(top_level) != 2 or top_level < after[:2]:  # skips tmp and the lock file too
                continue
            for leaf in sorted((self._root / top_level).iterdir()):
                if top_level + leaf.name >= after[:4]:
                    names = (path.name for path in leaf.iterdir())
                    yield from sorted(Digest(n) for n in names if "." not in n and n > after)

    def remove(self, digests: Collection[Digest], written_before: float) -> set[Digest]:
        with _translate_os_errors():
            return {
                d for d in digests if self._remove_if_older(self._path(d), written_before * 1e9)
            }

    def clean_up(self, started_before: float) -> None:
        for path in list(self._temp_dir.iterdir()):
            _remove_abandoned_temp_file(path, _nanoseconds(started_before))

    def _remove_if_older(self, path: Path, cutoff_ns: float) -> bool:
        with self._lock():
            if not _is_older(path, cutoff_ns):  # renewed, or removed, in the meantime
                return False
            for grant in _grant_paths(path):
                grant.unlink()
            self._checksums_path(path.name).unlink(missing_ok=True)
            path.unlink()
            return True

    def _path(self, digest: Digest) -> Path:
        return find_blob_file(self._root, digest)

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
    ids.validate_name(strip_account_suffix(user), "user")
    return path.with_name(f"{path.name}.{user}")


def _grant_paths(path: Path) -> list[Path]:
    try:  # not with glob, which compiles a pattern for each blob
        return [other for other in path.parent.iterdir() if other.name.startswith(f"{path.name}.")]
    except FileNotFoundError:
        return []


def _write_all(descriptor: int, data: bytes) -> None:
    with _translate_os_errors():
        disk.require_room(descriptor, len(data))
        disk.write_all(descriptor, data)


def _nanoseconds(time: float) -> int:
    return int(time * 1e9)


def _is_older(path: Path, cutoff_ns: float) -> bool:
    try:
        return path.stat().st_mtime_ns < cutoff_ns
    except FileNotFoundError:
        return False


def _remove_abandoned_temp_file(path: Path, cutoff_ns: int) -> None:
    if not _is_older(path, cutoff_ns):
        return
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except FileNotFoundError:  # the file's upload has ended
        return
    try:
        with suppress(BlockingIOError):  # the file's upload is still running
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            path.unlink(missing_ok=True)
    finally:
        os.close(descriptor)


@contextmanager
def _translate_os_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if disk.is_full_error(error):
            raise DiskFull from error
        raise Unavailable(f"The blob store cannot write: {error.strerror}.") from error
