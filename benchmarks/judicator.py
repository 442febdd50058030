"""Scheduler throughput on the embedded store: ``python -m benchmarks.judicator [--tasks N]``.

Batches of 100 distinct tasks arrive over HTTP. Simulated executors in other processes claim them over
Thrift and report results. Every step is durable before it is acknowledged. The rate counts tasks that read
back as done, from the first submission to the last completion.
"""

from __future__ import annotations

import argparse
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from accord.client import Client
from benchmarks.echo import measure_spawn_rate
from benchmarks.simulated import BenchmarkServer, simulated_executors, start_drained_server

ROUNDS = 3
TASKS = 20_000
TASKS_PER_BATCH = 100
CLIENTS = 6
PROCESSES = 2
EXECUTORS_PER_PROCESS = 2
SLOTS_PER_EXECUTOR = 100


def submit_batch(client: Client, first: int) -> str:
    """Submit a batch of tasks numbered from ``first``, and return its ID."""
    tasks = [
        {"execute": {"command": ["/bin/echo", str(n)]}}
        for n in range(first, first + TASKS_PER_BATCH)
    ]
    return client.create_batch(tasks=tasks).id


def measure_throughput(
    server: BenchmarkServer, tasks: int
) -> tuple[float, float, dict[str, float]]:
    """Return end-to-end tasks per second, submitted tasks per second, and CPU µs per task by service."""
    clients = [Client(server.url) for _ in range(CLIENTS)]
    before = server.cpu_seconds()
    with ThreadPoolExecutor(CLIENTS) as pool:
        start = time.perf_counter()
        offsets = range(0, tasks, TASKS_PER_BATCH)
        ids = list(
            pool.map(lambda n: submit_batch(clients[n // TASKS_PER_BATCH % CLIENTS], n), offsets)
        )
        submitted = time.perf_counter() - start
        done = sum(clients[0].wait_batch(batch_id).counts["success"] for batch_id in ids)
        elapsed = time.perf_counter() - start
    assert done == tasks
    for client in clients:
        client.close()
    cpu_micros = {s: 1e6 * (v - before[s]) / tasks for s, v in server.cpu_seconds().items()}
    return tasks / elapsed, tasks / submitted, cpu_micros


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    options = parser.parse_args()
    rates, ratios = [], []
    for number in range(options.rounds):
        control_rate = measure_spawn_rate()
        with (
            start_drained_server() as server,
            simulated_executors(
                server.judicator, PROCESSES, EXECUTORS_PER_PROCESS, SLOTS_PER_EXECUTOR
            ),
        ):
            measure_throughput(server, 2000)
            throughput, submitted, cpu_micros = measure_throughput(server, options.tasks)
        rates.append(throughput)
        ratios.append(throughput / control_rate)
        cpu_summary = ", ".join(
            f"{service} {micros:.0f} µs" for service, micros in cpu_micros.items()
        )
        print(
            f"round {number + 1}: control {control_rate:.0f}/s, {throughput:.0f} tasks/s "
            f"(ratio {ratios[-1]:.2f}), submitted at {submitted:.0f}/s; CPU time per task: {cpu_summary}",
            flush=True,
        )
    print(f"median: {statistics.median(rates):.0f} tasks/s, ratio {statistics.median(ratios):.2f}")


if __name__ == "__main__":
    main()
