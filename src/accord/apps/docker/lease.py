"""Decides when a container's workspace needs a longer timeout, and when it can free its memory."""

from __future__ import annotations

LEASE_SECONDS = 300.0
"""A workspace's timeout. It is renewed, so it ends the workspace only if the client's machine has died."""
_RENEW_SECONDS = LEASE_SECONDS / 5
_PAUSE_DELAY_SECONDS = 3.0
"""Most stopped containers are removed at once. Any other stores its files after this long, to free memory."""


class Lease:
    """The timers of a workspace that has been created or resumed at ``now``. All times are monotonic."""

    def __init__(self, now: float) -> None:
        self._renew_at = now + _RENEW_SECONDS
        self._pause_at = now + _PAUSE_DELAY_SECONDS

    def note_use(self, now: float) -> None:
        """Record that a command or a copy has ended."""
        self._pause_at = now + _PAUSE_DELAY_SECONDS

    def is_renewal_due(self, now: float) -> bool:
        return now >= self._renew_at

    def claim_renewal(self, now: float) -> bool:
        """Return whether the caller should renew it now. Several renewals can fail before it runs out."""
        if not self.is_renewal_due(now):
            return False
        self._renew_at = now + _RENEW_SECONDS
        return True

    def claim_pause(self, now: float) -> bool:
        """Return whether the caller should pause it now, if nothing uses it."""
        if now < self._pause_at:
            return False
        self._pause_at = now + _RENEW_SECONDS  # a failed pause may have stored many files
        return True
