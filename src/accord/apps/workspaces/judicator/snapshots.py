"""Stores snapshots, and limits the bytes of each user's.

A user can have a template for each task of a data set, so nothing reads all snapshots at once. Their total
size is a stored counter. It is not updated atomically with a snapshot, so ``SweepSnapshots`` corrects it.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterator

from msgspec.structs import replace

from accord.apps.workspaces.model import BUILD_CACHE_NAME, Setup, Snapshot, Snapshots
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import UserName
from accord.core.model.serialization import Decoder, encode
from accord.core.model.units import format_size
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.document_quota import DocumentQuota
from accord.judicator.records.versioned import scan_all, update_value
from accord.ports.store import KeyValue, KeyValueStore
from accord.system.locks import KeyedLocks

SNAPSHOT_PREFIX = "snapshot/"
USAGE_PREFIX = "snapshot-bytes/"
MAX_BYTES_PER_USER = 1 << 30
"""Cached build steps are refused at half of this. The rest holds 10,000 templates with full logs."""
_MAX_SNAPSHOTS_PER_NAME = 2000
"""Looking up a tag reads all snapshots of its name."""
_MAX_BYTES_PER_NAME = 32 << 20
_BLOCK_BYTES = 1024
"""Sizes are rounded up to a multiple of this, so that most updates leave the counter unchanged."""
_SWEEP_PAGE_SIZE = 500
_RESERVED_NAME_PREFIX = "."
_MAX_CHARACTER = "\U0010ffff"
decode_snapshot = Decoder(Snapshot)


class SnapshotStore:
    """The snapshots of all users. ``WorkspaceCalls`` describes the operations. Thread-safe."""

    def __init__(self, context: JudicatorContext) -> None:
        self._store = context.store
        self._storage = context.storage
        self._name_quota = DocumentQuota(
            context,
            "snapshots and builds of one name",
            lambda _: (_MAX_SNAPSHOTS_PER_NAME, _MAX_BYTES_PER_NAME),
        )
        self._usage_locks = KeyedLocks[UserName]()
        """Without these, hundreds of concurrent builds would exhaust their compare-and-swap attempts."""

    def get(self, user: UserName, name: str, snapshot_id: str) -> Snapshot:
        if stored := self._store.get_value(_make_key(user, name, snapshot_id)):
            return decode_snapshot(stored)
        raise NotFound("There is no such snapshot.")

    def list_named(self, user: UserName, name: str) -> Snapshots:
        items = map(_summarize, scan_all(self._store, _make_key(user, name, "")))
        return Snapshots(tuple(sorted(items, key=lambda snapshot: -snapshot.created_at)))

    def list_page(self, user: UserName, cursor: str, limit: int) -> Snapshots:
        prefix = _make_key(user)
        # Reserved names sort before all others.
        after = prefix + max(cursor, _RESERVED_NAME_PREFIX + _MAX_CHARACTER)
        page = self._store.scan_prefix(prefix, after, limit)
        items = tuple(map(_summarize, page))
        has_more = page and self._store.scan_prefix(prefix, page[-1].name, 1)
        return Snapshots(items, items[-1].cursor if has_more else None)

    def put(self, snapshot: Snapshot) -> None:
        key = _make_key(snapshot.user, snapshot.name, snapshot.id)
        document = encode(snapshot)
        self._charge(snapshot, self._store.get_value(key), document)
        self._write(snapshot.user, key, document)

    def delete(self, user: UserName, name: str, snapshot_id: str) -> None:
        self._write(user, _make_key(user, name, snapshot_id), None)

    def _charge(self, snapshot: Snapshot, old: bytes | None, new: bytes) -> None:
        """Raise Invalid or StorageFull if a write would exceed one of the user's limits."""
        user = snapshot.user
        limit = MAX_BYTES_PER_USER // 2 if snapshot.name == BUILD_CACHE_NAME else MAX_BYTES_PER_USER
        growth = _measure(new) - _measure(old)
        if growth > 0 and int(self._store.get_value(USAGE_PREFIX + user) or 0) + growth > limit:
            raise Invalid(
                f"Your snapshots and builds can have {format_size(limit)} of variables and logs. "
                "Delete some first."
            )
        if not snapshot.name.startswith(_RESERVED_NAME_PREFIX):
            self._name_quota.charge(user, _make_key(user, snapshot.name, ""), old, new)
        elif old is None:
            self._storage.charge(user, len(new))

    def _write(self, user: UserName, key: str, document: bytes | None) -> None:
        old = update_value(self._store, key, lambda stored: (document, stored), subject="snapshot")
        self._add_usage(user, _measure(document) - _measure(old))

    def _add_usage(self, user: UserName, size: int) -> None:
        def add(stored: bytes | None) -> tuple[bytes | None, None]:
            return _encode_usage(int(stored or 0) + size), None

        if size:
            with self._usage_locks[user]:
                update_value(self._store, USAGE_PREFIX + user, add, subject="user's snapshots")

    def sweep(self) -> Iterator[None]:
        """Delete expired snapshots, and correct the counters. Yield after each snapshot."""
        for user in sorted({*self._list_owners(), *read_snapshot_usage(self._store)}):
            stored_usage = self._store.get_value(USAGE_PREFIX + user)
            size = 0
            for entry in scan_all(self._store, _make_key(user), page_size=_SWEEP_PAGE_SIZE):
                is_expired = decode_snapshot(entry.value).is_expired(self._store.now())
                if is_expired and self._store.compare_and_swap(entry.name, None, entry.value):
                    self._add_usage(user, -_measure(entry.value))
                else:
                    size += _measure(entry.value)
                yield
            # If the counter has changed meanwhile, the sum is out of date and is not stored.
            if _encode_usage(size) != stored_usage:
                self._store.compare_and_swap(USAGE_PREFIX + user, _encode_usage(size), stored_usage)

    def _list_owners(self) -> Iterator[UserName]:
        after = ""
        while page := self._store.scan_prefix(SNAPSHOT_PREFIX, after, 1):
            user = decode_snapshot(page[0].value).user
            yield user
            after = _make_key(user, _MAX_CHARACTER)


class SweepSnapshots:
    """Continues ``SnapshotStore.sweep`` by one page in each pass, and restarts it when it has ended."""

    name = "sweep_snapshots"
    interval_seconds = 15.0

    def __init__(self, snapshots: SnapshotStore) -> None:
        self._snapshots = snapshots
        self._sweep = snapshots.sweep()

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Do one pass. Return 0, to wait for the next interval."""
        if len(list(itertools.islice(self._sweep, _SWEEP_PAGE_SIZE))) < _SWEEP_PAGE_SIZE:
            self._sweep = self._snapshots.sweep()
        return 0


def read_snapshot_usage(store: KeyValueStore) -> Counter[UserName]:
    """Return the bytes of each user's snapshots, without their blobs."""
    entries = scan_all(store, USAGE_PREFIX)
    return Counter({UserName(e.name.removeprefix(USAGE_PREFIX)): int(e.value) for e in entries})


def _make_key(user: UserName, *parts: str) -> str:
    return f"{SNAPSHOT_PREFIX}{user}/{'/'.join(parts)}"


def _measure(document: bytes | None) -> int:
    return -(-len(document or b"") // _BLOCK_BYTES) * _BLOCK_BYTES


def _encode_usage(size: int) -> bytes | None:
    return b"%d" % size if size > 0 else None


def _summarize(entry: KeyValue) -> Snapshot:
    snapshot = decode_snapshot(entry.value)
    return replace(
        snapshot, setup=Setup(), log=snapshot.log[:1], error=snapshot.error[:100], cache_keys=()
    )
