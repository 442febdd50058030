"""The cost of idle executors to a judicator: ``python -m benchmarks.idle [--executors N] [--seconds S]``.

Each executor runs in a helper process and has a registration, two connections and an open long poll.
Prints the judicator's CPU use as a fraction of one core, its memory and its thread count.
"""

from __future__ import annotations

import argparse
import multiprocessing
import random
import resource
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing.synchronize import Event

import psutil

from benchmarks.simulated import SimulatedExecutor, start_drained_server

EXECUTORS = 2000
DURATION_SECONDS = 60.0
PROCESSES = 4
POLL_SECONDS = 5.0
THREAD_STACK_BYTES = 256 << 10


def run_idle_executor(judicator: str, name: str, stop: Event) -> None:
    """Long-poll for work until stopped."""
    time.sleep(POLL_SECONDS * random.random())  # stagger the starts
    executor = SimulatedExecutor(judicator, name, 2)
    while not stop.is_set():
        executor.claim(2, POLL_SECONDS * (0.75 + 0.25 * random.random()))
    executor.close()


def run_executor_threads(judicator: str, process: int, count: int, stop: Event) -> None:
    threading.stack_size(THREAD_STACK_BYTES)
    names = [f"idle{process}-{number}" for number in range(count)]
    threads = [threading.Thread(target=run_idle_executor, args=(judicator, n, stop)) for n in names]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


@contextmanager
def idle_executors(judicators: list[str], count: int) -> Iterator[None]:
    """Run ``count`` idle executors, spread over the judicators, for the duration of the block."""
    context = multiprocessing.get_context("spawn")
    stop = context.Event()
    processes = [
        context.Process(
            target=run_executor_threads,
            args=(judicators[n % len(judicators)], n, count // PROCESSES, stop),
        )
        for n in range(PROCESSES)
    ]
    for process in processes:
        process.start()
    try:
        yield
    finally:
        stop.set()
        for process in processes:
            process.join(30)
            process.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--executors", type=int, default=EXECUTORS)
    parser.add_argument("--seconds", type=float, default=DURATION_SECONDS)
    options = parser.parse_args()
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    with start_drained_server() as server, idle_executors([server.judicator], options.executors):
        time.sleep(4 * POLL_SECONDS)  # until all have registered
        before = server.cpu_seconds()["judicator"]
        time.sleep(options.seconds)
        cpu_used = server.cpu_seconds()["judicator"] - before
        memory = server.resident_mib("judicator")
        threads = psutil.Process(server.pid_of("judicator")).num_threads()
    cpu_percent = 100 * cpu_used / options.seconds
    print(
        f"{options.executors} idle executors: {cpu_percent:.1f} % of a core, {memory:.0f} MiB, "
        f"{threads} threads"
    )


if __name__ == "__main__":
    main()
