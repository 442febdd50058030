"""Making the data directory private affects neither files outside it nor running sandboxes."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from accord.boot.data_dir import DataLayout
from accord.executor.cache.precompiled import LibraryCache
from tests.support.clock import FakeClock
from tests.support.scripted_sandbox import ScriptedSandboxProvider

OTHER_UID = 12_345


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


@pytest.mark.requires("root")
def test_root_does_not_follow_symlinks_when_setting_permissions(tmp_path: Path) -> None:
    system, data = tmp_path / "etc", tmp_path / "data"
    system.mkdir(mode=0o755)
    (system / "passwd").write_text("root")
    DataLayout(data).create_dirs()
    (data / "logs").rmdir()
    (data / "logs").symlink_to(system)
    (data / "run" / "link").symlink_to(system / "passwd")
    own = data / "run" / "own"
    own.write_text("")
    for path in (data, data / "run", own):
        os.chown(path, OTHER_UID, OTHER_UID)
        path.chmod(0o755)
    for path in (system, system / "passwd"):
        path.chmod(0o755)
    DataLayout(data).create_dirs()
    assert [mode(path) for path in (system, system / "passwd")] == [0o755, 0o755]
    assert [mode(path) for path in (data, data / "run", own)] == [0o700, 0o700, 0o700]


def test_a_command_beside_a_running_executor_does_not_lock_out_its_sandboxes(tmp_path):
    executor = tmp_path / "executor"
    (mount,) = LibraryCache(executor / "libraries", ScriptedSandboxProvider({}), FakeClock()).mounts
    executor.chmod(0o755)
    DataLayout(tmp_path).create_dirs()
    assert mode(executor) == 0o700
    assert mode(Path(mount.source)) == 0o755


def test_the_files_of_an_executor_on_another_disk_become_private(tmp_path):
    data, cache = tmp_path / "data", tmp_path / "disk" / "cache"
    cache.mkdir(parents=True)
    cache.chmod(0o755)
    data.mkdir()
    (data / "executor").symlink_to(cache.parent)
    DataLayout(data).create_dirs()
    assert mode(cache) == 0o700
