"""A bounded cache that computes each value once, however many threads ask for it."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack

from cachetools import LRUCache

from accord.system.locks import KeyedLocks


class Memo[T]:
    """Values by key. Errors of a computation propagate, and are not cached."""

    def __init__(self, max_entries: int) -> None:
        self._values: LRUCache[str, T] = LRUCache(max_entries)
        self._lock = threading.Lock()
        self._key_locks = KeyedLocks[str]()

    def get(self, key: str, compute: Callable[[], T]) -> T:
        return self.get_many([key], lambda _: {key: compute()})[key]

    def get_many(
        self, keys: Collection[str], compute: Callable[[list[str]], Mapping[str, T]]
    ) -> dict[str, T]:
        """Return a value for each key. ``compute`` gets the keys that are missing, if there are any."""
        values = self._look_up(keys)
        with ExitStack() as held:
            for key in sorted(set(keys) - values.keys()):  # a fixed order prevents deadlocks
                held.enter_context(self._key_locks[key])
            values |= self._look_up(keys)
            if missing := [key for key in keys if key not in values]:
                values |= compute(missing)
                with self._lock:
                    self._values.update(values)
        return values

    def put(self, key: str, value: T) -> None:
        with self._lock:
            self._values[key] = value

    def clear(self) -> None:
        with self._lock:
            self._values.clear()

    def _look_up(self, keys: Collection[str]) -> dict[str, T]:
        with self._lock:
            return {key: self._values[key] for key in keys if key in self._values}
