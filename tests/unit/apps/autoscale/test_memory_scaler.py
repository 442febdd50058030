"""The scaler that other tests use keeps the port's contract."""

from __future__ import annotations

from tests.support.memory.scaler import MemoryScaler
from tests.support.suites.scaler_suite import ScalerSuite


class TestMemoryScaler(ScalerSuite):
    def open_scaler(self, pool):
        self.former = getattr(self, "former", None) or MemoryScaler(pool.name)
        return self.former  # its machines are in this process alone
