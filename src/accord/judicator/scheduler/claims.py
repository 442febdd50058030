"""Which waiting replicas an executor is given.

The evaluator says whose turn it is; among the first tasks of those queues, ones whose blobs the executor
has are preferred. A claim is one compare-and-set. Polls of one judicator reserve their candidates, so that
they do not race. ``reputation`` bounds what an executor is given of each class of tasks; then the claim
looks further.
"""

from __future__ import annotations

import functools
import threading
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Sequence
from importlib import resources

import msgspec

from accord.core.grading import compare
from accord.core.lifecycle.events import Claimed, JudgingClaimed
from accord.core.model import failures
from accord.core.model.comparison import spec_of
from accord.core.model.dependencies import whole_spec
from accord.core.model.ids import Digest, ExecutorName, RegistrationId, TaskId
from accord.core.model.replica import Replica, ReplicaState, is_judging, run_number
from accord.core.model.result import Content, ErrorClass, content
from accord.core.model.task import Task
from accord.core.scheduling import reputation
from accord.core.scheduling.executor import MOST_AHEAD, Executor
from accord.core.scheduling.matching import (
    Queue,
    Room,
    Turn,
    avoids,
    avoids_judging,
    nearest,
    next_class,
    remote,
    takes_work,
)
from accord.core.scheduling.reputation import Reliability, TrustPolicy, spared, task_class
from accord.judicator.context import Shared
from accord.judicator.scheduler.evaluator import Evaluator
from accord.judicator.state.executor_sessions import Key
from accord.judicator.state.long_poll import ANY
from accord.judicator.state.reputation import Reputation
from accord.judicator.state.task_updater import task_bytes
from accord.ports.reports import Assignment
from accord.ports.store import QueueStore

MOST = 256
"""Replicas that one poll is given at most, and an executor without a valid result may hold."""
ASSIGN_BYTES = 4 << 20
"""Assignments of one answer are cut off here, well below a frame of the wire."""
FURTHER = 64
"""Candidates that a poll looks at, past tasks of which its executor may have none for now."""
ROUNDS = 5
"""The most times that one poll asks for more candidates, after it lost races or passed some over."""
WINDOW = 16
"""Tasks beyond those that are next among which is looked for some whose inputs are there."""
OVERTAKEN = 8
"""The most times in a row that the first task of a queue may be overtaken for that."""
_BLOBS = 256
"""Blobs that are remembered of one executor."""
_MOST = 5_000
"""Executors, and queues, that are remembered; beyond it all are forgotten."""


class Grant(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a claim."""

    won: tuple[Assignment, ...] = ()
    passed_over: tuple[str, ...] = ()
    """Classes of work that is waiting and had better go to another executor first."""


class Claims:
    """See the module's docstring."""

    def __init__(self, shared: Shared, evaluator: Evaluator, draw: Callable[[], float]) -> None:
        self._store = shared.store
        self._changes = shared.changes
        self._executors = shared.executors
        self._reputation = shared.reputation
        self._policy = shared.policy
        self._draw = draw
        """A random number from 0 up to 1."""
        self._evaluator = evaluator
        self._locality = Locality()
        self._lock = threading.Lock()
        self._reserved: dict[TaskId, int] = {}
        """Candidates of polls that are at them, with the versions that these saw."""

    def size(self, executor: Executor, key: str) -> Room | None:
        """Return the room that a task of a queue takes there; None where it cannot be sent there."""
        return self._evaluator.size(executor, Queue.parse(key))

    def claim(self, executor: Executor, room: Room, holding: Collection[Key]) -> Grant:
        """Give it what fits into the room. ``holding`` is what it has already."""
        now = self._store.now()
        self._evaluator.shares.settle(executor.name, holding, now)
        if room.slots <= 0 or not takes_work(executor):
            return Grant()
        left = self._most(executor) - len(holding)
        if left <= 0:
            return Grant(passed_over=(ANY,))
        room = room._replace(slots=min(room.slots, MOST, left))
        waiting = self._evaluator.waiting(executor, now)
        if not waiting.board.found:
            return Grant()
        look = _Look(
            executor, Quotas(self._store, self._reputation, executor, room.slots, now), room
        )
        won: list[Assignment] = []
        for _ in range(ROUNDS):
            turns = self._evaluator.turns(
                executor.name,
                waiting,
                look.room,
                now,
                is_idle=not holding and not won,
                is_done=look.is_done if look.empty or look.closed else None,
            )
            if not turns:
                break
            won += self._round(look, turns)
            if look.room.slots <= 0 or look.bytes <= 0:
                break
        return Grant(won=tuple(won), passed_over=tuple(look.passed.values()))

    def _most(self, executor: Executor) -> int:
        """Return how many runs it may hold: twice what it can run, as half may have just ended."""
        most = 2 * executor.info.slots * (1 + MOST_AHEAD)
        return most if self._reputation.has_worked(executor.name) else min(most, MOST)

    def _round(self, look: _Look, turns: Sequence[Turn]) -> list[Assignment]:
        """Look for candidates and claim those that the executor may have."""
        candidates: list[Task] = []
        chosen: list[Task] = []
        try:
            for turn in turns:
                portion = max(turn.number, FURTHER) if look.short else turn.number
                found = self._candidates(look, turn, portion)
                candidates += found
                if len(found) < portion:
                    look.empty.update(turn.queues)
                some = self._choose(look, found, turn.number)
                look.sizes.update((task.id, turn.size) for task in some)
                chosen += some
            chosen, look.bytes = _within(chosen, look.bytes)
            return self._take(look, chosen)
        finally:
            self._release(candidates)

    def _candidates(self, look: _Look, turn: Turn, wanted: int) -> list[Task]:
        """Reserve candidates that no other poll of this judicator is at."""
        name = look.executor.name
        with self._lock:
            skip = [*look.seen, *self._reserved]
        found = self._store.claimable(turn.queues, wanted, skip)
        if len(found) < wanted and len(skip) > len(look.seen):
            # Another replica of a task may be ready before the poll that took the first lets go of it.
            found = self._store.claimable(turn.queues, wanted, [*look.seen])
        further = len(found) == wanted and self._locality.looks_further(name, found)
        if further:
            found = self._store.claimable(turn.queues, wanted + WINDOW, skip)
        with self._lock:
            free = [task for task in found if self._reserved.get(task.id) != task.version]
            if further:
                free = self._locality.choose(name, turn.queues[0], free, wanted)
            self._reserved.update((task.id, task.version) for task in free)
        return free

    def _release(self, candidates: Sequence[Task]) -> None:
        with self._lock:
            for task in candidates:
                if self._reserved.get(task.id) == task.version:
                    del self._reserved[task.id]

    def _choose(self, look: _Look, candidates: Sequence[Task], most: int) -> list[Task]:
        now = self._store.now()
        chosen: list[Task] = []
        refused: Counter[str] = Counter()
        for task in candidates:
            if len(chosen) == most:
                break
            look.seen.add(task.id)
            quota = look.quotas.of(task)
            if quota.left <= 0:
                refused[look.pass_over(task)] += 1
            elif _follows(task) and self._avoids(task, look.executor, now):
                look.pass_over(task)
            else:
                quota.left -= 1
                chosen.append(task)
        look.closed.update(class_ for class_, number in refused.items() if number >= FURTHER)
        look.short = look.short or bool(refused)
        return chosen

    def _avoids(self, task: Task, executor: Executor, now: float) -> bool:
        class_ = _class_of(task)
        others = [
            other
            for other in self._executors.all()
            if takes_work(other)
            and other.name != executor.name
            and self.size(other, class_) is not None
        ]
        names = [other.name for other in others]
        if _judges(task):
            return avoids_judging(task, executor.name, names, now)
        return avoids(task, executor.name, names, now, executor.info.owner)

    def _take(self, look: _Look, chosen: Sequence[Task]) -> list[Assignment]:
        now = self._store.now()
        decided: list[tuple[Task, Task]] = []
        numbers: list[int] = []
        for task in chosen:
            event = self._claim_of(look, task)
            after, refused = self._changes.decide(task, (event,), now)
            if not refused:
                decided.append((task, after))
                numbers.append(_number_of(event, after))
        stored = self._changes.apply(decided, now)
        won = [(task, n) for task, n in zip(stored, numbers, strict=True) if task is not None]
        for task, n in won:
            look.quotas.of(task).sent += not is_judging(n)
        look.quotas.note()
        self._note(look, won, now)
        registration = look.executor.info.registration
        return [assignment(task, number, registration) for task, number in won]

    def _note(self, look: _Look, won: Sequence[tuple[Task, int]], now: float) -> None:
        name = look.executor.name
        runs = []
        for task, number in won:
            size = look.sizes[task.id]
            look.room = look.room.less(size)
            runs.append(((task.id, number), task.user, size.slots))
        self._evaluator.shares.began(name, runs, now)
        self._locality.sent(name, [task for task, _ in won])

    def _claim_of(self, look: _Look, task: Task) -> Claimed | JudgingClaimed:
        info = look.executor.info
        if _judges(task):
            return JudgingClaimed(
                executor=info.name, registration=info.registration, owner=info.owner
            )
        return self._claimed(look, task, _ready(task))

    def _claimed(self, look: _Look, task: Task, replica: Replica) -> Claimed:
        info = look.executor.info
        trust = self._reputation.policy
        record = look.quotas.of(task).record
        return Claimed(
            number=replica.number,
            executor=info.name,
            registration=info.registration,
            owner=info.owner,
            os=info.os,
            cpu=info.cpu,
            trusted=task.spec.redundancy.adaptive
            and not info.public
            and (task.spec.public or spared(record, trust, self._draw())),
        )


class _Look:
    """One claim, while it is being made."""

    def __init__(self, executor: Executor, quotas: Quotas, room: Room) -> None:
        self.executor = executor
        self.quotas = quotas
        self.room = room
        """The room that is left."""
        self.bytes = ASSIGN_BYTES
        """Bytes that are left in the answer."""
        self.sizes: dict[TaskId, Room] = {}
        """The room that each chosen task takes."""
        self.empty: set[str] = set()
        """Queues in which there are no more."""
        self.seen: set[TaskId] = set()
        self.passed: dict[TaskId, str] = {}
        """Tasks that had better go elsewhere, with their requirement classes."""
        self.short = False
        """True if a class of tasks waits of which it may have none now."""
        self.closed: set[str] = set()
        """Requirement classes that are left out of the rounds to come."""

    def is_done(self, key: str, queue: Queue) -> bool:
        return key in self.empty or queue.class_ in self.closed

    def pass_over(self, task: Task) -> str:
        """Leave it to others; its requirement class."""
        class_ = self.passed[task.id] = _class_of(task)
        return class_


def _judges(task: Task) -> bool:
    return task.judging is not None and task.judging.sendable


def _follows(task: Task) -> bool:
    """Return whether it was sent to somebody before. If not, there is nobody to avoid."""
    return len(task.replicas) > 1 or task.replicas[0].returns > 0


def _class_of(task: Task) -> str:
    needs = next_class(task)
    return needs.key if needs else ""


def _number_of(event: Claimed | JudgingClaimed, after: Task) -> int:
    """The number of what was claimed, among the runs of its task."""
    if isinstance(event, Claimed):
        return event.number
    return run_number(after.judging) if after.judging else 0


def assignment(task: Task, number: int, registration: RegistrationId) -> Assignment:
    """Return what the executor is sent: the task without the results of others, or its judging run. It knows
    of others on which a judge broke.
    """
    own = tuple(r for r in task.replicas if r.number == number)
    broke = tuple(r for r in task.replicas if r.error_class is ErrorClass.JUDGE_FAIL)
    whole = whole_spec(task)
    sent = msgspec.structs.replace(task, replicas=(*own, *broke), spec=whole, ended=())
    if own and own[0].memory:
        sent = msgspec.structs.replace(sent, spec=failures.with_memory(whole, own[0].memory))
    if is_judging(number) and task.judging is not None:
        spec = spec_of(task, task.judging, built_in())
        sent = msgspec.structs.replace(sent, spec=spec, judging=None)
    return Assignment(task=sent, number=number, registration=registration)


@functools.cache
def built_in() -> Content:
    return content(resources.files(compare.__package__).joinpath("compare.py").read_bytes())


def _ready(task: Task) -> Replica:
    """The replica that can be sent at once; of several the first of the highest priority."""
    ready = [r for r in task.replicas if r.sendable]
    return ready[0] if len(ready) == 1 else max(ready, key=lambda r: r.priority)


def _within(tasks: Sequence[Task], room: int) -> tuple[list[Task], int]:
    """As many of the tasks as fit, at least one, and the room that is left."""
    taken: list[Task] = []
    for task in tasks:
        room -= task_bytes(task)
        if room < 0 and taken:
            break
        taken.append(task)
    return taken, room


class Quota:
    """Of one class."""

    def __init__(self, record: Reliability, left: int) -> None:
        self.record = record
        self.left = left
        self.sent = 0


class Quotas:
    """Those of one claim. Most claims are of one class, so each is worked out once."""

    def __init__(
        self, store: QueueStore, reputation: Reputation, executor: Executor, vacant: int, now: float
    ) -> None:
        self._store = store
        self._reputation = reputation
        self._executor = executor
        self._vacant = vacant
        self._now = now
        self._of: dict[str, Quota] = {}

    def of(self, task: Task) -> Quota:
        class_ = task_class(task)
        found = self._of.get(class_)
        if found is None:
            record = self._reputation.record(self._executor.name, class_)
            # of a class that is not remembered by itself, the quota of all of those
            found = self._of.get(record.task_class) or Quota(record, self._room(record))
            self._of[class_] = self._of[record.task_class] = found
        return found

    def _room(self, record: Reliability) -> int:
        policy, slots = self._reputation.policy, self._executor.info.slots
        running = slots - self._vacant  # below zero by what it asks for ahead of a free slot
        if reputation.probing(record, policy) and not self._at_rest(record, policy):
            running = self._running(record.task_class)
        return reputation.room(record, policy, self._now, slots=slots, running=running)

    def _at_rest(self, record: Reliability, policy: TrustPolicy) -> bool:
        return reputation.quarantined(record, policy, self._now)

    def _running(self, class_: str) -> int:
        name = self._executor.name
        return sum(
            r.state is ReplicaState.IN_PROGRESS and r.executor == name
            for task in self._store.held_by(name)
            if self._reputation.record(name, task_class(task)).task_class == class_
            for r in task.replicas
        )

    def note(self) -> None:
        """Tell what was sent."""
        for quota in {id(r): r for r in self._of.values()}.values():
            if quota.sent:
                class_ = quota.record.task_class
                self._reputation.sent(self._executor.name, class_, quota.sent, self._now)
                quota.sent = 0


class Locality:
    """Which blobs an executor was sent of late, and so has in its cache. What is unknown is fetched."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._there: dict[ExecutorName, OrderedDict[Digest, None]] = {}
        self._overtaken: dict[str, int] = {}

    def sent(self, executor: ExecutorName, tasks: Sequence[Task]) -> None:
        """The executor fetches the inputs of these."""
        blobs = [content.digest for task in tasks for content in remote(task.spec)]
        if not blobs:
            return
        with self._lock:
            if len(self._there) > _MOST:
                self._there.clear()
            there = self._there.setdefault(executor, OrderedDict())
            for digest in blobs:
                there[digest] = None
                there.move_to_end(digest)
            while len(there) > _BLOBS:
                there.popitem(last=False)

    def looks_further(self, executor: ExecutorName, tasks: Sequence[Task]) -> bool:
        """Return whether the executor has inputs of others, and not all of those of these tasks."""
        needed = {content.digest for task in tasks for content in remote(task.spec)}
        if not needed:
            return False
        with self._lock:
            there = self._there.get(executor)
            return there is not None and not needed <= there.keys()

    def choose(
        self, executor: ExecutorName, queue: str, tasks: Sequence[Task], count: int
    ) -> list[Task]:
        """Return so many of the tasks: those with the least to fetch, unless the first waited long."""
        with self._lock:
            there: Collection[Digest] = frozenset(self._there.get(executor, ()))
            chosen = nearest(tasks, count, there)
            if not tasks or tasks[0] in chosen:
                self._overtaken.pop(queue, None)
                return chosen
            times = self._overtaken.get(queue, 0)
            if times >= OVERTAKEN:
                del self._overtaken[queue]
                return list(tasks[:count])
            if len(self._overtaken) > _MOST:
                self._overtaken.clear()
            self._overtaken[queue] = times + 1
            return chosen
