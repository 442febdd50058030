"""The rewards of a training job: right programs get 1, whatever is killed meanwhile."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from tests.support.platforms import SERVICES, RunningPlatform
from tests.support.waiting import until
from tests.system.apps.compat.rewards import reward_of_verl, right_program

CLIENTS = 16


@pytest.fixture
def platform(tmp_path: Path) -> Iterator[RunningPlatform]:
    """A platform with the door of SandboxFusion."""
    config = tmp_path / "accord.toml"
    config.write_text('[gateway]\ndoors = ["sandboxfusion"]\n')
    running = RunningPlatform(tmp_path / "data", ["--config", str(config)])
    running.start()
    yield running
    running.stop()


class Job:
    """Scores right programs by verl's own function, as a training job does."""

    def __init__(self, url: str) -> None:
        self._score = reward_of_verl()
        self._url = f"{url}/run_code"
        self._lock = threading.Lock()
        self.done = 0

    def has_done(self, number: int) -> bool:
        return self.done > number

    def reward(self, number: int) -> float:
        completion, cases = right_program(number)
        score, _ = self._score(self._url, None, 256, completion, cases, timeout=10)
        with self._lock:
            self.done += 1
        return score


def rewards(platform: RunningPlatform, number: int, kills: int) -> list[float]:
    """Score so many programs while services are killed in turns, each once work flows again."""
    job = Job(platform.url)
    with ThreadPoolExecutor(CLIENTS) as clients:
        found = [clients.submit(job.reward, n) for n in range(number)]
        for kill in range(kills):
            wanted = number * kill // kills
            until(partial(job.has_done, wanted), 300, f"more than {wanted} programs are scored")
            service = SERVICES[kill % len(SERVICES)]
            platform.wait_replaced(service, platform.kill(service))
        return [one.result() for one in found]


@pytest.mark.timeout(420)
def test_right_programs_get_their_reward_while_services_are_killed(platform):
    assert rewards(platform, 60, len(SERVICES)) == [1.0] * 60


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_no_reward_of_a_long_run_is_lost(platform):
    assert rewards(platform, 2000, 30) == [1.0] * 2000
