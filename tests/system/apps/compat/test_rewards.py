"""Rewards of a training job: correct programs score 1, whichever service is killed meanwhile."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from tests.support.running_server import SERVICES, RunningServer
from tests.support.waiting import poll_until
from tests.system.apps.compat.rewards import correct_completion, load_verl_reward

CLIENT_COUNT = 16


@pytest.fixture
def server(tmp_path: Path) -> Iterator[RunningServer]:
    """A server with the SandboxFusion-compatible API."""
    config = tmp_path / "accord.toml"
    config.write_text('[gateway]\ncompat_apis = ["sandboxfusion"]\n')
    running = RunningServer(tmp_path / "data", ["--config", str(config)])
    running.start()
    yield running
    running.stop()


class TrainingJob:
    """Scores correct programs with verl's own reward function."""

    def __init__(self, url: str) -> None:
        self._score = load_verl_reward()
        self._url = f"{url}/run_code"
        self._lock = threading.Lock()
        self.done = 0

    def has_done(self, number: int) -> bool:
        return self.done > number

    def reward(self, number: int) -> float:
        completion, cases = correct_completion(number)
        score, _ = self._score(self._url, None, 256, completion, cases, timeout=10)
        with self._lock:
            self.done += 1
        return score


def score_while_killing(server: RunningServer, count: int, kills: int) -> list[float]:
    """Score ``count`` programs while killing the services in turn, each after work has resumed."""
    job = TrainingJob(server.url)
    with ThreadPoolExecutor(CLIENT_COUNT) as clients:
        futures = [clients.submit(job.reward, n) for n in range(count)]
        for kill in range(kills):
            threshold = count * kill // kills
            poll_until(
                partial(job.has_done, threshold), 300, f"more than {threshold} programs are scored"
            )
            service = SERVICES[kill % len(SERVICES)]
            server.wait_replaced(service, server.kill(service))
        return [future.result() for future in futures]


@pytest.mark.timeout(420)
def test_correct_programs_get_their_reward_while_services_are_killed(server):
    assert score_while_killing(server, 60, len(SERVICES)) == [1.0] * 60


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_no_reward_of_a_long_run_is_lost(server):
    assert score_while_killing(server, 2000, 30) == [1.0] * 2000
