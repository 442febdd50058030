"""Checks of results with so many blobs that they would outlast the report that delivers them.

In a bucket, each blob costs a few durable writes. An executor whose report takes too long counts as lost, so
such a check runs in a thread of its own. The result stays unacknowledged meanwhile, and the executor keeps
sending it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from concurrent import futures

from cachetools import TTLCache

from accord.ports.clock import Clock
from accord.system.clock import call_in_thread

MAX_PROMPT_BLOBS = 64
"""A result with up to this many blobs is checked within its report."""
_MAX_RUNNING_CHECKS = 2
_MAX_KNOWN_CHECKS = 64
_UNCLAIMED_TTL_SECONDS = 1800.0


class SlowChecks[T]:
    """Runs each check once, however often it is asked for. Thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._lock = threading.Lock()
        self._checks: TTLCache[Hashable, futures.Future[T]] = TTLCache(
            _MAX_KNOWN_CHECKS, _UNCLAIMED_TTL_SECONDS, clock.monotonic
        )

    def poll(self, key: Hashable, check: Callable[[], T]) -> T | None:
        """Return the outcome of the check with this key, or raise its error. Return None until it has one.

        The check starts at the first call that finds few others running.
        """
        with self._lock:
            future = self._checks.get(key)
            if future is None:
                if sum(not other.done() for other in self._checks.values()) < _MAX_RUNNING_CHECKS:
                    self._checks[key] = call_in_thread(check, "check-result")
                return None
            if not future.done():
                return None
            self._checks.pop(key, None)
        return future.result()
