"""Encode tasks as rows, and insert, update and delete them."""

from __future__ import annotations

import functools
import itertools
import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from accord.core.lifecycle.status import TaskIndex, index_of, search_text_of
from accord.core.lifecycle.status_keys import status_key_of
from accord.core.model.errors import Conflict
from accord.core.model.ids import TaskId, UserName
from accord.core.model.serialization import Decoder, encode
from accord.core.model.spec import Spec
from accord.core.model.task import NEVER, Task, referenced_blobs
from accord.stores.common import CounterDeltas
from accord.stores.sqlite.database import TASK_DOCUMENT, json_array, json_or_null

_read_task = Decoder(Task)

_COLUMNS = (
    "id",
    "version",
    "status",
    "queue",
    "priority",
    "transition_time",
    "assimilate",
    "wall_time",
    "held_by",
    "blobs",
    "dead_letter_group",
    "points",
    "purge_key",
    "charge_offset",
    "summary",
    "document",
    "user",
    "key",
    "name",
    "add_time",
    "labels",
    "problem",
    "problem_version",
    "retry_of",
    "batch",
)
"""The columns of the task table, in row order. Those from ``user`` on never change, except
``batch``, which a task may leave.
"""
_MUTABLE_COLUMNS = _COLUMNS[: _COLUMNS.index("user")]
_STATUS_COLUMN, _BATCH_COLUMN, _USER_COLUMN = map(_COLUMNS.index, ("status", "batch", "user"))
_DOCUMENT_COLUMN = _COLUMNS.index("document")
_LARGE_SPEC_BYTES = 4096
"""A spec with more inline content than this is stored apart from its task. Changing this needs a
migration.
"""
_SPEC_KEY = encode("spec")
_INSERT_SPEC_SQL = "INSERT INTO specs SELECT seq, user, ? FROM tasks WHERE id = ?"
_DELETE_SPEC_SQL = (
    "DELETE FROM specs WHERE seq = (SELECT seq FROM tasks WHERE id = ?) "
    "RETURNING user, length(spec)"
)
_READ_ROWS_SQL = (
    f"SELECT {', '.join(_COLUMNS)}, (SELECT spec FROM specs WHERE seq = tasks.seq) FROM tasks "
    "WHERE id IN (SELECT value FROM json_each(?))"
)
_MAX_ROWS_PER_STATEMENT = 64
"""The most rows in one SQL statement. Statements have 1, 2, 4 … rows, so only a few need to be
prepared and cached.
"""

TaskRow = tuple[Any, ...]
"""Column values in the order of ``_COLUMNS``, followed by the spec if it is stored apart, else None."""


def _inline_bytes(spec: Spec) -> int:
    return sum([content.size for content in spec.contents if content.inline])


def encode_document(task: Task) -> tuple[bytes, Spec | None]:
    """Return a task's encoded document, and its spec if that is large enough to be stored
    separately (otherwise None).

    Without its spec, the document is a MessagePack map that ends with the key ``spec`` but lacks
    its value. Appending the encoded spec completes it.
    """
    if _inline_bytes(task.spec) <= _LARGE_SPEC_BYTES:
        return encode(task), None
    document = encode(msgspec.structs.replace(task, spec=None))
    # The first match is the spec field: only the ID and the user precede it, and they cannot contain
    # this pattern, which is not valid UTF-8.
    return document.replace(_SPEC_KEY + encode(None), b"", 1) + _SPEC_KEY, task.spec


def encode_row(task: Task, index: TaskIndex, queue_id: int | None) -> TaskRow:
    """Return a task's row. Runs in the caller's thread, to keep this work off the writer."""
    document, large_spec = encode_document(task)
    return (
        task.id,
        task.version,
        status_key_of(index.summary),
        queue_id,
        index.priority,
        index.transition_time if index.transition_time < NEVER else None,
        index.assimilate,
        index.summary.wall_time if index.batch is not None and index.status.done else None,
        json_or_null(index.held_by),
        json_or_null(sorted(referenced_blobs(task))),
        index.summary.dead_letter_group,
        index.points,
        index.purge_key,
        index.charge_offset,
        encode(index.summary),
        document,
        task.user,
        task.key,
        search_text_of(index.summary),
        task.add_time,
        json_or_null(task.labels),
        index.summary.submitted_to,
        index.summary.problem_version,
        task.retry_of if index.summary.problem else None,
        index.batch,
        large_spec,
    )


# Each step of a statement releases the GIL and must wait to get it back. So the rows of a commit go
# into few statements of many rows.


def insert_tasks(db: sqlite3.Connection, rows: Sequence[TaskRow], deltas: CounterDeltas) -> None:
    """Insert rows, and count them in ``deltas``. Raises Conflict if an ID or idempotency key exists."""
    for chunk in _power_of_two_chunks(rows):
        cursor = db.execute(_insert_sql(len(chunk)), _flatten([row[:-1] for row in chunk]))
        if cursor.rowcount != len(chunk):
            raise Conflict
    _insert_specs(db, rows)
    for row in rows:
        _count_row(deltas, row, None)


def _insert_specs(db: sqlite3.Connection, rows: Sequence[TaskRow]) -> None:
    if specs := [(encode(row[-1]), row[0]) for row in rows if row[-1]]:
        db.executemany(_INSERT_SPEC_SQL, specs)


def _count_row(deltas: CounterDeltas, row: TaskRow, previous_status: str | None) -> None:
    """Add a stored row to the counters. ``previous_status`` is None for a new task."""
    status = row[_STATUS_COLUMN]
    batch = row[_BATCH_COLUMN]
    deltas.increment(row[_USER_COLUMN], status, batch)
    deltas.count_completion(status, batch, previous_status)


def update_tasks(db: sqlite3.Connection, rows: Sequence[TaskRow], deltas: CounterDeltas) -> None:
    """Update rows, and count the changes in ``deltas``.

    Raises Conflict unless each version is the stored one plus one.
    """
    stored = _read_states(db, [row[0] for row in rows]) if rows else {}
    for row in rows:
        version, status, batch = stored.get(row[0], (None, "", None))
        if version is None or row[1] != version + 1:
            raise Conflict
        if status != row[_STATUS_COLUMN] or batch != row[_BATCH_COLUMN]:
            deltas.decrement(row[_USER_COLUMN], status, batch)
            _count_row(deltas, row, status)
        if batch != row[_BATCH_COLUMN]:
            db.execute("UPDATE tasks SET batch = ? WHERE id = ?", (row[_BATCH_COLUMN], row[0]))
    for chunk in _power_of_two_chunks([row[: len(_MUTABLE_COLUMNS)] for row in rows]):
        db.execute(_update_sql(len(chunk)), _flatten(chunk))


def rewrite_tasks(
    db: sqlite3.Connection,
    rows: Sequence[TaskRow],
    expected: Mapping[TaskId, bytes | None],
    deltas: CounterDeltas,
) -> None:
    """Store the rows of the tasks whose whole documents are as ``expected``, and count them in ``deltas``."""
    stored = {row[0]: row for row in db.execute(_READ_ROWS_SQL, (json_array([*expected]),))}
    added = [row for row in rows if row[0] not in stored and expected[row[0]] is None]
    insert_tasks(db, added, deltas)

    for *columns, spec in rows:
        task_id = columns[0]
        old = stored.get(task_id)
        new = (*columns, spec and encode(spec))
        if not old or old == new or old[_DOCUMENT_COLUMN] + (old[-1] or b"") != expected[task_id]:
            continue

        deltas.decrement(old[_USER_COLUMN], old[_STATUS_COLUMN], old[_BATCH_COLUMN])
        _count_row(deltas, new, old[_STATUS_COLUMN])
        # Naming a column updates its indexes and fires its triggers, even if its value is the same.
        changed = {
            c: value for c, value, was in zip(_COLUMNS, new, old, strict=False) if value != was
        }
        changed["document"] = new[_DOCUMENT_COLUMN]  # its trigger also counts charge_offset
        assignments = ", ".join(f"{column} = ?" for column in changed)
        db.execute(f"UPDATE tasks SET {assignments} WHERE id = ?", (*changed.values(), task_id))
        if old[-1] != new[-1]:
            _replace_spec(db, task_id, new[-1])


def _replace_spec(db: sqlite3.Connection, task_id: TaskId, spec: bytes | None) -> None:
    for user, size in db.execute(_DELETE_SPEC_SQL, (task_id,)).fetchall():
        db.execute("UPDATE stored_bytes SET bytes = bytes - ? WHERE user = ?", (size, user))
    if spec:
        db.execute(_INSERT_SPEC_SQL, (spec, task_id))


def _read_states(db: sqlite3.Connection, ids: Sequence[Any]) -> dict[Any, list[Any]]:
    """Return the stored [version, status, batch] of each task, by ID."""
    query = (
        "SELECT json_group_object(t.id, json_array(t.version, t.status, t.batch)) "
        "FROM json_each(?) AS wanted "
        "CROSS JOIN tasks AS t INDEXED BY tasks_id ON t.id = wanted.value"
    )
    states: dict[Any, list[Any]] = msgspec.json.decode(
        db.execute(query, (json_array(ids),)).fetchone()[0]
    )
    return states


def _power_of_two_chunks(rows: Sequence[TaskRow]) -> Iterator[Sequence[TaskRow]]:
    start = 0
    while remaining := len(rows) - start:
        size = min(_MAX_ROWS_PER_STATEMENT, 1 << (remaining.bit_length() - 1))
        yield rows[start : start + size]
        start += size


def _flatten(rows: Sequence[TaskRow]) -> list[Any]:
    return [*itertools.chain.from_iterable(rows)]


def _placeholders(rows: int, columns: int) -> str:
    row = f"({', '.join('?' * columns)})"
    return ", ".join([row] * rows)


@functools.cache
def _insert_sql(row_count: int) -> str:
    return (
        f"INSERT INTO tasks ({', '.join(_COLUMNS)}) VALUES {_placeholders(row_count, len(_COLUMNS))} "
        "ON CONFLICT DO NOTHING"
    )


@functools.cache
def _update_sql(row_count: int) -> str:
    names = list(enumerate(_MUTABLE_COLUMNS, start=1))[1:]
    return (
        f"UPDATE tasks SET {', '.join(f'{name} = new.column{n}' for n, name in names)} "
        f"FROM (VALUES {_placeholders(row_count, len(_MUTABLE_COLUMNS))}) AS new WHERE tasks.id = new.column1"
    )


def delete_task(db: sqlite3.Connection, task_id: TaskId, deltas: CounterDeltas) -> None:
    """Delete a task with its progress and output, if it exists."""
    of_stored_task = "task = (SELECT id FROM tasks WHERE id = ?)"
    db.execute(f"DELETE FROM progress WHERE {of_stored_task}", (task_id,))
    db.execute(f"DELETE FROM output WHERE {of_stored_task}", (task_id,))
    deleted = db.execute("DELETE FROM tasks WHERE id = ? RETURNING user, status, batch", (task_id,))
    for row in deleted.fetchall():
        deltas.decrement(*row)


def decode_task(document: bytes) -> Task:
    return _read_task(document)


@functools.cache
def tasks_by_key_sql(key_count: int) -> str:
    # The keys are bound one by one, because SQLite's JSON functions end a string at a NUL character.
    return (
        f"SELECT {TASK_DOCUMENT} FROM (VALUES {_placeholders(key_count, 2)}) AS wanted "
        "CROSS JOIN tasks AS t INDEXED BY tasks_key "
        "ON t.user = wanted.column1 AND t.key = wanted.column2 AND t.key IS NOT NULL"
    )


def read_tasks_by_key(db: sqlite3.Connection, keys: Collection[tuple[UserName, str]]) -> list[Task]:
    tasks = []
    for chunk in _power_of_two_chunks([*set(keys)]):
        tasks += read_tasks(db.execute(tasks_by_key_sql(len(chunk)), _flatten(chunk)))
    return tasks


def prepare_rows(tasks: Sequence[Task], get_queue_id: Callable[[str], int]) -> list[TaskRow]:
    prepared = []
    for task in tasks:
        index = index_of(task)
        queue_id = None if index.ready is None else get_queue_id(index.ready)
        prepared.append(encode_row(task, index, queue_id))
    return prepared


def read_tasks(rows: Iterable[tuple[bytes]]) -> list[Task]:
    """Decode the rows of a query for documents."""
    return [_read_task(document) for (document,) in rows]
