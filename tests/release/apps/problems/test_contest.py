"""A contest in a browser, from the upload of a package to the scoreboard."""

from __future__ import annotations

import io
import re
import stat
import zipfile
from collections.abc import Mapping
from typing import Any

import pytest
from playwright.sync_api import Browser, expect

from tests.e2e import conftest as e2e_fixtures
from tests.e2e.apps.problems.courses import test_classroom
from tests.e2e.apps.problems.courses.test_classroom import (
    CORRECT_SOLUTION,
    School,
    sign_in,
    submit,
)
from tests.support.browser import TIMEOUT_MILLISECONDS

browser = e2e_fixtures.browser
school = test_classroom.school

pytestmark = pytest.mark.timeout(600)


def zip_files(files: Mapping[str, str]) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, text in files.items():
            entry = zipfile.ZipInfo(name)
            if text.startswith("->"):
                entry.external_attr = (stat.S_IFLNK | 0o777) << 16
            archive.writestr(entry, text.removeprefix("->"))
    return buffer.getvalue()


def test_contest_from_upload_to_scoreboard_in_the_browser(school: School, browser: Browser) -> None:
    token = school.teacher["ACCORD_TOKEN"]
    teacher = sign_in(browser, f"{school.site}/sign-in#{token}", "Asia/Tokyo")
    teacher.goto("/courses")
    teacher.get_by_label("Name").fill("finals")
    teacher.get_by_role("button", name="Create").click()

    teacher.get_by_role("link", name="Contest", exact=True).click()
    teacher.get_by_label("Starts").fill("2020-01-01T12:00")
    teacher.get_by_label("Ends").fill("2999-01-01T12:00")
    expect(teacher.get_by_label("Ends")).to_have_accessible_description("Time zone: Asia/Tokyo")
    teacher.get_by_role("button", name="Make this a contest").click()

    teacher.get_by_role("link", name="Members", exact=True).click()
    teacher.get_by_label("Or a class list").set_input_files(
        {"name": "teams.csv", "mimeType": "text/csv", "buffer": b"Username,Surname\nred,Team\n"}
    )
    teacher.get_by_role("button", name="Add", exact=True).click()
    link = teacher.get_by_label("New tokens").inner_text().split(",")[-1].strip()

    good = {
        "statement.md": "# Add\nPrint $a + b$. ![Plus](plus.svg)",
        "plus.svg": '<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9"/>',
        "secret/1.in": "1 2\n",
        "secret/1.ans": "3\n",
        "submissions/accepted/a.py": CORRECT_SOLUTION,
    }
    packages = {
        "add": good,
        "wrong": good | {"secret/1.ans": "4\n"},
        "link": good | {"secret/1.in": "->/etc/passwd"},
    }

    teacher.get_by_role("link", name="Assignments", exact=True).click()
    teacher.get_by_role("link", name="Upload problems").click()
    files: list[Any] = [
        {"name": f"{name}.zip", "mimeType": "application/zip", "buffer": zip_files(package)}
        for name, package in packages.items()
    ]
    teacher.get_by_label("Packages").set_input_files(files)
    teacher.get_by_role("button", name="Upload and verify").click(no_wait_after=True)
    teacher.locator("#finished").wait_for(timeout=2 * TIMEOUT_MILLISECONDS)

    text = teacher.locator("main").inner_text()
    assert (text.count("Stored Add as version 1"), text.count("Not stored")) == (1, 2), text
    assert ("wrong answer in test" in text, "is a link to" in text) == (True, True), text

    assert "2999-01-01 12:00 UTC+09:00\n" in school.accord("course", "contest", "finals")

    team = sign_in(browser, link, "America/Bogota")
    expect(team.locator("main time").first).to_have_text(re.compile("31 Dec 2998.* 22:00 GMT-5"))
    team.get_by_role("link", name="Add").click()
    expect(team.locator(".statement math")).to_be_visible()
    picture = team.get_by_role("img", name="Plus")
    assert picture.evaluate("image => image.decode().then(() => image.naturalWidth)") == 9
    submit(team, CORRECT_SOLUTION, "success")

    team.goto("/problems")
    team.get_by_role("link", name="Scoreboard").click()
    expect(team.get_by_role("row").filter(has_text="red")).to_contain_text("1 try")

    for opened in (team, teacher):
        opened.context.close()
    school.accord("course", "delete", "finals")
