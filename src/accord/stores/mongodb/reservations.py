"""Keeps judicators from claiming the same tasks.

A claim takes a whole transaction, during which other judicators still see its tasks as ready. So while
several are claiming, each first announces the range of ids that it is about to claim, with one atomic
write that is neither journaled nor waited for on other members. The others continue after that range.
Queues keep their order, and no judicator owns any part of one.

A reservation is only a hint: the compare-and-swap still decides. It expires by itself, so nothing has to
be cleaned up when a judicator fails. It covers only tasks that have never been changed, because the next
replica of a claimed task must be available to all at once. A judicator reserves a task only once:
otherwise an executor that keeps polling for tasks that it may not run would hide them from all others.
"""

from __future__ import annotations

import math
import threading
import zlib
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial

from bson import ObjectId
from pymongo import WriteConcern

from accord.clock import BackgroundLoop
from accord.core.model.ids import TaskId
from accord.ports.clock import Clock
from accord.ports.store import ChangeNotice
from accord.stores.mongodb.database import Database, Document

MIN_RESERVATION_SECONDS = 0.5
"""Longer than a claim usually takes. Also the delay of a task that is reserved but then not claimed."""
MAX_RESERVATION_SECONDS = 5.0
"""Reservations last longer while commits are slow. If they expired during their claims, the conflicts would
slow an overloaded cluster down further.
"""
_COMMITS_PER_RESERVATION = 3
CONTENTION_SECONDS = 10.0
"""Reservations are made for this long after another judicator has claimed a task."""
_FIRST_VERSION = 1
_DOCUMENTS = 64
"""Queues share this many documents, so that none is left behind when a queue disappears."""
_MAX_RANGES_PER_DOCUMENT = 32
_MAX_ATTEMPTS = 4
_MAX_REMEMBERED_TASKS = 20_000
_IDLE_SECONDS = 3600.0

FindTasks = Callable[[int, Sequence[Document]], list[Document]]
"""Returns at most so many ready tasks that match none of these filters, with ``ready`` and ``version``."""


class ClaimReservations:
    """One store's view of the reservations. Thread-safe.

    Args:
        now: returns the time of the cluster.
        publish: gets a notice for a queue when a reservation that hid its tasks may have expired.
    """

    def __init__(
        self,
        database: Database,
        clock: Clock,
        now: Callable[[], float],
        publish: Callable[[Sequence[ChangeNotice]], None],
    ) -> None:
        self._database = database
        self._collection = database["reservations"].with_options(
            write_concern=WriteConcern(w=1, j=False)
        )
        self._clock = clock
        self._now = now
        self._publish = publish
        self._owner = ObjectId()
        self._contended_until = -math.inf
        self._commit_seconds = 0.0
        """How long an update has taken recently. Rises at once, and falls gradually."""
        self._lock = threading.Lock()
        self._awaited: dict[int, tuple[float, ChangeNotice]] = {}
        """By queue hash: when (monotonic) to look at the queue again, and the notice that says so."""
        self._reserved_before: OrderedDict[TaskId, None] = OrderedDict()
        """The tasks that this store has reserved, the most recently found last."""
        self._loop = BackgroundLoop("reservations", self._publish_expired, clock)

    def observe_foreign_changes(self, notices: Sequence[ChangeNotice]) -> None:
        """Take note of the changes that another judicator has committed."""
        if any(notice.held_by for notice in notices):
            self._contended_until = self._clock.monotonic() + CONTENTION_SECONDS

    def observe_commit(self, seconds: float) -> None:
        """Take note of how long an update of tasks has taken, including the wait for its turn."""
        self._commit_seconds = max(seconds, (self._commit_seconds + seconds) / 2)

    def stop(self) -> None:
        self._loop.stop()

    def find_candidates(
        self, find: FindTasks, queues: Collection[str], limit: int
    ) -> list[Document]:
        """Return up to ``limit`` ready tasks that no other judicator is claiming, and reserve them."""
        if self._clock.monotonic() >= self._contended_until:
            return self._database.read(partial(find, limit, ()))
        queue_by_hash = {_hash(queue): queue for queue in queues}
        foreign = self._foreign_ranges(self._read_documents(queue_by_hash), queue_by_hash)
        won: list[Document] = []
        for _ in range(_MAX_ATTEMPTS):
            excluded = [_range_filter(range_, queue_by_hash[range_["queue"]]) for range_ in foreign]
            excluded += [{"_id": {"$in": [task["_id"] for task in won]}}] if won else []
            found = self._database.read(partial(find, limit - len(won), excluded))
            if not found:
                break
            foreign += self._foreign_ranges(self._reserve(found), queue_by_hash)
            free = [task for task in found if not any(_covers(r, task) for r in foreign)]
            is_exhausted = len(found) < limit - len(won)
            won += free
            if is_exhausted or len(free) == len(found):
                break
        if len(won) < limit:
            self._await_expiry(foreign, queue_by_hash)
        return won

    def _read_documents(self, queue_hashes: Iterable[int]) -> list[Document]:
        query = {"_id": {"$in": list({number % _DOCUMENTS for number in queue_hashes})}}
        return self._database.read(lambda: list(self._collection.find(query)))

    def _foreign_ranges(
        self, documents: Iterable[Document], queue_hashes: Collection[int]
    ) -> list[Document]:
        now = self._now()
        return [
            range_
            for document in documents
            for range_ in document["ranges"]
            if range_["owner"] != self._owner
            and range_["queue"] in queue_hashes
            and now < range_["until"] < now + 2 * MAX_RESERVATION_SECONDS  # clocks may disagree
        ]

    def _reserve(self, tasks: Sequence[Document]) -> list[Document]:
        """Reserve the tasks, and return the documents as they were. Earlier reservations take precedence."""
        unchanged = [task for task in tasks if task["version"] == _FIRST_VERSION]
        ids_by_queue = defaultdict(list)
        for task in self._select_new(unchanged):
            ids_by_queue[_hash(task["ready"])].append(task["_id"])
        # Another poll of this judicator may have just lost these tasks to an earlier reservation.
        only_read = {_hash(task["ready"]) for task in unchanged} - ids_by_queue.keys()
        previous = self._read_documents(only_read) if only_read else []
        seconds = max(MIN_RESERVATION_SECONDS, _COMMITS_PER_RESERVATION * self._commit_seconds)
        until = self._now() + min(seconds, MAX_RESERVATION_SECONDS)
        for queue, ids in ids_by_queue.items():
            range_ = {
                "owner": self._owner,
                "queue": queue,
                "first": min(ids),
                "last": max(ids),
                "until": until,
            }
            push = partial(
                self._collection.find_one_and_update,
                {"_id": queue % _DOCUMENTS},
                {"$push": {"ranges": {"$each": [range_], "$slice": -_MAX_RANGES_PER_DOCUMENT}}},
                upsert=True,
            )
            if document := self._database.write(push):
                previous.append(document)
        return previous

    def _select_new(self, tasks: Sequence[Document]) -> list[Document]:
        """Return the tasks that this store has not reserved yet, and remember them."""
        with self._lock:
            new = [task for task in tasks if task["_id"] not in self._reserved_before]
            for task in tasks:
                self._reserved_before[task["_id"]] = None
                self._reserved_before.move_to_end(task["_id"])
            while len(self._reserved_before) > _MAX_REMEMBERED_TASKS:
                self._reserved_before.popitem(last=False)
        return new

    def _await_expiry(self, ranges: Sequence[Document], queue_by_hash: dict[int, str]) -> None:
        """Arrange for idle executors to look again, in case the other judicator claims nothing."""
        if not ranges:
            return
        due_at = self._clock.monotonic() + MIN_RESERVATION_SECONDS
        with self._lock:
            was_idle = not self._awaited
            for range_ in ranges:
                notice = ChangeNotice(
                    task=range_["first"], ready=queue_by_hash[range_["queue"]], is_open=True
                )
                self._awaited.setdefault(range_["queue"], (due_at, notice))
        if was_idle:
            self._loop.start()
            self._loop.wake()

    def _publish_expired(self) -> float:
        """Publish the notices that are due, and return the seconds until the next one."""
        now = self._clock.monotonic()
        with self._lock:
            due = [queue for queue, (due_at, _) in self._awaited.items() if due_at <= now]
            notices = [self._awaited.pop(queue)[1] for queue in due]
            delay = min(
                (due_at - now for due_at, _ in self._awaited.values()), default=_IDLE_SECONDS
            )
        self._publish(notices)
        return delay


def _hash(queue: str) -> int:
    """Queue keys are long. After a collision, some tasks are delayed by one reservation."""
    return zlib.crc32(queue.encode())


def _range_filter(range_: Document, queue: str) -> Document:
    ids = {"$gte": range_["first"], "$lte": range_["last"]}
    return {"_id": ids, "ready": queue, "version": _FIRST_VERSION}


def _covers(range_: Document, task: Document) -> bool:
    return bool(
        range_["first"] <= task["_id"] <= range_["last"]
        and task["version"] == _FIRST_VERSION
        and range_["queue"] == _hash(task["ready"])
    )
