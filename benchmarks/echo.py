"""Sandboxed echo tasks, end to end: batch throughput and single-task latency.

Includes HTTP, Thrift, the durable store and a clean sandbox per task. Each rate is paired with a control
measured just before: two processes spawning /bin/true directly.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager

from accord.client import Client

ROUNDS = 3
TASKS = 300
CLIENTS = 16
LATENCY_SAMPLES = 50
ECHO_BATCH_SIZE = 2000


def spawn_true(_: int) -> None:
    subprocess.run(["/bin/true"], check=True)


def measure_spawn_rate(count: int = 1000) -> float:
    """The control: return direct spawns per second, using two processes."""
    with ProcessPoolExecutor(2) as pool:
        list(pool.map(spawn_true, range(10)))
        start = time.perf_counter()
        list(pool.map(spawn_true, range(count), chunksize=20))
        return count / (time.perf_counter() - start)


@contextmanager
def start_server(*options: str, data: str | None = None) -> Iterator[tuple[str, float]]:
    """Start a temporary server. Yield its URL and its startup time in seconds."""
    with tempfile.TemporaryDirectory() as temp_dir:
        argv = [sys.executable, "-m", "accord", "up", "--json", "--port", "0"]
        argv += ["--data", data or temp_dir, *options]
        start = time.perf_counter()
        process = subprocess.Popen(argv, stdout=subprocess.PIPE, text=True)
        try:
            assert process.stdout is not None
            yield json.loads(process.stdout.readline())["url"], time.perf_counter() - start
        finally:
            process.terminate()
            process.wait()


def run_echo(client: Client, number: int) -> None:
    task = client.run(execute=["/bin/echo", str(number)])
    assert task.stdout == f"{number}\n", task


def measure_client_rate(url: str, count: int = TASKS) -> float:
    """Return tasks per second when concurrent clients each submit and await single tasks."""
    clients = [Client(url) for _ in range(CLIENTS)]
    with ThreadPoolExecutor(CLIENTS) as pool:
        start = time.perf_counter()
        list(pool.map(lambda n: run_echo(clients[n % CLIENTS], n), range(count)))
        elapsed = time.perf_counter() - start
    for client in clients:
        client.close()
    return count / elapsed


def measure_batch_rate(url: str, count: int = ECHO_BATCH_SIZE) -> float:
    """Return tasks per second for one batch, from submission until all output has been read."""
    with Client(url) as client:
        start = time.perf_counter()
        tasks = [{"execute": {"command": ["/bin/echo", str(number)]}} for number in range(count)]
        batch = client.wait_batch(client.create_batch(tasks=tasks).id)
        outputs = [result["stdout"] for result in client.batch_results(batch.id)]
        elapsed = time.perf_counter() - start
    assert outputs == [f"{number}\n" for number in range(count)], batch
    return count / elapsed


def measure_latencies_ms(url: str, count: int = LATENCY_SAMPLES) -> list[float]:
    """Return the sorted submit-to-result latencies of tasks run one at a time."""
    latencies = []
    with Client(url) as client:
        for number in range(count):
            start = time.perf_counter()
            run_echo(client, number)
            latencies.append(1000 * (time.perf_counter() - start))
    return sorted(latencies)


def main() -> None:
    ratios, batch_ratios, p50, p99, startup_times = [], [], [], [], []
    for number in range(ROUNDS):
        control_rate = measure_spawn_rate()
        with start_server() as (url, startup_seconds):
            with Client(url) as client:
                run_echo(client, 0)
            client_rate = measure_client_rate(url)
            tasks_per_second = measure_batch_rate(url)
            latencies_ms = measure_latencies_ms(url)
        ratios.append(client_rate / control_rate)
        batch_ratios.append(tasks_per_second / control_rate)
        p50.append(statistics.median(latencies_ms))
        p99.append(latencies_ms[int(len(latencies_ms) * 0.99) - 1])
        startup_times.append(startup_seconds)
        print(
            f"round {number + 1}: control {control_rate:.0f}/s, echo {client_rate:.1f}/s "
            f"(ratio {ratios[-1]:.3f}), in a batch {tasks_per_second:.0f}/s (ratio {batch_ratios[-1]:.3f}), "
            f"latency p50 {p50[-1]:.0f} ms, p99 {p99[-1]:.0f} ms, up after {startup_seconds:.1f} s"
        )
    print(
        f"median: ratio {statistics.median(ratios):.3f}, "
        f"in a batch {statistics.median(batch_ratios):.3f}, p50 {statistics.median(p50):.0f} ms, "
        f"p99 {statistics.median(p99):.0f} ms, up after {statistics.median(startup_times):.1f} s"
    )


if __name__ == "__main__":
    main()
