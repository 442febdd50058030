"""Staff see which scores they should review, and participants see no address of another."""

from __future__ import annotations

import csv
import io
from typing import Any

import pytest
from msgspec.structs import replace

from accord.apps.problems.catalog.handler import find_version
from accord.core.grading.unit_tests import REPORT_FILE
from accord.core.model import result as results
from accord.core.model.result import ErrorClass, Failure, Verdict
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import finish_with_points, make_scored_result, submit
from tests.unit.apps.problems.courses.test_api import COURSES, enroll
from tests.unit.apps.problems.scoring.test_api import ASSIGNMENT, Course
from tests.unit.apps.problems.scoring.test_contest import set_contest

CHECKER = {"type": "program", "language": "python", "source": "print(1)"}
SCORES = f"{COURSES}/algo/scores"
PAGE = "/courses/algo/scores"


@pytest.fixture
def course(auth_site: Site) -> Course:
    course = Course(auth_site)
    course.push(expected=CHECKER)
    return course


def read(course: Course, path: str, token: str = "") -> str:
    return str(course.site.get(path, token=token or course.tina).data, "utf-8-sig")


def read_grade(course: Course, token: str = "") -> tuple[str, str]:
    rows = csv.DictReader(io.StringIO(read(course, f"{SCORES}?format=csv", token)))
    return next((row["sum"], row["sum state"]) for row in rows if row["user"] == "sam")


def grade(course: Course, points: float) -> None:
    submit(course.site, course.sam)
    finish_with_points(course.site, points, Verdict.OK if points == 100 else Verdict.WRONG_ANSWER)


def crash_checker(course: Course, points: float = 0) -> str:
    task = submit(course.site, course.sam)
    executor = course.site.executor
    executor.finish(executor.take(), Failure(error_class=ErrorClass.CHECKER_FAIL, message="failed"))
    finish_with_points(course.site, points, Verdict.WRONG_ANSWER)
    return str(task["id"])


def test_a_crashed_checker_keeps_its_points_and_attempt_and_only_staff_see_it(
    course: Course,
) -> None:
    task = crash_checker(course, 30)
    assert read_grade(course) == ("30", "checker_failed")
    assert f'/tasks/{task}">checker failed</a>' in read(course, PAGE)
    assert 'id="misjudged"' in read(course, "/courses/algo/assignments/sum")

    (own,) = (course.site.get(f"{ASSIGNMENT}/scores", token=course.sam).json or {})["items"]
    assert (own["score"], own["attempts"], own["state"]) == (30, 1, "")


def test_a_doubt_lasts_while_its_submission_could_improve_the_score(course: Course) -> None:
    grade(course, 40)
    assert read_grade(course) == ("40", "")
    task = crash_checker(course)
    grade(course, 50)
    assert read_grade(course) == ("50", "checker_failed")

    course.patch("", scoring_submission="last")
    assert read_grade(course) == ("50", "")
    course.patch("", scoring_submission="best")
    course.patch("adjustments/sam", voided=[task])
    assert read_grade(course) == ("50", "")

    course.patch("adjustments/sam", voided=[], points=50)
    assert read_grade(course) == ("100", "checker_failed")
    grade(course, 100)
    assert read_grade(course) == ("150", "")


def test_a_rejudge_ends_a_doubt(course: Course) -> None:
    crash_checker(course)
    course.push(expected=CHECKER | {"source": "print(2)"})
    course.site.post(f"{ASSIGNMENT}/rejudge", json={}, token=course.tina)
    finish_with_points(course.site, 10, Verdict.WRONG_ANSWER)
    assert read_grade(course) == ("10", "")


def test_an_unsupported_submission_is_no_plain_zero(course: Course) -> None:
    submit(course.site, course.sam)
    isolation = results.TestIsolation(isolated=True, unsupported=1)
    result = replace(make_scored_result(0, Verdict.WRONG_ANSWER), test_isolation=isolation)
    course.site.executor.finish(course.site.executor.take(), result)
    assert read_grade(course) == ("0", "unsupported")


REPORT = {
    "expected": CHECKER | {"file": REPORT_FILE},
    "commands": {"python": f"run-tests >{REPORT_FILE}"},
}


@pytest.mark.parametrize(
    "tests", [REPORT, {"include": {"python": {"files": {"test_a.py": "import unittest"}}}}]
)
def test_points_that_could_be_forged_are_marked(course: Course, tests: dict[str, Any]) -> None:
    course.push(**tests)
    grade(course, 0)
    assert read_grade(course) == ("0", "")
    grade(course, 100)
    assert read_grade(course) == ("100", "unisolated")
    assert ">not isolated</a>" in read(course, PAGE)


def test_a_version_stored_without_the_warning_is_marked_too(course: Course) -> None:
    version = find_version(course.site.store, "sum", course.push(**REPORT)["version"])
    assert version
    assert replace(version, unisolated_tests=()).has_unisolated_tests


def test_the_jury_sees_a_crash_that_has_cost_penalty_time(course: Course) -> None:
    set_contest(course, -10, 100)
    crash_checker(course)
    grade(course, 100)
    assert read_grade(course) == ("1", "checker_failed")
    assert "checker failed" in read(course, PAGE)
    assert read_grade(course, course.zoe) == ("1", "")


def test_a_scoreboard_shows_names_instead_of_the_addresses_of_others(course: Course) -> None:
    users = [f"{name}@uni.example" for name in ("ann", "bob", "cy", "dee", "eve")]
    names = ["<Ann>", "Twin", "Twin", "dee@home.example", ""]
    tokens = enroll(course.site, course.tina, *users, rows=[{"name": name} for name in names])
    set_contest(course, -10, 100)

    for path in (PAGE, SCORES, f"{SCORES}?format=csv"):
        assert "bob@uni.example" in read(course, path)
        read(course, path, tokens[users[1]] or "")  # participants share a cached page
        shown = read(course, path, tokens[users[0]] or "").replace(users[0], "")
        assert ".example" not in shown, path

    rows = (course.site.get(SCORES, token=course.sam).json or {})["items"]
    assert {row["user"] for row in rows} == {
        *("sam", "zoe", "<Ann>", "Twin (4)", "Twin (5)", "Participant (6)", "Participant (7)")
    }
    assert "&lt;Ann&gt;" in read(course, PAGE, course.sam)
