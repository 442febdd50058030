"""A data directory on a shared file system, whose server runs on another host."""

import os
from contextlib import nullcontext

import msgspec
import pytest

from accord.boot.data_dir import DataLayout
from accord.boot.errors import AlreadyRunning
from accord.boot.host_file import HEARTBEAT_TIMEOUT_SECONDS, Host, identify_host
from tests.unit.cli.test_backup import accord

OTHER = Host("login2", "another boot")
REBOOTED = Host(identify_host().name, "another boot")
OTHER_CONTAINER = Host("login2", identify_host().boot_id)
CREATE_TOKEN = ("token", "create", "--user", "ada", "--role", "admin")


@pytest.fixture
def layout(tmp_path):
    accord(*CREATE_TOKEN, "--data", tmp_path)
    return DataLayout(tmp_path)


def record(layout, host, age_seconds=0.0):
    path = layout.run_dir / "host"
    path.write_bytes(msgspec.json.encode(host))
    os.utime(path, (0, path.stat().st_mtime - age_seconds))


@pytest.mark.parametrize(
    "command",
    [
        CREATE_TOKEN,
        ("token", "list"),
        ("admin", "backup", "-"),
        ("admin", "verify-store"),
        ("admin", "maintain", "judicator"),
    ],
    ids=" ".join,
)
def test_commands_are_refused_even_if_locks_do_not_cross_hosts(layout, command):
    record(layout, OTHER)
    with pytest.raises(AlreadyRunning, match="Run this command on login2"):
        accord(*command, "--data", layout.root)


def test_a_second_server_is_refused(layout):
    record(layout, OTHER)
    with pytest.raises(AlreadyRunning, match="login2"), layout.claim():
        pass


@pytest.mark.parametrize("is_locked", [False, True])
@pytest.mark.parametrize(
    ("host", "age_seconds"),
    [(OTHER, HEARTBEAT_TIMEOUT_SECONDS + 1), (REBOOTED, 0), (OTHER_CONTAINER, 0)],
    ids=["silent", "rebooted", "container"],
)
def test_a_host_that_may_be_dead_counts_only_while_it_holds_the_lock(
    layout, host, age_seconds, is_locked
):
    record(layout, host, age_seconds)
    lock = layout.lock("boot")
    if is_locked:
        assert lock.acquire()

    with pytest.raises(AlreadyRunning) if is_locked else nullcontext():
        accord("token", "list", "--data", layout.root)
    lock.release()


def test_the_server_names_its_host_only_while_it_runs(layout):
    path = layout.run_dir / "host"
    with layout.claim():
        assert msgspec.json.decode(path.read_bytes(), type=Host) == identify_host()
        accord("token", "list", "--data", layout.root)
    assert not path.exists()
