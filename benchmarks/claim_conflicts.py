"""Whether judicators race for tasks: ``python -m benchmarks.claim_conflicts``.

Three judicators in this process share one mongod. Six executors drain a full queue, all through one
judicator and then through three. It counts lost compare-and-swaps and transactions, and needs far less of
the machine than ``benchmarks.claims``.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import psutil
from pymongo import monitoring
from tests.support.judicator_helpers import FakeExecutor, make_task_request
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.mongodb_server import ReplicaSet, replica_set

from accord.clock import SystemClock, SystemIds
from accord.config import JudicatorSettings
from accord.core.model.task import Task
from accord.judicator.handlers.tasks import MAX_TASKS_PER_CALL
from accord.judicator.service import JudicatorService
from accord.judicator.signing import StoreSigner
from accord.stores.mongodb.store import MongoStore
from benchmarks.scale_up import cpu_seconds

TASKS = 6_000
ROUNDS = 3
EXECUTORS = 6
SLOTS = 50
LEASE_SECONDS = 300.0
"""Long, so that a busy machine loses no executor."""

counts: Counter[str] = Counter()


class CountingStore(MongoStore):
    def apply(self, changed: Sequence[Task]) -> list[bool]:
        applied = super().apply(changed)
        counts["lost swaps"] += applied.count(False)
        return applied


class CommandCounter(monitoring.CommandListener):
    def started(self, event: monitoring.CommandStartedEvent) -> None:
        counts["commands"] += 1
        counts["commits"] += event.command_name == "commitTransaction"
        counts["aborts"] += event.command_name == "abortTransaction"

    def succeeded(self, event: monitoring.CommandSucceededEvent) -> None:
        pass

    def failed(self, event: monitoring.CommandFailedEvent) -> None:
        pass


@contextmanager
def start_judicators(servers: ReplicaSet) -> Iterator[list[JudicatorService]]:
    clock = SystemClock()
    registry, judicators = MemoryRegistry(clock), []
    with ExitStack() as stack:
        for number in range(3):
            store = stack.enter_context(closing(CountingStore(servers.client, clock)))
            judicator = JudicatorService(
                store=store,
                blobs=MemoryBlobs(clock),
                registry=registry,
                clock=clock,
                ids=SystemIds(),
                signer=StoreSigner(store),
                spool=Path(stack.enter_context(tempfile.TemporaryDirectory())),
                settings=JudicatorSettings(name=f"judicator-{number}", lease=LEASE_SECONDS),
            )
            judicator.start()
            stack.callback(judicator.stop)
            judicators.append(judicator)
        yield judicators


def drain_queue(
    judicators: Sequence[JudicatorService], mongod: psutil.Process, name: str, tasks: int
) -> float:
    """Run tasks with an executor for each entry of ``judicators``. Print counts; return CPU seconds."""
    executors = [
        FakeExecutor(judicator, f"{name}-{number}", slots=SLOTS, memory=1 << 40)
        for number, judicator in enumerate(judicators)
    ]
    for executor in executors:
        executor.hello()
    for start in range(0, tasks, MAX_TASKS_PER_CALL):
        judicators[0].add([make_task_request()] * min(MAX_TASKS_PER_CALL, tasks - start))

    finished: list[object] = []
    stop = threading.Event()

    def work(executor: FakeExecutor) -> None:
        try:
            while len(finished) < tasks and not stop.is_set():
                if assignments := executor.poll(vacant=SLOTS, wait=0.5).assign:
                    finished.extend(executor.finish(*assignments).acknowledged)
        finally:
            stop.set()  # after an error, the others would wait for its tasks forever

    counts.clear()
    before = time.process_time() + cpu_seconds(mongod)
    with ThreadPoolExecutor(len(executors)) as pool:
        list(pool.map(work, executors))
    seconds = time.process_time() + cpu_seconds(mongod) - before
    print(f"{name}: {1000 * seconds / tasks:.2f} ms per task, {dict(counts)}", flush=True)
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    options = parser.parse_args()
    monitoring.register(CommandCounter())
    ratios = []
    with replica_set(members=1) as servers:
        (mongod,) = (child for child in psutil.Process().children() if child.name() == "mongod")
        for number in range(options.rounds):
            with start_judicators(servers) as judicators:
                arrangements = {
                    "one": judicators[:1] * EXECUTORS,
                    "three": judicators * (EXECUTORS // 3),
                }
                one, three = (
                    drain_queue(used, mongod, f"{name}-{number}", options.tasks)
                    for name, used in arrangements.items()
                )
            ratios.append(three / one)
    print(f"median: ratio {statistics.median(ratios):.2f}")


if __name__ == "__main__":
    main()
