"""The interface of blob stores. Blobs are immutable, and access to them is per user.

Knowing a digest grants no access. A user may reference a blob in a task only after uploading it or
receiving it in a result.

The blob sweep spares the blobs that are marked as in use, and any blob for a grace period after its last
write.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple, Protocol

from accord.core.model.ids import Digest, UserName

RENEW_INTERVAL_SECONDS = 60.0
"""A lookup does not renew the grace period of a blob that was written more recently than this."""


class BlobUser(NamedTuple):
    """Something that needs blobs, other than a task or batch."""

    name: str
    """A description for administrators, such as "problem sum"."""
    digests: Iterable[Digest]


class BlobStore(Protocol):
    """A content-addressed store. All methods are thread-safe."""

    def put(
        self, chunks: Iterable[bytes], user: UserName | None = None, expected: Digest | None = None
    ) -> tuple[Digest, int]:
        """Stream bytes into the store durably, and return their digest and size.

        Grants ``user`` access. Storing an existing blob renews its grace period, and repairs it if it is
        damaged. Raises Invalid if the digest is not the ``expected`` one, or DiskFull. Nothing is left
        behind in these cases, or if the iterator raises.
        """

    def allow(self, digest: Digest, user: UserName) -> int | None:
        """Grant a user access and renew the grace period. Return the size in bytes, or None if not found."""

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        """Return the blob's size in bytes, or None if it does not exist or the user has no access.

        A blob that a read has found damaged counts as absent, so that clients upload it again. Renews the
        grace period if the blob was last written more than ``RENEW_INTERVAL_SECONDS`` ago.
        """

    def users(self, digest: Digest) -> list[UserName]:
        """Return the users with access to the blob, sorted."""

    def usage_by_user(self) -> dict[UserName, int]:
        """Return the total bytes of the blobs that each user has access to. Scans all blobs.

        Each blob counts as at least ``core.model.user.MIN_CHARGED_FILE_BYTES``.
        """

    def release(self, digests: Mapping[Digest, float], user: UserName, written_at: float) -> None:
        """Backdate the last write of these blobs to ``written_at``, so that they are swept sooner.

        Skips a blob that another user has access to, or that was written after its time in ``digests``.
        """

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

    def sweep(self, marked: Iterable[Digest], now: float, grace: float) -> int:
        """Remove unmarked blobs last written more than ``grace`` seconds ago, and return their number.

        ``marked`` is consumed completely before anything is removed, and otherwise only as far as needed.
        A blob whose ``put`` is in progress, or finishes during the sweep, is never removed.
        """

    def has_outage(self) -> bool:
        """Return whether an external storage service, such as S3, has just failed. Does no I/O."""
        return False

    def warning(self) -> str:
        """Return why the last sweep could not delete unused blobs, and what to do, or "". Does no I/O."""
        return ""

    def check_service(self) -> None:
        """Raise Unavailable if an external storage service, such as S3, fails now.

        The check may take as long as a read.
        """
        return  # Most stores use no external service.
