"""The slow checks of the website: accessibility of every page, and a large batch as it runs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from axe_playwright_python.sync_playwright import Axe
from examples.run import BatchExample, begin, load_examples, of_batch
from msgspec.structs import replace
from playwright.sync_api import Browser, Page, expect

from accord.client import Client
from tests.e2e.test_website import MINUTES, wait_until_over
from tests.support.browser import launch_browser, open_page
from tests.support.paths import ROOT
from tests.support.platforms import RunningPlatform


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    yield from launch_browser()


@pytest.fixture
def page(browser: Browser, platform: RunningPlatform) -> Iterator[Page]:
    yield from open_page(browser, platform)


@pytest.mark.timeout(600)  # thirty pages, each looked through by a thousand rules
def test_every_page_is_for_those_who_do_not_see_or_use_a_mouse_too(
    browser: Browser, platform: RunningPlatform
) -> None:
    with Client(platform.url) as client:
        wrong = client.run(
            "print(1)\nprint(3)", language="python", expected={"type": "lines", "text": "1\n2\n"}
        )
        raised = client.run("print(1 / 0)", language="python")
    names = ("", "submit", "tasks", "batches", "problems", "courses", "dead", "executors", "pools")
    tasks = (f"tasks/{wrong.id}", f"tasks/{raised.id}", f"tasks/{wrong.id}/retry")
    found = []
    for scheme in ("light", "dark"):
        with browser.new_context(base_url=platform.url, color_scheme=scheme) as context:
            page = context.new_page()
            # Live parts must stand still while they are looked through.
            page.add_init_script("window.fetch = () => new Promise(() => {})")
            for path in (
                *names,
                *tasks,
                "users",
                "judicators",
                "storage",
                "sign-in",
                "api/start",
                "none",
            ):
                page.goto(f"/{path}")
                violations = Axe().run(page).response["violations"]
                found += [(scheme, path, one["id"], one["nodes"][0]["html"]) for one in violations]
    assert found == []


EXAMPLES = ROOT / "examples"


WRONG: list[dict[str, Any]] = [
    {"status": "cancelled"},
    {"counts": {"success": 63}},
    {"finish": "run_failed"},
    {"first_line": "64 of 64"},
    {"kept": ("mandelbrot.png", "other.png")},
]


def test_the_mandelbrot_example_is_seen_to_grow_and_ends_as_a_picture(
    page: Page, platform: RunningPlatform
) -> None:
    example = load_examples(EXAMPLES)["mandelbrot"]
    assert isinstance(example, BatchExample)
    with Client(platform.url) as client:
        wait = begin(client, EXAMPLES / "mandelbrot", "mandelbrot", example)
        (batch,) = client.batches(text="mandelbrot")
        page.goto(f"/batches/{batch.id}")
        page.evaluate("window.neverLoadedAnew = true")
        page.locator("[role=progressbar]:not([aria-valuenow='0'])").wait_for(timeout=MINUTES)
        assert page.evaluate("window.neverLoadedAnew")
        outcome = wait()
        assert outcome.as_expected, outcome
        for wrong in WRONG:
            other = replace(example, expect=replace(example.expect, **wrong))
            assert not of_batch(client, other, client.batch(batch.id)).as_expected
    wait_until_over(page)
    picture = page.get_by_role("img", name="mandelbrot.png")
    assert picture.evaluate("image => image.decode().then(() => image.naturalWidth)") == 768
    expect(page.locator("#status")).to_have_text("done")
    expect(page.locator("#result").get_by_text("64 of 64 tiles")).to_be_visible()
    expect(page.get_by_role("link", name="64 success")).to_be_visible()
