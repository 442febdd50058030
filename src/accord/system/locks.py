"""Locks: among threads by key, and among processes by file."""

from __future__ import annotations

import threading
from collections.abc import Hashable
from weakref import WeakValueDictionary


class KeyedLocks[Key: Hashable]:
    """A lock for each key. It takes memory only while a thread holds it or waits for it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._locks: WeakValueDictionary[Key, threading.Lock] = WeakValueDictionary()

    def __getitem__(self, key: Key) -> threading.Lock:
        with self._lock:
            return self._locks.setdefault(key, threading.Lock())
