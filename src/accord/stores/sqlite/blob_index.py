"""The references to blobs in SQLite. Triggers maintain them; see ``schema.sql``."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Collection, Sequence

from accord.core.lifecycle.blobs import BlobRecord, BlobRelease
from accord.core.model.ids import Digest, UserName
from accord.ports.store import ValueReferences
from accord.stores.records import read_blob_record
from accord.stores.sqlite.database import json_array
from accord.stores.sqlite.records import SqliteRecordStore

FIRST_REFERRER_SQL = "SELECT user FROM blob_references WHERE digest = ? ORDER BY user LIMIT 1"
NEXT_REFERRER_SQL = (
    "SELECT user FROM blob_references WHERE digest = ? AND user > ? ORDER BY user LIMIT 1"
)
RELEASES_SQL = "SELECT id, user, used_at, blobs FROM blob_releases ORDER BY id LIMIT ?"
DUE_RECORDS_SQL = (
    "SELECT document FROM blob_records INDEXED BY blob_records_due "
    "WHERE check_at <= ? AND (check_at, digest) > (?, ?) ORDER BY check_at, digest LIMIT ?"
)
_CHANGE_REFERENCES_SQL = "INSERT INTO change_references VALUES ('value ' || ?, ?, ?, ?, ?)"


class SqliteBlobIndex(SqliteRecordStore):
    """The part of ``BlobIndex`` that ``RecordStore`` leaves to each database."""

    def find_referrers(self, digests: Collection[Digest]) -> dict[Digest, set[UserName]]:
        referrers: dict[Digest, set[UserName]] = {}
        with self._readers.snapshot() as db:
            for digest in digests:
                # One seek for each user, who may have a million references.
                row = db.execute(FIRST_REFERRER_SQL, (digest,)).fetchone()
                while row:
                    referrers.setdefault(digest, set()).add(row[0])
                    row = db.execute(NEXT_REFERRER_SQL, (digest, row[0])).fetchone()
        return referrers

    def blob_releases(self, limit: int) -> list[BlobRelease]:
        return [
            BlobRelease(id=str(number), user=user, used_at=used_at, digests=(*json.loads(blobs),))
            for number, user, used_at, blobs in self._readers.fetch_all(RELEASES_SQL, limit)
        ]

    def delete_blob_releases(self, ids: Sequence[str]) -> None:
        sql = "DELETE FROM blob_releases WHERE id = ?"
        self._writer.execute(lambda db: db.executemany(sql, [(int(number),) for number in ids]))

    def due_blob_records(
        self, now: float, limit: int, after: BlobRecord | None = None
    ) -> list[BlobRecord]:
        start = (after.check_at, after.digest) if after else (0.0, "")
        rows = self._readers.fetch_all(DUE_RECORDS_SQL, now, *start, limit)
        return [read_blob_record(document) for (document,) in rows]

    def _index_value(
        self, tx: sqlite3.Connection, name: str, references: ValueReferences, now: float
    ) -> None:
        user = references.user
        digests = references.digests
        blobs = json_array(sorted({*digests}))
        select = "SELECT user, blobs FROM value_blobs WHERE name = ?"
        old_user, old_blobs = tx.execute(select, (name,)).fetchone() or (user, "[]")
        if (old_user, old_blobs) == (user, blobs):
            return
        if old_user != user:
            tx.execute(_CHANGE_REFERENCES_SQL, (name, old_user, now, old_blobs, None))
            old_blobs = None
        tx.execute(_CHANGE_REFERENCES_SQL, (name, user, now, old_blobs, blobs))
        if digests:
            tx.execute("INSERT OR REPLACE INTO value_blobs VALUES (?, ?, ?)", (name, user, blobs))
        else:
            tx.execute("DELETE FROM value_blobs WHERE name = ?", (name,))
