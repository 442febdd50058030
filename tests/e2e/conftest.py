"""The e2e tier: a real server, used only through its public interfaces, and a real browser."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page

from accord.cli.admin.launcher import find_free_ports
from accord.client import Client
from tests.support.browser import launch_browser, open_page
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.uids import SHARED_SERVER_UID


@pytest.fixture(scope="package")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    """``accord up``, shared by the tests of a worker. A test that stops or kills it needs its own."""
    require("sandbox")
    ports = zip(("judicator", "executor"), find_free_ports(2), strict=True)
    options = [f"--{service}-metrics-port={port}" for service, port in ports]
    data = tmp_path_factory.mktemp("server") / "data"
    running = RunningServer(data, options, ACCORD_EXECUTOR_FIRST_UID=str(SHARED_SERVER_UID))
    running.start()
    running.restore()
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def _idle_platform(request: pytest.FixtureRequest) -> Iterator[None]:
    """Cancel leftover tasks, so that they do not hold a slot during the next test."""
    used = request.getfixturevalue("server") if "server" in request.fixturenames else None
    yield
    if used:
        used.cancel_open_tasks()


@pytest.fixture
def client(server: RunningServer) -> Iterator[Client]:
    with Client(server.url) as opened:
        yield opened


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    yield from launch_browser()


@pytest.fixture
def page(browser: Browser, server: RunningServer) -> Iterator[Page]:
    yield from open_page(browser, server)
