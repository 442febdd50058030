"""Wake long polls: those of executors, and those of clients that wait for a task to change.

New work is *promised* to as many polls as have capacity for it. A promise is only a hint; a poll must
still claim the task in the store. A poll registers *before* it reads the store and is flagged with
whatever happens meanwhile, so no wakeup is lost.

A *replica* is one run of a task. A *queue* holds the pending tasks with the same requirements, user
and priority. An executor *holds* the tasks that are assigned to it, and has one *slot* for each
that it can run at once.
"""

from __future__ import annotations

import enum
import itertools
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

from accord.core.model.dependencies import NOTIFY_DEPENDENTS_HOLDER
from accord.core.model.errors import AccordError, Superseded
from accord.core.model.ids import ExecutorName
from accord.core.scheduling.matching import Resources
from accord.judicator.state.executor_sessions import ExecutorSession
from accord.ports.clock import Clock
from accord.ports.store import ChangeNotice, Store

UNKNOWN_QUEUE = ""
_MIN_TASK_RESOURCES = Resources(1, 0)
PREDECESSOR_TIMEOUT_SECONDS = 10.0
"""How long a poll waits for the same executor's previous poll to finish with the store."""


class WaitOutcome(enum.Enum):
    """Why ``PollRegistry.wait`` returned."""

    FLAGGED = enum.auto()
    TIMED_OUT = enum.auto()
    """The deadline has passed, or the judicator is stopping."""
    PARKED = enum.auto()


class LongPoll:
    """An executor's open long poll. Its fields are guarded by the lock of ``PollRegistry``."""

    def __init__(
        self,
        session: ExecutorSession,
        capacity: Resources,
        task_size: Callable[[str], Resources | None],
        idle_slots: int,
    ) -> None:
        self.session = session
        self.executor = session.name
        self.capacity = capacity
        """The resources available for new work."""
        self.unpromised = capacity
        """The capacity that remains after the promises."""
        self.idle_slots = idle_slots
        """The number of the executor's slots that are idle. The rest of the capacity is for
        prefetched tasks.
        """
        self.task_size = task_size
        """Returns the resources that a task of a queue needs here, or None if the executor cannot run it."""
        self.wake: Callable[[], None] | None = None
        """The function that wakes the poll. It is set while the poll is blocked, or parked (waiting
        without a thread).
        """
        self.promised_queues: list[str] = []
        """One queue key per promised replica, or ``UNKNOWN_QUEUE``."""
        self.declined_by: frozenset[ExecutorName] = frozenset()
        """Executors that have already passed over the promised work."""
        self.needs_reconcile = True
        """True for a new poll, and if a task that its executor holds has changed."""
        self.error: AccordError | None = None
        """The error with which the poll must end."""
        self.finished: threading.Event | None = None
        """The executor's next poll waits for this event."""

    @property
    def is_flagged(self) -> bool:
        """True if the poll has a reason to wake up."""
        return self.needs_reconcile or bool(self.promised_queues) or self.error is not None

    def notify(self) -> None:
        wake, self.wake = self.wake, None
        if wake is not None:
            wake()


class PollRegistry:
    """Holds the executors' open long polls, and wakes those that have something to do."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._polls: dict[ExecutorName, LongPoll] = {}
        self._closed = False

    # -- for the poll's thread -----------------------------------------------------------

    def register(
        self,
        session: ExecutorSession,
        capacity: Resources,
        task_size: Callable[[str], Resources | None],
        idle_slots: int = 0,
    ) -> LongPoll:
        """Register a poll. Supersedes the executor's previous poll, and waits for that to finish."""
        poll = LongPoll(session, capacity, task_size, idle_slots)
        with self._lock:
            previous = self._polls.pop(session.name, None)
            self._polls[session.name] = poll
            if previous is not None:
                previous.finished = finished = threading.Event()
                self._abort(previous, Superseded(executor=session.name))
        if previous is not None:
            self._clock.wait_event(finished, PREDECESSOR_TIMEOUT_SECONDS)
        return poll

    def unregister(self, poll: LongPoll) -> None:
        """Remove a poll, and pass its unused promises on to other polls. Idempotent."""
        with self._lock:
            if poll.finished is not None:
                poll.finished.set()
            if self._polls.get(poll.executor) is poll:
                del self._polls[poll.executor]
            unused, poll.promised_queues = poll.promised_queues, []
            for queue_key in unused:
                self._promise(queue_key, poll.declined_by)

    def consume_flags(self, poll: LongPoll) -> tuple[bool, frozenset[ExecutorName]]:
        """Clear the poll's flags, and return ``needs_reconcile`` and ``declined_by`` as they were.

        Call this before reading the store. Raises the poll's error if it was aborted.
        """
        with self._lock:
            if poll.error is not None:
                raise poll.error
            flags = poll.needs_reconcile, poll.declined_by
            poll.needs_reconcile = False
            poll.promised_queues = []
            poll.declined_by = frozenset()
            poll.unpromised = poll.capacity
            return flags

    def wait(
        self, poll: LongPoll, deadline: float, wake: Callable[[], None] | None = None
    ) -> WaitOutcome:
        """Block until the poll is flagged or the monotonic ``deadline`` passes.

        With ``wake``, park the poll instead of blocking: ``wake`` is called when it is flagged.
        """
        with self._lock:
            poll.wake = None
            while not poll.is_flagged:
                remaining = deadline - self._clock.monotonic()
                if remaining <= 0 or self._closed:
                    return WaitOutcome.TIMED_OUT
                if wake is not None:
                    poll.wake = wake
                    return WaitOutcome.PARKED
                changed = threading.Condition(self._lock)
                poll.wake = changed.notify_all
                self._clock.wait(changed, remaining)
            return WaitOutcome.FLAGGED

    # -- for other threads ---------------------------------------------------------------

    def offer(
        self, queue_key: str, declined_by: frozenset[ExecutorName] = frozenset(), count: int = 1
    ) -> None:
        """Promise ``count`` new replicas of a queue to polls that have capacity."""
        with self._lock:
            while count > 0 and self._promise(queue_key, declined_by):
                count -= 1

    def wake_polls_with_capacity(self) -> None:
        """Wake every poll that has capacity, because any queue may have work."""
        with self._lock:
            for poll in self._polls.values():
                if poll.unpromised.can_fit(_MIN_TASK_RESOURCES):
                    self._promise_to(poll, UNKNOWN_QUEUE, _MIN_TASK_RESOURCES)

    def request_reconcile(self, executors: Iterable[ExecutorName]) -> None:
        """Wake the polls of these executors, because tasks that they hold have changed."""
        with self._lock:
            for name in executors:
                poll = self._polls.get(name)
                if poll is not None:
                    self._request_reconcile(poll)

    def request_reconcile_all(self) -> None:
        """Wake all polls, because any task may have changed."""
        with self._lock:
            for poll in self._polls.values():
                self._request_reconcile(poll)

    def abort(
        self,
        executor: ExecutorName,
        error: AccordError,
        except_session: ExecutorSession | None = None,
    ) -> None:
        """End an executor's poll with an error, unless it belongs to ``except_session``."""
        with self._lock:
            poll = self._polls.get(executor)
            if poll is not None and poll.session is not except_session:
                self._abort(poll, error)

    def close(self) -> None:
        """Make all current and future polls return at once."""
        with self._lock:
            self._closed = True
            for poll in self._polls.values():
                poll.notify()

    # -- under the lock ------------------------------------------------------------------

    def _promise(self, queue_key: str, declined_by: frozenset[ExecutorName]) -> bool:
        """Promise one replica to a poll with capacity, preferably with an idle slot. Return False if there
        is none.
        """
        idle_polls = (
            poll for poll in self._polls.values() if poll.idle_slots > len(poll.promised_queues)
        )
        for poll in itertools.chain(idle_polls, self._polls.values()):
            if (
                not poll.unpromised.can_fit(_MIN_TASK_RESOURCES)
                or poll.error is not None
                or poll.executor in declined_by
            ):
                continue
            size = _MIN_TASK_RESOURCES if queue_key == UNKNOWN_QUEUE else poll.task_size(queue_key)
            if size is not None and poll.unpromised.can_fit(size):
                self._promise_to(poll, queue_key, size)
                poll.declined_by |= declined_by
                return True
        return False

    def _promise_to(self, poll: LongPoll, queue_key: str, size: Resources) -> None:
        poll.promised_queues.append(queue_key)
        poll.unpromised = poll.unpromised.minus(size)
        poll.notify()

    def _request_reconcile(self, poll: LongPoll) -> None:
        poll.needs_reconcile = True
        poll.notify()

    def _abort(self, poll: LongPoll, error: AccordError) -> None:
        poll.error = poll.error or error
        poll.notify()


class Watch:
    """One client's subscription to the changes of a task or batch."""

    def __init__(self, clock: Clock, deadline: float, *, until_done: bool) -> None:
        self._clock = clock
        self._deadline = deadline
        self.until_done = until_done
        self.event = threading.Event()
        self.closed = False

    def wait(self, poll_interval: float | None = None) -> bool:
        """Wait for a change, or for ``poll_interval`` seconds. Return False after the deadline or
        shutdown.
        """
        if self.closed:
            return False
        remaining = self._deadline - self._clock.monotonic()
        if remaining <= 0:
            return False
        if poll_interval is not None and poll_interval < remaining:
            self._clock.wait_event(self.event, poll_interval)
        elif not self._clock.wait_event(self.event, remaining):
            return False
        self.event.clear()
        return not self.closed


class WatchRegistry:
    """Wakes clients that wait for a task or batch to change. Call ``watch`` before reading the store."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._watches: dict[str, set[Watch]] = {}
        self._closed = False

    @contextmanager
    def watch(self, target_id: str, timeout: float, *, until_done: bool = False) -> Iterator[Watch]:
        """Subscribe to the changes of a task or batch for at most ``timeout`` seconds in total.

        With ``until_done``, changes that cannot have ended the task are ignored.
        """
        watch = Watch(self._clock, self._clock.monotonic() + timeout, until_done=until_done)
        with self._lock:
            watch.closed = self._closed
            self._watches.setdefault(target_id, set()).add(watch)
        try:
            yield watch
        finally:
            with self._lock:
                watches = self._watches[target_id]
                watches.discard(watch)
                if not watches:
                    del self._watches[target_id]

    def wake(self, target_ids: Iterable[str]) -> None:
        """Wake the watchers of these tasks or batches."""
        with self._lock:
            for target_id in target_ids:
                for watch in self._watches.get(target_id, ()):
                    watch.event.set()

    def wake_followers(self, task_ids: Iterable[str]) -> None:
        """Wake the watchers of these tasks after a change that has not ended them.

        Those that wait only for the end are not woken.
        """
        with self._lock:
            for task_id in task_ids:
                for watch in self._watches.get(task_id, ()):
                    if not watch.until_done:
                        watch.event.set()

    def wake_all(self) -> None:
        with self._lock:
            self._wake_all()

    def close(self) -> None:
        """Make all current and future waits return at once."""
        with self._lock:
            self._closed = True
            for watches in self._watches.values():
                for watch in watches:
                    watch.closed = True
            self._wake_all()

    def _wake_all(self) -> None:
        for watches in self._watches.values():
            for watch in watches:
                watch.event.set()


class ChangeFeedListener:
    """Listens to the store's change feed, and wakes the affected polls, watchers and periodic jobs.

    Calls ``on_batch_change`` after writes to batches, and ``on_missed_changes`` if changes may have been
    missed.
    """

    def __init__(
        self,
        store: Store,
        polls: PollRegistry,
        watchers: WatchRegistry,
        on_batch_change: Callable[[], None],
        on_missed_changes: Callable[[], None],
    ) -> None:
        self._store = store
        self._polls = polls
        self._watchers = watchers
        self._on_batch_change = on_batch_change
        self._on_missed_changes = on_missed_changes
        self._unsubscribe: Callable[[], None] | None = None

    def start(self) -> None:
        """Subscribe to the feed. No write after this call is missed."""
        if self._unsubscribe is None:
            self._unsubscribe = self._store.subscribe(self._dispatch)

    def stop(self) -> None:
        if self._unsubscribe is not None:
            self._unsubscribe()

    def _dispatch(self, notices: Sequence[ChangeNotice]) -> None:
        """Wake each affected waiter only once, because a commit may have written hundreds of tasks."""
        changed_ids: list[str] = []
        open_ids: list[str] = []
        ready_counts: dict[str, int] = {}
        holders: set[ExecutorName] = set()
        has_batch = False
        has_missed = False
        for notice in notices:
            if notice.task is not None:
                destination = open_ids if notice.is_open else changed_ids
                destination.append(notice.task)
            if notice.batch is not None:
                has_batch = True
                changed_ids.append(notice.batch)
            elif notice.task is None:
                has_missed = True
            if notice.ready is not None:
                ready_counts[notice.ready] = ready_counts.get(notice.ready, 0) + 1
            holders.update(notice.held_by)
        if has_missed:
            self._wake_all()
        self._watchers.wake(changed_ids)
        self._watchers.wake_followers(open_ids)
        for queue_key, count in ready_counts.items():
            self._polls.offer(queue_key, count=count)
        self._polls.request_reconcile(holders)
        if has_batch or NOTIFY_DEPENDENTS_HOLDER in holders:
            self._on_batch_change()

    def _wake_all(self) -> None:
        self._watchers.wake_all()
        self._on_missed_changes()
        self._polls.request_reconcile_all()
        self._polls.wake_polls_with_capacity()
