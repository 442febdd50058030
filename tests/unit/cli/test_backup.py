"""Backup and restore of a single-machine server through the CLI."""

from __future__ import annotations

import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from accord.apps.problems.catalog.handler import ENTRY_PREFIX
from accord.apps.problems.model.problem import ProblemEntry
from accord.apps.workspaces.judicator.handler import WORKSPACE_PREFIX
from accord.apps.workspaces.judicator.snapshots import SNAPSHOT_PREFIX
from accord.apps.workspaces.model import Setup, Snapshot, Workspace
from accord.boot.data_dir import DataLayout
from accord.boot.errors import AlreadyRunning
from accord.cli.errors import CliError
from accord.config import Settings
from accord.core.model.errors import Corrupt, Invalid, Unavailable
from accord.core.model.ids import Digest, ProblemName, TaskId, UserName
from accord.core.model.result import Content
from accord.core.model.serialization import encode
from accord.core.model.spec import Environment, Image
from accord.core.scheduling.pools import PoolAssignments
from accord.entrypoints.cli import build_app
from accord.judicator.handlers.environments import ENVIRONMENT_KEY_PREFIX
from accord.judicator.records.pools import ASSIGNMENTS_KEY, read_assignments
from accord.stores.factory import open_storage
from tests.support.samples import succeeded, task, task_id
from tests.support.store_writes import add_tasks

TASK_COUNT = 1200


def accord(*arguments: object) -> None:
    """Run a command in this process."""
    build_app()(
        [str(argument) for argument in arguments], prog_name="accord", standalone_mode=False
    )


def stored_task_ids(data: Path) -> set[TaskId]:
    """Return the ids of the tasks stored in that data directory."""
    with open_storage(Settings(data=str(data))) as (store, _):
        return set(store.get([task_id(n) for n in range(TASK_COUNT + 2)]))


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    """A backup of a server with tasks and one blob."""
    DataLayout(tmp_path / "old").create_dirs()
    with open_storage(Settings(data=str(tmp_path / "old"))) as (store, blobs):
        add_tasks(store, [task(n) if n % 2 else succeeded(n) for n in range(TASK_COUNT)])
        blobs.put([b"x" * 100_000])
    file = tmp_path / "accord.tar.gz"
    accord("admin", "backup", file, "--data", tmp_path / "old")
    return file


def test_a_backup_is_restored_on_another_machine(backup, tmp_path, capsys):
    new = tmp_path / "new"
    accord("admin", "restore", backup, "--check")
    assert "is complete and contains 1,200 tasks" in capsys.readouterr().out
    assert not new.exists()
    accord("admin", "restore", backup, "--data", new)
    assert "is restored: 1,200 tasks, 0 batches and 1 files" in capsys.readouterr().out
    assert stored_task_ids(new) == stored_task_ids(tmp_path / "old")
    DataLayout(new).create_dirs()
    with open_storage(Settings(data=str(new))) as (store, blobs):
        assert len(list(blobs.digests())) == 1
        add_tasks(store, [task(TASK_COUNT)])
    assert task_id(TASK_COUNT) in stored_task_ids(new)
    assert backup.stat().st_mode & 0o077 == 0
    assert [*tmp_path.glob("*.part"), *(new / "store").glob("restored")] == []


def test_restore_does_not_overwrite_without_force(backup, tmp_path):
    DataLayout(tmp_path / "new").create_dirs()
    with open_storage(Settings(data=str(tmp_path / "new"))) as (store, _):
        add_tasks(store, [task(TASK_COUNT + 1)])
    with pytest.raises(Invalid, match="--force"):
        accord("admin", "restore", backup, "--data", tmp_path / "new")
    assert stored_task_ids(tmp_path / "new") == {task_id(TASK_COUNT + 1)}
    accord("admin", "restore", backup, "--data", tmp_path / "new", "--force")
    assert stored_task_ids(tmp_path / "new") == stored_task_ids(tmp_path / "old")


def test_a_broken_file_changes_nothing(backup, tmp_path):
    backup.write_bytes(backup.read_bytes()[:-5000])
    with pytest.raises(Corrupt, match="Use another"):
        accord("admin", "restore", backup, "--data", tmp_path / "old", "--force")
    assert len(stored_task_ids(tmp_path / "old")) == TASK_COUNT


@pytest.mark.parametrize("name", ["-", "/dev/fd/{}"])
def test_a_backup_from_a_pipe_is_verified_and_then_restored(backup, tmp_path, monkeypatch, name):
    def restore(content: bytes) -> None:
        read_fd, write_fd = os.pipe()

        def write() -> None:
            with os.fdopen(write_fd, "wb") as pipe:
                pipe.write(content)

        with ThreadPoolExecutor() as pool, os.fdopen(read_fd) as stdin:
            pool.submit(write)
            monkeypatch.setattr("sys.stdin", stdin)
            accord("admin", "restore", name.format(read_fd), "--data", tmp_path / "new", "--force")

    restore(backup.read_bytes())
    with pytest.raises(Corrupt, match="truncated"):
        restore(backup.read_bytes()[:-5000])
    assert len(stored_task_ids(tmp_path / "new")) == TASK_COUNT


def test_interrupted_restore_preserves_existing_data(backup, tmp_path, monkeypatch):
    def break_off(*_: object) -> None:
        raise Unavailable

    monkeypatch.setattr("accord.stores.backup.restore_backup", break_off)
    with pytest.raises(Unavailable):
        accord("admin", "restore", backup, "--data", tmp_path / "old", "--force")
    assert len(stored_task_ids(tmp_path / "old")) == TASK_COUNT


def test_restore_is_refused_while_the_server_runs(backup, tmp_path):
    with DataLayout(tmp_path / "old").claim(), pytest.raises(AlreadyRunning):
        accord("admin", "restore", backup, "--data", tmp_path / "old", "--force")


def test_backup_and_restore_name_the_images_that_only_registries_have(tmp_path, capsys):
    content, ann = Content(digest=Digest("0" * 64), size=1), UserName("ann")

    def pull(name: str) -> Setup:
        image = Image(
            manifest=content,
            architecture="amd64",
            layers=(content,),
            repository=f"docker.io/a/{name}",
            pulled_count=1,
        )
        return Setup(environment=Environment(name=name, image=image))

    documents = {
        f"{WORKSPACE_PREFIX}w": Workspace(id="w", user=ann, template="", setup=pull("w")),
        f"{SNAPSHOT_PREFIX}ann/s/1": Snapshot(user=ann, name="s", id="1", setup=pull("s")),
        f"{SNAPSHOT_PREFIX}ann/.cache/1": Snapshot(
            user=ann, name=".cache", id="1", setup=pull("cached"), expires_at=1
        ),
    }
    DataLayout(tmp_path / "old").create_dirs()
    with open_storage(Settings(data=str(tmp_path / "old"))) as (store, _):
        for key, document in documents.items():
            store.put_if_absent(key, encode(document))
    images = [f"docker.io/a/{name}@sha256:{content.digest}" for name in "sw"]
    for command, data in (("backup", "old"), ("restore", "new")):
        accord("admin", command, tmp_path / "file", "--data", tmp_path / data)
        assert capsys.readouterr().out.split()[-2:] == images
    accord("admin", "restore", tmp_path / "file", "--check", "--json")
    assert json.loads(capsys.readouterr().out)["registry_images"] == images


def test_verification_names_what_uses_a_missing_file(tmp_path, capsys):
    lost, ann = Content(digest=Digest("0" * 64), size=1), UserName("ann")
    setup = Setup(layers=(lost,))
    documents = {
        f"{ENVIRONMENT_KEY_PREFIX}ann/numpy": Environment(name="numpy", archive=lost),
        f"{ENTRY_PREFIX}sum": ProblemEntry(
            name=ProblemName("sum"), owner=ann, version=1, latest_version=1, blobs=(lost.digest,)
        ),
        f"{WORKSPACE_PREFIX}w1": Workspace(id="w1", user=ann, template="", setup=setup),
        f"{SNAPSHOT_PREFIX}ann/base/1": Snapshot(user=ann, name="base", id="1", setup=setup),
    }
    DataLayout(tmp_path).create_dirs()
    with open_storage(Settings(data=str(tmp_path))) as (store, _):
        for key, document in documents.items():
            store.put_if_absent(key, encode(document))
    with pytest.raises(CliError, match="damaged"):
        accord("admin", "verify-store", "--data", tmp_path)
    users = "environment numpy of ann, problem sum, snapshot base of ann, workspace w1 of ann"
    assert capsys.readouterr().out == f"File {lost.digest} is missing. Used by: {users}\n"


def test_a_backup_from_before_an_assignment_does_not_open_its_pool(tmp_path: Path) -> None:
    settings = Settings(data=str(tmp_path / "data"))
    with open_storage(settings) as (store, _):
        accord("admin", "backup", tmp_path / "old.tar.gz", "--data", settings.data)
        store.put_if_absent(ASSIGNMENTS_KEY, encode(PoolAssignments(users={"ada": "lab"})))

    accord("admin", "restore", tmp_path / "old.tar.gz", "--data", settings.data, "--force")

    with open_storage(settings) as (store, _):
        assignments = read_assignments(store)
    assert not assignments.users
    assert assignments.closed == ("lab",)
