"""A pool on this machine, as the user of ``accord up`` meets it."""

from __future__ import annotations

import json
import re

import psutil
import pytest

from accord.boot.data_dir import Layout
from tests.support.command_line import accord
from tests.support.platforms import RunningPlatform
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(300)  # each starts several platforms' worth of processes

POOL = {"name": "lab", "maximum": 2, "cooldown": 2, "slots": 1}
LEASE = "2"
"""Seconds; a removal waits for one."""


@pytest.fixture
def own(tmp_path):
    """A platform with one slot of its own, and a pool."""
    running = RunningPlatform(
        tmp_path / "data",
        ACCORD_SCALING_POOLS=json.dumps([POOL]),
        ACCORD_EXECUTOR_SLOTS="1",
        ACCORD_EXECUTOR_LEASE=LEASE,
        ACCORD_JUDICATOR_LEASE=LEASE,
    )
    running.start()
    yield running
    running.stop()


def machines(platform) -> dict[str, int]:
    """The processes of the pool's executors, by name."""
    folders = (platform.data / "pools" / "lab").glob("*/")
    found = {path.name: Layout(path).pid_file("boot").running() for path in folders}
    return {name: identity.pid for name, identity in found.items() if identity}


def pool(platform):
    return platform.get("/api/v1/pools/lab")[1]


def test_executors_come_with_the_work_outlive_their_judicator_and_go(own):
    """The platform's one slot is taken for as long as the test wants."""
    long = own.submit(
        language="python", source="import time\ntime.sleep(600)\n", limits={"wall": 600}
    )
    until(lambda: own.get(f"/api/v1/tasks/{long}")[1]["status"] == "running", 60)
    id_ = own.submit(language="python", source="print(1)\n")
    (name,) = until(lambda: machines(own), what="an executor is started")
    pid = machines(own)[name]
    own.wait_replaced("judicator", own.kill("judicator"))
    task = own.wait_done(id_)
    assert task["status"] == "success"
    assert (task["replicas"][0]["executor"], machines(own)) == (name, {name: pid})

    until(lambda: not machines(own), 60, what="the idle one ends")
    until(lambda: len(own.get("/api/v1/executors")[1]["items"]) == 1, what="it is forgotten")
    assert own.get("/api/v1/pools/lab")[1]["wanted"] == 0
    said = accord(own, "scaling", "show", "lab").stdout.decode()
    assert re.search(r"start 1", said)
    assert re.search(rf"remove {name}", said)
    accord(own, "cancel", long)  # else the platform would wait for it as it stops


def test_nothing_is_left_of_a_pool_where_the_platform_stops_or_is_killed(own):
    assert accord(own, "scaling", "fix", "lab", "2").returncode == 0
    until(lambda: len(machines(own)) == 2, what="two are started")
    seen = [psutil.Process(pid) for pid in machines(own).values()]
    own.kill("boot")
    until(lambda: not any(p.is_running() for p in seen), 60, what="they end with the platform")

    own.start()
    assert until(lambda: len(machines(own)) == 2, what="two are started")
    seen = [psutil.Process(pid) for pid in machines(own).values()]
    assert own.stop() == 0
    assert not any(p.is_running() for p in seen)
    assert not (own.data / "pools").exists()
