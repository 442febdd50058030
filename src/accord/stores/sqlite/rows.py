"""Encode tasks as rows, and insert, update and delete them."""

from __future__ import annotations

import functools
import itertools
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from accord.core.lifecycle.status import TaskIndex, index_of
from accord.core.model.ids import BatchId, TaskId
from accord.core.model.serialization import Decoder, encode
from accord.core.model.spec import Spec
from accord.core.model.task import NEVER, Task, referenced_blobs
from accord.stores.common import CounterDeltas
from accord.stores.sqlite.batches import write_counters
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
_STATUS_COLUMN, _BATCH_COLUMN, _USER_COLUMN, _QUEUE_COLUMN = (
    _COLUMNS.index(n) for n in ("status", "batch", "user", "queue")
)
_DOCUMENT_COLUMN = _COLUMNS.index("document")
_LARGE_SPEC_BYTES = 4096
"""A spec with more inline content than this is stored apart from its task. Changing this needs a
migration.
"""
_SPEC_KEY = encode("spec")
_INSERT_SPEC_SQL = "INSERT INTO specs SELECT seq, user, ? FROM tasks WHERE id = ?"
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
        index.status.value,
        queue_id,
        index.priority,
        index.transition_time if index.transition_time < NEVER else None,
        index.assimilate,
        index.summary.wall_time if index.batch is not None and index.status.done else None,
        json_or_null(index.held_by),
        json_or_null(sorted(referenced_blobs(task))),
        index.summary.dead_letter_group,
        index.points,
        encode(index.summary),
        document,
        task.user,
        task.key,
        task.name.casefold(),
        task.add_time,
        json_or_null(task.labels),
        index.summary.submitted_to,
        index.summary.problem_version,
        task.retry_of if index.summary.problem else None,
        index.batch,
        large_spec,
    )


# Each step of a statement releases the GIL and must wait to get it back. So the rows of all
# callers go into few statements of many rows.


class CommitResult(msgspec.Struct, frozen=True):
    """The result for the rows of one call, and the batches of tasks that the scheduler must process
    after the commit, for example because their last task has ended.
    """

    outcomes: list[Any]
    due_batches: list[BatchId]
    changed_queues: set[int | None]
    """IDs of the queues that gained or lost tasks in the commit."""


def insert_tasks(
    db: sqlite3.Connection, calls: Sequence[tuple[Sequence[TaskRow], float]]
) -> list[CommitResult]:
    """Insert the rows of several calls.

    Each row's outcome is None if it was inserted, else the existing document with its ID or idempotency
    key.
    """
    deltas = CounterDeltas()
    queues: set[int | None] = set()
    results = _insert_all(db, [rows for rows, _ in calls])
    for (rows, _), conflicts in zip(calls, results, strict=True):
        for row, existing in zip(rows, conflicts, strict=True):
            if existing is None:
                _count_row(deltas, row, None)
                queues.add(row[_QUEUE_COLUMN])
    due = write_counters(db, deltas, max(now for _, now in calls))
    return [CommitResult(conflicts, due, queues) for conflicts in results]


def _insert_all(
    db: sqlite3.Connection, calls: Sequence[Sequence[TaskRow]]
) -> list[list[bytes | None]]:
    all_rows = [row for rows in calls for row in rows]
    inserted = [seq for chunk in _power_of_two_chunks(all_rows) for seq in _insert_rows(db, chunk)]
    if len(inserted) == len(all_rows):
        _insert_specs(db, all_rows)
        return [[None] * len(rows) for rows in calls]
    # Some row conflicted. That is rare, so undo the inserts and redo them row by row.
    db.execute(
        "DELETE FROM tasks WHERE seq IN (SELECT value FROM json_each(?))", [json_or_null(inserted)]
    )
    return [[_insert_unless_conflict(db, row) for row in rows] for rows in calls]


def _insert_unless_conflict(db: sqlite3.Connection, row: TaskRow) -> bytes | None:
    if not _insert_rows(db, [row]):
        return _conflicting_document(db, row)
    _insert_specs(db, [row])
    return None


def _insert_specs(db: sqlite3.Connection, rows: Sequence[TaskRow]) -> None:
    if specs := [(encode(row[-1]), row[0]) for row in rows if row[-1]]:
        db.executemany(_INSERT_SPEC_SQL, specs)


def _count_row(deltas: CounterDeltas, row: TaskRow, previous_status: str | None) -> None:
    """Add a stored row to the counters. ``previous_status`` is None for a new task."""
    status = row[_STATUS_COLUMN]
    batch = row[_BATCH_COLUMN]
    deltas.increment(row[_USER_COLUMN], status, batch)
    deltas.count_completion(status, batch, previous_status)


def _insert_rows(db: sqlite3.Connection, rows: Sequence[TaskRow]) -> range:
    """Insert the rows that do not conflict and return their sequence numbers, which are consecutive."""
    cursor = db.execute(_insert_sql(len(rows)), _flatten([row[:-1] for row in rows]))
    last = cursor.lastrowid or 0
    return range(last - cursor.rowcount + 1, last + 1)


def _conflicting_document(db: sqlite3.Connection, row: TaskRow) -> bytes:
    values = dict(zip(_COLUMNS, row[:-1], strict=True))
    select = f"SELECT {TASK_DOCUMENT} FROM tasks AS t"
    existing = db.execute(f"{select} WHERE id = :id", values).fetchone()
    if existing is None:
        by_key = f"{select} WHERE user = :user AND key = :key"
        existing = db.execute(f"{by_key} AND key IS NOT NULL", values).fetchone()
    return bytes(existing[0])


def update_tasks(
    db: sqlite3.Connection, calls: Sequence[tuple[Sequence[TaskRow], float]]
) -> list[CommitResult]:
    """Update each row whose version is the stored version plus one. Each outcome says whether it was."""
    stored = _read_states(db, [row[0] for rows, _ in calls for row in rows])
    deltas = CounterDeltas()
    winners: dict[Any, TaskRow] = {}  # if a task is updated twice, the last row is stored
    new_batches: dict[Any, Any] = {}
    old_queues = {task_id: state[3] for task_id, state in stored.items()}
    outcomes = [
        [_stage_update(row, stored, winners, new_batches, deltas) for row in rows]
        for rows, _ in calls
    ]
    queues = {old_queues[i] for i in winners} | {row[_QUEUE_COLUMN] for row in winners.values()}
    for chunk in _power_of_two_chunks([*winners.values()]):
        db.execute(_update_sql(len(chunk)), _flatten(chunk))
    for task_id, batch in new_batches.items():
        db.execute("UPDATE tasks SET batch = ? WHERE id = ?", (batch, task_id))
    due = write_counters(db, deltas, max(now for _, now in calls))
    return [CommitResult(call_outcomes, due, queues) for call_outcomes in outcomes]


def _read_states(db: sqlite3.Connection, ids: Sequence[Any]) -> dict[Any, list[Any]]:
    """Return the stored [version, status, batch, queue] of each task, by ID."""
    query = (
        "SELECT json_group_object(t.id, json_array(t.version, t.status, t.batch, t.queue)) "
        "FROM json_each(?) AS wanted "
        "CROSS JOIN tasks AS t INDEXED BY tasks_id ON t.id = wanted.value"
    )
    states: dict[Any, list[Any]] = msgspec.json.decode(
        db.execute(query, (json_array(ids),)).fetchone()[0]
    )
    return states


def _stage_update(
    row: TaskRow,
    stored: dict[Any, list[Any]],
    winners: dict[Any, TaskRow],
    new_batches: dict[Any, Any],
    deltas: CounterDeltas,
) -> bool:
    """If the row's version follows the stored one, record it in the other arguments and return True."""
    state = stored.get(row[0])
    if state is None or row[1] != state[0] + 1:
        return False
    _, status, batch, _ = state
    if status != row[_STATUS_COLUMN] or batch != row[_BATCH_COLUMN]:
        deltas.decrement(row[_USER_COLUMN], status, batch)
        _count_row(deltas, row, status)
    if batch != row[_BATCH_COLUMN]:
        new_batches[row[0]] = row[_BATCH_COLUMN]
    stored[row[0]] = [row[1], row[_STATUS_COLUMN], row[_BATCH_COLUMN], row[_QUEUE_COLUMN]]
    winners[row[0]] = row[: len(_MUTABLE_COLUMNS)]
    return True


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


def delete_tasks(db: sqlite3.Connection, ids: Sequence[TaskId], now: float) -> CommitResult:
    deltas = CounterDeltas()
    queues: set[int | None] = set()
    deleted = [task_id for task_id in ids if _delete_task(db, task_id, deltas, queues)]
    return CommitResult(deleted, write_counters(db, deltas, now), queues)


def _delete_task(
    db: sqlite3.Connection, task_id: TaskId, deltas: CounterDeltas, queues: set[int | None]
) -> bool:
    of_stored_task = "task = (SELECT id FROM tasks WHERE id = ?)"
    db.execute(f"DELETE FROM progress WHERE {of_stored_task}", (task_id,))
    db.execute(f"DELETE FROM output WHERE {of_stored_task}", (task_id,))
    deleted = db.execute(
        "DELETE FROM tasks WHERE id = ? RETURNING user, status, batch, queue", (task_id,)
    ).fetchall()
    for *row, queue in deleted:
        deltas.decrement(*row)
        queues.add(queue)
    return bool(deleted)


def decode_task(document: bytes) -> Task:
    return _read_task(document)


def prepare_rows(
    tasks: Sequence[Task], get_queue_id: Callable[[str], int]
) -> list[tuple[Task, TaskIndex, TaskRow]]:
    prepared = []
    for task in tasks:
        index = index_of(task)
        queue_id = None if index.ready is None else get_queue_id(index.ready)
        prepared.append((task, index, encode_row(task, index, queue_id)))
    return prepared


def read_tasks(rows: Iterable[tuple[bytes]]) -> list[Task]:
    """Decode the rows of a query for documents."""
    return [_read_task(document) for (document,) in rows]
