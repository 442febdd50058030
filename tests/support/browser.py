"""A real browser. The tiers that need one turn these generators into fixtures."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from playwright.sync_api import Browser, ConsoleMessage, Page, expect, sync_playwright

from tests.support.requirements import require
from tests.support.running_server import GatewayClient

CHROMIUM = Path("/usr/bin/chromium")


SHARED_HOST = "lab.test"
"""A host name that resolves to this machine but that the browser does not treat as localhost."""


CHROMIUM_FLAGS = [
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


TIMEOUT_MILLISECONDS = 90_000
"""Beside the cluster tests, the browser gets less than a tenth of a core."""


def launch_browser() -> Iterator[Browser]:
    """Yield Chromium. If it is missing, skip the test, or fail it under CI."""
    require(CHROMIUM)
    expect.set_options(timeout=TIMEOUT_MILLISECONDS)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=CHROMIUM_FLAGS)
        yield browser
        browser.close()


def open_page(browser: Browser, server: GatewayClient) -> Iterator[Page]:
    """Yield a page of the server's web UI. Any console error fails the test."""
    context = browser.new_context(base_url=server.url)
    context.set_default_timeout(TIMEOUT_MILLISECONDS)
    page = context.new_page()
    errors: list[str] = []
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on(
        "console",
        lambda message: errors.append(message.text) if _is_script_error(message) else None,
    )
    yield page
    context.close()
    assert errors == []


def sign_in(page: Page, token: str) -> None:
    page.goto("/sign-in")
    page.get_by_label("Token").fill(token)
    page.get_by_role("button", name="Sign in").click()
    page.get_by_role("button", name="Sign out").wait_for()


def skip_api_reference(page: Page) -> None:
    """Keep Swagger UI from listing the endpoints. That takes seconds of CPU time, and blocks navigation."""
    page.route(
        "**/swagger-ui-bundle.js", lambda route: route.fulfill(body="SwaggerUIBundle = Object")
    )


def _is_script_error(message: ConsoleMessage) -> bool:
    """Whether a script or the security policy failed. HTTP errors, such as a rejected form, do not count."""
    return message.type == "error" and not message.text.startswith("Failed to load resource")
