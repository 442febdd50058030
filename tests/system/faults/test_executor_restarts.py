"""An executor is killed or told to end while it runs programs. Each test waits for its lease."""

from __future__ import annotations

import signal

import httpx
import psutil
import pytest

from accord.client import Client
from tests.support.waiting import until


@pytest.fixture
def own(platform):
    """The module's platform, whole and idle when the test begins."""
    platform.restore()
    return platform


def test_a_killed_executor_takes_the_programs_that_it_ran_along(own):
    own.submit(execute={"command": "sleep 301 & sleep 302"})
    executor = psutil.Process(own.pids()["executor"])

    def programs():
        found = executor.children(recursive=True)
        return [p for p in found if any(word in p.cmdline() for word in ("301", "302"))]

    running = until(lambda: len(programs()) == 2 and programs(), what="the programs run")
    own.kill("executor")
    until(lambda: not any(p.is_running() for p in running), what="the programs are gone")


def test_an_executor_that_is_told_to_end_finishes_what_it_runs_and_hands_back_the_rest(own):
    slots = own.get("/api/v1/executors")[1]["items"][0]["slots"]
    ids = [own.submit(execute={"command": f"sleep 2; echo {n}"}) for n in range(slots + 2)]

    def running():
        found = [own.get(f"/api/v1/tasks/{id_}")[1]["status"] for id_ in ids]
        return found.count("running") == slots

    until(running, what="every slot is busy")
    former = own.kill("executor", signal.SIGTERM)
    own.wait_replaced("executor", former)
    tasks = [own.wait_done(id_) for id_ in ids]
    assert [task["stdout"] for task in tasks] == [f"{n}\n" for n in range(slots + 2)]
    assert [len(task["replicas"]) for task in tasks] == [1] * len(ids)


GREETER = """
while name := input("Who? "):
    print(f"Hello {name}!")
"""


def printed(client: Client, id_: str, text: bytes) -> None:
    """Return once a running program has printed that text."""
    there = b""
    for event in client.events(id_):
        there += event.data if event.kind == "output" else b""
        if text in there:
            return
    raise AssertionError(f"It ended after {there!r}")


def test_a_program_gets_what_is_typed_while_it_runs_also_on_another_attempt(own):
    fields = {"source": GREETER, "language": "python", "live_input": True}
    status, task = own.post("/api/v1/tasks", fields)
    assert status == 201
    address = f"{own.url}/api/v1/tasks/{task['id']}/stdin"
    with Client(own.url) as client:
        printed(client, task["id"], b"Who? ")
        assert httpx.post(address, content=b"Ada\n").json() == {"size": 4}
        printed(client, task["id"], b"Hello Ada!\nWho? ")
        own.kill("executor")
        assert httpx.post(f"{address}?offset=4&close=true", content=b"Bob\n\n").json() == {
            "size": 9
        }
        assert client.wait(task["id"]).stdout == "Who? Hello Ada!\nWho? Hello Bob!\nWho? "
    late = httpx.post(address, content=b"x")
    assert (late.status_code, late.json()["code"]) == (409, "already_done")


def test_what_was_stored_survives_the_executor_and_the_next_run_begins_anew(own, tmp_path):
    program = (
        "import os, time\n"
        "if os.environ['ACCORD_REPLICA'] == '0':\n"
        "    os.write(1, b'lost \\xff\\n'); time.sleep(600)\n"
        "os.write(1, b'second \\xff\\n')\n"
    )
    with Client(own.url) as client:
        task = client.submit(program, language="python")
        by_run: dict[int, bytes] = {}
        for event in client.events(task.id):
            if event.kind == "output":
                there = by_run.setdefault(event.attempt, b"")
                assert event.offset == len(there)
                by_run[event.attempt] = there + event.data
                if by_run == {0: b"lost \xff\n"}:
                    own.kill("executor")
        assert list(by_run.values()) == [b"lost \xff\n", b"second \xff\n"]
        assert client.file(task.id, "stdout") == b"second \xff\n"
