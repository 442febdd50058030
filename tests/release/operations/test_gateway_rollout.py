"""A training job gets every reward through nginx while the gateways are restarted as the guide says."""

from __future__ import annotations

import itertools
import os
import re
import signal
import subprocess
import threading
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import requests

from accord.boot import pidfile
from accord.cli.admin.launcher import find_free_ports
from accord.cli.admin.local_cluster import LocalCluster
from accord.client import Client
from accord.system.clock import SystemClock
from tests.release.operations.test_reverse_proxy import GUIDE, NGINX, is_listening, run_accord
from tests.support.requirements import require
from tests.support.running_cluster import RunningCluster
from tests.support.waiting import poll_until
from tests.system.apps.compat.rewards import correct_completion, load_verl_reward

pytestmark = pytest.mark.timeout(900)

QUEUE_SECONDS = 70
NGINX_CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy;
    fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    {upstream}
    server {{ listen 127.0.0.1:{port}; {location} }}
}}
"""


@pytest.fixture
def port() -> int:
    return find_free_ports(1)[0]


@pytest.fixture
def cluster(tmp_path: Path, port: int) -> Iterator[RunningCluster]:
    require(NGINX)
    (settings,) = re.findall(r"```toml\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    running = RunningCluster(
        tmp_path / "cluster",
        judicators=1,
        executors=1,
        gateways=2,
        ACCORD_EXECUTOR_SLOTS="1",
        ACCORD_GATEWAY_COMPAT_APIS="sandboxfusion",
        ACCORD_GATEWAY_EXTERNAL_URL=f"http://127.0.0.1:{port}/accord",
        ACCORD_GATEWAY_SHUTDOWN_DELAY=str(tomllib.loads(settings)["gateway"]["shutdown_delay"]),
    )
    try:
        running.start()
        yield running
    finally:
        running.stop()


@pytest.fixture
def url(cluster: RunningCluster, tmp_path: Path, port: int) -> Iterator[str]:
    """The URL of nginx, with a token."""
    local = LocalCluster(cluster.directory)
    location, upstream, proxy_pass = re.findall(r"```nginx\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    location = location.replace("proxy_pass http://127.0.0.1:7000;", proxy_pass)
    for number, node in enumerate(local.nodes("gateway"), 1):
        address = f"127.0.0.1:{node.settings.gateway.port}"
        upstream = upstream.replace(f"10.0.0.{number}:7000", address)
    config = NGINX_CONFIG.format(upstream=upstream, location=location, port=port)
    (tmp_path / "nginx.conf").write_text(config)
    judicator = local.nodes("judicator")[0].layout.root
    token = run_accord(
        "token", "create", "--user", "ada", "--role", "admin", "--data", str(judicator)
    )
    with subprocess.Popen([NGINX, "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]) as nginx:
        try:
            poll_until(lambda: is_listening(port), description="nginx listens")
            yield f"http://ada:{token}@127.0.0.1:{port}/accord"
        finally:
            nginx.terminate()


def restart(cluster: RunningCluster, name: str) -> None:
    boot = LocalCluster(cluster.directory).node(name).boot_process
    assert boot
    os.kill(boot.pid, signal.SIGTERM)
    assert pidfile.wait_for_exit(boot, 5 * QUEUE_SECONDS)
    cluster.accord("start", name)


def test_every_reward_arrives_while_the_gateways_restart_in_turn(
    cluster: RunningCluster, url: str
) -> None:
    compute_score = load_verl_reward()
    clock = SystemClock()
    is_over = threading.Event()
    numbers = itertools.count()

    def train() -> list[tuple[bool, float]]:
        """Return whether each reward was right, and how long it took. Every other program is wrong."""
        results = []
        while not is_over.is_set():
            number, started = next(numbers), clock.monotonic()
            completion, cases = correct_completion(number)
            if number % 2:
                completion = completion.replace("a * b", "a + b")
            reward, (details,) = compute_score(f"{url}/run_code", None, 256, completion, cases)
            is_right = reward == 1 - number % 2 and not details["api_request_error"]
            results.append((is_right, clock.monotonic() - started))
        return results

    def post_quickly() -> set[int]:
        """Keep nginx's connections busy, so that requests race with every close."""
        with requests.Session() as session:
            statuses = set()
            while not is_over.wait(0.01):
                statuses.add(session.post(f"{url}/api/v1/tasks", json={}, timeout=60).status_code)
            return statuses

    with Client(url) as client, ThreadPoolExecutor(9) as pool:
        trainers = [pool.submit(train) for _ in range(8)]
        statuses = pool.submit(post_quickly)
        try:
            for node in LocalCluster(cluster.directory).nodes("gateway"):
                task = client.submit(execute=f"sleep {QUEUE_SECONDS}", limits={"wall": 300})
                poll_until(lambda: client.get(task.id).status == "running", 60)  # noqa: B023  # used at once
                restart(cluster, node.name)
                assert client.wait(task.id).ok
        finally:
            is_over.set()
    results = [result for trainer in trainers for result in trainer.result()]
    assert [is_right for is_right, _ in results] == [True] * len(results)
    assert sum(seconds > 60 for _, seconds in results) == 2 * len(trainers)
    assert statuses.result() == {422}
