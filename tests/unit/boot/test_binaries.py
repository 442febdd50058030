"""Locating the etcd and mongod binaries."""

from __future__ import annotations

import sys

import msgspec
import pytest

from accord.boot import child_server
from accord.boot.child_server import ETCD, MONGOD, ServerExecutable, find_program
from accord.core.model.errors import Unavailable


@pytest.fixture
def directory(tmp_path, monkeypatch):
    """A PATH with a single directory that contains an etcd."""
    program = tmp_path / "etcd"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    return tmp_path


def test_a_setting_wins_over_path(directory):
    assert find_program(ETCD, sys.executable) == directory.__class__(sys.executable)


def test_configured_binary_that_is_missing_is_reported(directory):
    with pytest.raises(
        Unavailable, match=r"etcd\.program is .*/nothing, but there is no such program"
    ):
        find_program(ETCD, str(directory / "nothing"))


def test_path_comes_before_the_wheel(directory):
    assert find_program(ETCD) == directory / "etcd"


def test_wrappers_next_to_the_interpreter_are_skipped(directory, monkeypatch):
    beside = directory / "bin"
    beside.mkdir()
    (directory / "etcd").rename(beside / "etcd")
    monkeypatch.setenv("PATH", str(beside))
    monkeypatch.setattr(sys, "prefix", str(directory))
    without_wheel = msgspec.structs.replace(ETCD, module="no_such.module")
    with pytest.raises(Unavailable):
        find_program(without_wheel)


def write_binary(directory, version):
    directory.mkdir(exist_ok=True)
    program = directory / "etcd"
    program.write_text(version)
    program.chmod(0o755)
    return program


def test_existing_data_selects_a_compatible_binary(tmp_path, monkeypatch):
    # not run: a file that was just written may still be open in a child of another thread
    monkeypatch.setattr(child_server, "_read_version", lambda path: path.read_text())
    wheel = write_binary(tmp_path / "wheel", "3.5.1")
    monkeypatch.setattr(child_server, "_find_in_wheel", lambda _: wheel)
    monkeypatch.setenv("PATH", str(tmp_path / "debian"))
    ServerExecutable(ETCD, "", tmp_path).record_version()
    older = write_binary(tmp_path / "debian", "3.4.23")
    assert ServerExecutable(ETCD, "", tmp_path / "wheel").path == older, (
        "no data, so PATH comes first"
    )
    assert ServerExecutable(ETCD, "", tmp_path).path == wheel
    monkeypatch.setattr(child_server, "_find_in_wheel", lambda _: None)
    server = ServerExecutable(ETCD, "", tmp_path)
    assert server.path == older
    assert (
        f"are of etcd 3.5.1, but {older} is 3.4.23. Install etcd 3.5.1"
        in server.version_mismatch_hint
    )
    write_binary(tmp_path / "debian", "3.6.0")
    assert not ServerExecutable(ETCD, "", tmp_path).version_mismatch_hint


def test_missing_binary_error_says_how_to_install_it(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    without_wheel = msgspec.structs.replace(MONGOD, module="no_such_module")
    with pytest.raises(Unavailable, match=r"Install mongodb-org-server.*set mongodb\.program"):
        find_program(without_wheel)
