"""The command that installs an extra suits the way in which Accord was installed."""

from __future__ import annotations

import json
import shlex
import sys
from pathlib import Path

import pytest

from accord.client.extras import format_install_command


@pytest.mark.parametrize(
    ("origin", "extra", "arguments"),
    [
        ("a checkout", "server", ["-e", "{}[server]"]),
        ("accord.whl", "server", ["{}[server]"]),
        ("deleted.whl", "server", ["a", "b", "c", "d"]),
        ("accord.whl", "parquet", ["pyarrow>=14"]),
    ],
)
def test_command_never_takes_accord_from_an_index(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, origin: str, extra: str, arguments: list[str]
) -> None:
    (tmp_path / "a checkout").mkdir()
    (tmp_path / "accord.whl").touch()
    record = tmp_path / "accord-1.dist-info"
    record.mkdir()
    requirements = [
        *(f'{name}; extra == "server"' for name in "abcd"),
        'pyarrow>=14; extra == "parquet"',
    ]
    lines = ["Name: accord", *(f"Requires-Dist: {line}" for line in requirements)]
    (record / "METADATA").write_text("\n".join(lines))
    (record / "INSTALLER").write_text("pip")
    source = tmp_path / origin
    direct_url = {"url": source.as_uri(), "dir_info": {"editable": source.is_dir()}}
    (record / "direct_url.json").write_text(json.dumps(direct_url))
    monkeypatch.syspath_prepend(tmp_path)
    expected = [sys.executable, "-m", "pip", "install", *(a.format(source) for a in arguments)]
    assert shlex.split(format_install_command(extra)) == expected
