"""A class from its first command to its scores: a teacher's commands, and students in a browser by HTTPS."""

from __future__ import annotations

import csv
import io
import json
import re
import shlex
import ssl
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import httpx
import pytest
from playwright.sync_api import Browser, Page, expect

from accord.cli.admin.launcher import free_ports
from tests.support.browser import PATIENCE
from tests.support.command_line import accord
from tests.support.paths import ROOT
from tests.support.platforms import RunningPlatform, clean_env

pytestmark = pytest.mark.timeout(600)

PROBLEM = {
    "title": "Sum",
    "statement": "Print the **sum**. <script>document.title = 'harmed'</script>",
    "groups": [
        {"sample": True, "points": 0, "cases": [{"stdin": "1 2\n", "expected": "3\n"}]},
        {"points": 40, "cases": [{"stdin": "3 4\n", "expected": "7\n"}]},
        {"points": 60, "cases": [{"stdin": "-5 -6\n", "expected": "-11\n"}]},
    ],
}
GOOD = "print(sum(map(int, input().split())))"
HALF = "print(sum(map(abs, map(int, input().split()))))"
MACHINES = re.compile("executor|judicator|replica", re.IGNORECASE)


class School:
    """A platform with HTTPS, and the commands of its teacher."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        data = folder / "data"
        token = self.accord(
            *("token", "create", "--user", "tina", "--role", "teacher", "--data", str(data)), env={}
        )
        self.platform = RunningPlatform(data, ["--gateway-tokens", "--tls"])
        self.platform.start()
        self.teacher = {"ACCORD_URL": self.platform.url, "ACCORD_TOKEN": token.strip()}
        self.site = self.platform.url.replace("http://", "https://")

    def accord(self, *argv: str, env: Mapping[str, str] | None = None) -> str:
        """Run a command; what it printed."""
        more = self.teacher if env is None else env
        done = accord(None, *argv, stdin=b"", cwd=self.folder, **more)
        assert done.returncode == 0, done.stderr
        return done.stdout.decode()

    def put(self, name: str, document: Mapping[str, Any]) -> None:
        """Store a problem."""
        known = {"Authorization": f"Bearer {self.teacher['ACCORD_TOKEN']}"}
        url = f"{self.platform.url}/api/v1/problems/{name}"
        assert httpx.put(url, json=document, headers=known).status_code == 201


@pytest.fixture(scope="module")
def school(tmp_path_factory: pytest.TempPathFactory) -> Iterator[School]:
    made = School(tmp_path_factory.mktemp("school"))
    yield made
    made.platform.stop()


def signed_in(browser: Browser, link: str) -> Page:
    """Open a link for signing in, as somebody who trusts the certificate of the site."""
    context = browser.new_context(ignore_https_errors=True, base_url=link.split("/sign-in")[0])
    context.set_default_timeout(PATIENCE)
    page = context.new_page()
    page.goto(link)
    page.get_by_role("button", name="Sign in").click()
    page.wait_for_url("**/problems")
    return page


def submit(page: Page, source: str, result: str) -> None:
    """Submit a program on the page of a problem, and wait there for what became of it."""
    page.locator("form[data-ready]").wait_for()
    page.get_by_label("Program", exact=True).fill(source)
    page.get_by_role("button", name="Submit", exact=True).click()
    newest = page.get_by_role("table", name="Submissions").get_by_role("row").nth(1)
    expect(newest).to_contain_text(result)


def test_a_class_from_its_list_to_its_scores(school: School, browser: Browser) -> None:
    (school.folder / "class.csv").write_text(
        "Name;E-Mail\nAda L.;ada@uni.example\nBob;bob@uni.example\n"
    )
    school.accord("course", "add", "algo", "--from", "class.csv", "-o", "tokens.csv")
    school.put("sum", {**PROBLEM, "audience": {"courses": ["algo"]}})
    rows = list(csv.DictReader(io.StringIO((school.folder / "tokens.csv").read_text())))
    assert [row["Name"] for row in rows] == ["Ada L.", "Bob"]
    assert school.accord("course", "add", "algo", "--from", "class.csv") == ""

    student = signed_in(browser, rows[0]["link"])
    student.get_by_role("link", name="Sum").click()
    expect(student.locator("strong", has_text="sum")).to_be_visible()
    assert student.title() == "Sum · Accord"
    submit(student, HALF, "40")
    submit(student, GOOD, "100")
    expect(student.locator("#score")).to_have_text("100 of 100 points")
    student.get_by_role("table", name="Submissions").get_by_role("link").first.click()
    student.wait_for_url("**/tasks/*")
    for path in (student.url, "/problems/sum", "/executors"):
        student.goto(path)
        text = student.locator("body").inner_text()
        assert not MACHINES.search(text), (path, text)
    student.goto("/courses/algo/scores")
    expect(student.locator("#scores")).not_to_contain_text("bob")

    teacher = signed_in(browser, f"{school.site}/sign-in#{school.teacher['ACCORD_TOKEN']}")
    teacher.get_by_role("link", name="Scores").click()
    row = teacher.get_by_role("row").filter(has_text="bob@uni.example")
    expect(row).to_contain_text("0")
    other = signed_in(browser, rows[1]["link"])
    other.goto("/problems/sum")
    submit(other, HALF, "40")
    expect(row).to_contain_text("40")  # without loading the page anew
    for opened in (student, teacher, other):
        opened.context.close()

    table = school.accord("course", "scores", "algo", "--csv")
    assert table == "user,sum,total\nada@uni.example,100,100\nbob@uni.example,40,40\n"
    tests = school.accord("course", "scores", "algo", "--problem", "sum", "--csv").splitlines()
    assert tests == ["user,1,2,3,score", "ada@uni.example,1,1,1,100", "bob@uni.example,1,1,0,40"]


def test_programs_of_this_machine_need_no_certificate_and_others_get_https(school: School) -> None:
    assert json.loads(school.accord("course", "list", "--json")) is not None
    with pytest.raises(httpx.ConnectError, match="CERTIFICATE_VERIFY_FAILED"):
        httpx.get(f"{school.site}/api/v1/health")
    trusted = ssl.create_default_context(cafile=school.platform.data / "website.pem")
    assert httpx.get(f"{school.site}/api/v1/health", verify=trusted).json()["status"] == "ok"


PAGE = ROOT / "docs" / "howto" / "homework.md"


FAIL = ["accord problem push sum --course algorithms", "accord problem submit sum grace.py"]
"""Commands that fail on purpose: the page has a wrong answer at first, and Grace a wrong program."""


@pytest.mark.timeout(400)
def test_a_class_is_graded_as_the_page_says(tmp_path: Path) -> None:
    blocks = re.findall(r"```sh\n(.*?)```", PAGE.read_text(encoding="utf-8"), flags=re.DOTALL)
    begin, up = blocks[0].strip().rsplit("\n", 1)
    data = tmp_path / "data"
    path = f"{Path(sys.executable).parent}:/usr/bin:/bin"
    env = clean_env(ACCORD_DATA=str(data), PATH=path)
    folder = tmp_path / "home"
    folder.mkdir()
    subprocess.run(["bash", "-ec", begin], cwd=folder, env=env, check=True)
    ports = zip(("judicator", "executor"), free_ports(2), strict=True)
    options = [f"--{service}-metrics-port={port}" for service, port in ports]
    platform = RunningPlatform(data, [*shlex.split(up)[2:], *options])
    try:
        platform.start()
        script = "\n".join(["trap 'echo \"failed: $BASH_COMMAND\"' ERR", *blocks[1:]])
        done = subprocess.run(
            ["bash", "-c", script],
            cwd=folder,
            env={**env, "ACCORD_URL": platform.url},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
    finally:
        platform.stop()
    said = done.stdout
    assert re.findall(r"^failed: .*(accord problem .*)", said, flags=re.MULTILINE) == FAIL, said
    assert "expected -1, got -2." in " ".join(said.split())
    assert "wrong_answer 1 of 2 points" in said
    scores = list(csv.DictReader((folder / "scores.csv").read_text().splitlines()))
    assert {row["user"]: row["sum"] for row in scores} == {
        "grace@uni.example": "1",
        "alan@uni.example": "",
    }
    corrected = re.search(r"^grace@uni.example +2/3 .* 1 +2 *$", said, flags=re.MULTILINE)
    assert corrected, said
