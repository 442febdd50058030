"""Deletes a user's answered requests before their TTL expires, if the user nears the storage quota.

Gateways and the grader say what has been answered. They send many IDs at a time, which are stored together
in one key-value pair, so marking a task does not rewrite it. A pair is named by its user and its lowest ID,
so a user's pairs sort by age.

Uploads can be marked too. No task references an uploaded list of test cases, so evicting the tasks alone
would leave it charged for the whole grace period.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec
from cachetools import TTLCache
from msgspec.structs import replace

from accord.core.lifecycle.batch import batch_expires_at
from accord.core.lifecycle.blobs import record_release
from accord.core.lifecycle.transitioner import is_purgeable
from accord.core.model.errors import Invalid
from accord.core.model.ids import (
    BatchId,
    Digest,
    TaskId,
    UserName,
    id_prefix_at,
    is_digest,
    parse_digest,
)
from accord.core.model.serialization import Decoder, encode
from accord.core.model.task import Task, input_contents
from accord.core.model.user import MAX_EVICTABLE_IDS, MIN_CHARGED_FILE_BYTES
from accord.core.scheduling.reputation import DAY_SECONDS
from accord.judicator.context import JudicatorContext
from accord.judicator.records.blob_ledger import BlobLedger, announce_expiry, update_blob_records
from accord.judicator.records.versioned import scan_all
from accord.ports.judicator import EvictionCalls
from accord.ports.store import KeyValue, Store
from accord.system import logs

START_RATIO = 0.7
"""Eviction begins at this part of the quota, which is below the part at which users are warned."""
TARGET_RATIO = 0.6
REFUSED_TARGET_RATIO = 0.4
"""The target if the quota has refused a request nevertheless. That request's size is freed too."""
SETTLE_SECONDS = 6.0
"""The time until the files of deleted tasks no longer count. Evicting again before would free too much."""
TASKS_PER_PAGE = 100
"""The most IDs in one pair, and the most tasks that are read at once."""
MAX_MARK_SECONDS = 7 * DAY_SECONDS
"""A mark expires with its task, but at the latest after this time."""
UPLOAD_MARK_SECONDS = 3600.0
"""A marked upload is released after this time, even far from the quota."""
MAX_MARKS_RATIO = 0.1
"""Marks are not charged. Those beyond this part of their user's quota are dropped."""
_PAIRS_PER_READ = 20
_MAX_SETTLING_USERS = 10_000
_PREFIX = "evictable/"

_log = logs.get_logger("jobs")


class _Marks(msgspec.Struct, frozen=True, kw_only=True):
    """Evictable tasks and batches, or uploads, of one user."""

    user: UserName
    ids: tuple[str, ...] = ()
    uploads: tuple[Digest, ...] = ()
    marked_at: float
    expires_at: float


_read_marks = Decoder(_Marks)


def _read_single_tasks(store: Store, ids: Sequence[str]) -> dict[TaskId, Task]:
    """Return the tasks with these IDs, except those of batches."""
    return {id_: task for id_, task in store.get([*map(TaskId, ids)]).items() if not task.batch}


def _release_uploads(store: Store, marks: _Marks, now: float) -> int:
    """End the grace period of the marked uploads, and return the bytes freed.

    As when a task is deleted, references and later lookups still keep a blob.
    """
    if not marks.uploads:
        return 0
    user = marks.user
    charges = {
        digest: record.charges[user]
        for digest, record in store.blob_records(marks.uploads).items()
        if user in record.charges and record.holders[user].touched_at <= marks.marked_at
    }
    update_blob_records(store, charges, lambda r: record_release(r, user, marks.marked_at, now))
    return _sum_unreferenced(store, user, charges)


def _sum_unreferenced(store: Store, user: UserName, sizes: dict[Digest, int]) -> int:
    referrers = store.find_referrers(sizes)
    return sum(size for digest, size in sizes.items() if user not in referrers.get(digest, ()))


class EvictionHandler(EvictionCalls):
    """Stores which tasks and batches may be evicted."""

    def __init__(self, store: Store, blobs: BlobLedger) -> None:
        self._store = store
        self._blobs = blobs

    def release_uploads(self, user: str, digests: Sequence[str]) -> None:
        if len(digests) > MAX_EVICTABLE_IDS:
            raise Invalid(f"Send at most {MAX_EVICTABLE_IDS} digests at once.", field="sha256")
        now = self._store.now()
        self._blobs.flush()
        parsed = {*map(parse_digest, digests)}
        records = self._store.blob_records(parsed)
        # A release postpones the deletion, so only a user who pays may cause one. Another judicator's
        # newest uploads have no record yet.
        own = [
            d
            for d in parsed
            if user in (records[d].charges if d in records else self._blobs.users(d))
        ]
        update_blob_records(self._store, own, lambda r: record_release(r, UserName(user), now, now))

    def mark_evictable(self, user: str, ids: Sequence[str]) -> list[str]:
        if len(ids) > MAX_EVICTABLE_IDS:
            raise Invalid(f"Send at most {MAX_EVICTABLE_IDS} IDs at once.", field="ids")

        now = self._store.now()
        uploads = tuple(sorted({Digest(id_) for id_ in ids if is_digest(id_)}))
        if uploads:
            expires_at = now + UPLOAD_MARK_SECONDS
            marks = _Marks(
                user=UserName(user), uploads=uploads, marked_at=now, expires_at=expires_at
            )
            # The name sorts after those of the tasks that have used the uploads.
            name = f"{_PREFIX}{user}/{id_prefix_at(now)}_{uploads[0]}"
            self._store.put_if_absent(name, encode(marks))

        ids = [id_ for id_ in ids if not is_digest(id_)]
        ttls: dict[str, float] = {}
        for start in range(0, len(ids), TASKS_PER_PAGE):
            ttls |= self._read_ttls(user, ids[start : start + TASKS_PER_PAGE])

        remaining = sorted(ttls)
        while page := tuple(remaining[:TASKS_PER_PAGE]):
            seconds = min(max(ttls[id_] for id_ in page), MAX_MARK_SECONDS)
            marks = _Marks(user=UserName(user), ids=page, marked_at=now, expires_at=now + seconds)
            # After a repeated call, the pair exists already, and may have other IDs.
            stored = self._store.put_if_absent(f"{_PREFIX}{user}/{page[0]}", encode(marks))
            stored_ids = {*_read_marks(stored).ids}
            remaining = [id_ for id_ in remaining if id_ not in stored_ids]
        return [*sorted(ttls), *uploads]

    def _read_ttls(self, user: str, ids: Sequence[str]) -> dict[str, float]:
        """Return the TTL of each task and batch that the user may mark."""
        tasks = _read_single_tasks(self._store, ids)
        batch_ids = [BatchId(id_) for id_ in ids if id_ not in tasks]
        batches = self._store.batches(batch_ids).values() if batch_ids else ()
        ttls: dict[str, float] = {
            task.id: task.spec.ttl
            for task in tasks.values()
            if task.user == user and task.spec.ttl and not task.spec.problem
        }
        return ttls | {b.id: b.ttl for b, _ in batches if b.user == user and b.ttl}


class EvictAnswered:
    """Deletes the oldest evictable tasks and batches of each user who is near the quota."""

    name = "evict"
    interval_seconds = 1.0

    def __init__(self, context: JudicatorContext) -> None:
        self._store = context.store
        self._storage = context.storage
        self._holds = context.holds
        self._task_updater = context.task_updater
        self._settling: TTLCache[UserName, bool] = TTLCache(
            _MAX_SETTLING_USERS, SETTLE_SECONDS, context.clock.monotonic
        )

    def run(self, now: float) -> int:
        """Return the number of users for whom space was freed."""
        return sum(self._make_room(user, now) for user in self._list_users())

    def _list_users(self) -> Iterator[UserName]:
        """Yield the users who have marks, reading one pair of each."""
        after = ""
        while page := self._store.scan_prefix(_PREFIX, after, 1):
            user = page[0].name.removeprefix(_PREFIX).rpartition("/")[0]
            after = f"{_PREFIX}{user}/~"
            if user not in self._settling:
                yield UserName(user)

    def _make_room(self, user: UserName, now: float) -> bool:
        excess_bytes = self._measure_excess(user)
        if excess_bytes <= 0:
            return False
        freed_bytes = 0
        for pair in scan_all(self._store, f"{_PREFIX}{user}/", page_size=_PAIRS_PER_READ):
            freed_bytes += self._evict_marked(pair, now)
            if freed_bytes >= excess_bytes:
                break
        self._settling[user] = True
        if freed_bytes:
            self._holds.clear_refusals(user)
            extra = {"action": "evicted", "user": user, "bytes": freed_bytes}
            _log.info("Answered requests were deleted to stay within a quota", extra=extra)
        return freed_bytes > 0

    def _measure_excess(self, user: UserName) -> float:
        """Return the bytes to free."""
        (usage,) = self._storage.storage(user).users
        refused_bytes = self._holds.get_refused_bytes(user)
        # No eviction helps a request that exceeds the whole quota.
        if refused_bytes is not None and usage.limit - usage.used < refused_bytes <= usage.limit:
            return usage.used + refused_bytes - REFUSED_TARGET_RATIO * usage.limit
        is_near = usage.used >= START_RATIO * usage.limit
        return usage.used - TARGET_RATIO * usage.limit if is_near else 0

    def _evict_marked(self, pair: KeyValue, now: float) -> int:
        """Evict what a pair names, and return the bytes freed. It stays while something is still needed."""
        marks = _read_marks(pair.value)
        ids = marks.ids
        tasks = _read_single_tasks(self._store, ids)
        unneeded = [task for task in tasks.values() if is_purgeable(task, now, 0.0)]
        freed_bytes = self._purge(unneeded) + _release_uploads(self._store, marks, now)
        is_finished = len(unneeded) == len(tasks)

        batches = self._store.batches([BatchId(id_) for id_ in ids if id_ not in tasks])
        for batch, _ in batches.values():
            if batch_expires_at(batch) is None:  # it is still needed, or is being deleted
                is_finished = False
                continue
            batch_bytes = self._purge_members(batch.id, now)
            # The grader cancels a batch that did not fit, and submits it again. Deleting that is no progress.
            freed_bytes += batch_bytes if batch.cancel_requested_at is None else 0
            # Like an expiry, an eviction keeps promised uploads.
            expired = replace(batch, purging=True, ttl=0.0)
            is_finished &= self._task_updater.update_batch(expired)

        if is_finished:
            self._store.compare_and_swap(pair.name, None, pair.value)
        return freed_bytes

    def _purge_members(self, batch_id: BatchId, now: float) -> int:
        """Delete a batch's tasks here rather than in ``AdvanceBatches``, to learn how much that frees."""
        freed_bytes = 0
        after = None
        while tasks := self._store.batch_tasks(batch_id, (), after, TASKS_PER_PAGE):
            freed_bytes += self._purge([task for task in tasks if is_purgeable(task, now, 0.0)])
            after = tasks[-1].id
        return freed_bytes

    def _purge(self, tasks: Sequence[Task]) -> int:
        """Delete tasks of one user, and estimate the bytes freed. Files that others share free nothing."""
        if not tasks:
            return 0
        announce_expiry(self._store, tasks)
        self._task_updater.purge([task.id for task in tasks])
        contents = [content for task in tasks for content in input_contents(task)]
        results = (r.result for task in tasks for r in task.replicas if r.result)
        contents += (content for result in results for content in result.contents())
        sizes = {
            c.digest: max(c.size, MIN_CHARGED_FILE_BYTES) for c in contents if c.inline is None
        }
        file_bytes = _sum_unreferenced(self._store, tasks[0].user, sizes)
        return file_bytes + sum(len(encode(task)) for task in tasks)


class ExpireEvictionMarks:
    """Deletes the marks of tasks and batches whose TTL has expired."""

    name = "expire_eviction_marks"
    interval_seconds = 300.0

    def __init__(self, context: JudicatorContext) -> None:
        self._store = context.store
        self._storage = context.storage

    def run(self, now: float) -> int:
        """Check all marks. Returns 0, to wait for the next interval."""
        sizes: Counter[UserName] = Counter()
        for pair in scan_all(self._store, _PREFIX):
            marks = _read_marks(pair.value)
            max_bytes = MAX_MARKS_RATIO * self._storage.get_limit(marks.user)
            if marks.expires_at <= now or 0 < max_bytes < sizes[marks.user]:
                _release_uploads(self._store, marks, now)
                self._store.compare_and_swap(pair.name, None, pair.value)
            else:
                sizes[marks.user] += len(pair.name) + len(pair.value)
        return 0
