"""How long shared requests wait for company: briefly, unless the server's queue makes waiting free."""

from __future__ import annotations

_MIN_PAUSE_SHARE = 0.1
_MAX_PAUSE_SHARE = 0.5
"""Between two requests, results gather for a share of the time that the latest have taken.

It is the share of the tasks that are queued, within these bounds, because a queue keeps the slots busy.
"""
_MAX_PAUSE_SECONDS = 0.25
_LINGER_SHARE = 0.2
"""New tasks gather for this share of that pause, because calls that end together are followed together."""
_HELD_QUEUE_SHARE = 0.5
_MAX_HELD_SECONDS = 1.0
"""They also gather for this share of the time that the server's queue will last, up to this bound."""


class Pace:
    """What the latest requests have shown of the server. Times are in seconds, on a monotonic clock.

    Threads share it without a lock, because any recent value will do.
    """

    def __init__(self) -> None:
        self._queued_share = 0.0
        self._latency_seconds = 0.0
        self._next_send_at = 0.0

    def note_result(self, latency_seconds: float) -> None:
        """Note how long the latest result has taken."""
        self._latency_seconds = latency_seconds

    def note_send(self, now: float, *, queued_count: int, awaited_count: int) -> None:
        """Note that tasks were added behind ``queued_count`` of those that calls wait for."""
        self._queued_share = queued_count / max(awaited_count, queued_count, 1)
        held_seconds = self._latency_seconds * self._queued_share * _HELD_QUEUE_SHARE
        self._next_send_at = now + min(held_seconds, _MAX_HELD_SECONDS)

    @property
    def receive_delay(self) -> float:
        """The time between a response with results and the next request for some."""
        share = min(max(self._queued_share, _MIN_PAUSE_SHARE), _MAX_PAUSE_SHARE)
        return min(self._latency_seconds * share, _MAX_PAUSE_SECONDS)

    def compute_send_delay(self, now: float) -> float:
        """Return how long a new task waits for others."""
        return max(self._next_send_at - now, self.receive_delay * _LINGER_SHARE)
