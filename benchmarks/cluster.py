"""Benchmarks a full cluster on this machine: ``python -m benchmarks.cluster [--tasks N]``.

It has three judicators (each with etcd and mongod), three executors and a gateway. Measures echo
throughput and latency (as benchmarks.echo), scheduler throughput with simulated executors (as
benchmarks.judicator), and idle CPU use. Each rate is paired with a control measured just before.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import tempfile
import time
from pathlib import Path

import psutil
from tests.support.running_cluster import RunningCluster

from accord.boot.process_tree import list_processes
from accord.cli.admin.local_cluster import LocalCluster
from accord.client import Client
from benchmarks.echo import measure_batch_rate, measure_latencies_ms, measure_spawn_rate, run_echo
from benchmarks.idle import idle_executors
from benchmarks.judicator import CLIENTS, SLOTS_PER_EXECUTOR, TASKS_PER_BATCH, submit_batch
from benchmarks.simulated import CA_DIR_VARIABLE, simulated_executors

TASKS = 6_000
ROUNDS = 3
IDLE_EXECUTORS = 50
IDLE_SECONDS = 20.0


def judicator_addresses(directory: Path) -> list[str]:
    nodes = LocalCluster(directory).nodes("judicator")
    return [f"{n.settings.judicator.host}:{n.settings.judicator.port}" for n in nodes]


def cpu_seconds_by_service(directory: Path) -> dict[str, float]:
    """Return the CPU time of the cluster's processes: ``mongod``, ``judicator`` and ``others``."""
    totals = dict.fromkeys(("mongod", "judicator", "others"), 0.0)
    for node in LocalCluster(directory).nodes():
        judicator = list_processes(node, "judicator")
        for process in list_processes(node):
            with contextlib.suppress(psutil.NoSuchProcess):
                name = "judicator" if process in judicator else process.name()
                totals[name if name in totals else "others"] += sum(process.cpu_times()[:2])
    return totals


def cluster_cpu_seconds(directory: Path) -> float:
    """Return the total CPU time of the cluster's processes."""
    return sum(cpu_seconds_by_service(directory).values())


def measure_scheduler_rate(url: str, tasks: int) -> float:
    """Return tasks per second, from the first submission to the last completion."""
    from concurrent.futures import ThreadPoolExecutor

    clients = [Client(url) for _ in range(CLIENTS)]
    with ThreadPoolExecutor(CLIENTS) as pool:
        start = time.perf_counter()
        offsets = range(0, tasks, TASKS_PER_BATCH)
        ids = list(
            pool.map(lambda n: submit_batch(clients[n // TASKS_PER_BATCH % CLIENTS], n), offsets)
        )
        done = sum(clients[0].wait_batch(batch_id).counts["success"] for batch_id in ids)
        elapsed = time.perf_counter() - start
    assert done == tasks
    for client in clients:
        client.close()
    return tasks / elapsed


def control_real_executors(url: str, action: str) -> None:
    """Apply an action to every executor that is not simulated."""
    with Client(url) as client:
        for executor in client.executors():
            if executor.name.startswith("executor-"):
                client.control_executor(executor.name, action)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temp_dir:
        directory = Path(temp_dir) / "cluster"
        cluster = RunningCluster(directory, judicators=3, executors=3, gateways=1)
        os.environ[CA_DIR_VARIABLE] = str(directory / "authority")
        start = time.perf_counter()
        cluster.start()
        print(f"everything works after {time.perf_counter() - start:.1f} s", flush=True)
        try:
            measure(cluster.url, directory, options.tasks)
        finally:
            cluster.stop()


def measure(url: str, directory: Path, tasks: int) -> None:
    with Client(url) as client:
        run_echo(client, 0)
    echo_rounds = []
    for _ in range(ROUNDS):
        control_rate, achieved = measure_spawn_rate(), measure_batch_rate(url)
        latencies_ms = measure_latencies_ms(url)
        echo_rounds.append(
            (achieved / control_rate, statistics.median(latencies_ms), latencies_ms[-1])
        )
        print(
            f"echo in a batch: {achieved:.0f}/s, control {control_rate:.0f}/s, ratio "
            f"{echo_rounds[-1][0]:.3f}; "
            f"one task: p50 {echo_rounds[-1][1]:.0f} ms, slowest {echo_rounds[-1][2]:.0f} ms",
            flush=True,
        )
    control_real_executors(url, "drain")
    rates = []
    judicators = judicator_addresses(directory)
    with contextlib.ExitStack() as stack:
        for number, judicator in enumerate(judicators):
            stack.enter_context(
                simulated_executors(judicator, 1, 2, SLOTS_PER_EXECUTOR, f"sim{number}")
            )
        measure_scheduler_rate(url, tasks // 3)
        for _ in range(ROUNDS):
            control_rate, start = measure_spawn_rate(), cluster_cpu_seconds(directory)
            rates.append(measure_scheduler_rate(url, tasks))
            cpu_micros = 1e6 * (cluster_cpu_seconds(directory) - start) / tasks
            print(
                f"without running anything: {rates[-1]:.0f} tasks/s, control {control_rate:.0f}/s, "
                f"{cpu_micros:.0f} µs of CPU time a task",
                flush=True,
            )
    print(
        f"median: echo ratio {statistics.median(f[0] for f in echo_rounds):.3f}, "
        f"p50 {statistics.median(f[1] for f in echo_rounds):.0f} ms, manager {statistics.median(rates):.0f}/s"
    )
    with idle_executors(judicators, IDLE_EXECUTORS):
        time.sleep(10)
        start = cluster_cpu_seconds(directory)
        time.sleep(IDLE_SECONDS)
        cpu_percent = 100 * (cluster_cpu_seconds(directory) - start) / IDLE_SECONDS
    print(
        f"idle with {IDLE_EXECUTORS} executors: {cpu_percent:.0f} % of a core, all processes together"
    )


if __name__ == "__main__":
    main()
