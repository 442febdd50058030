"""The port ``BlobIndex`` in this process's memory."""

from __future__ import annotations

import itertools
import threading
from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from accord.core.lifecycle.blobs import BlobRecord, BlobRelease
from accord.core.model.ids import Digest, UserName
from accord.ports.store import BlobIndex, KeyValue, KeyValueStore, ReferenceReaders


class MemoryBlobIndex(KeyValueStore, BlobIndex):
    def __init__(self, lock: threading.RLock) -> None:
        self._lock = lock
        self._reference_readers: ReferenceReaders = {}
        self._references: dict[str, tuple[UserName, frozenset[Digest]]] = {}
        self._referrers: dict[Digest, Counter[UserName]] = {}
        self._releases: dict[str, BlobRelease] = {}
        self._release_ids = map(str, itertools.count())
        self._blob_records: dict[Digest, BlobRecord] = {}

    def _set_references(
        self, holder: str, user: UserName, digests: Collection[Digest], used_at: float
    ) -> None:
        old_user, old = self._references.pop(holder, (user, frozenset()))
        for digest in old:
            self._referrers[digest] -= Counter([old_user])
        for digest in {*digests}:
            self._referrers.setdefault(digest, Counter())[user] += 1
        if digests:
            self._references[holder] = user, frozenset(digests)
        if dropped := old.difference(digests if user == old_user else ()):
            id_ = next(self._release_ids)
            self._releases[id_] = BlobRelease(
                id=id_, user=old_user, used_at=used_at, digests=(*sorted(dropped),)
            )

    def _index_value(self, name: str, value: bytes | None, now: float) -> None:
        for prefix, read in self._reference_readers.items():
            if name.startswith(prefix):
                user, digests, *_ = (
                    (UserName(""), (), "")
                    if value is None
                    else read(KeyValue(name=name, value=value))
                )
                self._set_references(f"value {name}", user, digests, now)

    def index_values(self, readers: ReferenceReaders) -> None:
        self._reference_readers = readers

    def find_referrers(self, digests: Collection[Digest]) -> dict[Digest, set[UserName]]:
        with self._lock:
            return {d: {*users} for d in digests if (users := self._referrers.get(d))}

    def blob_releases(self, limit: int) -> list[BlobRelease]:
        with self._lock:
            return list(itertools.islice(self._releases.values(), limit))

    def delete_blob_releases(self, ids: Sequence[str]) -> None:
        with self._lock:
            for id_ in ids:
                self._releases.pop(id_, None)

    def blob_records(self, digests: Collection[Digest]) -> dict[Digest, BlobRecord]:
        with self._lock:
            return {d: self._blob_records[d] for d in digests if d in self._blob_records}

    def due_blob_records(
        self, now: float, limit: int, after: BlobRecord | None = None
    ) -> list[BlobRecord]:
        start = (after.check_at or 0.0, after.digest) if after else (0.0, "")
        with self._lock:
            keys = [(r.check_at, r.digest) for r in self._blob_records.values() if r.check_at]
            due = sorted(key for key in keys if key > start and key[0] <= now)
            return [self._blob_records[digest] for _, digest in due[:limit]]

    def replace_blob_records(
        self, records: Mapping[Digest, BlobRecord | None], expected: Mapping[Digest, BlobRecord]
    ) -> set[Digest]:
        changed_meanwhile = set()
        with self._lock:
            for digest, record in records.items():
                if record == expected.get(digest):
                    continue
                if self._blob_records.get(digest) != expected.get(digest):
                    changed_meanwhile.add(digest)
                elif record:
                    self._blob_records[digest] = record
                else:
                    del self._blob_records[digest]
        return changed_meanwhile

    def file_bytes_by_user(self) -> dict[UserName, int]:
        totals: Counter[UserName] = Counter()
        with self._lock:
            for record in self._blob_records.values():
                totals.update(record.charges)
        return dict(totals)
