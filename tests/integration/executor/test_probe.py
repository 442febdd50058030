"""A sandbox is created where its mounts show nothing of the data directory."""

from __future__ import annotations

from pathlib import Path

from accord.config import SandboxSettings, Settings
from accord.executor.probe import make_sandbox
from accord.ports.sandbox import Mount


def test_a_mount_beside_the_data_directory_is_fine(tmp_path: Path) -> None:
    beside = SandboxSettings(kind="unsafe-none", mounts=(Mount(source=str(tmp_path / "dat")),))
    make_sandbox(Settings(data=str(tmp_path / "data"), sandbox=beside)).close()
