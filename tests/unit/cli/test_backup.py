"""Backups by the command line, of a platform of one machine."""

from __future__ import annotations

from pathlib import Path

import pytest

from accord.boot.data_dir import Layout
from accord.cli.errors import CliError
from accord.config import Settings
from accord.core.model.errors import Corrupt, Invalid, Unavailable
from accord.core.model.ids import TaskId
from accord.entrypoints.cli import build_app
from accord.stores.factory import opened
from tests.support.samples import succeeded, task, task_id

NUMBER = 1200


def accord(*arguments: object) -> None:
    """Run a command in this process."""
    build_app()([str(one) for one in arguments], prog_name="accord", standalone_mode=False)


def kept(data: Path) -> set[TaskId]:
    """The tasks that a platform in that directory would find."""
    with opened(Settings(data=str(data))) as (store, _):
        return set(store.get([task_id(n) for n in range(NUMBER + 2)]))


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    """Of a platform with tasks and a file."""
    with opened(Settings(data=str(tmp_path / "old"))) as (store, blobs):
        store.add([task(n) if n % 2 else succeeded(n) for n in range(NUMBER)])
        blobs.put([b"x" * 100_000])
    file = tmp_path / "accord.tar.gz"
    accord("backup", file, "--data", tmp_path / "old")
    return file


def test_a_backup_is_restored_on_another_machine(backup, tmp_path, capsys):
    new = tmp_path / "new"
    accord("restore", backup, "--check")
    assert "is complete and contains 1,200 tasks" in capsys.readouterr().out
    assert not new.exists()
    accord("restore", backup, "--data", new)
    assert "is restored: 1,200 tasks, 0 batches and 1 files" in capsys.readouterr().out
    assert kept(new) == kept(tmp_path / "old")
    with opened(Settings(data=str(new))) as (store, blobs):
        assert len(list(blobs.digests())) == 1
        store.add([task(NUMBER)])
    assert task_id(NUMBER) in kept(new)
    assert backup.stat().st_mode & 0o077 == 0
    assert [*tmp_path.glob("*.part"), *(new / "store").glob("restored")] == []


def test_nothing_that_is_there_is_replaced_unasked(backup, tmp_path):
    with opened(Settings(data=str(tmp_path / "new"))) as (store, _):
        store.add([task(NUMBER + 1)])
    with pytest.raises(Invalid, match="--force"):
        accord("restore", backup, "--data", tmp_path / "new")
    assert kept(tmp_path / "new") == {task_id(NUMBER + 1)}
    accord("restore", backup, "--data", tmp_path / "new", "--force")
    assert kept(tmp_path / "new") == kept(tmp_path / "old")


def test_a_broken_file_changes_nothing(backup, tmp_path):
    backup.write_bytes(backup.read_bytes()[:-5000])
    with pytest.raises(Corrupt, match="Take another"):
        accord("restore", backup, "--data", tmp_path / "old", "--force")
    assert len(kept(tmp_path / "old")) == NUMBER


def test_a_restore_that_breaks_off_leaves_what_was_there(backup, tmp_path, monkeypatch):
    def break_off(*_: object) -> None:
        raise Unavailable

    monkeypatch.setattr("accord.stores.backup.restore", break_off)
    with pytest.raises(Unavailable):
        accord("restore", backup, "--data", tmp_path / "old", "--force")
    assert len(kept(tmp_path / "old")) == NUMBER


def test_no_restore_under_a_running_platform(backup, tmp_path):
    layout = Layout(tmp_path / "old")
    layout.make()
    lock = layout.lock("boot")
    assert lock.acquire()
    with pytest.raises(CliError, match="Stop it first"):
        accord("restore", backup, "--data", tmp_path / "old", "--force")
    lock.release()
