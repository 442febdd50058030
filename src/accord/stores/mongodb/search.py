"""Task search on MongoDB: filters, keyset pagination and capped totals.

Each scan names its index. Tasks in ``StatusOverrides``, whose stored status is out of date, are
excluded from the scans by status and fetched by ID.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from accord.core.lifecycle.status import (
    MAX_EXACT_TOTAL,
    DeadLetterGroup,
    Status,
    TaskPage,
    TaskQuery,
)
from accord.core.lifecycle.status_keys import count_by_status
from accord.core.model.ids import ProblemName, UserName
from accord.ports.store import SearchStore, TaskScore
from accord.stores.common import read_task_score
from accord.stores.mongodb import counters
from accord.stores.mongodb.database import QUERY_TIMEOUT_MILLISECONDS, Database, Document
from accord.stores.mongodb.output import ProgressBuffer
from accord.stores.mongodb.queues import IndexQuery, get_tasks, status_values
from accord.stores.mongodb.tasks import encode_label
from accord.stores.paging import (
    Row,
    StatusOverrides,
    TaskScanner,
    build_page,
    monotonic,
    read_summary,
    status_overrides,
)

_INDEXES_ORDERED_BY_ID = ("labels", "problem")
_ID_PREFIX_PATTERN = re.compile(r"[0-7][0-9A-HJKMNP-TV-Z]{0,25}")


class IndexScan(msgspec.Struct, frozen=True, kw_only=True):
    """A filtered scan of one index."""

    index: str
    where: tuple[Document, ...] = ()

    def filter(self, *conditions: Document) -> IndexScan:
        return IndexScan(index=self.index, where=(*self.where, *conditions))


class MongoSearchStore(SearchStore):
    """Task lists and counts from MongoDB."""

    def __init__(self, database: Database, progress: ProgressBuffer) -> None:
        self._database = database
        self._progress = progress

    def search(self, query: TaskQuery) -> TaskPage:
        phases = self._progress.overriding_phases()
        overrides = status_overrides(get_tasks(self._database, phases), phases)
        return build_page(query, overrides, _Scanner(self._database, query, overrides))

    def task_scores(
        self, problems: Sequence[ProblemName], user: UserName | None = None
    ) -> list[TaskScore]:
        condition: Document = {"is_submission": True, "problem": {"$in": list(problems)}}
        if user is not None:
            condition["user"] = user
        fields = (
            "_id",
            "problem",
            "user",
            "problem_version",
            "status",
            "points",
            "retry_of",
            "add_time",
        )
        find = IndexQuery(where=condition, index="problem", fields=fields)
        documents = self._database.read(lambda: find.run(self._database))
        return [read_task_score(map(document.get, fields)) for document in documents]

    def task_score_fingerprints(self, problems: Sequence[ProblemName]) -> dict[ProblemName, object]:
        failures = status_values(["failed", "cancelled", "run_failed"])  # these may have no points
        fingerprint = {
            "_id": "$problem",
            "number": {"$sum": 1},
            "last": {"$max": "$_id"},
            "judged": {"$sum": {"$cond": [{"$gte": ["$points", 0]}, 1, 0]}},
            "points": {"$sum": "$points"},
            "failed": {"$sum": {"$cond": [{"$in": ["$status", failures]}, 1, 0]}},
        }
        condition = {"is_submission": True, "problem": {"$in": list(problems)}}
        groups = self._aggregate("problem", {"$match": condition}, {"$group": fingerprint})
        return {group.pop("_id"): tuple(group.values()) for group in groups}

    def dead_letters(self, user: UserName | None, limit: int) -> list[DeadLetterGroup]:
        groups = self._aggregate(
            "dead_letter_group",
            {"$match": {"is_dead": True} | ({} if user is None else {"user": user})},
            {
                "$group": {
                    "_id": "$dead_letter_group",
                    "number": {"$sum": 1},
                    "latest": {"$max": "$_id"},
                }
            },
            {"$sort": {"number": -1, "_id": 1}},
            {"$limit": limit},
        )

        ids = [group["latest"] for group in groups]
        find = IndexQuery(where={"_id": {"$in": ids}}, index="_id_", fields=("summary",))
        documents = self._database.read(lambda: find.run(self._database))
        latest = {document["_id"]: read_summary(document["summary"]) for document in documents}
        return [
            DeadLetterGroup(
                name=group["_id"], count=group["number"], latest=latest[group["latest"]]
            )
            for group in groups
            if group["latest"] in latest  # the task may just have been purged
        ]

    def _aggregate(self, index: str, *stages: Document) -> list[Document]:
        tasks = self._database["tasks"]
        return self._database.read(
            lambda: list(
                tasks.aggregate([*stages], hint=index, maxTimeMS=QUERY_TIMEOUT_MILLISECONDS)
            )
        )

    def counts(self, user: UserName | None = None) -> dict[Status, int]:
        counts = self._database.read(lambda: counters.read_status_counts(self._database, user))
        return count_by_status(counts)


class _Scanner(TaskScanner):
    def __init__(self, database: Database, query: TaskQuery, overrides: StatusOverrides) -> None:
        self._database = database
        self._query = query
        self._scans = (
            _wall_time_scans(query) if query.slowest_first else plan_scans(query, overrides)
        )

    def read_rows(self, query: TaskQuery, last_id: str | None, deadline: float) -> list[Row]:
        scans = self._scans
        if last_id is not None:
            operator = "$lte" if query.oldest_first else "$gte"
            scans = [scan.filter({"_id": {operator: last_id}}) for scan in scans]
        documents = (d for scan in scans for d in self._find(page_query(scan, query), deadline))
        return [(d.get("wall_time", 0.0), d["_id"], d["summary"]) for d in documents]

    def find_range_end(self, query: TaskQuery, size: int, deadline: float) -> str | None:
        all_tasks = page_query(IndexScan(index="_id_"), query)
        find = msgspec.structs.replace(all_tasks, skip=size - 1, limit=1, fields=("_id",))
        return next((document["_id"] for document in self._find(find, deadline)), None)

    def _find(self, find: IndexQuery, deadline: float) -> list[Document]:
        find = msgspec.structs.replace(find, timeout_milliseconds=_milliseconds_until(deadline))
        return self._database.read(lambda: find.run(self._database))

    def count_rows(self, deadline: float) -> int:
        return sum(self._count(scan, _milliseconds_until(deadline)) for scan in self._scans)

    def _count(self, scan: IndexScan, milliseconds: int) -> int:
        return self._database.read(
            lambda: self._database["tasks"].count_documents(
                _combined_filter(scan),
                hint=scan.index,
                limit=MAX_EXACT_TOTAL + 1,
                maxTimeMS=milliseconds,
            )
        )

    def read_counters(self) -> Mapping[str, int] | None:
        query = self._query
        return self._database.read(
            lambda: counters.read_status_counts(self._database, query.user, query.batch)
        )


def _milliseconds_until(deadline: float) -> int:
    return max(1, int(1000 * (deadline - monotonic())))  # 0 would mean no limit


def page_query(scan: IndexScan, query: TaskQuery) -> IndexQuery:
    """Return the query for one scan's share of a page, plus one extra document that shows whether
    another page follows.
    """
    direction = 1 if query.oldest_first else -1
    if query.cursor is not None:
        scan = scan.filter({"_id": {"$gt" if query.oldest_first else "$lt": query.cursor}})
    by_wall = scan.index == "slow"
    order = (("wall_time", direction), ("_id", direction)) if by_wall else (("_id", direction),)
    fields = ("summary", "wall_time") if by_wall else ("summary",)
    return IndexQuery(
        where=_combined_filter(scan),
        index=scan.index,
        order=order,
        limit=query.limit + 1,
        fields=fields,
    )


def _combined_filter(scan: IndexScan) -> Document:
    return {"$and": list(scan.where)} if scan.where else {}


def plan_scans(query: TaskQuery, overrides: StatusOverrides) -> list[IndexScan]:
    """Return scans that together find each matching task exactly once."""
    if query.dead_letter_group is not None:
        scan = IndexScan(
            index="dead_letter_group",
            where=(
                {"is_dead": True},
                {"dead_letter_group": query.dead_letter_group},
                *_scope_conditions(query),
            ),
        )
        status_filter = {"$in": status_values(query.status)}
        scans = [scan.filter({"status": status_filter}) if query.status else scan]
    else:
        scan = _base_scan(query)
        # The other indexes have the status before the id, so they always need a status filter.
        if query.status or scan.index not in _INDEXES_ORDERED_BY_ID:
            scan = scan.filter({"status": {"$in": status_values(query.status)}})
        scans = [scan]

        if overrides and query.status:
            scans = [scans[0].filter({"_id": {"$nin": list(overrides)}})]
            overridden_ids = [
                task_id for task_id, summary in overrides.items() if summary.status in query.status
            ]
            scans.append(
                IndexScan(
                    index="_id_",
                    where=({"_id": {"$in": overridden_ids}}, *_scope_conditions(query)),
                )
            )

    return [filtered for scan in scans for filtered in _apply_filters(scan, query)]


def _wall_time_scans(query: TaskQuery) -> list[IndexScan]:
    """Return scans of a batch's finished tasks, ordered by wall time."""
    scan = IndexScan(index="slow", where=({"has_run": True}, {"batch": query.batch}))
    if query.user is not None:
        scan = scan.filter({"user": query.user})
    if query.problem is not None:
        scan = scan.filter({"problem": query.problem})
    if query.status:
        scan = scan.filter({"status": {"$in": status_values(query.status)}})
    return list(_apply_filters(scan, query))


def _scope_conditions(query: TaskQuery) -> Iterator[Document]:
    """Yield the conditions for the query's problem, batch and user."""
    if query.problem is not None:
        yield {"is_submission": True}
        yield {"problem": query.problem}
    if query.batch is not None:
        yield {"in_batch": True}
        yield {"batch": query.batch}
    if query.user is not None:
        yield {"user": query.user}


def _base_scan(query: TaskQuery) -> IndexScan:
    if query.holders:
        index = "held_by"
    elif query.problem is not None:
        index = "problem"
    elif query.batch is not None:
        index = "batch_status"
    elif query.labels:
        index = "labels"
    else:
        index = "status" if query.user is None else "user_status"
    return IndexScan(index=index, where=tuple(_scope_conditions(query)))


def _apply_filters(scan: IndexScan, query: TaskQuery) -> Iterator[IndexScan]:
    scan = scan.filter(*({"labels": encode_label(*item)} for item in query.labels.items()))
    scan = scan.filter(*({"held_by": holder} for holder in query.holders))
    if query.since is not None:
        scan = scan.filter({"add_time": {"$gte": query.since}})
    if query.until is not None:
        scan = scan.filter({"add_time": {"$lt": query.until}})
    if not query.search:
        yield scan
        return
    for condition in text_conditions(query.search):
        yield scan.filter(condition)


def text_conditions(text: str) -> Iterator[Document]:
    """Yield disjoint conditions for a text search: the name contains the text, or the ID starts with it."""
    # Match the text literally. A raw NUL byte would terminate the pattern.
    pattern = re.escape(text.casefold()).replace("\0", r"\x00")
    yield {"name": {"$regex": pattern}}
    id_prefix = text.upper()
    if _ID_PREFIX_PATTERN.fullmatch(id_prefix):
        yield {
            "_id": {"$gte": id_prefix, "$lt": id_prefix + "~"},
            "name": {"$not": {"$regex": pattern}},
        }
