"""swebench, mini-swe-agent and SWE-ReX, unmodified, report under ``accord docker`` what they do on Docker."""

from __future__ import annotations

import json
import re
import shutil
import statistics
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from accord.executor.containers import DIRECTORY_NAME
from tests.release.apps.docker.harnesses import (
    MODEL,
    OFFLINE_ENV,
    SWEREX_VERSION,
    Attempt,
    install_harnesses,
    read_report,
    serve_model,
    write_inputs,
)
from tests.release.docker_engine import open_engine
from tests.support.chaos.network import Network
from tests.support.images import push_image, run_registry
from tests.support.repository_images import INSTANCES, build_image_with_package, build_images
from tests.support.running_cluster import RunningCluster
from tests.support.running_server import RunningServer, clean_env
from tests.support.waiting import poll_until

pytestmark = [pytest.mark.timeout(3600), pytest.mark.requires("mounts", "docker")]

KINDS = ("gold", "empty", "wrong")
ATTEMPTS = [Attempt(instance, kind) for instance in INSTANCES for kind in KINDS]
SWEREX_IMAGE = "example/marshmallow-with-swerex:latest"
"""In other images SWE-ReX downloads its server, and the tests' Docker has no route to the internet."""
WORKERS = 8
SLOW_TEST_SECONDS = 20
HARNESS_TIMEOUT_SECONDS = 1200


class Backend:
    """Runs harnesses on one engine."""

    def __init__(self, name, *prefix, **env):
        self.name = name
        self._prefix = prefix
        self._env = {**OFFLINE_ENV, **env}

    def run(self, directory, program, *arguments, check=True, **env):
        result = subprocess.run(
            [*self._prefix, install_harnesses() / program, *arguments],
            cwd=directory,
            env=clean_env(HOME=str(directory), **self._env, **env),
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            timeout=HARNESS_TIMEOUT_SECONDS,
            check=False,
        )
        sys.stderr.write(result.stderr)
        if check:
            result.check_returncode()
        return result


def on_accord(server, *options):
    prefix = [sys.executable, "-m", "accord", "docker", *options, "--"]
    return Backend("accord", *prefix, ACCORD_URL=server.url)


def on_docker(engine, *prefix):
    return Backend("docker", *prefix, DOCKER_HOST=engine.env["DOCKER_HOST"])


@pytest.fixture(scope="module")
def registry(tmp_path_factory):
    build_images()
    directory = tmp_path_factory.mktemp("registry")
    with run_registry(directory) as address:
        for instance in INSTANCES:
            push_image(instance.source, address, instance.name)
        with_swerex = build_image_with_package(INSTANCES[0], "swe-rex", SWEREX_VERSION)
        push_image(with_swerex, address, SWEREX_IMAGE)
        yield address
    shutil.rmtree(directory)


@pytest.fixture(scope="module")
def engine(registry):
    with ExitStack() as after_engine, open_engine() as running:
        for name in (SWEREX_IMAGE, *(instance.name for instance in INSTANCES)):
            running.docker("pull", f"{registry}/{name}", seconds=HARNESS_TIMEOUT_SECONDS)
            running.docker("tag", f"{registry}/{name}", name)
        network = Network()
        after_engine.callback(network.remove)
        running.isolate(network)
        yield running


@pytest.fixture(scope="module")
def server(tmp_path_factory, registry):
    running = RunningServer(
        tmp_path_factory.mktemp("server") / "data",
        ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry}",
    )
    running.start()
    yield running
    running.stop()
    delete_image_caches(running.data)


@pytest.fixture
def cluster(tmp_path, registry):
    running = RunningCluster(
        tmp_path / "cluster",
        ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry}",
        ACCORD_WORKSPACES_USER_SHARE="1",
    )
    try:
        running.start()
        yield running
    finally:
        running.stop()
        delete_image_caches(running.directory)


def delete_image_caches(directory):
    for cache in list(directory.rglob(f"{DIRECTORY_NAME}/images")):
        shutil.rmtree(cache)


def list_ids(kind, attempts=ATTEMPTS):
    return sorted(attempt.id for attempt in attempts if attempt.kind == kind)


def score(backend, directory, predictions):
    backend.run(directory, "swebench", "eval", "data", "-p", predictions)
    report = read_report(directory)
    assert report["resolved_ids"] == list_ids("gold")
    assert report["unresolved_ids"] == list_ids("wrong")
    assert report["empty_patch_ids"] == list_ids("empty")
    return report


def test_swebench_writes_dockers_report(engine, server, tmp_path):
    def evaluate(backend):
        write_inputs(tmp_path / backend.name, ATTEMPTS)
        return score(backend, tmp_path / backend.name, "preds.json")

    assert evaluate(on_docker(engine)) == evaluate(on_accord(server, "--ignore-cap-add"))


def test_mini_swe_agent_sees_dockers_output_and_gets_its_score(engine, server, tmp_path):
    def solve(backend):
        directory = tmp_path / backend.name
        write_inputs(directory, ATTEMPTS)
        options = ["--subset", "data", "--split", "test", "-m", MODEL, "-w", "2", "-o", "rollouts"]
        # As in the guide. On a busy machine, the first pull takes longer than the default of 120 s.
        options += ["-c", "swebench.yaml", "-c", "environment.pull_timeout=1800"]
        options += ["-c", "model.context_window=131072"]
        with serve_model({attempt.id: attempt.list_commands() for attempt in ATTEMPTS}) as url:
            backend.run(directory, "mini-extra", "swebench", *options, HOSTED_VLLM_API_BASE=url)
        conversations = {
            path.name: [message["content"] for message in json.loads(path.read_text())["messages"]]
            for path in directory.glob("rollouts/*/*.traj.json")
        }
        assert len(conversations) == len(ATTEMPTS)
        return conversations, score(backend, directory, "rollouts/preds.json")

    assert solve(on_docker(engine)) == solve(on_accord(server, "--ignore-cap-add"))


def test_swerex_sees_dockers_output(engine, server, tmp_path):
    def observe(backend):
        directory = tmp_path / backend.name
        write_inputs(directory, [Attempt(INSTANCES[0], kind) for kind in KINDS])
        backend.run(directory, "python3", Path(__file__).with_name("swerex_agent.py"), SWEREX_IMAGE)
        observations = json.loads((directory / "observations.json").read_text())
        assert [seen["resolved"] for seen in observations] == [True, False, False]
        return observations

    assert observe(on_docker(engine, *engine.enter_network)) == observe(on_accord(server))


def test_in_a_failing_cluster_each_instance_has_its_result_or_is_named_as_lost(cluster, tmp_path):
    """A gateway restarts during the first eight instances, and an executor dies during the next eight."""
    attempts = [
        Attempt(instance, kind, repetition)
        for repetition in range(6)
        for instance in INSTANCES
        for kind in ("gold", "wrong")
    ]
    write_inputs(tmp_path, attempts, SLOW_TEST_SECONDS)
    backend = on_accord(cluster, "--ignore-cap-add", "--memory", "1G")
    argv = ["swebench", "eval", "data", "-p", "preds.json", "-j", str(WORKERS)]

    def wait_until_testing(count):
        def have_started():
            assert not harness.done(), harness.result()
            return len(list(tmp_path.glob("logs/**/eval.sh"))) >= count

        poll_until(have_started, HARNESS_TIMEOUT_SECONDS)

    with ThreadPoolExecutor() as pool:
        harness = pool.submit(backend.run, tmp_path, *argv, check=False)
        wait_until_testing(WORKERS)
        cluster.accord("kill", "gateway-1")
        cluster.accord("start", "gateway-1")
        wait_until_testing(2 * WORKERS)
        workspaces = cluster.get("/api/v1/workspaces")[1]["items"]
        cluster.accord("kill", statistics.mode(each["executor"] for each in workspaces))
        result = harness.result()

    lost = set(re.findall(r"accord docker: lost container sweb\.eval\.(\S+)\.run ", result.stderr))
    assert lost or "accord docker: recovering container" in result.stderr
    assert (result.returncode != 0) == bool(lost)
    assert len(lost) <= WORKERS
    assert not lost & {attempt.id for attempt in attempts[:WORKERS]}
    report = read_report(tmp_path)
    assert set(report["error_ids"]) <= lost
    scored = [attempt for attempt in attempts if attempt.id not in report["error_ids"]]
    assert report["resolved_ids"] == list_ids("gold", scored)
    assert report["unresolved_ids"] == list_ids("wrong", scored)

    # The same command evaluates only the instances that have no report yet.
    backend.run(tmp_path, *argv)
    report = read_report(tmp_path)
    assert report["resolved_ids"] == list_ids("gold", attempts)
    assert report["unresolved_ids"] == list_ids("wrong", attempts)
