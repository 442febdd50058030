"""A semaphore that serves its waiters in order."""

from __future__ import annotations

import threading
from collections import deque

from accord.ports.clock import Clock


class FairSemaphore:
    """A context manager that admits ``count`` threads at once, in the order of their arrival.

    ``threading.Semaphore`` lets a newcomer take a released permit, and sends the longest waiter to the back.
    """

    def __init__(self, count: int, clock: Clock) -> None:
        self._free_count = count
        self._clock = clock
        self._lock = threading.Lock()
        self._waiters: deque[threading.Event] = deque()

    def __enter__(self) -> None:
        with self._lock:
            if self._free_count:
                self._free_count -= 1
                return
            self._waiters.append(admitted := threading.Event())
        self._clock.wait_event(admitted, None)

    def __exit__(self, *_: object) -> None:
        with self._lock:
            if self._waiters:
                self._waiters.popleft().set()
            else:
                self._free_count += 1
