"""An episode under ``accord docker`` meets the end of its executor, at every point."""

from __future__ import annotations

import random  # noqa: TID251  # the run's seed sets it for each test
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import NamedTuple

import docker
import pytest

from accord.client import Client
from accord.client.workspaces import WorkspaceClient
from tests.support.accord_docker import open_daemon
from tests.support.fake_registry import run_fake_registry
from tests.support.images import busybox_layer, entry, make_tar
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

# docker-py leaves the sockets of streams to the garbage collector.
pytestmark = [
    pytest.mark.timeout(600),
    pytest.mark.requires("uid range"),
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
]

DESCRIBE = "cd /repo; find . | sort | xargs stat -c '%N %a %u %g %h %Y'; cat log copied"
STEPS = (
    "mkdir /repo; echo 1 >> /repo/log",
    make_tar([entry("copied", "content", mode=0o640, uid=5, gid=6)]),
    "cd /repo; echo 2 >> log; echo a; sleep 0.2; echo b >&2; ln log hard; ln -s log soft; exit 3",
    "cd /repo; echo 3 >> log; chown 7:8 log; chmod 751 log; touch -h -t 200102030405 . *",
    DESCRIBE,
)
"""Each is a command, or an archive to copy in."""
SLOW_STEP = 2
MAX_DELAY_SECONDS = 0.3
"""A little longer than any step takes."""


class Fault(NamedTuple):
    """A signal for the executor, around a step. Without a delay, it follows the previous checkpoint."""

    number: signal.Signals
    step: int
    delay: float | None


@contextmanager
def run_server(directory):
    with run_fake_registry() as registry:
        registry.publish("latest", make_tar(busybox_layer()))
        running = RunningServer(
            directory / "data", ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry.address}"
        )
        running.start()
        try:
            yield running
        finally:
            running.stop()


@pytest.fixture
def server(tmp_path):
    """Each test has its own, because Boot waits longer after each crash of a service."""
    with run_server(tmp_path) as running:
        yield running


def perform(container, step):
    try:
        if isinstance(step, bytes):
            return container.put_archive("/repo", step)
        return container.exec_run(["sh", "-c", step], demux=True)
    except docker.errors.APIError:
        return None


def run_episode(server, fault=None):
    """Return each step's result, and the events that were recorded by the time of the last."""
    with (
        open_daemon(server.url, "--memory", "64M") as daemon,
        closing(docker.DockerClient(daemon.host)) as engine,
        Client(server.url) as client,
    ):
        container = engine.containers.run("test", "sleep 2h", detach=True)
        api = WorkspaceClient(client)
        pid = server.pids()["executor"]

        results = []
        for number, step in enumerate(STEPS):
            if fault is None or fault.step != number:
                results.append(perform(container, step))
                continue

            if fault.delay is None:
                poll_until(lambda: api.list_all()[0].checkpoint_current)
            timer = threading.Timer(fault.delay or 0, server.kill, ("executor", fault.number))
            timer.start()
            if fault.delay is None:
                server.wait_replaced("executor", pid)
            results.append(perform(container, step))
            timer.join()

        events = set(daemon.list_events())
        daemon.finish()

    if fault:
        server.wait_replaced("executor", pid)
    return results, events


@pytest.fixture(scope="module")
def undisturbed(tmp_path_factory):
    with run_server(tmp_path_factory.mktemp("undisturbed")) as running:
        results, events = run_episode(running)

    assert not events
    assert results[-1].output[0].endswith(b"1\n2\n3\ncontent")
    return results


@pytest.mark.parametrize("step", range(len(STEPS)))
def test_a_kill_while_the_model_thinks_changes_no_result(server, undisturbed, step):
    results, events = run_episode(server, Fault(signal.SIGKILL, step, None))

    assert results == undisturbed
    assert events == {"move"}


@pytest.mark.parametrize("step", range(len(STEPS)))
def test_a_planned_stop_changes_no_result(server, undisturbed, step):
    delay = random.uniform(0, MAX_DELAY_SECONDS)

    results, events = run_episode(server, Fault(signal.SIGTERM, step, delay))

    assert results == undisturbed
    assert "loss" not in events


@pytest.mark.parametrize("step", range(len(STEPS)))
def test_a_kill_at_any_moment_changes_no_result_or_is_a_recorded_loss(server, undisturbed, step):
    delay = random.uniform(0, MAX_DELAY_SECONDS) ** 2 / MAX_DELAY_SECONDS  # most steps are short

    results, events = run_episode(server, Fault(signal.SIGKILL, step, delay))

    assert results == undisturbed or "loss" in events


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_a_command_that_its_executor_interrupts_changes_no_result(server, undisturbed, number):
    results, events = run_episode(server, Fault(number, SLOW_STEP, MAX_DELAY_SECONDS / 2))

    assert results == undisturbed
    assert "loss" not in events


def test_a_command_runs_once_if_its_silent_executor_comes_back(server):
    with (
        open_daemon(server.url, "--memory", "64M") as daemon,
        closing(docker.DockerClient(daemon.host)) as engine,
        Client(server.url) as client,
        ThreadPoolExecutor() as pool,
    ):
        container = engine.containers.run("test", "sleep 2h", detach=True)
        perform(container, "echo 1 >> /log")
        poll_until(lambda: WorkspaceClient(client).list_all()[0].checkpoint_current)

        server.kill("executor", signal.SIGSTOP)
        try:
            result = pool.submit(perform, container, "echo 2 >> /log; cat /log")
            poll_until(daemon.read_records, 120)
        finally:
            server.kill("executor", signal.SIGCONT)

        assert result.result() == (0, (b"1\n2\n", None))
        assert daemon.list_events() == ["move"]
        assert daemon.read_delays()
