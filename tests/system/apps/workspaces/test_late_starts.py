"""What E2B's clients see if a command cannot start in time. It must neither time out nor run later."""

from __future__ import annotations

import asyncio
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import e2b
import httpx
import pytest
from e2b_code_interpreter import Sandbox

from accord.client import Client
from accord.client.workspaces import WorkspaceClient
from tests.support.fake_registry import digest_of, run_fake_registry, stall
from tests.support.images import busybox_layer, entry, make_tar
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

BASH = entry("bin/bash", '#!/bin/sh\n[ $1 = -l ] && shift\nexec /bin/sh "$@"\n', mode=0o755)
INFRASTRUCTURE = r".*\[caused_by=infrastructure\]"


@pytest.fixture(scope="module")
def registry():
    with run_fake_registry() as server:
        yield server


@pytest.fixture(scope="module")
def server(tmp_path_factory, registry):
    require("uid range")
    running = RunningServer(
        tmp_path_factory.mktemp("late") / "data",
        ["--compat"],
        ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry.address}",
        ACCORD_WORKSPACES_USER_SHARE="1",
        ACCORD_EXECUTOR_ENVIRONMENT_BYTES="70M",
    )
    running.start()
    running.restore()
    yield running
    running.stop()


@pytest.fixture
def api(server, monkeypatch):
    for name in ("API_URL", "SANDBOX_URL"):
        monkeypatch.setenv(f"E2B_{name}", server.url)
    monkeypatch.setenv("E2B_API_KEY", "e2b_00")
    with Client(server.url) as client:
        yield WorkspaceClient(client)


@pytest.fixture
def evicted(api, registry):
    """Return an idle sandbox that has to pull its image again, from a registry that hangs."""

    def create():
        layer = make_tar([BASH, entry("data", os.urandom(24 << 20))])
        tag = digest_of(layer)[-8:]
        registry.publish(tag, make_tar(busybox_layer()), layer)
        return api.create(f"a/b:{tag}", memory=64 << 20).id, layer

    workspace, layer = create()
    api.pause(workspace)
    api.delete(create()[0])  # the cache has room for only one
    registry.may_continue.clear()
    registry.faults[digest_of(layer)] = [stall]

    with Sandbox.connect(workspace) as box:
        yield box
        registry.may_continue.set()
    assert len(registry.downloads[digest_of(layer)]) == 2, "the second pull did not go on"


@contextmanager
def hanging(server, service):
    pid = server.kill(service, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def has_run(box):
    return box.commands.run("test -e /tmp/ran && echo yes; true").stdout == "yes\n"


def test_a_command_fails_in_time_while_its_image_is_pulled_and_never_starts(evicted, registry):
    message = "has not started.* Pulling docker.io/a/b" + INFRASTRUCTURE
    with pytest.raises(e2b.RateLimitException, match=message):
        # The last attempt begins before the executor has first stored the pull's progress.
        evicted.commands.run(": >/tmp/ran", timeout=4)

    registry.may_continue.set()
    assert not has_run(evicted)


def test_requests_whose_clients_have_hung_up_never_start(evicted, registry, server):
    async def run_command():
        box = await e2b.AsyncSandbox.connect(evicted.sandbox_id)
        await box.commands.run(": >/tmp/ran", request_timeout=0.5)

    with pytest.raises(e2b.TimeoutException):
        asyncio.run(run_command())
    with pytest.raises(httpx.TimeoutException):
        evicted.files.write("/tmp/ran", "text", request_timeout=0.5)
    url = f"{server.url}/api/v1/workspaces/{evicted.sandbox_id}/files?path=/tmp/ran"
    with pytest.raises(httpx.TimeoutException):
        httpx.put(url, content=bytes(80_000), timeout=0.6, trust_env=False)
    poll_until(lambda: list_progress(server))

    registry.may_continue.set()
    assert not has_run(evicted)


def list_progress(server):
    items = server.get("/api/v1/workspaces")[1]["items"]
    return [item["pull_progress"] for item in items if item["pull_progress"]]


def test_a_command_that_started_late_does_not_time_out_like_a_slow_one(evicted, registry, server):
    with ThreadPoolExecutor() as pool:
        # The pull and the container's start must fit into the first half of the timeout.
        late = pool.submit(evicted.commands.run, "sleep 600", timeout=20)
        poll_until(lambda: list_progress(server))  # the first report comes after two seconds
        registry.may_continue.set()
        with pytest.raises(e2b.SandboxException, match="had to wait" + INFRASTRUCTURE) as raised:
            late.result()
    assert not isinstance(raised.value, e2b.TimeoutException)

    with pytest.raises(e2b.TimeoutException):
        evicted.commands.run("sleep 600", timeout=4)


@pytest.mark.usefixtures("api")
@pytest.mark.parametrize("service", ["executor", "judicator"])
def test_a_command_fails_in_time_while_a_service_hangs_and_does_not_start_later(server, service):
    with Sandbox.create() as box:
        box.commands.run("true")
        with (
            hanging(server, service),
            pytest.raises(e2b.SandboxException, match=INFRASTRUCTURE) as raised,
        ):
            box.commands.run(": >/tmp/ran", timeout=6)

        assert not isinstance(raised.value, e2b.TimeoutException)
        assert not has_run(box)
