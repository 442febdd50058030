"""``accord language`` with a tiny language of its own, which needs no download."""

from __future__ import annotations

import hashlib
import shutil

import pytest

from accord.client import Client
from tests.support.command_line import accord, run_accord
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
        assert accord(server, "language", "delete", "tiny").returncode == 0
        server.start()
        assert b"tiny" not in accord(server, "language", "list").stdout
    finally:
        server.stop()


@pytest.mark.parametrize("is_server_first", [False, True])
def test_a_toolchain_is_stored_once_and_outlives_its_local_copy(install, tmp_path, is_server_first):
    (tmp_path / "files/library").write_bytes(hashlib.shake_128().digest(1 << 20))
    server = RunningServer(tmp_path / "data", ["--slots", "1"])
    try:
        if is_server_first:
            server.start()
        installed = run_accord(None, *install, XDG_STATE_HOME=server.state_home)
        assert installed.returncode == 0, installed.stderr
        if not is_server_first:
            server.start()

        with Client(server.url) as client:
            assert client.run("echo 42", language="tiny").stdout == "42\n"
            (archive,) = tmp_path.glob("home/accord-toolchains/*/blobs/*")
            for pattern in (f"**/{archive.name}", "**/layers/*/library"):
                local, on_server = (
                    p for p in tmp_path.glob(pattern) if p.parent.name != "checksums"
                )
                assert local.samefile(on_server)

            shutil.rmtree(tmp_path / "home/accord-toolchains")
            task = client.run("wc -c < /toolchains/tiny/library; exit 3", language="tiny")
            assert (task.verdict, task.stdout) == ("runtime_error", f"{1 << 20}\n")
    finally:
        server.stop()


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
