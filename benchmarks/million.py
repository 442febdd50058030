"""A batch of a million tasks: ``python -m benchmarks.million [--tasks N]``.

Two servers run side by side, with a million and with a thousand pending tasks. Measures the submission of
the million as one JSON Lines stream (with the judicator's memory before and after), the batch's pages over
HTTP, and claims over Thrift. Claims alternate between the servers, so that machine drift affects both.
"""

from __future__ import annotations

import argparse
import json
import statistics
import time
from collections.abc import Callable, Iterator
from functools import partial

from accord.client import Client
from benchmarks.simulated import BenchmarkServer, SimulatedExecutor, start_drained_server

TASKS = 1_000_000
SMALL_QUEUE_TASKS = 1_000
ROUNDS = 5
POLLS_PER_ROUND = 100
TASKS_PER_POLL = 10


def task_lines(count: int) -> Iterator[bytes]:
    """Yield ``count`` tasks as JSON lines."""
    for number in range(count):
        yield json.dumps({"execute": {"command": ["/bin/echo", str(number)]}}).encode() + b"\n"


def measure_submission(server: BenchmarkServer, count: int) -> str:
    """Submit the tasks as one stream, print the rate and memory use, and return the batch ID."""
    before = server.resident_mib("judicator")
    with Client(server.url, timeout=3600) as client:
        start = time.perf_counter()
        batch = client.stream_batch(task_lines(count))
        elapsed = time.perf_counter() - start
    after = server.resident_mib("judicator")
    print(
        f"{batch.total:,} tasks taken in within {elapsed:.0f} s ({count / elapsed:.0f}/s); "
        "resident memory of "
        f"the judicator {before:.0f} MiB before, {after:.0f} MiB after (+{after - before:.0f}), gateway "
        f"{server.resident_mib('gateway'):.0f} MiB",
        flush=True,
    )
    assert batch.total == count
    return str(batch.id)


def median_call_ms(call: Callable[[], object], times: int = 9) -> float:
    durations = []
    for _ in range(times):
        start = time.perf_counter()
        call()
        durations.append(1000 * (time.perf_counter() - start))
    return statistics.median(durations)


def measure_pages(server: BenchmarkServer, batch_id: str) -> None:
    """Print the latency of the batch's API responses and web page."""
    import httpx

    newest = httpx.get(f"{server.url}/api/v1/batches/{batch_id}/tasks?limit=1&order=newest").json()
    cursor = newest["items"][0]["id"][:-4] + "0000"
    with httpx.Client(base_url=server.url, timeout=60) as http:
        for path in (
            f"/api/v1/batches/{batch_id}",
            f"/api/v1/batches/{batch_id}/tasks?limit=50",
            f"/api/v1/batches/{batch_id}/tasks?limit=50&cursor={cursor}",
            f"/api/v1/batches/{batch_id}/tasks?limit=50&status=pending",
            "/api/v1/batches",
            f"/batches/{batch_id}",
        ):
            response = http.get(path)
            assert response.status_code == 200, response.text
            latency_ms = median_call_ms(partial(http.get, path))
            print(
                f"{latency_ms:6.1f} ms  {path.replace(batch_id, 'ID').partition('cursor=')[0]}",
                flush=True,
            )


def time_claim_ms(executor: SimulatedExecutor) -> float:
    """Time one poll, then report the claimed tasks as done."""
    start = time.perf_counter()
    assignments = executor.claim(TASKS_PER_POLL)
    elapsed_ms = 1000 * (time.perf_counter() - start)
    assert len(assignments) == TASKS_PER_POLL
    executor.finish(assignments)
    return elapsed_ms


def compare_claim_times(few: SimulatedExecutor, many: SimulatedExecutor) -> tuple[float, float]:
    """Return the median claim time of each executor, polling them alternately."""
    pairs = [(time_claim_ms(few), time_claim_ms(many)) for _ in range(POLLS_PER_ROUND)]
    small, large = (statistics.median(column) for column in zip(*pairs, strict=True))
    return small, large


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    parser.add_argument("--where", help="a directory on the disk to measure")
    options = parser.parse_args()
    with (
        start_drained_server(options.where) as large_server,
        start_drained_server(options.where) as small_server,
    ):
        batch_id = measure_submission(large_server, options.tasks)
        measure_pages(large_server, batch_id)
        with Client(small_server.url) as client:
            client.stream_batch(task_lines(SMALL_QUEUE_TASKS))
        large_executor, small_executor = (
            SimulatedExecutor(p.judicator, "measured", 256) for p in (large_server, small_server)
        )
        ratios = []
        for number in range(-1, ROUNDS):
            with Client(small_server.url) as client:
                client.stream_batch(task_lines(POLLS_PER_ROUND * TASKS_PER_POLL))
            small, large = compare_claim_times(small_executor, large_executor)
            if number < 0:
                continue  # to warm up
            ratios.append(large / small)
            print(
                f"round {number + 1}: a claim of {TASKS_PER_POLL} takes {small:.2f} ms with "
                f"{SMALL_QUEUE_TASKS:,} pending, "
                f"{large:.2f} ms with {options.tasks:,} (ratio {ratios[-1]:.2f})",
                flush=True,
            )
        print(f"median ratio {statistics.median(ratios):.2f}")


if __name__ == "__main__":
    main()
