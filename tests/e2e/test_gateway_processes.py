"""A gateway with several processes, which is the default only on machines with eight cores or more."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx
import psutil
import pytest

from accord.client import Client
from tests.support.command_line import accord
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

STREAMS_PER_USER = 4
"""A fifth of ``gateway.concurrency``."""


@pytest.fixture
def running(tmp_path: Path) -> Iterator[RunningServer]:
    (tmp_path / "data").mkdir()
    server = RunningServer(
        tmp_path / "data",
        ["--gateway-tokens", "--slots", "1"],
        ACCORD_GATEWAY_PROCESSES="2",
        ACCORD_GATEWAY_CONCURRENCY=str(5 * STREAMS_PER_USER),
    )
    yield server
    server.stop()


def create_token(server: RunningServer, user: str) -> str:
    options = ("--user", user, "--role", "submitter", "--data", str(server.data))
    return accord(None, "token", "create", *options).stdout.decode().strip()


@contextmanager
def frozen(process: psutil.Process) -> Iterator[None]:
    """Stop a process during the block, so that the other one accepts all connections."""
    process.suspend()
    try:
        poll_until(lambda: process.status() == psutil.STATUS_STOPPED)
        yield
    finally:
        process.resume()


def test_a_users_limit_holds_across_processes_and_survives_a_crash(running: RunningServer) -> None:
    tokens = {user: create_token(running, user) for user in ("ann", "bob")}
    running.start()
    first, second = psutil.Process(running.pids()["gateway"]).children()
    tasks: dict[str, str] = {}
    for user, other in (("ann", second), ("bob", first)):
        with frozen(other), Client(running.url, token=tokens[user]) as client:
            assert client.run(execute="echo hello").stdout == "hello\n"
            tasks[user] = client.submit(execute=["true"], requires={"tags": ["nowhere"]}).id

    with ExitStack() as streams:
        http = streams.enter_context(httpx.Client(base_url=running.url, timeout=60))

        def open_stream(user: str) -> int:
            path = f"/api/v1/tasks/{tasks[user]}/events"
            headers = {"Authorization": f"Bearer {tokens[user]}"}
            return streams.enter_context(http.stream("GET", path, headers=headers)).status_code

        with frozen(second):
            assert {open_stream("ann") for _ in range(STREAMS_PER_USER)} == {200}
        with frozen(first):
            assert (open_stream("ann"), open_stream("bob")) == (429, 200)
        first.kill()
        poll_until(
            lambda: open_stream("ann") == 200, description="the dead process's slots are free"
        )


def test_a_planned_stop_also_ends_a_process_that_is_still_starting(running: RunningServer) -> None:
    create_token(running, "ann")
    running.start()
    master = psutil.Process(running.pids()["gateway"])
    workers = master.children()
    workers[0].kill()
    poll_until(lambda: set(master.children()) - set(workers), description="it has a successor")
    assert running.stop() == 0
