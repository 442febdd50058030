"""What learning of executors adds to an ordinary task: ``python -m benchmarks.reputation [N]``.

Processor time of one thread for tasks of one replica that succeed: quotas of a claim, lessons of the
claim and of the end, credit, and writing down (store in memory).
"""

from __future__ import annotations

import gc
import sys
import time
from collections.abc import Callable

import msgspec
from tests.support.clock import FakeClock, FakeIds
from tests.support.judicator_parts import a_new
from tests.support.memory.store import MemoryStore
from tests.support.samples import executor

from accord.core.lifecycle.events import Claimed, Event, Reported
from accord.core.lifecycle.state_machine import decide, submitted
from accord.core.model.policy import Policy
from accord.core.model.result import Result, StepResult, Verdict
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.reputation import TrustPolicy, granted
from accord.judicator.scheduler.claims import Quotas
from accord.judicator.state.executor_sessions import ExecutorCache
from accord.judicator.state.reputation import Reputation

TASKS = 20_000
PORTION = 32
"""Tasks of one claim."""
RESULT = Result(verdict=Verdict.OK, execute=StepResult(exit_code=0, cpu_time=0.3))


class Bench:
    """Tasks at each of their steps, and one who learns from them."""

    def __init__(self, number: int) -> None:
        self.store = MemoryStore(FakeClock())
        self.now = self.store.now()
        plain = executor()
        info = msgspec.structs.replace(plain.info, slots=PORTION)
        self.executor: Executor = msgspec.structs.replace(plain, info=info)
        self.store.put_executor(self.executor, None)
        self.executors = ExecutorCache(self.store)
        self.executors.refresh()
        self.reputation = Reputation(self.store, self.executors, TrustPolicy(), lambda: None)
        ids, policy = FakeIds(), Policy()
        new = [submitted(a_new(), ids.task(self.now), self.now, policy) for _ in range(number)]
        name, registration = info.name, info.registration
        self.new = new
        self.claimed = self._all(new, Claimed(number=0, executor=name, registration=registration))
        end = Reported(number=0, executor=name, registration=registration, end=RESULT)
        self.ended = self._all(self.claimed, end)
        self.paid = [granted(task, self.executors.benchmarks) for task in self.ended]

    def _all(self, tasks: list[Task], event: Event) -> list[Task]:
        return [decide(task, event, self.now, Policy()).task for task in tasks]

    def claim(self) -> None:
        """The quotas of each claim."""
        for at in range(0, len(self.new), PORTION):
            quotas = Quotas(self.store, self.reputation, self.executor, PORTION, self.now)
            for task in self.new[at : at + PORTION]:
                quota = quotas.of(task)
                quota.left -= 1
                quota.sent += 1
            quotas.note()

    def learn_claims(self) -> None:
        """That they were sent."""
        for before, after in zip(self.new, self.claimed, strict=True):
            self.reputation.learn(before, after, self.now)

    def pay(self) -> None:
        """The credit of each."""
        for task in self.ended:
            granted(task, self.executors.benchmarks)

    def learn_ends(self) -> None:
        """That they are over."""
        for before, after in zip(self.claimed, self.paid, strict=True):
            self.reputation.learn(before, after, self.now)


def main(number: int) -> None:
    """Measure, and print µs a task."""
    bench = Bench(number)
    steps: list[Callable[[], None]] = [
        bench.claim,
        bench.learn_claims,
        bench.pay,
        bench.learn_ends,
        bench.reputation.flush,
    ]
    total = 0.0
    for step in steps:
        gc.collect()
        gc.freeze()  # else what counts is walking over the tasks that are kept here
        began = time.thread_time()
        step()
        took = (time.thread_time() - began) / number * 1e6
        total += took
        print(f"{step.__name__:14}{took:6.2f} µs")
    print(f"{'all':14}{total:6.2f} µs a task")


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else TASKS)
