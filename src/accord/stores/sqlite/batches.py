"""SQL for batches and their counters. A commit writes each batch's counters once."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence

from accord.core.lifecycle.batch import (
    Batch,
    BatchCounters,
    BatchQuery,
    batch_blobs,
    batch_expires_at,
    due_thresholds,
)
from accord.core.lifecycle.status import Status
from accord.core.lifecycle.status_keys import select_status_keys
from accord.core.model.errors import Conflict
from accord.core.model.ids import BatchId, TaskId
from accord.core.model.serialization import Decoder, encode
from accord.stores.common import CounterDeltas, idle_since, subtract_counts
from accord.stores.sqlite.database import TASK_DOCUMENT, json_or_null

_read_counters = Decoder(BatchCounters)
_read_batch = Decoder(Batch)

BatchWithCounters = tuple[Batch, BatchCounters]

_SELECT_SQL = "SELECT b.document, c.document"
GET_BATCHES_SQL = (
    f"{_SELECT_SQL} FROM json_each(?) AS wanted "
    "CROSS JOIN batches AS b INDEXED BY batches_id ON b.id = wanted.value "
    "CROSS JOIN counters AS c ON c.batch = b.id ORDER BY wanted.key"
)
DUE_BATCHES_SQL = (
    f"{_SELECT_SQL} FROM counters AS c INDEXED BY counters_due "
    "CROSS JOIN batches AS b INDEXED BY batches_id ON b.id = c.batch "
    "WHERE (c.open <= c.open_threshold OR c.pending <= c.pending_threshold) AND c.batch > ? "
    "ORDER BY c.batch LIMIT ?"
)
STALE_BATCHES_SQL = (
    "SELECT document FROM batches INDEXED BY batches_idle "
    "WHERE idle_since IS NOT NULL AND idle_since < ? ORDER BY idle_since, id LIMIT ?"
)
EXPIRED_BATCHES_SQL = (
    "SELECT document FROM batches INDEXED BY batches_expiry "
    "WHERE expires_at IS NOT NULL AND expires_at <= ? ORDER BY expires_at, id LIMIT ?"
)
BATCH_BY_KEY_SQL = "SELECT document FROM batches WHERE user = ? AND key = ? AND key IS NOT NULL"
COUNTERS_SQL = "SELECT document FROM counters WHERE batch = ?"

RECOUNT_SQL = (
    "SELECT status, count(*) FROM tasks INDEXED BY tasks_batch_status "
    "WHERE batch = ? AND batch IS NOT NULL GROUP BY status"
)
HAS_TASKS_SQL = (
    "SELECT EXISTS (SELECT 1 FROM tasks INDEXED BY tasks_batch "
    "WHERE batch = ? AND batch IS NOT NULL)"
)
BATCH_TASKS_SQL = (
    f"SELECT {TASK_DOCUMENT} FROM tasks AS t INDEXED BY tasks_batch "
    "WHERE batch = ? AND batch IS NOT NULL AND id > ? ORDER BY id LIMIT ?"
)
BATCH_TASKS_BY_STATUS_SQL = (
    f"SELECT id, {TASK_DOCUMENT} FROM tasks AS t INDEXED BY tasks_batch_status "
    "WHERE batch = ? AND batch IS NOT NULL AND status = ? AND id > ? ORDER BY id LIMIT ?"
)


def write_counters(
    db: sqlite3.Connection, counter_deltas: CounterDeltas, now: float
) -> list[BatchId]:
    """Apply the accumulated deltas and return the batches that are now due: they need their next step."""
    changed = [(user, status, n) for (user, status), n in counter_deltas.users.items() if n]
    db.executemany(
        "INSERT INTO user_counts VALUES (?, ?, ?) "
        "ON CONFLICT DO UPDATE SET number = number + excluded.number",
        changed,
    )
    return [
        batch
        for batch, deltas in counter_deltas.group_by_batch().items()
        if _apply_deltas(db, batch, deltas, counter_deltas.ended[batch], now)
    ]


def _apply_deltas(
    db: sqlite3.Connection, batch: str, deltas: dict[str, int], ended: int, now: float
) -> bool:
    """Update one batch's counters and return whether it is now due."""
    counters = read_counters(db, batch)
    return counters is not None and _store_counters(
        db, batch, counters.with_deltas(deltas, ended, now)
    )


def read_counters(db: sqlite3.Connection, batch: str) -> BatchCounters | None:
    """Return a batch's counters, or None if the batch does not exist."""
    row = db.execute(COUNTERS_SQL, (batch,)).fetchone()
    return None if row is None else _read_counters(row[0])


def _store_counters(db: sqlite3.Connection, batch: str, counters: BatchCounters) -> bool:
    """Store the counters and return whether the batch is now due."""
    rows = db.execute(
        "UPDATE counters SET open = ?, pending = ?, document = ? WHERE batch = ? "
        "RETURNING open <= open_threshold OR pending <= pending_threshold",
        (counters.open, counters.pending, encode(counters), batch),
    ).fetchall()
    return bool(rows and rows[0][0])


def _count_tasks_by_status(db: sqlite3.Connection, batch: str) -> dict[str, int]:
    return dict(db.execute(RECOUNT_SQL, (batch,)))


def insert_batch(db: sqlite3.Connection, batch: Batch) -> None:
    """Insert a batch. Raises Conflict if its ID or idempotency key exists."""
    cursor = db.execute(
        "INSERT INTO batches (id, user, key, name, labels, created, "
        "version, live, idle_since, expires_at, blobs, document) "
        "VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO NOTHING",
        (
            batch.id,
            batch.user,
            batch.key,
            batch.name.casefold(),
            json_or_null(batch.labels),
            batch.created,
            *_mutable_columns(batch),
        ),
    )
    if not cursor.rowcount:
        raise Conflict
    _insert_counters(db, batch)


def _insert_counters(db: sqlite3.Connection, batch: Batch) -> None:
    counters = BatchCounters(counts=_count_tasks_by_status(db, batch.id))
    thresholds = due_thresholds(batch)
    db.execute(
        "INSERT INTO counters (batch, open, pending, open_threshold, pending_threshold, document) "
        "VALUES (?, ?, ?, ?, ?, ?)",
        (
            batch.id,
            counters.open,
            counters.pending,
            thresholds.open,
            thresholds.pending,
            encode(counters),
        ),
    )


def _mutable_columns(batch: Batch) -> tuple[object, ...]:
    return (
        batch.version,
        batch.done is None,
        idle_since(batch),
        batch_expires_at(batch),
        json_or_null(sorted(batch_blobs(batch))),
        encode(batch),
    )


def update_batch(db: sqlite3.Connection, batch: Batch) -> None:
    """Update a batch. Raises Conflict unless its version is the stored one plus one."""
    cursor = db.execute(
        "UPDATE batches SET version = ?, live = ?, idle_since = ?, expires_at = ?, blobs = ?, "
        "document = ? WHERE id = ? AND version = ?",
        (*_mutable_columns(batch), batch.id, batch.version - 1),
    )
    if not cursor.rowcount:
        raise Conflict
    thresholds = due_thresholds(batch)
    db.execute(
        "UPDATE counters SET open_threshold = ?, pending_threshold = ? WHERE batch = ?",
        (thresholds.open, thresholds.pending, batch.id),
    )


def query_batches(db: sqlite3.Connection, query: str, *values: object) -> list[BatchWithCounters]:
    cursor = db.execute(query, values)
    return [(_read_batch(document), _read_counters(counters)) for document, counters in cursor]


def search_sql(query: BatchQuery) -> tuple[str, list[object]]:
    """Return the SQL and parameters for a page of batches, newest first."""
    index, where, values = _choose_index(query)
    for enabled, condition, parameters in _filters(query):
        if enabled:
            where.append(condition)
            values += parameters
    return (
        f"{_SELECT_SQL} FROM batches AS b INDEXED BY {index} "
        "CROSS JOIN counters AS c ON c.batch = b.id "
        f"WHERE {' AND '.join(where) or '1'} ORDER BY b.id DESC LIMIT ?",
        [*values, query.limit],
    )


def _choose_index(query: BatchQuery) -> tuple[str, list[str], list[object]]:
    """Return the index to scan, with its conditions and parameters. Both filtered indexes are small."""
    if query.user is not None:
        return "batches_user", ["b.user = ?"], [query.user]
    return ("batches_live", ["b.live"], []) if query.live else ("batches_id", [], [])


def _filters(query: BatchQuery) -> Iterator[tuple[bool, str, list[object]]]:
    """Yield (enabled, SQL condition, parameters) for each filter."""
    yield query.cursor is not None, "b.id < ?", [query.cursor]
    yield query.live is not None, "b.live = ?", [query.live]
    yield query.since is not None, "b.created >= ?", [query.since]
    yield query.until is not None, "b.created < ?", [query.until]
    text = query.search.upper()
    yield (
        bool(text),
        "(instr(b.name, ?) > 0 OR substr(b.id, 1, length(?)) = ?)",
        [query.search.casefold(), text, text],
    )
    for key, value in query.labels.items():
        yield True, "(SELECT value FROM json_each(b.labels) WHERE key = ?) = ?", [key, value]


def read_task_documents(
    db: sqlite3.Connection,
    batch: BatchId,
    statuses: Sequence[Status],
    after: TaskId | None,
    limit: int,
) -> list[bytes]:
    if not statuses:
        return [
            document for (document,) in db.execute(BATCH_TASKS_SQL, (batch, after or "", limit))
        ]
    rows: list[tuple[str, bytes]] = []
    for key in select_status_keys(statuses):
        rows += db.execute(BATCH_TASKS_BY_STATUS_SQL, (batch, key, after or "", limit))
    return [document for _, document in sorted(rows)[:limit]]


def find_drift(db: sqlite3.Connection, batch: BatchId) -> dict[str, int]:
    """Return what the batch's counters lack. Call inside a snapshot."""
    counters = read_counters(db, batch)
    return subtract_counts(_count_tasks_by_status(db, batch), counters.counts) if counters else {}


def delete_batch(db: sqlite3.Connection, batch: BatchId) -> None:
    """Delete a batch unless it still has tasks."""
    if not db.execute(HAS_TASKS_SQL, (batch,)).fetchone()[0]:
        db.execute("DELETE FROM counters WHERE batch = ?", (batch,))
        db.execute("DELETE FROM batches WHERE id = ?", (batch,))
