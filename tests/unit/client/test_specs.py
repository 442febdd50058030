"""The names that local files get in a sandbox."""

from __future__ import annotations

from pathlib import Path

from accord.client.specs import path_in_sandbox


def test_a_path_through_a_link_to_the_current_directory_keeps_its_directories(
    tmp_path, monkeypatch
):
    (tmp_path / "project").mkdir()
    link = tmp_path / "link"
    link.symlink_to("project")
    monkeypatch.chdir(link)

    assert path_in_sandbox(link / "src" / "job.py") == Path("src/job.py")
