"""An executor is killed or terminated while it runs programs. Each test waits for its lease to expire."""

from __future__ import annotations

import signal

import httpx
import psutil
import pytest

from accord.client import Client
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until


@pytest.fixture
def dedicated_server(tmp_path):
    running = RunningServer(tmp_path / "data")
    running.restore()
    yield running
    running.stop()


def test_programs_die_with_a_killed_executor(dedicated_server):
    dedicated_server.submit(execute={"command": "sleep 301 & sleep 302"})
    executor = psutil.Process(dedicated_server.pids()["executor"])

    def programs():
        children = executor.children(recursive=True)
        return [p for p in children if any(word in p.cmdline() for word in ("301", "302"))]

    poll_until(lambda: len(programs()) == 2, description="the programs run")
    running = programs()
    dedicated_server.kill("executor")
    poll_until(
        lambda: not any(p.is_running() for p in running), description="the programs are gone"
    )


def test_terminated_executor_finishes_running_tasks_and_returns_the_rest(dedicated_server):
    slots = dedicated_server.get("/api/v1/executors")[1]["items"][0]["slots"]
    ids = [
        dedicated_server.submit(execute={"command": f"cat; echo {n}"}, live_input=True)
        for n in range(slots + 2)
    ]

    def running():
        statuses = [
            dedicated_server.get(f"/api/v1/tasks/{task_id}")[1]["status"] for task_id in ids
        ]
        return statuses.count("running") == slots

    poll_until(running, description="every slot is busy")
    old_pid = dedicated_server.kill("executor", signal.SIGTERM)
    poll_until(
        lambda: dedicated_server.get("/api/v1/executors")[1]["items"][0]["state"] == "draining",
        description="it drains",
    )
    for task_id in ids:
        url = f"{dedicated_server.url}/api/v1/tasks/{task_id}/stdin?close=true"
        httpx.post(url, content=b"", timeout=60).raise_for_status()
    dedicated_server.wait_replaced("executor", old_pid)
    tasks = [dedicated_server.wait_done(task_id) for task_id in ids]
    assert [task["stdout"] for task in tasks] == [f"{n}\n" for n in range(slots + 2)]
    assert [len(task["replicas"]) for task in tasks] == [1] * len(ids)


GREETER = """
while name := input("Who? "):
    print(f"Hello {name}!")
"""


def wait_for_output(client: Client, task_id: str, text: bytes) -> None:
    """Return once a running program has printed that text."""
    received = b""
    for event in client.events(task_id):
        received += event.data if event.kind == "output" else b""
        if text in received:
            return
    raise AssertionError(f"It ended after {received!r}")


def test_live_input_is_replayed_to_the_next_attempt(dedicated_server):
    fields = {"source": GREETER, "language": "python", "live_input": True}
    status, task = dedicated_server.post("/api/v1/tasks", fields)
    assert status == 201
    url = f"{dedicated_server.url}/api/v1/tasks/{task['id']}/stdin"
    with Client(dedicated_server.url) as client:
        wait_for_output(client, task["id"], b"Who? ")
        assert httpx.post(url, content=b"Ada\n", timeout=60).json() == {"size": 4}
        wait_for_output(client, task["id"], b"Hello Ada!\nWho? ")
        dedicated_server.kill("executor")
        assert httpx.post(f"{url}?offset=4&close=true", content=b"Bob\n\n", timeout=60).json() == {
            "size": 9
        }
        assert client.wait(task["id"]).stdout == "Who? Hello Ada!\nWho? Hello Bob!\nWho? "
    late = httpx.post(url, content=b"x", timeout=60)
    assert (late.status_code, late.json()["code"]) == (409, "already_done")


def test_stored_output_survives_the_executor_and_next_attempt_starts_at_zero(
    dedicated_server, tmp_path
):
    program = (
        "import os, time\n"
        "if os.environ['ACCORD_REPLICA'] == '0':\n"
        "    os.write(1, b'lost \\xff\\n'); time.sleep(600)\n"
        "os.write(1, b'second \\xff\\n')\n"
    )
    with Client(dedicated_server.url) as client:
        task = client.submit(program, language="python")
        by_run: dict[int, bytes] = {}
        for event in client.events(task.id):
            if event.kind == "output":
                received = by_run.setdefault(event.replica, b"")
                assert event.offset == len(received)
                by_run[event.replica] = received + event.data
                if by_run == {0: b"lost \xff\n"}:
                    dedicated_server.kill("executor")
        assert list(by_run.values()) == [b"lost \xff\n", b"second \xff\n"]
        assert client.file(task.id, "stdout") == b"second \xff\n"
