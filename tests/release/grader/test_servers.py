"""One grader on several independent servers."""

from __future__ import annotations

import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from accord.client import Client
from accord.grader import BrokenProblem, Grader, NoVerdict, Reward, ServersDiffer
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(300)

PROBLEM_COUNT = 20
ROWS = [
    {"inputs": [f"{n:<2000}"], "outputs": [str(n)], "index": 2 * n + copy}
    for n in range(PROBLEM_COUNT)
    for copy in range(2)
]


@pytest.fixture
def servers(tmp_path):
    pair = [RunningServer(tmp_path / name) for name in "ab"]
    for server in pair:
        server.start()
    yield pair
    for server in pair:
        server.stop()


def run_step(grader: Grader, seconds: float = 0) -> list[Reward]:
    """Grade a right and a wrong reply to each problem."""
    replies = [f"import time; time.sleep({seconds}); print(input())", "print(-1)"]
    rewards = grader.grade_batch(ROWS, replies * PROBLEM_COUNT)
    assert [reward.value for reward in rewards] == [1, 0] * PROBLEM_COUNT
    return rewards


def list_servers(rewards: list[Reward]) -> list[str]:
    return [reward.server for reward in rewards]


def test_each_problem_has_one_server_in_any_order_of_the_list(servers):
    urls = [server.url for server in servers]
    used = list_servers(run_step(Grader(urls)))
    assert set(used) == set(urls)
    assert used[::2] == used[1::2]
    assert list_servers(run_step(Grader(urls[::-1]))) == used
    with pytest.raises(BrokenProblem, match="Row 40: "):
        Grader(urls).grade_batch([*ROWS, {"inputs": ["1"], "outputs": [""]}], [""] * 41)


def test_a_hung_server_is_left_and_used_again_when_it_is_back_without_its_data(servers):
    healthy, victim = servers
    grader = Grader([healthy.url, victim.url])
    used = list_servers(run_step(grader))
    with ThreadPoolExecutor() as pool, Client(victim.url) as client:
        step = pool.submit(run_step, grader, 1)
        poll_until(lambda: client.count(status="running"), 60)
        victim.signal_all(signal.SIGSTOP)
        try:
            assert set(list_servers(step.result(90))) == {healthy.url}
            run_step(Grader([healthy.url, victim.url]))
        finally:
            victim.signal_all(signal.SIGCONT)
    victim.stop()
    shutil.rmtree(victim.data)
    victim.start()
    poll_until(lambda: list_servers(run_step(grader)) == used, 60)


def test_neither_a_cancellation_nor_the_loss_of_all_servers_is_hidden(servers):
    grader = Grader([server.url for server in servers], outage_timeout=5)
    run_step(grader)
    with ThreadPoolExecutor() as pool, Client(servers[0].url) as client:
        step = pool.submit(run_step, grader, 5)
        task = poll_until(lambda: next(client.list(status="running"), None), 60)
        client.cancel_batch(task.batch)
        with pytest.raises(NoVerdict, match="Someone has cancelled"):
            step.result()
    for server in servers:
        server.stop()
    with pytest.raises(NoVerdict, match="outage of 5 s"):
        run_step(grader)


@pytest.mark.requires("namespaces")
def test_a_server_with_another_sandbox_is_refused_at_once_or_when_it_returns(servers):
    urls = [server.url for server in servers]
    grader = Grader(urls)
    run_step(grader)
    servers[1].stop()
    run_step(grader)
    servers[1] = RunningServer(servers[1].data, ["--sandbox-backend=landlock"])
    servers[1].url = urls[1]
    servers[1].start()
    with pytest.raises(ServersDiffer, match="sandbox landlock"):
        Grader(urls).grade(ROWS[0], "print(0)")
    with pytest.raises(ServersDiffer):
        poll_until(lambda: not run_step(grader), 60)
