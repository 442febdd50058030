"""A semaphore that is fair between users. The gateway and its reverse proxy limit requests with it.

The semaphore is for gevent greenlets, and is not thread-safe.
"""

from __future__ import annotations

from collections import Counter

from gevent.event import Event


class FairSlots:
    """A semaphore that gives each freed slot to the waiting user who holds the fewest.

    One user may take all of ``capacity``. Every other user then still gets ``guaranteed`` slots
    immediately, beyond ``capacity``. They cannot be made to wait for a release, because a slot may
    be held for an hour.
    """

    def __init__(self, capacity: int, guaranteed: int) -> None:
        self.capacity = capacity
        self.taken_count = 0
        self._guaranteed = guaranteed
        self._taken: Counter[str] = Counter()
        self._waiters: dict[str, dict[Event, None]] = {}
        """The events of the waiting greenlets, by user, oldest first."""

    @property
    def waiting_count(self) -> int:
        return sum(map(len, self._waiters.values()))

    def acquire(self, user: str) -> None:
        """Block until the user has one more slot. A greenlet that is killed meanwhile takes none."""
        granted = Event()
        self._waiters.setdefault(user, {})[granted] = None
        self._grant()
        try:
            granted.wait()
        except BaseException:
            if granted.is_set():
                self.release(user)
            else:
                self._remove_waiter(user, granted)
            raise

    def release(self, user: str) -> None:
        self.taken_count -= 1
        self._taken[user] -= 1
        if not self._taken[user]:
            del self._taken[user]
        self._grant()

    def _grant(self) -> None:
        while self._waiters:
            user = min(self._waiters, key=self._taken.__getitem__)
            if self.taken_count >= self.capacity and self._taken[user] >= self._guaranteed:
                return
            granted = next(iter(self._waiters[user]))
            self._remove_waiter(user, granted)
            self.taken_count += 1
            self._taken[user] += 1
            granted.set()

    def _remove_waiter(self, user: str, waiter: Event) -> None:
        del self._waiters[user][waiter]
        if not self._waiters[user]:
            del self._waiters[user]
