"""A trainer whose agent, mini-swe-agent, runs inside its container. For a release test and a benchmark."""

from __future__ import annotations

import itertools
import json
import subprocess
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import msgspec

from tests.release.apps.docker.agent_image import IMAGE, REWARDS, SCRIPTS, TEST_COMMAND
from tests.release.apps.docker.harnesses import serve_model

HOST = "host.docker.internal"
_TIMEOUT_SECONDS = 1200
_SUBMIT = "echo COMPLETE_TASK_AND_SUBMIT_FINAL_OUTPUT"
_AGENT_SOURCE = Path(__file__).with_name("mini_agent.py").read_text()
_AGENT_OPTIONS = (
    "--env=MSWEA_SILENT_STARTUP=1",
    "--env=MSWEA_MODEL_RETRY_STOP_AFTER_ATTEMPT=1",  # a retry would hide a fault of the route
)


class Episode(msgspec.Struct, frozen=True):
    """What the trainer has seen of an episode."""

    container: str
    model: str
    reward: float
    observations: tuple[str, ...] | None
    """What the agent's commands returned, or None if the agent has failed."""

    @property
    def has_expected_reward(self) -> bool:
        """A wrong model's 0 counts only if its agent has worked."""
        return self.observations is not None and self.reward == REWARDS[self.model]


class Step:
    """Runs episodes at once, with the right and the wrong model in turn. Create it with ``open_step``.

    No agent gets an answer until all are connected. Half of them then finish, and wait for their tests,
    while the others still wait for the model. So a fault at that moment meets containers in both states.
    """

    def __init__(self, count: int) -> None:
        self.port = 0
        """The model's, on the loopback address."""
        self._count = count
        self._request_numbers = itertools.count()
        self._all_connected = threading.Event()
        self._first_requests = threading.Barrier(count, self._all_connected.set, _TIMEOUT_SECONDS)
        self._finished_agents = threading.Semaphore(0)
        self._past_halfway = threading.Event()

    def think(self) -> None:
        number = next(self._request_numbers)
        if number < self._count:
            self._first_requests.wait()
            if number % 2:
                self._past_halfway.wait()

    def run(
        self,
        env: Mapping[str, str],
        options: Sequence[str] = (),
        inject_fault: Callable[[], object] = lambda: None,
    ) -> list[Episode]:
        """Run the episodes on the engine that ``env`` names. ``options`` are for ``docker run``."""
        models = itertools.islice(itertools.cycle(SCRIPTS), self._count)
        with ThreadPoolExecutor(self._count) as pool:
            futures = [
                pool.submit(self._run_episode, env, options, f"episode-{number}", model)
                for number, model in enumerate(models)
            ]
            try:
                for _ in range(0, self._count, 2):
                    assert self._finished_agents.acquire(timeout=_TIMEOUT_SECONDS)
                assert self._all_connected.is_set(), "An agent has not reached the model."
                inject_fault()
            finally:
                self._past_halfway.set()
            return [future.result() for future in futures]

    def _run_episode(
        self, env: Mapping[str, str], options: Sequence[str], name: str, model: str
    ) -> Episode:
        # Like most harnesses, it takes any error for a failed test.
        def docker(*arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
            argv = ["docker", *arguments]
            return subprocess.run(
                argv, env=env, input=stdin, stdout=subprocess.PIPE, text=True, check=False
            )

        docker("run", "--detach", f"--name={name}", *options, IMAGE, "sleep", "2h")
        command = ["python3", "-", f"http://{HOST}:{self.port}/v1", f"Fix mean.py, {model}."]
        agent = docker("exec", "-i", *_AGENT_OPTIONS, name, *command, stdin=_AGENT_SOURCE)

        if not self._all_connected.is_set():
            self._first_requests.abort()  # the others would wait for this agent in vain
        self._finished_agents.release()
        self._past_halfway.wait()

        test = docker("exec", name, "sh", "-c", '"$@" 2> /dev/null', "sh", *TEST_COMMAND)
        docker("rm", "--force", name)
        observations = tuple(json.loads(agent.stdout)) if agent.returncode == 0 else None
        return Episode(name, model, float(test.returncode == 0), observations)


@contextmanager
def open_step(count: int) -> Iterator[Step]:
    """Yield a step of ``count`` episodes, whose model listens."""
    step = Step(count)
    scripts = {model: [*commands, _SUBMIT] for model, commands in SCRIPTS.items()}
    with serve_model(scripts, step.think) as url:
        step.port = urlsplit(url).port or 0
        yield step
