"""The tasks in the leader's memory: a cache of the store, and the changes of the current turn."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from msgspec.structs import replace

from accord.core.grading.exposure import runs_alone
from accord.core.lifecycle.events import Assimilated, Event, Reported
from accord.core.lifecycle.state_machine import decide
from accord.core.lifecycle.status import is_done, ready_queue_of
from accord.core.model.errors import InvalidTransition
from accord.core.model.ids import ExecutorName, TaskId, UserName
from accord.core.model.policy import Policy
from accord.core.model.replica import Stage
from accord.core.model.result import ErrorClass, Failure, Result
from accord.core.model.serialization import encode
from accord.core.model.task import Task
from accord.core.scheduling.pools import PoolAssignments
from accord.core.scheduling.reputation import grant_credit
from accord.judicator.scheduler.lanes import Lane
from accord.judicator.scheduler.loads import (
    LoadHeldTasks,
    Loading,
    LoadQueuePage,
    LoadTasks,
    LoadTasksByKey,
)
from accord.judicator.scheduler.queues import QueueHeads
from accord.judicator.scheduler.reconciliation import runs_on_executor
from accord.ports.assimilator import DEFAULT_ASSIMILATOR

MAX_CACHE_BYTES = 32 << 20
"""The limit for the encoded size of the cached tasks. Decoded, they take a few times as much."""
_ENTRY_OVERHEAD_BYTES = 1 << 10
MAX_TASKS_PER_TURN = 1_000
MAX_BYTES_PER_TURN = 8 << 20
"""A turn that has changed this much takes no more messages and assigns no more work, so that its commit
ends well within the store's time limit for a transaction.
"""
LOAD_PAGE_SIZE = 64
"""How many tasks of one message are in memory at once, besides those that it has changed."""
MAX_RESULT_METADATA_BYTES = 3 << 20
"""The most bytes that one result may add to a document besides its streams: file names, test cases,
feedback.
"""
MAX_DOCUMENT_BYTES = 5 << 20
"""A task document larger than this accepts no more results. With one more, it still fits an RPC message."""

_RESULTS_TOO_LARGE_FAILURE = Failure(
    error_class=ErrorClass.INTERNAL_FAIL,
    message="The results of the task are too large. Keep fewer files, or use fewer replicas.",
    started=True,
)

IdempotencyKey = tuple[UserName, str]
ChangeListener = Callable[[Task | None, Task | None, float], None]
"""Takes a task before and after a change, and the time. None stands for a task that does not exist."""


class _Entry:
    __slots__ = ("queue", "size", "task")

    def __init__(self, task: Task) -> None:
        self.task = task
        self.queue = ready_queue_of(task)
        self.size = task_bytes(task) + _ENTRY_OVERHEAD_BYTES


class TaskTable:
    """Reads and changes tasks, and keeps ``queues`` in step.

    A task that was loaded stays in memory until ``trim`` is called, and one that was changed until the
    end of the turn.

    Args:
        benchmarks: The speed of each executor, for granting credit.
    """

    def __init__(
        self, policy: Policy, benchmarks: Mapping[ExecutorName, float], on_change: ChangeListener
    ) -> None:
        self.queues = QueueHeads()
        self.pools = PoolAssignments()
        """Decides the pool of every task that is added or changed."""
        self._errors: list[InvalidTransition] = []
        self._policy = policy
        self._benchmarks = benchmarks
        self._on_change = on_change
        self._cache: OrderedDict[TaskId, _Entry] = OrderedDict()
        """The unchanged tasks, least recently written or loaded first."""
        self._cache_bytes = 0
        self._changed: dict[TaskId, _Entry] = {}
        self._changed_bytes = 0
        self._added: set[TaskId] = set()
        self._purged: dict[TaskId, Task] = {}
        self._ids_by_key: dict[IdempotencyKey, TaskId | None] = {}
        """The idempotency keys that were looked up or added in this turn."""

    @property
    def is_turn_full(self) -> bool:
        return len(self._changed) >= MAX_TASKS_PER_TURN or self._changed_bytes >= MAX_BYTES_PER_TURN

    # -- reading -------------------------------------------------------------------------

    def peek(self, task_id: TaskId) -> Task | None:
        """Return a task if it is in memory."""
        entry = self._changed.get(task_id) or self._cache.get(task_id)
        return entry.task if entry else None

    def load(self, ids: Collection[TaskId]) -> Loading[dict[TaskId, Task]]:
        """Return the tasks with these ids, omitting those that do not exist."""
        missing = [i for i in dict.fromkeys(ids) if self.peek(i) is None and i not in self._purged]
        if missing:
            self._remember((yield LoadTasks(missing)).values())
        return {id_: task for id_ in ids if (task := self.peek(id_))}

    def visit(
        self, ids: Sequence[TaskId], action: Callable[[int, Task | None], None]
    ) -> Loading[int]:
        """Call ``action`` with the index of each id and its task, until the turn is full.

        Return the number of ids visited, which is at least one page.
        """
        for start in range(0, len(ids), LOAD_PAGE_SIZE):
            if start and self.is_turn_full:
                return start
            page = ids[start : start + LOAD_PAGE_SIZE]
            yield from self.load(page)
            for index, task_id in enumerate(page, start):
                action(index, self.peek(task_id))
            self.trim()
        return len(ids)

    def load_keys(self, keys: Collection[IdempotencyKey]) -> Loading[dict[IdempotencyKey, Task]]:
        """Return the tasks that have these idempotency keys.

        A task that this turn deletes keeps its key until the commit, which could not store the key again.
        """
        if missing := [key for key in keys if key not in self._ids_by_key]:
            stored: list[Task] = yield LoadTasksByKey(missing)
            self._remember(stored)
            self._ids_by_key.update(dict.fromkeys(missing))
            self._ids_by_key.update(((task.user, task.key or ""), task.id) for task in stored)
        ids = {key: id_ for key in keys if (id_ := self._ids_by_key[key])}
        tasks = self._purged | (yield from self.load(ids.values()))
        return {key: tasks[id_] for key, id_ in ids.items() if id_ in tasks}

    def load_held(self, executor: ExecutorName, limit: int = 0) -> Loading[list[Task]]:
        """Return the tasks with a run in progress on the executor. ``limit`` bounds the load, unless 0."""
        stored: list[Task] = yield LoadHeldTasks(executor, limit)
        self._remember(stored)
        tasks = map(self.peek, dict.fromkeys([*(task.id for task in stored), *self._changed]))
        return [task for task in tasks if task and runs_on_executor(task, executor)]

    def load_lanes(self, key: str) -> Loading[bool]:
        """Find a queue's batches that wait in the store, if there is room. Return whether it has looked."""
        if (after := self.queues.find_unlisted(key)) is None:
            return False
        while after is not None:
            ids, is_last = yield from self._load_page(key, after)
            after = self.queues.list_page(key, ids, is_last=is_last)
        return True

    def load_head(self, key: str, lane: Lane, length: int) -> Loading[None]:
        """Extend a lane's head until it has ``length`` ids or is complete."""
        incomplete = self.queues.list_incomplete_lanes(key)
        while len(head := self.queues.ids(key, lane)) < length and lane in incomplete:
            ids, is_last = yield from self._load_page(key, head[-1] if head else lane)
            own_ids = [id_ for id_ in ids if id_.startswith(lane)]
            self.queues.extend(key, lane, own_ids, is_complete=is_last or len(own_ids) < len(ids))

    def _load_page(self, key: str, after: str) -> Loading[tuple[list[TaskId], bool]]:
        """Return the next ids of a queue, and whether they are its last. If not, there is at least one."""
        size = self.queues.page_size
        # The store still lists the tasks that have left the queue in this turn.
        limit = size + len(self._changed) + len(self._purged)
        page: list[TaskId] = yield LoadQueuePage(key, TaskId(after) or None, limit)
        is_last = len(page) < limit

        ids = [id_ for id_ in page if id_ not in self._changed and id_ not in self._purged]
        ids += [
            id_
            for id_, entry in self._changed.items()
            if entry.queue == key and id_ > after and (is_last or id_ <= page[-1])
        ]
        return sorted(ids)[:size], is_last and len(ids) <= size

    def queue_of(self, task_id: TaskId) -> str | None:
        """Return the queue of a task that is in memory."""
        return (self._changed.get(task_id) or self._cache[task_id]).queue

    def _remember(self, tasks: Iterable[Task]) -> None:
        for task in tasks:
            if self.peek(task.id) is None and task.id not in self._purged:
                entry = self._cache[task.id] = _Entry(task)
                self._cache_bytes += entry.size

    def trim(self) -> None:
        """Evict tasks until the cache is within its limit."""
        while self._cache_bytes > MAX_CACHE_BYTES:
            self._cache_bytes -= self._cache.popitem(last=False)[1].size

    # -- changing ------------------------------------------------------------------------

    def add(self, tasks: Sequence[Task], now: float) -> None:
        """Add tasks whose ids and idempotency keys are new. Raises TooLarge, and then adds none."""
        entries = [_Entry(self.pools.place_task(task)) for task in tasks]
        self.queues.check_room(entry.queue for entry in entries if entry.queue)
        for entry in entries:
            task = entry.task
            self._added.add(task.id)
            if task.key is not None:
                self._ids_by_key[task.user, task.key] = task.id
            self._replace(task.id, entry, now)

    def apply(
        self, task: Task, events: Sequence[Event], now: float
    ) -> tuple[Task, tuple[str, ...]]:
        """Apply events to a task that was just loaded, and put it into its pool unless it is done.

        Return the task, and why events were refused.
        """
        refusals: list[str] = []
        decided = self._decide(task, events, now, refusals)
        placed = self.pools.place_task(decided)
        if placed is not decided and not is_done(decided):
            decided = placed
        if decided is not task:
            if task.id not in self._changed:
                decided = replace(decided, version=task.version + 1)
            self._replace(task.id, _Entry(decided), now)
        return decided, tuple(refusals)

    def move_to_pool(self, task: Task, now: float) -> bool:
        """Move a queued task whose assignment has changed to its pool. Return whether it had to move."""
        is_misplaced = self.pools.find_task_pool(task) != task.pool
        if is_misplaced:
            self.apply(task, (), now)
        return is_misplaced

    def purge(self, task: Task, now: float) -> None:
        """Delete a task that was just loaded."""
        self._purged[task.id] = task
        self._replace(task.id, None, now)

    def _replace(self, task_id: TaskId, new: _Entry | None, now: float) -> None:
        if old := self._changed.pop(task_id, None):
            self._changed_bytes -= old.size
        elif old := self._cache.pop(task_id, None):
            self._cache_bytes -= old.size
        if new:
            self._changed[task_id] = new
            self._changed_bytes += new.size
        if old and old.queue:
            self.queues.remove(old.queue, task_id)
        if new and new.queue:
            self.queues.add(new.queue, task_id, is_exam=runs_alone(new.task))
        self._on_change(old.task if old else None, new.task if new else None, now)

    def _decide(self, task: Task, events: Sequence[Event], now: float, refusals: list[str]) -> Task:
        before = task
        for event in events:
            if isinstance(event, Reported) and isinstance(event.end, Result) and _is_full(task):
                event = replace(event, end=_RESULTS_TOO_LARGE_FAILURE)
            task = self._decide_event(task, event, now, refusals)
        if task.canonical is not None and task.replicas is not before.replicas:
            task = grant_credit(task, self._benchmarks)
        if (
            task.assimilate_state is Stage.READY
            and task.spec.assimilate.handler == DEFAULT_ASSIMILATOR
        ):
            # The default assimilator does nothing, so it needs no separate write. The periodic job
            # takes the same path for tasks that were already stored as READY.
            task = self._decide_event(task, Assimilated(), now, refusals)
        return task

    def _decide_event(self, task: Task, event: Event, now: float, refusals: list[str]) -> Task:
        try:
            decision = decide(task, event, now, self._policy)
        except InvalidTransition as error:
            # One invalid event must not block the others, and retrying it would not help.
            error.fields |= {"task": task.id, "event": type(event).__name__}
            self._errors.append(error)
            refusals.append(error.message)
            return task
        if decision.refused:
            refusals.append(decision.refused)
        return decision.task

    def take_errors(self) -> list[InvalidTransition]:
        """Return the bugs that the state machine has detected since the last call."""
        errors, self._errors = self._errors, []
        return errors

    def end_turn(self) -> tuple[list[Task], list[Task], list[TaskId]]:
        """Return the added, the updated and the purged tasks, and treat them as stored from now on."""
        added = [entry.task for id_, entry in self._changed.items() if id_ in self._added]
        updated = [entry.task for id_, entry in self._changed.items() if id_ not in self._added]
        purged = [*self._purged]
        self._cache.update(self._changed)
        self._cache_bytes += self._changed_bytes
        self._changed_bytes = 0
        for collection in (self._changed, self._added, self._purged, self._ids_by_key):
            collection.clear()
        self.trim()
        return added, updated, purged


def _is_full(task: Task) -> bool:
    result_count = sum(replica.result is not None for replica in task.replicas)
    # The first test avoids encoding documents that have only a few results.
    return (
        result_count * MAX_RESULT_METADATA_BYTES >= MAX_DOCUMENT_BYTES
        and task_bytes(task) > MAX_DOCUMENT_BYTES
    )


def task_bytes(task: Task) -> int:
    """Return the encoded size of a task."""
    return len(encode(task))
