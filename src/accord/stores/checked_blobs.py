"""The base class of the blob stores, which ensures that a read never returns a damaged byte.

A digest vouches only for a whole blob, but reads ask for ranges. So a blob has a checksum per block, which
every read checks. The checksums are only a shortcut: if they are absent or disagree, the digest decides. A
blob that fails that test loses its checksums, so that later reads fail before their first byte.
"""

from __future__ import annotations

import hashlib
import tempfile
import zlib
from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import IO, NamedTuple

from accord.core.model import ids
from accord.core.model.errors import Corrupt, DiskFull, NotFound, Unavailable
from accord.core.model.ids import Digest
from accord.ports.blobs import BlobStore
from accord.system import disk, logs

BLOCK_BYTES = 512 << 10
"""The size of a checksummed block. It must not change: stored checksums and the chunks in GridFS
depend on it.
"""
_MAX_UNSAVED_BLOBS = 100
_SIZE_BYTES = 8
_CRC_BYTES = 4

_log = logs.get_logger("store")


class BlobInfo(NamedTuple):
    """What a store knows about a blob without reading it."""

    size: int
    checksums: bytes
    """The size, then the checksum of each block. Empty if there are none."""

    @property
    def is_checked(self) -> bool:
        """True if the checksums belong to a blob of this size."""
        return self.checksums[:_SIZE_BYTES] == self.size.to_bytes(_SIZE_BYTES)


def compute_crc(block: bytes) -> bytes:
    """Return a checksum that detects accidents. It suits storage that only the server can write to."""
    return zlib.crc32(block).to_bytes(_CRC_BYTES)


def compute_sha256(block: bytes) -> bytes:
    """Return a checksum that also detects deliberate changes."""
    return hashlib.sha256(block).digest()


class CheckedBlobStore(BlobStore):
    """Implements ``read`` and ``verify`` on top of a backend's unchecked blocks."""

    def __init__(self, checksum: Callable[[bytes], bytes] = compute_crc) -> None:
        self._checksum = checksum
        self._unsaved: dict[Digest, BlobInfo] = {}
        """Checksums that could not be written to the store. Without this cache, each read of a
        range would have to verify the whole blob.
        """

    @abstractmethod
    def _load_info(self, digest: Digest) -> BlobInfo | None:
        """Return a blob's size and checksums, or None if there is no such blob."""

    @abstractmethod
    def _save_checksums(self, digest: Digest, info: BlobInfo) -> None:
        """Replace the blob's checksums. Raises Unavailable."""

    @abstractmethod
    def _read_blocks(self, digest: Digest, indexes: range) -> Iterator[bytes]:
        """Yield each block as it is stored, or b"" if it is lost."""

    def read(self, digest: Digest, start: int = 0, size: int | None = None) -> Iterator[bytes]:
        info = self._require_info(digest)
        if not info.is_checked:
            info = self._unsaved.get(digest) or self._check_digest(digest)
        stop = info.size if size is None else min(info.size, start + size)
        return self._read_range(digest, info, start, stop)

    def verify(self, digest: Digest) -> None:
        self._check_digest(digest)

    def _is_intact(self, digest: Digest, info: BlobInfo | None = None) -> bool:
        """Return whether the blob exists and is undamaged. Trusts the checksums in ``info``, if any."""
        try:
            return bool(info and info.is_checked) or bool(self._check_digest(digest))
        except (Corrupt, NotFound):
            return False

    def _require_info(self, digest: Digest) -> BlobInfo:
        if (info := self._load_info(digest)) is None:
            raise NotFound(f"There is no blob {digest}.", digest=digest)
        return info

    def _read_range(self, digest: Digest, info: BlobInfo, start: int, stop: int) -> Iterator[bytes]:
        indexes = range(
            start // BLOCK_BYTES, (stop + BLOCK_BYTES - 1) // BLOCK_BYTES if start < stop else 0
        )
        for index, block in zip(indexes, self._read_blocks(digest, indexes), strict=True):
            if not self._matches(info, index, block):
                info = self._check_digest(digest)
                (block,) = self._read_blocks(digest, range(index, index + 1))
                if not self._matches(info, index, block):
                    raise Unavailable(f"The blob {digest} changed while it was read. Try again.")
            skipped = start % BLOCK_BYTES
            data = block[skipped : skipped + stop - start]
            start += len(data)
            yield data

    def _matches(self, info: BlobInfo, index: int, block: bytes) -> bool:
        checksum = self._checksum(block)
        return bool(block) and info.checksums.startswith(
            checksum, _SIZE_BYTES + index * len(checksum)
        )

    def _check_digest(self, digest: Digest) -> BlobInfo:
        """Read the whole blob, and update its checksums. Raises NotFound or Corrupt."""
        stored = self._require_info(digest)
        indexes = range(-(-stored.size // BLOCK_BYTES))
        found, info = hash_blob(self._read_blocks(digest, indexes), checksum=self._checksum)
        if found != digest or info.size != stored.size:
            self._require_info(digest)  # a blob that was just deleted is not damaged
            info = BlobInfo(stored.size, b"")

        if info != stored:
            try:
                self._save_checksums(digest, info)
            except Unavailable:  # a full disk must not fail a read
                kept = self._unsaved if len(self._unsaved) < _MAX_UNSAVED_BLOBS else {}
                self._unsaved = {**kept, digest: info}

        if not info.is_checked:
            self._unsaved.pop(digest, None)
            _log.error("A blob is damaged", extra={"action": "blob_damaged", "digest": digest})
            raise Corrupt(
                f"The stored file {digest} is damaged. Uploading it again repairs it. On the server, "
                "'accord admin verify-store' lists the affected tasks.",
                digest=digest,
            )
        return info


def hash_blob(
    chunks: Iterable[bytes],
    write: Callable[[bytes], object] = len,
    checksum: Callable[[bytes], bytes] = compute_crc,
) -> tuple[Digest, BlobInfo]:
    """Pass each chunk to ``write``. Return the digest of the whole, and its size and checksums."""
    sha256 = hashlib.sha256()
    size = 0
    checksums = []
    block = bytearray()
    for chunk in chunks:
        write(chunk)
        sha256.update(chunk)
        size += len(chunk)
        block += chunk
        while len(block) >= BLOCK_BYTES:
            checksums.append(checksum(bytes(memoryview(block)[:BLOCK_BYTES])))
            del block[:BLOCK_BYTES]
    if block:
        checksums.append(checksum(bytes(block)))
    return Digest(sha256.hexdigest()), BlobInfo(
        size, size.to_bytes(_SIZE_BYTES) + b"".join(checksums)
    )


@contextmanager
def spool_blob(
    chunks: Iterable[bytes],
    expected: Digest | None,
    checksum: Callable[[bytes], bytes] = compute_crc,
) -> Iterator[tuple[Digest, BlobInfo, IO[bytes]]]:
    """Provide the digest and a temporary file with the content. Raises Invalid, DiskFull or Unavailable."""
    with tempfile.SpooledTemporaryFile(max_size=BLOCK_BYTES) as spool:
        digest, info = hash_blob(chunks, partial(_write_chunk, spool), checksum)
        ids.check_digest(digest, expected)
        yield digest, info, spool


def _write_chunk(spool: IO[bytes], chunk: bytes) -> None:
    try:
        if spool.tell() + len(chunk) > BLOCK_BYTES:
            disk.require_room(spool.fileno(), len(chunk))
        spool.write(chunk)
    except OSError as error:
        if disk.is_full_error(error):
            raise DiskFull from error
        raise Unavailable(f"Cannot buffer the blob on local disk: {error.strerror}.") from error
