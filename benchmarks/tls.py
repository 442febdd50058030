"""The cost of TLS between cluster nodes: ``python -m benchmarks.tls [--tasks N]``.

Two clusters run side by side, one with TLS and one without. Each has three judicators, two executors and a
gateway. They are measured alternately, so that other load affects both: echo tasks in a batch, then
scheduler throughput with simulated executors.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from tests.support.running_cluster import RunningCluster

from accord.client import Client
from benchmarks.cluster import (
    cluster_cpu_seconds,
    control_real_executors,
    judicator_addresses,
    measure_scheduler_rate,
)
from benchmarks.echo import ECHO_BATCH_SIZE, measure_batch_rate, run_echo
from benchmarks.judicator import SLOTS_PER_EXECUTOR, TASKS_PER_BATCH
from benchmarks.simulated import CA_DIR_VARIABLE, simulated_executors

ROUNDS = 5
TASKS = 3_000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temp_dir, contextlib.ExitStack() as stack:
        clusters = [
            RunningCluster(Path(temp_dir) / n, plain=n == "plain") for n in ("tls", "plain")
        ]
        for cluster in clusters:
            cluster.start()
            stack.callback(cluster.stop)
            with Client(cluster.url) as client:
                run_echo(client, 0)
        compare("echo in a batch", measure_batch_rate, clusters, options.rounds, ECHO_BATCH_SIZE)
        for cluster in clusters:
            control_real_executors(cluster.url, "drain")
            os.environ[CA_DIR_VARIABLE] = (
                str(cluster.directory / "authority") if cluster is clusters[0] else ""
            )
            for number, judicator in enumerate(judicator_addresses(cluster.directory)):
                stack.enter_context(
                    simulated_executors(judicator, 1, 2, SLOTS_PER_EXECUTOR, f"sim{number}")
                )
            measure_scheduler_rate(cluster.url, 3 * TASKS_PER_BATCH)
        measure_scheduler = partial(measure_scheduler_rate, tasks=options.tasks)
        compare(
            "without running anything", measure_scheduler, clusters, options.rounds, options.tasks
        )


def compare(
    label: str,
    measure_rate: Callable[[str], float],
    clusters: list[RunningCluster],
    rounds: int,
    tasks: int,
) -> None:
    """Print each round's tasks per second and CPU time per task. The rate is far more sensitive to other
    load.
    """
    ratios = []
    for _ in range(rounds):
        samples = []
        for cluster in clusters:
            before = cluster_cpu_seconds(cluster.directory)
            rate = measure_rate(cluster.url)
            samples.append((rate, 1000 * (cluster_cpu_seconds(cluster.directory) - before) / tasks))
        (tls_rate, tls_cpu_ms), (plain_rate, plain_cpu_ms) = samples
        ratios.append((tls_rate / plain_rate, plain_cpu_ms / tls_cpu_ms))
        print(
            f"{label}: TLS {tls_rate:.0f}/s and {tls_cpu_ms:.1f} ms a task, plain {plain_rate:.0f}/s and "
            f"{plain_cpu_ms:.1f} ms; ratios {ratios[-1][0]:.2f} and {ratios[-1][1]:.2f}",
            flush=True,
        )
    medians = [statistics.median(column) for column in zip(*ratios, strict=True)]
    print(f"{label}: median ratios {medians[0]:.2f} and {medians[1]:.2f}", flush=True)


if __name__ == "__main__":
    main()
