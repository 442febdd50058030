"""A task as a row: what is written, and how it is read back."""

from __future__ import annotations

import functools
import itertools
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from accord.core.lifecycle.status import Index, index_of
from accord.core.model.ids import BatchId, TaskId
from accord.core.model.serialization import Reader, encode
from accord.core.model.task import NEVER, Task, blobs
from accord.stores.common import CounterChanges
from accord.stores.sqlite.batches import write
from accord.stores.sqlite.database import json_or_null, listed

_read_task = Reader(Task)

_COLUMNS = (
    "id",
    "version",
    "status",
    "class",
    "priority",
    "transition_time",
    "assimilate",
    "wall",
    "held",
    "blobs",
    "dead",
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
"""As in a row; those from user on are written once, save the batch, which a task may leave."""
_CHANGING = _COLUMNS[: _COLUMNS.index("user")]
_STATUS, _BATCH, _USER, _CLASS = (_COLUMNS.index(n) for n in ("status", "batch", "user", "class"))
_MOST = 64
"""Rows of one statement. Statements of 1, 2, 4 … rows are prepared once and then reused."""

Values = tuple[Any, ...]
"""A row by the order of _COLUMNS."""


def values_of(task: Task, index: Index, class_: int | None) -> Values:
    """Return the row of a task, worked out by the caller's thread so that the writer only writes."""
    return (
        task.id,
        task.version,
        index.status.value,
        class_,
        index.priority,
        index.transition_time if index.transition_time < NEVER else None,
        index.assimilate,
        index.summary.wall_time if index.batch is not None and index.status.done else None,
        json_or_null(index.held_by),
        json_or_null(sorted(blobs(task))),
        index.summary.dead,
        index.summary.score,
        encode(index.summary),
        encode(task),
        task.user,
        task.key,
        task.name.casefold(),
        task.add_time,
        json_or_null(task.labels),
        index.summary.problem,
        index.summary.problem_version,
        task.retry_of if index.summary.problem else None,
        index.batch,
    )


# Each step of a statement lets other threads in, and waits to be let in again. So the rows of all
# callers go into few statements of many rows.


class CommitResult(NamedTuple):
    """The result for the rows of one call, and the batches that are due after the whole commit."""

    rows: list[Any]
    due: list[BatchId]
    queues: set[int | None]
    """Numbers of the queues to which the commit added tasks, or from which it took some."""


def insert(
    db: sqlite3.Connection, calls: Sequence[tuple[Sequence[Values], float]]
) -> list[CommitResult]:
    """Insert the rows of several calls; for each row None, or the document that holds its id or key."""
    fold = CounterChanges()
    queues: set[int | None] = set()
    found = _insert_all(db, [rows for rows, _ in calls])
    for (rows, _), there in zip(calls, found, strict=True):
        for row, holder in zip(rows, there, strict=True):
            if holder is None:
                _entered(fold, row, None)
                queues.add(row[_CLASS])
    due = write(db, fold, max(now for _, now in calls))
    return [CommitResult(there, due, queues) for there in found]


def _insert_all(
    db: sqlite3.Connection, calls: Sequence[Sequence[Values]]
) -> list[list[bytes | None]]:
    all_rows = [row for rows in calls for row in rows]
    fresh = [seq for portion in _portions(all_rows) for seq in _insert(db, portion)]
    if len(fresh) == len(all_rows):
        return [[None] * len(rows) for rows in calls]
    # Something was there already. That is rare, so begin again and look at each row.
    db.execute(
        "DELETE FROM tasks WHERE seq IN (SELECT value FROM json_each(?))", [json_or_null(fresh)]
    )
    return [[None if _insert(db, [row]) else _holder(db, row) for row in rows] for rows in calls]


def _entered(fold: CounterChanges, row: Values, former: str | None) -> None:
    """A row is stored; ``former`` is the status that it had, None where it is new."""
    status, batch = row[_STATUS], row[_BATCH]
    fold.enter(row[_USER], status, batch)
    fold.end(status, batch, former)


def _insert(db: sqlite3.Connection, rows: Sequence[Values]) -> range:
    """Insert what is not there; the numbers of the new rows, which follow each other."""
    cursor = db.execute(_insertion(len(rows)), _flat(rows))
    last = cursor.lastrowid or 0
    return range(last - cursor.rowcount + 1, last + 1)


def _holder(db: sqlite3.Connection, row: Values) -> bytes:
    values = dict(zip(_COLUMNS, row, strict=True))
    found = db.execute("SELECT document FROM tasks WHERE id = :id", values).fetchone()
    if found is None:
        by_key = "SELECT document FROM tasks WHERE user = :user AND key = :key"
        found = db.execute(f"{by_key} AND key IS NOT NULL", values).fetchone()
    return bytes(found[0])


def update(
    db: sqlite3.Connection, calls: Sequence[tuple[Sequence[Values], float]]
) -> list[CommitResult]:
    """Update each row whose version is one more than what is stored. Return whether it was so."""
    stored = _stored(db, [row[0] for rows, _ in calls for row in rows])
    fold = CounterChanges()
    winners: dict[Any, Values] = {}  # of one that wins twice, the last is what is to be stored
    moved: dict[Any, Any] = {}
    before = {id_: there[3] for id_, there in stored.items()}
    won = [[_wins(row, stored, winners, moved, fold) for row in rows] for rows, _ in calls]
    queues = {before[i] for i in winners} | {row[_CLASS] for row in winners.values()}
    for portion in _portions([*winners.values()]):
        db.execute(_replacement(len(portion)), _flat(portion))
    for id_, batch in moved.items():
        db.execute("UPDATE tasks SET batch = ? WHERE id = ?", (batch, id_))
    due = write(db, fold, max(now for _, now in calls))
    return [CommitResult(one, due, queues) for one in won]


def _stored(db: sqlite3.Connection, ids: Sequence[Any]) -> dict[Any, list[Any]]:
    """Version, status, batch and queue of these tasks as they are stored."""
    query = (
        "SELECT json_group_object(t.id, json_array(t.version, t.status, t.batch, t.class)) "
        "FROM json_each(?) AS wanted "
        "CROSS JOIN tasks AS t INDEXED BY tasks_id ON t.id = wanted.value"
    )
    found: dict[Any, list[Any]] = msgspec.json.decode(
        db.execute(query, (listed(ids),)).fetchone()[0]
    )
    return found


def _wins(
    row: Values,
    stored: dict[Any, list[Any]],
    winners: dict[Any, Values],
    moved: dict[Any, Any],
    fold: CounterChanges,
) -> bool:
    there = stored.get(row[0])
    if there is None or row[1] != there[0] + 1:
        return False
    _, status, batch, _ = there
    if status != row[_STATUS] or batch != row[_BATCH]:
        fold.leave(row[_USER], status, batch)
        _entered(fold, row, status)
    if batch != row[_BATCH]:
        moved[row[0]] = row[_BATCH]
    stored[row[0]] = [row[1], row[_STATUS], row[_BATCH], row[_CLASS]]
    winners[row[0]] = row[: len(_CHANGING)]
    return True


def _portions(rows: Sequence[Values]) -> Iterator[Sequence[Values]]:
    """The rows in portions of whole powers of two."""
    at = 0
    while left := len(rows) - at:
        size = min(_MOST, 1 << (left.bit_length() - 1))
        yield rows[at : at + size]
        at += size


def _flat(rows: Sequence[Values]) -> list[Any]:
    return [*itertools.chain.from_iterable(rows)]


def _places(rows: int, columns: int) -> str:
    row = f"({', '.join('?' * columns)})"
    return ", ".join([row] * rows)


@functools.cache
def _insertion(rows: int) -> str:
    return (
        f"INSERT INTO tasks ({', '.join(_COLUMNS)}) VALUES {_places(rows, len(_COLUMNS))} "
        "ON CONFLICT DO NOTHING"
    )


@functools.cache
def _replacement(rows: int) -> str:
    names = list(enumerate(_CHANGING, start=1))[1:]
    return (
        f"UPDATE tasks SET {', '.join(f'{name} = new.column{n}' for n, name in names)} "
        f"FROM (VALUES {_places(rows, len(_CHANGING))}) AS new WHERE tasks.id = new.column1"
    )


def delete(db: sqlite3.Connection, ids: Sequence[TaskId], now: float) -> CommitResult:
    fold = CounterChanges()
    queues: set[int | None] = set()
    gone = [id_ for id_ in ids if _delete(db, id_, fold, queues)]
    return CommitResult(gone, write(db, fold, now), queues)


def _delete(
    db: sqlite3.Connection, id_: TaskId, fold: CounterChanges, queues: set[int | None]
) -> bool:
    db.execute("DELETE FROM running WHERE task = ?", (id_,))
    db.execute("DELETE FROM output WHERE task = ?", (id_,))
    found = db.execute(
        "DELETE FROM tasks WHERE id = ? RETURNING user, status, batch, class", (id_,)
    ).fetchall()
    for *row, queue in found:
        fold.leave(*row)
        queues.add(queue)
    return bool(found)


def task_of(document: bytes) -> Task:
    return _read_task(document)


def indexed(
    tasks: Sequence[Task], class_of: Callable[[str], int]
) -> list[tuple[Task, Index, Values]]:
    found = []
    for task in tasks:
        index = index_of(task)
        class_ = None if index.ready is None else class_of(index.ready)
        found.append((task, index, values_of(task, index, class_)))
    return found


def read_tasks(rows: Iterable[tuple[bytes]]) -> list[Task]:
    """Decode the rows of a query for documents."""
    return [_read_task(document) for (document,) in rows]
