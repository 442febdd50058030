"""Concurrency helpers for tests of races."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor


def run_concurrently[T](calls: Sequence[Callable[[], T]]) -> list[T]:
    """Start all calls at once in threads. Return their results in order, or raise the first error."""
    barrier = threading.Barrier(len(calls))

    def run(call: Callable[[], T]) -> T:
        barrier.wait()
        return call()

    with ThreadPoolExecutor(len(calls)) as pool:
        return list(pool.map(run, calls))


def in_background[T](call: Callable[[], T]) -> Callable[[], T]:
    """Start a call in a thread. Return a function that waits for its result."""
    pool = ThreadPoolExecutor(1)
    future = pool.submit(call)
    pool.shutdown(wait=False)
    return future.result
