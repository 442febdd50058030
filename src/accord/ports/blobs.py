"""The interface of blob stores. Blobs are immutable, and access to them is per user.

Knowing a digest grants no access. A user may reference a blob in a task only after uploading it or
receiving it in a result.

A blob's *last write* is the time of its last upload, grant or renewal. ``judicator.daemons.file_deleter``
decides which blobs to remove.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent import futures
from typing import Protocol

import msgspec

from accord.core.model.ids import Digest, UserName

RENEW_INTERVAL_SECONDS = 15.0
"""A lookup does not renew a blob that was written more recently than this. It must be well below the
shortest time for which the collector spares a renewed blob.
"""
COLLECTOR_PREFIX = "collector/"
"""The prefix of the collector's key-value pairs. They describe one store, and are not in its backups."""
BACKUP_LEASE_PREFIX = COLLECTOR_PREFIX + "backup/"
"""No blob is deleted while a pair with this prefix holds a time in the future, as a decimal number."""
_MAX_SERIAL_BLOBS = 16
_WRITER_THREADS = 16
"""Concurrent writes share the round trips to a database or a bucket."""


class SmallBlob(msgspec.Struct, frozen=True):
    """The content of a blob, and the users with access to it."""

    data: bytes
    users: Sequence[UserName]


class BlobStore(Protocol):
    """A content-addressed store. All methods are thread-safe."""

    def put(
        self, chunks: Iterable[bytes], user: UserName | None = None, expected: Digest | None = None
    ) -> tuple[Digest, int]:
        """Stream bytes into the store durably, and return their digest and size.

        Grants ``user`` access. Storing an existing blob renews it, and repairs it if it is known
        to be damaged. Raises Invalid if the digest is not the ``expected`` one, or DiskFull. Nothing is
        left behind in these cases, or if the iterator raises.
        """

    def put_all(self, blobs: Sequence[SmallBlob]) -> None:
        """Store blobs of a few MiB in total, as ``put`` and ``allow`` do. This is not atomic."""

        def put(blob: SmallBlob) -> None:
            digest, _ = self.put([blob.data], blob.users[0] if blob.users else None)
            for user in blob.users[1:]:
                self.allow(digest, user)

        _call_for_each(put, blobs)

    def allow(self, digest: Digest, user: UserName) -> int | None:
        """Grant a user access and renew the blob. Return the size in bytes, or None if not found."""

    def allow_all(self, digests: Sequence[Digest], user: UserName) -> dict[Digest, int]:
        """Like ``allow`` for each blob. Return the sizes of those that exist."""
        return _collect_sizes(lambda digest: self.allow(digest, user), digests)

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        """Return the blob's size in bytes, or None if it does not exist or the user has no access.

        A blob that a read has found damaged counts as absent, so that clients upload it again. Renews the
        blob like ``renew``.
        """

    def sizes_for(self, digests: Sequence[Digest], user: UserName) -> dict[Digest, int]:
        """Like ``size_for`` for each blob. Return the sizes of those that the user has."""
        return _collect_sizes(lambda digest: self.size_for(digest, user), digests)

    def renew(self, digest: Digest) -> int | None:
        """Return the blob's size in bytes, or None if it does not exist.

        Afterwards its last write is at most ``RENEW_INTERVAL_SECONDS`` ago.
        """

    def renew_all(self, digests: Sequence[Digest]) -> dict[Digest, int]:
        """Like ``renew`` for each blob. Return the sizes of those that exist."""
        return _collect_sizes(self.renew, digests)

    def users(self, digest: Digest) -> list[UserName]:
        """Return the users with access to the blob, sorted."""

    def read(self, digest: Digest, start: int = 0, size: int | None = None) -> Iterator[bytes]:
        """Yield at most ``size`` bytes from offset ``start``, in chunks of at most 1 MiB.

        Raises NotFound when called, not at the first chunk. Raises Corrupt instead of yielding a damaged
        byte; once it has, every read of the blob raises until it is repaired.
        """

    def verify(self, digest: Digest) -> None:
        """Read the whole blob and check it against its digest. Raises NotFound or Corrupt."""

    def size(self, digest: Digest) -> int | None:
        """Return the blob's size in bytes, or None if it does not exist."""

    def digests(self) -> Iterator[Digest]:
        """Yield the digest of every blob once, sorted. Concurrent writes and removals may or may not show."""

    def scan(self, after: str, limit: int) -> list[Digest]:
        """Return the first ``limit`` digests that sort after ``after``.

        They may include unfinished uploads and removals, which have no ``size``, and which ``remove`` ends.
        """

    def remove(self, digests: Collection[Digest], written_before: float) -> set[Digest]:
        """Remove those of the blobs whose last write is before this time, with their grants. Return them.

        For each blob, the check and the removal are atomic.
        """

    def clean_up(self, started_before: float) -> None:
        """Remove what is left of abandoned uploads. The cost does not depend on the number of blobs."""

    def has_outage(self) -> bool:
        """Return whether an external storage service, such as S3, has just failed. Does no I/O."""
        return False

    def warning(self) -> str:
        """Return why unused blobs cannot be removed, and what to do, or "". Does no I/O."""
        return ""

    def check_service(self) -> None:
        """Raise Unavailable if an external storage service, such as S3, fails now.

        The check may take as long as a read.
        """
        return  # Most stores use no external service.


def _collect_sizes(
    find_size: Callable[[Digest], int | None], digests: Sequence[Digest]
) -> dict[Digest, int]:
    sizes = zip(digests, _call_for_each(find_size, digests), strict=True)
    return {digest: size for digest, size in sizes if size is not None}


def _call_for_each[Item, T](function: Callable[[Item], T], items: Sequence[Item]) -> list[T]:
    """Return the result for each item. The calls are concurrent if there are many."""
    if len(items) <= _MAX_SERIAL_BLOBS:
        return [function(item) for item in items]
    with futures.ThreadPoolExecutor(_WRITER_THREADS, "blob-writer") as pool:
        return list(pool.map(function, items))
