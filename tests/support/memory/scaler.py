"""Machines that exist by name only (port ``Scaler``): whoever plays them starts and ends them."""

from __future__ import annotations

import threading
from collections.abc import Collection

from accord.core.model.ids import ExecutorName


class MemoryScaler:
    """See the module's docstring."""

    def __init__(self, pool: str) -> None:
        self.removed: list[ExecutorName] = []
        """All that were removed, in order."""
        self._pool = pool
        self._lock = threading.Lock()
        self._made = 0
        self._there: list[ExecutorName] = []
        self.waits_for = ""
        """Why machines do not start."""

    def machines(self) -> list[ExecutorName]:
        """Those that were asked for and not removed."""
        with self._lock:
            return list(self._there)

    def trouble(self) -> str:
        return self.waits_for

    def grow(self, total: int) -> None:
        """Name as many more as are missing."""
        with self._lock:
            while len(self._there) < total:
                self._made += 1
                self._there.append(ExecutorName(f"{self._pool}-{self._made}"))

    def remove(self, names: Collection[ExecutorName]) -> None:
        """Forget these."""
        with self._lock:
            gone = [name for name in self._there if name in names]
            self._there = [name for name in self._there if name not in names]
            self.removed += gone

    def close(self) -> None:
        """Nothing is held."""
