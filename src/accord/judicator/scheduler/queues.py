"""The heads of the queues: the ids of each queue's oldest tasks. The rest stays in the store."""

from __future__ import annotations

import bisect
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence

from accord.core.model.errors import TooLarge
from accord.core.model.ids import TaskId, UserName
from accord.core.scheduling.matching import Queue

QUEUE_PAGE_SIZE = 512
MAX_QUEUED_IDS = 100_000
"""The most ids that all heads together hold, which take about 10 MB."""
MAX_QUEUES_PER_USER = 1_000
"""A user cannot add a task that would start a further queue. Every queue costs the leader memory, and
time whenever an executor asks for work. Further queues that start later, as when a dependency ends, wait
in the store.
"""
_MAX_WAKING_LENGTH = 64
"""A task that joins a longer queue wakes no executor, because those that wait have declined the others."""


class _Head:
    """Holds every id of its queue up to the last one in ``ids``, or all if ``is_complete``."""

    __slots__ = ("ids", "is_complete")

    def __init__(self, *, is_complete: bool) -> None:
        self.ids: list[TaskId] = []
        self.is_complete = is_complete


class QueueHeads:
    """All queues that may have tasks, by key."""

    def __init__(self) -> None:
        self.oldest: dict[str, TaskId] = {}
        """The oldest task of each queue, as last known."""
        self.versions: Counter[str] = Counter()
        """For each pool, a number that changes whenever one of its queues appears or disappears."""
        self.woken: set[str] = set()
        """The queues with tasks that the waiting executors have not been offered."""
        self.with_exams: set[str] = set()
        """The queues that an exam's task has joined since they were last empty."""
        self.needs_discovery = False
        """True if there is room again for queues that wait in the store."""
        self._users_over_limit: set[UserName] = set()
        self._heads: dict[str, _Head] = {}
        self._keys_by_pool: defaultdict[str, dict[str, None]] = defaultdict(dict)
        self._emptied: set[str] = set()
        self._count_by_user: Counter[UserName] = Counter()
        self._id_count = 0

    def discover(self, stored: Mapping[str, TaskId]) -> None:
        """Add the stored queues that are not known yet. Their heads are loaded when they are needed."""
        self.needs_discovery = False
        self._users_over_limit.clear()
        for key in sorted(stored.keys() - self._heads.keys(), key=stored.__getitem__):
            if self._create(key, stored[key], is_new=False):
                self.woken.add(key)

    def _create(self, key: str, oldest: TaskId, *, is_new: bool) -> _Head | None:
        """Return a queue's new head, or None if its user has too many."""
        user = Queue.parse(key).user
        if self._count_by_user[user] >= MAX_QUEUES_PER_USER:
            self._users_over_limit.add(user)
            return None
        head = self._heads[key] = _Head(is_complete=is_new and user not in self._users_over_limit)
        self.oldest[key] = oldest
        self._count_by_user[user] += 1
        pool = Queue.parse(key).needs.pool
        self._keys_by_pool[pool][key] = None
        self.versions[pool] += 1
        return head

    def list_keys(self, pool: str) -> Iterable[str]:
        """Return the keys of a pool's queues."""
        return self._keys_by_pool[pool].keys()

    def check_room(self, keys: Iterable[str]) -> None:
        """Raise TooLarge if creating these queues would give a user too many."""
        new_counts = Counter(Queue.parse(key).user for key in set(keys) if key not in self._heads)
        for user, count in new_counts.items():
            if self._count_by_user[user] + count > MAX_QUEUES_PER_USER:
                raise TooLarge(
                    f"The pending tasks of a user may have at most {MAX_QUEUES_PER_USER:,} different "
                    "combinations of requirements and priority. Use fewer, or wait until some of "
                    "those tasks have started.",
                    limit=MAX_QUEUES_PER_USER,
                )

    def add(self, key: str, task_id: TaskId, *, is_exam: bool = False) -> None:
        """Record that a task has joined a queue."""
        head = self._heads.get(key) or self._create(key, task_id, is_new=True)
        if head is None:
            return
        if is_exam:
            self.with_exams.add(key)
        if len(head.ids) < _MAX_WAKING_LENGTH:
            self.woken.add(key)
        if head.is_complete or (head.ids and task_id < head.ids[-1]):
            bisect.insort(head.ids, task_id)
            self._id_count += 1
            self.oldest[key] = head.ids[0]
            if self._id_count > MAX_QUEUED_IDS:
                self._truncate(head, len(head.ids) - 1)

    def _truncate(self, head: _Head, length: int) -> None:
        if len(head.ids) > length:
            self._id_count -= len(head.ids) - length
            del head.ids[length:]
            head.is_complete = False

    def remove(self, key: str, task_id: TaskId) -> None:
        """Record that a task has left a queue."""
        head = self._heads.get(key)
        if head is None:
            return
        index = bisect.bisect_left(head.ids, task_id)
        if head.ids[index : index + 1] == [task_id]:
            del head.ids[index]
            self._id_count -= 1
            self._note_change(key, head)

    def _note_change(self, key: str, head: _Head) -> None:
        if head.ids:
            self.oldest[key] = head.ids[0]
        elif head.is_complete:
            self._emptied.add(key)

    def ids(self, key: str) -> Sequence[TaskId]:
        """Return the ids in a queue's head, oldest first."""
        return self._heads[key].ids

    def is_complete(self, key: str) -> bool:
        """Return whether the head holds the whole queue."""
        return self._heads[key].is_complete

    def extend(self, key: str, ids: Sequence[TaskId], *, is_complete: bool) -> None:
        """Append the ids that follow a queue's head. This may empty the heads of other queues."""
        head = self._heads[key]
        if self._id_count + len(ids) > MAX_QUEUED_IDS:
            for other in self._heads.values():
                if other is not head:
                    self._truncate(other, 0)
        head.ids += ids
        head.is_complete = is_complete
        self._id_count += len(ids)
        self._note_change(key, head)

    def count(self, key: str) -> int:
        """Return the number of tasks in a queue, or a huge number if it continues in the store."""
        head = self._heads[key]
        return len(head.ids) if head.is_complete else sys.maxsize

    def drop_empty(self) -> None:
        """Remove the queues that have run empty. Until then their keys stay valid."""
        while self._emptied:
            key = self._emptied.pop()
            if not self.count(key):
                del self._heads[key], self.oldest[key]
                self.woken.discard(key)
                self.with_exams.discard(key)
                pool = Queue.parse(key).needs.pool
                del self._keys_by_pool[pool][key]
                self.versions[pool] += 1
                user = Queue.parse(key).user
                self._count_by_user[user] -= 1
                if self._count_by_user[user] <= MAX_QUEUES_PER_USER // 2:
                    self.needs_discovery |= user in self._users_over_limit
                if not self._count_by_user[user]:
                    del self._count_by_user[user]
