"""Bounds the memory that one user's long requests hold in a gateway process.

A limit on each request is not enough, because a user can have hundreds open. ``gateway.http.middleware``
charges the bodies of all requests and responses. Code that keeps other bytes while it waits for a client or a
sandbox collects them in a ``Buffer``, or reserves their size.
"""

from __future__ import annotations

import threading
from collections import Counter
from contextlib import ExitStack

from accord.core.model.errors import TooLarge, Unavailable
from accord.core.model.units import format_size


class OverBudget(Unavailable):
    """Your open requests hold too much of the server's memory. Wait for some, or send less at once."""


class MemoryBudget:
    """Counts the bytes that each user holds in memory, and limits them. Thread-safe."""

    def __init__(self, bytes_per_user: int) -> None:
        self.bytes_per_user = bytes_per_user
        self._used: Counter[str] = Counter()
        self._lock = threading.RLock()  # the garbage collector may close a generator's reservation

    def reserve(self, user: str, size: int) -> ExitStack:
        """Charge ``size`` bytes until the returned stack is closed. Raises OverBudget."""
        self.charge(user, size)
        reservation = ExitStack()
        reservation.callback(self.charge, user, -size)
        return reservation

    def charge(self, user: str, size: int) -> None:
        """Add to a user's bytes, or release some if ``size`` is negative. Raises OverBudget."""
        with self._lock:
            if size > 0 and self._used[user] + size > self.bytes_per_user:
                raise OverBudget
            self._used[user] += size
            if not self._used[user]:
                del self._used[user]


REQUEST_MEMORY = MemoryBudget(48 << 20)
"""The budget for the bytes that requests have received but not yet forwarded."""


class Buffer:
    """Collects at most ``max_bytes``, which count toward the user's ``REQUEST_MEMORY`` until ``close``.

    ``advice`` is a sentence that tells the user how to stay below ``max_bytes``.
    """

    def __init__(self, user: str, max_bytes: int, advice: str) -> None:
        self._user = user
        self._max_bytes = max_bytes
        self._advice = advice
        self._data = bytearray()

    def append(self, data: bytes) -> None:
        """Add bytes at the end. Raises TooLarge or OverBudget."""
        if len(self._data) + len(data) > self._max_bytes:
            raise TooLarge(f"The data exceeds {format_size(self._max_bytes)}. {self._advice}")
        REQUEST_MEMORY.charge(self._user, len(data))
        self._data += data

    def take(self) -> bytes:
        """Return the content, and leave the buffer empty."""
        data = bytes(self._data)
        self.close()
        return data

    def close(self) -> None:
        """Drop the content. The buffer can be used again."""
        REQUEST_MEMORY.charge(self._user, -len(self._data))
        self._data = bytearray()
