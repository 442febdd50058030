"""The website beyond its main paths: accessibility of every page, live updates, and large batches."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Literal

import pytest
from axe_playwright_python.sync_playwright import Axe
from examples.run import BatchExample, Server, evaluate_batch, load_examples, start_example
from msgspec.structs import replace
from playwright.sync_api import Browser, Page, Route, expect

from accord.client import Batch, Client, spec
from tests.e2e import test_website
from tests.e2e.test_website import BATCH_TIMEOUT_MS, open_form, wait_for_batch_end
from tests.support.browser import launch_browser, open_page, skip_api_reference
from tests.support.paths import ROOT
from tests.support.running_server import RunningServer

stuck = test_website.stuck

SCHEMES_AND_WIDTHS: list[tuple[Literal["light", "dark"], int]] = [("light", 1280), ("dark", 375)]
"""A desktop and a phone, in pixels."""


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    yield from launch_browser()


@pytest.fixture
def page(browser: Browser, server: RunningServer) -> Iterator[Page]:
    yield from open_page(browser, server)


@pytest.mark.timeout(600)  # thirty pages, each checked against a thousand rules
def test_every_page_passes_accessibility_checks(browser: Browser, server: RunningServer) -> None:
    with Client(server.url) as client:
        wrong = client.run(
            "print(1)\nprint(3)", language="python", expected={"type": "lines", "text": "1\n2\n"}
        )
        raised = client.run("print(1 / 0)", language="python")
        template = spec(execute="echo {n}; echo no >&2; exit {n}")
        sweep = client.create_batch(template=template, parameters={"n": {"range": [0, 2]}})
        client.wait_batch(sweep.id)
        client.put_problem("sum", {"groups": [{"cases": [{"stdin": "1 2", "expected": "3"}]}]})
        client.add_students("algo", ["sam"])
        client.put_assignment("algo/sum")

    tabs = [
        f"courses/algo/assignments/sum?tab={tab}"
        for tab in ("submissions", "extensions", "rules", "statement")
    ]
    names = (
        *tabs,
        "courses/algo/scores?problem=sum",
        "",
        "?period=hour",
        "submit",
        "tasks",
        "batches",
        "batches/new",
        f"batches/{sweep.id}",
        "problems",
        "courses",
        "dead-letters",
        "executors",
        "pools",
    )
    tasks = (f"tasks/{wrong.id}", f"tasks/{raised.id}", f"tasks/{wrong.id}/retry")

    failures = []
    for scheme, width in SCHEMES_AND_WIDTHS:
        with browser.new_context(base_url=server.url, color_scheme=scheme) as context:
            page = context.new_page()
            page.set_viewport_size({"width": width, "height": 740})
            # Live parts must stand still while they are checked.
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
                failures += [
                    (scheme, path, violation["id"], violation["nodes"][0]["html"])
                    for violation in violations
                ]

    assert failures == []


EXAMPLES = ROOT / "examples"


WRONG_EXPECTATIONS: list[dict[str, Any]] = [
    {"status": "cancelled"},
    {"counts": {"success": 63}},
    {"reduce": "run_failed"},
    {"first_line": "64 of 64"},
    {"outputs": ("mandelbrot.png", "other.png")},
]


def test_the_mandelbrot_example_is_seen_to_grow_and_ends_as_an_image(
    page: Page, server: RunningServer
) -> None:
    example = load_examples(EXAMPLES)["mandelbrot"]
    assert isinstance(example, BatchExample)
    with Client(server.url) as client:
        wait = start_example(
            Server(client.url, "", "auto"), client, EXAMPLES / "mandelbrot", example
        )
        (batch,) = client.batches(search="mandelbrot")

        page.goto(f"/batches/{batch.id}")
        page.evaluate("window.neverLoadedAnew = true")
        page.locator("[role=progressbar]:not([aria-valuenow='0'])").wait_for(
            timeout=BATCH_TIMEOUT_MS
        )
        assert page.evaluate("window.neverLoadedAnew")

        outcome = wait()
        assert outcome.as_expected, outcome
        for wrong in WRONG_EXPECTATIONS:
            other = replace(example, expect=replace(example.expect, **wrong))
            assert not evaluate_batch(client, other, client.batch(batch.id)).as_expected

    wait_for_batch_end(page)
    picture = page.get_by_role("img", name="mandelbrot.png")
    assert picture.evaluate("image => image.decode().then(() => image.naturalWidth)") == 768
    expect(page.locator("#status")).to_have_text("done")
    expect(page.locator("#result").get_by_text("64 of 64 tiles")).to_be_visible()
    expect(page.get_by_role("link", name="64 success")).to_be_visible()


def test_live_updates_match_server_rendering(
    browser: Browser, page: Page, server: RunningServer, stuck: Batch
) -> None:
    with browser.new_context(base_url=server.url, java_script_enabled=False) as context:
        plain = context.new_page()
        plain.goto(f"/batches/{stuck.id}")
        served = plain.locator("[role=progressbar]").evaluate("bar => bar.outerHTML")
        numbers = plain.locator("#live ul").inner_text()
        reason = plain.locator("#explanation").inner_text()

    def serve_stale(route: Route) -> None:
        response = route.fetch()
        body = response.text()
        for fragment in ('aria-valuenow="3"', 'width="500"', ">2</span> success", reason):
            assert fragment in body
            body = body.replace(fragment, re.sub(r"\d+", "1", fragment))
        route.fulfill(response=response, body=body)

    page.route(f"**/batches/{stuck.id}", serve_stale)
    page.goto(f"/batches/{stuck.id}")
    page.locator("[aria-valuenow='3']").wait_for()
    assert page.locator("[role=progressbar]").evaluate("bar => bar.outerHTML") == served
    assert page.locator("#live ul").inner_text() == numbers
    assert page.locator("#explanation").inner_text() == reason


def test_a_quorum_is_asked_for_and_agreement_is_seen_also_on_a_phone(page: Page) -> None:
    open_form(page)
    page.get_by_label("Source").fill(
        "import os\nprint(1 + 1e-12 * int(os.environ['ACCORD_REPLICA']))\n"
    )
    page.get_by_text("Redundancy:").click()
    page.get_by_label("Quorum").fill("2")
    page.get_by_label("Run on").select_option("any executor")
    page.get_by_label("Compare replicas").select_option("numbers with tolerance")
    page.get_by_label("Tolerance").fill("1e-9")

    page.get_by_role("button", name="Run", exact=True).click()
    page.locator("#verdict").wait_for()
    page.get_by_role("link", name="Link to this run").click()
    rows = page.get_by_role("table").get_by_role("row").filter(has_text="agrees")
    expect(rows).to_have_count(2)
    expect(rows.filter(has_text="canonical")).to_have_count(1)
    expect(page.locator("main")).to_contain_text("2 of 2 must agree")

    page.set_viewport_size({"width": 360, "height": 740})
    overflow = "document.documentElement.scrollWidth - document.documentElement.clientWidth"
    assert page.evaluate(overflow) == 0

    with page.expect_download() as download:
        rows.first.get_by_role("link").click()
    assert float(download.value.path().read_text()) == pytest.approx(1)


def test_failing_parameters_lead_to_their_task(page: Page, stuck: Batch) -> None:
    page.goto("/batches?live=true")
    page.get_by_role("link", name="stuck").first.click()
    page.locator("#failing").get_by_role("link", name="n=2").click()
    expect(page.locator("main")).to_contain_text("exit code 1")
    page.get_by_role("link", name="its batch").click()
    page.wait_for_url(f"**/batches/{stuck.id}")


def test_task_list_updates_live_and_filters_by_status_and_local_time(
    browser: Browser, server: RunningServer
) -> None:
    with browser.new_context(base_url=server.url, timezone_id="Asia/Tokyo") as context:
        page = context.new_page()
        page.goto("/tasks?search=comes+later")
        page.get_by_label("Added after").fill("2020-01-01T09:00")
        page.get_by_text("any status").click()
        for status in ("success", "runtime error"):
            page.get_by_role("checkbox", name=status).check()
        page.get_by_role("button", name="Filter").click()
        page.wait_for_url(lambda url: "since=2020-01-01T00%3A00" in url)
        expect(page.get_by_label("Added after")).to_have_value("2020-01-01T09:00")
        with Client(server.url) as client:
            for code in (0, 1):
                client.submit(f"raise SystemExit({code})", language="python", name="comes later")
        expect(page.locator("#list").get_by_text("comes later")).to_have_count(2)


def test_batch_page_updates_without_reload(page: Page, server: RunningServer) -> None:
    with Client(server.url) as client:
        batch = client.create_batch(tasks=[], open=True, name="open")
        page.clock.install()
        page.goto(f"/batches/{batch.id}")
        page.get_by_text("receiving").wait_for()
        page.evaluate("window.neverLoadedAnew = true")
        page.clock.fast_forward(6_000)
        client.extend_batch(batch.id, [spec(execute="true", name="a later one")])
        page.locator("#tasks").get_by_role("link", name="a later one").wait_for()
        assert page.evaluate("window.neverLoadedAnew")
        client.close_batch(batch.id)
        wait_for_batch_end(page)
        expect(page.locator("#status")).to_have_text("done")


def test_a_live_page_says_when_it_is_not_up_to_date(page: Page) -> None:
    page.goto("/tasks")
    page.context.set_offline(True)
    expect(page.locator("#stale")).to_contain_text("not up to date")
    page.context.set_offline(False)
    expect(page.locator("#stale")).to_be_empty()


def test_a_page_is_light_or_dark_as_the_device_is(page: Page) -> None:
    skip_api_reference(page)
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme=scheme)
        for path in ("/tasks", "/api/swagger"):
            page.goto(path)
            assert page.evaluate("document.documentElement.dataset.bsTheme") == scheme
        expect(page.locator("html.dark-mode")).to_have_count(
            int(scheme == "dark")
        )  # for Swagger UI
