"""Settings that the executor rejects before it creates a sandbox."""

from __future__ import annotations

from pathlib import Path

import pytest

from accord.config import ExecutorSettings, SandboxSettings, Settings, ToolchainSettings
from accord.core.model.errors import SandboxError
from accord.executor.probe import create_sandbox_provider
from accord.ports.sandbox import Mount


def test_mount_that_exposes_the_data_directory_is_rejected(tmp_path: Path) -> None:
    data = tmp_path / "home" / "data"
    data.mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path / "home")
    for source in map(str, (data, tmp_path / "home", tmp_path / "link")):
        language = ToolchainSettings(name="python@3.12", mounts=(source,))
        for settings in (
            Settings(data=str(data), sandbox=SandboxSettings(mounts=(Mount(source=source),))),
            Settings(data=str(data), executor=ExecutorSettings(languages=(language,))),
        ):
            with pytest.raises(SandboxError, match="subdirectory"):
                create_sandbox_provider(settings)
