"""A ``Scaler`` whose machines are only names. The test starts and stops the executors behind them."""

from __future__ import annotations

import threading
from collections.abc import Collection

from accord.core.model.ids import ExecutorName


class MemoryScaler:
    def __init__(self, pool: str) -> None:
        self.removed: list[ExecutorName] = []
        """All that were removed, in order."""
        self._pool = pool
        self._lock = threading.Lock()
        self._created_count = 0
        self._machines: list[ExecutorName] = []
        self.waits_for = ""
        """Why machines do not start."""

    def list_machines(self) -> list[ExecutorName]:
        """Those that were asked for and not removed."""
        with self._lock:
            return list(self._machines)

    def last_error(self) -> str:
        return self.waits_for

    def grow(self, total: int) -> None:
        """Add machine names up to ``total``."""
        with self._lock:
            while len(self._machines) < total:
                self._created_count += 1
                self._machines.append(ExecutorName(f"{self._pool}-{self._created_count}"))

    def remove(self, names: Collection[ExecutorName]) -> None:
        """Forget these."""
        with self._lock:
            gone = [name for name in self._machines if name in names]
            self._machines = [name for name in self._machines if name not in names]
            self.removed += gone

    def close(self) -> None:
        """There is nothing to release."""
