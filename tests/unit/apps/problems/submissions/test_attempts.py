"""What uses no attempt, and how long a submission can be rejudged."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from accord.core.grading.case_pack import PackReader
from accord.core.model.policy import Policy
from accord.core.model.replica import Stage
from accord.core.model.task import referenced_blobs
from accord.judicator.daemons.purge import PurgeOldTasks
from tests.support.site import Site
from tests.support.store_writes import update_tasks
from tests.unit.apps.problems.catalog.test_api import finish_with_points
from tests.unit.apps.problems.scoring.test_api import ASSIGNMENT, Course


@pytest.fixture
def course(auth_site: Site) -> Course:
    return Course(auth_site)


def post(course: Course, source: str, status: int, query: str = "", token: str = "") -> Any:
    program = {"language": "python", "source": source}
    url = f"{ASSIGNMENT}/submissions{query}"
    response = course.site.post(url, json=program, token=token or course.sam)
    assert response.status_code == status, response.text
    return response.json


def test_a_test_run_has_the_problems_files_and_no_hidden_test_case(course: Course) -> None:
    course.push(files={"course_lib.py": "ANSWER = 3"})
    task = post(course, "import course_lib", 201, "?test_run=true")
    reference = course.site.store.get([task["id"]])[task["id"]].spec.case_pack
    assert reference is not None
    data = course.site.judicator.read_blob(reference.content.digest, 0, 1 << 20)
    tests = PackReader(lambda offset, size: data[offset : offset + size]).tests
    assert (len(tests.cases), [*tests.files]) == (1, ["course_lib.py"])
    assert b"3 4\n" not in data
    assert reference.content.digest not in str(task)
    assert course.site.judicator.blob_size_for(reference.content.digest, task["user"]) is None


def test_a_test_run_uses_no_attempt_and_gives_no_score(course: Course) -> None:
    course.patch("", max_attempts=1)
    assert post(course, "a", 201, "?test_run=true")["test_run"]
    finish_with_points(course.site, 40)
    assert course.scores() == {}
    post(course, "a", 201)
    post(course, "b", 403)
    post(course, "b", 201, "?test_run=true")


def test_a_test_run_needs_visible_tests_and_a_visible_assignment(course: Course) -> None:
    course.push(groups=[{"cases": [{"stdin": "3 4", "expected": "7"}]}])
    assert "no visible tests" in post(course, "a", 422, "?test_run=true")["detail"]
    course.patch("", hidden=True)
    post(course, "a", 404, "?test_run=true")


def test_a_test_run_can_be_retried_only_while_its_tests_are_visible(course: Course) -> None:
    url = post(course, "a", 201, "?test_run=true")["links"]["self"] + "/retry"
    finish_with_points(course.site, 0)
    course.patch("", hidden=True)
    assert course.site.post(url, token=course.sam).status_code == 404
    course.patch("", hidden=False)
    assert course.site.post(url, token=course.sam).status_code == 201
    course.push()
    assert course.site.post(url, token=course.sam).status_code == 403


def build_function_tests(*, isolated: bool) -> dict[str, Any]:
    source = {"files": {"answers.py": "SECRET = 1"}}
    return {
        "interactor": {"protocol": "python", "isolated": isolated, "source": source},
        "groups": [{"sample": True, "cases": [{"test": "pass"}]}, {"cases": [{"test": "pass"}]}],
    }


@pytest.mark.parametrize(
    "fields",
    [
        {"include": {"java": {"files": {"SumTest.java": "import org.junit.Test;"}}}},
        {"files": {"suite.py": "import unittest"}},
        {"expected": {"type": "lines", "file": "accord-report.xml"}},
        build_function_tests(isolated=False),
        {"test_runs": "never"},
    ],
)
def test_a_test_run_that_could_read_hidden_tests_needs_the_teachers_consent(
    course: Course, fields: dict[str, Any]
) -> None:
    course.push(**fields)
    assert "Submit your program" in post(course, "a", 422, "?test_run=true")["detail"]
    assert "/test-run" not in course.site.get("/problems/sum", token=course.sam).text
    course.push(**fields | {"test_runs": "always"})
    post(course, "a", 201, "?test_run=true")
    assert "/test-run" in course.site.get("/problems/sum", token=course.sam).text


def test_unit_tests_that_are_isolated_or_all_visible_have_a_test_run(course: Course) -> None:
    course.push(**build_function_tests(isolated=True))
    post(course, "a", 201, "?test_run=true")
    visible = {"sample": True, "cases": [{"expected": "ok"}]}
    course.push(files={"suite.py": "import unittest"}, groups=[visible])
    post(course, "a", 201, "?test_run=true")


def test_the_same_program_again_returns_the_earlier_submission(course: Course) -> None:
    course.patch("", max_attempts=2)
    first = post(course, "a", 201)["id"]
    assert post(course, "a", 200)["id"] == first
    post(course, "b", 201)
    assert post(course, "a", 200)["id"] == first
    assert post(course, "a", 200, "?user=sam", course.tina)["id"] == first
    post(course, "a", 201, token=course.zoe)


def test_the_same_program_is_stored_again_if_that_can_change_the_score(course: Course) -> None:
    cancelled = post(course, "a", 201)
    course.site.call("DELETE", cancelled["links"]["self"], token=course.sam)
    post(course, "a", 201)
    course.push(groups=[{"cases": [{"stdin": "new", "expected": "1"}]}])
    post(course, "a", 201)
    course.patch("", scoring_submission="last")
    post(course, "b", 201)
    post(course, "a", 201)
    post(course, "a", 200)


def test_a_submission_outlives_its_files_and_is_purged_only_after_its_course(
    course: Course,
) -> None:
    store = course.site.store
    task_id = post(course, "#" * 100_000, 201)["id"]
    finish_with_points(course.site, 40)
    expired = replace(store.get([task_id])[task_id], file_delete_state=Stage.DONE)
    update_tasks(store, [expired])
    assert expired.spec.source is not None
    assert referenced_blobs(expired) == {expired.spec.source.files["main.py"].digest}
    context = course.site.judicator.context
    context.policy = Policy(purge_after=1)
    purge = PurgeOldTasks(context)
    assert purge.run(store.now() + 60) == 0
    course.site.call("DELETE", "/api/v1/courses/algo", token=course.tina)
    assert purge.run(store.now() + 60) == 1
