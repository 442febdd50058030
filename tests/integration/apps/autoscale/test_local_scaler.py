"""The scaler that starts processes on this machine keeps the port's contract."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

import psutil
import pytest

from accord.apps.autoscale.scalers.local import LocalScaler
from accord.boot import pidfile
from accord.clock import SystemClock, SystemIds
from accord.config import Pool, Settings
from tests.support.suites.scaler_suite import ScalerSuite


class TestLocalScaler(ScalerSuite):
    """On real processes, which find no judicator."""

    def setup_method(self):
        self.folder = Path(tempfile.mkdtemp(prefix="accord-"))
        super().setup_method()

    def teardown_method(self):
        super().teardown_method()
        assert self.processes() == []
        assert list(self.folder.iterdir()) == []
        shutil.rmtree(self.folder)

    def open_scaler(self, pool: Pool):
        settings = Settings(data=str(self.folder))
        return LocalScaler(pool, settings, SystemClock(), SystemIds())

    def test_a_removal_that_was_cut_off_is_repeated(self, monkeypatch):
        (name,) = self.grown(1)

        def cut_off(identity, number):
            raise KeyboardInterrupt

        with monkeypatch.context() as patched:
            patched.setattr(pidfile, "send", cut_off)
            with pytest.raises(KeyboardInterrupt):
                self.scaler.remove([name])
        assert self.scaler.machines() == [name]

    def processes(self) -> list[int]:
        """Whatever runs with this folder in its command line."""
        found = psutil.process_iter(["pid", "cmdline", "status"])
        return [
            p.pid
            for p in found
            if any(str(self.folder) in word for word in p.info["cmdline"] or ())
        ]
