"""The website as a user sees it: a real browser, a real server and a running program."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Browser, Page, Route, expect

from accord.client import Batch, Client, Conflict, NotFound, spec
from accord.gateway.http.auth import TOKEN_COOKIE
from tests.support.browser import SHARED_HOST
from tests.support.running_server import RunningServer

# It prints, then goes on when the test cancels or its input ends: no sleep decides what is seen.
LIVE_PROGRAM = """
import sys, time
print("first <b>line</b>", flush=True)
print("a warning", file=sys.stderr, flush=True)
deadline = time.monotonic() + 100
while time.monotonic() < deadline:
    time.sleep(0.05)
"""


def open_form(page: Page) -> None:
    """Open the form of a program, and wait for its editor."""
    page.goto("/submit")
    page.locator("form[data-ready]").wait_for()


def submit(page: Page, source: str, **fields: str) -> None:
    open_form(page)
    page.get_by_label("Language").select_option("python")
    page.get_by_label("Source").fill(source)
    page.locator("details").evaluate_all("all => all.forEach(one => one.open = true)")
    for name, value in fields.items():
        page.locator(f"#{name}").fill(value)
    page.get_by_role("button", name="Run", exact=True).click()


def test_a_program_is_submitted_and_its_result_is_seen(page: Page) -> None:
    submit(page, "print('got', input(), 6 * 7)\n", stdin="some input", name="typed in")
    page.locator("#verdict").wait_for()
    expect(page.locator("#status")).to_have_text("Success")
    expect(page.get_by_label("Output (stdout)")).to_have_text("got some input 42")


@pytest.mark.requires("editor")
def test_the_editor_indents_and_takes_the_language_of_a_file(page: Page, tmp_path: Path) -> None:
    open_form(page)
    editor = page.get_by_role("textbox", name="Source code")
    editor.fill("for n in range(2):")
    editor.press("End")
    editor.press("Enter")
    page.keyboard.type("print('run', n)")
    editor.press("Control+Enter")
    expect(page.get_by_label("Output (stdout)")).to_have_text("run 0\nrun 1\n")
    (tmp_path / "hello.sh").write_text("echo from a file\n")
    page.locator("#files").set_input_files(tmp_path / "hello.sh")
    expect(page.get_by_label("Language")).to_have_value("bash")
    page.get_by_role("button", name="Run", exact=True).click()
    expect(page.get_by_label("Output (stdout)")).to_have_text("from a file\n")


def test_an_opened_file_keeps_its_name_for_custom_commands(page: Page, tmp_path: Path) -> None:
    (tmp_path / "job.py").write_text("print('found')\n")
    open_form(page)

    page.locator("#files").set_input_files(tmp_path / "job.py")
    expect(page.locator("#file_name")).to_have_value("job.py")
    page.get_by_text("Custom commands", exact=True).click()
    page.locator("#execute").fill("python3 job.py")
    page.get_by_role("button", name="Run", exact=True).click()

    expect(page.get_by_label("Output (stdout)")).to_have_text("found\n")


def test_output_is_seen_while_the_program_runs_and_cancel_ends_it(page: Page) -> None:
    submit(page, LIVE_PROGRAM)
    live = page.locator("#live-output")
    live.get_by_text("first <b>line</b>").wait_for()
    live.get_by_text("a warning").wait_for()
    page.locator("#explanation", has_text="unning").wait_for()
    page.get_by_role("button", name="Cancel").click()
    page.locator("#status", has_text="cancelled").wait_for()


def test_a_task_is_found_in_the_list(page: Page, client: Client) -> None:
    client.run("raise SystemExit(3)\n", language="python", name="to be found")
    page.goto("/tasks?status=run_failed")
    page.get_by_label("Name or ID").fill("to be found")
    page.get_by_role("button", name="Filter").click()
    page.get_by_role("link", name="to be found").first.click()
    expect(page.locator("main")).to_contain_text("exit code 3")


def test_invalid_form_keeps_its_input(page: Page) -> None:
    open_form(page)
    page.get_by_label("Source").fill("\n  indented = 1\n")
    page.get_by_label("Time (s)").evaluate("field => { field.type = 'text'; field.value = 'soon' }")
    page.get_by_role("button", name="Run", exact=True).click()
    page.get_by_role("alert").wait_for()
    expect(page.locator("#source")).to_have_value("\n  indented = 1\n")


def test_pages_fit_a_phone_without_horizontal_scrolling(page: Page, stuck: Batch) -> None:
    page.set_viewport_size({"width": 360, "height": 740})
    overflow = "document.documentElement.scrollWidth - document.documentElement.clientWidth"
    paths = ["/", "/submit", "/tasks", "/batches", "/dead-letters", "/executors", "/api/start"]
    for path in (*paths, f"/batches/{stuck.id}", f"/tasks?batch={stuck.id}"):
        page.goto(path)
        assert page.evaluate(overflow) == 0, path
    page.goto("/api/swagger")
    page.locator(".opblock").first.wait_for()
    assert page.evaluate(overflow) == 0


def test_api_examples_run_as_written(page: Page) -> None:
    page.goto("/api/start")
    for text in page.locator(".example").all_inner_texts():
        argv = [sys.executable, "-c", text] if text.startswith("from") else ["bash", "-c", text]
        result = subprocess.run(argv, capture_output=True, text=True, check=True, timeout=100)
        assert "42" in result.stdout, text


def test_another_site_cannot_run_code_through_the_browser(
    browser: Browser, server: RunningServer
) -> None:
    before = httpx.get(f"{server.url}/api/v1/tasks").json()["total"]
    target = f"{server.url}/execute?code=print(1)"
    attack = f"""
        <img src="{target}"><iframe src="{target}"></iframe>
        <form id="f" method="post" action="{server.url}/submit" target="_self">
        <input name="language" value="python"><input name="source" value="print(1)"></form>
        <script>fetch("{target}", {{mode: "no-cors"}}).finally(() => f.submit())</script>
    """
    with browser.new_context() as context:
        evil = context.new_page()
        evil.route(
            "http://evil.example/",
            lambda route: route.fulfill(body=attack, content_type="text/html"),
        )
        evil.goto("http://evil.example/")
        evil.wait_for_url(f"{server.url}/submit")
        expect(evil.locator("body")).to_contain_text("another website")
    assert httpx.get(f"{server.url}/api/v1/tasks").json()["total"] == before


def test_a_page_on_another_port_cannot_run_code_though_it_gets_the_cookie(
    browser: Browser, tmp_path: Path
) -> None:
    data = tmp_path / "data"
    data.mkdir()
    argv = [sys.executable, "-m", "accord", "token", "create", "--data", str(data), "--user", "ann"]
    created = subprocess.run(
        [*argv, "--role", "submitter"], capture_output=True, text=True, check=True
    )
    secret = created.stdout.strip()
    lab = RunningServer(data, ["--gateway-tokens"])
    lab.start()
    try:
        _attack_from_another_port(browser, lab.url, secret)
    finally:
        lab.stop()


def _attack_from_another_port(browser: Browser, url: str, secret: str) -> None:
    site = url.replace("127.0.0.1", SHARED_HOST)
    attack = f"""
        <img src="{site}/execute?code=print(1)"><img src="{site}/static/icon.svg">
        <form method="post" action="{site}/submit">
        <input name="language" value="python"><input name="source" value="print(1)"></form>
        <script>onload = () => document.forms[0].submit()</script>
    """

    cookies: list[str] = []
    with browser.new_context() as context:
        context.on("response", lambda r: cookies.append(r.request.all_headers().get("cookie", "")))
        page = context.new_page()
        page.goto(f"{site}/sign-in")
        page.locator("[name=token]").fill(secret)
        page.locator("main button").click()
        page.wait_for_url(f"{site}/")
        (login,) = (
            cookie["value"] for cookie in context.cookies() if cookie["name"] == TOKEN_COOKIE
        )

        mallory = f"http://{SHARED_HOST}:8081/~mallory"
        page.route(mallory, lambda route: route.fulfill(body=attack, content_type="text/html"))
        cookies.clear()

        page.goto(mallory)
        page.wait_for_url(f"{site}/submit")
        assert "another website" in page.locator("body").inner_text()
        assert any(login in sent for sent in cookies), "the attack did not send the cookie"
        headers = {"Authorization": f"Bearer {secret}"}
        assert httpx.get(f"{url}/api/v1/tasks", headers=headers).json()["total"] == 0

        page.goto(f"{site}/submit")
        page.get_by_role("button", name="Run", exact=True).click()
        page.locator("#outcome").wait_for()


def test_live_output_is_ordered_and_never_splits_characters(
    page: Page, server: RunningServer
) -> None:
    program = (
        "import os, time\n"
        "input()\n"
        "for at in range(200): os.write(1, '→'.encode()[:2]); time.sleep(0.005);"
        " os.write(1, '→'.encode()[2:] + b'%d\\n' % at)\n"
        "time.sleep(60)\n"
    )
    with Client(server.url) as client:
        task = client.submit(program, language="python", live_input=True)
        page.goto(f"/tasks/{task.id}")
        httpx.post(f"{server.url}/api/v1/tasks/{task.id}/stdin", content=b"\n")
        pane = page.locator("#live-output")
        pane.get_by_text("→199").wait_for()
        assert pane.text_content() == "".join(f"→{at}\n" for at in range(200))
        client.cancel(task.id)


def test_live_input_is_typed_on_the_page(page: Page) -> None:
    page.goto("/submit")
    page.get_by_label("Language").select_option("python")
    program = "import sys\nfor name in sys.stdin: print('Hello', name.strip())\n"
    page.get_by_label("Source").fill(program)
    page.get_by_label("Interactive").check()
    page.get_by_role("button", name="Run", exact=True).click()
    line = page.get_by_label("Program input")
    for name in ("Ada", "Bob"):
        line.fill(name)
        line.press("Enter")
    page.locator("#live-output").get_by_text("Hello Bob").wait_for()
    page.get_by_role("button", name="Send EOF").click()
    output = page.get_by_label("Output (stdout)")
    output.wait_for()
    assert output.text_content() == "Hello Ada\nHello Bob\n"


def test_a_line_that_arrives_after_the_program_has_ended_is_reported(page: Page) -> None:
    program = {"language": "python", "source": "input()", "live_input": True}
    links = page.request.post("/api/v1/tasks", data=program).json()["links"]
    page.goto(links["page"])
    delayed: list[Route] = []
    page.route("**/stdin", lambda route: delayed.append(route))
    page.get_by_label("Program input").fill("too late")
    page.get_by_label("Program input").press("Enter")
    page.request.post(links["page"] + "/stdin", form={"line": "from another tab"})
    page.get_by_role("link", name="Edit and retry").wait_for()
    delayed[0].continue_()
    expect(page.get_by_text("Sending “too late” failed")).to_contain_text("The task is done")


BATCH_TIMEOUT_MS = 180_000  # milliseconds, for 64 programs to be compiled and run


STUCK = "import sys, time\nif {n} == 3: time.sleep(300)\nsys.exit({n} == 2)\n"


def wait_for_batch_end(page: Page) -> None:
    """Wait for the reload at the end of the batch, which replaces all earlier elements."""
    page.get_by_text("It took").wait_for(timeout=BATCH_TIMEOUT_MS)


@pytest.fixture
def stuck(server: RunningServer) -> Iterator[Batch]:
    """A batch in which all tasks but one have ended and that one hangs. Cancelled afterwards."""
    template = spec(execute=["python3", "-c", STUCK], limits={"wall": 300})
    with Client(server.url) as client:
        batch = client.create_batch(
            template=template, parameters={"n": {"range": [0, 4]}}, name="stuck"
        )
        for progress in client.batch_events(batch.id):
            if progress.counts == {"success": 2, "run_failed": 1, "running": 1}:
                break
        yield batch
        with suppress(NotFound, Conflict):  # a test may have purged it, or cancelled it
            client.cancel_batch(batch.id)
            client.wait_batch(batch.id, 30)


def test_batch_is_cancelled_resumed_and_purged_by_keyboard(page: Page, stuck: Batch) -> None:
    page.goto(f"/batches/{stuck.id}")
    page.get_by_role("button", name="Cancel").press("Enter")
    wait_for_batch_end(page)
    expect(page.locator("#status")).to_have_text("cancelled")
    page.get_by_role("button", name="Continue").press("Enter")
    page.locator("#status", has_text="running").wait_for()
    page.get_by_role("button", name="Cancel").press("Enter")
    wait_for_batch_end(page)
    expect(page.locator("#status")).to_have_text("cancelled")
    page.get_by_text("Delete…").press("Enter")
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    page.wait_for_url("**/batches")
    expect(page.get_by_role("heading", name="Batches")).to_be_visible()
    expect(page.locator(f'a[href="/batches/{stuck.id}"]')).to_have_count(0)
