"""Live output on its way to the API, the command line and the page: all bytes, in order."""

from __future__ import annotations

import subprocess
import sys
from typing import TYPE_CHECKING

import httpx

from accord.client import Client
from tests.support.platforms import RunningPlatform, clean_env

if TYPE_CHECKING:
    from playwright.sync_api import Page

TALK = r"""
import os, sys, time
out = b"\xff\xfe" + "ünï→".encode() * 5000 + bytes(range(256)) * 100
for at in range(0, len(out), 7001):  # cuts characters in two
    os.write(1, out[at:at + 7001])
    os.write(2, b"\x80%d\n" % at)
    time.sleep(0.01)
"""
OUT = b"\xff\xfe" + "ünï→".encode() * 5000 + bytes(range(256)) * 100
ERR = b"".join(b"\x80%d\n" % at for at in range(0, len(OUT), 7001))


def test_events_bring_every_byte_in_order_while_the_program_runs(platform):
    with Client(platform.url) as client:
        task = client.submit(TALK + "time.sleep(1)", language="python")
        streams = {"stdout": b"", "stderr": b""}
        early = 0
        ended = False
        for event in client.events(task.id):
            ended = ended or bool(event.task and event.task.done)
            if event.kind == "output":
                assert event.offset == len(streams[event.stream])
                streams[event.stream] += event.data
                early += not ended
        assert streams == {"stdout": OUT, "stderr": ERR}
        assert early > 2
        assert client.file(task.id, "stdout") == OUT


def test_logs_followed_are_byte_exact(platform):
    with Client(platform.url) as client:
        task = client.submit("import time; time.sleep(1)\n" + TALK, language="python")
    argv = [sys.executable, "-m", "accord", "logs", "-f", task.id, "--url", platform.url]
    followed = subprocess.run(argv, capture_output=True, timeout=100, env=clean_env())
    assert (followed.stdout, followed.stderr) == (OUT, ERR)


def test_the_page_shows_what_comes_in_order_and_whole_characters(
    page: Page, platform: RunningPlatform
) -> None:
    program = (
        "import os, time\n"
        "time.sleep(2)\n"
        "for at in range(200): os.write(1, '→'.encode()[:2]); time.sleep(0.005);"
        " os.write(1, '→'.encode()[2:] + b'%d\\n' % at)\n"
        "time.sleep(60)\n"
    )
    with Client(platform.url) as client:
        task = client.submit(program, language="python")
        page.goto(f"/tasks/{task.id}", wait_until="commit")
        pane = page.locator("#live-output")
        pane.get_by_text("→199").wait_for()
        assert pane.text_content() == "".join(f"→{at}\n" for at in range(200))
        client.cancel(task.id)


GREETER = """
while name := input("Who? "):
    print(f"Hello {name}!")
"""


def printed(client: Client, id_: str, text: bytes) -> None:
    """Return once a running program has printed that text."""
    there = b""
    for event in client.events(id_):
        there += event.data if event.kind == "output" else b""
        if text in there:
            return
    raise AssertionError(f"It ended after {there!r}")


def test_a_program_gets_what_is_typed_while_it_runs_also_on_another_attempt(platform):
    fields = {"source": GREETER, "language": "python", "live_input": True}
    status, task = platform.post("/api/v1/tasks", fields)
    assert status == 201
    address = f"{platform.url}/api/v1/tasks/{task['id']}/stdin"
    with Client(platform.url) as client:
        printed(client, task["id"], b"Who? ")
        assert httpx.post(address, content=b"Ada\n").json() == {"size": 4}
        printed(client, task["id"], b"Hello Ada!\nWho? ")
        platform.kill("executor")
        assert httpx.post(f"{address}?offset=4&close=true", content=b"Bob\n\n").json() == {
            "size": 9
        }
        assert client.wait(task["id"]).stdout == "Who? Hello Ada!\nWho? Hello Bob!\nWho? "
    late = httpx.post(address, content=b"x")
    assert (late.status_code, late.json()["code"]) == (409, "already_done")


def test_lines_are_typed_on_the_page(page: Page) -> None:
    page.goto("/submit")
    page.get_by_label("Language").select_option("python")
    program = "import sys\nfor name in sys.stdin: print('Hello', name.strip())\n"
    page.get_by_label("Source").fill(program)
    page.get_by_label("Type it while the program runs").check()
    page.get_by_role("button", name="Run", exact=True).click()
    line = page.get_by_label("Input of the program")
    for name in ("Ada", "Bob"):
        line.fill(name)
        line.press("Enter")
    page.locator("#live-output").get_by_text("Hello Bob").wait_for()
    page.get_by_role("button", name="End the input").click()
    output = page.get_by_label("Output (stdout)")
    output.wait_for()
    assert output.text_content() == "Hello Ada\nHello Bob\n"


def test_what_was_stored_survives_the_executor_and_the_next_run_begins_anew(platform, tmp_path):
    program = (
        "import os, time\n"
        "if os.environ['ACCORD_REPLICA'] == '0':\n"
        "    os.write(1, b'lost \\xff\\n'); time.sleep(600)\n"
        "os.write(1, b'second \\xff\\n')\n"
    )
    with Client(platform.url) as client:
        task = client.submit(program, language="python")
        by_run: dict[int, bytes] = {}
        for event in client.events(task.id):
            if event.kind == "output":
                there = by_run.setdefault(event.attempt, b"")
                assert event.offset == len(there)
                by_run[event.attempt] = there + event.data
                if by_run == {0: b"lost \xff\n"}:
                    platform.kill("executor")
        assert list(by_run.values()) == [b"lost \xff\n", b"second \xff\n"]
        assert client.file(task.id, "stdout") == b"second \xff\n"
