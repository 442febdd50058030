"""Services are stopped and killed; no task is lost and no process is left behind."""

from __future__ import annotations

import hashlib
import io
import os
import signal
import subprocess
import sys

import pytest

from accord.client import Client
from tests.support.running_server import SERVICES, RunningServer, clean_env
from tests.support.waiting import poll_until


@pytest.fixture(scope="module")
def own_platform(tmp_path_factory):
    running = RunningServer(tmp_path_factory.mktemp("restarts") / "data")
    yield running
    running.stop()


@pytest.fixture
def own(own_platform):
    """A server that a test may stop or kill. It is healthy and idle when the test starts."""
    own_platform.restore()
    return own_platform


@pytest.fixture
def client(own):
    with Client(own.url) as opened:
        yield opened


@pytest.mark.parametrize("service", SERVICES)
def test_killed_service_restarts_and_work_continues(own, service):
    running = own.submit(execute={"command": "sleep 1; echo done"})
    old_pid = own.kill(service)
    own.wait_replaced(service, old_pid)
    own.wait_healthy()
    fresh = own.submit(execute={"command": ["/bin/echo", "after"]})
    assert own.wait_done(running)["stdout"] == "done\n"
    assert own.wait_done(fresh)["stdout"] == "after\n"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_stop_leaves_no_process_and_keeps_every_task(own, number):
    ids = [own.submit(execute={"command": f"sleep 0.2; echo {n}"}) for n in range(6)]
    assert own.stop(number) == 0
    assert not own.surviving_processes()
    assert not list((own.data / "run").glob("*.pid"))
    own.start()
    assert [own.wait_done(task_id)["stdout"] for task_id in ids] == [f"{n}\n" for n in range(6)]


def test_tasks_survive_a_killed_boot(own):
    task_id = own.submit(execute={"command": "sleep 1; echo done"})
    own.kill("boot")
    own.start()
    own.wait_healthy()
    assert own.wait_done(task_id)["stdout"] == "done\n"


def test_children_of_a_killed_boot_exit(own):
    own.record_processes()
    own.kill("boot")
    own.wait_gone(60)


def test_maintain_keeps_boot_from_restarting_a_service(own):
    holding = subprocess.Popen(
        [
            sys.executable,
            "-m",
            "accord",
            "maintain",
            "gateway",
            "--stop",
            "--data",
            str(own.data),
        ],
        stderr=subprocess.PIPE,
        text=True,
        env=clean_env(),
    )
    with holding:
        assert holding.stderr is not None
        assert "is kept stopped" in holding.stderr.readline()
        poll_until(lambda: "gateway is held for maintenance" in own.stderr)
        assert "gateway" not in own.pids()
        assert own.get("/api/v1/health")[0] == 0
        holding.send_signal(signal.SIGINT)
    own.wait_healthy()


def test_a_wait_outlives_a_restart_of_the_gateway(own, client):
    task = client.submit(execute="sleep 2; echo late")
    old_pid = own.kill("gateway")
    assert client.wait(task.id, 60).stdout == "late\n"
    own.wait_replaced("gateway", old_pid)


class InterruptedFile(io.BytesIO):
    """A file that calls back once, halfway through. ``starts`` lists the offsets that reads started from."""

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


def test_upload_resumes_after_gateway_is_killed(own, client):
    data = os.urandom(40 << 20)
    file = InterruptedFile(data, lambda: own.kill("gateway"))
    blob = client.upload(file)
    assert blob == {"sha256": hashlib.sha256(data).hexdigest()}
    assert file.starts[0] == 0
    assert file.starts[1] > 10 << 20
    assert client.upload(io.BytesIO(data)) == blob
    assert client.upload(io.BytesIO()) == {"sha256": hashlib.sha256().hexdigest()}
