"""A server's blobs: in files or MongoDB at first, and in an S3 bucket once ``accord admin move-blobs`` has
named one.

The bucket's location is in the database, so all judicators agree on it. A blob is copied before it
is removed, and lookups try the local store first. So no lookup misses a blob that is being moved.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from heapq import merge
from io import BytesIO

from accord.core.model.errors import Corrupt, Invalid, NotFound, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.core.model.serialization import Decoder, encode
from accord.ports.blobs import BlobStore, SmallBlob
from accord.ports.store import Store
from accord.stores.bucket_owner import BucketOwnership, Place
from accord.stores.checked_blobs import CheckedBlobStore
from accord.stores.s3 import LOCATION_KEY, Bucket, BucketLocation, S3BlobStore
from accord.system import logs
from accord.system.clock import SystemIds

_WARNING_INTERVAL_SECONDS = 3600.0

_log = logs.get_logger("store")
_read_location = Decoder(BucketLocation)


class TieredBlobStore(BlobStore):
    """Writes to the bucket if ``store`` names one, else to ``local``. Reads from both."""

    def __init__(self, local: CheckedBlobStore, store: Store, place: Place) -> None:
        self._place = place
        self._ownership: BucketOwnership | None = None
        self._next_warning_at = -math.inf
        self._warning = ""
        self._local = local
        self._store = store
        self._remote: S3BlobStore | None = None

    def _find_remote(self) -> S3BlobStore | None:
        if self._remote is None and (document := self._store.get_value(LOCATION_KEY)):
            bucket = Bucket(_read_location(document))
            # Creating the client is slow, and the first health check would mistake that delay for
            # an outage.
            bucket.load_client()
            self._ownership = BucketOwnership(bucket, self._store, self._place)
            self._ownership.register()
            self._remote = S3BlobStore(bucket, self._store, self._store.now)
        return self._remote

    def _tiers(self) -> Iterator[BlobStore]:
        yield self._local
        if remote := self._find_remote():
            yield remote

    def use_bucket(self, location: BucketLocation) -> None:
        """Test the bucket, then use it for new blobs. Raises Unavailable, or Invalid if the server
        already uses another bucket.
        """
        bucket = Bucket(location)
        name = f"probe.{SystemIds().random_string()}"
        bucket.upload(name, BytesIO(b"probe"))
        content = bucket.read(name, 1, 3)
        bucket.delete(name)
        # Also read the deleted object. Without permission to list the bucket, S3 denies such a read
        # instead of reporting a missing object, so every lost object would later look like an
        # outage.
        if (content, bucket.read(name, 1, 3)) != (b"ro", b""):
            raise Unavailable(f"{location} does not return what was written. Use another server.")
        if self._store.get_value(LOCATION_KEY) is None:
            BucketOwnership(bucket, self._store, self._place).claim()
        current = _read_location(self._store.put_if_absent(LOCATION_KEY, encode(location)))
        if current != location:
            raise Invalid(
                f"This server already stores its files in {current}, at "
                f"{current.endpoint or 'the default endpoint'}. To change that, restore a backup into a "
                "new server."
            )

    def claim_bucket(self) -> None:
        """Become the only server that deletes objects. Raises Unavailable, or Invalid without a bucket."""
        self._find_remote()
        if self._ownership is None:
            raise Invalid("This server uses no bucket. To use one, run: accord admin move-blobs")
        self._ownership.claim()

    def _may_delete_objects(self) -> bool:
        now = self._store.now()
        reason = self._ownership.renew() if self._ownership else ""
        if not reason:
            self._warning = ""
            return True
        self._warning = (
            f"This server deletes nothing from its bucket, because {reason}. If no other server needs "
            "its files, run: accord admin claim-bucket"
        )
        if now >= self._next_warning_at:
            self._next_warning_at = now + _WARNING_INTERVAL_SECONDS
            _log.warning("%s", self._warning, extra={"action": "bucket_not_owned"})
        return False

    def warning(self) -> str:
        return self._warning

    def move_to_bucket(self) -> Iterator[tuple[Digest, int | None]]:
        """Move each local blob, and yield its digest and size. A damaged one stays, and its size is None.

        The server may run meanwhile. Raises Unavailable; another call then continues.
        """
        if remote := self._find_remote():
            for digest in self._local.digests():
                try:
                    remote.put(self._local.read(digest), None, digest)
                except NotFound:  # garbage-collected meanwhile
                    continue
                except Corrupt:
                    if not _is_intact(remote, digest):  # an upload may have repaired it
                        yield digest, None
                        continue
                else:
                    if not _is_intact(remote, digest):
                        raise Unavailable(f"The bucket does not return {digest} as it was written.")
                for user in self._local.users(digest):
                    remote.allow(digest, user)
                self._local.remove([digest], math.inf)
                yield digest, remote.size(digest) or 0

    def put(
        self, chunks: Iterable[bytes], user: UserName | None = None, expected: Digest | None = None
    ) -> tuple[Digest, int]:
        return (self._find_remote() or self._local).put(chunks, user, expected)

    def put_all(self, blobs: Sequence[SmallBlob]) -> None:
        (self._find_remote() or self._local).put_all(blobs)

    def has_outage(self) -> bool:
        return self._remote is not None and self._remote.has_outage()

    def check_service(self) -> None:
        # Check only a bucket that is already known. Looking one up reads the database, whose
        # failure would then be reported as the bucket's.
        if self._remote is not None:
            self._remote.check_service()

    def allow(self, digest: Digest, user: UserName) -> int | None:
        return self.allow_all([digest], user).get(digest)

    def allow_all(self, digests: Sequence[Digest], user: UserName) -> dict[Digest, int]:
        sizes: dict[Digest, int] = {}
        for tier in self._tiers():
            sizes |= tier.allow_all(digests, user)
        return sizes

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        return self.sizes_for([digest], user).get(digest)

    def sizes_for(self, digests: Sequence[Digest], user: UserName) -> dict[Digest, int]:
        return self._search_tiers(digests, lambda tier, missing: tier.sizes_for(missing, user))

    def size(self, digest: Digest) -> int | None:
        return _first_size(tier.size(digest) for tier in self._tiers())

    def users(self, digest: Digest) -> list[UserName]:
        return sorted({user for tier in self._tiers() for user in tier.users(digest)})

    def renew(self, digest: Digest) -> int | None:
        return self.renew_all([digest]).get(digest)

    def renew_all(self, digests: Sequence[Digest]) -> dict[Digest, int]:
        return self._search_tiers(digests, lambda tier, missing: tier.renew_all(missing))

    def _search_tiers(
        self,
        digests: Sequence[Digest],
        find_sizes: Callable[[BlobStore, Sequence[Digest]], dict[Digest, int]],
    ) -> dict[Digest, int]:
        """Return the size of each blob in the first tier that has it."""
        sizes: dict[Digest, int] = {}
        for tier in self._tiers():
            sizes |= find_sizes(tier, digests)
            if not (digests := [digest for digest in digests if digest not in sizes]):
                break
        return sizes

    def _find_copy(self, digest: Digest, error: NotFound | Corrupt) -> BlobStore:
        """Return the bucket if it has a blob that could not be read locally. Otherwise raise ``error``."""
        remote = self._find_remote()
        if remote is None or remote.size(digest) is None:
            raise error
        return remote

    def read(self, digest: Digest, start: int = 0, size: int | None = None) -> Iterator[bytes]:
        try:
            chunks = self._local.read(digest, start, size)
        except (NotFound, Corrupt) as error:
            return self._find_copy(digest, error).read(digest, start, size)

        def follow_move() -> Iterator[bytes]:
            done = 0
            try:
                for chunk in chunks:
                    done += len(chunk)
                    yield chunk
            except (NotFound, Corrupt) as error:
                rest = None if size is None else size - done
                yield from self._find_copy(digest, error).read(digest, start + done, rest)

        return follow_move()

    def verify(self, digest: Digest) -> None:
        try:
            self._local.verify(digest)
        except (NotFound, Corrupt) as error:
            self._find_copy(digest, error).verify(digest)

    def digests(self) -> Iterator[Digest]:
        # The lists are not merged lazily: a blob could move from an unread local page to a remote page
        # that was read.
        local = list(self._local.digests())
        remote = self._find_remote()
        return (d for d, _ in itertools.groupby(merge(local, remote.digests() if remote else ())))

    def scan(self, after: str, limit: int) -> list[Digest]:
        return sorted({d for tier in self._tiers() for d in tier.scan(after, limit)})[:limit]

    def remove(self, digests: Collection[Digest], written_before: float) -> set[Digest]:
        removed = self._local.remove(digests, written_before)
        remote = self._find_remote()
        if remote is None or not digests:
            return removed
        # A lookup renews only the local copy of a blob that is being moved, so that copy protects the other.
        moved = [digest for digest in digests if self._local.size(digest) is None]
        if self._may_delete_objects():
            removed |= remote.remove(moved, written_before)
        return {digest for digest in removed if remote.size(digest) is None}

    def clean_up(self, started_before: float) -> None:
        self._local.clean_up(started_before)
        if self._find_remote():
            self._may_delete_objects()  # the owner must renew its claim even if it deletes nothing


def _is_intact(blobs: BlobStore, digest: Digest) -> bool:
    try:
        blobs.verify(digest)
    except (NotFound, Corrupt):
        return False
    return True


def _first_size(sizes: Iterable[int | None]) -> int | None:
    return next((size for size in sizes if size is not None), None)
