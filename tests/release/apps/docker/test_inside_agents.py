"""Agents that run inside their containers, and call a model on the trainer's loopback address."""

from __future__ import annotations

import json
import re
import shutil
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.release.apps.docker.agent_image import (
    IMAGE,
    REWARDS,
    SCRIPTS,
    TEST_COMMAND,
    build_agent_image,
)
from tests.release.apps.docker.harnesses import serve_model
from tests.release.apps.docker.inside_agents import HOST, open_step
from tests.release.docker_engine import open_engine
from tests.support.accord_docker import open_daemon
from tests.support.conda_programs import install_for_tests
from tests.support.images import push_image, run_registry
from tests.support.paths import ROOT
from tests.support.running_server import RunningServer, clean_env

pytestmark = [pytest.mark.timeout(1800), pytest.mark.requires("mounts", "docker")]

EPISODES = 4
EXAMPLE = ROOT / "examples" / "verifiers_runtime"
FIRST_PORT, LAST_PORT = 26000, 26009


@pytest.fixture(scope="module")
def registry(tmp_path_factory):
    directory = tmp_path_factory.mktemp("registry")
    with run_registry(directory) as address:
        push_image(build_agent_image(), address, IMAGE)
        yield address
    shutil.rmtree(directory)


@pytest.fixture(scope="module")
def server(tmp_path_factory, registry):
    running = RunningServer(
        tmp_path_factory.mktemp("server") / "data",
        ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry}",
        ACCORD_WORKSPACES_USER_SHARE="1",
    )
    running.start()
    yield running
    running.stop()


def kill_executor(server):
    server.wait_replaced("executor", server.kill("executor"))


# -- mini-swe-agent ------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def docker_episodes(registry):
    with open_engine() as engine, open_step(EPISODES) as step:
        engine.docker("pull", f"{registry}/{IMAGE}", seconds=600)
        engine.docker("tag", f"{registry}/{IMAGE}", IMAGE)
        # Only on the host's network does a container of Docker's reach the loopback address.
        episodes = step.run(engine.env, ["--network=host", f"--add-host={HOST}:127.0.0.1"])

    assert all(episode.has_expected_reward for episode in episodes), episodes
    return episodes


def test_mini_swe_agent_sees_dockers_output_and_gets_its_rewards(server, docker_episodes):
    with (
        open_step(EPISODES) as step,
        open_daemon(server.url, "--memory", "256M", "--forward", str(step.port)) as daemon,
    ):
        assert step.run(daemon.env) == docker_episodes
        assert daemon.list_events() == [], daemon.read_records()


def test_after_a_kill_each_episode_is_as_in_docker_or_has_a_recorded_loss(server, docker_episodes):
    with (
        open_step(EPISODES) as step,
        open_daemon(server.url, "--memory", "256M", "--forward", str(step.port)) as daemon,
    ):
        episodes = step.run(daemon.env, inject_fault=lambda: kill_executor(server))
        lost = {each["container"] for each in daemon.read_records() if each["event"] == "loss"}

    for episode, expected in zip(episodes, docker_episodes, strict=True):
        assert episode == expected or episode.container in lost
    # Those that were waiting for the model must not have been started again.
    assert sum(episode.observations is None for episode in episodes) == EPISODES // 2


# -- verifiers -----------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def programs():
    """Return the directory of verifiers' commands."""
    directory = install_for_tests("verifiers", "python 3.14.*", "uv")  # it refuses 3.15
    install = ["pip", "install", "--quiet", f"--python={directory}/python3"]
    subprocess.run([directory / "uv", *install, "-r", EXAMPLE / "requirements.txt"], check=True)
    return directory


@pytest.fixture
def run_verifiers(server, programs, tmp_path):
    """Return a function that runs tasks with the example, and returns their rollouts by name."""
    records = tmp_path / "records.jsonl"
    env = clean_env(HOME=str(tmp_path), ACCORD_URL=server.url, MODEL_KEY="none")
    with_modules = ["env", f"PYTHONPATH={EXAMPLE}:{Path(__file__).parent}"]

    def run(tasks, model_url):
        (tmp_path / "tasks.json").write_text(json.dumps(tasks))
        docker = [sys.executable, "-m", "accord", "docker", "--memory=512M", f"--records={records}"]
        docker += [f"--forward={FIRST_PORT}-{LAST_PORT}", "--"]
        options = {
            "env.agent.runtime.first-port": FIRST_PORT,
            "env.agent.runtime.last-port": LAST_PORT,
            "client.base-url": model_url,
            "client.api-key-var": "MODEL_KEY",
            "model": "scripted",
            "num-rollouts": 1,
            "output-dir": tmp_path,
            "run.dir": "run",
        }
        argv = [programs / "vf-run", "verifiers_tasks", "@", EXAMPLE / "accord.toml"]
        argv += [str(word) for name, value in options.items() for word in (f"--{name}", value)]
        subprocess.run([*docker, *with_modules, *argv], cwd=tmp_path, env=env, check=False)

        argv = [programs / "python3", "-m", "verifiers_tasks", tmp_path / "run/traces.jsonl"]
        argv = [*with_modules, f"ACCORD_DOCKER_RECORDS={records}", *argv]
        return json.loads(subprocess.check_output(argv, env=env))

    return run


def make_task(name, model, **fields):
    prompt = f"Fix mean.py, {model}."
    return {"name": name, "prompt": prompt, "image": IMAGE, "test_command": TEST_COMMAND, **fields}


def test_verifiers_rewards_only_the_right_model(run_verifiers):
    with serve_model(SCRIPTS) as url:
        rollouts = run_verifiers([make_task(model, model) for model in SCRIPTS], url)

    assert rollouts == {model: {"reward": REWARDS[model], "error": None} for model in SCRIPTS}


def test_verifiers_masks_a_rollout_that_is_lost_during_its_test(run_verifiers, server):
    """Its own Docker runtime would take the failure of ``docker exec`` for that of the test."""
    script = f"""
import socket
socket.create_connection(("{HOST}", {LAST_PORT})).recv(1)
"""
    tasks = [
        make_task(name, "right-model", test_command=["python3", "-c", script], catches_errors=flag)
        for name, flag in (("raises", False), ("catches", True))
    ]

    with (
        socket.create_server(("127.0.0.1", LAST_PORT)) as listener,
        serve_model(SCRIPTS) as url,
        ThreadPoolExecutor() as pool,
    ):
        listener.settimeout(900)
        harness = pool.submit(run_verifiers, tasks, url)
        with listener.accept()[0], listener.accept()[0]:  # both tests are running
            kill_executor(server)
            rollouts = harness.result()

    assert rollouts["catches"] == {"reward": None, "error": None}
    assert rollouts["raises"]["reward"] is None
    assert re.fullmatch(
        r"SandboxError: .*\[caused_by=infrastructure\]", rollouts["raises"]["error"]
    )


def test_verifiers_gives_0_to_an_agent_that_destroys_its_container(run_verifiers):
    with serve_model({"greedy-model": ["python3 -c 'b\"x\" * (1 << 30)'"]}) as url:
        rollouts = run_verifiers([make_task("greedy", "greedy-model")], url)

    assert rollouts["greedy"]["reward"] == 0
    assert rollouts["greedy"]["error"].endswith("[caused_by=workspace]")
