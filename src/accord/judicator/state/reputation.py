"""Remember how reliable each executor is, from every change of a task.

A lesson counts at once in this judicator, and is written down with others, bad ones sooner. After a lost
race the lessons are applied again to what another judicator wrote. A crash loses those of the last seconds.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from accord import logs
from accord.core.model.ids import ExecutorName, TaskId, UserName
from accord.core.model.task import Task
from accord.core.scheduling import reputation
from accord.core.scheduling.executor import Credit, Executor, Standing, standing
from accord.core.scheduling.reputation import (
    ANY,
    CLASSES,
    Kind,
    Lesson,
    Reliability,
    TrustPolicy,
    learnt,
    lessons,
)
from accord.judicator.state.executor_sessions import ExecutorCache
from accord.ports.assimilator import AUDIT
from accord.ports.store import Store

ATTEMPTS = 20
"""Races that are lost before a record is left to the next pass."""

PAUSE = 1.0
"""Seconds between two passes that are begun for bad lessons: each reads all that is known."""

# a set would ask each for its hash, which takes long
_GOOD = (Kind.SUCCESS, Kind.VALID, Kind.CONFIRMED, Kind.EXCUSED)
_Key = tuple[ExecutorName, str]
_Learnt = tuple[Lesson, float]
"""A lesson and when it was learnt."""

_log = logs.get("judicator")


class Caught(msgspec.Struct, frozen=True, kw_only=True):
    """A proven executor's result of an adaptive task was found invalid."""

    task: TaskId
    executor: ExecutorName
    checked: int
    """The count before that; it is given back if the result was right after all."""


class _Known:
    """The record of one executor for one class of tasks. Its fields change under the lock of Reputation."""

    def __init__(self, stored: Reliability | None, fresh: Reliability) -> None:
        self.stored = stored
        """As the store had it when it was last looked at."""
        self.record = stored or fresh
        """With all that was folded in since."""
        self.lessons: list[_Learnt] = []
        """Lessons that are not stored yet, in order."""
        self.folded = 0
        """The number of these that the record has already."""


class _Earned:
    """Credit that is not written down."""

    def __init__(self) -> None:
        self.users: dict[str, float] = {}
        self.owners: dict[str, float] = {}

    def add(self, user: UserName, lesson: Lesson) -> None:
        _add(self.users, user, lesson.credit)
        if lesson.owner:
            _add(self.owners, lesson.owner, lesson.credit)

    def merge(self, other: _Earned) -> None:
        for mine, theirs in ((self.users, other.users), (self.owners, other.owners)):
            for name, amount in theirs.items():
                _add(mine, name, amount)


def _add(sums: dict[str, float], name: str, amount: float) -> None:
    sums[name] = sums.get(name, 0.0) + amount


class Reputation:
    """See the module's docstring. A duty (``daemons.periodic.Duty``): a pass is a flush."""

    name = "reputation"
    every = 0.0

    def __init__(
        self, store: Store, executors: ExecutorCache, policy: TrustPolicy, kick: Callable[[], None]
    ) -> None:
        self.policy = policy
        self._store = store
        self._executors = executors
        self._kick = kick
        """Lets the next pass begin at once."""
        self._lock = threading.Lock()
        self._flushing = threading.Lock()
        self._known: dict[_Key, _Known] = {}
        self._classes: dict[ExecutorName, set[str]] = {}
        self._told_at = -math.inf
        self._earned = _Earned()
        self._caught: list[Caught] = []

    def learn(self, before: Task, after: Task, now: float) -> None:
        """Take what a change that is stored says of executors. Never for one that lost a race."""
        if after.replicas is before.replicas:
            return
        found = lessons(before, after)
        if not found:
            return
        class_ = reputation.task_class(after)
        bad = False
        with self._lock:
            for lesson in found:
                known = self._known.get((lesson.executor, class_))
                known = known or self._of(lesson.executor, class_)
                if lesson.kind is Kind.INVALID and not self._counts(known, lesson, after):
                    continue
                known.lessons.append((lesson, now))
                if lesson.credit:
                    self._earned.add(after.user, lesson)
                bad = bad or lesson.kind not in _GOOD
            tell = bad and now >= self._told_at + PAUSE
            if tell:
                self._told_at = now
        if tell:
            self._kick()

    def caught(self) -> list[Caught]:
        """Return the executors that were caught since the last call. They are to be audited."""
        with self._lock:
            found, self._caught = self._caught, []
            return found

    def failed(self, executor: ExecutorName, class_: str) -> None:
        """An audit has found that a result of its own was wrong."""
        self._tell(executor, class_, Kind.INVALID, adaptive=True)

    def acquit(self, executor: ExecutorName, class_: str, checked: int) -> None:
        """An audit has found that it was right when it was caught: it has passed as much again."""
        self._tell(executor, class_, Kind.ACQUITTED, count=checked)

    def _tell(self, executor: ExecutorName, class_: str, kind: Kind, **about: Any) -> None:
        lesson, now = Lesson(executor=executor, kind=kind, number=0, **about), self._store.now()
        with self._lock:
            self._of(executor, class_).lessons.append((lesson, now))

    def sent(self, executor: ExecutorName, class_: str, count: int, now: float) -> None:
        """So many replicas of that class were sent to it."""
        lesson = Lesson(executor=executor, kind=Kind.SENT, number=0, count=count)
        with self._lock:
            self._of(executor, class_).lessons.append((lesson, now))

    def release(self, executor: ExecutorName) -> None:
        """End its quarantines and rests; written down on return."""
        self._of_all(executor, Kind.RELEASED)

    def renew(self, executor: ExecutorName) -> None:
        """Another installation has its name: forget what is known; written down on return."""
        self._of_all(executor, Kind.RENEWED)

    def _of_all(self, executor: ExecutorName, kind: Kind) -> None:
        lesson, now = Lesson(executor=executor, kind=kind, number=0), self._store.now()
        with self._lock:
            for class_ in self._classes.get(executor, ()):
                self._known[executor, class_].lessons.append((lesson, now))
        self.flush()

    def forget(self, executor: ExecutorName) -> None:
        """It was removed from the store: let go of what is known of it."""
        with self._lock:
            self._drop([(executor, class_) for class_ in self._classes.get(executor, ())])

    def record(self, executor: ExecutorName, class_: str) -> Reliability:
        with self._lock:
            known = self._known.get((executor, class_))
            if known is None and self._is_full(executor):
                known = self._known.get((executor, ANY))
            if known is None:
                return Reliability(executor=executor, task_class=class_)
            return self._folded(known)

    def has_worked(self, executor: ExecutorName) -> bool:
        """Return whether one of its results was valid and got credit, or was confirmed by others."""
        with self._lock:
            records = (
                self._folded(self._known[executor, class_])
                for class_ in self._classes.get(executor, ())
            )
            return any(record.credit or record.checked for record in records)

    def standings(self, executor: Executor, now: float) -> tuple[Standing, ...]:
        """Return its standing for each class of tasks that it ran, by the name of the class."""
        with self._lock:
            classes = sorted(self._classes.get(executor.name, ()))
            records = [self._folded(self._known[executor.name, class_]) for class_ in classes]
        return tuple(standing(r, self.policy, executor.info.slots, now) for r in records)

    def _counts(self, known: _Known, lesson: Lesson, task: Task) -> bool:
        """Return whether an invalid result alone counts against its executor, without an audit."""
        if task.spec.assimilate.handler == AUDIT:
            return False
        record = self._folded(known)
        if lesson.adaptive and reputation.proven(record, self.policy):
            found = Caught(task=task.id, executor=lesson.executor, checked=record.checked)
            self._caught.append(found)
        return True

    def _of(self, executor: ExecutorName, class_: str) -> _Known:
        known = self._known.get((executor, class_))
        if known is None:
            if class_ != ANY and self._is_full(executor):
                return self._of(executor, ANY)
            known = self._put(Reliability(executor=executor, task_class=class_), None)
        return known

    def _is_full(self, executor: ExecutorName) -> bool:
        return len(self._classes.get(executor, ())) >= CLASSES

    def _put(self, fresh: Reliability, stored: Reliability | None) -> _Known:
        key = (fresh.executor, fresh.task_class)
        known = self._known[key] = _Known(stored, fresh)
        self._classes.setdefault(fresh.executor, set()).add(fresh.task_class)
        return known

    def _drop(self, keys: Sequence[_Key]) -> None:
        for key in keys:
            del self._known[key]
            self._classes[key[0]].discard(key[1])
            if not self._classes[key[0]]:
                del self._classes[key[0]]

    def _folded(self, known: _Known) -> Reliability:
        if known.folded < len(known.lessons):
            known.record = self._after(known.record, known.lessons[known.folded :])
            known.folded = len(known.lessons)
        return known.record

    def _after(self, record: Reliability, found: Sequence[_Learnt]) -> Reliability:
        for lesson, now in found:
            record = learnt(record, lesson, self.policy, now)
        return record

    def run(self, now: float) -> int:  # noqa: ARG002  # part of the duty's shape
        """One pass. Never more to do at once."""
        self.flush()
        return 0

    def flush(self) -> None:
        """Write down what was learnt, and look at what others wrote."""
        with self._flushing:
            for _ in range(ATTEMPTS):
                there = {(r.executor, r.task_class): r for r in self._store.reliability()}
                if self._write(there):
                    break
            else:
                _log.warning("Records lost every race", extra={"action": "records_not_written"})
            self._write_credit()

    def _write(self, there: Mapping[_Key, Reliability]) -> bool:
        """One attempt; whether nothing lost its race."""
        with self._lock:
            self._see(there)
            taken = [
                (known, len(known.lessons), self._folded(known), known.stored)
                for known in self._known.values()
                if known.lessons
            ]
        if not taken:
            return True
        won = self._store.put_reliability([(new, old) for _, _, new, old in taken])
        with self._lock:
            for (known, number, new, _), ok in zip(taken, won, strict=True):
                if ok:
                    known.stored = new
                    del known.lessons[:number]
                    known.folded -= number
        return all(won)

    def _see(self, there: Mapping[_Key, Reliability]) -> None:
        """Take what the store has as the base of what is not written down yet."""
        for key, record in there.items():
            known = self._known.get(key) or self._put(record, record)
            if known.stored != record:
                known.stored = known.record = record
                known.folded = 0
        self._drop([key for key in self._known if key not in there and self._is_over(key)])

    def _is_over(self, key: _Key) -> bool:
        return self._known[key].stored is not None or self._executors.get(key[0]) is None

    def _write_credit(self) -> None:
        with self._lock:
            earned, self._earned = self._earned, _Earned()
        if not earned.users and not earned.owners:
            return
        try:
            self._store.add_credit(Credit(users=earned.users, owners=earned.owners))
        except BaseException:
            with self._lock:
                self._earned.merge(earned)
            raise
