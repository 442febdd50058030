"""Records in the store who has stored or looked up which blob. Quotas and the collector rely on that."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from accord.core.lifecycle.batch import Batch, batch_blobs
from accord.core.lifecycle.blobs import BlobRecord, record_access, record_expiry, record_promise
from accord.core.model.ids import Digest, UserName
from accord.core.model.result import inline_content
from accord.core.model.task import Task, referenced_blobs
from accord.core.model.user import NO_USER, find_payer
from accord.judicator.records.versioned import cas_attempts
from accord.ports.blobs import BlobStore, SmallBlob
from accord.ports.store import BlobIndex, Store

RECORDS_PER_WRITE = 200


class _Access(NamedTuple):
    size: int
    touched_at: float
    promised_at: float


class BlobLedger(BlobStore):
    """A blob store that notes every access to another one. Thread-safe.

    The notes are written by ``flush``, many at a time. Those that a crash loses are restored by
    ``RepairBlobRecords``.
    """

    def __init__(self, blobs: BlobStore, store: Store, grace: float) -> None:
        self._blobs = blobs
        self._store = store
        self._grace = grace
        self._lock = threading.Lock()
        self._accesses: dict[Digest, dict[UserName, _Access]] = {}

    def begin_grace_period(self, digest: Digest, user: UserName, size: int | None) -> int | None:
        """Keep a blob for a client that has just looked it up and found ``size``. Return that size.

        The judicator's own lookups begin none: they are for an object that is about to be stored.
        """
        return self._note(digest, user, size, self._store.now())

    def find_for_client(
        self, digests: Sequence[Digest], user: UserName, *, is_promised: bool
    ) -> dict[Digest, int]:
        """Like ``sizes_for``, but begin grace periods. The expiry of tasks does not end promised ones."""
        now = self._store.now()
        sizes = self._blobs.sizes_for(digests, user)
        return self._note_all(sizes, user, now, now if is_promised else 0.0)

    def _note_all(
        self,
        sizes: dict[Digest, int],
        user: UserName,
        touched_at: float = 0.0,
        promised_at: float = 0.0,
    ) -> dict[Digest, int]:
        for digest, size in sizes.items():
            self._note(digest, user, size, touched_at, promised_at)
        return sizes

    def _note(
        self,
        digest: Digest,
        user: UserName,
        size: int | None,
        touched_at: float = 0.0,
        promised_at: float = 0.0,
    ) -> int | None:
        if size is not None:
            payer = find_payer(user)
            with self._lock:
                accesses = self._accesses.setdefault(digest, {})
                earlier = accesses.get(payer, _Access(size, 0.0, 0.0))
                accesses[payer] = _Access(
                    size, max(earlier.touched_at, touched_at), max(earlier.promised_at, promised_at)
                )
        return size

    def flush(self) -> None:
        """Write the notes so far. Raises the store's errors, and then keeps the notes."""
        with self._lock:
            accesses, self._accesses = self._accesses, {}
        now = self._store.now()

        def apply(record: BlobRecord) -> BlobRecord:
            for user, (size, touched_at, promised_at) in accesses[record.digest].items():
                record = record_access(record, user, size, touched_at, now=now, grace=self._grace)
                record = record_promise(record, user, promised_at)
            return record

        try:
            update_blob_records(self._store, accesses, apply)
        except BaseException:
            for digest, by_user in accesses.items():
                for user, access in by_user.items():
                    self._note(digest, user, *access)
            raise

    def put(
        self, chunks: Iterable[bytes], user: UserName | None = None, expected: Digest | None = None
    ) -> tuple[Digest, int]:
        digest, size = self._blobs.put(chunks, user, expected)
        self.begin_grace_period(digest, user or NO_USER, size)
        return digest, size

    def put_all(self, blobs: Sequence[SmallBlob]) -> None:
        self._blobs.put_all(blobs)
        for blob in blobs:
            content = inline_content(blob.data)
            for user in blob.users or [NO_USER]:
                self.begin_grace_period(content.digest, user, content.size)

    def allow(self, digest: Digest, user: UserName) -> int | None:
        return self._note(digest, user, self._blobs.allow(digest, user))

    def allow_all(self, digests: Sequence[Digest], user: UserName) -> dict[Digest, int]:
        return self._note_all(self._blobs.allow_all(digests, user), user)

    def size_for(self, digest: Digest, user: UserName) -> int | None:
        return self._note(digest, user, self._blobs.size_for(digest, user))

    def sizes_for(self, digests: Sequence[Digest], user: UserName) -> dict[Digest, int]:
        return self._note_all(self._blobs.sizes_for(digests, user), user)

    def renew(self, digest: Digest) -> int | None:
        return self._blobs.renew(digest)

    def renew_all(self, digests: Sequence[Digest]) -> dict[Digest, int]:
        return self._blobs.renew_all(digests)

    def users(self, digest: Digest) -> list[UserName]:
        return self._blobs.users(digest)

    def read(self, digest: Digest, start: int = 0, size: int | None = None) -> Iterator[bytes]:
        return self._blobs.read(digest, start, size)

    def verify(self, digest: Digest) -> None:
        self._blobs.verify(digest)

    def size(self, digest: Digest) -> int | None:
        return self._blobs.size(digest)

    def digests(self) -> Iterator[Digest]:
        return self._blobs.digests()

    def scan(self, after: str, limit: int) -> list[Digest]:
        return self._blobs.scan(after, limit)

    def remove(self, digests: Collection[Digest], written_before: float) -> set[Digest]:
        return self._blobs.remove(digests, written_before)

    def clean_up(self, started_before: float) -> None:
        self._blobs.clean_up(started_before)

    def has_outage(self) -> bool:
        return self._blobs.has_outage()

    def warning(self) -> str:
        return self._blobs.warning()

    def check_service(self) -> None:
        self._blobs.check_service()


def announce_expiry(index: BlobIndex, expiring: Iterable[Task | Batch]) -> None:
    """Keep the promised uploads of tasks and batches that the server is about to delete by itself.

    A release does not say who has caused it, so call this first. Raises the store's errors.
    """
    uses: dict[Digest, dict[UserName, float]] = {}
    for item in expiring:
        added_at = item.add_time if isinstance(item, Task) else item.created
        for digest in referenced_blobs(item) if isinstance(item, Task) else batch_blobs(item):
            times = uses.setdefault(digest, {})
            times[item.user] = max(added_at, times.get(item.user, 0.0))

    def apply(record: BlobRecord) -> BlobRecord:
        for user, time in uses[record.digest].items():
            record = record_expiry(record, user, time)
        return record

    update_blob_records(index, uses, apply)


def update_blob_records(
    index: BlobIndex, digests: Iterable[Digest], change: Callable[[BlobRecord], BlobRecord]
) -> None:
    """Apply ``change`` to the record of each blob, or to an empty one. Raises Unavailable."""
    remaining = iter(digests)
    while page := list(islice(remaining, RECORDS_PER_WRITE)):
        for _ in cas_attempts("file"):
            stored = index.blob_records(page)
            changed = {
                digest: change(stored.get(digest) or BlobRecord(digest=digest)) for digest in page
            }
            if not (page := [*index.replace_blob_records(changed, stored)]):
                break
