"""Store small records, such as users, tokens and executors, in MongoDB. ``stores.records`` has the
logic that it shares with SQLite.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

import msgspec
from pymongo import UpdateOne
from pymongo.client_session import ClientSession

from accord.core.model.ids import ExecutorName
from accord.stores.mongodb.database import Database, Document, bulk_write
from accord.stores.records import KEY_VALUES, Key, RecordStore, Row, Table, take_page


class MongoRecordStore(RecordStore[ClientSession]):
    """Stores small records, such as users and executors, in one collection per ``Table``.

    A key of one column is the ``_id``; other columns are fields.
    """

    def __init__(self, database: Database) -> None:
        RecordStore.__init__(self, carry_unknown=True)
        self._database = database

    def touch(self, last_reports: Mapping[ExecutorName, float]) -> None:
        changes = [
            UpdateOne({"_id": n}, {"$max": {"last_report": t}}) for n, t in last_reports.items()
        ]
        if changes:
            executors = self._database["executors"]
            self._database.write(lambda: executors.bulk_write(changes, ordered=False))

    def _add_credit(self, tx: ClientSession, rows: Sequence[Row]) -> None:
        changes = [
            UpdateOne(
                {"_id": f"{kind} {name}"},
                {"$inc": {"amount": amount}, "$setOnInsert": {"kind": kind, "name": name}},
                upsert=True,
            )
            for kind, name, amount in rows
        ]
        bulk_write(self._database["credit"], changes, tx)

    def _scan(self, table: Table) -> Iterable[Row]:
        collection = self._database[table.name]
        order = [(f, 1) for f in (*table.order, "_id")]
        documents = self._database.read(lambda: list(collection.find({}, sort=order)))
        return [to_row(table, document) for document in documents]

    def _scan_values(self, start: str, skip: str, stop: str, limit: int) -> Iterable[Row]:
        collection = self._database[KEY_VALUES.name]
        where = {"_id": {"$gte": start, "$ne": skip, "$lt": stop}}

        def read_page() -> list[Row]:
            with collection.find(where, sort=[("_id", 1)], limit=limit) as cursor:
                return take_page(to_row(KEY_VALUES, document) for document in cursor)

        return self._database.read(read_page)

    def _find(self, table: Table, column: str, value: str) -> Row | None:
        where = {_field_name(table, column): value}
        document = self._database.read(lambda: self._database[table.name].find_one(where))
        return to_row(table, document) if document else None

    def _find_all(self, table: Table, column: str, values: Collection[str]) -> Iterable[Row]:
        where = {_field_name(table, column): {"$in": list(values)}}
        documents = self._database.read(lambda: list(self._database[table.name].find(where)))
        return [to_row(table, document) for document in documents]

    def _transact[T](self, work: Callable[[ClientSession], T]) -> T:
        return self._database.transact(work)

    def _get_rows(self, tx: ClientSession, table: Table, keys: Collection[Key]) -> dict[Key, Row]:
        by_id = {_document_id(key): key for key in keys}
        documents = self._database[table.name].find({"_id": {"$in": list(by_id)}}, session=tx)
        return {by_id[document["_id"]]: to_row(table, document) for document in documents}

    def _put_rows(
        self, tx: ClientSession, table: Table, rows: Sequence[Row], *, replace: bool = True
    ) -> None:
        changes = []
        for row in rows:
            fields = {
                f: value for f, value in zip(_field_names(table), row, strict=True) if f != "_id"
            }
            change = {"$set" if replace else "$setOnInsert": fields}
            changes.append(
                UpdateOne({"_id": _document_id(row[: len(table.key)])}, change, upsert=True)
            )
        bulk_write(self._database[table.name], changes, tx)

    def _delete_rows(self, tx: ClientSession, table: Table, first_keys: Collection[str]) -> None:
        where = {_field_names(table)[0]: {"$in": list(first_keys)}}
        self._database[table.name].delete_many(where, session=tx)


def to_row(table: Table, document: Document) -> Row:
    """Return a document's values in the order of the table's columns. A field that an older
    document lacks is None.
    """
    return tuple(map(document.get, _field_names(table)))


def _field_name(table: Table, column: str) -> str:
    return "_id" if table.key == (column,) else column


@functools.cache
def _field_names(table: Table) -> tuple[str, ...]:
    return tuple(_field_name(table, column) for column in table.columns)


def _document_id(key: Key) -> str:
    return key[0] if len(key) == 1 else msgspec.json.encode(key).decode()
