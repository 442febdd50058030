"""Locks: among threads by key, and among processes by file."""

from __future__ import annotations

import os
import threading
from collections.abc import Hashable
from pathlib import Path
from weakref import WeakValueDictionary


class KeyedLocks[Key: Hashable]:
    """A lock for each key. It takes memory only while a thread holds it or waits for it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._locks: WeakValueDictionary[Key, threading.Lock] = WeakValueDictionary()

    def __getitem__(self, key: Key) -> threading.Lock:
        with self._lock:
            return self._locks.setdefault(key, threading.Lock())


class FileLock:
    """An exclusive lock on a file or a directory. The kernel releases it when the process exits.

    A missing file is created. As a context manager, it waits for the lock.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._fd: int | None = None

    def __enter__(self) -> None:
        self.acquire(wait=True)

    def __exit__(self, *_: object) -> None:
        self.release()

    def acquire(self, *, wait: bool = False) -> bool:
        """Take the lock, blocking if ``wait`` is true. Return whether it was acquired."""
        import fcntl  # Windows lacks it, and imports this module too

        self.release()  # waiting for our own lock would deadlock
        flags = os.O_RDONLY if self._path.is_dir() else os.O_RDWR | os.O_CREAT
        fd = os.open(self._path, flags, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
        except BlockingIOError:
            os.close(fd)
            return False
        except BaseException:
            os.close(fd)
            raise
        self._fd = fd
        return True

    def is_held(self) -> bool:
        """Return whether somebody else holds the lock."""
        is_free = self.acquire()
        self.release()
        return not is_free

    def release(self) -> None:
        """Release the lock. Idempotent.

        The file stays: after an unlink, two processes could lock different inodes.
        """
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None
