"""Keeps hidden test cases and visible runs apart in time, by the rules of ``core.grading.exposure``."""

from __future__ import annotations

import threading
from collections import Counter

from accord.core.grading.exposure import Exposure, are_conflicting
from accord.ports.clock import Clock

MAX_WAIT_SECONDS = 20.0
"""The replica is then handed back, which frees its slot and counts as no attempt. It may wait twice, and
both waits together must stay within ``Policy.grace``.
"""
_STOP_POLL_SECONDS = 0.1


class ExposureGate:
    """Admits runs that do not conflict, in order of arrival. Thread-safe.

    Equal runs are admitted together, so that one user's many submissions alternate between two phases
    instead of running one at a time.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._changed = threading.Condition()
        self._admitted: Counter[Exposure] = Counter()
        self._waiting: dict[GatePass, Exposure] = {}

    def enter(self, holder: GatePass, exposure: Exposure, stop: threading.Event) -> bool:
        """Give up the holder's admission, and wait for a new one. Return False on a stop or a timeout."""
        with self._changed:
            self._revoke(holder)
            self._waiting[holder] = exposure
            self._admit_waiting()
            deadline = self._clock.monotonic() + MAX_WAIT_SECONDS
            while holder in self._waiting:
                if stop.is_set() or self._clock.monotonic() >= deadline:
                    del self._waiting[holder]
                    self._admit_waiting()
                    return False
                self._clock.wait(self._changed, _STOP_POLL_SECONDS)
        return True

    def leave(self, holder: GatePass) -> None:
        """Give up the holder's admission, if it has one. Its programs must have ended."""
        with self._changed:
            self._revoke(holder)
            self._admit_waiting()

    def _revoke(self, holder: GatePass) -> None:
        exposure, holder.exposure = holder.exposure, None
        if exposure is not None:
            self._admitted[exposure] -= 1
            if not self._admitted[exposure]:
                del self._admitted[exposure]

    def _admit_waiting(self) -> None:
        admitted: set[Exposure] = set()
        blocked: set[Exposure] = set()
        for holder, exposure in list(self._waiting.items()):
            others = (*self._admitted, *blocked)
            if exposure not in admitted and any(are_conflicting(exposure, o) for o in others):
                blocked.add(exposure)
                continue
            admitted.add(exposure)
            self._admitted[exposure] += 1
            holder.exposure = self._waiting.pop(holder)
        if admitted:
            self._changed.notify_all()


class GatePass:
    """One replica's admission. It also covers the slots that help with its test cases."""

    def __init__(self) -> None:
        self.exposure: Exposure | None = None
