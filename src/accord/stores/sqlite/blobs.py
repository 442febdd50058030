"""A content-addressed blob store on the file system.

A blob is stored at ``ab/cd/DIGEST``. An empty grant file ``DIGEST.USER`` beside it lets that user
reference it, and a blob over 512 KiB has a checksum for each block of that size in
``checksums/DIGEST``. Blobs are written to ``tmp/``, synced and then renamed. A put locks its
temporary file, so that garbage collection can tell it from one left by a crash. Renaming, renewing
and deleting a blob require the file ``lock``.
"""

from __future__ import annotations

import errno
import fcntl
import os
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import lru_cache, partial
from itertools import batched, islice
from pathlib import Path
from typing import NamedTuple

from accord.core.model import ids
from accord.core.model.errors import DiskFull, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.core.model.user import strip_account_suffix
from accord.ports.blobs import RENEW_INTERVAL_SECONDS, SmallBlob
from accord.stores.checked_blobs import BLOCK_BYTES, BlobInfo, CheckedBlobStore, hash_blob
from accord.system import disk

_MAX_OPEN_TEMP_FILES = 128
_MAX_SEPARATE_RENEWAL_SYNCS = 128
"""Up to 64 blobs are renewed within an executor's report, which must not wait for the whole file system."""
_MAX_CACHED_PATHS = 2048
"""A lookup needs a blob's path several times, and building one costs more than a system call."""


class _NewBlob(NamedTuple):
    temporary: Path
    digest: Digest
    info: BlobInfo
    users: Sequence[UserName]


@lru_cache(_MAX_CACHED_PATHS)
def find_blob_file(root: Path, digest: Digest) -> Path:
    """Return the path that a blob has in the store under ``root``, whether or not it exists."""
    name = ids.parse_digest(digest)  # validation also prevents path traversal
    return root / f"{name[:2]}/{name[2:4]}/{name}"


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
        with self._create_temp_file() as (temporary, descriptor):
            digest, info = hash_blob(chunks, partial(_write_all, descriptor))
            ids.check_digest(digest, expected)
            self._publish([_NewBlob(temporary, digest, info, [user] if user else [])])
        return digest, info.size

    def put_all(self, blobs: Sequence[SmallBlob]) -> None:
        for group in batched(blobs, _MAX_OPEN_TEMP_FILES):
            with ExitStack() as stack:
                new_blobs = []
                for blob in group:
                    temporary, descriptor = stack.enter_context(self._create_temp_file())
                    digest, info = hash_blob([blob.data], partial(_write_all, descriptor))
                    new_blobs.append(_NewBlob(temporary, digest, info, blob.users))
                self._publish(new_blobs)

    @contextmanager
    def _create_temp_file(self) -> Iterator[tuple[Path, int]]:
        """Provide the path and the descriptor of a locked file, which is deleted unless it is renamed."""
        with _translate_os_errors():
            descriptor, name = tempfile.mkstemp(dir=self._temp_dir)
        temporary = Path(name)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield temporary, descriptor
        finally:
            temporary.unlink(missing_ok=True)
            os.close(descriptor)

    def _publish(self, blobs: Sequence[_NewBlob]) -> None:
        """Move temporary files into place, durably. They replace existing blobs, which may be damaged."""
        paths = [self._path(blob.digest) for blob in blobs]
        with _translate_os_errors():
            # The bytes must be durable first, or a crash could leave a torn file in place of a good one.
            changed = [blob.temporary for blob in blobs]
            for path in paths:
                if not path.exists():
                    path.parent.parent.mkdir(exist_ok=True, mode=0o700)
                    path.parent.mkdir(exist_ok=True, mode=0o700)
                    changed += (path.parent.parent, self._root)
            self._sync(changed)

            with self._lock():
                for blob, path in zip(blobs, paths, strict=True):
                    self._touch(blob.temporary)
                    blob.temporary.rename(path)
                    for user in blob.users:
                        _grant_path(path, user).touch()
            self._sync([*paths, *(path.parent for path in paths)])

        for blob in blobs:
            with suppress(Unavailable):  # the first read computes the checksums
                self._save_checksums(blob.digest, blob.info)

    def allow(self, digest: Digest, user: UserName) -> int | None:
        return self.allow_all([digest], user).get(digest)

    def allow_all(self, digests: Sequence[Digest], user: UserName) -> dict[Digest, int]:
        return self._find_sizes(self._renew(digests, user))

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        return self.sizes_for([digest], user).get(digest)

    def sizes_for(self, digests: Sequence[Digest], user: UserName) -> dict[Digest, int]:
        grants = {digest: _grant_path(self._path(digest), user) for digest in digests}
        usable = [
            digest
            for digest, grant in grants.items()
            if grant.exists() and self._is_intact(digest, self._load_info(digest))
        ]
        sizes = self.renew_all(usable)
        # A blob may have been removed and stored again since the first look.
        return {digest: size for digest, size in sizes.items() if grants[digest].exists()}

    def renew(self, digest: Digest) -> int | None:
        return self.renew_all([digest]).get(digest)

    def renew_all(self, digests: Sequence[Digest]) -> dict[Digest, int]:
        cutoff_ns = _nanoseconds(self._now() - RENEW_INTERVAL_SECONDS)
        if stale := [digest for digest in digests if _is_older(self._path(digest), cutoff_ns)]:
            self._renew(stale)
        return self._find_sizes(digests)

    def users(self, digest: Digest) -> list[UserName]:
        return sorted(UserName(p.name[len(digest) + 1 :]) for p in _grant_paths(self._path(digest)))

    def _renew(self, digests: Sequence[Digest], user: UserName | None = None) -> list[Digest]:
        """Renew blobs durably, and grant ``user`` access. Return those that exist."""
        renewed = []
        changed = []
        with _translate_os_errors():
            for digest in digests:
                path = self._path(digest)
                with self._lock():  # for each blob, so that other calls get their turns
                    if not path.exists():
                        continue
                    self._touch(path)
                    changed.append(path)
                    if user:
                        _grant_path(path, user).touch()
                        changed.append(path.parent)
                renewed.append(digest)
            disk.sync_all(dict.fromkeys(changed), self._root, _MAX_SEPARATE_RENEWAL_SYNCS)
        return renewed

    def _find_sizes(self, digests: Iterable[Digest]) -> dict[Digest, int]:
        return {digest: size for digest in digests if (size := self.size(digest)) is not None}

    def _touch(self, path: Path) -> None:
        now = _nanoseconds(self._now())
        os.utime(path, ns=(now, now))

    def _sync(self, paths: Iterable[Path]) -> None:
        """Make changes durable. That is slow, so the lock must not be held."""
        disk.sync_all(dict.fromkeys(paths), self._root)

    def _load_info(self, digest: Digest) -> BlobInfo | None:
        if (size := self.size(digest)) is None:
            return None
        if size <= BLOCK_BYTES:  # it has no checksum file
            return BlobInfo(size, b"")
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
