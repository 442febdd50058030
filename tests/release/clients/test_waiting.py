"""Every command that waits says why."""

from __future__ import annotations

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from accord.client import Client
from tests.e2e.apps.evaluation.test_eval import DOUBLE, write_files
from tests.support.command_line import accord, start_accord
from tests.support.running_server import RunningServer


@pytest.mark.timeout(300)
def test_commands_say_that_the_executor_is_draining(
    server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.restore()
    monkeypatch.chdir(tmp_path)
    Path("a.py").write_text("print(1)")
    Path("audit.jsonl").write_text(json.dumps({**DOUBLE, "canonical_solution": "    return 2 * x"}))
    files = write_files(tmp_path, [DOUBLE], [("Own/0", "    return 2 * x")])

    for verb in ("init", "push"):
        assert accord(server, "problem", verb, "sum").returncode == 0

    with Client(server.url) as client, ExitStack() as stack:
        (executor,) = client.executors()
        client.control_executor(executor.name, "drain")
        stack.callback(client.control_executor, executor.name, "release")
        task = client.submit(execute="true")
        empty_batch = client.create_batch(tasks=[], open=True)

        reasons = {
            ("run", "a.py", "--stdin", "a.py"): b"is draining",
            ("map", "a.py", "x"): b"is draining",
            ("eval", *files): b"is draining",
            ("dataset", "audit", "audit.jsonl"): b"is draining",
            ("problem", "submit", "sum", "a.py"): b"is draining",
            ("show", task.id, "--wait"): b"is draining",
            ("logs", task.id, "--follow"): b"is draining",
            (
                "batch",
                "submit",
                "--template",
                "{c}",
                "--param",
                "c=true,id",
                "--wait",
            ): b"is draining",
            ("batch", "show", empty_batch.id, "--wait"): b"Close it",
        }

        processes = {argv: stack.enter_context(start_accord(server, *argv)) for argv in reasons}
        for process in processes.values():
            stack.callback(process.kill)
        for argv, process in processes.items():
            assert any(reasons[argv] in line for line in process.stderr or ()), argv
