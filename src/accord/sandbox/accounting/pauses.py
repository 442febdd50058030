"""Notices that the machine stood still during a command: SIGSTOP, a frozen container, a suspended machine.

The thread that supervises a command wakes several times a second. If it is late, and neither ran nor waited
for a CPU in that time, it was paused.

The caller uses this to avoid blaming a program for wall time in which it could not run.
"""

from __future__ import annotations

from accord.ports.clock import Clock
from accord.sandbox.accounting.threads import read_own_active_seconds

_MIN_PAUSE_SECONDS = 0.1
"""Shorter delays are normal: the thread also waits for locks and disks."""


class PauseMeter:
    """Measures one command. Only the thread that has created it may call ``tick``."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._last = self._read()
        self.paused_seconds = 0.0
        """An upper bound of the time for which the machine was paused."""
        self._jumped_seconds = 0.0
        """How far the wall clock was set, in both directions. A laptop's sleep shows only here."""

    def tick(self, timeout: float = 0.0) -> None:
        """Account for the time since the last tick, in which the thread slept at most ``timeout`` seconds."""
        before, self._last = self._last, self._read()
        elapsed, active, wall = (new - old for old, new in zip(before, self._last, strict=True))
        if elapsed - active - timeout > _MIN_PAUSE_SECONDS:
            self.paused_seconds += elapsed - active
        if abs(wall - elapsed) > _MIN_PAUSE_SECONDS:
            self._jumped_seconds += abs(wall - elapsed)

    def finish(self) -> None:
        """Like ``tick``, for the last time. Most commands are too short to have had a pause."""
        started, _, wall = self._last
        clocks = self._clock.monotonic() - started, self._clock.now() - wall
        if not all(0 <= elapsed <= _MIN_PAUSE_SECONDS for elapsed in clocks):
            self.tick()

    def reset(self) -> float:
        """Start again from zero. Return the seconds of pauses and clock jumps so far."""
        seconds = self.paused_seconds + self._jumped_seconds
        self.paused_seconds = 0.0
        self._jumped_seconds = 0.0
        return seconds

    def _read(self) -> tuple[float, float, float]:
        """Return the monotonic time, this thread's active seconds and the wall clock time.

        They are read again if the thread was preempted in between.
        """
        while True:
            started = self._clock.monotonic()
            active = read_own_active_seconds()
            wall = self._clock.now()
            if self._clock.monotonic() - started < _MIN_PAUSE_SECONDS / 2:
                return started, active, wall
