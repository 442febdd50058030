"""Whose turn it is when an executor has room: ``core.scheduling.matching`` on what there is.

Executors and requirement classes are matched once. Where it is the turn of a task that needs more room,
what comes free on one executor is kept for it. Of lower priorities one task in ``SELDOM`` is sent at times.
"""

from __future__ import annotations

import heapq
import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from accord.core.lifecycle.status import index_of
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId, UserName, moment
from accord.core.model.policy import Policy
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import (
    TOGETHER,
    Claimant,
    Claimants,
    Offer,
    Queue,
    Room,
    Turn,
    kept_apart,
    lacks,
    score,
    shared,
    size_of,
    takes_work,
    turns,
)
from accord.judicator.state.executor_sessions import Key
from accord.ports.store import QueueStore

SELDOM = 20
"""One task in so many is sent out of turn, if any."""
_REGISTRATIONS = 20_000
_CLASSES = 5_000
"""Registrations and classes that are remembered; beyond it all are forgotten."""
_OWN = {
    "name": "",
    "instance_key": "",
    "registration": "",
    "address": "",
    "version": "",
    "benchmark": 1.0,
}
"""Fields in which executors of the same kind may differ."""
HALF_LIFE = 300.0
"""Seconds after which a run that is over counts half."""
RECENT = 0.125
"""The weight of the newest run in what a user's runs are expected to take."""
SILENT = 60.0
"""Seconds without a poll after which what an executor held no longer counts."""
_OFTEN = 1.0
"""Seconds after which what everybody had is counted anew; between, at the beginning and end of runs."""


class _Found(NamedTuple):
    """A queue that some executors could serve, and what a task of it takes there."""

    key: str
    queue: Queue
    size: Room


class _Board:
    """The queues that executors of one kind can take work from."""

    def __init__(self, found: Sequence[_Found]) -> None:
        self.found = found
        self.sizes = {one.size for one in found}
        priorities = {one.queue.priority for one in found}
        self.is_flat = len(priorities) <= 1
        """True if all are of one priority."""
        self.first: dict[UserName, dict[str, _Found]] = {}
        """Those of the highest priority by user and key."""
        band = max(priorities, default=0)
        for one in found:
            if one.queue.priority == band:
                self.first.setdefault(one.queue.user, {})[one.key] = one


class _Kind:
    """Executors that are alike, so that each class is matched once for all of them."""

    def __init__(self) -> None:
        self.sizes: dict[str, Room | None] = {}
        self.queues: Mapping[str, TaskId] = {}
        """The queues of which the rest is."""
        self.board = _Board(())
        self.apart: list[_Found] = []
        """Queues that name executors or owners which must not serve them."""


class Waiting(NamedTuple):
    """The work that waits now and that one executor can take."""

    first: Mapping[str, TaskId]
    """The oldest task of each queue."""
    board: _Board


class Place(NamedTuple):
    """The place of a task among all that wait."""

    position: int = 0
    """About how many tasks are sent before it."""
    share: float = 1.0
    """The part of the executors, from 0 to 1, that its user gets while the others wait too."""
    rivals: int = 0
    """Other users who have tasks of the same priority that wait for the same executors."""


class _Kept(NamedTuple):
    """An executor keeps its free room for a task of this queue."""

    key: str
    heard: float


class Evaluator:
    """For any thread. ``sendable`` returns those of the queues whose tasks may be sent."""

    def __init__(
        self,
        store: QueueStore,
        policy: Policy,
        weakest: str,
        sendable: Callable[[Mapping[str, TaskId]], Mapping[str, TaskId]] = lambda queues: queues,
    ) -> None:
        self._sendable = sendable
        self.shares = Shares()
        self._store = store
        self._policy = policy
        self._weakest = weakest
        self._lock = threading.Lock()
        self._matching = threading.Lock()
        self._registrations: dict[tuple[ExecutorName, RegistrationId], _Kind] = {}
        self._kinds: dict[bytes, _Kind] = {}
        self._queues: Mapping[str, TaskId] = {}
        """Those that there are, as of when one last came or went, the ones of the oldest tasks first."""
        self._kept: dict[ExecutorName, _Kept] = {}
        self._in_turn = 0
        """Tasks that were sent since the last one out of turn."""

    # -- matching ------------------------------------------------------------------------

    def size(self, executor: Executor, queue: Queue) -> Room | None:
        """Return the room that a task of the queue takes on the executor, None if it cannot run there."""
        if kept_apart(executor, queue.needs):
            return None
        return self._size(executor, self._kind(executor), queue)

    def _kind(self, executor: Executor) -> _Kind:
        registration = (executor.name, executor.info.registration)
        kind = self._registrations.get(registration)
        if kind is None:
            if len(self._registrations) > _REGISTRATIONS:
                self._registrations.clear()
                self._kinds.clear()
            like = msgspec.structs.replace(executor.info, **_OWN)
            kind = self._kinds.setdefault(msgspec.json.encode(like, order="deterministic"), _Kind())
            self._registrations[registration] = kind
        return kind

    def _size(self, executor: Executor, kind: _Kind, queue: Queue) -> Room | None:
        sizes = kind.sizes
        if queue.class_ not in sizes:
            if len(sizes) > _CLASSES:  # other threads may be reading the old ones
                kind.sizes = sizes = {}
            fits = not lacks(executor, queue.needs, self._weakest)
            sizes[queue.class_] = size_of(queue.needs, executor.info) if fits else None
        return sizes[queue.class_]

    def waiting(self, executor: Executor, now: float) -> Waiting:
        """Return the work that it can take now."""
        first, kind = self._sendable(self._store.queues()), self._kind(executor)
        with self._matching:
            if self._queues.keys() != first.keys():
                self._queues = {key: first[key] for key in sorted(first, key=first.__getitem__)}
                self.shares.wait(frozenset(Queue.parse(key).user for key in first), now)
            if kind.queues is not self._queues:
                self._match(executor, kind, self._queues)
            board, apart = kind.board, kind.apart
        mine = [one for one in apart if not kept_apart(executor, one.queue.needs)]
        return Waiting(first, _Board([*board.found, *mine]) if mine else board)

    def _match(self, executor: Executor, kind: _Kind, queues: Mapping[str, TaskId]) -> None:
        """Find out which queues executors of that kind could serve."""
        found: list[_Found] = []
        apart: list[_Found] = []
        for key in queues:
            queue = Queue.parse(key)
            size = self._size(executor, kind, queue)
            if size is not None:
                named = queue.needs.executors or queue.needs.owners
                (apart if named else found).append(_Found(key, queue, size))
        kind.queues, kind.board, kind.apart = queues, _Board(found), apart

    # -- for who asks about a task ---------------------------------------------------------

    def place(self, task: Task, executors: Sequence[Executor]) -> Place:
        """Return the place of a waiting task among all that these executors could take instead."""
        key = index_of(task).ready
        if key is None:
            return Place()
        own = Queue.parse(key)
        able = [e for e in executors if takes_work(e) and self.size(e, own) is not None]
        found: dict[UserName, int] = {own.user: self._store.queued(key, task.id)}
        higher = 0
        for other in self._store.queues():
            queue = Queue.parse(other)
            if other == key or queue.priority < own.priority:
                continue
            if not any(self.size(e, queue) is not None for e in able):
                continue
            if queue.priority > own.priority:
                higher += self._store.queued(other)
            else:
                older = task.id if queue.user == own.user else None
                before = self._store.queued(other, older)
                found[queue.user] = found.get(queue.user, 0) + before
        weights = {
            user: self.shares.weight(user) for user, n in found.items() if n or user == own.user
        }
        turn = (found[own.user] + 1) / weights[own.user]
        fair = sum(
            min(number, int(turn * weights[user]))
            for user, number in found.items()
            if user in weights
        )
        return Place(
            position=higher + fair,
            share=weights[own.user] / sum(weights.values()),
            rivals=len(weights) - 1,
        )

    # -- turns ---------------------------------------------------------------------------

    def turns(
        self,
        executor: ExecutorName,
        waiting: Waiting,
        room: Room,
        now: float,
        *,
        is_idle: bool = False,
        is_done: Callable[[str, Queue], bool] | None = None,
    ) -> list[Turn]:
        """Return what to send to fill the room, nothing from queues that are done."""
        is_due = self._is_due() and not waiting.board.is_flat
        fits = executor not in self._kept and all(map(room.holds, waiting.board.sizes))
        if is_done is None and fits and not is_due:
            next_ = self._next(waiting, min(room.slots, TOGETHER), now)
            found = shared(next_, room, self._claimants(now))
        else:
            offers = [
                Offer(*one, waiting.first[one.key])
                for one in waiting.board.found
                if (is_done is None or not is_done(one.key, one.queue))
                and (not is_idle or room.holds(one.size))
            ]
            found = self._turns_of_all(executor, offers, room, now)
        self._in_turn += sum(turn.number for turn in found)
        return found

    def _claimants(self, now: float) -> Claimants:
        return lambda users: self.shares.claimants(users, now)

    def _next(self, waiting: Waiting, count: int, now: float) -> dict[UserName, list[Offer]]:
        """For at most so many tasks: the users whose turn comes, and the oldest queues of each."""
        first, users = waiting.first, waiting.board.first
        next_ = users if len(users) <= count else self.shares.least(users, count, now)
        found = {}
        for user in next_:
            own = users[user]
            oldest = heapq.nsmallest(count, own, key=first.__getitem__)
            found[user] = [Offer(*own[key], first[key]) for key in oldest]
        return found

    def _turns_of_all(
        self, executor: ExecutorName, offers: Sequence[Offer], room: Room, now: float
    ) -> list[Turn]:
        """As ``turns``, where the priority or the room may not let the first have it."""
        overdue = self._overdue(offers, now)
        fitting = [offer for offer in offers if room.holds(offer.size)]
        if len(fitting) < len(offers) or executor in self._kept:
            large = self._large(executor, offers, room, overdue, now)
            if large is not None and room.holds(large.size):
                overdue = {large.key}
            elif large is not None:
                room = room.less(large.size)
                fitting = [offer for offer in fitting if room.holds(offer.size)]
        return turns(fitting, room, self._claimants(now), overdue)

    def _is_due(self) -> bool:
        return self._in_turn >= SELDOM - 1 and self._policy.overtaken_for > 0

    def _overdue(self, offers: Sequence[Offer], now: float) -> set[str]:
        """The oldest that others of a higher priority have overtaken for too long, now and then."""
        if not self._is_due():
            return set()
        self._in_turn = 0
        band = max((offer.queue.priority for offer in offers), default=0)
        before = moment(now - self._policy.overtaken_for)
        old = [o for o in offers if o.queue.priority < band and o.first < before]
        return {min(old, key=lambda offer: offer.first).key} if old else set()

    # -- tasks that need more room than there is -------------------------------------------

    def _large(
        self,
        executor: ExecutorName,
        offers: Sequence[Offer],
        room: Room,
        overdue: Collection[str],
        now: float,
    ) -> Offer | None:
        """For which queue the executor keeps what comes free; it does no more once that suffices."""
        with self._lock:
            kept = self._kept.pop(executor, None)
            large = next((o for o in offers if kept and o.key == kept.key), None)
            if large is None or not self._lacks_keeper(large.key, now):
                large = self._next_large(offers, room, overdue, now)
            if large is not None and not room.holds(large.size):
                self._kept[executor] = _Kept(large.key, now)
            return large

    def _next_large(
        self, offers: Sequence[Offer], room: Room, overdue: Collection[str], now: float
    ) -> Offer | None:
        """The queue whose turn it is, if there is no room for it and nobody else keeps some."""
        band = max((offer.queue.priority for offer in offers), default=0)
        here = [o for o in offers if o.queue.priority == band or o.key in overdue]
        users = {offer.queue.user for offer in here}
        claimants = self.shares.claimants(users, now)
        for offer in sorted(here, key=lambda o: score(o, claimants[o.queue.user], overdue)):
            if room.holds(offer.size):
                return None
            if self._lacks_keeper(offer.key, now):
                return offer
        return None

    def _lacks_keeper(self, key: str, now: float) -> bool:
        """Return whether more tasks wait in the queue than other executors keep room for."""
        others = sum(kept.key == key and kept.heard > now - SILENT for kept in self._kept.values())
        return not others or self._store.queued(key, most=others + 1) > others


class _Run(NamedTuple):
    user: UserName
    slots: int
    began: float
    expected: float


class _User:
    """The slots that one user has, and had lately."""

    __slots__ = ("began", "expected", "last", "past", "slots", "typical")

    def __init__(self, typical: float) -> None:
        self.past = 0.0
        """Slot-seconds of runs that are over."""
        self.slots = 0
        self.began = 0.0
        """The sum of when each of the slots was taken."""
        self.expected = 0.0
        """Slot-seconds that the runs in these slots are expected to take in all."""
        self.typical = typical
        """Seconds of a run."""
        self.last = 0

    def had(self, now: float) -> float:
        """Slot-seconds."""
        return self.past + max(self.expected, self.slots * now - self.began)


class Shares:
    """Counts how much time of executors each user had. The user with the least is next.

    It is counted in slot-seconds: those of runs that are over, of which half is forgotten after
    ``HALF_LIFE``, and for what runs now as long as it has run, or is expected to. Dividing it by a user's
    weight makes shares. It lives in this process alone: each judicator shares out its own executors, and
    after a restart everybody begins with nothing.

    Every method may be called from any thread.
    """

    def __init__(self) -> None:
        self.weights: Mapping[UserName, float] = {}
        """Of users who have another weight than 1."""
        self._lock = threading.Lock()
        self._users: dict[UserName, _User] = {}
        self._ranks: defaultdict[UserName, tuple[float, int]] = defaultdict(lambda: (0.0, 0))
        """By user: their time divided by their weight, and the number of the last turn."""
        self._runs: dict[ExecutorName, dict[Key, _Run]] = {}
        self._heard: dict[ExecutorName, float] = {}
        self._waiting: frozenset[UserName] = frozenset()
        self._typical = 1.0
        self._turn = 0
        self._aged = 0.0

    def claimants(self, users: Collection[UserName], now: float) -> dict[UserName, Claimant]:
        with self._lock:
            self._age(now)
            return {user: self._claimant(user) for user in users}

    def _claimant(self, name: UserName) -> Claimant:
        return Claimant(*self._ranks[name], self._of(name).typical / self.weight(name))

    def least(self, users: Iterable[UserName], count: int, now: float) -> list[UserName]:
        """So many of these users: those who had least, of the same the first."""
        with self._lock:
            self._age(now)
            return heapq.nsmallest(count, users, key=self._ranks.__getitem__)

    def _count(self, name: UserName, user: _User, now: float) -> None:
        self._ranks[name] = user.had(now) / self.weight(name), user.last

    def wait(self, users: frozenset[UserName], now: float) -> None:
        """These have something to be sent, and nobody else.

        Who comes anew begins with as much as the one who had least, or one run more: nobody waits for
        more than one turn of each of the others, whatever was before, nor gets more than one ahead.
        """
        if users == self._waiting:
            return
        with self._lock:
            self._age(now)
            there, self._waiting = users & self._waiting, users
            if not there:
                return
            least = min(self._ranks[name] for name in there)[0]
            for name in users - there:
                known, even = self._of(name), self.weight(name) * least
                now_held = known.had(now) - known.past
                most = even + known.typical
                known.past = max(0.0, min(max(known.past, even - now_held), most - now_held))
                self._count(name, known, now)

    def weight(self, user: UserName) -> float:
        return self.weights.get(user, 1.0)

    def began(
        self, executor: ExecutorName, runs: Iterable[tuple[Key, UserName, int]], now: float
    ) -> None:
        """These were sent there: each with its user and the slots that it takes."""
        with self._lock:
            self._turn += 1
            held = self._runs.setdefault(executor, {})
            for key, name, slots in runs:
                user = self._of(name)
                held[key] = run = _Run(name, slots, now, slots * user.typical)
                user.slots += slots
                user.began += slots * now
                user.expected += run.expected
                user.last = self._turn
                self._count(name, user, now)

    def settle(self, executor: ExecutorName, holding: Collection[Key], now: float) -> None:
        """The executor holds these now: whatever else was sent there is over."""
        with self._lock:
            self._heard[executor] = now
            held = self._runs.get(executor)
            if held:
                for key in held.keys() - holding:
                    self._end(held.pop(key), now)

    def _end(self, run: _Run, now: float) -> None:
        user, took = self._of(run.user), max(0.0, now - run.began)
        user.slots -= run.slots
        user.began -= run.slots * run.began
        user.expected -= run.expected
        if not user.slots:
            user.began = user.expected = 0.0  # else the errors of many sums would remain
        user.past += run.slots * took
        user.typical += RECENT * (took - user.typical)
        self._typical += RECENT * (took - self._typical)
        self._count(run.user, user, now)

    def _of(self, name: UserName) -> _User:
        user = self._users.get(name)
        if user is None:
            user = self._users[name] = _User(self._typical)
        return user

    def _age(self, now: float) -> None:
        """Forget a part of what is over, and all of what is long over."""
        passed = now - self._aged
        if passed < _OFTEN:
            return
        self._aged = now
        for executor in [e for e, heard in self._heard.items() if heard < now - SILENT]:
            for run in self._runs.pop(executor, {}).values():
                self._end(run, now)
            del self._heard[executor]
        left = 0.5 ** (passed / HALF_LIFE)
        self._ranks.clear()
        for name, user in list(self._users.items()):
            user.past *= left
            if user.slots or user.past >= 1e-3:
                self._count(name, user, now)
            else:
                del self._users[name]
