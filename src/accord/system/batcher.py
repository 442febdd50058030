"""Collects items in the background, so that many of them cost one remote call."""

from __future__ import annotations

import threading
from collections.abc import Callable

from accord.ports.clock import Clock

BATCH_DELAY_SECONDS = 1.0


class Batcher[T]:
    """Passes items to ``send`` together, in another thread, a second after the first. Thread-safe.

    Nothing is sent twice, so ``send`` handles its own errors.
    """

    def __init__(self, send: Callable[[list[T]], None], clock: Clock) -> None:
        self._send = send
        self._clock = clock
        self._lock = threading.Lock()
        self._items: list[T] = []

    def add(self, *items: T) -> None:
        with self._lock:
            was_empty = not self._items
            self._items += items
        if was_empty and items:
            threading.Thread(target=self._flush_later, name="batcher", daemon=True).start()

    def _flush_later(self) -> None:
        self._clock.sleep(BATCH_DELAY_SECONDS)
        self.flush()

    def flush(self) -> None:
        """Send the waiting items now, in this thread."""
        with self._lock:
            items, self._items = self._items, []
        if items:
            self._send(items)
