"""Store small records, such as users, tokens and executors, in SQLite. ``stores.records`` has the
logic that it shares with MongoDB.
"""

from __future__ import annotations

import functools
import sqlite3
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import closing

from accord.core.model.ids import ExecutorName
from accord.stores.records import Key, RecordStore, Row, Table, take_page
from accord.stores.sqlite.database import ReaderPool
from accord.stores.sqlite.writer import GroupCommitWriter

SCAN_KEY_VALUES_SQL = (
    "SELECT name, value FROM key_values "
    "WHERE name >= ? AND name != ? AND name < ? ORDER BY name LIMIT ?"
)


@functools.cache
def select_sql(table: Table, *where: str) -> str:
    """Return the query for the rows with given values in these columns, or for all rows in order."""
    select = f"SELECT {', '.join(table.columns)} FROM {table.name}"
    if where:
        return f"{select} WHERE {' AND '.join(f'{column} = ?' for column in where)}"
    return f"{select} ORDER BY {', '.join(table.order + table.key)}"


class SqliteRecordStore(RecordStore[sqlite3.Connection]):
    """Stores small records, such as users and executors, in one SQL table per ``Table``."""

    def __init__(self, writer: GroupCommitWriter, readers: ReaderPool) -> None:
        RecordStore.__init__(self, carry_unknown=False)
        self._writer = writer
        self._readers = readers

    def touch(self, last_reports: Mapping[ExecutorName, float]) -> None:
        if last_reports:
            sql = "UPDATE executors SET last_report = ? WHERE name = ? AND last_report < ?"
            values = [(time, name, time) for name, time in last_reports.items()]
            self._writer.execute(lambda db: db.executemany(sql, values))

    def _add_credit(self, tx: sqlite3.Connection, rows: Sequence[Row]) -> None:
        tx.executemany(
            "INSERT INTO credit (kind, name, amount) VALUES (?, ?, ?) "
            "ON CONFLICT DO UPDATE SET amount = amount + excluded.amount",
            rows,
        )

    def _scan(self, table: Table) -> Iterable[Row]:
        return self._readers.fetch_all(select_sql(table))

    def _scan_values(self, start: str, skip: str, stop: str, limit: int) -> Iterable[Row]:
        with self._readers.snapshot() as db, closing(db.cursor()) as cursor:
            return take_page(cursor.execute(SCAN_KEY_VALUES_SQL, (start, skip, stop, limit)))

    def _find(self, table: Table, column: str, value: str) -> Row | None:
        return next(iter(self._readers.fetch_all(select_sql(table, column), value)), None)

    def _find_all(self, table: Table, column: str, values: Collection[str]) -> Iterable[Row]:
        query = select_sql(table, column)
        with self._readers.snapshot() as db:
            return [row for value in values for row in db.execute(query, (value,))]

    def _transact[T](self, work: Callable[[sqlite3.Connection], T]) -> T:
        return self._writer.execute(work)

    def _get_rows(
        self, tx: sqlite3.Connection, table: Table, keys: Collection[Key]
    ) -> dict[Key, Row]:
        query = select_sql(table, *table.key)
        return {key: row for key in keys for row in tx.execute(query, key)}

    def _put_rows(
        self, tx: sqlite3.Connection, table: Table, rows: Sequence[Row], *, replace: bool = True
    ) -> None:
        columns = table.columns
        tx.executemany(
            f"INSERT OR {'REPLACE' if replace else 'IGNORE'} INTO {table.name} "
            f"({', '.join(columns)}) VALUES ({', '.join('?' * len(columns))})",
            rows,
        )

    def _delete_rows(
        self, tx: sqlite3.Connection, table: Table, first_keys: Collection[str]
    ) -> None:
        query = f"DELETE FROM {table.name} WHERE {table.key[0]} = ?"
        tx.executemany(query, [(key,) for key in first_keys])
