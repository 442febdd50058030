"""Reads stored blobs from a judicator in few calls, however small the parts that are asked for."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from accord.core.model.blob_groups import group_small_blobs
from accord.core.model.ids import Digest
from accord.core.model.result import Content

_BLOCK_BYTES = 1 << 20


class StoredBlob:
    """Reads a blob in blocks, and keeps the last one. Its methods raise NotFound or Corrupt.

    ``read(offset, max_bytes)`` fetches a range of the blob.
    """

    def __init__(self, blob: Content, read: Callable[[int, int], bytes]) -> None:
        self._size = blob.size
        self._read = read
        self._block = b""
        self._block_offset = 0

    def read_range(self, offset: int, size: int) -> bytes:
        """Return at most ``size`` bytes from ``offset``. It returns none only at the blob's end."""
        is_in_block = 0 <= offset - self._block_offset < len(self._block)
        if not is_in_block:
            if offset >= self._size:
                return b""
            self._block = self._read(offset, _BLOCK_BYTES)
            self._block_offset = offset

        start = offset - self._block_offset
        return self._block[start : start + size]

    def read_all(self) -> bytes:
        data = bytearray()
        while chunk := self.read_range(len(data), _BLOCK_BYTES):
            data += chunk
        return bytes(data)


class SmallBlobReader:
    """Reads the small ones of ``blobs`` in groups, and keeps the last group.

    ``read_blobs`` fetches a group. Reading the blobs in their order fetches each group once.
    """

    def __init__(
        self, blobs: Iterable[Content], read_blobs: Callable[[Sequence[Digest]], list[bytes]]
    ) -> None:
        self._read_blobs = read_blobs
        self._groups: dict[Digest, list[Digest]] = {}
        for group in group_small_blobs(dict.fromkeys(blobs)):
            digests = [blob.digest for blob in group]
            self._groups |= dict.fromkeys(digests, digests)
        self._fetched: dict[Digest, bytes] = {}

    def __contains__(self, blob: Content) -> bool:
        return blob.digest in self._groups

    def read(self, blob: Content) -> bytes:
        """Return the bytes of one of its blobs. Raises NotFound or Corrupt, for any blob of the group."""
        if blob.digest not in self._fetched:
            group = self._groups[blob.digest]
            self._fetched = dict(zip(group, self._read_blobs(group), strict=True))
        return self._fetched[blob.digest]
