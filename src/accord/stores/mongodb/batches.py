"""The batch methods of the MongoDB store. A batch's task counts and due flag are in the
``counters`` collection, apart from its document.

A batch is *due* when it needs its next step, such as generating more tasks.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TypeAlias

from pymongo import DESCENDING, UpdateOne
from pymongo.client_session import ClientSession

from accord.core.lifecycle.batch import (
    Batch,
    BatchCounters,
    BatchQuery,
    batch_blobs,
    due_thresholds,
)
from accord.core.lifecycle.status import Status
from accord.core.model.errors import TooLarge
from accord.core.model.ids import BatchId, TaskId
from accord.core.model.serialization import (
    Decoder,
    encode,
    preserve_unknown_fields,
    schema_fingerprint,
)
from accord.core.model.task import Task
from accord.ports.store import BatchStore, ChangeNotice
from accord.stores.common import idle_since, next_version
from accord.stores.mongodb.commits import (
    BATCH_COUNTER_PREFIX,
    CommitEffects,
    CounterState,
    TransactionRunner,
    flag_due,
    is_due,
    read_batch_counters,
)
from accord.stores.mongodb.database import (
    Database,
    Document,
    DuplicateKey,
    WriteOperation,
    bulk_write,
    insert_documents,
)
from accord.stores.mongodb.queues import batch_tasks_query
from accord.stores.mongodb.search import text_conditions
from accord.stores.mongodb.server_time import ClusterClock
from accord.stores.mongodb.tasks import TaskWriter, encode_label, retry_on_duplicate, scoped_key

_read_batch = Decoder(Batch)

BATCH_SHAPE = schema_fingerprint(Batch)
MAX_BATCH_DOCUMENT_BYTES = 1 << 20
FULL_SCAN_INTERVAL_SECONDS = 10.0
"""How often all batches that could be due are checked."""
PAGE_SIZE = 200

BatchWithCounters: TypeAlias = tuple[Batch, BatchCounters]


class MongoBatchStore(BatchStore):
    """Batch reads and writes on MongoDB."""

    def __init__(
        self, database: Database, tasks: TaskWriter, commits: TransactionRunner, time: ClusterClock
    ) -> None:
        self._database = database
        self._tasks = tasks
        self._commits = commits
        self._time = time
        self._last_full_scan = time.now()

    # -- writing -------------------------------------------------------------------------

    def put_batch(self, batch: Batch) -> Batch:
        document = _new_document(batch)

        def work(effects: CommitEffects, session: ClientSession) -> Batch:
            insert_documents(self._database["batches"], [document], session)
            bulk_write(self._database["counters"], [_thresholds_update(batch)], session)
            effects.stored_bytes[batch.user] = document["size"]
            effects.notices.append(ChangeNotice(batch=batch.id))
            return batch

        while True:
            try:
                return self._commits.commit(self._time.now(), work)
            except DuplicateKey:
                existing = self._find_conflicting(batch)
                if existing is not None:  # otherwise it was just deleted: retry
                    return existing

    def _find_conflicting(self, batch: Batch) -> Batch | None:
        conditions: list[Document] = [{"_id": batch.id}]
        if batch.key is not None:
            conditions.append({"key": scoped_key(batch.user, batch.key)})
        documents = self._database.read(
            lambda: list(self._database["batches"].find({"$or": conditions}).limit(2))
        )
        documents.sort(key=lambda document: bool(document["_id"] != batch.id))
        return _decode_batch(documents[0]) if documents else None

    def apply_batches(self, changed: Sequence[Batch]) -> list[bool]:
        if not changed:
            return []

        def work(effects: CommitEffects, session: ClientSession) -> list[bool]:
            applied = self._update_batches(changed, effects, session)
            effects.notices += [
                ChangeNotice(batch=b.id) for b, w in zip(changed, applied, strict=True) if w
            ]
            return applied

        return self._commits.commit(self._time.now(), work)

    def add_to_batch(self, batch: Batch, tasks: Sequence[Task]) -> bool:
        rows = self._tasks.prepare_tasks(tasks)
        now = self._time.now()

        def work(check_duplicates: bool, effects: CommitEffects, session: ClientSession) -> bool:  # noqa: FBT001  # callback
            (applied,) = self._update_batches([batch], effects, session)
            if applied:
                self._tasks.add_in_transaction([(rows, now)], check_duplicates, effects, session)
                effects.notices.append(ChangeNotice(batch=batch.id))
            return applied

        return retry_on_duplicate(
            lambda check_duplicates: self._commits.commit(now, partial(work, check_duplicates))
        )

    def _update_batches(
        self, changed: Sequence[Batch], effects: CommitEffects, session: ClientSession
    ) -> list[bool]:
        """Compare-and-swap each batch. Of several updates to one version of a batch, the first wins."""
        query = {"_id": {"$in": [batch.id for batch in changed]}}
        stored = {d["_id"]: d for d in self._database["batches"].find(query, session=session)}
        winners: dict[BatchId, Batch] = {}

        def stage_update(batch: Batch) -> bool:
            staged = winners.get(batch.id)
            version = staged.version if staged else stored.get(batch.id, {}).get("version")
            if batch.version != version:
                return False
            winners[batch.id] = next_version(batch)
            return True

        applied = [stage_update(batch) for batch in changed]
        if winners:
            updates = [
                _batch_update(batch, stored[batch_id], effects)
                for batch_id, batch in winners.items()
            ]
            bulk_write(self._database["batches"], updates, session)
            threshold_updates = [_thresholds_update(batch) for batch in winners.values()]
            bulk_write(self._database["counters"], threshold_updates, session)
        return applied

    def recount(self, batch: BatchId) -> bool:
        """Recount a batch's tasks and return whether its counters were wrong.

        The difference between the counters and the true counts is the same in every snapshot,
        regardless of concurrent writes. It is applied as a delta, and the ``recounts`` field
        ensures that this happens only once.
        """

        def query(session: ClientSession) -> tuple[BatchCounters, Document, dict[Status, int]]:
            counters, thresholds = read_batch_counters(self._database, [batch], session)[batch]
            return (
                counters,
                thresholds,
                self._count_tasks_by_status(batch, session) if thresholds else {},
            )

        counters, thresholds, counts = self._database.read_snapshot(query)
        if not thresholds or counters.counts == counts:
            return False

        def work(effects: CommitEffects, session: ClientSession) -> bool:
            recounts = thresholds.get("recounts", 0)
            result = self._database["counters"].update_one(
                {"_id": BATCH_COUNTER_PREFIX + batch, "recounts": recounts or None},
                {"$set": {"recounts": recounts + 1}},
                session=session,
            )
            if result.matched_count:
                effects.notices.append(ChangeNotice(batch=batch))
                for status in {*counts, *counters.counts}:
                    drift = counts.get(status, 0) - counters.counts.get(status, 0)
                    effects.deltas.batches[batch, status.value] = drift
            return bool(result.matched_count)

        return self._commits.commit(self._time.now(), work)

    def _count_tasks_by_status(
        self, batch_id: BatchId, session: ClientSession
    ) -> dict[Status, int]:
        groups = self._database["tasks"].aggregate(
            [
                {"$match": {"in_batch": True, "batch": batch_id}},
                {"$group": {"_id": "$status", "number": {"$sum": 1}}},
            ],
            hint="batch_status",
            session=session,
        )
        return {Status(document["_id"]): document["number"] for document in groups}

    def purge_batch(self, batch_id: BatchId) -> bool:
        def work(effects: CommitEffects, session: ClientSession) -> bool:
            in_batch = {"in_batch": True, "batch": batch_id}
            if self._database["tasks"].find_one(in_batch, {"_id": 1}, session=session):
                return False
            projection = {"user": 1, "size": 1}
            deleted = self._database["batches"].find_one_and_delete(
                {"_id": batch_id}, projection, session=session
            )
            if deleted:
                effects.stored_bytes[deleted["user"]] = -deleted.get("size", 0)
                self._database["counters"].delete_many(
                    {"counter": BATCH_COUNTER_PREFIX + batch_id}, session=session
                )
                effects.notices.append(ChangeNotice(batch=batch_id))
            return deleted is not None

        return self._commits.commit(self._time.now(), work)

    # -- reading -------------------------------------------------------------------------

    def _find_batches(
        self, condition: Document, limit: int = 0, hint: str | None = None
    ) -> list[BatchWithCounters]:
        """Return matching batches with their counters, newest first, from one snapshot."""

        def query(session: ClientSession) -> list[BatchWithCounters]:
            cursor = self._database["batches"].find(condition, session=session, hint=hint)
            documents = list(cursor.sort("_id", DESCENDING).limit(limit))
            counter_states = read_batch_counters(
                self._database, [document["_id"] for document in documents], session
            )
            return [
                (_decode_batch(document), counter_states[document["_id"]][0])
                for document in documents
            ]

        return self._database.read_snapshot(query)

    def batches(self, ids: Sequence[BatchId]) -> dict[BatchId, BatchWithCounters]:
        rows = self._find_batches({"_id": {"$in": list(ids)}}) if ids else []
        return {batch.id: (batch, counters) for batch, counters in rows}

    def search_batches(self, query: BatchQuery) -> list[BatchWithCounters]:
        condition, index = search_filter(query)
        return self._find_batches(condition, query.limit, index)

    def batch_tasks(
        self,
        batch: BatchId,
        statuses: Sequence[Status] = (),
        after: TaskId | None = None,
        limit: int = 100,
    ) -> list[Task]:
        return batch_tasks_query(batch, statuses, after, limit).read_tasks(self._database)

    def stale_batches(self, before: float, limit: int) -> list[Batch]:
        batches = self._database["batches"]
        documents = self._database.read(
            lambda: list(
                batches.find({"idle_since": {"$lt": before}}).sort("idle_since").limit(limit)
            )
        )
        return [_decode_batch(document) for document in documents]

    def due_batches(self, limit: int, after: BatchId | None = None) -> list[BatchWithCounters]:
        """Return due batches in ID order, and clear the flag of those that are no longer due."""
        now = self._time.now()
        if after is None and now >= self._last_full_scan + FULL_SCAN_INTERVAL_SECONDS:
            self._last_full_scan = now
            self._flag_missed_due_batches()
        due: list[BatchWithCounters] = []
        while True:
            remaining = limit - len(due)
            flagged = self._read_flagged("is_due", after, remaining)
            batches = self.batches(list(flagged))
            for batch_id, (counters, thresholds) in flagged.items():
                if batch_id in batches and is_due(counters, thresholds):
                    due.append((batches[batch_id][0], counters))
                else:
                    self._clear_due_flag(thresholds)
            if len(flagged) < remaining or len(due) == limit:
                return due
            after = max(flagged)

    def _flag_missed_due_batches(self) -> None:
        """Flag due batches whose writer died between its commit and its due check."""
        after: BatchId | None = None
        while True:
            counter_states = self._read_flagged("has_thresholds", after, PAGE_SIZE)
            unflagged = {
                i: state for i, state in counter_states.items() if not state[1].get("is_due")
            }
            flag_due(self._database, unflagged)
            if len(counter_states) < PAGE_SIZE:
                return
            after = max(counter_states)

    def _read_flagged(
        self, flag: str, after: BatchId | None, limit: int
    ) -> dict[BatchId, CounterState]:

        def query(session: ClientSession) -> dict[BatchId, CounterState]:
            condition = {flag: True, "_id": {"$gt": BATCH_COUNTER_PREFIX + (after or "")}}
            cursor = self._database["counters"].find(condition, {"_id": 1}, session=session)
            ids = [
                d["_id"].removeprefix(BATCH_COUNTER_PREFIX) for d in cursor.sort("_id").limit(limit)
            ]
            return read_batch_counters(self._database, ids, session)

        return self._database.read_snapshot(query)

    def _clear_due_flag(self, thresholds: Document) -> None:
        """Clear the due flag, unless it was set again since it was read."""
        unchanged = {"_id": thresholds.get("_id"), "due_token": thresholds.get("due_token")}
        change = {"$unset": {"is_due": "", "due_token": ""}}
        self._database.write(lambda: self._database["counters"].update_one(unchanged, change))


# -- documents -------------------------------------------------------------------------------


def _decode_batch(document: Document) -> Batch:
    return _read_batch(document["document"])


def _new_document(batch: Batch) -> Document:
    document = {
        "_id": batch.id,
        "user": batch.user,
        "key": None if batch.key is None else scoped_key(batch.user, batch.key),
        "name": batch.name.casefold(),
        "labels": [encode_label(*item) for item in batch.labels.items()] or None,
        "created": batch.created,
        **_mutable_fields(batch, encode(batch)),
    }
    return {name: value for name, value in document.items() if value is not None}


def _mutable_fields(batch: Batch, document: bytes, shape: str = BATCH_SHAPE) -> Document:
    if len(document) > MAX_BATCH_DOCUMENT_BYTES:
        raise TooLarge(
            f"The batch would take {len(document):,} bytes in the store; the limit is "
            f"{MAX_BATCH_DOCUMENT_BYTES:,}. Send its parameters as a table, and large content as "
            "files."
        )
    return {
        "version": batch.version,
        "shape": shape,
        "live": batch.done is None,
        "idle_since": idle_since(batch),
        "blobs": sorted(batch_blobs(batch)) or None,
        "size": len(document),
        "document": document,
    }


def _batch_update(batch: Batch, stored: Document, effects: CommitEffects) -> WriteOperation:
    document = encode(batch)
    shape = BATCH_SHAPE
    if stored["shape"] != BATCH_SHAPE:
        document, is_mixed = preserve_unknown_fields(document, stored["document"], _read_batch)
        shape = "" if is_mixed else BATCH_SHAPE
    fields = _mutable_fields(batch, document, shape)
    effects.stored_bytes[batch.user] += fields["size"] - stored.get("size", 0)
    present = {name: value for name, value in fields.items() if value is not None}
    absent = {name: "" for name, value in fields.items() if value is None}
    return UpdateOne({"_id": batch.id}, {"$set": present, "$unset": absent})


def _thresholds_update(batch: Batch) -> WriteOperation:
    """Return the update that stores, beside a batch's counters, the thresholds at which it is due."""
    thresholds = due_thresholds(batch)
    name = BATCH_COUNTER_PREFIX + batch.id
    fields: Document = {
        "counter": name,
        "open_threshold": thresholds.open,
        "pending_threshold": thresholds.pending,
    }
    change = {"$set": fields | {"has_thresholds": True}}
    # The batch can never be due, so clear its flags now.
    if max(thresholds.open, thresholds.pending) < 0:
        change = {"$set": fields, "$unset": {"has_thresholds": "", "is_due": "", "due_token": ""}}
    return UpdateOne({"_id": name}, change, upsert=True)


# -- lists -----------------------------------------------------------------------------------


def search_filter(query: BatchQuery) -> tuple[Document, str]:
    """Return the filter for a page of batches, and the index to scan: by user or liveness if possible."""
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
    conditions += [{"labels": encode_label(*item)} for item in query.labels.items()]
    if query.search:
        conditions.append({"$or": list(text_conditions(query.search))})
    if query.user is not None:
        index = "user"
    elif query.live is not None:
        index = "live"
    else:
        index = "_id_"
    return {"$and": conditions} if conditions else {}, index
