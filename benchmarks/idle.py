"""What waiting executors cost a judicator: ``python -m benchmarks.idle [--executors N] [--seconds S]``.

Each has a registration and two connections of its own, from other processes, and a poll that is held. Printed
is the judicator's processor time as a part of one core, its memory and its threads.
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

from benchmarks.simulated import Simulated, platform

EXECUTORS = 2000
SECONDS = 60.0
PROCESSES = 4
POLL = 5.0
STACK = 256 << 10


def wait_for_work(judicator: str, name: str, stop: Event) -> None:
    """One executor that nobody has work for."""
    time.sleep(POLL * random.random())  # as if they had been started one after the other
    executor = Simulated(judicator, name, 2)
    while not stop.is_set():
        executor.claim(2, POLL * (0.75 + 0.25 * random.random()))
    executor.close()


def serve(judicator: str, process: int, count: int, stop: Event) -> None:
    threading.stack_size(STACK)
    names = [f"idle{process}-{number}" for number in range(count)]
    threads = [threading.Thread(target=wait_for_work, args=(judicator, n, stop)) for n in names]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


@contextmanager
def waiting(judicators: list[str], count: int) -> Iterator[None]:
    """So many executors that wait, spread over the judicators, until the end of the block."""
    context = multiprocessing.get_context("spawn")
    stop = context.Event()
    running = [
        context.Process(
            target=serve, args=(judicators[n % len(judicators)], n, count // PROCESSES, stop)
        )
        for n in range(PROCESSES)
    ]
    for process in running:
        process.start()
    try:
        yield
    finally:
        stop.set()
        for process in running:
            process.join(30)
            process.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--executors", type=int, default=EXECUTORS)
    parser.add_argument("--seconds", type=float, default=SECONDS)
    options = parser.parse_args()
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with platform() as served, waiting([served.judicator], options.executors):
        time.sleep(4 * POLL)  # until all have introduced themselves
        before = served.processor()["judicator"]
        time.sleep(options.seconds)
        used = served.processor()["judicator"] - before
        memory = served.resident("judicator")
        threads = psutil.Process(served.pid_of("judicator")).num_threads()
    part = 100 * used / options.seconds
    print(
        f"{options.executors} idle executors: {part:.1f} % of a core, {memory:.0f} MiB, "
        f"{threads} threads"
    )


if __name__ == "__main__":
    main()
