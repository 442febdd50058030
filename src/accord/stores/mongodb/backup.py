"""Dump the database for a backup, and clear it for a restore."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from pymongo.client_session import ClientSession
from pymongo.errors import OperationFailure

from accord.core.model.errors import Unavailable
from accord.ports.store import Record, RecordKind
from accord.stores import s3
from accord.stores.mongodb.client import Client
from accord.stores.mongodb.database import DATABASE_NAME, Database, Document
from accord.stores.mongodb.records import to_row
from accord.stores.mongodb.schema import (
    COLLECTIONS,
    FENCE_ID,
    MIGRATION_ID,
    RESTORE_MARKER_ID,
    SCHEMA,
    is_restore_in_progress,
)
from accord.stores.records import KEY_VALUES, dump_records
from accord.system.clock import SystemIds

PAGE_SIZE = 200
BACKUP_SNAPSHOT_HISTORY_SECONDS = 6 * 3600
"""How long the primary retains snapshots during a backup, which may take hours."""
DEFAULT_SNAPSHOT_HISTORY_SECONDS = 300
"""MongoDB's default for how long the primary retains snapshots."""
_SNAPSHOT_TOO_OLD_CODE = 239


def dump(database: Database) -> Iterator[Record]:
    """Yield all records in ``RecordKind`` order. Reads page by page, to survive a failover."""
    with _long_snapshot(database) as session:
        for kind, name in ((RecordKind.TASK, "tasks"), (RecordKind.BATCH, "batches")):
            for document in _scan_collection(database, name, session):
                yield Record(kind, document["document"])
        yield from dump_records(
            lambda table: (
                to_row(table, d) for d in _scan_collection(database, table.name, session)
            )
        )


@contextmanager
def _long_snapshot(database: Database) -> Iterator[ClientSession]:
    """Provide a snapshot session that stays readable for hours."""
    database.set_snapshot_history(BACKUP_SNAPSHOT_HISTORY_SECONDS)
    try:
        with database.snapshot() as session:
            yield session
    finally:
        database.set_snapshot_history(DEFAULT_SNAPSHOT_HISTORY_SECONDS)


def _scan_collection(database: Database, name: str, session: ClientSession) -> Iterator[Document]:
    after: Document = {}
    while page := _read_page(database, name, session, after):
        yield from page
        after = {"_id": {"$gt": page[-1]["_id"]}}


def _read_page(
    database: Database, name: str, session: ClientSession, after: Document
) -> list[Document]:
    def query() -> list[Document]:
        try:
            return list(database[name].find(after, session=session).sort("_id").limit(PAGE_SIZE))
        except OperationFailure as error:
            if error.code == _SNAPSHOT_TOO_OLD_CODE:
                raise Unavailable(
                    "MongoDB failed over, and the new primary no longer has the backup's snapshot. "
                    "Start the backup again."
                ) from error
            raise

    return database.read(query)


class RestoreMarker:
    """A document that marks a restore in progress.

    The judicators do not run while it exists, so an interrupted restore never exposes partial data. The
    marker identifies its owner: a new restore takes over from an earlier one, which may still be running.
    All methods are idempotent and may raise Unavailable.
    """

    def __init__(self, client: Client, database: str = DATABASE_NAME) -> None:
        self._database = Database(client, database)
        self._schema = self._database[SCHEMA]
        self._own_marker = {"_id": RESTORE_MARKER_ID, "owner": SystemIds().random_string()}

    def is_in_progress(self) -> bool:
        return is_restore_in_progress(self._database)

    def acquire(self) -> None:
        """Set the marker. Running judicators notice it within seconds and exit.

        This also raises the fence, so that the leader cannot commit in the meantime.
        """
        update = {"$set": self._own_marker}
        self._database.write(
            lambda: self._schema.update_one({"_id": RESTORE_MARKER_ID}, update, upsert=True)
        )
        vacant = {"token": self._own_marker["owner"], "holder": "", "address": ""}
        change = {"$inc": {"term": 1}, "$set": vacant}
        self._database.write(
            lambda: self._schema.update_one({"_id": FENCE_ID}, change, upsert=True)
        )

    def check_ownership(self) -> None:
        """Raise Unavailable if another restore has taken over."""
        if self._database.read(lambda: self._schema.find_one(self._own_marker)) is None:
            raise Unavailable(
                "Another 'accord admin restore' has started and taken over from this one."
            )

    def clear_database(self) -> None:
        """Drop everything except blobs and the index of the S3 bucket, which are garbage-collected
        once they are unreferenced.
        """
        for name in COLLECTIONS.keys() - {KEY_VALUES.name}:
            self._database.write(self._database[name].drop)
        others = {"_id": {"$not": {"$regex": f"^{s3.KEY_PREFIX}"}}}
        self._database.write(lambda: self._database[KEY_VALUES.name].delete_many(others))
        versions = {"_id": {"$in": [SCHEMA, MIGRATION_ID]}}  # recreated on open
        self._database.write(lambda: self._schema.delete_many(versions))

    def release(self) -> None:
        """Remove this restore's marker, once the restore is complete or if nothing was changed."""
        self._database.write(lambda: self._schema.delete_one(self._own_marker))
