"""Warm workers: programs that serve several tasks, by the protocol in docs/reference/warm-workers.md."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from accord.client import Client, Invalid, Task
from accord.futures import Executor
from tests.support.command_line import accord
from tests.support.running_server import RunningServer

WORKER = """
import json, os, sys, threading, time
served = 0
def respond(data):
    os.write(3, data)
def burn(seconds):
    until = time.process_time() + seconds
    while time.process_time() < until:
        pass
while line := sys.stdin.buffer.readline():
    for path, size in json.loads(line)["files"].items():
        with open(path, "wb") as file:
            file.write(sys.stdin.buffer.read(size))
    sys.stdin.buffer.read(1)
    respond(b"start\\n")
    served += 1
    print(served, flush=True)
    exec(open("job").read())
    respond(b"done 0\\n")
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    """A server with one slot, so that every task meets the worker of the one before."""
    running = RunningServer(
        tmp_path_factory.mktemp("warm") / "data",
        ACCORD_EXECUTOR_SLOTS="1",
        ACCORD_SANDBOX_MAX_OUTPUT_BYTES="1000000",
    )
    running.start()
    yield running
    running.stop()


def submit(client: Client, name: str, job: str = "", **fields: Any) -> Task:
    source = {"main.py": WORKER, "job": job}
    return client.submit(source, language="python", warm_worker=name, **fields)


def run(client: Client, name: str, job: str = "", **fields: Any) -> Task:
    return client.wait(submit(client, name, job, **fields).id, 90)


def test_worker_serves_its_tasks_until_the_slot_runs_another(client: Client) -> None:
    assert [run(client, name).stdout for name in "aab"] == ["1\n", "2\n", "1\n"]
    assert client.run(execute="ls").stdout == ""
    assert run(client, "b").stdout == "1\n"


def test_files_survive_a_crash_and_the_next_task_gets_a_new_worker(client: Client) -> None:
    job = r"respond(b'file 2 out\nabfile 1 out\nc'); os._exit(7)"
    run(client, "crash")
    task = run(client, "crash", job)
    assert (task.exit_code, client.file(task.id, "outputs/out")) == (7, b"abc")
    assert run(client, "crash").stdout == "1\n"


def test_worker_that_exits_between_tasks_fails_none(client: Client) -> None:
    leaves = run(client, "leaves", r"respond(b'done 3\n'); sys.stdin.buffer.read(1); os._exit(9)")
    after = run(client, "leaves")
    assert (leaves.exit_code, after.status, after.stdout) == (3, "success", "1\n")


def test_limits_count_from_the_start_of_each_task(client: Client) -> None:
    limits = {"output": 100, "cpu": 30}
    tasks = [run(client, "limits", "print(80 * 'x', flush=True); burn(0.3)", limits=limits)]
    tasks += [run(client, "limits", "print(80 * 'x', flush=True)", limits=limits)]
    assert [task.status for task in tasks] == ["success", "success"]
    assert tasks[1].stdout.startswith("2\n")
    assert (tasks[1].cpu_time or 0) < 0.3 <= (tasks[0].cpu_time or 0)
    assert run(client, "limits", "print(200 * 'x', flush=True)", limits=limits).limit == "output"


def test_later_task_is_stopped_at_its_time_limit(client: Client) -> None:
    limits = {"wall": 1, "cpu": 30}
    run(client, "slow", limits=limits)
    task = run(client, "slow", "time.sleep(600)", limits=limits)
    assert (task.stdout, task.limit) == ("2\n", "wall")


def test_cancelling_a_task_kills_its_worker(client: Client) -> None:
    run(client, "cancelled")
    task = submit(client, "cancelled", "time.sleep(600)")
    next(event for event in client.events(task.id) if event.data)
    client.cancel(task.id)
    assert client.wait(task.id, 90).status == "cancelled"
    assert run(client, "cancelled").stdout == "1\n"


@pytest.mark.parametrize("line", [r"file 1 ../x\nx", r"done 256\n", r"hello\n"])
def test_malformed_response_is_the_programs_fault(client: Client, line: str) -> None:
    task = run(client, "malformed", f"respond(b'{line}')")
    assert (task.status, task.verdict) == ("run_failed", "runtime_error")


def test_secrets_are_masked_in_every_task(client: Client) -> None:
    job, env = "print(os.environ['KEY'], flush=True)", {"KEY": {"secret": "hunter22"}}
    outputs = [run(client, "secret", job, env=env).stdout for _ in range(2)]
    assert outputs == ["1\n***\n", "2\n***\n"]


def test_fields_that_a_worker_cannot_honour_are_rejected(client: Client) -> None:
    with pytest.raises(Invalid, match="cannot have outputs"):
        submit(client, "outputs", outputs=["*"])


def test_neither_a_worker_nor_a_cache_serves_two_users(server: RunningServer) -> None:
    create = ("token", "create", "--role", "submitter", "--data", str(server.data), "--user")
    tokens = [accord(None, *create, name).stdout.decode().strip() for name in ("ann", "bob")]
    job = "print(os.path.exists('/tmp/left'), flush=True); open('/tmp/left', 'w')"
    outputs, values = [], []
    for token in (tokens[0], *tokens):
        with Client(server.url, token) as client:
            outputs.append(run(client, "same name", job).stdout)
    assert outputs == ["1\nFalse\n", "2\nTrue\n", "1\nFalse\n"]
    for token in (*tokens, "", tokens[0]):  # the administrator may read everybody's batches
        with Executor(url=server.url, token=token, project=False, cache="same name") as executor:
            values.append(executor.submit(os.urandom, 16).result(90))
    assert [values.index(value) for value in values] == [0, 1, 2, 0]


def test_result_over_the_limit_names_it_and_spares_the_other_calls(server: RunningServer) -> None:
    with Executor(url=server.url, project=False) as executor:
        large, small = executor.submit_all((bytes, [size], {}) for size in (1_000_000, 1))
    assert "limit sandbox.max_output_bytes of 0.9537 MiB" in str(large.exception())
    assert small.result() == b"\0"


def test_files_of_earlier_calls_do_not_fill_the_disk_of_later_ones(
    server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    paths = [Path(str(number)) for number in range(5)]
    with Executor(url=server.url, project=False, limits={"disk": 3 << 20}) as executor:
        assert sum(executor.map(Path.write_bytes, paths, 5 * [bytes(600_000)])) == 3_000_000
