"""The e2e tier: a real platform, used only through its public interfaces, and a real browser."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page

from accord.cli.admin.launcher import free_ports
from accord.client import Client
from tests.support.browser import launch_browser, open_page
from tests.support.platforms import RunningPlatform
from tests.support.uids import SHARED_PLATFORM_UID


@pytest.fixture(scope="package")
def platform(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningPlatform]:
    """``accord up``, shared by the tests of a worker. A test that stops or kills it needs its own."""
    ports = zip(("judicator", "executor"), free_ports(2), strict=True)
    options = [f"--{service}-metrics-port={port}" for service, port in ports]
    data = tmp_path_factory.mktemp("platform") / "data"
    running = RunningPlatform(data, options, ACCORD_EXECUTOR_FIRST_UID=str(SHARED_PLATFORM_UID))
    running.start()
    running.restore()
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def _idle_platform(request: pytest.FixtureRequest) -> Iterator[None]:
    """No test leaves a task behind that would hold a slot of the next."""
    used = request.getfixturevalue("platform") if "platform" in request.fixturenames else None
    yield
    if used:
        used.cancel_open_tasks()


@pytest.fixture
def client(platform: RunningPlatform) -> Iterator[Client]:
    with Client(platform.url) as opened:
        yield opened


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    yield from launch_browser()


@pytest.fixture
def page(browser: Browser, platform: RunningPlatform) -> Iterator[Page]:
    yield from open_page(browser, platform)
