"""The review page, and the confirmations on an assignment's page."""

from __future__ import annotations

import io
import re
import zipfile
from typing import Any

import pytest

from accord.core.model.result import Verdict
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import PROGRAM, finish_with_points, submit
from tests.unit.apps.problems.scoring.test_api import Course

PAGE = "/courses/algo/assignments/sum"
REVIEW = f"{PAGE}/review"


@pytest.fixture
def course(auth_site: Site) -> Course:
    return Course(auth_site)


def post_and_follow(course: Course, url: str, token: str, **form: Any) -> str:
    response = course.site.post(url, data=form, token=token)
    assert response.status_code == 303, response.text
    return course.site.get(response.location.partition("#")[0], token=token).text


def test_only_staff_see_the_code_and_the_inputs_of_the_failed_tests(course: Course) -> None:
    task = submit(course.site, course.sam)
    finish_with_points(course.site, 0, Verdict.WRONG_ANSWER)
    page = course.site.get(REVIEW, token=course.tina).text
    for text in ("split", "Test case 2", "3 4", "passed 0 of 2 tests", "review?user=zoe"):
        assert text in page
    assert course.site.get(REVIEW, token=course.sam).status_code == 403
    assert (
        course.site.post(f"{REVIEW}?user=sam", data={"points": 9}, token=course.sam).status_code
        == 403
    )
    assert (
        course.site.get(f"{REVIEW}?user=zoe&task={task['id']}", token=course.tina).status_code
        == 404
    )


def test_the_files_in_an_archive_are_shown(course: Course) -> None:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("main.py", "import my_helper")
        archive.writestr("table.bin", "\0")
    data.seek(0)
    post_and_follow(course, PAGE, course.sam, language="python", files=(data, "work.zip"))
    page = course.site.get(REVIEW, token=course.tina).text
    assert "my_helper" in page
    assert "Not shown: table.bin" in page


def test_saving_leads_to_the_next_student_and_warns_above_the_maximum(course: Course) -> None:
    course.patch("", max_attempts=1)
    course.patch("adjustments/sam", extra_attempts=2)
    page = post_and_follow(
        course, f"{REVIEW}?user=sam", course.tina, points="101", comment="Good", next="zoe"
    )
    for text in ("student 2 of 2", "Stored for sam: manual points 101", "Above the maximum: sam"):
        assert text in page
    assert course.patch("adjustments/sam")["extra_attempts"] == 2
    assert course.patch("", max_manual_points=5)["max_score"] == 105
    assert "Above the maximum" not in course.site.get(REVIEW, token=course.tina).text


def test_a_page_confirms_only_what_is_stored(course: Course) -> None:
    assert "Submitted (" in post_and_follow(course, PAGE, course.sam, **PROGRAM)
    assert "already stored" in post_and_follow(course, PAGE, course.sam, **PROGRAM)
    page = course.site.get(f"{PAGE}?submitted={'0' * 26}&rejudged=7", token=course.tina)
    assert page.status_code == 200
    assert "Submitted (" not in page.text
    assert "has started" not in page.text


def test_a_post_without_a_login_is_refused_and_leads_back_to_its_page(course: Course) -> None:
    response = course.site.post(
        PAGE, data=PROGRAM, token="ended", headers={"Referer": f"http://localhost{PAGE}"}
    )
    assert response.status_code == 401
    assert f'name="next" value="{PAGE}"' in response.text


def test_the_same_files_in_a_new_archive_use_no_attempt(course: Course) -> None:
    for year, source, message in (
        (2020, "a", "Submitted ("),
        (2021, "a", "already stored"),
        (2021, "b", "Submitted ("),
    ):
        data = io.BytesIO()
        with zipfile.ZipFile(data, "w") as archive:
            archive.writestr(zipfile.ZipInfo("main.py", (year, 1, 1, 0, 0, 0)), source)
        data.seek(0)
        assert message in post_and_follow(
            course, PAGE, course.sam, language="python", files=(data, "work.zip")
        )


def test_creating_a_course_that_exists_is_no_success(course: Course) -> None:
    response = course.site.post(
        "/courses", data={"name": "algo", "title": "New"}, token=course.tina
    )
    assert response.status_code == 422
    assert "already a course algo" in response.text


def test_every_form_of_the_site_says_that_the_login_has_ended(auth_site: Site) -> None:
    paths = {
        re.sub("<[^>]+>", "0" * 26, rule.rule.replace("<action>", "drain"))
        for rule in auth_site.app.url_map.iter_rules()
        if rule.endpoint.startswith("web.") and "POST" in (rule.methods or ())
    }
    assert len(paths) > 30
    silent = set()
    for path in paths:
        response = auth_site.post(path, data={"action_name": "retry"}, token="ended")
        if response.status_code != 401 or 'id="login-ended"' not in response.text:
            silent.add(path)
    assert silent == {"/sign-in", "/sign-out"}
