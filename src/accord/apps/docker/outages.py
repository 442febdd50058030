"""Tells an outage from the normal waiting for a workspace's processes."""

from __future__ import annotations

from accord.client import AccordClientError
from accord.client.workspace_model import NoRoom

_MAX_RESPONSE_SECONDS = 8.0
"""A request waits up to three seconds for its process. A much later response means an outage."""


class OutageDetector:
    """Watches the requests to one workspace. All times are monotonic."""

    def __init__(self) -> None:
        self.count = 0
        """The number of times that an outage has delayed a request."""
        self._read_at = 0.0

    def note_retry(self, error: AccordClientError, started_at: float, now: float) -> None:
        # A request that has timed out is judged like any slow one, once it has a response.
        if isinstance(error, NoRoom) or now < started_at + _MAX_RESPONSE_SECONDS:
            self.count += 1

    def note_response(self, started_at: float, now: float, *, is_read: bool) -> None:
        # A container can delay its own starts and signals, by starving its pid 1. It cannot delay reads,
        # and its command is always being read. So there is no outage while those get responses.
        silent_since = started_at if is_read else max(started_at, self._read_at)
        if now > silent_since + _MAX_RESPONSE_SECONDS:
            self.count += 1
        if is_read:
            self._read_at = now
