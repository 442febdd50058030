"""Gives each part of a program's work its own wall limit. ``Command.watchdog`` has the protocol.

The program only writes to a file in memory, which is read with the usual samples. So a reset wakes nobody,
and a program that ends quickly costs nothing.
"""

from __future__ import annotations

import math
import os

from accord.system import syscalls

_STATE_BYTES = 32
_GRACE_SECONDS = 0.02
"""A timer starts at an estimate of the wall time, which a later sample may correct."""


class Watchdog:
    """The timer of one command. Times are its charged wall time, in seconds."""

    def __init__(self, max_seconds: float) -> None:
        self._max_seconds = max_seconds
        self.fd = syscalls.memfd_create("watchdog")
        self._state = bytes(_STATE_BYTES)
        self._deadline = max_seconds + _GRACE_SECONDS
        os.ftruncate(self.fd, _STATE_BYTES)
        syscalls.seal_size(self.fd)

    def close(self) -> None:
        os.close(self.fd)

    def read_state(self) -> bytes:
        return os.pread(self.fd, _STATE_BYTES, 0)

    def needs_sample(self, state: bytes, max_wall: float) -> bool:
        """Return whether the timer was reset, or may have expired if the wall time is up to ``max_wall``."""
        return state != self._state or max_wall >= self._deadline

    def find_missed_deadline(self, state: bytes, wall: float) -> float | None:
        """Return when the timer has expired, if it has. ``state`` was read before ``wall`` was measured."""
        if state != self._state:
            self._state = state
            self._deadline = wall + self._parse_seconds(state) + _GRACE_SECONDS
        # This process may have been delayed, so that ``wall`` includes the time after a later reset.
        has_expired = wall >= self._deadline and self.read_state() == state
        return self._deadline if has_expired else None

    def _parse_seconds(self, state: bytes) -> float:
        try:
            seconds = float(state.partition(b" ")[0])
        except ValueError:
            return self._max_seconds
        if seconds == 0:
            return math.inf
        return seconds if 0 < seconds < self._max_seconds else self._max_seconds
