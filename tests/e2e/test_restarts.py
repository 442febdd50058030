"""Services are stopped and killed; no task is lost and no process is left behind."""

from __future__ import annotations

import hashlib
import io
import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from typing import Any

import pytest

from accord.client import Client
from tests.support.command_line import start_accord
from tests.support.running_server import SERVICES, RunningServer, clean_env
from tests.support.waiting import poll_until


@pytest.fixture(scope="module")
def module_server(tmp_path_factory):
    running = RunningServer(tmp_path_factory.mktemp("restarts") / "data", ACCORD_EXECUTOR_DRAIN="3")
    yield running
    running.stop()


@pytest.fixture
def dedicated_server(module_server):
    """A server that the test may stop or kill. It is started again only if the last test left it down."""
    module_server.restore()
    return module_server


@pytest.fixture
def client(dedicated_server):
    with Client(dedicated_server.url) as opened:
        yield opened


@pytest.mark.parametrize("service", SERVICES)
def test_killed_service_restarts_and_work_continues(dedicated_server, service):
    running = dedicated_server.submit(execute={"command": "sleep 1; echo done"})
    old_pid = dedicated_server.kill(service)
    dedicated_server.wait_replaced(service, old_pid)
    dedicated_server.wait_healthy()
    fresh = dedicated_server.submit(execute={"command": ["/bin/echo", "after"]})
    assert dedicated_server.wait_done(running)["stdout"] == "done\n"
    assert dedicated_server.wait_done(fresh)["stdout"] == "after\n"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_stop_leaves_no_process_and_keeps_every_task(dedicated_server, number):
    ids = [dedicated_server.submit(execute={"command": f"sleep 0.2; echo {n}"}) for n in range(6)]
    assert dedicated_server.stop(number) == 0
    assert not dedicated_server.surviving_processes()
    assert not list((dedicated_server.data / "run").glob("*.pid"))
    dedicated_server.start()
    assert [dedicated_server.wait_done(task_id)["stdout"] for task_id in ids] == [
        f"{n}\n" for n in range(6)
    ]


def test_tasks_survive_a_killed_boot(dedicated_server):
    task_id = dedicated_server.submit(execute={"command": "sleep 1; echo done"})
    dedicated_server.kill("boot")
    dedicated_server.start()
    dedicated_server.wait_healthy()
    assert dedicated_server.wait_done(task_id)["stdout"] == "done\n"


def test_children_of_a_killed_boot_exit(dedicated_server):
    dedicated_server.record_processes()
    dedicated_server.kill("boot")
    dedicated_server.wait_gone(60)


def test_maintain_keeps_boot_from_restarting_a_service(dedicated_server):
    holding = subprocess.Popen(
        [
            sys.executable,
            "-m",
            "accord",
            "admin",
            "maintain",
            "gateway",
            "--stop",
            "--data",
            str(dedicated_server.data),
        ],
        stderr=subprocess.PIPE,
        text=True,
        env=clean_env(),
    )

    with holding:
        assert holding.stderr is not None
        assert "is kept stopped" in holding.stderr.readline()
        poll_until(lambda: "gateway is held for maintenance" in dedicated_server.stderr)
        assert "gateway" not in dedicated_server.pids()
        assert dedicated_server.get("/api/v1/health")[0] == 0
        holding.send_signal(signal.SIGINT)

    dedicated_server.wait_healthy()


def test_a_wait_outlives_a_restart_of_the_gateway(dedicated_server, client):
    task = client.submit(execute="sleep 2; echo late")
    old_pid = dedicated_server.kill("gateway")
    assert client.wait(task.id, 60).stdout == "late\n"
    dedicated_server.wait_replaced("gateway", old_pid)


def test_run_and_map_name_their_work_if_they_give_up_and_else_outwait_the_outage(
    dedicated_server, client, tmp_path
):
    (tmp_path / "slow.sh").write_text("echo begun; sleep 600")
    (tmp_path / "site").mkdir()
    (tmp_path / "site" / "sitecustomize.py").write_text(
        "import accord.client.http.transport as t; t.RETRY_DELAYS_SECONDS = (0.1,)"
    )

    def start(command: str, seconds: str, *argv: str) -> Any:
        argv = (command, "--reconnect", seconds, "--name", f"waits-{seconds}", *argv)
        process = start_accord(dedicated_server, *argv, PYTHONPATH=str(tmp_path / "site"))
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        impatient_map, patient_map = maps = [start("map", s, "echo") for s in ("0", "100")]
        for process in maps:
            os.write(process.stdin.fileno(), b"before\n")
            assert process.stdout.readline() == b"before\n"
        impatient, patient = (
            start("run", s, str(tmp_path / "slow.sh"), "--stdin", "/dev/null") for s in ("0", "100")
        )
        assert impatient.stdout.readline() == patient.stdout.readline() == b"begun\n"
        task_ids = [task.id for task in client.list(status="running")]
        (batch,) = client.batches(search="waits-0")
        dedicated_server.stop()

        message = impatient.communicate()[1].decode()
        assert any(f"accord show {task_id}" in message for task_id in task_ids)
        assert batch.id in impatient_map.communicate(b"after\n")[1].decode()
        os.write(patient_map.stdin.fileno(), b"after\n")
        for process in (patient, patient_map):
            assert any(b"waiting up to 100 s" in line for line in process.stderr)
        dedicated_server.start()
        for task_id in task_ids:
            client.cancel(task_id)
        assert b"cancelled" in patient.communicate()[1].lower()
        assert (patient_map.communicate()[0], patient_map.returncode) == (b"after\n", 0)


class InterruptedFile(io.BytesIO):
    """A file that calls back once, halfway through. ``starts`` lists the offsets that reads started from."""

    def __init__(self, data, happen):
        super().__init__(data)
        self.half, self.happen = len(data) // 2, happen
        self.starts: list[int] = []

    def seek(self, offset, whence=os.SEEK_SET):
        self.starts += [offset] if whence == os.SEEK_SET else []
        return super().seek(offset, whence)

    def read(self, size=-1):
        if self.starts and self.tell() >= self.half and self.happen:
            happen, self.happen = self.happen, None
            happen()
        return super().read(size)


def test_upload_resumes_after_gateway_is_killed(dedicated_server, client):
    data = os.urandom(40 << 20)
    file = InterruptedFile(data, lambda: dedicated_server.kill("gateway"))
    blob = client.upload(file)
    assert blob == {"sha256": hashlib.sha256(data).hexdigest()}
    assert file.starts[0] == 0
    assert file.starts[1] > 10 << 20
    assert client.upload(io.BytesIO(data)) == blob
    assert client.upload(io.BytesIO()) == {"sha256": hashlib.sha256().hexdigest()}
