"""Services of a platform are stopped and killed; no task is lost and no process stays."""

from __future__ import annotations

import hashlib
import io
import os
import signal
import subprocess
import sys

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
def own(own_platform):
    """A platform that a test may stop or kill. It is whole and idle when the test begins."""
    own_platform.restore()
    return own_platform


@pytest.fixture
def client(own):
    with Client(own.url) as opened:
        yield opened


@pytest.mark.parametrize("service", SERVICES)
def test_a_killed_service_comes_back_and_work_goes_on(own, service):
    running = own.submit(execute={"command": "sleep 1; echo done"})
    former = own.kill(service)
    own.wait_replaced(service, former)
    own.wait_healthy()
    fresh = own.submit(execute={"command": ["/bin/echo", "after"]})
    assert own.wait_done(running)["stdout"] == "done\n"
    assert own.wait_done(fresh)["stdout"] == "after\n"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_stop_leaves_no_process_and_keeps_every_task(own, number):
    ids = [own.submit(execute={"command": f"sleep 0.2; echo {n}"}) for n in range(6)]
    assert own.stop(number) == 0
    assert not own.left()
    assert not list((own.data / "run").glob("*.pid"))
    own.start()
    assert [own.wait_done(id_)["stdout"] for id_ in ids] == [f"{n}\n" for n in range(6)]


def test_a_killed_boot_takes_its_children_along_and_the_next_one_serves(own):
    id_ = own.submit(execute={"command": "sleep 1; echo done"})
    own.kill("boot")
    own.start()
    own.wait_healthy()
    assert own.wait_done(id_)["stdout"] == "done\n"


def test_a_killed_boot_leaves_nothing_for_long(own):
    own.note_processes()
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
        until(lambda: "gateway is held for maintenance" in own.said)
        assert "gateway" not in own.pids()
        assert own.get("/api/v1/health")[0] == 0
        holding.send_signal(signal.SIGINT)
    own.wait_healthy()


def test_a_wait_outlives_a_restart_of_the_gateway(own, client):
    task = client.submit(execute="sleep 2; echo late")
    former = own.kill("gateway")
    assert client.wait(task.id, 60).stdout == "late\n"
    own.wait_replaced("gateway", former)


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


def test_an_upload_goes_on_where_the_gateway_was_killed(own, client):
    data = os.urandom(40 << 20)
    file = Interrupted(data, lambda: own.kill("gateway"))
    blob = client.upload(file)
    assert blob == {"sha256": hashlib.sha256(data).hexdigest()}
    assert file.starts[0] == 0
    assert file.starts[1] > 10 << 20
    assert client.upload(io.BytesIO(data)) == blob
    assert client.upload(io.BytesIO()) == {"sha256": hashlib.sha256().hexdigest()}
