"""An outage delays rewards or raises an error. It never becomes a reward."""

from __future__ import annotations

import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import requests

from accord.client import Client
from accord.grader import Grader, NoVerdict
from tests.support.command_line import run_accord
from tests.support.running_server import SERVICES, RunningServer
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(420)

ROW = {"tests": [f"assert double({n}) == {2 * n}" for n in range(100)]}
RIGHT = "def double(n): return 2 * n"
SLOW_REPLIES = [f"import time; time.sleep(2)\n{code}" for code in (RIGHT, "double = abs")]


@pytest.fixture
def server(tmp_path):
    running = RunningServer(tmp_path / "data", ["--compat"])
    running.start()
    yield running
    running.stop()


@pytest.mark.parametrize("victim", [*SERVICES, "all"])
def test_rewards_are_right_after_a_restart(server, victim):
    grader = Grader(server.url)
    assert grader.grade(ROW, RIGHT).value == 1
    with ThreadPoolExecutor() as pool, Client(server.url) as client:
        single = pool.submit(grader.grade, ROW, SLOW_REPLIES[0])
        batch = pool.submit(
            grader.grade_batch, [{**ROW, "id": n} for n in range(6)], SLOW_REPLIES * 3
        )
        poll_until(lambda: client.count(status="running"), 60)
        if victim == "all":
            server.stop()
            server.start()
        else:
            server.kill(victim)
        assert [reward.value for reward in (*batch.result(), single.result())] == [1, 0] * 3 + [1]


@pytest.mark.parametrize("victim", ["judicator", "gateway"])
def test_calls_that_share_a_batch_get_their_rewards_after_a_restart(server, victim):
    grader = Grader(server.url)
    assert grader.grade(ROW, RIGHT).value == 1
    with ThreadPoolExecutor(12) as pool, Client(server.url) as client:
        rewards = pool.map(partial(grader.grade, ROW), SLOW_REPLIES * 6)
        poll_until(lambda: any(task.batch for task in client.list(status="pending")), 60)
        server.kill(victim)
        assert [reward.value for reward in rewards] == [1, 0] * 6


def test_tests_that_the_server_has_lost_are_uploaded_again(server):
    grader = Grader(server.url, outage_timeout=60)
    assert grader.grade(ROW, RIGHT).value == 1
    server.stop()
    shutil.rmtree(server.data)
    server.start()
    assert [reward.value for reward in grader.grade_batch([ROW] * 2, SLOW_REPLIES)] == [1, 0]


def test_only_an_outage_counts_toward_the_timeout(server):
    grader = Grader(server.url, outage_timeout=2)
    assert grader.grade(ROW, f"import time; time.sleep(17)\n{RIGHT}").value == 1
    with Client(server.url) as client:
        client.control_executor(client.executors()[0].name, "drain")
        with pytest.raises(NoVerdict, match="No executor"):
            grader.grade(ROW, RIGHT)
        assert client.count(status="pending") == 0
    server.stop()
    with pytest.raises(NoVerdict, match="No response"):
        grader.grade(ROW, RIGHT)


def test_a_full_quota_is_an_outage(tmp_path):
    server = RunningServer(tmp_path / "data", ["--judicator-user-storage=1M"])
    server.start()
    try:
        row = {"inputs": ["1" * (2 << 20)], "outputs": ["1"]}
        with pytest.raises(NoVerdict, match="that you can store"):
            Grader(server.url, outage_timeout=2, skip_broken=True).grade(row, "print(1)")
    finally:
        server.stop()


def test_run_code_has_its_result_if_the_token_is_checked_too_late(server):
    """The gateway closes the proxy's connection meanwhile, which must not count as a client that left."""
    token = run_accord(None, "token", "create", "--user", "ann", "--data", str(server.data)).stdout
    # The program outlasts the cached token, and the first check for a client that has left.
    run_code = partial(
        requests.post,
        f"{server.url}/run_code",
        json={"language": "python", "code": "import time; time.sleep(4); print(42)"},
        headers={"Authorization": f"Bearer {token.decode().strip()}"},
        timeout=120,
    )
    assert run_code().json()["status"] == "Success"  # the proxy now knows the user

    log = server.data / "logs" / "gateway.log"
    with ThreadPoolExecutor() as pool:
        pid = server.kill("judicator", signal.SIGSTOP)
        try:
            response = pool.submit(run_code)
            poll_until(lambda: "connections_closed" in log.read_text(), 60)
        finally:
            os.kill(pid, signal.SIGCONT)

        assert response.result().json()["status"] == "Success", response.result().text
