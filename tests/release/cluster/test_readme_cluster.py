"""The README's cluster runs a program after its leader is killed."""

import os
import sys
from pathlib import Path

import pytest

from accord.cli.admin.launcher import find_free_ports
from tests.support.readme import Block, find_block, run_block
from tests.support.running_server import clean_env


@pytest.mark.timeout(600)
def test_the_cluster_of_the_readme_survives_its_leader(tmp_path):
    (tmp_path / "hello.py").write_text('print("hello", 6 * 7)')
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    env = clean_env(PATH=path, XDG_DATA_HOME=str(tmp_path))
    try:
        output = run_block(find_block("accord cluster"), tmp_path, env, find_free_ports(3)[0])
    except BaseException:
        run_block(Block("accord cluster down || true"), tmp_path, env)
        raise
    assert "hello 42" in output.splitlines()
