"""The etcd and the mongod that are found on this machine run."""

from __future__ import annotations

import subprocess

import pytest

from accord.boot import child_server
from accord.boot.child_server import ETCD, MONGOD, find_program


@pytest.mark.parametrize("program", [ETCD, MONGOD], ids=lambda program: program.name)
def test_what_is_found_here_runs(program):
    said = subprocess.run(
        [find_program(program), "--version"], capture_output=True, text=True, check=True
    )
    assert program.name.removesuffix("od") in said.stdout.lower() or "db version" in said.stdout
    assert child_server._version(find_program(program)) in said.stdout
    assert child_server._version(find_program(program)).count(".") == 2
