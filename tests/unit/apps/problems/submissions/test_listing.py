"""A submission has one row, its own time, and one status for each kind of viewer."""

from __future__ import annotations

import base64
import csv
import io
import json
import re
import zipfile
from typing import Any

import pytest

from accord.core.grading import autograder
from accord.core.model.result import Result, StepResult, Verdict, inline_content
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import PROBLEMS, finish_with_points, submit
from tests.unit.apps.problems.courses.test_api import COURSES
from tests.unit.apps.problems.scoring.test_api import ASSIGNMENT, Course
from tests.unit.gateway.api.test_environments import put_image

LAB = f"{COURSES}/algo/assignments/lab"
LAB_PAGE = "/courses/algo/assignments/lab"


@pytest.fixture
def course(auth_site: Site) -> Course:
    course = Course(auth_site)
    auth_site.executor.image_architecture = "amd64"
    put_image(auth_site, course.tina)
    body = {"environment": "lab", "points": 8, "audience": {"courses": ["algo"]}}
    response = auth_site.call("PUT", f"{PROBLEMS}/lab/autograder", json=body, token=course.tina)
    assert response.status_code == 201, response.text
    return course


def read(course: Course, path: str, token: str) -> Any:
    response = course.site.get(path, token=token)
    assert response.status_code == 200, response.text
    return response.json if response.is_json else response.text


def read_export(course: Course) -> list[dict[str, str]]:
    with course.site.get(f"{COURSES}/algo/submissions.zip", token=course.tina) as response:
        table = zipfile.ZipFile(io.BytesIO(response.data)).read("submissions.csv")
    return list(csv.DictReader(io.StringIO(table.decode())))


def grade(course: Course, token: str, hidden_points: float | None, source: Any = None) -> str:
    """Submit to an autograder whose visible test gives 5 points. With None, it gives no result."""
    source = source or {"files": {"a.py": f"# {hidden_points}"}}
    task = course.site.post(f"{LAB}/submissions", json={"source": source}, token=token).json or {}
    result = Result(verdict=Verdict.RUNTIME_ERROR, execute=StepResult(exit_code=0))
    if hidden_points is not None:
        hidden = {"score": hidden_points, "max_score": 3, "visibility": "after_published"}
        data = json.dumps({"tests": [{"score": 5, "max_score": 5}, hidden]}).encode()
        results = autograder.parse_results(data)
        result = Result(
            verdict=autograder.decide_verdict(results, 8),
            execute=result.execute,
            points=results.total,
            score_visibility=results.score_visibility,
            output_files={"autograder/results.json": inline_content(data)},
        )
    course.site.executor.finish(course.site.executor.take(), result)
    return str(task["id"])


def list_badges(course: Course, token: str, *pages: str) -> set[tuple[str, str]]:
    """Return the color and text of each status on these pages."""
    text = "".join(read(course, page, token) for page in pages)
    return set(re.findall(r'class="status status-(\w+)">([^<]+)<', text.lower()))


def test_a_rejudge_adds_history_but_no_submission(course: Course) -> None:
    first = submit(course.site, course.sam)
    finish_with_points(course.site, 40)
    course.push(title="Corrected")
    course.site.post(f"{ASSIGNMENT}/rejudge", json={}, token=course.tina)
    assert "data-live" in read(course, "/courses/algo/assignments/sum", course.sam)
    finish_with_points(course.site, 70)
    for token in (course.sam, course.tina):
        (row,) = read(course, f"{ASSIGNMENT}/submissions", token)["items"]
        assert (row["add_time"], row["score"], row["problem_version"]) == (first["add_time"], 70, 2)
        assert [(old["task"], old["points"]) for old in row["history"]] == [(first["id"], 40)]
        assert read(course, "/courses/algo/assignments/sum", token).count("judged 2 times") == 1
        assert "does not count" in read(course, f"/tasks/{first['id']}", token)
        assert "does not count" not in read(course, f"/tasks/{row['id']}", token)


def test_pages_of_submissions_follow_each_other(course: Course) -> None:
    tasks = [grade(course, course.sam, points) for points in (1, 2, 3)]
    page = read(course, f"{LAB}/submissions?limit=2", course.tina)
    rest = read(course, f"{LAB}/submissions?limit=2&cursor={page['next']}", course.tina)
    assert [row["id"] for row in page["items"] + rest["items"]] == tasks[::-1]
    assert (page["total"], rest["next"]) == (3, None)
    assert read(course, f"{LAB}/submissions", course.zoe)["items"] == []


def test_a_hidden_score_decides_the_status_only_for_those_who_see_it(course: Course) -> None:
    task = grade(course, course.sam, 0)
    pages = (LAB_PAGE, f"/tasks/{task}")

    def list_statuses(token: str) -> tuple[Any, ...]:
        (row,) = read(course, f"{LAB}/submissions", token)["items"]
        return row["status"], row["score"], read(course, f"/api/v1/tasks/{task}", token)["score"]

    wrong = {("warning", "wrong answer")}
    assert list_statuses(course.sam) == ("graded", None, None)
    assert list_badges(course, course.sam, *pages) == {("secondary", "graded")}
    assert list_statuses(course.tina) == ("wrong_answer", 5, 5)
    assert list_badges(course, course.tina, *pages, f"{LAB_PAGE}/review") == wrong
    assert [row["status"] for row in read_export(course)] == ["wrong_answer"]
    course.site.call("PUT", LAB, json={"grades_published": True}, token=course.tina)
    assert list_statuses(course.sam) == ("wrong_answer", 5, 5)
    assert list_badges(course, course.sam, *pages) == wrong


def test_manual_points_do_not_hide_that_a_submission_is_ungraded(course: Course) -> None:
    task = grade(course, course.sam, None)
    course.site.call("PATCH", f"{LAB}/adjustments/sam", json={"points": 2}, token=course.tina)
    (score,) = read(course, f"{LAB}/scores", course.tina)["items"]
    assert (score["score"], score["state"]) == (2, "ungraded")
    assert [row["status"] for row in read_export(course)] == ["ungraded"]
    assert list_badges(course, course.sam, LAB_PAGE, f"/tasks/{task}") == {("warning", "ungraded")}
    assert "(submission ungraded)" in read(course, LAB_PAGE, course.sam)
    scores = f"{COURSES}/algo/scores"
    for path in (
        scores,
        f"{scores}?format=csv",
        f"{scores}?format=csv&problem=lab",
        "/courses/algo/scores",
    ):
        assert "ungraded" in str(read(course, path, course.tina)), path


def test_the_warning_names_only_students_whose_counting_submission_is_ungraded(
    course: Course,
) -> None:
    grade(course, course.sam, None)
    grade(course, course.zoe, None)
    grade(course, course.zoe, 3)
    page = read(course, LAB_PAGE, course.tina)
    warning = page.partition('id="ungraded"')[2].partition("</div>")[0]
    assert re.findall(r">(\w+)</a>", warning) == ["sam"]


def test_a_student_sees_the_paths_that_arrived(course: Course) -> None:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w") as archive:
        archive.writestr("homework/main.py", "")
    task = grade(
        course, course.sam, None, {"zip": {"base64": base64.b64encode(data.getvalue()).decode()}}
    )
    for page in (f"/tasks/{task}", f"{LAB_PAGE}?submitted={task}"):
        assert "<code>homework/main.py</code>" in read(course, page, course.sam)


def test_a_void_submission_does_not_hide_the_score(course: Course) -> None:
    body = {"points": 2, "voided": [grade(course, course.sam, 0)]}
    course.site.call("PATCH", f"{LAB}/adjustments/sam", json=body, token=course.tina)
    (score,) = read(course, f"{LAB}/scores", course.sam)["items"]
    assert score["score"] == 2


def test_the_gradebook_shows_void_submissions(course: Course) -> None:
    def read_gradebook() -> tuple[str, str, str]:
        text = course.site.get(f"{COURSES}/algo/scores?format=csv", token=course.tina).data.decode(
            "utf-8-sig"
        )
        (row,) = (row for row in csv.DictReader(io.StringIO(text)) if row["user"] == "sam")
        return row["lab"], row["lab state"], row["lab void submissions"]

    body = {"voided": [grade(course, course.sam, 0)]}
    course.site.call("PATCH", f"{LAB}/adjustments/sam", json=body, token=course.tina)
    assert read_gradebook() == ("", "void", "1")
    assert ">void<" in read(course, "/courses/algo/scores", course.tina)

    course.site.call("PATCH", f"{LAB}/adjustments/sam", json={"points": 0}, token=course.tina)
    assert read_gradebook() == ("0", "void", "1")

    grade(course, course.sam, 1)
    assert read_gradebook()[1:] == ("unisolated", "1")


def test_the_same_image_under_another_name_outdates_nothing(course: Course) -> None:
    grade(course, course.sam, 0)
    put_image(course.site, course.tina, name="rebuilt")
    body = {"environment": "rebuilt", "points": 8}
    response = course.site.call("PUT", f"{PROBLEMS}/lab/autograder", json=body, token=course.tina)
    assert response.status_code < 300, response.text
    assert [row["outdated"] for row in read_export(course)] == ["0"]
