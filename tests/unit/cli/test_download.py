"""A hostile server cannot choose where ``accord get`` writes."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from accord.cli.errors import CliError
from accord.cli.user import download


@pytest.mark.parametrize("forged", ["x/../../outside", "..", "{top}/outside"])
def test_server_cannot_choose_a_directory(
    forged: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (here := tmp_path / "here").mkdir()
    monkeypatch.chdir(here)
    forged = forged.format(top=tmp_path)
    result = {"id": "T", "index": forged, "files": ["a"], "files_dropped": []}
    server: Any = SimpleNamespace(batch_results=lambda *_, **__: [result], file=lambda *_: b"")
    task: Any = SimpleNamespace(id=forged, outputs=[{"name": "outputs/a"}])
    with pytest.raises(CliError, match="The server sent"):
        download._save_batch_files(server, task, here, force=False)
    with pytest.raises(CliError, match="The server sent"):
        download.save_requested_files(server, task, ["*"], None, force=False)
    assert list(tmp_path.rglob("*")) == [here]
