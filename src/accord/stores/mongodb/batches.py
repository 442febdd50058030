"""Batches as documents. Their counters, and whether they are due, stand apart (``commits``)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TypeAlias

from pymongo import DESCENDING, UpdateOne
from pymongo.client_session import ClientSession

from accord.core.lifecycle.batch import Batch, BatchQuery, Counters, batch_blobs, marks_of
from accord.core.lifecycle.status import Status
from accord.core.model.errors import TooLarge
from accord.core.model.ids import BatchId, TaskId
from accord.core.model.serialization import Reader, carry, encode, shape_of
from accord.core.model.task import Task
from accord.ports.store import BatchStore, Notice
from accord.stores.common import next_version, silent_since
from accord.stores.mongodb.commits import (
    BATCHES,
    CommitEntry,
    Commits,
    Counted,
    is_due,
    mark_due,
    sums,
)
from accord.stores.mongodb.database import Change, Database, Document, Taken, insert, write
from accord.stores.mongodb.queues import of_batch
from accord.stores.mongodb.search import speaking_of
from accord.stores.mongodb.server_time import ServerTime
from accord.stores.mongodb.tasks import TaskCollection, key_of, label, looking

_read_batch = Reader(Batch)

SHAPE = shape_of(Batch)
LARGEST = 1 << 20
"""Bytes of a batch's document."""
OFTEN = 10.0
"""Seconds between two looks at all batches that might be due."""
PAGE = 200
"""Batches that are looked at together."""

Found: TypeAlias = tuple[Batch, Counters]


class MongoBatches(BatchStore):
    """The batches of one database."""

    def __init__(
        self, database: Database, tasks: TaskCollection, commits: Commits, time: ServerTime
    ) -> None:
        self._database = database
        self._tasks = tasks
        self._commits = commits
        self._time = time
        self._looked = time.now()

    # -- writing -------------------------------------------------------------------------

    def put_batch(self, batch: Batch) -> Batch:
        document = _inserted(batch)

        def work(entry: CommitEntry, session: ClientSession) -> Batch:
            insert(self._database["batches"], [document], session)
            write(self._database["counters"], [_marked(batch)], session)
            entry.stored[batch.user] = document["size"]
            entry.notices.append(Notice(batch=batch.id))
            return batch

        while True:
            try:
                return self._commits.commit(self._time.now(), work)
            except Taken:
                holder = self._holder(batch)
                if holder is not None:  # else it was removed since
                    return holder

    def _holder(self, batch: Batch) -> Batch | None:
        among: list[Document] = [{"_id": batch.id}]
        if batch.key is not None:
            among.append({"key": key_of(batch.user, batch.key)})
        found = self._database.read(
            lambda: list(self._database["batches"].find({"$or": among}).limit(2))
        )
        found.sort(key=lambda document: bool(document["_id"] != batch.id))
        return _batch_of(found[0]) if found else None

    def apply_batches(self, changed: Sequence[Batch]) -> list[bool]:
        if not changed:
            return []

        def work(entry: CommitEntry, session: ClientSession) -> list[bool]:
            won = self._replace(changed, entry, session)
            entry.notices += [Notice(batch=b.id) for b, w in zip(changed, won, strict=True) if w]
            return won

        return self._commits.commit(self._time.now(), work)

    def add_to_batch(self, batch: Batch, tasks: Sequence[Task]) -> bool:
        rows, now = self._tasks.rows_of(tasks), self._time.now()

        def work(looks: bool, entry: CommitEntry, session: ClientSession) -> bool:  # noqa: FBT001  # as ``looking`` gives it
            (won,) = self._replace([batch], entry, session)
            if won:
                self._tasks.add_new([(rows, now)], looks, entry, session)
                entry.notices.append(Notice(batch=batch.id))
            return won

        return looking(lambda looks: self._commits.commit(now, partial(work, looks)))

    def _replace(
        self, changed: Sequence[Batch], entry: CommitEntry, session: ClientSession
    ) -> list[bool]:
        """Compare and set, each for itself; of several for one batch the first that fits."""
        wanted = {"_id": {"$in": [batch.id for batch in changed]}}
        stored = {d["_id"]: d for d in self._database["batches"].find(wanted, session=session)}
        winners: dict[BatchId, Batch] = {}

        def wins(batch: Batch) -> bool:
            there = winners.get(batch.id)
            version = there.version if there else stored.get(batch.id, {}).get("version")
            if batch.version != version:
                return False
            winners[batch.id] = next_version(batch)
            return True

        won = [wins(batch) for batch in changed]
        if winners:
            updates = [_updated(batch, stored[id_], entry) for id_, batch in winners.items()]
            write(self._database["batches"], updates, session)
            marks = [_marked(batch) for batch in winners.values()]
            write(self._database["counters"], marks, session)
        return won

    def recount(self, batch: BatchId) -> bool:
        """Count a batch's tasks anew; whether its counters were wrong.

        What they are wrong by is the same for all who read it at one moment, whatever is being
        written meanwhile. So that is what is put right, once.
        """

        def ask(session: ClientSession) -> tuple[Counters, Document, dict[Status, int]]:
            counters, marks = sums(self._database, [batch], session)[batch]
            return counters, marks, self._counted(batch, session) if marks else {}

        counters, marks, counts = self._database.read_at_once(ask)
        if not marks or counters.counts == counts:
            return False

        def work(entry: CommitEntry, session: ClientSession) -> bool:
            recounts = marks.get("recounts", 0)
            done = self._database["counters"].update_one(
                {"_id": BATCHES + batch, "recounts": recounts or None},
                {"$set": {"recounts": recounts + 1}},
                session=session,
            )
            if done.matched_count:
                entry.notices.append(Notice(batch=batch))
                for status in {*counts, *counters.counts}:
                    wrong = counts.get(status, 0) - counters.counts.get(status, 0)
                    entry.fold.batches[batch, status.value] = wrong
            return bool(done.matched_count)

        return self._commits.commit(self._time.now(), work)

    def _counted(self, id_: BatchId, session: ClientSession) -> dict[Status, int]:
        found = self._database["tasks"].aggregate(
            [
                {"$match": {"is_counted": True, "batch": id_}},
                {"$group": {"_id": "$status", "number": {"$sum": 1}}},
            ],
            hint="batch_status",
            session=session,
        )
        return {Status(document["_id"]): document["number"] for document in found}

    def purge_batch(self, id_: BatchId) -> bool:
        def work(entry: CommitEntry, session: ClientSession) -> bool:
            counted = {"is_counted": True, "batch": id_}
            if self._database["tasks"].find_one(counted, {"_id": 1}, session=session):
                return False
            state = {"user": 1, "size": 1}
            gone = self._database["batches"].find_one_and_delete(
                {"_id": id_}, state, session=session
            )
            if gone:
                entry.stored[gone["user"]] = -gone.get("size", 0)
                self._database["counters"].delete_many({"of": BATCHES + id_}, session=session)
                entry.notices.append(Notice(batch=id_))
            return gone is not None

        return self._commits.commit(self._time.now(), work)

    # -- reading -------------------------------------------------------------------------

    def _batches_with(
        self, condition: Document, limit: int = 0, hint: str | None = None
    ) -> list[Found]:
        """Batches with their counters, newest first, all as of one moment."""

        def ask(session: ClientSession) -> list[Found]:
            found = self._database["batches"].find(condition, session=session, hint=hint)
            documents = list(found.sort("_id", DESCENDING).limit(limit))
            counted = sums(self._database, [document["_id"] for document in documents], session)
            return [(_batch_of(document), counted[document["_id"]][0]) for document in documents]

        return self._database.read_at_once(ask)

    def batches(self, ids: Sequence[BatchId]) -> dict[BatchId, Found]:
        found = self._batches_with({"_id": {"$in": list(ids)}}) if ids else []
        return {batch.id: (batch, counters) for batch, counters in found}

    def search_batches(self, query: BatchQuery) -> list[Found]:
        condition, index = search(query)
        return self._batches_with(condition, query.limit, index)

    def batch_tasks(
        self,
        batch: BatchId,
        statuses: Sequence[Status] = (),
        after: TaskId | None = None,
        limit: int = 100,
    ) -> list[Task]:
        return of_batch(batch, statuses, after, limit).read_tasks(self._database)

    def stale_batches(self, before: float, limit: int) -> list[Batch]:
        batches = self._database["batches"]
        found = self._database.read(
            lambda: list(batches.find({"silent": {"$lt": before}}).sort("silent").limit(limit))
        )
        return [_batch_of(document) for document in found]

    def due_batches(self, limit: int, after: BatchId | None = None) -> list[Found]:
        """Return batches that are due, by id. What is marked and is no longer due loses its mark."""
        now = self._time.now()
        if after is None and now >= self._looked + OFTEN:
            self._looked = now
            self._look_at_all()
        due: list[Found] = []
        while True:
            wanted = limit - len(due)
            counted = self._marked("is_due", after, wanted)
            there = self.batches(list(counted))
            for id_, (counters, marks) in counted.items():
                if id_ in there and is_due(counters, marks):
                    due.append((there[id_][0], counters))
                else:
                    self._unmark(marks)
            if len(counted) < wanted or len(due) == limit:
                return due
            after = max(counted)

    def _look_at_all(self) -> None:
        """Mark what is due and was not marked, since whoever changed it died before it looked."""
        after: BatchId | None = None
        while True:
            counted = self._marked("is_marked", after, PAGE)
            unmarked = {i: found for i, found in counted.items() if not found[1].get("is_due")}
            mark_due(self._database, unmarked)
            if len(counted) < PAGE:
                return
            after = max(counted)

    def _marked(self, flag: str, after: BatchId | None, limit: int) -> dict[BatchId, Counted]:

        def ask(session: ClientSession) -> dict[BatchId, Counted]:
            wanted = {flag: True, "_id": {"$gt": BATCHES + (after or "")}}
            found = self._database["counters"].find(wanted, {"_id": 1}, session=session)
            ids = [d["_id"].removeprefix(BATCHES) for d in found.sort("_id").limit(limit)]
            return sums(self._database, ids, session)

        return self._database.read_at_once(ask)

    def _unmark(self, marks: Document) -> None:
        """Take a mark away, unless it was renewed since it was read."""
        seen = {"_id": marks.get("_id"), "seen": marks.get("seen")}
        change = {"$unset": {"is_due": "", "seen": ""}}
        self._database.write(lambda: self._database["counters"].update_one(seen, change))


# -- documents -------------------------------------------------------------------------------


def _batch_of(document: Document) -> Batch:
    return _read_batch(document["document"])


def _inserted(batch: Batch) -> Document:
    document = {
        "_id": batch.id,
        "user": batch.user,
        "key": None if batch.key is None else key_of(batch.user, batch.key),
        "name": batch.name.casefold(),
        "labels": [label(*item) for item in batch.labels.items()] or None,
        "created": batch.created,
        **_changing(batch, encode(batch)),
    }
    return {name: value for name, value in document.items() if value is not None}


def _changing(batch: Batch, document: bytes, shape: str = SHAPE) -> Document:
    if len(document) > LARGEST:
        raise TooLarge(
            f"The batch would take {len(document):,} bytes in the store; at most {LARGEST:,} can "
            "be kept of one. Send its parameters as a table, and large content as files."
        )
    return {
        "version": batch.version,
        "shape": shape,
        "live": batch.done is None,
        "silent": silent_since(batch),
        "blobs": sorted(batch_blobs(batch)) or None,
        "size": len(document),
        "document": document,
    }


def _updated(batch: Batch, stored: Document, entry: CommitEntry) -> Change:
    document, shape = encode(batch), SHAPE
    if stored["shape"] != SHAPE:
        document, is_mixed = carry(document, stored["document"], _read_batch)
        shape = "" if is_mixed else SHAPE
    fields = _changing(batch, document, shape)
    entry.stored[batch.user] += fields["size"] - stored.get("size", 0)
    there = {name: value for name, value in fields.items() if value is not None}
    absent = {name: "" for name, value in fields.items() if value is None}
    return UpdateOne({"_id": batch.id}, {"$set": there, "$unset": absent})


def _marked(batch: Batch) -> Change:
    """Return the change that notes, beside its counters, when a batch is due."""
    marks = marks_of(batch)
    name = BATCHES + batch.id
    there: Document = {"of": name, "open_mark": marks.open, "waiting_mark": marks.waiting}
    change = {"$set": there | {"is_marked": True}}
    if max(marks.open, marks.waiting) < 0:  # it cannot be due, so nobody has to unmark it later
        change = {"$set": there, "$unset": {"is_marked": "", "is_due": "", "seen": ""}}
    return UpdateOne({"_id": name}, change, upsert=True)


# -- lists -----------------------------------------------------------------------------------


def search(query: BatchQuery) -> tuple[Document, str]:
    """Return the condition of a page, and the index to walk: a user has few batches, and few are live."""
    conditions: list[Document] = []
    if query.user is not None:
        conditions.append({"user": query.user})
    if query.live is not None:
        conditions.append({"live": query.live})
    if query.cursor is not None:
        conditions.append({"_id": {"$lt": query.cursor}})
    if query.since is not None:
        conditions.append({"created": {"$gte": query.since}})
    if query.until is not None:
        conditions.append({"created": {"$lt": query.until}})
    conditions += [{"labels": label(*item)} for item in query.labels.items()]
    if query.text:
        conditions.append({"$or": list(speaking_of(query.text))})
    index = "user" if query.user is not None else "live" if query.live is not None else "_id_"
    return {"$and": conditions} if conditions else {}, index
