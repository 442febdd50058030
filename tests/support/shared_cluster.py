"""A virtual-time simulation of how several users share executors.

The real evaluator schedules on an in-memory store; executors and runs are simulated. The baseline for
comparison is strict FIFO: no task starts before an older one.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from accord.core.model.ids import ExecutorName, TaskId, UserName
from accord.core.model.policy import Policy
from accord.core.model.spec import Requirements
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import Resources, Turn, free_resources
from accord.judicator.scheduler.evaluator import Evaluator, PendingWork
from tests.support.builders import NOW, make_sent_replica, make_spec, make_task
from tests.support.clock import FakeClock, FakeIds
from tests.support.memory.store import MemoryStore


class Run(NamedTuple):
    """The history of one task, in seconds since the simulation started."""

    user: str
    name: str
    executor: ExecutorName
    added: float
    began: float
    ended: float
    size: Resources

    @property
    def waited(self) -> float:
        """Seconds until it began."""
        return self.began - self.added


class _Job(NamedTuple):
    user: str
    name: str
    seconds: float
    requires: Requirements
    priority: int


class Cluster:
    """The simulated cluster. ``by_age`` selects the FIFO baseline."""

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
        self._free = {
            e.name: free_resources(e.info, e.info.slots, e.info.memory) for e in executors
        }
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
        requires: Requirements | None = None,
    ) -> None:
        """Schedule ``count`` tasks that arrive at time ``at`` and each run for ``seconds``."""
        job = _Job(user, name, seconds, requires or Requirements(), priority)
        for _ in range(count):
            heapq.heappush(self._events, (at, next(self._count), job))

    def run(self, until: float) -> list[Run]:
        """Simulate up to ``until``. Return all started runs, in start order."""
        while self._events and self._events[0][0] <= until:
            now = self._events[0][0]
            self.clock.advance(NOW + now - self.clock.now())
            while self._events and self._events[0][0] == now:
                self._handle_event(heapq.heappop(self._events)[2], now)
            for executor in self._executors.values():
                self._claim(executor, now)
        return self.runs

    def _handle_event(self, event: _Job | Run, now: float) -> None:
        if isinstance(event, Run):
            self._free[event.executor] = self._free[event.executor].plus(event.size)
            held = self._held[event.executor]
            del held[next(task_id for task_id, run in held.items() if run is event)]
            return
        spec = make_spec(requires=event.requires)
        task_id = self._ids.new_task_id(NOW + now)
        user = UserName(event.user)
        self.store.add([make_task(id=task_id, user=user, spec=spec, priority=event.priority)])
        self._jobs[task_id] = (event, now)

    def _claim(self, executor: Executor, now: float) -> None:
        name = executor.name
        self._evaluator.shares.sync_held_runs(
            name, {(i, 0) for i in self._held[name]}, self.clock.now()
        )
        while self._free[name].slots > 0:
            waiting = self._evaluator.pending_work(executor, self.clock.now())
            if not sum(self._begin(executor, turn, now) for turn in self._turns(name, waiting)):
                break

    def _turns(self, name: ExecutorName, waiting: PendingWork) -> list[Turn]:
        if not self._by_age:
            return self._evaluator.plan_turns(name, waiting, self._free[name], self.clock.now())
        queues = waiting.eligible.matches
        first = min(queues, key=lambda queue: waiting.queue_heads[queue.key], default=None)
        if first is None or not self._free[name].can_fit(first.size):
            return []
        return [Turn((first.key,), 1, first.size)]

    def _begin(self, executor: Executor, turn: Turn, now: float) -> int:
        tasks = self.store.claimable_tasks(turn.queues, turn.number)
        self.store.apply([_running(task, executor.name) for task in tasks])
        for task in tasks:
            job, added = self._jobs[task.id]
            ended = now + job.seconds
            run = Run(job.user, job.name, executor.name, added, now, ended, turn.size)
            self.runs.append(run)
            self._held[executor.name][task.id] = run
            self._free[executor.name] = self._free[executor.name].minus(turn.size)
            heapq.heappush(self._events, (ended, next(self._count), run))
        started = [((task.id, 0), task.user, turn.size.slots) for task in tasks]
        self._evaluator.shares.record_started(executor.name, started, self.clock.now())
        return len(tasks)

    # -- what came of it -----------------------------------------------------------------

    def slot_seconds(self, since: float, until: float) -> dict[str, float]:
        """Return the slot-seconds that each user consumed in an interval."""
        usage: dict[str, float] = {}
        for run in self.runs:
            seconds = min(run.ended, until) - max(run.began, since)
            usage[run.user] = usage.get(run.user, 0.0) + max(0.0, seconds) * run.size.slots
        return usage

    def utilization(self, since: float, until: float) -> float:
        """Return the fraction of all slots in use during an interval."""
        slots = sum(executor.info.slots for executor in self._executors.values())
        return sum(self.slot_seconds(since, until).values()) / (slots * (until - since))


def _running(task: Task, executor: ExecutorName) -> Task:
    return msgspec.structs.replace(task, replicas=(make_sent_replica(0, executor=executor),))
