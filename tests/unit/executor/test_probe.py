"""What the executor refuses before it makes the first box."""

from __future__ import annotations

from pathlib import Path

import pytest

from accord.config import ExecutorSettings, LanguageSettings, SandboxSettings, Settings
from accord.core.model.errors import SandboxError
from accord.executor.probe import make_sandbox
from accord.ports.sandbox import Mount


def test_no_mount_shows_programs_the_data_directory(tmp_path: Path) -> None:
    data = tmp_path / "home" / "data"
    data.mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path / "home")
    for source in map(str, (data, tmp_path / "home", tmp_path / "link")):
        language = LanguageSettings(name="python@3.12", mounts=(source,))
        for settings in (
            Settings(data=str(data), sandbox=SandboxSettings(mounts=(Mount(source=source),))),
            Settings(data=str(data), executor=ExecutorSettings(languages=(language,))),
        ):
            with pytest.raises(SandboxError, match="smaller folder"):
                make_sandbox(settings)
