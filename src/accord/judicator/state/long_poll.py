"""Wake who waits: held polls of executors, and readers that wait for news of a task.

New work is promised to as many polls as have room for it. A promise is a hint: the claim decides. A poll is
entered *before* it looks at the store, and marked with what happens meanwhile, so no news is lost.

A few polls wait in their threads, which is quickest. Where there are more, they are *parked*: the thread
goes back to the server, and the server is told when to ask again.
"""

from __future__ import annotations

import itertools
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

from accord.clock import Loop
from accord.core.model.dependencies import TELLS
from accord.core.model.errors import AccordError, Superseded
from accord.core.model.ids import ExecutorName
from accord.core.scheduling.matching import Room
from accord.judicator.state.executor_sessions import Reporter
from accord.ports.clock import Clock
from accord.ports.store import Feed, Notice, Store

ANY = ""
"""Stands for a queue that is not known."""
_LEAST = Room(1, 0)
"""The least room that a task takes."""
TURN = 10.0
"""Seconds for which a poll waits for its predecessor to get out of the store."""
FEED_WAIT = 3600.0
"""Seconds for which the feed is asked at once; closing it ends the call."""
FEW = 16
"""Polls are parked if more than this many are held. A waiting thread responds soonest, but thousands of
executors cannot have one each."""


class Poll:
    """One held poll. Its fields change under the lock of Polls."""

    def __init__(
        self, reporter: Reporter, room: Room, size: Callable[[str], Room | None], idle: int
    ) -> None:
        self.reporter = reporter
        self.executor = reporter.name
        self.room = room
        """The room for new work."""
        self.free = room
        """The room that is left after what is promised."""
        self.idle = idle
        """Slots that have nothing to do. The rest of the room is for tasks that would wait there."""
        self.size = size
        """Returns the room that work of a queue takes; None where the executor cannot take it."""
        self.wake: Callable[[], None] | None = None
        """While it waits, in its thread or parked: ends that."""
        self.promised: list[str] = []
        """The queues of what it may take, one for each replica; ``ANY`` where that is not known."""
        self.tried: frozenset[ExecutorName] = frozenset()
        """Executors that had better not take what was promised, as they found out."""
        self.look = False
        """Something that its executor holds was written."""
        self.error: AccordError | None = None
        """Why it must not go on."""
        self.left: threading.Event | None = None
        """The next poll of its executor waits for this."""

    @property
    def marked(self) -> bool:
        """True if there is a reason to look at the store."""
        return self.look or bool(self.promised) or self.error is not None

    def notify(self) -> None:
        wake, self.wake = self.wake, None
        if wake is not None:
            wake()


class Polls:
    """See the module's docstring."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._held: dict[ExecutorName, Poll] = {}
        self._closed = False

    # -- who serves the poll -------------------------------------------------------------

    def enter(
        self, reporter: Reporter, room: Room, size: Callable[[str], Room | None], idle: int = 0
    ) -> Poll:
        """Hold a poll. An older one of the same executor has ended its last look when this returns."""
        poll = Poll(reporter, room, size, idle)
        with self._lock:
            older = self._held.pop(reporter.name, None)
            self._held[reporter.name] = poll
            if older is not None:
                older.left = left = threading.Event()
                self._end(older, Superseded(executor=reporter.name))
        if older is not None:
            self._clock.wait_event(left, TURN)
        return poll

    def leave(self, poll: Poll) -> None:
        """End holding it. What was promised to it and not looked for goes to others."""
        with self._lock:
            if poll.left is not None:
                poll.left.set()
            if self._held.get(poll.executor) is poll:
                del self._held[poll.executor]
            for class_ in poll.promised:
                self._promise(class_, poll.tried)

    def take(self, poll: Poll) -> tuple[bool, frozenset[ExecutorName]]:
        """Take the marks off, before looking at the store. Raises what ended the poll."""
        with self._lock:
            if poll.error is not None:
                raise poll.error
            marks = poll.look, poll.tried
            poll.look, poll.promised, poll.tried = False, [], frozenset()
            poll.free = poll.room
            return marks

    def wait(self, poll: Poll, until: float, wake: Callable[[], None] | None = None) -> bool | None:
        """Wait for a mark, until that monotonic time. Return False where there is none.

        With ``wake`` it may park the poll instead, and return None. It is to be called again then.
        """
        with self._lock:
            poll.wake = None
            while not poll.marked:
                left = until - self._clock.monotonic()
                if left <= 0 or self._closed:
                    return False
                if wake is not None and len(self._held) > FEW:
                    poll.wake = wake
                    return None
                changed = threading.Condition(self._lock)
                poll.wake = changed.notify_all
                self._clock.wait(changed, left)
            return True

    # -- others --------------------------------------------------------------------------

    def offer(
        self, class_: str, tried: frozenset[ExecutorName] = frozenset(), number: int = 1
    ) -> None:
        """There are so many more replicas of a class to send."""
        with self._lock:
            while number > 0 and self._promise(class_, tried):
                number -= 1

    def offer_all(self) -> None:
        """There may be work of any class."""
        with self._lock:
            for poll in self._held.values():
                if poll.free.holds(_LEAST):
                    self._promise_to(poll, ANY, _LEAST)

    def look(self, executors: Iterable[ExecutorName]) -> None:
        """Something that these hold was written."""
        with self._lock:
            for name in executors:
                poll = self._held.get(name)
                if poll is not None:
                    self._look(poll)

    def look_all(self) -> None:
        """Anything may have been written."""
        with self._lock:
            for poll in self._held.values():
                self._look(poll)

    def end(self, executor: ExecutorName, error: AccordError, but: Reporter | None = None) -> None:
        """End the poll of an executor that must not go on, unless it is of the reporter ``but``."""
        with self._lock:
            poll = self._held.get(executor)
            if poll is not None and poll.reporter is not but:
                self._end(poll, error)

    def close(self) -> None:
        """Let all polls be answered at once, those to come too."""
        with self._lock:
            self._closed = True
            for poll in self._held.values():
                poll.notify()

    # -- under the lock ------------------------------------------------------------------

    def _promise(self, class_: str, tried: frozenset[ExecutorName]) -> bool:
        """Promise one to a poll that has room, first to one with an idle slot. Return False if none has."""
        idle = (poll for poll in self._held.values() if poll.idle > len(poll.promised))
        for poll in itertools.chain(idle, self._held.values()):
            if not poll.free.holds(_LEAST) or poll.error is not None or poll.executor in tried:
                continue
            size = _LEAST if class_ == ANY else poll.size(class_)
            if size is not None and poll.free.holds(size):
                self._promise_to(poll, class_, size)
                poll.tried |= tried
                return True
        return False

    def _promise_to(self, poll: Poll, class_: str, size: Room) -> None:
        poll.promised.append(class_)
        poll.free = poll.free.less(size)
        poll.notify()

    def _look(self, poll: Poll) -> None:
        poll.look = True
        poll.notify()

    def _end(self, poll: Poll, error: AccordError) -> None:
        poll.error = poll.error or error
        poll.notify()


class Watch:
    """One waiter's place."""

    def __init__(self, clock: Clock, deadline: float) -> None:
        self._clock = clock
        self._deadline = deadline
        self.event = threading.Event()
        self.closed = False

    def wait(self, glance: float | None = None) -> bool:
        """Wait for news, at most ``glance`` seconds. Return False where time ran out. Clears the mark."""
        if self.closed:
            return False
        left = self._deadline - self._clock.monotonic()
        if left <= 0:
            return False
        if glance is not None and glance < left:
            self._clock.wait_event(self.event, glance)
        elif not self._clock.wait_event(self.event, left):
            return False
        self.event.clear()
        return not self.closed


class Watchers:
    """Wakes readers that wait for news of a task or batch. Register before you read the store."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._waiting: dict[str, set[Watch]] = {}
        self._closed = False

    @contextmanager
    def watch(self, task: str, seconds: float) -> Iterator[Watch]:
        """A place at which to wait for news of a task or batch, for at most that long in all."""
        place = Watch(self._clock, self._clock.monotonic() + seconds)
        with self._lock:
            place.closed = self._closed
            self._waiting.setdefault(task, set()).add(place)
        try:
            yield place
        finally:
            with self._lock:
                places = self._waiting[task]
                places.discard(place)
                if not places:
                    del self._waiting[task]

    def wake(self, tasks: Iterable[str]) -> None:
        """There is news of these."""
        with self._lock:
            for task in tasks:
                for place in self._waiting.get(task, ()):
                    place.event.set()

    def wake_all(self) -> None:
        """There may be news of any."""
        with self._lock:
            self._wake_all()

    def close(self) -> None:
        """Let everybody who waits answer with what there is, those to come too."""
        with self._lock:
            self._closed = True
            for places in self._waiting.values():
                for place in places:
                    place.closed = True
            self._wake_all()

    def _wake_all(self) -> None:
        for places in self._waiting.values():
            for place in places:
                place.event.set()


class Notices:
    """``batches_changed`` is called after writes of batches, ``all_changed`` if any may have been missed."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        polls: Polls,
        watchers: Watchers,
        batches_changed: Callable[[], None],
        all_changed: Callable[[], None],
    ) -> None:
        self._store = store
        self._polls = polls
        self._watchers = watchers
        self._batches_changed = batches_changed
        self._all_changed = all_changed
        self._feed: Feed | None = None
        self._loop = Loop("feed", self._watch, clock)

    def start(self) -> None:
        """Begin: no write after this goes unseen."""
        if self._feed is None:
            self._feed = self._store.feed()
        self._loop.start()

    def stop(self) -> None:
        if self._feed is not None:
            self._feed.close()
        self._loop.stop()

    def _watch(self) -> float:
        if self._feed is None:
            self._feed = self._store.feed()
            self._wake_all()
        try:
            notices = self._feed.next(FEED_WAIT)
        except Exception:
            self._feed.close()
            self._feed = None  # what was missed meanwhile is made up for by waking everybody
            raise
        self._pass_on(notices)
        return 0.0

    def _pass_on(self, notices: Sequence[Notice]) -> None:
        """Tell whom it concerns, each once: a commit may have written hundreds of tasks."""
        batches = [notice.batch for notice in notices if notice.batch is not None]
        tasks = [notice.task for notice in notices if notice.task is not None]
        if any(notice.task is None and notice.batch is None for notice in notices):
            self._wake_all()
        self._watchers.wake([*batches, *tasks])
        ready = Counter(notice.ready for notice in notices if notice.ready is not None)
        for class_, number in ready.items():
            self._polls.offer(class_, number=number)
        held_by = {name for notice in notices for name in notice.held_by}
        self._polls.look(held_by)
        if batches or TELLS in held_by:
            self._batches_changed()

    def _wake_all(self) -> None:
        self._watchers.wake_all()
        self._all_changed()
        self._polls.look_all()
        self._polls.offer_all()
