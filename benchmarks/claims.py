"""The cost of sharing a queue between judicators: ``python -m benchmarks.claims``.

Two clusters of three judicators each run no-op tasks on six simulated executors. In one, all executors
report to the same judicator; in the other, they are spread over the three. The clusters run at the same
time, so that a change in the machine's speed affects both, and swap roles after each round. The result is
the ratio of their CPU time per task, with MongoDB and etcd.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from tests.support.running_cluster import RunningCluster

from accord.client import Client
from benchmarks.cluster import cpu_seconds_by_service, judicator_addresses, measure_scheduler_rate
from benchmarks.judicator import SLOTS_PER_EXECUTOR
from benchmarks.simulated import CA_DIR_VARIABLE, simulated_executors

TASKS = 3_000
ROUNDS = 4
WARM_UP_TASKS = 600
EXECUTORS_PER_JUDICATOR = 2


@contextmanager
def start_cluster() -> Iterator[RunningCluster]:
    with tempfile.TemporaryDirectory() as temp_dir:
        cluster = RunningCluster(Path(temp_dir) / "cluster", judicators=3, executors=0, gateways=1)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.stop()


@contextmanager
def connect_executors(
    cluster: RunningCluster, judicator_count: int, prefix: str, slots: int
) -> Iterator[None]:
    """Spread six executors over that many judicators."""
    os.environ[CA_DIR_VARIABLE] = str(cluster.directory / "authority")
    addresses = judicator_addresses(cluster.directory)
    with ExitStack() as stack, Client(cluster.url) as client:
        for number in range(len(addresses)):
            address, name = addresses[number % judicator_count], f"{prefix}-{number}"
            stack.enter_context(
                simulated_executors(address, 1, EXECUTORS_PER_JUDICATOR, slots, name)
            )
        count = EXECUTORS_PER_JUDICATOR * len(addresses)
        while sum(executor.name.startswith(prefix) for executor in client.executors()) < count:
            time.sleep(0.5)
        yield


def measure_cpu_ms(tasks: int, cluster: RunningCluster) -> dict[str, float]:
    """Return the CPU time per task of each service."""
    before = cpu_seconds_by_service(cluster.directory)
    measure_scheduler_rate(cluster.url, tasks)
    after = cpu_seconds_by_service(cluster.directory)
    return {service: 1000 * (after[service] - before[service]) / tasks for service in after}


def measure_ratio(
    one: RunningCluster, three: RunningCluster, prefix: str, tasks: int, slots: int
) -> float:
    with (
        connect_executors(one, 1, prefix, slots),
        connect_executors(three, 3, prefix, slots),
        ThreadPoolExecutor(2) as pool,
    ):
        list(pool.map(partial(measure_cpu_ms, WARM_UP_TASKS), (one, three)))
        costs = list(pool.map(partial(measure_cpu_ms, tasks), (one, three)))
    for name, task_ms in zip(("one", "three"), costs, strict=True):
        print(f"  {name}:", ", ".join(f"{service} {ms:.2f} ms" for service, ms in task_ms.items()))
    one_ms, three_ms = (sum(task_ms.values()) for task_ms in costs)
    print(
        f"CPU per task: one judicator {one_ms:.2f} ms, three {three_ms:.2f} ms, "
        f"ratio {three_ms / one_ms:.2f}",
        flush=True,
    )
    return three_ms / one_ms


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--slots", type=int, default=SLOTS_PER_EXECUTOR, help="per executor")
    options = parser.parse_args()
    ratios = []
    with start_cluster() as one, start_cluster() as three:
        for number in range(options.rounds):
            pair = (three, one) if number % 2 else (one, three)
            ratios.append(measure_ratio(*pair, f"round{number}", options.tasks, options.slots))
    print(f"median: ratio {statistics.median(ratios):.2f}")


if __name__ == "__main__":
    main()
