"""Decides how much time an executor's transfers add to the deadlines of its runs.

The executor says which runs wait for its link, and for how long. It may lie, so the leader believes it only
as far as the judicators have seen new bytes move: ``Policy.min_transfer_rate`` bytes earn one second. Those
seconds go to all waiting runs, because they share the link.
"""

from __future__ import annotations

from typing import NamedTuple

from cachetools import LRUCache

MAX_SAVED_SECONDS = 15.0
"""The most earned time that is kept for later. It covers the delay until the leader hears of progress, but
does not let a burst pay for a long stall.
"""
_MAX_TRACKED_BLOBS = 1_024


class _BlobCount(NamedTuple):
    size: int
    max_size: int


class TransferAccount:
    """The time that one executor's transfers have earned.

    >>> account = TransferAccount(now=0.0)
    >>> account.record_progress("input", size=3000, max_size=3000, min_rate=1000)
    >>> account.record_progress("input", size=3000, max_size=3000, min_rate=1000)  # read again
    >>> account.take_seconds(now=10.0)
    3.0
    """

    def __init__(self, now: float) -> None:
        self._earned_seconds = 0.0
        self._taken_at = now
        self._blobs: LRUCache[str, _BlobCount] = LRUCache(_MAX_TRACKED_BLOBS)

    def record_progress(self, name: str, *, size: int, max_size: int, min_rate: int) -> None:
        """Count ``size`` bytes of a blob, but in total no more than the largest ``max_size`` given for it."""
        before = self._blobs.get(name, _BlobCount(0, 0))
        max_size = max(max_size, before.max_size)
        new_bytes = min(size, max_size - before.size)
        self._blobs[name] = _BlobCount(before.size + new_bytes, max_size)
        earned = self._earned_seconds + new_bytes / max(1, min_rate)
        self._earned_seconds = min(earned, MAX_SAVED_SECONDS)

    def allow_repeats(self) -> None:
        """Count every blob again, because a new run may need one that the executor could not keep."""
        if self._blobs:
            self._blobs.clear()

    def take_seconds(self, now: float) -> float:
        """Return the earned time, but no more than has passed since the last call."""
        seconds = max(0.0, min(self._earned_seconds, now - self._taken_at))
        self._earned_seconds -= seconds
        self._taken_at = now
        return seconds
