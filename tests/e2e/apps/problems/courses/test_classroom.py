"""A course end to end: the teacher uses the CLI, and students use a browser over HTTPS."""

from __future__ import annotations

import csv
import io
import json
import re
import ssl
import sys
import zipfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import httpx
import pytest
from playwright.sync_api import Browser, Page, Request, expect

from tests.support.browser import TIMEOUT_MILLISECONDS
from tests.support.command_line import accord, start_accord
from tests.support.running_server import RunningServer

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
CORRECT_SOLUTION = "print(sum(map(int, input().split())))"
PARTIAL_SOLUTION = "print(sum(map(abs, map(int, input().split()))))"
INFRASTRUCTURE_TERMS_PATTERN = re.compile("executor|judicator|replica", re.IGNORECASE)


class School:
    """A server with HTTPS, and the teacher's CLI."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        data = directory / "data"
        data.mkdir()
        token = self.accord(
            *("token", "create", "--user", "tina", "--role", "teacher", "--data", str(data)), env={}
        )
        self.platform = RunningServer(data, ["--gateway-tokens", "--tls"])
        self.platform.start()
        self.teacher = {"ACCORD_URL": self.platform.url, "ACCORD_TOKEN": token.strip()}
        self.site = self.platform.url.replace("http://", "https://")

    def accord(self, *argv: str, env: Mapping[str, str] | None = None) -> str:
        """Run a CLI command and return its stdout."""
        variables = self.teacher if env is None else env
        result = accord(None, *argv, stdin=b"", cwd=self.directory, **variables)
        assert result.returncode == 0, result.stderr
        return result.stdout.decode()

    def put(self, name: str, document: Mapping[str, Any]) -> None:
        """Store a problem."""
        headers = {"Authorization": f"Bearer {self.teacher['ACCORD_TOKEN']}"}
        url = f"{self.platform.url}/api/v1/problems/{name}"
        assert httpx.put(url, json=document, headers=headers).status_code == 201


@pytest.fixture(scope="module")
def school(tmp_path_factory: pytest.TempPathFactory) -> Iterator[School]:
    instance = School(tmp_path_factory.mktemp("school"))
    yield instance
    instance.platform.stop()


def log_failed_request(request: Request) -> None:
    """Write the network error, so that a test which ends on Chromium's error page shows its cause."""
    sys.stderr.write(f"{request.failure} {request.url}\n")


def sign_in(browser: Browser, link: str, zone: str = "UTC") -> Page:
    """Open a sign-in link, ignoring the site's self-signed certificate."""
    context = browser.new_context(
        ignore_https_errors=True, base_url=link.split("/sign-in")[0], timezone_id=zone
    )
    context.set_default_timeout(TIMEOUT_MILLISECONDS)
    context.on("requestfailed", log_failed_request)
    page = context.new_page()
    page.goto(link)
    page.get_by_role("button", name="Sign in").click()
    page.wait_for_url("**/problems")
    return page


def submit(page: Page, source: str, result: str) -> None:
    """Submit a program on the problem's page and wait for its result."""
    page.locator("form[data-ready]").wait_for()
    page.get_by_label("Program", exact=True).fill(source)
    page.get_by_role("button", name="Submit", exact=True).click()
    newest = page.get_by_role("table", name="Submissions").get_by_role("row").nth(1)
    expect(newest).to_contain_text(result)


@pytest.mark.parametrize(("source", "code"), [(CORRECT_SOLUTION, 0), (PARTIAL_SOLUTION, 1)])
def test_a_students_command_exits_with_0_only_for_a_correct_program(
    school: School, source: str, code: int
) -> None:
    name = f"exit-{code}"
    school.accord("course", "create", name)
    (row,) = csv.DictReader(io.StringIO(school.accord("course", "member", "add", name, name)))
    school.put(name, {**PROBLEM, "audience": {"courses": [name]}})
    (school.directory / "sum.py").write_text(source)
    student: dict[str, Any] = {**school.teacher, "ACCORD_TOKEN": row["token"]}
    result = accord(None, "problem", "submit", name, "sum.py", cwd=school.directory, **student)
    assert result.returncode == code, result.stderr


def test_a_new_course_takes_the_time_zone_of_its_creator(school: School) -> None:
    def run(zone: str, *arguments: str) -> bytes:
        with start_accord(None, "course", *arguments, **school.teacher, TZ=zone) as command:
            return b"".join(command.communicate())

    assert b"with times in America/Los_Angeles" in run("America/Los_Angeles", "create", "west")
    run("Asia/Tokyo", "set", "west", "--title", "West")
    assert b"America/Los_Angeles" in run("UTC", "show", "west")
    assert b"time zone has no name" in run("XYZ+8", "create", "nowhere")


def test_course_from_roster_to_scores(school: School, browser: Browser) -> None:
    (school.directory / "class.csv").write_text(
        "Name;E-Mail\nAda L.;ada@uni.example\n=Bob();bob@uni.example\n"
    )
    school.accord("course", "create", "algo")
    school.accord("course", "member", "add", "algo", "--from", "class.csv", "-o", "tokens.csv")
    school.put("sum", {**PROBLEM, "audience": {"courses": ["algo"]}})

    rows = list(csv.DictReader(io.StringIO((school.directory / "tokens.csv").read_text())))
    assert [row["Name"] for row in rows] == ["Ada L.", "'=Bob()"]
    assert school.accord("course", "member", "add", "algo", "--from", "class.csv") == ""

    student = sign_in(browser, rows[0]["link"])
    student.get_by_role("link", name="Sum").click()
    expect(student.locator("strong", has_text="sum")).to_be_visible()
    assert student.title() == "Sum · Accord"
    submit(student, PARTIAL_SOLUTION, "40")
    submit(student, CORRECT_SOLUTION, "100")
    expect(student.locator("#score")).to_have_text("100 of 100 points")
    student.get_by_role("table", name="Submissions").get_by_role("link").first.click()
    student.wait_for_url("**/tasks/*")

    for path in (student.url, "/problems/sum", "/executors"):
        student.goto(path)
        text = student.locator("body").inner_text()
        assert not INFRASTRUCTURE_TERMS_PATTERN.search(text), (path, text)

    student.goto("/courses/algo/scores")
    expect(student.locator("#scores")).not_to_contain_text("bob")

    teacher = sign_in(browser, f"{school.site}/sign-in#{school.teacher['ACCORD_TOKEN']}")
    teacher.goto("/courses/algo/scores")  # other tests may have given this teacher more courses
    row = teacher.get_by_role("row").filter(has_text="bob@uni.example")
    expect(row).to_contain_text("0")

    other = sign_in(browser, rows[1]["link"])
    other.goto("/problems/sum")
    submit(other, PARTIAL_SOLUTION, "40")
    expect(row).to_contain_text("40")  # without a page reload

    for opened in (student, teacher, other):
        opened.context.close()

    school.accord(
        "course",
        "assignment",
        "set",
        "algo/sum",
        "--closes",
        "2020-01-01 12:00",
        "--late-days",
        "9",
        "--late-penalty",
        "50",
    )
    school.accord(
        "course",
        "assignment",
        "adjust",
        "algo/sum",
        "ada@uni.example",
        "--extension",
        "2999-01-01 12:00",
    )
    school.accord(
        "course",
        "assignment",
        "adjust",
        "algo/sum",
        "bob@uni.example",
        "--points",
        "5",
        "--comment",
        "Neat.",
    )

    table = csv.DictReader(io.StringIO(school.accord("course", "scores", "algo", "--csv")))
    assert [(row["Name"], row["total"], row["sum comment"]) for row in table] == [
        ("Ada L.", "100", ""),
        ("'=Bob()", "5", "Neat."),
    ]
    tests = school.accord("course", "scores", "algo", "--problem", "sum").splitlines()
    assert tests[-1].split()[:5] == ["bob@uni.example", "1", "1", "0", "5"]

    school.accord("course", "export", "algo")
    with zipfile.ZipFile(school.directory / "algo.zip") as archive:
        assert archive.read("sum/ada@uni.example/2/main.py").decode() == CORRECT_SOLUTION

    school.accord(
        "course", "contest", "algo", "--starts", "2020-01-01 12:00", "--ends", "2999-01-01 12:00"
    )
    school.accord("course", "contest", "algo", "--ranking", "points")
    ranking = school.accord("course", "scores", "algo").splitlines()
    assert ranking[-2].split() == ["ada@uni.example", "1", "100", "100"]


def test_local_clients_need_no_certificate_and_remote_ones_get_https(school: School) -> None:
    assert json.loads(school.accord("course", "list", "--json")) is not None
    with pytest.raises(httpx.ConnectError, match="CERTIFICATE_VERIFY_FAILED"):
        httpx.get(f"{school.site}/api/v1/health")
    trusted = ssl.create_default_context(cafile=school.platform.data / "website.pem")
    assert httpx.get(f"{school.site}/api/v1/health", verify=trusted).json()["status"] == "ok"


def test_text_survives_the_end_of_a_login(school: School, browser: Browser) -> None:
    (school.directory / "kim.csv").write_text("E-Mail\nkim@uni.example\n")
    school.accord("course", "create", "logins")
    school.accord("course", "member", "add", "logins", "--from", "kim.csv", "-o", "kim-token.csv")
    files = {"course_lib.py": "add = sum"}
    school.put("library", {**PROBLEM, "files": files, "audience": {"courses": ["logins"]}})
    (row,) = csv.DictReader(io.StringIO((school.directory / "kim-token.csv").read_text()))

    def sign_in_again(page: Page, token: str) -> None:
        page.get_by_label("Token").fill(token)
        page.get_by_role("button", name="Sign in").click()
        expect(page.get_by_text("This has not been sent yet")).to_be_visible()

    student = sign_in(browser, f"{school.site}/sign-in#{row['token']}")
    student.goto("/courses/logins/assignments/library")
    student.locator("form[data-ready]").wait_for()
    source = "import course_lib; print(abs(course_lib.add(map(int, input().split()))))"
    student.get_by_label("Program", exact=True).fill(source)
    student.get_by_role("button", name="Test run").click()
    expect(student.locator("#result")).to_contain_text("It passed 1 of 1 visible test")
    student.context.clear_cookies()
    student.get_by_role("button", name="Submit", exact=True).click()
    student.get_by_role("link", name="Sign in again").click()
    sign_in_again(student, row["token"])
    student.locator("form[data-ready]").wait_for()
    student.get_by_role("button", name="Submit", exact=True).click()
    expect(student.locator("#score")).to_contain_text("40 of 100")
    expect(student.get_by_text("This has not been sent yet")).to_have_count(0)
    student.get_by_role("button", name="Submit", exact=True).click()
    expect(student.locator("#result")).to_contain_text("already stored")
    expect(student.get_by_role("list", name="Submitted files")).to_have_text("main.py")

    token = school.teacher["ACCORD_TOKEN"]
    teacher = sign_in(browser, f"{school.site}/sign-in#{token}")
    teacher.goto("/courses/logins/assignments/library/review")
    expect(teacher.get_by_label("Input of Test case 3")).to_contain_text("-5 -6")
    teacher.get_by_label("Comment for the student").fill("Mind the sign.")
    teacher.context.clear_cookies()
    teacher.get_by_role("button", name="Save").click()
    teacher.wait_for_load_state()
    sign_in_again(teacher, token)
    teacher.get_by_role("button", name="Save").click()
    expect(teacher.get_by_text("Stored for kim")).to_contain_text("Mind the sign.")


def test_adding_members_twice_shows_their_links(school: School, browser: Browser) -> None:
    school.accord("course", "create", "twice")
    teacher = sign_in(browser, f"{school.site}/sign-in#{school.teacher['ACCORD_TOKEN']}")
    teacher.goto("/courses/twice?tab=members")
    teacher.get_by_label("Add students").fill("lea")
    teacher.get_by_role("button", name="Add", exact=True).dblclick()
    tokens = teacher.get_by_label("New tokens")
    expect(tokens).to_contain_text("/sign-in#")

    first = tokens.inner_text()
    teacher.reload()
    assert tokens.inner_text() == first
    teacher.context.close()


def test_a_python_syntax_error_uses_no_attempt(school: School) -> None:
    school.accord("course", "create", "syntax")
    (row,) = csv.DictReader(io.StringIO(school.accord("course", "member", "add", "syntax", "max")))
    school.put("once", {**PROBLEM, "audience": {"courses": ["syntax"]}})
    school.accord("course", "assignment", "set", "syntax/once", "--max-attempts", "1")

    def judge(**files: str) -> str:
        document = {
            "language": "python",
            "source": {"files": {f"{name}.py": text for name, text in files.items()}},
        }
        headers = {"Authorization": f"Bearer {row['token']}"}
        with httpx.Client(base_url=school.platform.url, headers=headers, timeout=120) as client:
            task = client.post("/api/v1/problems/once/submissions", json=document).json()
            while not task["done"]:
                task = client.get(task["links"]["self"], params={"wait": 30}).json()
        return str(task["verdict"])

    assert judge(main="print(") == "compile_error"
    assert judge(main="from helper import add", helper="def add(") == "compile_error"
    assert judge(main=CORRECT_SOLUTION, unused="def add(", ast="raise SystemExit(1)") == "ok"
