"""The etcd and mongod binaries on this machine run."""

from __future__ import annotations

import subprocess

import pytest

from accord.boot import child_server
from accord.boot.child_server import ETCD, MONGOD, find_program


@pytest.mark.parametrize("program", [ETCD, MONGOD], ids=lambda program: program.name)
def test_installed_binary_runs_and_reports_its_version(program):
    completed = subprocess.run(
        [find_program(program), "--version"], capture_output=True, text=True, check=True
    )
    assert (
        program.name.removesuffix("od") in completed.stdout.lower()
        or "db version" in completed.stdout
    )
    assert child_server._read_version(find_program(program)) in completed.stdout
    assert child_server._read_version(find_program(program)).count(".") == 2
