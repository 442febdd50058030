"""Services of a platform are stopped and killed; no task is lost and no process stays."""

from __future__ import annotations

import hashlib
import io
import os
import signal
import subprocess
import sys

import httpx
import psutil
import pytest

from accord.client import Client
from tests.support.platforms import SERVICES, RunningPlatform, clean_env
from tests.support.waiting import until


@pytest.fixture(scope="module")
def own_platform(tmp_path_factory):
    running = RunningPlatform(tmp_path_factory.mktemp("restarts") / "data")
    yield running
    running.stop()


@pytest.fixture
def platform(own_platform):
    """A platform that a test may stop or kill. It is whole before and after each test."""
    own_platform.restore()
    yield own_platform
    own_platform.restore()


@pytest.mark.parametrize("service", SERVICES)
def test_a_killed_service_comes_back_and_work_goes_on(platform, service):
    running = platform.submit(execute={"command": "sleep 1; echo done"})
    former = platform.kill(service)
    platform.wait_replaced(service, former)
    platform.wait_healthy()
    fresh = platform.submit(execute={"command": ["/bin/echo", "after"]})
    assert platform.wait_done(running)["stdout"] == "done\n"
    assert platform.wait_done(fresh)["stdout"] == "after\n"


def test_a_killed_executor_takes_the_programs_that_it_ran_along(platform):
    platform.submit(execute={"command": "sleep 301 & sleep 302"})
    executor = psutil.Process(platform.pids()["executor"])

    def programs():
        found = executor.children(recursive=True)
        return [p for p in found if any(word in p.cmdline() for word in ("301", "302"))]

    running = until(lambda: len(programs()) == 2 and programs(), what="the programs run")
    platform.kill("executor")
    until(lambda: not any(p.is_running() for p in running), what="the programs are gone")


def test_an_executor_that_is_told_to_end_finishes_what_it_runs_and_hands_back_the_rest(platform):
    slots = platform.get("/api/v1/executors")[1]["items"][0]["slots"]
    ids = [platform.submit(execute={"command": f"sleep 2; echo {n}"}) for n in range(slots + 2)]

    def running():
        found = [platform.get(f"/api/v1/tasks/{id_}")[1]["status"] for id_ in ids]
        return found.count("running") == slots

    until(running, what="every slot is busy")
    former = platform.kill("executor", signal.SIGTERM)
    platform.wait_replaced("executor", former)
    tasks = [platform.wait_done(id_) for id_ in ids]
    assert [task["stdout"] for task in tasks] == [f"{n}\n" for n in range(slots + 2)]
    assert [len(task["replicas"]) for task in tasks] == [1] * len(ids)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_stop_leaves_no_process_and_keeps_every_task(platform, number):
    ids = [platform.submit(execute={"command": f"sleep 0.2; echo {n}"}) for n in range(6)]
    assert platform.stop(number) == 0
    assert not platform.left()
    assert not list((platform.data / "run").glob("*.pid"))
    platform.start()
    assert [platform.wait_done(id_)["stdout"] for id_ in ids] == [f"{n}\n" for n in range(6)]


def test_a_killed_boot_takes_its_children_along_and_the_next_one_serves(platform):
    id_ = platform.submit(execute={"command": "sleep 1; echo done"})
    platform.kill("boot")
    platform.start()
    platform.wait_healthy()
    assert platform.wait_done(id_)["stdout"] == "done\n"


def test_a_killed_boot_leaves_nothing_for_long(platform):
    platform.note_processes()
    platform.kill("boot")
    platform.wait_gone(60)


def test_maintain_keeps_boot_from_restarting_a_service(platform):
    holding = subprocess.Popen(
        [
            sys.executable,
            "-m",
            "accord",
            "maintain",
            "gateway",
            "--stop",
            "--data",
            str(platform.data),
        ],
        stderr=subprocess.PIPE,
        text=True,
        env=clean_env(),
    )
    with holding:
        assert holding.stderr is not None
        assert "is kept stopped" in holding.stderr.readline()
        until(lambda: "gateway is held for maintenance" in platform.said)
        assert "gateway" not in platform.pids()
        assert platform.get("/api/v1/health")[0] == 0
        holding.send_signal(signal.SIGINT)
    platform.wait_healthy()


def test_a_wait_outlives_a_restart_of_the_gateway(platform, client):
    task = client.submit(execute="sleep 2; echo late")
    former = platform.kill("gateway")
    assert client.wait(task.id, 60).stdout == "late\n"
    platform.wait_replaced("gateway", former)


class Interrupted(io.BytesIO):
    """A file in whose middle something happens once; ``starts`` are the places from which it was read."""

    def __init__(self, data, happen):
        super().__init__(data)
        self.half, self.happen = len(data) // 2, happen
        self.starts: list[int] = []

    def seek(self, *where):
        self.starts.append(super().seek(*where))
        return self.starts[-1]

    def read(self, size=-1):
        if self.starts and self.tell() >= self.half and self.happen:
            happen, self.happen = self.happen, None
            happen()
        return super().read(size)


def test_an_upload_goes_on_where_the_gateway_was_killed(platform, client):
    data = os.urandom(40 << 20)
    file = Interrupted(data, lambda: platform.kill("gateway"))
    blob = client.upload(file)
    assert blob == {"sha256": hashlib.sha256(data).hexdigest()}
    assert file.starts[0] == 0
    assert file.starts[1] > 10 << 20
    assert client.upload(io.BytesIO(data)) == blob
    assert client.upload(io.BytesIO()) == {"sha256": hashlib.sha256().hexdigest()}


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


def test_a_program_gets_what_is_typed_while_it_runs_also_on_another_attempt(platform):
    fields = {"source": GREETER, "language": "python", "live_input": True}
    status, task = platform.post("/api/v1/tasks", fields)
    assert status == 201
    address = f"{platform.url}/api/v1/tasks/{task['id']}/stdin"
    with Client(platform.url) as client:
        printed(client, task["id"], b"Who? ")
        assert httpx.post(address, content=b"Ada\n").json() == {"size": 4}
        printed(client, task["id"], b"Hello Ada!\nWho? ")
        platform.kill("executor")
        assert httpx.post(f"{address}?offset=4&close=true", content=b"Bob\n\n").json() == {
            "size": 9
        }
        assert client.wait(task["id"]).stdout == "Who? Hello Ada!\nWho? Hello Bob!\nWho? "
    late = httpx.post(address, content=b"x")
    assert (late.status_code, late.json()["code"]) == (409, "already_done")


def test_what_was_stored_survives_the_executor_and_the_next_run_begins_anew(platform, tmp_path):
    program = (
        "import os, time\n"
        "if os.environ['ACCORD_REPLICA'] == '0':\n"
        "    os.write(1, b'lost \\xff\\n'); time.sleep(600)\n"
        "os.write(1, b'second \\xff\\n')\n"
    )
    with Client(platform.url) as client:
        task = client.submit(program, language="python")
        by_run: dict[int, bytes] = {}
        for event in client.events(task.id):
            if event.kind == "output":
                there = by_run.setdefault(event.attempt, b"")
                assert event.offset == len(there)
                by_run[event.attempt] = there + event.data
                if by_run == {0: b"lost \xff\n"}:
                    platform.kill("executor")
        assert list(by_run.values()) == [b"lost \xff\n", b"second \xff\n"]
        assert client.file(task.id, "stdout") == b"second \xff\n"
