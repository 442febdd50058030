"""The cost of sharing a queue between judicators: ``python -m benchmarks.claims``.

A cluster of three judicators runs no-op tasks on six simulated executors, which either all report to one
judicator or are spread over the three. The two arrangements alternate. The result is the ratio of the
cluster's CPU time per task, with MongoDB and etcd.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tests.support.running_cluster import RunningCluster

from accord.client import Client
from benchmarks.cluster import cpu_seconds_by_service, judicator_addresses, measure_scheduler_rate
from benchmarks.judicator import SLOTS_PER_EXECUTOR
from benchmarks.simulated import CA_DIR_VARIABLE, simulated_executors

TASKS = 3_000
ROUNDS = 3
WARM_UP_TASKS = 600


def measure_cpu_ms(
    cluster: RunningCluster, judicators: Sequence[str], name: str, tasks: int, slots: int
) -> float:
    """Return the cluster's CPU time per task, with two executors for each entry of ``judicators``."""
    with contextlib.ExitStack() as stack:
        for number, judicator in enumerate(judicators):
            stack.enter_context(simulated_executors(judicator, 1, 2, slots, f"{name}-{number}"))
        poll_until_online(cluster, name, 2 * len(judicators))
        measure_scheduler_rate(cluster.url, WARM_UP_TASKS)
        before = cpu_seconds_by_service(cluster.directory)
        measure_scheduler_rate(cluster.url, tasks)
        after = cpu_seconds_by_service(cluster.directory)
    task_ms = {service: 1000 * (after[service] - before[service]) / tasks for service in after}
    print(f"  {name}:", ", ".join(f"{service} {ms:.2f} ms" for service, ms in task_ms.items()))
    return sum(task_ms.values())


def poll_until_online(cluster: RunningCluster, prefix: str, count: int) -> None:
    with Client(cluster.url) as client:
        while sum(executor.name.startswith(prefix) for executor in client.executors()) < count:
            time.sleep(0.5)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--slots", type=int, default=SLOTS_PER_EXECUTOR, help="per executor")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temp_dir:
        directory = Path(temp_dir) / "cluster"
        cluster = RunningCluster(directory, judicators=3, executors=0, gateways=1)
        os.environ[CA_DIR_VARIABLE] = str(directory / "authority")
        try:
            cluster.start()
            addresses, ratios = judicator_addresses(directory), []
            for number in range(options.rounds):
                one, three = (
                    measure_cpu_ms(cluster, used, f"{name}{number}", options.tasks, options.slots)
                    for name, used in (("one", [addresses[number % 3]] * 3), ("three", addresses))
                )
                ratios.append(three / one)
                print(
                    f"CPU per task: one judicator {one:.2f} ms, three {three:.2f} ms, "
                    f"ratio {ratios[-1]:.2f}",
                    flush=True,
                )
        finally:
            cluster.stop()
    print(f"median: ratio {statistics.median(ratios):.2f}")


if __name__ == "__main__":
    main()
