"""Finding and installing bubblewrap, etcd and mongod."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from accord.boot.child_server import ServerExecutable
from accord.core.model.errors import Unavailable
from accord.programs import locate
from accord.programs.locate import (
    BWRAP,
    ETCD,
    MONGOD,
    describe_defect,
    ensure_program,
    find_program,
)


@pytest.fixture(autouse=True)
def bare_machine(tmp_path, monkeypatch):
    """No program is on PATH or in Accord's directories."""
    monkeypatch.setenv("PATH", str(tmp_path / "path"))
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setattr(locate, "SYSTEM_DIRECTORY", tmp_path / "system")


def write_executable(path: Path, version: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    # Written by a child, because a file that this process has open may not be executable yet (ETXTBSY).
    script = 'printf "#!/bin/sh\\necho version $1\\n" > "$0"'
    subprocess.run(["/bin/sh", "-c", script, path, version], check=True)
    path.chmod(0o755)
    return path


def test_the_order_is_setting_path_and_accords_directories(tmp_path):
    with pytest.raises(Unavailable, match=r"accord admin install etcd.*etcd-server.*etcd\.program"):
        find_program(ETCD)
    for directory in ("system/etcd-3.4/bin", "home/.local/lib/accord/etcd-3.4/bin", "path"):
        path = write_executable(tmp_path / directory / "etcd", "3.4.23")
        assert find_program(ETCD) == path
    configured = write_executable(tmp_path / "other", "3.5.1")
    assert find_program(ETCD, str(configured)) == configured


@pytest.mark.parametrize("name", ["nothing", "."])
def test_a_wrong_setting_is_reported_and_nothing_is_installed(tmp_path, name):
    with pytest.raises(Unavailable, match=r"etcd\.program is .*, but there is no such program"):
        ensure_program(ETCD, str(tmp_path / name), pytest.fail)


def test_an_unsupported_version_on_path_is_the_last_resort(tmp_path):
    old = write_executable(tmp_path / "path/bwrap", "0.6.1")
    assert find_program(BWRAP) == old
    own = write_executable(tmp_path / "system/bwrap-0.11/bin/bwrap", "0.11.1")
    assert ensure_program(BWRAP, "", pytest.fail) == own


@pytest.mark.parametrize(
    ("version", "defect"),
    [((6, 0, 5), "too old"), ((8, 0, 16), "CVE-2025-14847"), ((8, 0, 17), ""), ((8, 3, 7), "")],
)
def test_old_and_vulnerable_versions_of_mongodb_are_unsupported(version, defect):
    description = describe_defect(MONGOD, version)
    assert defect in description
    assert bool(description) == bool(defect)


def test_existing_data_select_an_executable_that_can_read_them(tmp_path):
    own = write_executable(tmp_path / "system/mongod-8.0/bin/mongod", "8.0.23")
    ServerExecutable(MONGOD, "", tmp_path).record_version()
    older = write_executable(tmp_path / "path/mongod", "7.0.34")
    assert ServerExecutable(MONGOD, "", tmp_path / "no-data").path == older
    assert ServerExecutable(MONGOD, "", tmp_path).path == own
    assert not ServerExecutable(MONGOD, "", tmp_path).version_mismatch_hint
    assert (
        f"by mongod 8.0.23, but {older} is 7.0.34. Install mongod 8.0,"
        in ServerExecutable(MONGOD, str(older), tmp_path).version_mismatch_hint
    )
    (tmp_path / "version").write_text("6.0.5")
    assert (
        "Install mongod 6.0," in ServerExecutable(MONGOD, str(own), tmp_path).version_mismatch_hint
    )
