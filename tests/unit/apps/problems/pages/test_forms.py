"""Forms that are stale or sent twice, and lists that are longer than a page."""

from __future__ import annotations

import html
import io
import re
from typing import Any

import pytest

from accord.core.model.user import Role
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import (
    PROBLEMS,
    PROGRAM,
    finish_with_points,
    submit,
)
from tests.unit.apps.problems.courses.test_api import COURSES, enroll
from tests.unit.apps.problems.pages.test_courses import TOKEN_PATTERN
from tests.unit.apps.problems.pages.test_review import PAGE, REVIEW
from tests.unit.apps.problems.scoring.test_api import ASSIGNMENT, Course


@pytest.fixture
def course(auth_site: Site) -> Course:
    return Course(auth_site)


def read(course: Course, url: str, token: str = "") -> str:
    response = course.site.get(url.partition("#")[0], token=token or course.tina)
    assert response.status_code == 200, response.text
    return response.text


def open_form(course: Course, url: str) -> dict[str, str]:
    """Return what a browser would send for a page's form that nobody has edited."""
    pairs = re.findall(r'type="hidden" name="([\w-]+)" value="([^"]*)"', read(course, url))
    hidden = {name: html.unescape(value) for name, value in pairs}
    shown = {name.removeprefix("shown-"): v for name, v in hidden.items() if v and "-" in name}
    # A browser drops zero seconds from a time, and sends CRLF.
    return hidden | {
        name: re.sub(r"(T..:..):00$", r"\1", value).replace("\n", "\r\n")
        for name, value in shown.items()
    }


def post(course: Course, url: str, form: dict[str, Any], status: int = 303) -> Any:
    response = course.site.post(url, data=form, token=course.tina)
    assert response.status_code == status, response.text
    return response


def get_json(course: Course, url: str) -> Any:
    return course.site.get(url, token=course.tina).json


def put_course(course: Course, **fields: Any) -> None:
    response = course.site.call("PUT", f"{COURSES}/algo", json=fields, token=course.tina)
    assert response.status_code == 200, response.text


def test_stale_adjustment_forms_keep_another_graders_points(course: Course) -> None:
    course.patch("", closes="2030-01-01 12:00")
    course.patch("adjustments/sam", comment="Two\nlines", excused=True)
    extension = open_form(course, f"{PAGE}?tab=extensions&user=sam")
    review = open_form(course, f"{REVIEW}?user=sam")
    course.patch("adjustments/sam", points=3, comment="Good")

    del extension["excused"]
    post(course, f"{PAGE}/adjustment?user=sam", extension | {"extension": "2031-01-01T12:00"})
    stored = course.patch("adjustments/sam")
    assert (stored["points"], stored["comment"], stored["excused"]) == (3, "Good", False)
    assert stored["extension"].startswith("2031")

    post(course, f"{REVIEW}?user=sam", review | {"comment": ""})
    stored = course.patch("adjustments/sam")
    assert (stored["points"], stored["comment"]) == (3, "")


def test_stale_rules_stay_stale_after_an_error(course: Course) -> None:
    course.patch("", closes="2030-01-01 12:00")
    form = open_form(course, f"{PAGE}?tab=rules")
    course.patch("", closes="2031-01-01 12:00", hidden=True, grades_published=True)

    refused = post(course, f"{PAGE}/rules", form | {"late_penalty": "5"}, 422).text
    assert 'name="shown-closes" value="2030-01-01T12:00:00"' in refused
    post(course, f"{PAGE}/rules", form | {"max_attempts": "2"})
    rules = get_json(course, ASSIGNMENT)
    assert (rules["closes"][:4], rules["max_attempts"]) == ("2031", 2)
    assert rules["hidden"]
    assert rules["grades_published"]


def test_stale_course_forms_write_only_their_changes(course: Course) -> None:
    contest = {"starts": "2030-01-01 10:00", "ends": "2030-01-01 15:00"}
    put_course(course, teachers=["tom", "tim"], contest=contest)
    settings = open_form(course, "/courses/algo?tab=settings")
    rules = open_form(course, "/courses/algo?tab=contest")
    member = open_form(course, "/courses/algo?tab=members&member=sam")
    put_course(
        course, title="New", teachers=["tom", "tim", "ted"], contest=contest | {"freeze_minutes": 9}
    )
    post(course, "/courses/algo/member", {"user": "sam", "role": "assistant"})

    post(course, "/courses/algo", settings | {"teachers": "tom\r\ntess"})
    post(course, "/courses/algo/contest", rules | {"penalty_minutes": "5"})
    post(course, "/courses/algo/member", member | {"section": "B"})
    stored = get_json(course, f"{COURSES}/algo")
    assert (stored["title"], stored["invited"]) == ("New", ["tom", "ted", "tess"])
    assert (stored["contest"]["freeze_minutes"], stored["contest"]["penalty_minutes"]) == (9, 5)
    assert stored["assistants"] == ["sam"]


def test_adding_students_twice_shows_the_same_tokens_and_stores_none(course: Course) -> None:
    form = open_form(course, "/courses/algo?tab=members") | {"reissue": "1"}

    def add(data: bytes) -> str:
        file = (io.BytesIO(data), "class.csv")
        page = post(course, "/courses/algo/students", form | {"class_list": file}, 200).text
        ((token, _),) = TOKEN_PATTERN.findall(page)
        return str(token)

    token = add(b"ada")
    assert add(b"bob") != token
    assert add(b"ada") == token
    read(course, "/problems", token)
    (stored,) = course.site.store.scan_prefix("form-answers/")
    assert form["form_key"].encode() not in stored.value
    assert b"text/html" not in stored.value


def test_every_form_of_a_course_has_a_key(course: Course) -> None:
    tabs = ("assignments", "members&member=sam", "settings", "contest", "copy")
    urls = [f"/courses/algo?tab={tab}" for tab in tabs]
    urls += [
        f"{PAGE}?user=sam&tab={t}" for t in ("submissions", "extensions", "rules", "statement")
    ]
    for url in (*urls, REVIEW, "/courses", "/upload-problem"):
        page = read(course, url).partition("<main")[2]
        assert page.count('method="post"') == page.count('name="form_key"') > 0, url


def test_all_submissions_can_be_reached_and_voiding_keeps_the_typed_grade(course: Course) -> None:
    best = submit(course.site, course.sam)["id"]
    finish_with_points(course.site, 100)
    for _ in range(27):
        submit(course.site, course.sam)

    for url, token, link in (
        (PAGE, course.sam, f"/tasks/{best}"),
        (f"{PAGE}?tab=submissions", course.tina, f"/tasks/{best}"),
        (f"{REVIEW}?user=sam", course.tina, f"/void?user=sam&amp;task={best}"),
    ):
        first = read(course, url, token)
        (older,) = re.findall(r'rel="next" href="([^"]+)"', first)
        last = read(course, html.unescape(older), token)
        assert (link in first, link in last, 'rel="next"' in last) == (False, True, False)

    form = open_form(course, f"{REVIEW}?user=sam") | {"void": "", "points": "2", "comment": "Hm"}
    post(course, f"{REVIEW}/void?user=sam&task={best}", form)
    stored = course.patch("adjustments/sam")
    assert (stored["voided"], stored["points"], stored["comment"]) == ([best], 2, "Hm")


def test_an_import_keeps_edits_unless_the_list_has_changed(course: Course) -> None:
    def import_list(section: str) -> tuple[str, str]:
        enroll(course.site, course.tina, "ada", rows=[{"Name": "Ada", "Section": section}])
        members = get_json(course, f"{COURSES}/algo/members")["items"]
        return members[-1]["name"], members[-1]["section"]

    import_list("A")
    post(course, "/courses/algo/member", {"user": "ada", "full_name": "Ada L.", "section": "B"})
    assert import_list("A") == ("Ada L.", "B")
    assert import_list("C") == ("Ada L.", "C")


def test_a_missing_language_is_refused_and_uses_no_attempt(course: Course) -> None:
    course.patch("", max_attempts=1)
    course.site.executor.register()
    for url in (PAGE, f"{PAGE}/test-run"):
        response = course.site.post(url, data=PROGRAM | {"language": "go"}, token=course.sam)
        assert (response.status_code, "go is not installed" in response.text) == (422, True)
        assert "accord language install" not in response.text
    assert course.may_submit(course.sam)


def test_a_cancelled_submission_is_not_pending(course: Course) -> None:
    task = submit(course.site, course.sam)
    course.site.call("DELETE", task["links"]["self"], token=course.tina)
    assert get_json(course, f"{PROBLEMS}/sum/scores")["items"][0]["state"] == "cancelled"
    assert "pending" not in read(course, "/problems", course.sam)


def test_rejudging_names_a_pinned_assignment(course: Course) -> None:
    submit(course.site, course.sam)
    finish_with_points(course.site, 100)
    course.patch("", closes=course.now - 60)
    for name in ("spring", "fall"):
        post(course, "/courses/algo/copy", {"new_name": name, "shift_days": "364"})
    course.push(limits={"cpu": 3})

    for url in ("/problems/sum", PAGE):
        assert "algo/sum keeps version 1" in read(course, f"{url}?tab=submissions")
        refused = course.site.post(f"/api/v1{url}/rejudge", json={}, token=course.tina).text
        assert "set algo/sum --problem-version none" in refused
    course.patch("", version=None)
    post(course, f"{PAGE}/rejudge", {})


def test_a_course_named_scores_has_its_page(course: Course) -> None:
    tom = course.site.token("tom", Role.TEACHER)
    created = course.site.post("/courses", data={"name": "scores"}, token=tom)
    assert "New assignment" in read(course, created.location, tom)
