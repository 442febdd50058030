"""Task search on SQLite: filters, keyset pagination and capped totals.

Each scan names its index. Tasks in ``StatusOverrides``, whose stored status is out of date, are
excluded from the scans by status and fetched by ID.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Mapping, Sequence

import msgspec

from accord.core.lifecycle.status import (
    MAX_EXACT_TOTAL,
    DeadLetterGroup,
    Status,
    TaskPage,
    TaskQuery,
)
from accord.core.lifecycle.status_keys import count_by_status, select_status_keys
from accord.core.model.ids import BatchId, ProblemName, UserName
from accord.ports.store import SearchStore, TaskScore
from accord.stores.common import read_task_score
from accord.stores.paging import (
    MAX_QUERY_SECONDS,
    Row,
    StatusOverrides,
    TaskScanner,
    build_page,
    monotonic,
    read_summary,
    status_overrides,
)
from accord.stores.sqlite import batches
from accord.stores.sqlite.database import ReaderPool, json_array, stop_at
from accord.stores.sqlite.output import ProgressCache
from accord.stores.sqlite.queues import GET_TASKS_SQL
from accord.stores.sqlite.rows import read_tasks

COUNTS_SQL = "SELECT status, sum(number) FROM user_counts GROUP BY status"
USER_COUNTS_SQL = "SELECT status, number FROM user_counts WHERE user = ?"


class SqlScan(msgspec.Struct, frozen=True, kw_only=True):
    """A filtered scan of one index."""

    from_clause: str
    """The SQL after FROM."""
    order: str
    """The column that the index is ordered by, and the cursor compared to."""
    where: tuple[str, ...]
    values: tuple[object, ...]

    def filter(self, condition: str, *values: object) -> SqlScan:
        return msgspec.structs.replace(
            self, where=(*self.where, condition), values=(*self.values, *values)
        )

    @property
    def condition(self) -> str:
        return " AND ".join(self.where) or "1"


class SqliteSearchStore(SearchStore):
    """Task lists and counts from SQLite."""

    def __init__(self, readers: ReaderPool, progress: ProgressCache) -> None:
        self._readers = readers
        self._progress = progress

    def search(self, query: TaskQuery) -> TaskPage:
        with self._readers.snapshot() as db:
            phases = self._progress.overriding_phases()
            tasks = read_tasks(db.execute(GET_TASKS_SQL, (json_array(list(phases)),)))
            return read_page(db, query, status_overrides(tasks, phases))

    def task_scores(
        self, problems: Sequence[ProblemName], user: UserName | None = None
    ) -> list[TaskScore]:
        values = [json_array(problems)] + ([] if user is None else [user])
        return [*map(read_task_score, self._readers.fetch_all(task_scores_sql(user), *values))]

    def task_score_fingerprints(self, problems: Sequence[ProblemName]) -> dict[ProblemName, object]:
        rows = self._readers.fetch_all(TASK_SCORE_FINGERPRINTS_SQL, json_array(problems))
        return {ProblemName(name): tuple(fingerprint) for name, *fingerprint in rows}

    def dead_letters(self, user: UserName | None, limit: int) -> list[DeadLetterGroup]:
        query, values = dead_letter_groups_sql(user, limit)
        with self._readers.snapshot() as db, stop_at(db, monotonic() + MAX_QUERY_SECONDS):
            rows = db.execute(query, values).fetchall()
        return [DeadLetterGroup(name=n, count=c, latest=read_summary(data)) for n, c, data in rows]

    def counts(self, user: UserName | None = None) -> dict[Status, int]:
        query = (COUNTS_SQL,) if user is None else (USER_COUNTS_SQL, user)
        return count_by_status({key: n for key, n in self._readers.fetch_all(*query) if n})


def read_page(db: sqlite3.Connection, query: TaskQuery, overrides: StatusOverrides) -> TaskPage:
    return build_page(query, overrides, _Scanner(db, query, overrides))


class _Scanner(TaskScanner):
    def __init__(
        self, db: sqlite3.Connection, query: TaskQuery, overrides: StatusOverrides
    ) -> None:
        self._db = db
        self._batch = query.batch
        self._scans = (
            [_wall_time_scan(query)] if query.slowest_first else plan_scans(query, overrides)
        )

    def read_rows(self, query: TaskQuery, last_id: str | None, deadline: float) -> list[Row]:
        scans = self._scans
        if last_id is not None:
            operator = "<=" if query.oldest_first else ">="
            scans = [scan.filter(f"{scan.order} {operator} ?", last_id) for scan in scans]
        with stop_at(self._db, deadline):
            return [row for scan in scans for row in self._db.execute(*page_sql(scan, query))]

    def find_range_end(self, query: TaskQuery, size: int, deadline: float) -> str | None:
        scan = _filter_cursor(_index_scan("", "tasks_id"), query)
        sql = (
            f"SELECT t.id FROM {scan.from_clause} WHERE {scan.condition} "
            f"ORDER BY t.id {'ASC' if query.oldest_first else 'DESC'} LIMIT 1 OFFSET ?"
        )
        with stop_at(self._db, deadline):
            rows = self._db.execute(sql, (*scan.values, size - 1)).fetchall()
        return str(rows[0][0]) if rows else None

    def count_rows(self, deadline: float) -> int:
        with stop_at(self._db, deadline):
            return sum(self._db.execute(*count_sql(scan)).fetchone()[0] for scan in self._scans)

    def read_counters(self) -> Mapping[str, int] | None:
        counters = None if self._batch is None else batches.read_counters(self._db, self._batch)
        return None if counters is None else counters.counts


def _filter_cursor(scan: SqlScan, query: TaskQuery) -> SqlScan:
    if query.cursor is None:
        return scan
    return scan.filter(f"{scan.order} {'>' if query.oldest_first else '<'} ?", query.cursor)


def page_sql(scan: SqlScan, query: TaskQuery) -> tuple[str, tuple[object, ...]]:
    """Return the SQL and parameters for one scan's share of a page, plus one extra row that shows
    whether another page follows.
    """
    direction = "ASC" if query.oldest_first else "DESC"
    scan = _filter_cursor(scan, query)
    by_wall_time = scan.order == "t.wall_time"
    sort_columns = "t.wall_time, t.id" if by_wall_time else "t.id"
    order_by = f"t.wall_time {direction}, t.id" if by_wall_time else scan.order
    return (
        f"SELECT {sort_columns}, t.summary FROM {scan.from_clause} WHERE {scan.condition} "
        f"ORDER BY {order_by} {direction} LIMIT ?",
        (*scan.values, query.limit + 1),
    )


def count_sql(scan: SqlScan) -> tuple[str, tuple[object, ...]]:
    """Return the SQL and parameters that count a scan's rows, stopping at ``MAX_EXACT_TOTAL`` + 1."""
    rows = f"SELECT 1 FROM {scan.from_clause} WHERE {scan.condition} LIMIT {MAX_EXACT_TOTAL + 1}"
    return f"SELECT count(*) FROM ({rows})", scan.values


def plan_scans(query: TaskQuery, overrides: StatusOverrides) -> list[SqlScan]:
    """Return scans that together find each matching task exactly once."""
    statuses = select_status_keys(query.status)
    if query.dead_letter_group is not None:
        scans = [
            _filter_batch(
                _filter_user(_dead_letter_scan(query.dead_letter_group), query.user), query.batch
            )
        ]
        if statuses:
            placeholders = ", ".join("?" * len(statuses))
            scans = [scans[0].filter(f"t.status IN ({placeholders})", *statuses)]
    elif not statuses:
        scans = [_any_status_scan(query)]
    else:
        overridden_ids = json.dumps([i for i, s in overrides.items() if s.status in statuses])
        scans = [_status_scan(query, status, json.dumps(list(overrides))) for status in statuses]
        if overridden_ids != "[]":
            scans.append(
                _index_scan("t.id IN (SELECT value FROM json_each(?))", "tasks_id", overridden_ids)
            )
            scans[-1] = _filter_batch(_filter_user(scans[-1], query.user), query.batch)

    return [_apply_filters(scan, query) for scan in scans]


def _wall_time_scan(query: TaskQuery) -> SqlScan:
    """Return a scan of a batch's finished tasks, ordered by wall time."""
    condition = "t.wall_time IS NOT NULL AND t.batch = ?"
    scan = msgspec.structs.replace(
        _index_scan(condition, "tasks_slow", query.batch), order="t.wall_time"
    )
    scan = _filter_user(scan, query.user)
    if keys := select_status_keys(query.status):
        placeholders = ", ".join("?" * len(keys))
        scan = scan.filter(f"t.status IN ({placeholders})", *keys)
    return _apply_filters(scan, query)


def _index_scan(condition: str, index: str, *values: object) -> SqlScan:
    from_clause = f"tasks AS t INDEXED BY {index}"
    return SqlScan(
        from_clause=from_clause,
        order="t.id",
        where=(condition,) if condition else (),
        values=values,
    )


def _dead_letter_scan(group: str) -> SqlScan:
    return _index_scan(
        "t.dead_letter_group = ? AND t.dead_letter_group IS NOT NULL", "tasks_dead", group
    )


def dead_letter_groups_sql(user: UserName | None, limit: int) -> tuple[str, tuple[object, ...]]:
    """Return the SQL and parameters for the groups of failed tasks with the same cause, and the latest
    task of each. The groups are read from an index alone.
    """
    user_filter = "" if user is None else "AND user = ? "
    return (
        "WITH found AS (SELECT dead_letter_group, count(*) AS number, max(id) AS latest "
        f"FROM tasks INDEXED BY tasks_dead WHERE dead_letter_group IS NOT NULL {user_filter}"
        "GROUP BY dead_letter_group ORDER BY number DESC, dead_letter_group LIMIT ?) "
        "SELECT f.dead_letter_group, f.number, t.summary FROM found AS f "
        "CROSS JOIN tasks AS t INDEXED BY tasks_id ON t.id = f.latest "
        "ORDER BY f.number DESC, f.dead_letter_group",
        (limit,) if user is None else (user, limit),
    )


def _problem_scan(query: TaskQuery) -> SqlScan:
    scan = _index_scan("t.problem IS NOT NULL", "tasks_problem")
    return _filter_batch(_filter_user(scan, query.user), query.batch)


def _holder_scan(query: TaskQuery) -> SqlScan:
    scan = SqlScan(
        from_clause="assignments CROSS JOIN tasks AS t INDEXED BY tasks_id ON t.id = assignments.task",
        order="assignments.task",
        where=("assignments.executor = ?",),
        values=(query.holders[0],),
    )
    return _filter_batch(_filter_user(scan, query.user), query.batch)


def _any_status_scan(query: TaskQuery) -> SqlScan:
    if query.holders:
        return _holder_scan(query)
    if query.problem is not None:
        return _problem_scan(query)
    if query.batch is not None:
        scan = _index_scan("t.batch = ? AND t.batch IS NOT NULL", "tasks_batch", query.batch)
        return _filter_user(scan, query.user)
    if query.labels:
        return _filter_user(_label_scan(query), query.user)
    if query.user is not None:
        return _index_scan("t.user = ?", "tasks_user", query.user)
    return _index_scan("", "tasks_list")


def _label_scan(query: TaskQuery) -> SqlScan:
    key, value = next(iter(query.labels.items()))
    return SqlScan(
        from_clause="labels CROSS JOIN tasks AS t INDEXED BY tasks_id ON t.id = labels.task",
        order="labels.task",
        where=("labels.key = ?", "labels.value = ?"),
        values=(key, value),
    )


def _status_scan(query: TaskQuery, status_key: str, excluded_ids: str) -> SqlScan:
    if query.holders:
        scan = _holder_scan(query).filter("t.status = ?", status_key)
    elif query.problem is not None:
        scan = _problem_scan(query).filter("t.status = ?", status_key)
    elif query.batch is not None:
        scan = _index_scan("t.batch = ? AND t.batch IS NOT NULL", "tasks_batch_status", query.batch)
        scan = _filter_user(scan.filter("t.status = ?", status_key), query.user)
    elif query.labels:
        scan = _filter_user(_label_scan(query).filter("t.status = ?", status_key), query.user)
    elif query.user is not None:
        scan = _index_scan("t.user = ?", "tasks_user_status", query.user)
        scan = scan.filter("t.status = ?", status_key)
    else:
        scan = _index_scan("t.status = ?", "tasks_status", status_key)
    if excluded_ids == "[]":
        return scan
    return scan.filter("t.id NOT IN (SELECT value FROM json_each(?))", excluded_ids)


def _filter_user(scan: SqlScan, user: UserName | None) -> SqlScan:
    return scan if user is None else scan.filter("t.user = ?", user)


def _filter_batch(scan: SqlScan, batch: BatchId | None) -> SqlScan:
    return scan if batch is None else scan.filter("t.batch = ?", batch)


def _apply_filters(scan: SqlScan, query: TaskQuery) -> SqlScan:
    if query.problem is not None:
        scan = scan.filter("t.problem = ?", query.problem)
    for key, value in query.labels.items():
        scan = scan.filter(
            "EXISTS (SELECT 1 FROM labels AS l WHERE l.key = ? AND l.value = ? AND l.task = t.id)",
            key,
            value,
        )
    for holder in query.holders:
        scan = scan.filter(
            "EXISTS (SELECT 1 FROM assignments AS a WHERE a.executor = ? AND a.task = t.id)",
            holder,
        )
    if query.since is not None:
        scan = scan.filter("t.add_time >= ?", query.since)
    if query.until is not None:
        scan = scan.filter("t.add_time < ?", query.until)
    return _filter_text(scan, query.search)


def _filter_text(scan: SqlScan, text: str) -> SqlScan:
    if not text:
        return scan
    # instr takes the text as it is: nothing in it is a pattern, so nothing needs escaping.
    return scan.filter(
        "(instr(t.name, ?) > 0 OR substr(t.id, 1, length(?)) = ?)",
        text.casefold(),
        text.upper(),
        text.upper(),
    )


TASK_SCORE_FINGERPRINTS_SQL = (
    "SELECT t.problem, count(*), max(t.id), count(t.points), total(t.points), "
    "sum(t.status IN ('failed', 'cancelled') OR t.status GLOB 'run_failed*') "  # may have no points
    "FROM json_each(?) AS wanted CROSS JOIN tasks AS t INDEXED BY tasks_problem "
    "ON t.problem = wanted.value WHERE t.problem IS NOT NULL GROUP BY wanted.key"
)


def task_scores_sql(user: UserName | None) -> str:
    """Return the query for submissions to problems."""
    user_filter = "" if user is None else " AND t.user = ?"
    return (
        "SELECT t.id, t.problem, t.user, t.problem_version, t.status, t.points, t.retry_of, t.add_time "
        "FROM json_each(?) AS wanted CROSS JOIN tasks AS t INDEXED BY tasks_problem "
        f"ON t.problem = wanted.value WHERE t.problem IS NOT NULL{user_filter}"
    )
