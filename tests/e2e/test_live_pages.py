"""The Run page, a task's page and a sweep show what happens now, for a user with a token."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.e2e.test_website import open_form, submit
from tests.support.browser import open_page
from tests.support.command_line import accord
from tests.support.requirements import require
from tests.support.running_server import RunningServer

LOOP = "print('start')\nimport signal\nsignal.pause()\n"


@pytest.fixture(scope="module")
def own_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    """A server with tokens and one slot, which a forgotten run would block."""
    require("sandbox")
    data = tmp_path_factory.mktemp("live")
    token = accord(None, "token", "create", "--user", "ada", "--data", str(data)).stdout
    running = RunningServer(data, ["--slots", "1"], ACCORD_GATEWAY_TOKENS="true")
    running.start()
    running.token = token.decode().strip()
    yield running
    running.stop()


@pytest.fixture
def page(browser: Browser, own_server: RunningServer) -> Iterator[Page]:
    for opened in open_page(browser, own_server):
        opened.goto("/sign-in")
        opened.get_by_label("Token").fill(own_server.token)
        opened.get_by_role("button", name="Sign in").click()
        opened.locator("body[data-user]").wait_for()
        yield opened


def press_twice(page: Page, keys: str) -> None:
    """Send a shortcut twice before the first has an answer."""
    key = f"{{key: '{keys}', ctrlKey: true}}"
    script = (
        f"form => [1, 2].forEach(() => form.dispatchEvent(new KeyboardEvent('keydown', {key})))"
    )
    page.locator("form[data-ready]").evaluate(script)


def test_the_run_page_is_like_a_terminal(page: Page) -> None:
    submit(page, LOOP, name="terminal", wall="600")
    expect(page.locator("#live-output")).to_have_text("start\n")
    expect(page.locator("#explanation")).to_contain_text("Its time limit is 600 s")

    page.goto("/tasks")
    page.go_back()
    page.locator("form[data-ready]").wait_for()
    expect(page.locator("#source")).to_have_value(LOOP)
    page.get_by_label("Source").fill(LOOP.replace("start", "again"))
    page.route("**/events", lambda route: route.fulfill(status=503), times=1)
    press_twice(page, "Enter")
    expect(page.locator("#live-output")).to_have_text("again\n")

    page.context.set_offline(True)
    expect(page.get_by_text("The server does not respond")).to_be_visible()
    page.context.set_offline(False)
    expect(page.get_by_text("The server does not respond")).to_be_hidden()

    page.get_by_role("button", name="Cancel").click()
    expect(page.get_by_label("Output (stdout)")).to_have_text("again\n")
    tasks = page.request.get("/api/v1/tasks?search=terminal").json()["items"]
    assert [task["status"] for task in tasks] == ["cancelled", "cancelled"]


def test_a_wrong_answer_shows_its_difference_and_is_corrected_in_the_same_form(page: Page) -> None:
    program = "for n in range(int(input())): print(-1 if n == 4500 else n, '')"
    open_form(page)
    page.get_by_label("Source").fill(program)
    page.locator("#stdin").fill("5000")
    # Filling in so many lines would take the browser minutes.
    expected = "".join(f"{n}\n" for n in range(5000))
    page.locator("#expected").evaluate("(field, text) => field.value = text", expected)
    page.get_by_role("button", name="Run", exact=True).click()
    expect(page.locator("tr.differs")).to_have_text("45014500-1")

    page.get_by_role("link", name="Link to this run").click()
    expect(page.get_by_label("Input", exact=True)).to_have_text("5000")
    page.get_by_role("link", name="Edit and retry").click()
    page.locator("form[data-ready]").wait_for()
    page.locator("#expected").fill("")
    page.get_by_label("Test input").fill("2")
    page.reload()
    page.locator("form[data-ready]").wait_for()
    page.get_by_role("button", name="Retry").dblclick()
    expect(page.locator("#cases")).to_contain_text("ran, not checked")
    expect(page.get_by_label("Output (stdout)")).to_have_text("0 \n1 \n")


def test_the_retries_of_a_sweep_belong_to_it(page: Page) -> None:
    program = "import sys\nprint(1 / (int(sys.argv[1]) % 2))"
    page.goto("/batches/new")
    page.locator("form[data-ready]").wait_for()
    page.get_by_label("Source code").fill(program)
    page.get_by_label("Parameters").fill("n = 1..2, 5")
    page.get_by_label("Arguments").fill("{n}")
    page.get_by_role("button", name="Start sweep").dblclick()
    page.get_by_text("It took").wait_for()
    sweep = page.url
    page.go_back()
    expect(page.locator("#source")).to_have_value(program)

    page.goto(f"/tasks?batch={sweep.rpartition('/')[2]}")
    page.get_by_text("Bulk actions").click()
    page.get_by_role("button", name="Retry all").click()
    page.get_by_text("1 task retried").wait_for()
    page.request.get(sweep.replace("/batches", "/api/v1/batches") + "?wait=60")
    page.reload()
    page.get_by_text("1 task retried").wait_for()

    page.goto(sweep)
    page.locator("#tasks").get_by_role("link", name="#1").click()
    page.get_by_role("link", name="Edit and retry").click()
    page.locator("form[data-ready]").wait_for()
    page.get_by_label("Source code").fill("print('fixed')")
    page.get_by_role("button", name="Retry").click()
    expect(page.get_by_label("Output (stdout)")).to_have_text("fixed\n")

    page.goto(sweep)
    expect(page.get_by_text("edited: source")).to_be_visible()
    download = page.get_by_role("link", name="all results").get_attribute("href") or ""
    rows = [json.loads(line) for line in page.request.get(download).text().splitlines()]
    assert [row["stdout"] for row in rows] == ["1.0\n", "fixed\n", "1.0\n"]
    assert page.request.get("/api/v1/tasks?search=n%3D2").json()["total"] == 3
