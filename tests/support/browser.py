"""A real browser. The tiers that need one turn these generators into fixtures."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from playwright.sync_api import Browser, ConsoleMessage, Page, expect, sync_playwright

from tests.support.absent import absent
from tests.support.platforms import RunningPlatform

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


def launch_browser() -> Iterator[Browser]:
    """Yield Chromium; where it is absent the tests are skipped, but fail under CI."""
    if not CHROMIUM.exists():
        absent(f"{CHROMIUM} is not there. make deps-system installs it.")
    expect.set_options(timeout=PATIENCE)
    with sync_playwright() as playwright:
        launched = playwright.chromium.launch(executable_path=CHROMIUM, args=FLAGS)
        yield launched
        launched.close()


def open_page(browser: Browser, platform: RunningPlatform) -> Iterator[Page]:
    """Yield a page of the platform's site. Whatever the console says of an error fails the test."""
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
