"""Measures the CPU time that a sandbox's monitor spends on a command's system calls.

The monitor is the init's parent, so neither the sandbox's cgroup nor its process tree includes it.
"""

from __future__ import annotations

import contextlib
import time

_CPUCLOCK_SCHED = 2


class SupervisorMeter:
    """Counts from its creation. If ``pid`` is None, there is no supervisor, and it stays at 0."""

    def __init__(self, pid: int | None) -> None:
        # This is what clock_getcpuclockid returns, which Python lacks.
        self._clock_id = None if pid is None else ~pid << 3 | _CPUCLOCK_SCHED
        self._total_seconds = 0.0
        self._baseline_seconds = self._read_total()

    def read_seconds(self) -> float:
        """Return the CPU time so far."""
        return self._read_total() - self._baseline_seconds

    def _read_total(self) -> float:
        if self._clock_id is not None:
            with contextlib.suppress(OSError):  # it has exited, so the last value stays
                self._total_seconds = time.clock_gettime(self._clock_id)
        return self._total_seconds
