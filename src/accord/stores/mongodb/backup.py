"""Read everything for a backup, and make room for one that is restored."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from pymongo.client_session import ClientSession
from pymongo.errors import OperationFailure

from accord.clock import SystemIds
from accord.core.model.errors import Unavailable
from accord.ports.store import Record, RecordKind
from accord.stores.mongodb.client import Client
from accord.stores.mongodb.database import NAME, Database, Document
from accord.stores.mongodb.records import to_row
from accord.stores.mongodb.schema import COLLECTIONS, RESTORE, SCHEMA, is_restored
from accord.stores.records import dump_records

PAGE = 200
"""Documents that are read at once."""
HISTORY = 6 * 3600
"""Seconds for which the primary remembers the moment that is read; else it is five minutes."""
USUAL_HISTORY = 300
"""MongoDB's own."""
_TOO_OLD = 239


def dump(database: Database) -> Iterator[Record]:
    """All of it, in the order of ``RecordKind``; page by page, so that it outlasts a fail-over."""
    with _moment(database) as session:
        for kind, name in ((RecordKind.TASK, "tasks"), (RecordKind.BATCH, "batches")):
            for document in _all(database, name, session):
                yield Record(kind, document["document"])
        yield from dump_records(
            lambda table: (to_row(table, d) for d in _all(database, table.name, session))
        )


@contextmanager
def _moment(database: Database) -> Iterator[ClientSession]:
    """All that is read with the session is of one moment, for hours if need be."""
    database.remember(HISTORY)
    try:
        with database.snapshot() as session:
            yield session
    finally:
        database.remember(USUAL_HISTORY)


def _all(database: Database, name: str, session: ClientSession) -> Iterator[Document]:
    after: Document = {}
    while found := _page(database, name, session, after):
        yield from found
        after = {"_id": {"$gt": found[-1]["_id"]}}


def _page(database: Database, name: str, session: ClientSession, after: Document) -> list[Document]:
    def ask() -> list[Document]:
        try:
            return list(database[name].find(after, session=session).sort("_id").limit(PAGE))
        except OperationFailure as error:
            if error.code == _TOO_OLD:
                raise Unavailable(
                    "Another member became MongoDB's primary, and does not remember the moment at which "
                    "this began. Begin again."
                ) from error
            raise

    return database.read(ask)


class RestoreMark:
    """The mark that a backup is being restored. It keeps judicators away until all is back, so nobody works
    on a part of a backup, wherever a restore was broken off.

    The mark names who restores. A restore that was begun again takes over from the first, which may still
    run. Each method may be called twice, and raises Unavailable.
    """

    def __init__(self, client: Client, database: str = NAME) -> None:
        self._database = Database(client, database)
        self._schema = self._database[SCHEMA]
        self._mine = {"_id": RESTORE, "by": SystemIds().random()}

    def is_under_way(self) -> bool:
        return is_restored(self._database)

    def begin(self) -> None:
        """Set it. Judicators that run see it within seconds, and end."""
        mark = {"$set": self._mine}
        self._database.write(lambda: self._schema.update_one({"_id": RESTORE}, mark, upsert=True))

    def check(self) -> None:
        """Raises Unavailable where another restore has taken over."""
        if self._database.read(lambda: self._schema.find_one(self._mine)) is None:
            raise Unavailable("Another 'accord restore' has begun since, and goes on alone.")

    def empty(self) -> None:
        """Remove everything but blobs, which are swept once nothing names them."""
        for name in COLLECTIONS:
            self._database.write(self._database[name].drop)
        self._database.write(lambda: self._schema.delete_one({"_id": SCHEMA}))  # to be made anew

    def end(self) -> None:
        """Take the own mark away: all is back, or nothing was changed."""
        self._database.write(lambda: self._schema.delete_one(self._mine))
