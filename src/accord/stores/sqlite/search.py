"""Lists of tasks: filters to SQL, keyset pages, totals up to the ceiling.

Each walk names its index. Tasks whose phase says another status than their row (``Shown``) are left out of
the walks by status and found by their ids.
"""

from __future__ import annotations

import itertools
import json
import sqlite3
from collections.abc import Mapping, Sequence

import msgspec

from accord.core.lifecycle.status import TOTAL_CEILING, Group, Page, Query, Status
from accord.core.model.ids import BatchId, ProblemName, UserName
from accord.ports.store import Attempt, ScoresQuery, SearchStore
from accord.stores.paging import Shown, build_page, read_summary, shown_of
from accord.stores.sqlite import batches
from accord.stores.sqlite.database import Readers, listed
from accord.stores.sqlite.output import RunningReplicas
from accord.stores.sqlite.queues import GET
from accord.stores.sqlite.rows import read_tasks

COUNTS = "SELECT status, sum(number) FROM counts GROUP BY status"
COUNTS_OF_USER = "SELECT status, number FROM counts WHERE user = ?"


class SqlWalk(msgspec.Struct, frozen=True, kw_only=True):
    """Rows of an index in the order of their ids."""

    rows: str
    """The SQL after FROM."""
    order: str
    """The column that the index is ordered by, and the cursor compared to."""
    where: tuple[str, ...]
    values: tuple[object, ...]

    def narrowed(self, condition: str, *values: object) -> SqlWalk:
        return msgspec.structs.replace(
            self, where=(*self.where, condition), values=(*self.values, *values)
        )

    @property
    def condition(self) -> str:
        return " AND ".join(self.where) or "1"


class SqliteSearch(SearchStore):
    """Lists and totals from one file."""

    def __init__(self, readers: Readers, progress: RunningReplicas) -> None:
        self._readers = readers
        self._progress = progress

    def search(self, query: Query) -> Page:
        with self._readers.one() as db:
            phases = self._progress.unusual()
            tasks = read_tasks(db.execute(GET, (listed(list(phases)),)))
            return page(db, query, shown_of(tasks, phases))

    def attempts(self, query: ScoresQuery) -> list[Attempt]:
        values = [listed(query.problems)] + ([] if query.user is None else [query.user])
        return [*map(Attempt._make, self._readers.rows(attempts_of(query), *values))]

    def attempt_marks(self, problems: Sequence[ProblemName]) -> dict[ProblemName, object]:
        rows = self._readers.rows(ATTEMPT_MARKS, listed(problems))
        return {ProblemName(name): tuple(mark) for name, *mark in rows}

    def dead(self, user: UserName | None, limit: int) -> list[Group]:
        query, values = groups_of(user, limit)
        rows = self._readers.rows(query, *values)
        return [Group(name=n, number=c, latest=read_summary(data)) for n, c, data in rows]

    def counts(self, user: UserName | None = None) -> dict[Status, int]:
        query = (COUNTS,) if user is None else (COUNTS_OF_USER, user)
        return {Status(status): number for status, number in self._readers.rows(*query) if number}


def page(db: sqlite3.Connection, query: Query, shown: Shown) -> Page:
    def read_counters() -> Mapping[Status, int] | None:
        counters = None if query.batch is None else batches.counters_of(db, query.batch)
        return None if counters is None else counters.counts

    def count_rows() -> int:
        return sum(db.execute(*total_of(walk)).fetchone()[0] for walk in walks)

    walks = [slowest(query)] if query.slowest_first else walks_of(query, shown)
    rows = itertools.chain.from_iterable(db.execute(*page_of(walk, query)) for walk in walks)
    return build_page(query, shown, rows, read_counters, count_rows)


def page_of(walk: SqlWalk, query: Query) -> tuple[str, tuple[object, ...]]:
    """Return the query for the rows of a page that one walk contributes, and one more."""
    order = "ASC" if query.oldest_first else "DESC"
    if query.cursor is not None:
        walk = walk.narrowed(f"{walk.order} {'>' if query.oldest_first else '<'} ?", query.cursor)
    slowest = walk.order == "t.wall"
    place = "t.wall, t.id" if slowest else "t.id"
    by = f"t.wall {order}, t.id" if slowest else walk.order
    return (
        f"SELECT {place}, t.summary FROM {walk.rows} WHERE {walk.condition} "
        f"ORDER BY {by} {order} LIMIT ?",
        (*walk.values, query.limit + 1),
    )


def total_of(walk: SqlWalk) -> tuple[str, tuple[object, ...]]:
    """Return the query that counts a walk, no further than one beyond the ceiling."""
    rows = f"SELECT 1 FROM {walk.rows} WHERE {walk.condition} LIMIT {TOTAL_CEILING + 1}"
    return f"SELECT count(*) FROM ({rows})", walk.values


def walks_of(query: Query, shown: Shown) -> list[SqlWalk]:
    """Return the walks that together find each task once."""
    statuses = tuple(dict.fromkeys(query.status))
    if query.dead is not None:
        walks = [_of_batch(_of_user(_dead(query.dead), query.user), query.batch)]
        if statuses:
            marks = ", ".join("?" * len(statuses))
            walks = [walks[0].narrowed(f"t.status IN ({marks})", *statuses)]
    elif not statuses:
        walks = [_without_status(query)]
    else:
        others = json.dumps([i for i, s in shown.items() if s.status in statuses])
        walks = [_by_status(query, status, json.dumps(list(shown))) for status in statuses]
        if others != "[]":
            walks.append(_walk("t.id IN (SELECT value FROM json_each(?))", "tasks_id", others))
            walks[-1] = _of_batch(_of_user(walks[-1], query.user), query.batch)
    return [_filtered(walk, query) for walk in walks]


def slowest(query: Query) -> SqlWalk:
    """By the seconds that tasks of a batch ran; only of those that are done."""
    condition = "t.wall IS NOT NULL AND t.batch = ?"
    walk = msgspec.structs.replace(_walk(condition, "tasks_slow", query.batch), order="t.wall")
    walk = _of_user(walk, query.user)
    if query.status:
        marks = ", ".join("?" * len(query.status))
        walk = walk.narrowed(f"t.status IN ({marks})", *(s.value for s in query.status))
    return _filtered(walk, query)


def _walk(condition: str, index: str, *values: object) -> SqlWalk:
    rows = f"tasks AS t INDEXED BY {index}"
    return SqlWalk(rows=rows, order="t.id", where=(condition,) if condition else (), values=values)


def _dead(group: str) -> SqlWalk:
    return _walk("t.dead = ? AND t.dead IS NOT NULL", "tasks_dead", group)


def groups_of(user: UserName | None, limit: int) -> tuple[str, tuple[object, ...]]:
    """Return the query for the groups of dead letters, by their index alone, and for the latest of each."""
    whose = "" if user is None else "AND user = ? "
    return (
        "WITH found AS (SELECT dead, count(*) AS number, max(id) AS latest "
        f"FROM tasks INDEXED BY tasks_dead WHERE dead IS NOT NULL {whose}"
        "GROUP BY dead ORDER BY number DESC, dead LIMIT ?) "
        "SELECT f.dead, f.number, t.summary FROM found AS f "
        "CROSS JOIN tasks AS t INDEXED BY tasks_id ON t.id = f.latest "
        "ORDER BY f.number DESC, f.dead",
        (limit,) if user is None else (user, limit),
    )


def _of_problem(query: Query) -> SqlWalk:
    walk = _walk("t.problem IS NOT NULL", "tasks_problem")
    return _of_batch(_of_user(walk, query.user), query.batch)


def _without_status(query: Query) -> SqlWalk:
    if query.problem is not None:
        return _of_problem(query)
    if query.batch is not None:
        walk = _walk("t.batch = ? AND t.batch IS NOT NULL", "tasks_batch", query.batch)
        return _of_user(walk, query.user)
    if query.labels:
        return _of_user(_by_label(query), query.user)
    if query.user is not None:
        return _walk("t.user = ?", "tasks_user", query.user)
    return _walk("", "tasks_list")


def _by_label(query: Query) -> SqlWalk:
    key, value = next(iter(query.labels.items()))
    return SqlWalk(
        rows="labels CROSS JOIN tasks AS t INDEXED BY tasks_id ON t.id = labels.task",
        order="labels.task",
        where=("labels.key = ?", "labels.value = ?"),
        values=(key, value),
    )


def _by_status(query: Query, status: Status, others: str) -> SqlWalk:
    if query.problem is not None:
        walk = _of_problem(query).narrowed("t.status = ?", status.value)
    elif query.batch is not None:
        walk = _walk("t.batch = ? AND t.batch IS NOT NULL", "tasks_batch_status", query.batch)
        walk = _of_user(walk.narrowed("t.status = ?", status.value), query.user)
    elif query.labels:
        walk = _of_user(_by_label(query).narrowed("t.status = ?", status.value), query.user)
    elif query.user is not None:
        walk = _walk("t.user = ?", "tasks_user_status", query.user)
        walk = walk.narrowed("t.status = ?", status.value)
    else:
        walk = _walk("t.status = ?", "tasks_status", status.value)
    if others == "[]":
        return walk
    return walk.narrowed("t.id NOT IN (SELECT value FROM json_each(?))", others)


def _of_user(walk: SqlWalk, user: UserName | None) -> SqlWalk:
    return walk if user is None else walk.narrowed("t.user = ?", user)


def _of_batch(walk: SqlWalk, batch: BatchId | None) -> SqlWalk:
    return walk if batch is None else walk.narrowed("t.batch = ?", batch)


def _filtered(walk: SqlWalk, query: Query) -> SqlWalk:
    if query.problem is not None:
        walk = walk.narrowed("t.problem = ?", query.problem)
    for key, value in query.labels.items():
        walk = walk.narrowed(
            "EXISTS (SELECT 1 FROM labels AS l WHERE l.key = ? AND l.value = ? AND l.task = t.id)",
            key,
            value,
        )
    if query.since is not None:
        walk = walk.narrowed("t.add_time >= ?", query.since)
    if query.until is not None:
        walk = walk.narrowed("t.add_time < ?", query.until)
    return _speaking_of(walk, query.text)


def _speaking_of(walk: SqlWalk, text: str) -> SqlWalk:
    if not text:
        return walk
    # instr takes the text as it is: nothing in it is a pattern, so nothing needs escaping.
    return walk.narrowed(
        "(instr(t.name, ?) > 0 OR substr(t.id, 1, length(?)) = ?)",
        text.casefold(),
        text.upper(),
        text.upper(),
    )


ATTEMPT_MARKS = (
    "SELECT t.problem, count(*), max(t.id), count(t.points), total(t.points), "
    "sum(t.status IN ('failed', 'cancelled')) "
    "FROM json_each(?) AS wanted CROSS JOIN tasks AS t INDEXED BY tasks_problem "
    "ON t.problem = wanted.value WHERE t.problem IS NOT NULL GROUP BY wanted.key"
)


def attempts_of(query: ScoresQuery) -> str:
    """Return the query for submissions to problems."""
    whose = "" if query.user is None else " AND t.user = ?"
    return (
        "SELECT t.id, t.problem, t.user, t.problem_version, t.status, t.points, t.retry_of "
        "FROM json_each(?) AS wanted CROSS JOIN tasks AS t INDEXED BY tasks_problem "
        f"ON t.problem = wanted.value WHERE t.problem IS NOT NULL{whose}"
    )
