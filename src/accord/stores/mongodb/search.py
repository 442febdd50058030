"""Lists of tasks: filters to queries, keyset pages, totals up to the ceiling.

Each walk names its index. Tasks whose phase says another status than their document (``Shown``) are left
out of the walks by status and found by their ids.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import msgspec

from accord.core.lifecycle.status import TOTAL_CEILING, Group, Page, Query, Status
from accord.core.model.ids import ProblemName, UserName
from accord.ports.store import Attempt, ScoresQuery, SearchStore
from accord.stores.mongodb import commits
from accord.stores.mongodb.database import LONGEST, Database, Document
from accord.stores.mongodb.output import Progress
from accord.stores.mongodb.queues import Find, get_tasks, values_of
from accord.stores.mongodb.tasks import label
from accord.stores.paging import Shown, build_page, read_summary, shown_of

_BY_ID = ("labels", "problem")
_BEGINS_AN_ID = re.compile(r"[0-7][0-9A-HJKMNP-TV-Z]{0,25}")


class IndexWalk(msgspec.Struct, frozen=True, kw_only=True):
    """Documents by an index, in the order of their ids."""

    index: str
    where: tuple[Document, ...] = ()

    def narrowed(self, *conditions: Document) -> IndexWalk:
        return IndexWalk(index=self.index, where=(*self.where, *conditions))


class MongoSearch(SearchStore):
    """Lists and totals from one database."""

    def __init__(self, database: Database, progress: Progress) -> None:
        self._database = database
        self._progress = progress

    def search(self, query: Query) -> Page:
        phases = self._progress.unusual()
        shown = shown_of(get_tasks(self._database, phases), phases)
        return self._database.read(lambda: page(self._database, query, shown))

    def attempts(self, query: ScoresQuery) -> list[Attempt]:
        wanted: Document = {"is_submission": True, "problem": {"$in": list(query.problems)}}
        if query.user is not None:
            wanted["user"] = query.user
        fields = ("_id", "problem", "user", "problem_version", "status", "points", "retry_of")
        find = Find(where=wanted, index="problem", fields=fields)
        documents = self._database.read(lambda: find.run(self._database))
        return [Attempt._make(map(document.get, fields)) for document in documents]

    def attempt_marks(self, problems: Sequence[ProblemName]) -> dict[ProblemName, object]:
        marks = {
            "_id": "$problem",
            "number": {"$sum": 1},
            "last": {"$max": "$_id"},
            "judged": {"$sum": {"$cond": [{"$gte": ["$points", 0]}, 1, 0]}},
            "points": {"$sum": "$points"},
            "failed": {"$sum": {"$cond": [{"$in": ["$status", ["failed", "cancelled"]]}, 1, 0]}},
        }
        wanted = {"is_submission": True, "problem": {"$in": list(problems)}}
        groups = self._aggregate("problem", {"$match": wanted}, {"$group": marks})
        return {group.pop("_id"): tuple(group.values()) for group in groups}

    def dead(self, user: UserName | None, limit: int) -> list[Group]:
        groups = self._aggregate(
            "dead",
            {"$match": {"is_dead": True} | ({} if user is None else {"user": user})},
            {"$group": {"_id": "$dead", "number": {"$sum": 1}, "latest": {"$max": "$_id"}}},
            {"$sort": {"number": -1, "_id": 1}},
            {"$limit": limit},
        )
        ids = [group["latest"] for group in groups]
        find = Find(where={"_id": {"$in": ids}}, index="_id_", fields=("summary",))
        documents = self._database.read(lambda: find.run(self._database))
        latest = {document["_id"]: read_summary(document["summary"]) for document in documents}
        return [
            Group(name=group["_id"], number=group["number"], latest=latest[group["latest"]])
            for group in groups
            if group["latest"] in latest  # it may just have been purged
        ]

    def _aggregate(self, index: str, *stages: Document) -> list[Document]:
        tasks = self._database["tasks"]
        return self._database.read(
            lambda: list(tasks.aggregate([*stages], hint=index, maxTimeMS=LONGEST))
        )

    def counts(self, user: UserName | None = None) -> dict[Status, int]:
        return self._database.read(lambda: commits.counts(self._database, user))


def page(database: Database, query: Query, shown: Shown) -> Page:
    walks = slowest(query) if query.slowest_first else walks_of(query, shown)
    documents = (d for walk in walks for d in page_of(walk, query).run(database))
    return build_page(
        query,
        shown,
        ((d.get("wall", 0.0), d["_id"], d["summary"]) for d in documents),
        read_counters=lambda: commits.counts(database, query.user, query.batch),
        count_rows=lambda: sum(total_of(database, walk) for walk in walks),
    )


def page_of(walk: IndexWalk, query: Query) -> Find:
    """Return the query for what a page takes of one walk, and one more."""
    way = 1 if query.oldest_first else -1
    if query.cursor is not None:
        walk = walk.narrowed({"_id": {"$gt" if query.oldest_first else "$lt": query.cursor}})
    by_wall = walk.index == "slow"
    order = (("wall", way), ("_id", way)) if by_wall else (("_id", way),)
    fields = ("summary", "wall") if by_wall else ("summary",)
    return Find(
        where=_all(walk), index=walk.index, order=order, limit=query.limit + 1, fields=fields
    )


def total_of(database: Database, walk: IndexWalk) -> int:
    """Return the number of documents that a walk meets, counted no further than one beyond the ceiling."""
    return database["tasks"].count_documents(
        _all(walk), hint=walk.index, limit=TOTAL_CEILING + 1, maxTimeMS=LONGEST
    )


def _all(walk: IndexWalk) -> Document:
    return {"$and": list(walk.where)} if walk.where else {}


def walks_of(query: Query, shown: Shown) -> list[IndexWalk]:
    """Return the walks that together find each task once."""
    if query.dead is not None:
        walk = IndexWalk(
            index="dead", where=({"is_dead": True}, {"dead": query.dead}, *_owned(query))
        )
        wanted = {"$in": [status.value for status in query.status]}
        walks = [walk.narrowed({"status": wanted}) if query.status else walk]
    else:
        walk = _by_status(query)
        if query.status or walk.index not in _BY_ID:  # the others have the status before the id
            walk = walk.narrowed({"status": {"$in": values_of(query.status)}})
        walks = [walk]
        if shown and query.status:
            walks = [walks[0].narrowed({"_id": {"$nin": list(shown)}})]
            others = [id_ for id_, summary in shown.items() if summary.status in query.status]
            walks.append(IndexWalk(index="_id_", where=({"_id": {"$in": others}}, *_owned(query))))
    return [one for walk in walks for one in _filtered(walk, query)]


def slowest(query: Query) -> list[IndexWalk]:
    """By the seconds that tasks of a batch ran; only of those that are done."""
    walk = IndexWalk(index="slow", where=({"has_run": True}, {"batch": query.batch}))
    if query.user is not None:
        walk = walk.narrowed({"user": query.user})
    if query.problem is not None:
        walk = walk.narrowed({"problem": query.problem})
    if query.status:
        walk = walk.narrowed({"status": {"$in": [status.value for status in query.status]}})
    return list(_filtered(walk, query))


def _owned(query: Query) -> Iterator[Document]:
    """By whom, and of what."""
    if query.problem is not None:
        yield {"is_submission": True}
        yield {"problem": query.problem}
    if query.batch is not None:
        yield {"is_counted": True}
        yield {"batch": query.batch}
    if query.user is not None:
        yield {"user": query.user}


def _by_status(query: Query) -> IndexWalk:
    if query.problem is not None:
        index = "problem"
    elif query.batch is not None:
        index = "batch_status"
    elif query.labels:
        index = "labels"
    else:
        index = "status" if query.user is None else "user_status"
    return IndexWalk(index=index, where=tuple(_owned(query)))


def _filtered(walk: IndexWalk, query: Query) -> Iterator[IndexWalk]:
    walk = walk.narrowed(*({"labels": label(*item)} for item in query.labels.items()))
    if query.since is not None:
        walk = walk.narrowed({"add_time": {"$gte": query.since}})
    if query.until is not None:
        walk = walk.narrowed({"add_time": {"$lt": query.until}})
    if not query.text:
        yield walk
        return
    for condition in speaking_of(query.text):
        yield walk.narrowed(condition)


def speaking_of(text: str) -> Iterator[Document]:
    """Yield conditions: a document meets one if its name has the text, or its id begins with it."""
    # No character of it is a pattern; a zero byte would end the pattern.
    part = re.escape(text.casefold()).replace("\0", r"\x00")
    yield {"name": {"$regex": part}}
    beginning = text.upper()
    if _BEGINS_AN_ID.fullmatch(beginning):
        yield {
            "_id": {"$gte": beginning, "$lt": beginning + "~"},
            "name": {"$not": {"$regex": part}},
        }
