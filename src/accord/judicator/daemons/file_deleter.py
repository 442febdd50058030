"""The periodic jobs that delete unreferenced blobs. ``core.lifecycle.blobs`` has the rules.

A blob is deleted only if all of these hold, in this order:

1. The store's index has no reference to it, and no user's grace period is running.
2. It has lost no reference for ``DELETION_DELAY_SECONDS``, also after that look at the index. So a request
   that copies a reference from an object that is being deleted has time to store its own.
3. No backup is running.
4. The blob store finds, atomically with the deletion, that nobody has stored or looked up the blob for that
   same time before the first step. So a request that has checked the blob has time to store its reference.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping

import msgspec
from msgspec.structs import replace

from accord.core.lifecycle.blobs import (
    BlobRecord,
    Retention,
    reconcile,
    record_release,
    review,
    waive_deleted_bytes,
)
from accord.core.model.ids import Digest, UserName
from accord.core.model.serialization import Decoder, encode
from accord.core.model.user import find_payer
from accord.judicator.records.blob_ledger import RECORDS_PER_WRITE, update_blob_records
from accord.judicator.records.storage_quota import LEFTOVER_TTL_SECONDS
from accord.judicator.records.versioned import scan_all
from accord.ports.blobs import BACKUP_LEASE_PREFIX, COLLECTOR_PREFIX, BlobStore
from accord.ports.clock import Clock
from accord.ports.store import KeyValue, Store

DELETION_DELAY_SECONDS = 300.0
"""If the disk is short of space, ``LEFTOVER_TTL_SECONDS`` applies instead."""
RELEASES_PER_PAGE = 100
VALUES_PER_PAGE = 100
FIRST_SCAN_PAGE_SIZE = 1000
"""The blobs per second in the first scan of a store. Until that ends, quotas miss some of them."""
REPAIR_PAGE_SIZE = 50
REPAIR_INTERVAL_SECONDS = 60.0
"""With ``REPAIR_PAGE_SIZE``, a repair scans 72,000 blobs per day."""
MIN_REPAIR_CYCLE_SECONDS = 86400.0
_INDEXED_PREFIX = COLLECTOR_PREFIX + "indexed/"
_SCAN_KEY = COLLECTOR_PREFIX + "scan"


class CollectBlobs:
    """Checks the candidates that are due. It frees their users' quota, and later deletes them.

    Args:
        grace: The seconds for which an upload or a lookup keeps a blob.
        value_prefixes: The prefixes of the key-value pairs that reference blobs.
    """

    name = "collect_blobs"
    interval_seconds = 2.0

    def __init__(
        self,
        store: Store,
        blobs: BlobStore,
        clock: Clock,
        grace: float,
        value_prefixes: Collection[str],
        is_short_of_space: Callable[[], bool],
    ) -> None:
        self._store = store
        self._blobs = blobs
        self._clock = clock
        self._grace = grace
        self._is_short_of_space = is_short_of_space
        self._unindexed = dict.fromkeys(value_prefixes, "")
        """For each prefix that may have pairs which the index lacks, the last pair that was indexed."""
        self._early_cursor: BlobRecord | None = None
        self._next_early_check_at = -math.inf
        self._lease_seen_at: dict[KeyValue, float] = {}
        """When each backup's lease was first seen with its present value, by the monotonic clock."""

    @property
    def is_index_complete(self) -> bool:
        return not self._unindexed

    def run(self, now: float) -> int:
        """Check one page of candidates, and return the amount of work done."""
        if self._unindexed:
            self._index_old_values()
            return 1
        due = self._store.due_blob_records(now, RECORDS_PER_WRITE) or self._read_early_page(now)
        retention = self._choose_retention()
        stored = {record.digest: record for record in due}
        reviewed = self._review(stored, stored, now, retention)
        deletable = {d: r for d, r in reviewed.items() if r and _is_deletable(r, now)}
        others = {digest: r for digest, r in reviewed.items() if digest not in deletable}
        self._store.replace_blob_records(others, stored)
        release_count = self._record_releases()
        if deletable:
            self._delete(deletable, stored, now, retention)
        return len(due) + release_count

    def repair(self, digests: Collection[Digest], now: float) -> None:
        """Create or correct the records of these blobs. Those that may be deleted become candidates."""
        stored = self._store.blob_records(digests)
        reviewed = self._review(digests, stored, now, self._choose_retention(), is_repair=True)
        self._store.replace_blob_records(reviewed, stored)

    def _index_old_values(self) -> None:
        """Index one page of the pairs that an upgrade or a restore has written."""
        prefix, after = next(iter(self._unindexed.items()))
        is_indexed = self._store.get_value(_INDEXED_PREFIX + prefix) is not None
        page = [] if is_indexed else self._store.scan_prefix(prefix, after, VALUES_PER_PAGE)
        for pair in page:
            # Writing a pair indexes it. If this fails, somebody else has just written it.
            self._store.compare_and_swap(pair.name, pair.value, pair.value)
        if page:
            self._unindexed[prefix] = page[-1].name
            return
        if not is_indexed:
            self._store.put_if_absent(_INDEXED_PREFIX + prefix, b"done")
        del self._unindexed[prefix]

    def _choose_retention(self) -> Retention:
        grace = self._grace
        if self._is_short_of_space():
            seconds = min(LEFTOVER_TTL_SECONDS, grace)
            return Retention(grace=grace, output_grace=seconds, delay=seconds)
        return Retention(grace=grace, output_grace=grace, delay=min(DELETION_DELAY_SECONDS, grace))

    def _read_early_page(self, now: float) -> list[BlobRecord]:
        """If the disk is short of space, return the next candidates that are not due yet."""
        if now < self._next_early_check_at or not self._is_short_of_space():
            return []
        page = self._store.due_blob_records(math.inf, RECORDS_PER_WRITE, self._early_cursor)
        self._early_cursor = page[-1] if page else None
        if not page:
            self._next_early_check_at = now + LEFTOVER_TTL_SECONDS / 2
        return page

    def _review(
        self,
        digests: Collection[Digest],
        stored: Mapping[Digest, BlobRecord],
        now: float,
        retention: Retention,
        *,
        is_repair: bool = False,
    ) -> dict[Digest, BlobRecord | None]:
        """Return the new record of each blob, or None if there is no such blob."""
        referrers = self._store.find_referrers(digests)
        reviewed: dict[Digest, BlobRecord | None] = {}
        for digest in digests:
            record = stored.get(digest) or BlobRecord(digest=digest)
            users = referrers.get(digest, set())
            reviewed[digest] = result = review(record, users, now, retention)
            if is_repair or record.size is None or _is_deletable(result, now):
                complete = self._reconcile(record, users, now)
                reviewed[digest] = complete and review(complete, users, now, retention)
        if missing := [digest for digest, record in reviewed.items() if record is None]:
            # An upload or a deletion may have been interrupted. The bytes of those cannot be read.
            self._blobs.remove([d for d in missing if d not in referrers], now - self._grace)
        return reviewed

    def _reconcile(
        self, record: BlobRecord, referrers: Collection[UserName], now: float
    ) -> BlobRecord | None:
        if (size := self._blobs.size(record.digest)) is None:
            return None
        users = {find_payer(user) for user in self._blobs.users(record.digest)}
        return reconcile(record, size, users, referrers, now)

    def _record_releases(self) -> int:
        """Make candidates of all blobs that have lost a reference so far. Return the number of releases."""
        count = 0
        while True:
            releases = self._store.blob_releases(RELEASES_PER_PAGE)
            used_at: dict[Digest, dict[UserName, float]] = {}
            for release in sorted(releases, key=lambda release: release.used_at):
                for digest in release.digests:
                    used_at.setdefault(digest, {})[release.user] = release.used_at
            if releases:
                self._apply_releases(used_at)
                self._store.delete_blob_releases([release.id for release in releases])
            count += len(releases)
            if len(releases) < RELEASES_PER_PAGE:
                return count

    def _apply_releases(self, used_at: Mapping[Digest, Mapping[UserName, float]]) -> None:
        now = self._store.now()  # not that of the pass, which may be earlier than these releases

        def apply(record: BlobRecord) -> BlobRecord:
            for user, time in used_at[record.digest].items():
                record = record_release(record, user, time, now)
            return record

        update_blob_records(self._store, used_at, apply)

    def _delete(
        self,
        deletable: Mapping[Digest, BlobRecord],
        stored: Mapping[Digest, BlobRecord],
        now: float,
        retention: Retention,
    ) -> None:
        """Take the last three steps. A blob that fails one stays a candidate."""
        current = self._store.blob_records(deletable)
        unchanged = [record for d, record in deletable.items() if current.get(d) == stored[d]]

        removed: set[Digest] = set()
        is_backup_running = self._is_backup_running(now)
        if not is_backup_running:
            # A record can lack a lookup, so one since the last release gets a whole grace period.
            by_cutoff: dict[float, list[Digest]] = {}
            for record in unchanged:
                cutoff = max(record.released_at, now - retention.output_grace)
                by_cutoff.setdefault(cutoff, []).append(record.digest)
            for cutoff, digests in by_cutoff.items():
                removed |= self._blobs.remove(digests, cutoff)

        changes: dict[Digest, BlobRecord | None] = dict.fromkeys(removed)
        if is_backup_running or self._blobs.warning():
            unchanged = [*map(waive_deleted_bytes, unchanged)]
        for record in unchanged:
            # A candidate that was checked early keeps its place, or the same scan would meet it again.
            if record.digest not in removed and _is_deletable(stored[record.digest], now):
                changes[record.digest] = replace(record, check_at=now + retention.delay)
        self._store.replace_blob_records(changes, stored)

    def _is_backup_running(self, now: float) -> bool:
        """Delete the expired leases, and return whether one is left.

        A backup's clock may be behind, so a lease must also have gone unrenewed for a while.
        """
        seen_at = self._clock.monotonic()
        self._lease_seen_at = {
            lease: self._lease_seen_at.get(lease, seen_at)
            for lease in scan_all(self._store, BACKUP_LEASE_PREFIX)
        }
        return any(
            float(lease.value) > now
            or seen_at < first_seen_at + DELETION_DELAY_SECONDS
            or not self._store.compare_and_swap(lease.name, None, lease.value)
            for lease, first_seen_at in self._lease_seen_at.items()
        )


def _is_deletable(record: BlobRecord, now: float) -> bool:
    return record.check_at is not None and record.check_at <= now


class _ScanPosition(msgspec.Struct, frozen=True, kw_only=True):
    after: str = ""
    """The last digest that the current scan has seen."""
    next_start: float = 0.0
    """When the next scan may begin. 0 until the first one has ended."""


_read_position = Decoder(_ScanPosition)


class RepairBlobRecords:
    """Slowly scans all blobs for missing or incomplete records. A new leader resumes the scan."""

    name = "repair_blob_records"

    def __init__(self, store: Store, blobs: BlobStore, collector: CollectBlobs) -> None:
        self.interval_seconds = 1.0
        self._store = store
        self._blobs = blobs
        self._collector = collector

    def run(self, now: float) -> int:
        """Repair one page. Returns 0, to wait for the next interval."""
        if not self._collector.is_index_complete:
            return 0
        document = self._store.get_value(_SCAN_KEY)
        position = _read_position(document) if document else _ScanPosition()
        if position.after or now >= position.next_start:
            limit = REPAIR_PAGE_SIZE if position.next_start else FIRST_SCAN_PAGE_SIZE
            digests = self._blobs.scan(position.after, limit)
            for start in range(0, len(digests), RECORDS_PER_WRITE):
                self._collector.repair(digests[start : start + RECORDS_PER_WRITE], now)
            if len(digests) < limit:
                position = _ScanPosition(next_start=now + MIN_REPAIR_CYCLE_SECONDS)
            else:
                position = replace(position, after=digests[-1])
            self._store.compare_and_swap(_SCAN_KEY, encode(position), document)
        self.interval_seconds = REPAIR_INTERVAL_SECONDS if position.next_start else 1.0
        return 0


class CleanUpBlobStore:
    """Deletes what interrupted uploads have left in the blob store."""

    name = "clean_up_blob_store"
    interval_seconds = 10.0

    def __init__(self, blobs: BlobStore, grace: float) -> None:
        self._blobs = blobs
        self._grace = grace

    def run(self, now: float) -> int:
        """Returns 0, to wait for the next interval."""
        self._blobs.clean_up(now - self._grace)
        return 0
