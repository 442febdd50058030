"""A local executor pool, as a user of ``accord up`` sees it."""

from __future__ import annotations

import json
import re

import psutil
import pytest

from accord.boot.data_dir import DataLayout
from tests.support.command_line import accord
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(300)  # each starts several servers' worth of processes

POOL = {"name": "lab", "maximum": 2, "cooldown": 2, "slots": 1}
LEASE_SECONDS = "8"
"""Short, because removing an executor waits for one lease, but long enough for a judicator's restart."""


@pytest.fixture
def dedicated_server(tmp_path):
    """A server with one slot of its own, and a pool."""
    running = RunningServer(
        tmp_path / "data",
        ACCORD_SCALING_POOLS=json.dumps([POOL]),
        ACCORD_EXECUTOR_SLOTS="1",
        ACCORD_JUDICATOR_LEASE=LEASE_SECONDS,
    )
    running.start()
    yield running
    running.stop()


def executor_pids(server) -> dict[str, int]:
    """Return the pids of the pool's executors, by name."""
    directories = (server.data / "pools" / "lab").glob("*/")
    identities = {
        path.name: DataLayout(path).pid_file("boot").read_if_alive() for path in directories
    }
    return {name: identity.pid for name, identity in identities.items() if identity}


def pool(server):
    return server.get("/api/v1/pools/lab")[1]


def test_pool_scales_up_survives_judicator_restart_and_scales_down(dedicated_server):
    """A long task occupies the server's only slot throughout."""
    blocker = dedicated_server.submit(
        language="python", source="import time\ntime.sleep(600)\n", limits={"wall": 600}
    )
    poll_until(
        lambda: dedicated_server.get(f"/api/v1/tasks/{blocker}")[1]["status"] == "running", 60
    )
    task_id = dedicated_server.submit(language="python", source="print(1)\n")
    (name,) = poll_until(
        lambda: executor_pids(dedicated_server), description="an executor is started"
    )
    pid = executor_pids(dedicated_server)[name]
    dedicated_server.wait_replaced("judicator", dedicated_server.kill("judicator"))
    task = dedicated_server.wait_done(task_id)
    assert task["status"] == "success"
    assert (task["replicas"][0]["executor"], executor_pids(dedicated_server)) == (name, {name: pid})

    poll_until(lambda: not executor_pids(dedicated_server), 60, description="the idle one ends")
    poll_until(
        lambda: len(dedicated_server.get("/api/v1/executors")[1]["items"]) == 1,
        60,
        description="it is forgotten",
    )
    assert dedicated_server.get("/api/v1/pools/lab")[1]["desired_size"] == 0
    output = accord(dedicated_server, "executor", "pool", "show", "lab").stdout.decode()
    assert re.search(r"start 1", output)
    assert re.search(rf"remove {name}", output)
    accord(dedicated_server, "cancel", blocker)  # else the server would wait for it as it stops


def test_pool_is_removed_when_server_stops_or_is_killed(dedicated_server):
    assert accord(dedicated_server, "executor", "pool", "pin", "lab", "2").returncode == 0
    poll_until(lambda: len(executor_pids(dedicated_server)) == 2, description="two are started")
    processes = [psutil.Process(pid) for pid in executor_pids(dedicated_server).values()]
    dedicated_server.kill("boot")
    poll_until(
        lambda: not any(p.is_running() for p in processes),
        60,
        description="they exit with the server",
    )

    dedicated_server.start()
    assert poll_until(
        lambda: len(executor_pids(dedicated_server)) == 2, description="two are started"
    )
    processes = [psutil.Process(pid) for pid in executor_pids(dedicated_server).values()]
    assert dedicated_server.stop() == 0
    assert not any(p.is_running() for p in processes)
    assert not (dedicated_server.data / "pools").exists()
