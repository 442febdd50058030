"""Which etcd and which mongod are run."""

from __future__ import annotations

import sys

import msgspec
import pytest

from accord.boot import child_server
from accord.boot.child_server import ETCD, MONGOD, KeptServer, find_program
from accord.core.model.errors import Unavailable


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """A PATH of one folder, which holds an etcd."""
    program = tmp_path / "etcd"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    return tmp_path


def test_a_setting_wins_over_path(folder):
    assert find_program(ETCD, sys.executable) == folder.__class__(sys.executable)


def test_a_setting_that_is_no_program_is_told(folder):
    with pytest.raises(
        Unavailable, match=r"etcd\.program is .*/nothing, but there is no such program"
    ):
        find_program(ETCD, str(folder / "nothing"))


def test_path_comes_before_the_wheel(folder):
    assert find_program(ETCD) == folder / "etcd"


def test_wrappers_beside_the_interpreter_are_passed_over(folder, monkeypatch):
    beside = folder / "bin"
    beside.mkdir()
    (folder / "etcd").rename(beside / "etcd")
    monkeypatch.setenv("PATH", str(beside))
    monkeypatch.setattr(sys, "prefix", str(folder))
    nowhere = msgspec.structs.replace(ETCD, module="no_such.module")
    with pytest.raises(Unavailable):
        find_program(nowhere)


def a_server(folder, version):
    folder.mkdir(exist_ok=True)
    program = folder / "etcd"
    program.write_text(version)
    program.chmod(0o755)
    return program


def test_data_go_on_with_a_server_that_can_read_them(tmp_path, monkeypatch):
    # not run: a file that was just written may still be open in a child of another thread
    monkeypatch.setattr(child_server, "_version", lambda path: path.read_text())
    wheel = a_server(tmp_path / "wheel", "3.5.1")
    monkeypatch.setattr(child_server, "_in_wheel", lambda _: wheel)
    monkeypatch.setenv("PATH", str(tmp_path / "debian"))
    KeptServer(ETCD, "", tmp_path).note()
    older = a_server(tmp_path / "debian", "3.4.23")
    assert KeptServer(ETCD, "", tmp_path / "wheel").path == older, "no data, so PATH comes first"
    assert KeptServer(ETCD, "", tmp_path).path == wheel
    monkeypatch.setattr(child_server, "_in_wheel", lambda _: None)
    kept = KeptServer(ETCD, "", tmp_path)
    assert kept.path == older
    assert f"are of etcd 3.5.1, but {older} is 3.4.23. Install etcd 3.5.1" in kept.misfit
    a_server(tmp_path / "debian", "3.6.0")
    assert not KeptServer(ETCD, "", tmp_path).misfit


def test_without_any_it_is_told_how_to_get_one(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    nowhere = msgspec.structs.replace(MONGOD, module="no_such_module")
    with pytest.raises(Unavailable, match=r"Install mongodb-org-server.*set mongodb\.program"):
        find_program(nowhere)
