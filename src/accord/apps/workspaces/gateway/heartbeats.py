"""Finds out whether an executor still responds, while reads of silent processes wait for it.

A judicator ends those reads if their executor is absent, but nothing would end them if the judicator itself
hung. So all reads of a gateway process share one ping for each executor. It travels on their connection, and
if it times out because that connection is silent, they fail with it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future

from cachetools import LRUCache

from accord.ports.clock import Clock
from accord.system.clock import call_in_thread

MIN_PING_INTERVAL_SECONDS = 1.0
_MAX_EXECUTORS = 10_000


class Heartbeats:
    """The latest ping of each executor. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._pings: LRUCache[str, tuple[float, Future[bool]]] = LRUCache(_MAX_EXECUTORS)

    def check(self, executor_session: str, ping: Callable[[], bool], clock: Clock) -> bool:
        """Return the result of ``ping``, or of another caller's that is running or has just been sent."""
        now = clock.monotonic()
        with self._lock:
            sent_at, result = self._pings.get(executor_session, (now, None))
            if result is None or (result.done() and now >= sent_at + MIN_PING_INTERVAL_SECONDS):
                result = call_in_thread(ping)
                self._pings[executor_session] = now, result
        return result.result()


class OutageMeter:
    """Divides the time of one request into waiting for a program, and waiting for its executor."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._started_at = self._answered_at = clock.monotonic()
        self._longest_gap = 0.0

    def note_answer(self) -> None:
        """Record that the executor has just answered a call or a ping."""
        self._longest_gap = self.count_silent_seconds()
        self._answered_at = self._clock.monotonic()

    def count_silent_seconds(self) -> float:
        """Return the longest time for which the executor has not answered."""
        return max(self._longest_gap, self._clock.monotonic() - self._answered_at)

    def count_waited_seconds(self) -> float:
        """Return the rest of the request's time."""
        silent_seconds = self.count_silent_seconds()
        return max(0.0, self._clock.monotonic() - self._started_at - silent_seconds)
