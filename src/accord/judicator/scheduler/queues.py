"""The heads of the queues: the ids of the oldest tasks of each lane. The rest stays in the store.

The ids of a batch's tasks have a common prefix, so each lane is a range of its queue in the store.
"""

from __future__ import annotations

import bisect
import itertools
import sys
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence

from accord.core.model.errors import TooLarge
from accord.core.model.ids import TaskId, UserName, batch_prefix
from accord.core.scheduling.matching import Queue
from accord.judicator.scheduler.lanes import SINGLE_TASKS, Lane, LaneTracker, end_of_lane, lane_of

QUEUE_PAGE_SIZE = 512
_MIN_PAGE_SIZE = 32
MAX_QUEUED_IDS = 100_000
"""The most ids that all heads together hold, which take about 10 MB."""
MAX_QUEUES_PER_USER = 1_000
"""A user cannot add a task that would start a further queue. Every queue costs the leader memory, and
time whenever an executor asks for work. Further queues that start later, as when a dependency ends, wait
in the store.
"""
MAX_LANES_PER_USER = 256
"""Further batches wait in the store until half of these have no pending tasks, because choosing a lane
costs time for each one. A batch counts once for each of its queues.
"""
MIN_LANES_PER_QUEUE = 8
"""A queue may have this many in any case, so that batches that cannot run do not use up all the room."""
_MAX_WAKING_LENGTH = 64
"""A task that joins a longer queue wakes no executor, because those that wait have declined the others."""


class _Head:
    """Holds every id of its lane up to the last one in ``ids``."""

    __slots__ = ("ids", "oldest")

    def __init__(self, oldest: TaskId) -> None:
        self.ids: list[TaskId] = []
        self.oldest = oldest
        """The lane's oldest task, as last known."""


class _QueueState:
    __slots__ = ("heads", "id_count", "incomplete", "queue", "unlisted_from")

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.heads: dict[Lane, _Head] = {}
        self.incomplete: dict[Lane, None] = {}
        """The lanes that may continue in the store."""
        self.unlisted_from: str | None = None
        """The store may have batches without a head from this prefix on. None if all have one."""
        self.id_count = 0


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
        self.lanes = LaneTracker()
        self._queues: dict[str, _QueueState] = {}
        self._keys_by_pool: defaultdict[str, dict[str, None]] = defaultdict(dict)
        self._emptied_lanes: dict[tuple[str, Lane], None] = {}
        self._emptied_queues: dict[str, None] = {}
        self._count_by_user: Counter[UserName] = Counter()
        self._lane_count_by_user: Counter[UserName] = Counter()
        self._lane_count = 0
        self._id_count = 0

    def discover(self, stored: Mapping[str, TaskId]) -> None:
        """Add the stored queues that are not known yet. Their heads are loaded when they are needed."""
        self.needs_discovery = False
        self._users_over_limit.clear()
        for key in sorted(stored.keys() - self._queues.keys(), key=stored.__getitem__):
            if self._create(key, stored[key], is_new=False):
                self.woken.add(key)

    def _create(self, key: str, oldest: TaskId, *, is_new: bool) -> _QueueState | None:
        """Return a queue's new state, or None if its user has too many."""
        queue = Queue.parse(key)
        if self._count_by_user[queue.user] >= MAX_QUEUES_PER_USER:
            self._users_over_limit.add(queue.user)
            return None

        state = self._queues[key] = _QueueState(queue)
        self.oldest[key] = oldest
        self._count_by_user[queue.user] += 1
        self._keys_by_pool[queue.needs.pool][key] = None
        self.versions[queue.needs.pool] += 1

        if not is_new or queue.user in self._users_over_limit:
            if queue.in_batches:
                state.unlisted_from = ""
            else:
                self._create_head(state, SINGLE_TASKS, oldest)
                state.incomplete[SINGLE_TASKS] = None
        return state

    def _create_head(self, state: _QueueState, lane: Lane, oldest: TaskId) -> _Head | None:
        """Return a lane's new head, or None if there is no room. The lane is then left to be listed."""
        user = state.queue.user
        if (
            len(state.heads) >= MIN_LANES_PER_QUEUE
            and self._lane_count_by_user[user] >= MAX_LANES_PER_USER
        ):
            state.unlisted_from = lane
            return None

        head = state.heads[lane] = _Head(oldest)
        self._lane_count_by_user[user] += 1
        self._lane_count += 1
        self.lanes.retain(user, lane)
        return head

    def list_keys(self, pool: str) -> Iterable[str]:
        """Return the keys of a pool's queues."""
        return self._keys_by_pool[pool].keys()

    def check_room(self, keys: Iterable[str]) -> None:
        """Raise TooLarge if creating these queues would give a user too many."""
        new_counts = Counter(Queue.parse(key).user for key in set(keys) if key not in self._queues)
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
        state = self._queues.get(key) or self._create(key, task_id, is_new=True)
        if state is None:
            return
        if is_exam:
            self.with_exams.add(key)
        if state.id_count < _MAX_WAKING_LENGTH:
            self.woken.add(key)

        lane = lane_of(state.queue, task_id)
        head = state.heads.get(lane)
        if head is None and (state.unlisted_from is None or lane < state.unlisted_from):
            head = self._create_head(state, lane, task_id)
        if head is None:
            return

        if lane not in state.incomplete or (head.ids and task_id < head.ids[-1]):
            bisect.insort(head.ids, task_id)
            self._count_ids(state, 1)
            self._note_change(key, lane)
            if self._id_count > MAX_QUEUED_IDS:
                self._truncate(state, lane, len(head.ids) - 1)

    def _count_ids(self, state: _QueueState, change: int) -> None:
        state.id_count += change
        self._id_count += change

    def _truncate(self, state: _QueueState, lane: Lane, length: int) -> None:
        ids = state.heads[lane].ids
        if len(ids) > length:
            self._count_ids(state, length - len(ids))
            del ids[length:]
            state.incomplete[lane] = None

    def remove(self, key: str, task_id: TaskId) -> None:
        """Record that a task has left a queue."""
        state = self._queues.get(key)
        if state is None:
            return
        lane = lane_of(state.queue, task_id)
        head = state.heads.get(lane)
        if head is None:
            return

        index = bisect.bisect_left(head.ids, task_id)
        if head.ids[index : index + 1] == [task_id]:
            del head.ids[index]
            self._count_ids(state, -1)
            self._note_change(key, lane)

    def _note_change(self, key: str, lane: Lane) -> None:
        state = self._queues[key]
        head = state.heads[lane]
        if head.ids:
            head.oldest = head.ids[0]
            if self.oldest[key].startswith(lane) or head.oldest < self.oldest[key]:
                self.oldest[key] = head.oldest
        elif lane not in state.incomplete:
            self._emptied_lanes[key, lane] = None

    # -- reading -------------------------------------------------------------------------

    def list_lanes(self, key: str) -> Collection[Lane]:
        """Return the lanes of a queue that have a head."""
        return self._queues[key].heads.keys()

    def list_incomplete_lanes(self, key: str) -> Collection[Lane]:
        """Return the lanes of a queue whose head may not hold all their ids."""
        return self._queues[key].incomplete.keys()

    def ids(self, key: str, lane: Lane) -> Sequence[TaskId]:
        """Return the ids in a lane's head, oldest first."""
        return self._queues[key].heads[lane].ids

    def count(self, key: str) -> int:
        """Return the number of tasks in a queue, or a huge number if it continues in the store."""
        state = self._queues[key]
        is_complete = not state.incomplete and state.unlisted_from is None
        return state.id_count if is_complete else sys.maxsize

    def rank(self, key: str) -> tuple[float, TaskId]:
        """Return a queue's ``lane_usage`` and oldest task, which order the queues of one user."""
        state = self._queues[key]
        if not state.heads:  # its batches are not listed yet, so they count as new
            return 0.0, self.oldest[key]
        return self.lanes.of_user(state.queue.user).measure_lead(state.heads), self.oldest[key]

    # -- loading -------------------------------------------------------------------------

    @property
    def page_size(self) -> int:
        """How many ids to load at once, so that the heads of many lanes do not displace each other."""
        share = MAX_QUEUED_IDS // (2 * self._lane_count + 1)
        return min(QUEUE_PAGE_SIZE, max(_MIN_PAGE_SIZE, share))

    def find_unlisted(self, key: str) -> str | None:
        """Return from where to read a queue for ``list_page``, if there is room. Drops the empty lanes."""
        state = self._queues[key]
        if state.unlisted_from is None:
            return None

        self._drop_empty_heads()
        has_room = (
            len(state.heads) <= MIN_LANES_PER_QUEUE // 2
            or self._lane_count_by_user[state.queue.user] <= MAX_LANES_PER_USER // 2
        )
        return state.unlisted_from if has_room else None

    def list_page(self, key: str, ids: Sequence[TaskId], *, is_last: bool) -> str | None:
        """Give heads to the batches in a page of a queue, which starts where ``find_unlisted`` has said.

        Return where the next page starts, or None if the queue or the room has ended.
        """
        state = self._queues[key]
        for lane, group in itertools.groupby(ids, batch_prefix):
            if lane in state.heads:
                continue
            lane_ids = list(group)
            if self._create_head(state, lane, lane_ids[0]) is None:
                return None
            self.extend(key, lane, lane_ids, is_complete=is_last or lane_ids[-1] != ids[-1])

        if is_last:
            state.unlisted_from = None
            self._emptied_queues[key] = None  # it may have had no batch left
        else:
            state.unlisted_from = end_of_lane(batch_prefix(ids[-1]))
        return state.unlisted_from

    def extend(self, key: str, lane: Lane, ids: Sequence[TaskId], *, is_complete: bool) -> None:
        """Append the ids that follow a lane's head. This may empty all other heads."""
        state = self._queues[key]
        head = state.heads[lane]
        if self._id_count + len(ids) > MAX_QUEUED_IDS:
            for other in self._queues.values():
                for other_lane, other_head in other.heads.items():
                    if other_head is not head:
                        self._truncate(other, other_lane, 0)

        head.ids += ids
        self._count_ids(state, len(ids))
        if is_complete:
            state.incomplete.pop(lane, None)
        else:
            state.incomplete[lane] = None
        self._note_change(key, lane)

    # -- forgetting ----------------------------------------------------------------------

    def drop_empty(self) -> None:
        """Remove the lanes and queues that have run empty. Until then their keys stay valid."""
        self._drop_empty_heads()
        while self._emptied_queues:
            key, _ = self._emptied_queues.popitem()
            state = self._queues[key]
            if not state.heads and state.unlisted_from is None:
                self._drop_queue(key)

    def _drop_empty_heads(self) -> None:
        while self._emptied_lanes:
            (key, lane), _ = self._emptied_lanes.popitem()
            state = self._queues[key]
            if not state.heads[lane].ids and lane not in state.incomplete:
                self._drop_head(key, lane)
                self._emptied_queues[key] = None

    def _drop_head(self, key: str, lane: Lane) -> None:
        state = self._queues[key]
        del state.heads[lane]
        if state.heads:
            self.oldest[key] = state.heads[min(state.heads)].oldest

        user = state.queue.user
        self.lanes.release(user, lane)
        self._lane_count -= 1
        self._lane_count_by_user[user] -= 1
        if not self._lane_count_by_user[user]:
            del self._lane_count_by_user[user]

    def _drop_queue(self, key: str) -> None:
        queue = self._queues.pop(key).queue
        del self.oldest[key]
        self.woken.discard(key)
        self.with_exams.discard(key)
        del self._keys_by_pool[queue.needs.pool][key]
        self.versions[queue.needs.pool] += 1

        self._count_by_user[queue.user] -= 1
        if self._count_by_user[queue.user] <= MAX_QUEUES_PER_USER // 2:
            self.needs_discovery |= queue.user in self._users_over_limit
        if not self._count_by_user[queue.user]:
            del self._count_by_user[queue.user]
