"""Executors that several users share, on virtual time: who is sent what, and when.

The evaluator decides as in a judicator, over a store in memory; executors and runs are simulated.
For comparison the same cluster goes by age alone: nothing begins before what is older.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from accord.core.model.ids import ExecutorName, TaskId, UserName
from accord.core.model.policy import Policy
from accord.core.model.spec import Requires
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import Room, Turn, room_of
from accord.judicator.scheduler.evaluator import Evaluator, Waiting
from tests.support.builders import NOW, a_spec, a_task, sent
from tests.support.clock import FakeClock, FakeIds
from tests.support.memory.store import MemoryStore


class Run(NamedTuple):
    """What became of one task. Times count from the beginning."""

    user: str
    name: str
    executor: ExecutorName
    added: float
    began: float
    ended: float
    size: Room

    @property
    def waited(self) -> float:
        """Seconds until it began."""
        return self.began - self.added


class _Job(NamedTuple):
    user: str
    name: str
    seconds: float
    requires: Requires
    priority: int


class Cluster:
    """See the module's docstring. ``by_age`` makes it the one to compare with."""

    def __init__(
        self,
        executors: Sequence[Executor],
        *,
        by_age: bool = False,
        weights: Mapping[str, float] | None = None,
        policy: Policy | None = None,
    ) -> None:
        self.clock = FakeClock(NOW)
        self.store = MemoryStore(self.clock)
        self.runs: list[Run] = []
        self._ids = FakeIds()
        self._executors = {executor.name: executor for executor in executors}
        self._free = {e.name: room_of(e.info, e.info.slots, e.info.memory) for e in executors}
        self._evaluator = Evaluator(self.store, policy or Policy(), "bwrap+poll")
        self._evaluator.shares.weights = {UserName(u): w for u, w in (weights or {}).items()}
        self._by_age = by_age
        self._events: list[tuple[float, int, _Job | Run]] = []
        self._count = itertools.count()
        self._jobs: dict[TaskId, tuple[_Job, float]] = {}
        self._held: dict[ExecutorName, dict[TaskId, Run]] = {e.name: {} for e in executors}

    def submit(
        self,
        user: str,
        count: int = 1,
        *,
        seconds: float = 1.0,
        at: float = 0.0,
        name: str = "",
        priority: int = 0,
        requires: Requires | None = None,
    ) -> None:
        """So many tasks of a user that come at that time and run for so long."""
        job = _Job(user, name, seconds, requires or Requires(), priority)
        for _ in range(count):
            heapq.heappush(self._events, (at, next(self._count), job))

    def run(self, until: float) -> list[Run]:
        """Let time pass until then; all runs that have begun, in that order."""
        while self._events and self._events[0][0] <= until:
            now = self._events[0][0]
            self.clock.advance(NOW + now - self.clock.now())
            while self._events and self._events[0][0] == now:
                self._happen(heapq.heappop(self._events)[2], now)
            for executor in self._executors.values():
                self._claim(executor, now)
        return self.runs

    def _happen(self, event: _Job | Run, now: float) -> None:
        if isinstance(event, Run):
            self._free[event.executor] = self._free[event.executor].plus(event.size)
            held = self._held[event.executor]
            del held[next(id_ for id_, run in held.items() if run is event)]
            return
        spec = a_spec(requires=event.requires)
        id_ = self._ids.task(NOW + now)
        user = UserName(event.user)
        self.store.add([a_task(id=id_, user=user, spec=spec, priority=event.priority)])
        self._jobs[id_] = (event, now)

    def _claim(self, executor: Executor, now: float) -> None:
        name = executor.name
        self._evaluator.shares.settle(name, {(i, 0) for i in self._held[name]}, self.clock.now())
        while self._free[name].slots > 0:
            waiting = self._evaluator.waiting(executor, self.clock.now())
            if not sum(self._begin(executor, turn, now) for turn in self._turns(name, waiting)):
                break

    def _turns(self, name: ExecutorName, waiting: Waiting) -> list[Turn]:
        if not self._by_age:
            return self._evaluator.turns(name, waiting, self._free[name], self.clock.now())
        found = waiting.board.found
        first = min(found, key=lambda one: waiting.first[one.key], default=None)
        if first is None or not self._free[name].holds(first.size):
            return []
        return [Turn((first.key,), 1, first.size)]

    def _begin(self, executor: Executor, turn: Turn, now: float) -> int:
        found = self.store.claimable(turn.queues, turn.number)
        self.store.apply([_running(task, executor.name) for task in found])
        for task in found:
            job, added = self._jobs[task.id]
            ended = now + job.seconds
            run = Run(job.user, job.name, executor.name, added, now, ended, turn.size)
            self.runs.append(run)
            self._held[executor.name][task.id] = run
            self._free[executor.name] = self._free[executor.name].less(turn.size)
            heapq.heappush(self._events, (ended, next(self._count), run))
        sent_ = [((task.id, 0), task.user, turn.size.slots) for task in found]
        self._evaluator.shares.began(executor.name, sent_, self.clock.now())
        return len(found)

    # -- what came of it -----------------------------------------------------------------

    def had(self, since: float, until: float) -> dict[str, float]:
        """Slot-seconds that each user had between two times."""
        found: dict[str, float] = {}
        for run in self.runs:
            seconds = min(run.ended, until) - max(run.began, since)
            found[run.user] = found.get(run.user, 0.0) + max(0.0, seconds) * run.size.slots
        return found

    def utilisation(self, since: float, until: float) -> float:
        """The part of all slots that was in use between two times."""
        slots = sum(executor.info.slots for executor in self._executors.values())
        return sum(self.had(since, until).values()) / (slots * (until - since))


def _running(task: Task, executor: ExecutorName) -> Task:
    return msgspec.structs.replace(task, replicas=(sent(0, executor=executor),))
