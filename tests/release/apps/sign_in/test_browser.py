"""Single sign-on and LTI in a browser that blocks third-party cookies, with three separate sites."""

from __future__ import annotations

import io
import json
import stat
import subprocess
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest
from playwright.sync_api import BrowserContext, Page, expect, sync_playwright

from accord.cli.admin.launcher import find_free_ports
from tests.support.browser import CHROMIUM, CHROMIUM_FLAGS, TIMEOUT_MILLISECONDS
from tests.support.command_line import run_accord, start_accord
from tests.support.lms import Lms, open_lms
from tests.support.paths import ROOT
from tests.support.requirements import NODE_MODULES, require
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

NODE_DIR = ROOT / "tests" / "support" / "node"
BLOCK_THIRD_PARTY_COOKIES = {
    "profile": {"cookie_controls_mode": 1, "block_third_party_cookies": True}
}


class Campus(msgspec.Struct):
    server: RunningServer
    issuer: str
    lms: Lms


@pytest.fixture(scope="module")
def campus(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Campus]:
    require("node", NODE_MODULES / "oidc-provider")
    url = f"http://127.0.0.1:{find_free_ports(1)[0]}"
    command = ["node", str(NODE_DIR / "provider.js"), f"{url}/oidc/callback"]

    with ExitStack() as stack:
        provider = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(provider.kill)
        assert provider.stdout is not None
        issuer = next(line for line in provider.stdout if line.startswith("http")).strip()

        lms = stack.enter_context(open_lms(url, "127.0.0.3"))
        server = RunningServer(
            tmp_path_factory.mktemp("server") / "data",
            ["--no-gateway-debug"],
            ACCORD_GATEWAY_EXTERNAL_URL=url,
            ACCORD_OIDC_ISSUER=issuer,
            ACCORD_OIDC_CLIENT_ID="accord",
            ACCORD_OIDC_CLIENT_SECRET="s3cret:+/ %",
            ACCORD_OIDC_TEACHER_GROUPS="faculty",
            ACCORD_LTI_PLATFORMS=msgspec.json.encode([lms.settings(trust_email=True)]).decode(),
        )
        server.url = url
        server.start()
        stack.callback(server.stop)
        yield Campus(server, issuer, lms)


@pytest.fixture
def context(tmp_path: Path, campus: Campus) -> Iterator[BrowserContext]:
    require(CHROMIUM)
    preferences = tmp_path / "profile" / "Default" / "Preferences"
    preferences.parent.mkdir(parents=True)
    preferences.write_text(json.dumps(BLOCK_THIRD_PARTY_COOKIES))
    expect.set_options(timeout=TIMEOUT_MILLISECONDS)
    with sync_playwright() as playwright:
        opened = playwright.chromium.launch_persistent_context(
            tmp_path / "profile",
            executable_path=CHROMIUM,
            args=CHROMIUM_FLAGS,
            base_url=campus.server.url,
            timezone_id="UTC",
        )
        opened.set_default_timeout(TIMEOUT_MILLISECONDS)
        yield opened
        opened.close()


def sign_in(page: Page, login: str, url: str) -> None:
    """Open a page in a browser that has no cookies, and sign in at the provider."""
    page.context.clear_cookies()
    page.goto(url)
    page.get_by_role("link", name="Sign in with your organization").click()
    page.locator("[name=login]").fill(login)
    page.locator("[name=password]").fill("any")
    page.get_by_role("button", name="Sign-in").click()
    page.get_by_role("button", name="Continue").click()
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()


def upload_problem(page: Page, second_answer: str) -> None:
    package = io.BytesIO()
    with zipfile.ZipFile(package, "w") as archive:
        for name, text in {
            "1.in": "6 7",
            "1.ans": "42",
            "2.in": "2 3",
            "2.ans": second_answer,
        }.items():
            archive.writestr(name, f"{text}\n")
    page.goto("/upload-problem")
    page.get_by_label("Packages").set_input_files(
        {"name": "product.zip", "mimeType": "application/zip", "buffer": package.getvalue()}
    )
    page.get_by_role("button", name="Upload and verify").click()
    expect(page.get_by_role("status").filter(has_text="Stored")).to_be_visible()


@pytest.mark.timeout(600)
def test_late_submission_from_the_lms_gets_its_rejudged_grade_there(campus, context):
    page, lms, assignment = context.new_page(), campus.lms, "/courses/algo/assignments/hw1"

    # The teacher creates a course and an assignment that was due an hour ago. One test case is wrong.
    sign_in(page, "teacher tess", "/courses")
    page.get_by_label("Name", exact=True).fill("algo")
    page.get_by_role("button", name="Create").click()
    page.wait_for_url("**/courses/algo")

    upload_problem(page, second_answer="5")
    page.goto("/courses/algo")
    page.get_by_label("Problem", exact=True).fill("product")
    page.get_by_label("Name in this course").fill("hw1")
    page.get_by_role("button", name="Assign").click()
    expect(page.get_by_text("algo/hw1")).to_be_visible()

    page.goto(assignment)
    page.get_by_role("link", name="Rules").click()
    due = datetime.now(UTC) - timedelta(hours=1)  # noqa: TID251
    page.get_by_label("Closes").fill(f"{due:%Y-%m-%dT%H:%M}")
    page.get_by_label("Late days accepted").fill("3")
    page.get_by_label("Late penalty").fill("25")
    page.get_by_role("button", name="Save rules").click()
    expect(page.get_by_text("The rules are saved")).to_be_visible()
    page.get_by_role("link", name="Statement").click()
    expect(page.get_by_text("lose 25% of their points")).to_be_visible()

    # The LMS opens her account only after the provider has confirmed her address.
    page.goto(f"{lms.url}/course/tess")
    expect(page.frame_locator("iframe").get_by_text("already has an account")).to_be_visible()
    sign_in(page, "teacher tess", "/courses")

    # She links the assignment in the LMS, inside a frame.
    page.goto(f"{lms.url}/course/tess")
    frame = page.frame_locator("iframe")
    frame.get_by_role("radio").check()
    probe = "() => { document.cookie = 'a=1; SameSite=None; Secure'; return document.cookie }"
    assert frame.locator("body").evaluate(probe) == "", "third-party cookies are blocked"
    frame.get_by_role("button", name="Link assignment").click()
    expect(frame.get_by_text("Added")).to_be_visible()
    maximum = lms.links[1]["lineItem"]["scoreMaximum"]

    # A student opens it there, and submits a correct program.
    context.clear_cookies()
    page.goto(f"{lms.url}/course/sam?link=1")
    with context.expect_page() as opened:
        frame.get_by_role("link", name="Open Accord").click()
    student = opened.value
    expect(student.get_by_text("Late submissions are accepted")).to_be_visible()

    student.evaluate("import('/static/playground.js').then(() => {})")  # until the editor is ready
    student.get_by_label("Language").select_option("python")
    editor = student.locator(".cm-content, textarea[name=source]").filter(visible=True).first
    editor.fill("a, b = input().split(); print(int(a) * int(b))")
    student.get_by_role("button", name="Submit", exact=True).click()
    first = poll_until(lambda: lms.scores.get((1, "id-sam")), 90, "the LMS gets a grade")
    assert first["scoreGiven"] < 0.75 * maximum

    # The teacher corrects the test case, and rejudges.
    student_cookies = context.cookies()
    sign_in(page, "teacher tess", "/courses")
    upload_problem(page, second_answer="6")
    page.goto(assignment)
    page.get_by_role("button", name="Rejudge submissions").click()
    poll_until(lambda: lms.grade("sam") == 0.75 * maximum, 90, "the LMS gets the new grade")
    last = lms.scores[1, "id-sam"]
    assert (last["scoreMaximum"], last["submission"]) == (maximum, first["submission"])
    page.goto("/lms")
    expect(page.get_by_role("row").filter(has_text="hw1")).to_be_visible()

    context.add_cookies(student_cookies)
    student.goto(assignment)
    expect(student.locator("#score")).to_contain_text(f"{0.75 * maximum:g} of {maximum:g}")
    expect(student.get_by_text("1 day late. The score includes the penalty")).to_be_visible()


@pytest.mark.timeout(600)
def test_command_line_signs_in_through_the_browser_also_after_a_key_rotation(
    campus, context, tmp_path
):
    page, server = context.new_page(), campus.server
    env: dict[str, Any] = {"XDG_CONFIG_HOME": str(tmp_path)}
    sign_in(page, "unverified ada", "/tokens")
    expect(page.locator("#sign-out")).to_contain_text("unverified.ada-")
    page.get_by_label("Name").fill("notebook")
    page.get_by_role("button", name="Create").click()
    secret = page.locator("#new-token").inner_text()
    assert run_accord(server, "list", ACCORD_TOKEN=secret).returncode == 0

    httpx.post(f"{campus.issuer}/rotate-key").raise_for_status()
    with ExitStack() as stack:
        login = stack.enter_context(start_accord(server, "user", "login", "--no-browser", **env))
        stack.callback(login.kill)
        assert login.stdout is not None
        link, code = (login.stdout.readline().decode().split()[-1] for _ in range(2))
        sign_in(page, "ada", link)
        page.get_by_label("Code from your terminal").fill(code)
        page.get_by_role("button", name="Approve").click()
        assert b"Signed in as ada@uni.example" in login.stdout.read()
        assert login.wait() == 0
    saved = tmp_path / "accord" / "tokens.json"
    assert stat.S_IMODE(saved.stat().st_mode) == 0o600
    assert run_accord(server, "list", **env).returncode == 0
    assert run_accord(server, "user", "logout", **env).returncode == 0
    assert json.loads(saved.read_text()) == {}
    page.goto("/tokens")
    expect(page.get_by_text("You have no tokens")).to_be_visible()
