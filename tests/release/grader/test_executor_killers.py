"""A program that kills its executor on every run fails once, and nothing submits it again."""

from __future__ import annotations

from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import psutil
import pytest

from accord.client import Client
from accord.grader import Grader
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(420)

ROW = {"tests": ["assert double(2) == 4"]}
RIGHT = "def double(n): return 2 * n"
KILLER = f"import subprocess; subprocess.run(['sleep', '50.125'])\n{RIGHT}"


@pytest.fixture
def server(tmp_path):
    running = RunningServer(tmp_path / "data", ["--compat", "--slots", "2"])
    running.start()
    yield running
    running.stop()


def kill_executor_with_killer(server: RunningServer, call: Future[Any]) -> int:
    """Kill the executor whenever it runs ``KILLER``, until the call ends. Return the number of kills."""

    def runs_killer() -> bool:
        try:
            family = psutil.Process(server.pids()["executor"]).children(recursive=True)
            return any(process.cmdline() == ["sleep", "50.125"] for process in family)
        except (KeyError, psutil.Error):  # a process has just ended
            return False

    kills = 0
    while poll_until(lambda: call.done() or runs_killer(), 120) and not call.done():
        server.wait_replaced("executor", server.kill("executor"))
        kills += 1
    return kills


def test_the_grader_gives_zero_to_the_killer_but_not_to_its_neighbour(server):
    grader = Grader(server.url, limits={"wall": 60})
    assert grader.grade(ROW, RIGHT).value == 1
    with ThreadPoolExecutor() as pool:
        replies = [KILLER, f"import time; time.sleep(5)\n{RIGHT}"]
        call = pool.submit(grader.grade_batch, [ROW] * 2, replies)
        assert kill_executor_with_killer(server, call) == 4
    killer, neighbour = call.result()
    assert (killer.value, killer.status, neighbour.value) == (0, "kills_executors", 1)
    assert "killed its executor" in killer.reason


def test_run_code_reports_a_failed_program(server):
    with ThreadPoolExecutor() as pool, Client(server.url) as client:
        request = {"language": "python", "code": KILLER, "run_timeout": 60}
        call = pool.submit(server.post, "/run_code", request)
        assert kill_executor_with_killer(server, call) == 4
        assert client.count() == 1
    _, answer = call.result()
    assert (answer["status"], answer["run_result"]["return_code"]) == ("Failed", -9)
    assert "killed its executor" in answer["run_result"]["stderr"]
