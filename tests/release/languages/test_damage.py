"""A damaged toolchain gives no verdict, and a failed installation leaves nothing."""

from __future__ import annotations

import os
import shutil
import signal

import pytest

from accord.client import Client
from tests.e2e import test_languages
from tests.e2e.test_languages import DEFINITION
from tests.support.command_line import run_accord, start_accord
from tests.support.running_server import RunningServer

install = test_languages.install


@pytest.fixture
def library(install, tmp_path):
    """Add a file deep in the toolchain, which ``a.tiny`` needs but the sample does not. Return its glob."""
    for number in range(200):
        (tmp_path / f"files/lib/{number}").mkdir(parents=True)
    (tmp_path / "files/lib/99/library").write_text("echo 42")
    (tmp_path / "a.tiny").write_text(". /toolchains/tiny/lib/99/library")
    return "**/layers/*/lib/99/library"


@pytest.mark.parametrize(
    "damage",
    [lambda file: file.write_text("exit 42"), lambda file: shutil.rmtree(file.parents[3])],
    ids=["one file overwritten", "all files deleted"],
)
def test_a_damaged_local_toolchain_is_named_instead_of_a_verdict(
    install, library, tmp_path, damage
):
    assert run_accord(None, *install).returncode == 0
    (tmp_path / "crash.tiny").write_text("exit 3")
    assert run_accord(None, "run", "crash.tiny").returncode == 3
    damage(next(tmp_path.glob(library)))
    assert b"accord language install tiny" in run_accord(None, "run", "a.tiny").stderr
    assert run_accord(None, *install).returncode == 0
    assert run_accord(None, "run", "a.tiny").stdout == b"42\n"


def test_an_executor_fetches_a_damaged_toolchain_again(install, library, tmp_path):
    (tmp_path / "files/large").write_bytes(bytes(50 << 20))  # this delays the periodic check
    assert run_accord(None, *install).returncode == 0
    server = RunningServer(tmp_path / "data", ["--slots", "1"])
    server.start()
    try:
        with Client(server.url) as client:
            assert client.run("exit 3", language="tiny").verdict == "runtime_error"
            next((tmp_path / "data").glob(library)).unlink()
            task = client.run((tmp_path / "a.tiny").read_text(), language="tiny")
            assert (task.verdict, task.stdout) == ("ok", "42\n")
    finally:
        server.stop()


def test_a_task_that_waits_for_its_toolchain_says_so(install, tmp_path):
    assert run_accord(None, *install).returncode == 0
    (checksum_file,) = tmp_path.glob("home/accord-toolchains/*/checksums/" + "?" * 64)
    checksum = checksum_file.read_bytes()
    checksum_file.unlink()
    os.mkfifo(checksum_file)  # holds the executor up until the test writes to it
    server = RunningServer(tmp_path / "data", ["--slots", "1"])
    server.start()
    try:
        with start_accord(server, "run", "a.tiny", "--stdin", "a.tiny") as process:
            notice = next(iter(process.stderr or ()))
            checksum_file.write_bytes(checksum)
            assert b"Fetching its files and the toolchain tiny" in notice
            assert process.communicate() == (b"/toolchains/tiny/bin/python3\n", b"")
    finally:
        server.stop()


def test_an_added_language_that_does_not_work_on_a_machine_gives_no_verdict(install, tmp_path):
    (tmp_path / "host").mkdir()
    interpreter = tmp_path / "files/bin/tiny"
    interpreter.unlink()
    interpreter.write_text('#!/bin/sh\nls /host && exec sh "$@"')
    interpreter.chmod(0o755)
    mounts = f'[{{"source": "{tmp_path}/host", "target": "/host"}}]'
    installed = run_accord(None, *install, ACCORD_SANDBOX_MOUNTS=mounts)
    assert installed.returncode == 0, installed.stderr
    assert b"A correct tiny" in run_accord(None, "run", "a.tiny").stderr


def test_a_failed_or_interrupted_installation_leaves_nothing(install, tmp_path):
    (tmp_path / "tiny.toml").write_text(DEFINITION.replace("read a b", "sleep 60"))
    with start_accord(None, *install) as process:
        assert any(b"sample program" in line for line in process.stderr or ())
        process.send_signal(signal.SIGKILL)
    (tmp_path / "tiny.toml").write_text(DEFINITION.replace("a * b", "a + b"))
    failed = run_accord(None, *install)
    assert failed.returncode == 1
    assert b"6 times 7 is 13" in failed.stderr
    assert [path.name for path in (tmp_path / "home/accord-toolchains").iterdir()] == [".lock"]
