"""The README's cluster survives its leader, and its volunteer confirms a result."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from accord.cli.admin.launcher import find_free_ports
from accord.client import Client
from tests.support.readme import INLINE_COMMANDS, VOLUNTEER_JOIN, Block, find_block, run_block
from tests.support.running_server import STOP_TIMEOUT_SECONDS, RunningServer, clean_env
from tests.support.waiting import poll_until

VOLUNTEER_FIRST_UID = "430000"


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


@pytest.fixture
def joinable_server(tmp_path):
    """``accord up --join``, in the default data directory if ``XDG_DATA_HOME`` is ``tmp_path``."""
    assert "accord up --join" in INLINE_COMMANDS
    (port,) = find_free_ports(1)
    running = RunningServer(tmp_path / "accord", ["--join", "--judicator-port", str(port)])
    running.start()
    yield running
    running.stop()


@pytest.mark.timeout(600)
def test_the_volunteer_of_the_readme_confirms_a_result(joinable_server, tmp_path):
    join_command, run_command = find_block(VOLUNTEER_JOIN).script.splitlines()
    (tmp_path / "hello.py").write_text('print("hello", 6 * 7)')
    env = clean_env(
        PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        XDG_DATA_HOME=str(tmp_path),
        XDG_STATE_HOME=joinable_server.state_home,
        ACCORD_EXECUTOR_FIRST_UID=VOLUNTEER_FIRST_UID,
    )

    # Bash replaces itself with its only command, so the signal below reaches the node.
    volunteer = subprocess.Popen(["bash", "-c", join_command], env=env)
    try:
        with Client(joinable_server.url) as client:
            poll_until(lambda: len(client.executors()) == 2, 120, "the volunteer has joined")
            output = run_block(Block(run_command), tmp_path, env)
            (listed,) = client.list()
            replicas = client.get(listed.id).raw["replicas"]
    finally:
        volunteer.terminate()
        volunteer.wait(STOP_TIMEOUT_SECONDS)

    assert output == "hello 42\n"
    assert {r["owner"]: r["validity"] for r in replicas} == {"": "valid", "grace": "valid"}
