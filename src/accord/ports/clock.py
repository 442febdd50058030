"""The clock and the id generator: the only sources of time and randomness for services."""

from __future__ import annotations

import threading
from typing import Protocol

from accord.core.model.ids import BatchId, TaskId, TokenId


class Clock(Protocol):
    """Reads the time and waits. Tests use a fake that they advance manually."""

    def now(self) -> float:
        """Return seconds since the epoch by this machine's clock; may jump."""

    def monotonic(self) -> float:
        """Return seconds since an arbitrary point; never decreases."""

    def sleep(self, seconds: float) -> None:
        """Pause the calling thread. A duration of zero or less is no pause."""

    def wait(self, condition: threading.Condition, timeout: float | None) -> bool:
        """Wait on an acquired condition for at most ``timeout`` seconds. Return False on timeout."""

    def wait_event(self, event: threading.Event, timeout: float | None) -> bool:
        """Wait for an event for at most ``timeout`` seconds. Return whether it is set."""


class IdGenerator(Protocol):
    """Generates unique ids and random values."""

    def new_task_id(self, now: float) -> TaskId:
        """Return a new ULID. Within a process they strictly increase, even in the same millisecond."""

    def new_batch_id(self, now: float) -> BatchId:
        """Return a new ULID.

        The ids of a batch's tasks start with a prefix of it (``core.model.ids.batch_task_id``), so that
        prefix must be unique too.
        """

    def random_string(self) -> str:
        """Return a unique random string."""

    def new_token(self) -> tuple[TokenId, str]:
        """Return a new token id and a secret of at least 160 random bits."""

    def jitter(self) -> float:
        """Return a random number in [0, 1)."""
