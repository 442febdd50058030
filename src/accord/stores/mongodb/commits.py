"""Write task counters and change notices in the same MongoDB transaction as their tasks and
batches.

A *notice* tells subscribers, in this and other judicator (scheduler) processes, that a task or
batch was written. An empty notice tells them to *rescan*: to assume that anything may have changed.

Transactions that write the same document conflict, so counters are sharded: each transaction
increments one shard, and readers sum them. Whether a batch is due (needs its next step) depends on
the sum, so each writer checks after its commit. If the writer dies before that check, a periodic
scan of all batches finds the due one.
"""

from __future__ import annotations

import os
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, TypeVar

from bson import ObjectId
from pymongo import ReplaceOne, UpdateOne
from pymongo.change_stream import CollectionChangeStream
from pymongo.client_session import ClientSession
from pymongo.errors import ConnectionFailure, InvalidOperation, OperationFailure, PyMongoError

from accord import logs
from accord.core.lifecycle.batch import (
    MAX_THROUGHPUT_BUCKETS,
    THROUGHPUT_BUCKET_SECONDS,
    BatchCounters,
)
from accord.core.lifecycle.status import Status
from accord.core.model.errors import AccordError, Corrupt, Unavailable
from accord.core.model.ids import BatchId, UserName
from accord.core.model.serialization import Decoder, encode
from accord.ports.store import ChangeNotice
from accord.stores.common import CounterDeltas, FeedPublisher
from accord.stores.mongodb.database import (
    UNLIMITED_BATCH_SIZE,
    Database,
    Document,
    WriteConflict,
    WriteOperation,
    bulk_write,
)

T = TypeVar("T")
CounterState = tuple[BatchCounters, Document]
"""A batch's summed counters, and the document with its due thresholds and flags."""

COUNTER_SHARDS = 32
"""The number of shards of each counter. It is more than there are concurrent writers, so that
conflicts are rare.
"""
MAX_NOTICES_BYTES = 512 << 10
"""If a commit's notices are larger than this, subscribers are told to rescan instead."""
USER_COUNTER_PREFIX = "user "
BATCH_COUNTER_PREFIX = "batch "
"""Prefixes of the counters' names."""

_log = logs.get_logger("store")


class CommitEffects:
    """The counter deltas and notices that one transaction accumulates."""

    def __init__(self, now: float) -> None:
        self.now = now
        self.deltas = CounterDeltas()
        self.stored_bytes: Counter[str] = Counter()
        """Change in each user's stored bytes (the sum of the ``size`` fields)."""
        self.notices: list[ChangeNotice] = []

    def subtract_task(self, state: Document) -> None:
        """Subtract a task that is being deleted or replaced from the counters."""
        self.deltas.decrement(state["user"], state["status"], state.get("batch"))
        self.stored_bytes[state["user"]] -= state.get("size", 0)

    def affected_batches(self) -> list[BatchId]:
        """Return the batches that are written, or whose counters change."""
        recounted = [BatchId(batch) for (batch, _), delta in self.deltas.batches.items() if delta]
        written = [notice.batch for notice in self.notices if notice.batch is not None]
        return list(dict.fromkeys([*recounted, *written]))


class TransactionRunner:
    """Runs a store's transactions, including their counter updates and notices. Thread-safe."""

    def __init__(self, database: Database, feeds: FeedPublisher, store_id: ObjectId) -> None:
        self._database = database
        self._feeds = feeds
        self._store_id = store_id
        """Identifies this store's notices, which its own subscribers receive directly."""
        self._free_shards: deque[int] = deque()
        """Recently used shards that none of this store's transactions holds now."""

    def commit(
        self,
        now: float,
        work: Callable[[CommitEffects, ClientSession], T],
        *,
        fail_fast: bool = False,
    ) -> T:
        """Run ``work`` in a transaction, write the effects that it records, and return its result.

        If the outcome is unknown, local subscribers are told to rescan.
        """
        try:
            shard = self._free_shards.pop()
        except IndexError:
            shard = os.urandom(1)[0] % COUNTER_SHARDS

        def work_with_effects(session: ClientSession) -> tuple[T, CommitEffects]:
            nonlocal shard
            effects = CommitEffects(now)
            result = work(effects, session)
            try:
                bulk_write(self._database["counters"], [*_counter_updates(effects, shard)], session)
                if effects.notices:
                    bulk_write(
                        self._database["notices"],
                        [self._notices_update(effects.notices, shard)],
                        session,
                    )
            except OperationFailure:  # another transaction holds this shard
                shard = os.urandom(1)[0] % COUNTER_SHARDS
                raise
            return result, effects

        try:
            result, effects = self._database.transact(work_with_effects, fail_fast=fail_fast)
            self._publish(effects, shard)
        except Unavailable as error:
            if not isinstance(error, WriteConflict):
                self._feeds.publish([ChangeNotice()])
            raise
        finally:
            self._free_shards.append(shard)
        return result

    def _publish(self, effects: CommitEffects, shard: int) -> None:
        """Publish the commit's notices, and notices for the batches that are now due."""
        notices = effects.notices
        try:
            notices = [*notices, *self._flag_due_batches(effects, shard)]
        except AccordError as error:
            _log.warning(
                "Could not check for due batches; the leader will scan them all",
                extra={"action": "due_check_failed", "error": error.message},
            )
            notices = [*notices, ChangeNotice()]
        self._feeds.publish(notices)

    def _flag_due_batches(self, effects: CommitEffects, shard: int) -> list[ChangeNotice]:
        """Flag the batches that are now due, and return notices for those that the commit did not
        announce.
        """
        counter_states = self._database.read(
            lambda: read_batch_counters(self._database, effects.affected_batches())
        )
        due = flag_due(self._database, counter_states)
        notified = {notice.batch for notice in effects.notices}
        notices = [ChangeNotice(batch=batch_id) for batch_id in due if batch_id not in notified]
        if notices:
            update = self._notices_update(notices, shard)
            self._database.write(lambda: self._database["notices"].bulk_write([update]))
        return notices

    def _notices_update(self, notices: Sequence[ChangeNotice], shard: int) -> WriteOperation:
        encoded = encode(notices)
        if len(encoded) > MAX_NOTICES_BYTES:
            encoded = encode([ChangeNotice()])
        return ReplaceOne(
            {"_id": shard}, {"store_id": self._store_id, "notices": encoded}, upsert=True
        )


# -- counters --------------------------------------------------------------------------------


def _counter_updates(effects: CommitEffects, shard: int) -> Iterator[WriteOperation]:
    """Yield the updates that add a commit's deltas to its shard of each counter."""
    sizes = {
        USER_COUNTER_PREFIX + user: size for user, size in effects.stored_bytes.items() if size
    }
    names = [*(BATCH_COUNTER_PREFIX + batch for batch in effects.deltas.ended), *sizes]
    increments: dict[str, dict[str, int]] = {name: {} for name in names}
    for prefix, changed in (
        (USER_COUNTER_PREFIX, effects.deltas.users),
        (BATCH_COUNTER_PREFIX, effects.deltas.batches),
    ):
        for (name, status), delta in changed.items():
            if delta:
                increments.setdefault(prefix + name, {})[status] = delta
    for name, deltas in increments.items():
        ended = (
            effects.deltas.ended[name.removeprefix(BATCH_COUNTER_PREFIX)]
            if name.startswith(BATCH_COUNTER_PREFIX)
            else 0
        )
        change = (
            _completion_update(name, deltas, ended, effects.now)
            if ended
            else _increment_update(name, deltas, sizes.get(name, 0))
        )
        yield UpdateOne({"_id": f"{name}/{shard}"}, change, upsert=True)


def _increment_update(name: str, deltas: dict[str, int], size: int) -> Document:
    increments = {f"counts.{status}": delta for status, delta in deltas.items()}
    if size:
        increments["stored_bytes"] = size
    return {"$inc": increments, "$setOnInsert": {"counter": name}}


def _completion_update(name: str, deltas: dict[str, int], ended: int, now: float) -> list[Document]:
    """Return an update pipeline that also counts ended tasks by time bucket, keeping only recent buckets."""
    bucket = int(now // THROUGHPUT_BUCKET_SECONDS)
    new_counts = {
        status: _add_expression(f"$counts.{status}", delta) for status, delta in deltas.items()
    }
    buckets: Document = {"$objectToArray": {"$ifNull": ["$ended", {}]}}
    recent_buckets = {
        "$filter": {
            "input": buckets,
            "cond": {"$gt": ["$$this.k", _bucket_name(bucket - MAX_THROUGHPUT_BUCKETS)]},
        }
    }
    current_bucket = {
        _bucket_name(bucket): _add_expression(f"$ended.{_bucket_name(bucket)}", ended)
    }
    return [
        {
            "$set": {
                "counter": {"$literal": name},
                "counts": {"$mergeObjects": ["$counts", new_counts]},
                "ended": {"$mergeObjects": [{"$arrayToObject": recent_buckets}, current_bucket]},
            }
        }
    ]


def _add_expression(field: str, number: int) -> Document:
    return {"$add": [{"$ifNull": [field, 0]}, number]}


def _bucket_name(number: int) -> str:
    """Return a time bucket's field name, zero-padded so that names sort numerically."""
    return f"{number:012d}"


def read_batch_counters(
    database: Database, batches: Sequence[BatchId], session: ClientSession | None = None
) -> dict[BatchId, CounterState]:
    """Return each batch's counters, summed over the shards, and its thresholds document."""
    states: dict[BatchId, CounterState] = {batch_id: (BatchCounters(), {}) for batch_id in batches}
    query = {"counter": {"$in": [BATCH_COUNTER_PREFIX + batch_id for batch_id in batches]}}
    shards = (
        database["counters"].find(query, session=session, batch_size=UNLIMITED_BATCH_SIZE)
        if batches
        else ()
    )
    for document in shards:
        batch_id = BatchId(document["counter"].removeprefix(BATCH_COUNTER_PREFIX))
        counters, thresholds = states[batch_id]
        if document["_id"] == document["counter"]:
            states[batch_id] = (counters, document)
        else:
            states[batch_id] = (_add_shard(counters, document), thresholds)
    return states


def _add_shard(counters: BatchCounters, shard: Document) -> BatchCounters:
    counts = dict(counters.counts)
    ended = dict(counters.ended)
    for status, number in shard.get("counts", {}).items():
        counts[Status(status)] = counts.get(Status(status), 0) + number
    for name, number in shard.get("ended", {}).items():
        ended[int(name)] = ended.get(int(name), 0) + number
    oldest = max(ended, default=0) - MAX_THROUGHPUT_BUCKETS
    return BatchCounters(
        counts={status: n for status, n in counts.items() if n},
        ended={bucket: n for bucket, n in sorted(ended.items()) if bucket > oldest},
    )


def is_due(counters: BatchCounters, thresholds: Document) -> bool:
    return bool(thresholds) and (
        counters.open <= thresholds["open_threshold"]
        or counters.pending <= thresholds["pending_threshold"]
    )


def flag_due(database: Database, counter_states: Mapping[BatchId, CounterState]) -> list[BatchId]:
    """Flag the due ones among these batches and return them.

    Each flag gets a new token, so that a reader who saw an earlier flag does not clear this one.
    """
    due = [
        batch_id
        for batch_id, (counters, thresholds) in counter_states.items()
        if is_due(counters, thresholds)
    ]
    if due:
        query = {"_id": {"$in": [BATCH_COUNTER_PREFIX + batch_id for batch_id in due]}}
        change = {"$set": {"is_due": True, "due_token": ObjectId()}}
        database.write(lambda: database["counters"].update_many(query, change))
    return due


def read_status_counts(
    database: Database, user: UserName | None = None, batch: BatchId | None = None
) -> dict[Status, int]:
    """Return the number of tasks by status: of one batch, of one user, or of all."""
    counter_filter: Any = {"$gte": USER_COUNTER_PREFIX, "$lt": USER_COUNTER_PREFIX + "\x7f"}
    if batch is not None or user is not None:
        counter_filter = (
            f"{USER_COUNTER_PREFIX}{user}" if batch is None else BATCH_COUNTER_PREFIX + batch
        )
    total: dict[Status, int] = {}
    for shard in database["counters"].find({"counter": counter_filter}):
        for status, number in shard.get("counts", {}).items():
            total[Status(status)] = total.get(Status(status), 0) + number
    return {status: number for status, number in total.items() if number}


def read_stored_bytes(database: Database) -> dict[UserName, int]:
    """Return the total document size of each user."""
    match = {
        "$match": {"counter": {"$gte": USER_COUNTER_PREFIX, "$lt": USER_COUNTER_PREFIX + "\x7f"}}
    }
    group = {"$group": {"_id": "$counter", "stored_bytes": {"$sum": "$stored_bytes"}}}
    totals = database["counters"].aggregate([match, group])
    return {
        UserName(d["_id"].removeprefix(USER_COUNTER_PREFIX)): d["stored_bytes"]
        for d in totals
        if d["stored_bytes"]
    }


_read_notices = Decoder(tuple[ChangeNotice, ...])

STREAM_AWAIT_MILLISECONDS = 1000
"""How long the server holds a change stream request when there are no events."""
RESCAN_INTERVAL_SECONDS = 2.0
"""How often subscribers rescan while the change stream is down."""

ChangeStream = CollectionChangeStream[dict[str, Any]]


class ChangeStreamRelay:
    """Relays other judicators' notices to this store's subscribers.

    A change stream delivers them in order once they are majority-committed, and is resumed after a
    failover. If it cannot be resumed, subscribers are told to rescan, repeatedly until a stream is open
    again.
    """

    def __init__(self, database: Database, feeds: FeedPublisher, store_id: ObjectId) -> None:
        self._notices = database["notices"]
        self._feeds = feeds
        self._pipeline = [{"$match": {"fullDocument.store_id": {"$exists": True, "$ne": store_id}}}]
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._started = False
        self._resume_token: Any = None
        """The position from which the change stream can be resumed. None if there is no point to
        resume from, so events may have been missed.
        """

    def start(self) -> None:
        """Start listening. Idempotent."""
        with self._lock:
            if self._started:
                return
            self._started = True
            stream = self._try_open()
        threading.Thread(
            target=self._listen, args=(stream,), name="store-feed", daemon=True
        ).start()

    def stop(self) -> None:
        self._stopped.set()

    def _listen(self, stream: ChangeStream | None) -> None:
        while not self._stopped.is_set():
            if stream is None:
                stream = self._reopen()
            elif not self._relay_next(stream):
                stream = None
        if stream is not None:
            _close_stream(stream)

    def _relay_next(self, stream: ChangeStream) -> bool:
        """Publish the next event, if any. Return whether the stream is still open."""
        try:
            change = stream.try_next()
        except InvalidOperation:  # the client was closed, and so is the store
            self._stopped.set()
            return False
        except PyMongoError as error:
            _log.info(
                "The change stream broke", extra={"action": "feed_interrupted", "error": str(error)}
            )
            _close_stream(stream)
            return False
        self._resume_token = stream.resume_token
        if change is not None:
            self._feeds.publish(_decode_notices(change["fullDocument"]))
        return stream.alive

    def _reopen(self) -> ChangeStream | None:
        """Open a new stream. Unless it resumes the previous one, tell subscribers to rescan."""
        can_resume = self._resume_token is not None
        stream = self._try_open()
        if stream is None or not can_resume:
            self._feeds.publish([ChangeNotice()])
        if stream is None:
            self._stopped.wait(RESCAN_INTERVAL_SECONDS)
        return stream

    def _try_open(self) -> ChangeStream | None:
        try:
            return self._notices.watch(
                self._pipeline,
                max_await_time_ms=STREAM_AWAIT_MILLISECONDS,
                resume_after=self._resume_token,
            )
        except ConnectionFailure:  # there is no primary right now
            return None
        except PyMongoError as error:
            _log.warning(
                "Cannot open the change stream; polling until it is available",
                extra={"action": "feed_broken", "error": str(error)},
            )
            self._resume_token = None  # the token may have fallen out of the oplog
            return None


def _decode_notices(document: Document) -> Sequence[ChangeNotice]:
    """Return a document's notices, or a rescan notice if they cannot be decoded."""
    try:
        return _read_notices(document["notices"])
    except Corrupt as error:
        _log.warning(
            "Cannot decode another judicator's notices; rescanning",
            extra={"action": "notice_unreadable", "error": error.message},
        )
        return (ChangeNotice(),)


def _close_stream(stream: ChangeStream) -> None:
    with suppress(PyMongoError):  # the server times the cursor out anyway
        stream.close()
