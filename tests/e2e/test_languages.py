"""``accord language`` with a tiny language of its own, which needs no download."""

from __future__ import annotations

import shutil
import signal

import pytest

from accord.client import Client
from tests.support.command_line import accord, run_accord, start_accord
from tests.support.images import build_image
from tests.support.running_server import RunningServer

DEFINITION = """
name = "tiny"
title = "Tiny"
file = "main.tiny"
suffixes = [".tiny"]
run = ["tiny", "main.tiny"]
probe = ["tiny", "-c", "echo tiny 1.0"]
sample = 'read a b; echo "$a times $b is $((a * b))"'
"""


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Return the arguments that install the language from the current directory."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "files/bin").mkdir(parents=True)
    for name in ("tiny", "python3"):
        (tmp_path / "files/bin" / name).symlink_to("/bin/sh")
    (tmp_path / "tiny.toml").write_text(DEFINITION)
    (tmp_path / "a.tiny").write_text("command -v python3")
    return ("language", "install", "tiny.toml", "--directory", "files")


def test_a_language_works_without_a_server_and_on_one_that_starts_later(install, tmp_path):
    installed = run_accord(None, *install)
    assert installed.returncode == 0, installed.stderr
    assert run_accord(None, "run", "a.tiny").stdout == b"/toolchains/tiny/bin/python3\n"
    server = RunningServer(tmp_path / "data", ["--slots", "1"])
    server.start()
    try:
        with Client(server.url) as client:
            task = client.run("touch /toolchains/tiny/x || echo read-only", language="tiny")
            assert task.stdout == "read-only\n"
            assert task.raw["toolchain"]["digest"][:12] in installed.stdout.decode()
            other = client.run("print(6 * 7)", language="python")
            assert (other.stdout, other.raw["toolchain"]["digest"]) == ("42\n", "")
        assert accord(server, "language", "remove", "tiny").returncode == 0
        server.start()
        assert b"tiny" not in accord(server, "language", "list").stdout
    finally:
        server.stop()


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


def test_a_toolchain_cannot_borrow_its_interpreter_from_the_installing_machine(install, tmp_path):
    definition = DEFINITION.replace('["tiny", "-c"', '["sh", "-c"')
    (tmp_path / "tiny.toml").write_text(definition.replace('["tiny",', '["cat",'))
    assert b"its files have no program cat" in run_accord(None, *install).stderr


@pytest.mark.usefixtures("install")
def test_an_image_becomes_a_toolchain_of_a_running_server(server, client, tmp_path):
    (tmp_path / "tiny.toml").write_text(DEFINITION.replace('["tiny",', '["sh",'))
    image = build_image(tmp_path)
    installed = run_accord(server, "language", "install", "tiny.toml@1", "--image", image)
    assert installed.returncode == 0, installed.stderr
    try:
        task = client.run("command -v bash || echo none", language="tiny")
        assert (task.stdout, task.toolchain["name"]) == ("none\n", "tiny@1")
        package = tmp_path / "package"
        (package / "submissions/accepted").mkdir(parents=True)
        (package / "submissions/accepted/a.tiny").write_text("echo 41")
        (package / "1.in").touch()
        (package / "1.ans").write_text("42")
        pushed = run_accord(server, "problem", "push", "package")
        assert b"a.tiny got an unexpected verdict" in pushed.stderr
    finally:
        client.delete_toolchain("tiny@1")
