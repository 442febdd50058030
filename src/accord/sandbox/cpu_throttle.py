"""Bounds the CPU time of threads that work for one user. They belong to the executor, so no cgroup can."""

from __future__ import annotations

import math
import threading
import time

from accord.ports.clock import Clock

MAX_CORES = 0.25
_BURST_SECONDS = 1.0
"""Threads that were idle may use the CPU time of this period at once."""


class CpuThrottle:
    """Limits several threads together to ``MAX_CORES``. Thread-safe.

    All CPU time of a calling thread counts, so it must do no other work.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._thread_state = threading.local()
        self._resume_at = -math.inf

    def pause(self, stop: threading.Event) -> None:
        """Count the caller's CPU time since its last call, and wait until the limit holds or ``stop``."""
        total_seconds = time.thread_time()
        new_seconds = total_seconds - getattr(self._thread_state, "counted_seconds", 0.0)
        self._thread_state.counted_seconds = total_seconds
        with self._lock:
            now = self._clock.monotonic()
            self._resume_at = max(self._resume_at, now - _BURST_SECONDS) + new_seconds / MAX_CORES
            pause_seconds = self._resume_at - now
        if pause_seconds > 0:
            self._clock.wait_event(stop, pause_seconds)
