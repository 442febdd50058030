"""Moved deadlines, extensions, late penalties, manual points and exports."""

from __future__ import annotations

import csv
import io
import zipfile
from collections.abc import Iterator
from typing import Any

import pytest

from accord.apps.problems.cli_options import format_time
from accord.apps.problems.forms import parse_time
from accord.apps.problems.model.deadlines import DAY_SECONDS, Adjustment, Adjustments
from accord.apps.problems.model.scores import compute_scores
from accord.apps.problems.model.submissions import Judging, Submission
from accord.apps.problems.scoring.exports import zip_submissions
from accord.core.model.errors import Corrupt, NotFound
from accord.core.model.ids import TaskId
from accord.core.model.result import Content, inline_content
from accord.core.model.spec import Source
from accord.core.model.user import Role
from tests.support.builders import make_spec, make_task
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import (
    PROBLEMS,
    PROGRAM,
    finish_with_points,
    new_program,
    put_problem,
    submit,
)
from tests.unit.apps.problems.courses.test_api import COURSES, enroll
from tests.unit.apps.problems.model.test_scores import (
    MAX_POINTS,
    SAM,
    SUM,
    make_attempt,
    make_target,
)
from tests.unit.gateway.http.test_auth import ACCEPT_HTML

ASSIGNMENT = f"{COURSES}/algo/assignments/sum"


class Course:
    """Tina's course with the problem ``sum`` and two students."""

    def __init__(self, site: Site) -> None:
        self.site, self.now = site, site.store.now()
        self.tina = site.token("tina", Role.TEACHER)
        self.push()
        rows = [{"Name": "=Sam()", "ID": "1"}, {"Name": "Zoë", "ID": "2"}]
        tokens = enroll(site, self.tina, "sam", "zoe", rows=rows)
        self.sam, self.zoe = tokens["sam"] or "", tokens["zoe"] or ""

    def push(self, **fields: Any) -> dict[str, Any]:
        return put_problem(self.site, self.tina, audience={"courses": ["algo"]}, **fields)

    def patch(self, path: str, status: int = 200, token: str = "", **fields: Any) -> Any:
        method, url = ("PATCH", f"{ASSIGNMENT}/{path}") if path else ("PUT", ASSIGNMENT)
        response = self.site.call(method, url, json=fields, token=token or self.tina)
        assert response.status_code == status, response.text
        return response.json

    def may_submit(self, token: str) -> bool:
        response = self.site.post(f"{PROBLEMS}/sum/submissions", json=new_program(), token=token)
        return response.status_code == 201

    def scores(self) -> dict[str, float | None]:
        items = (self.site.get(f"{PROBLEMS}/sum/scores", token=self.tina).json or {})["items"]
        return {item["user"]: item["score"] for item in items}


@pytest.fixture
def course(auth_site: Site) -> Course:
    return Course(auth_site)


def test_deadline_moves_without_a_version_and_survives_a_push(course: Course) -> None:
    course.patch("", closes=course.now - 60)
    assert not course.may_submit(course.sam)
    assert course.patch("", closes="2999-01-01T12:00+01:00")["closes"][:16] == "2999-01-01T11:00"
    assert course.may_submit(course.sam)
    course.patch("", closes=course.now - 30)
    course.push()
    assert not course.may_submit(course.sam)
    course.patch("", closes=None)
    assert course.may_submit(course.sam)


def test_extension_holds_for_one_student_only(course: Course) -> None:
    course.patch("", closes=course.now - 60)
    course.patch("adjustments/sam", extension="2999-01-01T12:00Z")
    assert (course.may_submit(course.sam), course.may_submit(course.zoe)) == (True, False)
    for token, is_extended in ((course.sam, True), (course.zoe, False), (course.tina, False)):
        for path in (ASSIGNMENT, f"{COURSES}/algo/assignments"):
            assert ("2999-01-01" in course.site.get(path, token=token).text) is is_extended
    course.patch("adjustments/sam", extension=None)
    assert not course.may_submit(course.sam)


def test_late_submission_loses_points_until_the_deadline_is_moved(course: Course) -> None:
    course.patch("", closes=course.now - 1.5 * DAY_SECONDS, late_days=2, late_penalty=10)
    task = submit(course.site, course.sam)["links"]["self"]
    finish_with_points(course.site, 50)
    assert course.scores() == {"sam": 40}
    assert course.site.post(f"{task}/purge", token=course.sam).status_code == 403
    course.patch("", late_days=1)
    assert not course.may_submit(course.zoe)
    course.patch("adjustments/sam", extension=course.now + 600)
    assert course.scores() == {"sam": 50}


def test_best_submission_is_chosen_after_the_penalty_and_a_rejudge_is_not_late() -> None:
    entry = make_target(version=2, closes=10, late_days=9, late_penalty=50)
    attempts = [
        make_attempt("a", 1.0, add_time=5),
        make_attempt("b", 10.0, add_time=11),
        make_attempt("c", 6.0, 2, of="a", add_time=99),
    ]
    (score,) = compute_scores(
        attempts, entry, MAX_POINTS, Adjustments(items={SAM: Adjustment(points=-1)})
    )
    assert (score.task, score.score, score.submitted, score.days_late) == ("c", 5, 5, 0)


@pytest.mark.parametrize("version", [3, None])
def test_moving_a_pin_does_not_revive_the_scores_that_it_rolled_back(
    course: Course, version: int | None
) -> None:
    submit(course.site, course.sam)
    finish_with_points(course.site, 100)
    course.push()
    course.site.post(f"{ASSIGNMENT}/rejudge", json={}, token=course.tina)
    finish_with_points(course.site, 0)
    assert course.scores() == {"sam": 0}
    course.patch("", version=1)
    course.push()
    course.patch("", version=version)
    assert course.scores() == {"sam": 100}


def test_manual_points_count_and_only_their_student_reads_the_comment(course: Course) -> None:
    fields = {"points": "2.5", "comment": "<b>Handed in on paper"}
    course.site.post(
        "/courses/algo/assignments/sum/adjustment?user=sam", data=fields, token=course.tina
    )
    assert course.scores() == {"sam": 2.5}
    paths = (
        "/courses/algo/assignments/sum?user=sam",
        f"{ASSIGNMENT}/adjustments",
        f"{COURSES}/algo/scores?format=csv",
    )
    for token, is_shown in ((course.sam, True), (course.zoe, False), (course.tina, True)):
        for path in paths:
            assert ("on paper" in course.site.get(path, token=token).text) is is_shown, path
    for path in (paths[0], "/problems/sum", "/courses/algo/scores?problem=sum"):
        page = course.site.get(path, token=course.tina, headers=ACCEPT_HTML)
        assert (page.status_code, "<b>Handed" in page.text) == (200, False)


def test_only_teachers_adjust_and_what_has_no_effect_is_refused(course: Course) -> None:
    course.patch("", 403, course.sam, closes=None)
    course.patch("adjustments/sam", 403, course.sam, points=100)
    course.patch("adjustments/sam", 404, course.site.token("tom", Role.TEACHER), points=100)
    course.patch("adjustments/sam", 422, extra_attempts=1)
    course.patch("adjustments/sma", 422, points=1)
    course.patch("adjustments/sam", 422, extension=course.now + 60)
    for fields in (
        {"late_penalty": 10},
        {"closes": "soon"},
        {"closes": 1e99},
        {"closes": "2036-12-24"},
        {"max_attempts": 10**30},
        {"version": 7},
        {"opens": 9, "closes": 8},
    ):
        course.patch("", 422, "", **fields)


@pytest.mark.parametrize(
    ("zone", "timestamp", "shown"),
    [
        ("UTC", "2036-12-24T17:00:00.000000Z", "2036-12-24 17:00 UTC"),
        ("Europe/Berlin", "2036-12-24T17:00:00Z", "2036-12-24 18:00 UTC+01:00"),
        ("Europe/Berlin", "2036-07-01T21:59:59Z", "2036-07-01 23:59:59 UTC+02:00"),
        ("America/St_Johns", "2036-12-24T01:00:00Z", "2036-12-23 21:30 UTC-03:30"),
    ],
)
def test_commands_print_times_with_their_zone_and_accept_them(
    zone: str, timestamp: str, shown: str
) -> None:
    assert format_time(timestamp, zone) == shown
    assert parse_time(shown, "", "Asia/Tokyo") == parse_time(timestamp, "", "UTC")


def test_pages_mark_deadlines_to_be_shown_with_their_zone(course: Course) -> None:
    course.patch("", closes="2999-01-01T12:00Z", late_days=1)
    course.patch("adjustments/zoe", extension="2999-02-01T12:00Z")
    for path, token, count in (
        ("/problems", course.sam, 2),  # for phones and for wider screens
        ("/problems/sum", course.sam, 2),
        ("/courses/algo/assignments/sum?tab=extensions", course.tina, 2),
        ("/courses/algo/scores?problem=sum", course.tina, 2),
    ):
        page = course.site.get(path, token=token).text
        assert page.count("<time ") == page.count(" data-zone>") == count, path


def test_csv_has_the_class_list_and_submission_times(course: Course) -> None:
    task = submit(course.site, course.sam)
    finish_with_points(course.site, 50)
    text = course.site.get(f"{COURSES}/algo/scores?format=csv", token=course.tina).text
    sam, zoe = csv.DictReader(io.StringIO(text))
    assert [*sam.values()][:6] == ["1", "'=Sam()", "sam", "50", "50", task["add_time"][:19] + "Z"]
    assert (zoe["Name"], zoe["sum submitted"]) == ("Zoë", "")
    course.site.call("PUT", f"{COURSES}/algo", json={"students": ["sam"]}, token=course.tina)
    enroll(course.site, course.tina, "zoe")
    assert "Zoë" not in course.site.get(f"{COURSES}/algo/scores?format=csv", token=course.tina).text


def test_zip_has_each_submission_of_the_students_once(course: Course) -> None:
    for token, points in ((course.sam, 50), (course.sam, 20), (course.tina, 100)):
        submit(course.site, token)
        finish_with_points(course.site, points)
    course.push()
    course.site.post(f"{PROBLEMS}/sum/rejudge", json={}, token=course.tina)
    path = f"{COURSES}/algo/submissions.zip"
    assert course.site.get(path, token=course.sam).status_code == 403
    with course.site.get(path, token=course.tina) as response:
        archive = zipfile.ZipFile(io.BytesIO(response.data))
    assert archive.namelist() == ["sum/sam/1/main.py", "sum/sam/2/main.py", "submissions.csv"]
    assert archive.read("sum/sam/1/main.py").decode().startswith(PROGRAM["source"])
    table = csv.DictReader(io.StringIO(archive.read("submissions.csv").decode()))
    assert [(row["points"], row["counts"]) for row in table] == [("50", "1"), ("20", "0")]


def test_zip_has_a_file_under_its_submitted_name(course: Course) -> None:
    program = {"language": "python", "source": {"files": {"stack.py": "pass"}}}
    course.site.post(f"{PROBLEMS}/sum/submissions", json=program, token=course.sam)
    with course.site.get(f"{COURSES}/algo/submissions.zip", token=course.tina) as response:
        assert zipfile.ZipFile(io.BytesIO(response.data)).namelist()[0] == "sum/sam/1/stack.py"


def test_zip_notes_deleted_files_and_has_no_way_out_on_windows() -> None:
    def get_source(task: TaskId) -> Source:
        if task == "gone":
            raise NotFound
        return Source(files=dict.fromkeys(("..\\x", ".. /c:x."), inline_content(b"x")))

    rows = [
        (SUM, Submission(TaskId(t), SAM, 0, 0, Judging(TaskId(t), 1, 0, "success", 1)), True)
        for t in ("gone", "kept")
    ]
    data = b"".join(
        zip_submissions(
            rows, lambda t: make_task(spec=make_spec(source=get_source(t))), lambda _: iter([b"x"])
        )
    )
    archive = zipfile.ZipFile(io.BytesIO(data))
    assert archive.namelist() == ["sum/sam/2/.._x", "sum/sam/2/.._/c_x_", "submissions.csv"]
    assert b"gone,files were deleted" in archive.read("submissions.csv")


def test_zip_has_no_part_of_a_damaged_file() -> None:
    def read(content: Content) -> Iterator[bytes]:
        yield b"x"
        if content.size > 1:
            raise Corrupt

    rows = [
        (SUM, Submission(TaskId(t), SAM, 0, 0, Judging(TaskId(t), 1, 0, "success", 1)), True)
        for t in ("xx", "x")
    ]
    chunks = zip_submissions(
        rows,
        lambda t: make_task(spec=make_spec(source=Source(files={t: inline_content(t.encode())}))),
        read,
    )
    archive = zipfile.ZipFile(io.BytesIO(b"".join(chunks)))
    assert archive.namelist() == ["sum/sam/2/x", "submissions.csv"]
    assert b"xx,files are damaged" in archive.read("submissions.csv")
