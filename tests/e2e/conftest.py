"""The e2e tier: a real platform, used only through its public interfaces, and a real browser."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from accord.cli.admin.launcher import free_ports
from accord.client import Client
from tests.support.absent import absent
from tests.support.platforms import RunningPlatform
from tests.support.uids import SHARED_PLATFORM_UID

if TYPE_CHECKING:
    from playwright.sync_api import Browser, ConsoleMessage, Page

CHROMIUM = Path("/usr/bin/chromium")
SHARED_HOST = "lab.test"
"""A name of this machine that browsers do not know for it, as others use one in their network."""
FLAGS = [
    f"--host-resolver-rules=MAP {SHARED_HOST} 127.0.0.1",
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
PATIENCE = 40_000  # milliseconds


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
    """Chromium; where it is absent the tests are skipped, but fail under CI."""
    if not CHROMIUM.exists():
        absent(f"{CHROMIUM} is not there. make deps-system installs it.")
    from playwright.sync_api import expect, sync_playwright

    expect.set_options(timeout=PATIENCE)
    with sync_playwright() as playwright:
        launched = playwright.chromium.launch(executable_path=CHROMIUM, args=FLAGS)
        yield launched
        launched.close()


@pytest.fixture
def page(browser: Browser, platform: RunningPlatform) -> Iterator[Page]:
    """A page of the platform's site. Whatever the console says of an error fails the test."""
    context = browser.new_context(base_url=platform.url)
    context.set_default_timeout(PATIENCE)
    opened = context.new_page()
    errors: list[str] = []
    opened.on("pageerror", lambda error: errors.append(str(error)))
    opened.on("console", lambda said: errors.append(said.text) if _faulty(said) else None)
    yield opened
    context.close()
    assert errors == []


def _faulty(said: ConsoleMessage) -> bool:
    """Whether a script or the policy failed; a refused form is told by its page."""
    return said.type == "error" and not said.text.startswith("Failed to load resource")
