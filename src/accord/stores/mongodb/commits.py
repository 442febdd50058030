"""Counters and notices, written in the same transaction as the tasks and batches that they belong to.

Two transactions that write one document disturb each other. So a counter is kept in shares: each transaction
adds to its own, and readers sum them up. Whether a batch is due follows from the sum, so each writer looks
after its commit; if it dies before, the leader's next full look finds the batch (``batches``).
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
from accord.core.lifecycle.batch import BUCKET, BUCKETS, Counters
from accord.core.lifecycle.status import Status
from accord.core.model.errors import AccordError, Corrupt, Unavailable
from accord.core.model.ids import BatchId, UserName
from accord.core.model.serialization import Reader, encode
from accord.ports.store import Notice
from accord.stores.common import CounterChanges, Feeds
from accord.stores.mongodb.database import WHOLE, Change, Contended, Database, Document, write

T = TypeVar("T")
Counted = tuple[Counters, Document]
"""Counters, and what is noted beside them: when the batch is due."""

SHARES = 32
"""Shares of a counter: more than there are writers, so that few meet."""
LARGEST = 512 << 10
"""Bytes of the notices of one commit; where they are more, everybody looks at everything again."""
USERS, BATCHES = "user ", "batch "
"""Prefixes of the counters' names."""

_log = logs.get("store")


class CommitEntry:
    """The counters and notices of one commit."""

    def __init__(self, now: float) -> None:
        self.now = now
        self.fold = CounterChanges()
        self.stored: Counter[str] = Counter()
        """Bytes that are added to what each user has stored: the sum of the fields ``size``."""
        self.notices: list[Notice] = []

    def leave(self, state: Document) -> None:
        """A task of that state is removed, or replaced."""
        self.fold.leave(state["user"], state["status"], state.get("batch"))
        self.stored[state["user"]] -= state.get("size", 0)

    def batches(self) -> list[BatchId]:
        """Return the batches that are written, or whose counters change."""
        counted = [BatchId(batch) for (batch, _), number in self.fold.batches.items() if number]
        written = [notice.batch for notice in self.notices if notice.batch is not None]
        return list(dict.fromkeys([*counted, *written]))


class Commits:
    """The commits of one store. Any thread may call it."""

    def __init__(self, database: Database, feeds: Feeds, store: ObjectId) -> None:
        self._database = database
        self._feeds = feeds
        self._store = store
        """The id of the store that commits: its own feeds are told at once."""
        self._free: deque[int] = deque()
        """Shares that served well, and that no transaction of this store has at the moment."""

    def commit(
        self, now: float, work: Callable[[CommitEntry, ClientSession], T], *, hurried: bool = False
    ) -> T:
        """Return what ``work`` returns in a transaction, with the counters and notices that it enters.

        If nobody knows the outcome, the own feeds look at everything again.
        """
        try:
            share = self._free.pop()
        except IndexError:
            share = os.urandom(1)[0] % SHARES

        def whole(session: ClientSession) -> tuple[T, CommitEntry]:
            nonlocal share
            entry = CommitEntry(now)
            result = work(entry, session)
            try:
                write(self._database["counters"], [*_changes(entry, share)], session)
                if entry.notices:
                    write(self._database["notices"], [self._note(entry.notices, share)], session)
            except OperationFailure:  # another has this share
                share = os.urandom(1)[0] % SHARES
                raise
            return result, entry

        try:
            result, entry = self._database.transact(whole, hurried=hurried)
            self._tell(entry, share)
        except Unavailable as error:
            if not isinstance(error, Contended):
                self._feeds.tell([Notice()])
            raise
        finally:
            self._free.append(share)
        return result

    def _tell(self, entry: CommitEntry, share: int) -> None:
        """Tell of what was committed, and of the batches that are due now."""
        told = entry.notices
        try:
            told = [*told, *self._look(entry, share)]
        except AccordError as error:
            _log.warning(
                "Nobody could see whether batches are due; the leader will look at them all",
                extra={"action": "look_failed", "error": error.message},
            )
            told = [*told, Notice()]
        self._feeds.tell(told)

    def _look(self, entry: CommitEntry, share: int) -> list[Notice]:
        """Mark the batches that are due now for the leader; notices of those that were not told of."""
        found = self._database.read(lambda: sums(self._database, entry.batches()))
        due = mark_due(self._database, found)
        known = {notice.batch for notice in entry.notices}
        notices = [Notice(batch=id_) for id_ in due if id_ not in known]
        if notices:
            note = self._note(notices, share)
            self._database.write(lambda: self._database["notices"].bulk_write([note]))
        return notices

    def _note(self, notices: Sequence[Notice], share: int) -> Change:
        told = encode(notices)
        if len(told) > LARGEST:
            told = encode([Notice()])
        return ReplaceOne({"_id": share}, {"by": self._store, "told": told}, upsert=True)


# -- counters --------------------------------------------------------------------------------


def _changes(entry: CommitEntry, share: int) -> Iterator[Change]:
    """Yield what a commit adds to its share of the counters."""
    sizes = {USERS + user: size for user, size in entry.stored.items() if size}
    names = [*(BATCHES + batch for batch in entry.fold.ended), *sizes]
    added: dict[str, dict[str, int]] = {name: {} for name in names}
    for kind, changed in ((USERS, entry.fold.users), (BATCHES, entry.fold.batches)):
        for (name, status), number in changed.items():
            if number:
                added.setdefault(kind + name, {})[status] = number
    for name, numbers in added.items():
        ended = entry.fold.ended[name.removeprefix(BATCHES)] if name.startswith(BATCHES) else 0
        change = (
            _with_ends(name, numbers, ended, entry.now)
            if ended
            else _plain(name, numbers, sizes.get(name, 0))
        )
        yield UpdateOne({"_id": f"{name}/{share}"}, change, upsert=True)


def _plain(name: str, numbers: dict[str, int], size: int) -> Document:
    added = {f"counts.{status}": number for status, number in numbers.items()}
    if size:
        added["stored"] = size
    return {"$inc": added, "$setOnInsert": {"of": name}}


def _with_ends(name: str, numbers: dict[str, int], ended: int, now: float) -> list[Document]:
    """Return the same where tasks ended: the latest buckets are kept."""
    bucket = int(now // BUCKET)
    added = {status: _sum(f"$counts.{status}", number) for status, number in numbers.items()}
    former: Document = {"$objectToArray": {"$ifNull": ["$ended", {}]}}
    late = {"$filter": {"input": former, "cond": {"$gt": ["$$this.k", _bucket(bucket - BUCKETS)]}}}
    now_ended = {_bucket(bucket): _sum(f"$ended.{_bucket(bucket)}", ended)}
    return [
        {
            "$set": {
                "of": {"$literal": name},
                "counts": {"$mergeObjects": ["$counts", added]},
                "ended": {"$mergeObjects": [{"$arrayToObject": late}, now_ended]},
            }
        }
    ]


def _sum(field: str, number: int) -> Document:
    return {"$add": [{"$ifNull": [field, 0]}, number]}


def _bucket(number: int) -> str:
    """Return the name of a bucket; names sort as their numbers do."""
    return f"{number:012d}"


def sums(
    database: Database, batches: Sequence[BatchId], session: ClientSession | None = None
) -> dict[BatchId, Counted]:
    """Return the counters of batches from their shares, and what else is noted of each."""
    found: dict[BatchId, Counted] = {id_: (Counters(), {}) for id_ in batches}
    of = {"of": {"$in": [BATCHES + id_ for id_ in batches]}}
    shares = database["counters"].find(of, session=session, batch_size=WHOLE) if batches else ()
    for document in shares:
        id_ = BatchId(document["of"].removeprefix(BATCHES))
        counters, marks = found[id_]
        if document["_id"] == document["of"]:
            found[id_] = (counters, document)
        else:
            found[id_] = (_added(counters, document), marks)
    return found


def _added(counters: Counters, share: Document) -> Counters:
    counts, ended = dict(counters.counts), dict(counters.ended)
    for status, number in share.get("counts", {}).items():
        counts[Status(status)] = counts.get(Status(status), 0) + number
    for name, number in share.get("ended", {}).items():
        ended[int(name)] = ended.get(int(name), 0) + number
    oldest = max(ended, default=0) - BUCKETS
    return Counters(
        counts={status: n for status, n in counts.items() if n},
        ended={bucket: n for bucket, n in sorted(ended.items()) if bucket > oldest},
    )


def is_due(counters: Counters, marks: Document) -> bool:
    return bool(marks) and (
        counters.open <= marks["open_mark"] or counters.waiting <= marks["waiting_mark"]
    )


def mark_due(database: Database, found: Mapping[BatchId, Counted]) -> list[BatchId]:
    """Mark those of these batches that are due, each with a new mark, and return them."""
    due = [id_ for id_, (counters, marks) in found.items() if is_due(counters, marks)]
    if due:
        marked = {"_id": {"$in": [BATCHES + id_ for id_ in due]}}
        change = {"$set": {"is_due": True, "seen": ObjectId()}}
        database.write(lambda: database["counters"].update_many(marked, change))
    return due


def counts(
    database: Database, user: UserName | None = None, batch: BatchId | None = None
) -> dict[Status, int]:
    """Return the number of tasks by status: of one batch, of one user, or of all."""
    of: Any = {"$gte": USERS, "$lt": USERS + "\x7f"}
    if batch is not None or user is not None:
        of = f"{USERS}{user}" if batch is None else BATCHES + batch
    total: dict[Status, int] = {}
    for share in database["counters"].find({"of": of}):
        for status, number in share.get("counts", {}).items():
            total[Status(status)] = total.get(Status(status), 0) + number
    return {status: number for status, number in total.items() if number}


def stored(database: Database) -> dict[UserName, int]:
    """Return the bytes of the documents of each user."""
    shares = {"$match": {"of": {"$gte": USERS, "$lt": USERS + "\x7f"}}}
    total = {"$group": {"_id": "$of", "stored": {"$sum": "$stored"}}}
    found = database["counters"].aggregate([shares, total])
    return {UserName(d["_id"].removeprefix(USERS)): d["stored"] for d in found if d["stored"]}


_read_notices = Reader(tuple[Notice, ...])

HELD = 1000
"""Milliseconds for which a server holds a question that has no answer yet."""
POLL = 2.0
"""Seconds after which everybody looks again while there is no stream."""

Stream = CollectionChangeStream[dict[str, Any]]


class RemoteFeed:
    """Tells the feeds of a store what other judicators write.

    A change stream brings their notices, in order, once a majority has them. It is resumed over a fail-over.
    Where it cannot be, or there is none for a while, subscribers are told to look at everything again, now
    and then until it is back.
    """

    def __init__(self, database: Database, feeds: Feeds, store: ObjectId) -> None:
        self._notices = database["notices"]
        self._feeds = feeds
        self._of_others = [{"$match": {"fullDocument.by": {"$exists": True, "$ne": store}}}]
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._begun = False
        self._token: Any = None
        """The point at which the stream is resumed; None: nobody knows what was missed."""

    def begin(self) -> None:
        """Listen from now on; does nothing where it does already."""
        with self._lock:
            if self._begun:
                return
            self._begun = True
            stream = self._opened()
        threading.Thread(
            target=self._listen, args=(stream,), name="store-feed", daemon=True
        ).start()

    def stop(self) -> None:
        self._stopped.set()

    def _listen(self, stream: Stream | None) -> None:
        while not self._stopped.is_set():
            if stream is None:
                stream = self._again()
            elif not self._told(stream):
                stream = None
        if stream is not None:
            _close(stream)

    def _told(self, stream: Stream) -> bool:
        """Tell what comes next, if anything does; whether the stream goes on."""
        try:
            change = stream.try_next()
        except InvalidOperation:  # the client was closed, and so is the store
            self._stopped.set()
            return False
        except PyMongoError as error:
            _log.info("The change stream broke", extra={"action": "feed", "error": str(error)})
            _close(stream)
            return False
        self._token = stream.resume_token
        if change is not None:
            self._feeds.tell(_notices(change["fullDocument"]))
        return stream.alive

    def _again(self) -> Stream | None:
        """Return another stream, which goes on where the last one ended, or has everybody look again."""
        resumes = self._token is not None
        stream = self._opened()
        if stream is None or not resumes:
            self._feeds.tell([Notice()])
        if stream is None:
            self._stopped.wait(POLL)
        return stream

    def _opened(self) -> Stream | None:
        try:
            return self._notices.watch(
                self._of_others, max_await_time_ms=HELD, resume_after=self._token
            )
        except ConnectionFailure:  # nobody is the primary at the moment
            return None
        except PyMongoError as error:
            _log.warning(
                "There is no change stream; everything is looked at now and then until there is",
                extra={"action": "feed_broken", "error": str(error)},
            )
            self._token = None  # the servers may have forgotten what it stands for
            return None


def _notices(document: Document) -> Sequence[Notice]:
    """Return the notices of a document; one for "look at everything" if it cannot be read."""
    try:
        return _read_notices(document["told"])
    except Corrupt as error:
        _log.warning(
            "What another judicator wrote cannot be read; everything is looked at",
            extra={"action": "notice_unread", "error": error.message},
        )
        return (Notice(),)


def _close(stream: Stream) -> None:
    with suppress(PyMongoError):  # the server forgets it anyway
        stream.close()
