"""An exam is kept in its pool on real nodes, against the holder of an ordinary certificate."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from accord.cli.admin.launcher import find_free_ports
from accord.client import Client
from accord.rpc.client import RemoteJudicator
from accord.rpc.pool import tls_dialer
from accord.tls.authority import load_authority
from tests.support.command_line import accord
from tests.support.judicator_helpers import FakeExecutor
from tests.support.running_server import RunningServer, clean_env
from tests.support.tls_credentials import issue_credentials
from tests.support.waiting import poll_until

LARGE_OUTPUT = "x" * 300_000
"""Too large to be inlined, so the test case is downloaded and the output is uploaded as a blob."""


@pytest.fixture
def port() -> int:
    return find_free_ports(1)[0]


@pytest.fixture
def server(tmp_path: Path, port: int) -> Iterator[RunningServer]:
    options = ["--join", "--judicator-port", str(port), "--address", "127.0.0.1", "--slots", "1"]
    running = RunningServer(tmp_path / "accord", options)
    running.start()
    yield running
    running.stop()


@pytest.fixture
def exam_machine(server: RunningServer, tmp_path: Path) -> Iterator[None]:
    created = accord(
        None, "token", "create", "--node", "executor", "--pool", "exam", "--data", str(server.data)
    )
    argv = [sys.executable, "-m", "accord", "node", "join", created.stdout.decode().strip()]
    argv += ["--data", str(tmp_path / "machine"), "--executor-slots", "1", "--node-name", "exam-1"]
    with subprocess.Popen(argv, env=clean_env(ACCORD_EXECUTOR_FIRST_UID="450000")) as process:
        yield
        process.terminate()


@pytest.mark.timeout(400)
def test_exam_runs_only_in_its_pool(
    server: RunningServer, port: int, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    def run(*words: str) -> str:
        done = accord(None, "executor", "pool", *words, "--url", server.url)
        return (done.stdout + done.stderr).decode()

    assert "No executor has joined a pool exam" in run("assign", "exam", "--course", "cs101")
    assert "has no executor now" in run("assign", "exam", "--course", "cs101", "--force")
    credentials = issue_credentials(
        load_authority(server.data / "node"), tmp_path, "executor", "thief"
    )
    dial = tls_dialer(credentials.client_context)
    with (
        Client(server.url) as client,
        closing(RemoteJudicator(lambda: [f"127.0.0.1:{port}"], dial=dial)) as rpc,
    ):
        cases = [{"stdin": LARGE_OUTPUT, "expected": "right"}]
        client.put_problem(
            "final",
            {"exam": True, "audience": {"courses": ["cs101"]}, "groups": [{"cases": cases}]},
        )
        submission = client.submit_to("cs101/final", "print('wrong')", language="python")

        thief = FakeExecutor(rpc, "thief", pool="exam", tags=("exam",))
        thief.hello()
        assert not thief.poll(vacant=9, wait=2.0).assign
        assert "no executor in pool exam" in client.get(submission.id).unschedulable

        request.getfixturevalue("exam_machine")
        poll_until(lambda: client.get(submission.id).done, 240, description="the pool judges it")
        judged = client.get(submission.id)
        assert (judged.status, judged.replicas[-1].executor) == ("wrong_answer", "exam-1")
        assert client.run("true", language="bash").replicas[-1].executor != "exam-1"

        assert "assigned" in run("assign", "exam", "--user", "local")
        source = f"print('x' * {len(LARGE_OUTPUT)}, end='')"
        task = client.run(source, language="python", timeout=240)
        assert task.replicas[-1].executor == "exam-1"
        assert client.file(task.id, "stdout").decode() == LARGE_OUTPUT
        assert "cs101" in run("assignments")
        assert "unassigned" in run("unassign", "exam", "--user", "local")
        assert "is not assigned" in run("unassign", "exam", "--user", "local")
