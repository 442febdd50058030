"""Commands refuse a data directory in the pre-release format, and leave it untouched."""

from __future__ import annotations

from pathlib import Path

import pytest

from accord.boot.data_dir import DataLayout
from accord.cli.connection import load_server_settings
from accord.core.model.errors import Corrupt
from accord.entrypoints.cli import build_app


def snapshot(directory: Path) -> dict[Path, tuple[int, int, bytes]]:
    """Return the mode, modification time and content of everything in a directory."""
    return {
        path: (
            path.stat().st_mode,
            path.stat().st_mtime_ns,
            path.read_bytes() if path.is_file() else b"",
        )
        for path in (directory, *directory.rglob("*"))
    }


@pytest.mark.parametrize("old_file", ["store/accord.db", "executor/instance_key", "run/boot.lock"])
@pytest.mark.parametrize(
    "command",
    [
        "up",
        "node join",
        "node run judicator",
        "node run executor",
        "node run gateway",
        "cluster init",
        "token create --user ada",
        "token list",
        "admin backup -",
    ],
)
def test_pre_release_data_directory_is_refused_and_left_untouched(tmp_path, command, old_file):
    data = tmp_path / "data"
    (data / old_file).parent.mkdir(parents=True)
    (data / old_file).write_text("old")
    data.chmod(0o755)
    before = snapshot(data)
    with pytest.raises(Corrupt, match=r"pre-release format.*--data"):
        build_app()(
            [*command.split(), "--data", str(data)], prog_name="accord", standalone_mode=False
        )
    assert snapshot(data) == before


def test_settings_of_a_newer_version_do_not_block_the_way_back(tmp_path: Path) -> None:
    layout = DataLayout(tmp_path)
    layout.create_dirs()
    layout.config_file("judicator").write_text('{"node": {"role": ""}, "new_setting": 1}')
    assert load_server_settings(None, tmp_path, create=True).data == str(tmp_path)
