"""The data directory is private, and making it so harms nobody else."""

from __future__ import annotations

import os
from pathlib import Path

from accord.boot.data_dir import Layout
from tests.support.strangers import needs_root

SOMEBODY = 12_345


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


@needs_root
def test_root_changes_nothing_that_a_user_only_links_to(tmp_path: Path) -> None:
    system, data = tmp_path / "etc", tmp_path / "data"
    system.mkdir(mode=0o755)
    (system / "passwd").write_text("root")
    Layout(data).make()
    (data / "logs").rmdir()
    (data / "logs").symlink_to(system)
    (data / "run" / "link").symlink_to(system / "passwd")
    own = data / "run" / "own"
    own.write_text("")
    for path in (data, data / "run", own):
        os.chown(path, SOMEBODY, SOMEBODY)
        path.chmod(0o755)
    for path in (system, system / "passwd"):
        path.chmod(0o755)
    Layout(data).make()
    assert [mode(path) for path in (system, system / "passwd")] == [0o755, 0o755]
    assert [mode(path) for path in (data, data / "run", own)] == [0o700, 0o700, 0o700]
