"""A virtual-time simulation of how several users share executors.

The real evaluator schedules from the real queues; executors and runs are simulated. The baseline for
comparison is strict FIFO: no task starts before an older one.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from accord.core.lifecycle.status import ready_queue_of
from accord.core.model.ids import ExecutorName, TaskId, UserName
from accord.core.model.policy import Policy
from accord.core.model.spec import Requirements
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import Resources, Turn, free_resources
from accord.judicator.scheduler.evaluator import Evaluator, PendingWork
from accord.judicator.scheduler.lanes import SINGLE_TASKS
from accord.judicator.scheduler.queues import QueueHeads
from tests.support.builders import NOW, make_spec, make_task
from tests.support.clock import FakeClock, FakeIds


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
        self.runs: list[Run] = []
        self._ids = FakeIds()
        self._executors = {executor.name: executor for executor in executors}
        self._free = {
            e.name: free_resources(e.info, e.info.slots, e.info.memory) for e in executors
        }
        self._queues = QueueHeads()
        self._evaluator = Evaluator(self._queues, policy or Policy(), "bwrap+poll")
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
            task_id = next(task_id for task_id, run in held.items() if run is event)
            del held[task_id]
            self._evaluator.shares.record_ended((task_id, 0), self.clock.now())
            return
        spec = make_spec(requires=event.requires)
        task_id = self._ids.new_task_id(NOW + now)
        user = UserName(event.user)
        queue = ready_queue_of(make_task(id=task_id, user=user, spec=spec, priority=event.priority))
        assert queue is not None
        self._queues.add(queue, task_id)
        self._jobs[task_id] = (event, now)

    def _claim(self, executor: Executor, now: float) -> None:
        name = executor.name
        while self._free[name].slots > 0:
            self._queues.drop_empty()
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
        heads = [
            (id_, key)
            for key in turn.queues
            for id_ in self._queues.ids(key, SINGLE_TASKS)[: turn.number]
        ]
        oldest = sorted(heads)[: turn.number]
        for task_id, key in oldest:
            self._queues.remove(key, task_id)
            job, added = self._jobs[task_id]
            ended = now + job.seconds
            run = Run(job.user, job.name, executor.name, added, now, ended, turn.size)
            self.runs.append(run)
            self._held[executor.name][task_id] = run
            self._free[executor.name] = self._free[executor.name].minus(turn.size)
            heapq.heappush(self._events, (ended, next(self._count), run))
            self._evaluator.shares.record_started(
                (task_id, 0), UserName(job.user), turn.size.slots, self.clock.now()
            )
        return len(oldest)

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
