"""Wake the calls that wait in a thread for a task or batch to change."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from accord.ports.clock import Clock


def name_finishes(batch_id: str) -> str:
    """Return the target that changes whenever a task of this batch is done."""
    return f"{batch_id}/finishes"


class Watch:
    """One client's subscription to the changes of a task or batch."""

    def __init__(self, clock: Clock, deadline: float) -> None:
        self._clock = clock
        self._deadline = deadline
        self.event = threading.Event()
        self.closed = False

    def wait(self, poll_interval: float | None = None) -> bool:
        """Wait for a change, or for ``poll_interval`` seconds. Return False after the deadline, or
        if changes may have been missed.
        """
        if self.closed:
            return False
        remaining = self._deadline - self._clock.monotonic()
        if remaining <= 0:
            return False
        if poll_interval is not None and poll_interval < remaining:
            self._clock.wait_event(self.event, poll_interval)
        elif not self._clock.wait_event(self.event, remaining):
            return False
        self.event.clear()
        return not self.closed


class WatchRegistry:
    """Wakes clients that wait for a task or batch to change. Call ``watch`` before reading the store."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._watches: dict[str, set[Watch]] = {}
        self._closed = False

    @contextmanager
    def watch(self, target_id: str, timeout: float) -> Iterator[Watch]:
        """Subscribe to the changes of a task or batch for at most ``timeout`` seconds in total."""
        watch = Watch(self._clock, self._clock.monotonic() + timeout)
        with self._lock:
            watch.closed = self._closed
            self._watches.setdefault(target_id, set()).add(watch)
        try:
            yield watch
        finally:
            with self._lock:
                watches = self._watches[target_id]
                watches.discard(watch)
                if not watches:
                    del self._watches[target_id]

    def wake(self, target_ids: Iterable[str]) -> None:
        """Wake the watchers of these tasks or batches."""
        with self._lock:
            for target_id in target_ids:
                for watch in self._watches.get(target_id, ()):
                    watch.event.set()

    def end_all(self) -> None:
        """Make all current waits return at once."""
        with self._lock:
            for watches in self._watches.values():
                for watch in watches:
                    watch.closed = True
                    watch.event.set()

    def close(self) -> None:
        """Make all current and future waits return at once."""
        with self._lock:
            self._closed = True
        self.end_all()
