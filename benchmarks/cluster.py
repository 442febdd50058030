"""A whole cluster on this machine: ``python -m benchmarks.cluster [--tasks N]``.

Three judicators, each with its etcd and its mongod, three executors and a gateway. In turn: the manager's
path with simulated executors (as benchmarks.manager), echo tasks and their latency (as benchmarks.echo), and
what the cluster costs while nobody wants anything. Rates stand beside a control taken just before.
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
from tests.support.clusters import RunningCluster

from accord.boot.process_tree import processes
from accord.cli.admin.local_cluster import Cluster
from accord.client import Client
from benchmarks.echo import batch_rate, control, echo, latencies
from benchmarks.idle import waiting
from benchmarks.manager import CLIENTS, PORTION, VACANT, submit
from benchmarks.simulated import AUTHORITY, executors

TASKS = 6_000
ROUNDS = 3
IDLE = 50
SECONDS = 20.0


def addresses(folder: Path) -> list[str]:
    """Of the judicators."""
    nodes = Cluster(folder).nodes("judicator")
    return [f"{n.settings.judicator.host}:{n.settings.judicator.port}" for n in nodes]


def spent(folder: Path) -> float:
    """Seconds of processor time of all processes of the cluster."""
    total = 0.0
    for node in Cluster(folder).nodes():
        for process in processes(node):
            with contextlib.suppress(psutil.NoSuchProcess):
                total += sum(process.cpu_times()[:2])
    return total


def managed(url: str, tasks: int) -> float:
    """Tasks a second from the first submission to the last end."""
    from concurrent.futures import ThreadPoolExecutor

    clients = [Client(url) for _ in range(CLIENTS)]
    with ThreadPoolExecutor(CLIENTS) as pool:
        began = time.perf_counter()
        firsts = range(0, tasks, PORTION)
        ids = list(pool.map(lambda n: submit(clients[n // PORTION % CLIENTS], n), firsts))
        done = sum(clients[0].wait_batch(id_).counts["success"] for id_ in ids)
        took = time.perf_counter() - began
    assert done == tasks
    for client in clients:
        client.close()
    return tasks / took


def steer(url: str, verb: str) -> None:
    """Tell the real executors."""
    with Client(url) as client:
        for executor in client.executors():
            if executor.name.startswith("executor-"):
                client.steer(executor.name, verb)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as place:
        folder = Path(place) / "cluster"
        running = RunningCluster(folder, judicators=3, executors=3, gateways=1)
        os.environ[AUTHORITY] = str(folder / "authority")
        began = time.perf_counter()
        running.start()
        print(f"everything works after {time.perf_counter() - began:.1f} s", flush=True)
        try:
            measure(running.url, folder, options.tasks)
        finally:
            running.stop()


def measure(url: str, folder: Path, tasks: int) -> None:
    with Client(url) as client:
        echo(client, 0)
    found = []
    for _ in range(ROUNDS):
        before, achieved = control(), batch_rate(url)
        single = latencies(url)
        found.append((achieved / before, statistics.median(single), single[-1]))
        print(
            f"echo in a batch: {achieved:.0f}/s, control {before:.0f}/s, ratio {found[-1][0]:.3f}; "
            f"one task: p50 {found[-1][1]:.0f} ms, slowest {found[-1][2]:.0f} ms",
            flush=True,
        )
    steer(url, "drain")
    rates = []
    known = addresses(folder)
    with contextlib.ExitStack() as many:
        for number, judicator in enumerate(known):
            many.enter_context(executors(judicator, 1, 2, VACANT, f"sim{number}"))
        managed(url, tasks // 3)
        for _ in range(ROUNDS):
            before, start = control(), spent(folder)
            rates.append(managed(url, tasks))
            used = 1e6 * (spent(folder) - start) / tasks
            print(
                f"without running anything: {rates[-1]:.0f} tasks/s, control {before:.0f}/s, "
                f"{used:.0f} µs of processor time a task",
                flush=True,
            )
    print(
        f"median: echo ratio {statistics.median(f[0] for f in found):.3f}, "
        f"p50 {statistics.median(f[1] for f in found):.0f} ms, manager {statistics.median(rates):.0f}/s"
    )
    with waiting(known, IDLE):
        time.sleep(10)
        start = spent(folder)
        time.sleep(SECONDS)
        part = 100 * (spent(folder) - start) / SECONDS
    print(f"idle with {IDLE} executors: {part:.0f} % of a core, all processes together")


if __name__ == "__main__":
    main()
