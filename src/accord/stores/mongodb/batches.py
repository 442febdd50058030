"""The batch methods of the MongoDB store. A batch's task counts and due flag are in the
``counters`` collection, apart from its document.
"""

from __future__ import annotations

from collections.abc import Sequence

from pymongo import DESCENDING
from pymongo.client_session import ClientSession

from accord.core.lifecycle.batch import (
    Batch,
    BatchCounters,
    BatchQuery,
    batch_blobs,
    batch_expires_at,
)
from accord.core.lifecycle.status import Status
from accord.core.model.errors import Conflict, TooLarge
from accord.core.model.ids import BatchId, TaskId, UserName
from accord.core.model.serialization import (
    Decoder,
    encode,
    preserve_unknown_fields,
    schema_fingerprint,
)
from accord.core.model.task import Task
from accord.core.model.units import format_size
from accord.ports.store import BatchStore, Writes
from accord.stores.common import idle_since, subtract_counts
from accord.stores.mongodb.blob_index import Releases
from accord.stores.mongodb.counters import (
    BATCH_COUNTER_PREFIX,
    USER_COUNTER_PREFIX,
    CounterChanges,
    decode_counters,
    read_batch_documents,
)
from accord.stores.mongodb.database import (
    QUERY_TIMEOUT_MILLISECONDS,
    Database,
    Document,
    insert_documents,
)
from accord.stores.mongodb.queues import batch_tasks_query
from accord.stores.mongodb.search import text_conditions
from accord.stores.mongodb.tasks import encode_label, scoped_key

_read_batch = Decoder(Batch)

BATCH_SHAPE = schema_fingerprint(Batch)
MAX_BATCH_DOCUMENT_BYTES = 1 << 20

type BatchWithCounters = tuple[Batch, BatchCounters]


class MongoBatchStore(BatchStore):
    """Batch reads on MongoDB."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def batch_by_key(self, user: UserName, key: str) -> Batch | None:
        query = {"key": scoped_key(user, key)}
        document = self._database.read(lambda: self._database["batches"].find_one(query))
        return _decode_batch(document) if document else None

    def find_drift(self, batch: BatchId) -> dict[str, int]:
        def query(session: ClientSession) -> dict[str, int]:
            document = read_batch_documents(self._database, [batch], session)[batch]
            if "open_threshold" not in document:
                return {}
            counted = self._count_tasks_by_status(batch, session)
            return subtract_counts(counted, decode_counters(document).counts)

        return self._database.read_snapshot(query)

    def _count_tasks_by_status(self, batch_id: BatchId, session: ClientSession) -> dict[str, int]:
        groups = self._database["tasks"].aggregate(
            [
                {"$match": {"in_batch": True, "batch": batch_id}},
                {"$group": {"_id": "$status", "number": {"$sum": 1}}},
            ],
            hint="batch_status",
            session=session,
        )
        return {document["_id"]: document["number"] for document in groups}

    def _find_batches(
        self, condition: Document, limit: int = 0, hint: str | None = None
    ) -> list[BatchWithCounters]:
        """Return matching batches with their counters, newest first, from one snapshot."""

        def query(session: ClientSession) -> list[BatchWithCounters]:
            cursor = self._database["batches"].find(
                condition, session=session, hint=hint, max_time_ms=QUERY_TIMEOUT_MILLISECONDS
            )
            documents = list(cursor.sort("_id", DESCENDING).limit(limit))
            counters = read_batch_documents(
                self._database, [document["_id"] for document in documents], session
            )
            return [
                (_decode_batch(document), decode_counters(counters[document["_id"]]))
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

    def expired_batches(self, now: float, limit: int) -> list[Batch]:
        batches = self._database["batches"]
        condition = {"expires_at": {"$lte": now}}
        documents = self._database.read(
            lambda: list(batches.find(condition).sort("expires_at").limit(limit))
        )
        return [_decode_batch(document) for document in documents]

    def due_batches(self, limit: int, after: BatchId | None = None) -> list[BatchWithCounters]:
        condition = {"is_due": True, "_id": {"$gt": BATCH_COUNTER_PREFIX + (after or "")}}
        flagged = self._database.read(
            lambda: list(
                self._database["counters"].find(condition, ["_id"]).sort("_id").limit(limit)
            )
        )
        ids = [document["_id"].removeprefix(BATCH_COUNTER_PREFIX) for document in flagged]
        batches = self.batches(ids)
        return [batches[batch_id] for batch_id in ids if batch_id in batches]


# -- writing ---------------------------------------------------------------------------------


def write_batches(
    database: Database,
    writes: Writes,
    changes: CounterChanges,
    releases: Releases,
    session: ClientSession,
) -> None:
    """Insert and update the batches of a commit. Raises Conflict or TooLarge."""
    collection = database["batches"]
    documents = [_new_document(batch) for batch in writes.added_batches]
    insert_documents(collection, documents, session)
    for document in documents:
        changes.stored_bytes[document["user"]] += document["size"]
    for batch in writes.updated_batches:
        stored = collection.find_one({"_id": batch.id}, session=session)
        if stored is None or batch.version != stored["version"] + 1:
            raise Conflict
        collection.update_one(
            {"_id": batch.id}, _batch_update(batch, stored, changes), session=session
        )
        releases.add(stored, batch.created, batch_blobs(batch))
    changes.batches.update((b.id, b) for b in (*writes.added_batches, *writes.updated_batches))


def delete_batch(
    database: Database, batch_id: BatchId, releases: Releases, session: ClientSession
) -> bool:
    """Delete a batch with its counters, unless it still has tasks. Return whether it is gone."""
    if database["tasks"].find_one({"in_batch": True, "batch": batch_id}, ["_id"], session=session):
        return False
    deleted = database["batches"].find_one_and_delete(
        {"_id": batch_id}, ["user", "size", "blobs", "created"], session=session
    )
    if deleted:
        releases.add(deleted, deleted["created"], ())
        counters = database["counters"]
        counters.delete_one({"_id": BATCH_COUNTER_PREFIX + batch_id}, session=session)
        change = {"$inc": {"stored_bytes": -deleted.get("size", 0)}}
        counters.update_one({"_id": USER_COUNTER_PREFIX + deleted["user"]}, change, session=session)
    return True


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
            f"The batch would take more than {format_size(MAX_BATCH_DOCUMENT_BYTES)} in the store. "
            "Send its parameters as a table, and large content as "
            "files."
        )
    return {
        "version": batch.version,
        "shape": shape,
        "live": batch.done is None,
        "idle_since": idle_since(batch),
        "expires_at": batch_expires_at(batch),
        "blobs": sorted(batch_blobs(batch)) or None,
        "size": len(document),
        "document": document,
    }


def _batch_update(batch: Batch, stored: Document, changes: CounterChanges) -> Document:
    document = encode(batch)
    shape = BATCH_SHAPE
    if stored["shape"] != BATCH_SHAPE:
        document, is_mixed = preserve_unknown_fields(document, stored["document"], _read_batch)
        shape = "" if is_mixed else BATCH_SHAPE
    fields = _mutable_fields(batch, document, shape)
    changes.stored_bytes[batch.user] += fields["size"] - stored.get("size", 0)
    present = {name: value for name, value in fields.items() if value is not None}
    absent = {name: "" for name, value in fields.items() if value is None}
    return {"$set": present, "$unset": absent}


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
