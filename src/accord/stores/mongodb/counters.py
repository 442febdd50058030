"""The counters of users and batches, which change in the same transaction as their tasks.

Each has one document. That of a batch also holds the thresholds at which the batch is due, and a flag
that says whether it is.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator

from pymongo import ReplaceOne, UpdateOne
from pymongo.client_session import ClientSession

from accord.core.lifecycle.batch import Batch, BatchCounters, due_thresholds
from accord.core.model.ids import BatchId, UserName
from accord.stores.common import CounterDeltas
from accord.stores.mongodb.database import (
    UNLIMITED_BATCH_SIZE,
    Database,
    Document,
    WriteOperation,
    bulk_write,
)

USER_COUNTER_PREFIX = "user "
BATCH_COUNTER_PREFIX = "batch "
"""Prefixes of the counters' IDs."""
_ALL_USERS = {"_id": {"$gte": USER_COUNTER_PREFIX, "$lt": USER_COUNTER_PREFIX + "\x7f"}}


class CounterChanges:
    """What one transaction changes in the counters."""

    def __init__(self) -> None:
        self.deltas = CounterDeltas()
        self.stored_bytes: Counter[str] = Counter()
        """Change in each user's stored bytes (the sum of the ``size`` fields)."""
        self.batches: dict[BatchId, Batch] = {}
        """The batches that are written, whose thresholds may have changed."""

    def add_task(self, fields: Document, previous_status: str | None) -> None:
        """Count a task that is being written. ``previous_status`` is None for a new task."""
        self.deltas.increment(fields["user"], fields["status"], fields["batch"])
        self.deltas.count_completion(fields["status"], fields["batch"], previous_status)
        self.stored_bytes[fields["user"]] += fields["size"]

    def subtract_task(self, state: Document) -> None:
        """Subtract a task that is being deleted or replaced."""
        self.deltas.decrement(state["user"], state["status"], state.get("batch"))
        self.stored_bytes[state["user"]] -= state.get("size", 0)

    def write(self, database: Database, now: float, session: ClientSession) -> list[BatchId]:
        """Store the changes, and return the batches whose counters changed and that are now due."""
        deltas = self.deltas.group_by_batch()
        documents = read_batch_documents(database, {*deltas, *self.batches}, session)
        for batch_id, document in documents.items():
            if batch := self.batches.get(batch_id):
                thresholds = due_thresholds(batch)
                document["open_threshold"] = thresholds.open
                document["pending_threshold"] = thresholds.pending
            counters = decode_counters(document).with_deltas(
                deltas.get(batch_id, {}), self.deltas.ended[batch_id], now
            )
            store_counters(document, counters)
        updates = [ReplaceOne({"_id": d["_id"]}, d, upsert=True) for d in documents.values()]
        bulk_write(database["counters"], [*updates, *self._update_users()], session)
        return [
            batch_id
            for batch_id, changes in deltas.items()
            if any(changes.values()) and "is_due" in documents[batch_id]
        ]

    def _update_users(self) -> Iterator[WriteOperation]:
        increments = {user: {"stored_bytes": n} for user, n in self.stored_bytes.items() if n}
        for (user, status), delta in self.deltas.users.items():
            if delta:
                increments.setdefault(user, {})[f"counts.{status}"] = delta
        for user, amounts in increments.items():
            yield UpdateOne({"_id": USER_COUNTER_PREFIX + user}, {"$inc": amounts}, upsert=True)


def decode_counters(document: Document) -> BatchCounters:
    return BatchCounters(
        counts={key: n for key, n in document.get("counts", {}).items() if n},
        ended={int(bucket): n for bucket, n in document.get("ended", {}).items()},
    )


def store_counters(document: Document, counters: BatchCounters) -> None:
    """Put a batch's counters into its counter document, and set or clear the due flag."""
    document["counts"] = dict(counters.counts)
    document["ended"] = {str(bucket): n for bucket, n in counters.ended.items()}
    document.pop("is_due", None)
    # A restore writes a batch's tasks before the batch, so the thresholds may be missing.
    has_few_open = counters.open <= document.get("open_threshold", -1)
    if has_few_open or counters.pending <= document.get("pending_threshold", -1):
        document["is_due"] = True


def read_batch_documents(
    database: Database, batches: Collection[BatchId], session: ClientSession | None = None
) -> dict[BatchId, Document]:
    """Return the counter document of each batch. That of a batch without one has only its ID."""
    by_name = {BATCH_COUNTER_PREFIX + batch_id: batch_id for batch_id in batches}
    documents: dict[BatchId, Document] = {batch: {"_id": name} for name, batch in by_name.items()}
    if by_name:
        cursor = database["counters"].find(
            {"_id": {"$in": [*by_name]}}, session=session, batch_size=UNLIMITED_BATCH_SIZE
        )
        documents.update((by_name[document["_id"]], document) for document in cursor)
    return documents


def read_status_counts(
    database: Database, user: UserName | None = None, batch: BatchId | None = None
) -> dict[str, int]:
    """Return the number of tasks by status key: of one batch, of one user, or of all."""
    query: Document = _ALL_USERS
    if batch is not None:
        query = {"_id": BATCH_COUNTER_PREFIX + batch}
    elif user is not None:
        query = {"_id": USER_COUNTER_PREFIX + user}
    total: Counter[str] = Counter()
    for document in database["counters"].find(query, batch_size=UNLIMITED_BATCH_SIZE):
        total.update(decode_counters(document).counts)
    return {status: number for status, number in total.items() if number}


def read_stored_bytes(database: Database) -> dict[UserName, int]:
    """Return the total document size of each user."""
    documents = database["counters"].find(
        _ALL_USERS, ["stored_bytes"], batch_size=UNLIMITED_BATCH_SIZE
    )
    return {
        UserName(document["_id"].removeprefix(USER_COUNTER_PREFIX)): document["stored_bytes"]
        for document in documents
        if document.get("stored_bytes")
    }
