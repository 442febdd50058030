"""A sandbox provider can be created if its mounts do not expose the data directory."""

from __future__ import annotations

from pathlib import Path

from accord.config import SandboxSettings, Settings
from accord.executor.probe import create_sandbox_provider
from accord.ports.sandbox import Mount


def test_a_mount_beside_the_data_directory_is_fine(tmp_path: Path) -> None:
    beside = SandboxSettings(backend="unsafe-none", mounts=(Mount(source=str(tmp_path / "dat")),))
    create_sandbox_provider(Settings(data=str(tmp_path / "data"), sandbox=beside)).close()
