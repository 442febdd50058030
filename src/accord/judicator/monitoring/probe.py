"""Run a status query that may hang, such as one to etcd, without blocking the health checks that
need it.

Concurrent callers share one run of the query.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from concurrent.futures import Future

from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock
from accord.system.clock import call_in_thread


class Probe[T]:
    """Runs ``query`` on a thread of its own, at most once at a time. Thread-safe."""

    def __init__(self, query: Callable[[], T], clock: Clock) -> None:
        self._query = query
        self._clock = clock
        self._lock = threading.Lock()
        self._running: Future[T] | None = None
        self._last: tuple[float, T | None] = (-math.inf, None)

    def start(self) -> Future[T]:
        """Start the query unless it is running."""
        with self._lock:
            if self._running is None or self._running.done():
                self._running = call_in_thread(self._run)
            return self._running

    def _run(self) -> T:
        result = self._query()
        self._last = self._clock.monotonic(), result
        return result

    def ask(self, timeout: float, max_age: float) -> T | None:
        """Return a new result, or after ``timeout`` seconds one at most ``max_age`` seconds old, or None."""
        try:
            return self.start().result(timeout)
        except (TimeoutError, Unavailable):
            finished_at, result = self._last
            return result if self._clock.monotonic() - finished_at <= max_age else None
