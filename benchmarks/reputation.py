"""The cost of reputation tracking per task: ``python -m benchmarks.reputation [N]``.

Measures one thread's CPU time for successful single-replica tasks: claim quotas, reputation updates on
claim and on completion, credit, and flushing to an in-memory store.
"""

from __future__ import annotations

import gc
import sys
import time
from collections.abc import Callable

import msgspec
from tests.support.clock import FakeClock, FakeIds
from tests.support.judicator_helpers import make_task_request
from tests.support.memory.store import MemoryStore
from tests.support.samples import executor

from accord.core.lifecycle.events import Claimed, Event, Reported
from accord.core.lifecycle.state_machine import create_task, decide
from accord.core.model.policy import Policy
from accord.core.model.result import Result, StepResult, Verdict
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.reputation import TrustPolicy, grant_credit
from accord.judicator.scheduler.claims import ClaimQuotas
from accord.judicator.state.executor_sessions import ExecutorCache
from accord.judicator.state.reputation import ReputationTracker

TASKS = 20_000
TASKS_PER_CLAIM = 32
RESULT = Result(verdict=Verdict.OK, execute=StepResult(exit_code=0, cpu_time=0.3))


class ReputationBenchmark:
    """Tasks prepared at each lifecycle stage, and the reputation tracker under test."""

    def __init__(self, task_count: int) -> None:
        self.store = MemoryStore(FakeClock())
        self.now = self.store.now()
        base = executor()
        info = msgspec.structs.replace(base.info, slots=TASKS_PER_CLAIM)
        self.executor: Executor = msgspec.structs.replace(base, info=info)
        self.store.put_executor(self.executor, None)
        self.executors = ExecutorCache(self.store)
        self.executors.refresh()
        self.reputation = ReputationTracker(self.store, self.executors, TrustPolicy(), lambda: None)
        ids, policy = FakeIds(), Policy()
        new = [
            create_task(make_task_request(), ids.new_task_id(self.now), self.now, policy)
            for _ in range(task_count)
        ]
        name, registration = info.name, info.registration
        self.pending = new
        self.claimed = self._apply_to_all(
            new, Claimed(number=0, executor=name, registration=registration)
        )
        reported = Reported(number=0, executor=name, registration=registration, end=RESULT)
        self.ended = self._apply_to_all(self.claimed, reported)
        self.credited = [grant_credit(task, self.executors.benchmarks) for task in self.ended]

    def _apply_to_all(self, tasks: list[Task], event: Event) -> list[Task]:
        return [decide(task, event, self.now, Policy()).task for task in tasks]

    def check_quotas(self) -> None:
        """Compute the quotas of each claim."""
        for offset in range(0, len(self.pending), TASKS_PER_CLAIM):
            quotas = ClaimQuotas(
                self.store, self.reputation, self.executor, TASKS_PER_CLAIM, self.now
            )
            for task in self.pending[offset : offset + TASKS_PER_CLAIM]:
                quota = quotas.for_task(task)
                quota.remaining -= 1
                quota.sent_count += 1
            quotas.record_sent()

    def record_claims(self) -> None:
        """Update reputation for each claim."""
        for before, after in zip(self.pending, self.claimed, strict=True):
            self.reputation.observe_change(before, after, self.now)

    def grant_credit(self) -> None:
        """Compute each task's credit."""
        for task in self.ended:
            grant_credit(task, self.executors.benchmarks)

    def record_results(self) -> None:
        """Update reputation for each result."""
        for before, after in zip(self.claimed, self.credited, strict=True):
            self.reputation.observe_change(before, after, self.now)


def main(task_count: int) -> None:
    """Print each step's microseconds per task."""
    bench = ReputationBenchmark(task_count)
    steps: list[Callable[[], None]] = [
        bench.check_quotas,
        bench.record_claims,
        bench.grant_credit,
        bench.record_results,
        bench.reputation.flush,
    ]
    total = 0.0
    for step in steps:
        gc.collect()
        gc.freeze()  # keep GC scans of the prepared tasks out of the timing
        start = time.thread_time()
        step()
        micros = (time.thread_time() - start) / task_count * 1e6
        total += micros
        print(f"{step.__name__:16}{micros:6.2f} µs")
    print(f"{'all':16}{total:6.2f} µs a task")


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else TASKS)
