"""The pages of problems, courses and scores."""

from __future__ import annotations

import html
import re
from typing import Any

import pytest

from accord.core.model.result import Verdict
from accord.core.model.user import Role
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import (
    PROGRAM,
    finish_with_points,
    put_problem,
    submit,
)
from tests.unit.gateway.http.test_auth import ACCEPT_HTML, INFRASTRUCTURE_PATTERN

TOKEN_PATTERN = re.compile(r"^[\w.@-]+,([\w-]+),(http://\S+)/sign-in#\1$", re.MULTILINE)


class Classroom:
    """A teacher's course, with helpers to read its pages and post its forms."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.tina = site.token("tina", Role.TEACHER)
        self.post("/courses", name="algo", title="Algorithms")

    def page(self, path: str, token: str | None = None, status: int = 200) -> str:
        """Read a page, by default as the teacher."""
        response = self.site.get(path, token=token or self.tina, headers=ACCEPT_HTML)
        assert response.status_code == status, response.text
        return html.unescape(response.text)

    def post(self, path: str, token: str | None = None, **fields: Any) -> Any:
        """Post a form."""
        return self.site.post(path, token=token or self.tina, headers=ACCEPT_HTML, data=fields)

    def add(self, students: str, **extra: Any) -> list[str]:
        """Add students through the form, and return their new tokens."""
        response = self.post("/courses/algo/students", students=students, **extra)
        assert response.status_code == 200, response.text
        return [token for token, _ in TOKEN_PATTERN.findall(html.unescape(response.text))]


@pytest.fixture
def course(auth_site: Site) -> Classroom:
    return Classroom(auth_site)


def test_students_are_added_by_a_list_or_a_table(course: Classroom) -> None:
    assert len(course.add("Name;E-Mail\r\nAda L.;ada@uni.example\r\nBob;bob@uni.example")) == 2
    (new,) = course.add("ada@uni.example\r\nzoe")
    assert "There are no problems yet" in course.page("/problems", new)
    (other,) = course.add("zoe", reissue="1")
    assert other != new
    assert "zoe" in course.page("/courses/algo?tab=members")
    course.post("/courses/algo/member", user="zoe", remove="1")
    assert "zoe" not in course.page("/courses/algo?tab=members")
    rejected = course.post("/courses/algo/students", students="name\r\n!?")
    assert (rejected.status_code, "makes no user name" in rejected.text) == (422, True)


def test_removing_an_assignment_or_a_member_takes_a_second_click(course: Classroom) -> None:
    put_problem(course.site, course.tina, "one", audience={})
    course.site.call("PUT", "/api/v1/courses/algo/assignments/one", json={}, token=course.tina)
    course.add("zoe")
    page = course.page("/courses/algo") + course.page("/courses/algo?tab=members&member=zoe")
    collapsed = "".join(re.findall("<details.*?</details>", page, re.DOTALL))
    assert page.count('name="remove"') == collapsed.count('name="remove"') >= 2


def test_each_form_of_a_course_has_its_own_tab_and_shows_its_errors_there(
    course: Classroom,
) -> None:
    paths = {
        "assignments": "/assignments",
        "members": "/students",
        "settings": "",
        "contest": "/contest",
        "copy": "/copy",
    }
    for tab, path in paths.items():
        rejected = course.post(f"/courses/algo{path}", timezone="Nowhere")
        assert 'role="alert"' in rejected.text
        for page in (course.page(f"/courses/algo?tab={tab}"), rejected.text):
            assert [p for p in paths.values() if f'action="/courses/algo{p}"' in page] == [path]


def test_course_page_counts_the_students_who_have_submitted(course: Classroom) -> None:
    put_problem(course.site, course.tina, audience={})
    course.post("/courses/algo/assignments", problem="sum")
    sam, _, _ = course.add("sam\nzoe\nada")
    assert ">0 of 3<" in course.page("/courses/algo")
    for token in (sam, sam, course.tina):
        submit(course.site, token)
    course.post("/courses/algo/assignments/sum/adjustment?user=zoe", points="1")
    assert ">1 of 3<" in course.page("/courses/algo")


def test_task_list_has_a_rejudged_submission_once(course: Classroom) -> None:
    put_problem(course.site, course.tina, audience={})
    course.post("/courses/algo/assignments", problem="sum")
    (sam,) = course.add("sam")

    def list_tasks(query: str = "") -> list[str]:
        return re.findall(r'task-name"><a href="/tasks/(\w+)', course.page(f"/tasks{query}", sam))

    first = submit(course.site, sam)["id"]
    finish_with_points(course.site, 0, Verdict.WRONG_ANSWER)
    put_problem(course.site, course.tina, audience={}, limits={"cpu": 3})
    course.post("/courses/algo/assignments/sum/rejudge")
    assert list_tasks() == [first]  # it counts until the rejudge has a result
    finish_with_points(course.site, 1)
    (second,) = list_tasks()
    assert second != first
    assert "1 task found" in course.page("/tasks", sam)
    assert list_tasks("?status=wrong_answer") == []
    course.post("/courses/algo/order", remove="sum")
    assert list_tasks() == [second]


def test_each_tab_of_an_assignment_has_one_subject_and_students_get_none(course: Classroom) -> None:
    put_problem(course.site, course.tina, "one", audience={})
    course.post("/courses/algo/assignments", problem="one")
    (sam,) = course.add("sam")
    path = "/courses/algo/assignments/one"

    subjects = {
        "Submissions": "Rejudge submissions",
        "Scores": 'id="scores"',
        "Extensions": "Choose a student",
        "Rules": "Save rules",
        "Statement": "Time limit",
    }

    links = re.findall(r'href="([^"]+)">(\w+)', course.page(path).partition("page-tabs")[2])
    assert [label for _, label in links[:5]] == list(subjects)
    for url, label in links[:5]:
        page = course.page(url)
        assert [tab for tab, text in subjects.items() if text in page] == [label]
        assert f'aria-current="page" href="{url}"' in page

    for name in subjects:
        page = course.page(f"{path}?tab={name.lower()}&user=tina", sam)
        assert [tab for tab, text in subjects.items() if text in page] == ["Statement"]
        assert "page-tabs" not in page
        assert "Your submissions" in page


def test_the_form_of_a_course_sets_its_problems_in_their_order(course: Classroom) -> None:
    for name in ("one", "two"):
        put_problem(course.site, course.tina, name, title=name.title(), audience={})
    (sam,) = course.add("sam")
    course.post("/courses/algo", title="Better", teachers="")
    for name in ("one", "two"):
        course.post("/courses/algo/assignments", problem=name)
    course.post("/courses/algo/order", up="two")
    page_text = course.page("/problems", sam)
    assert "Better" in page_text
    assert page_text.index("Two") < page_text.index("One")
    rejected = course.post("/courses/algo/assignments", problem="three")
    assert (rejected.status_code, "There is no problem three" in rejected.text) == (422, True)


def test_statement_is_sanitized(course: Classroom) -> None:
    malicious = "<script>a()</script>\n\n**bold** <img src=x onerror=a()> [x](javascript:a())"
    put_problem(course.site, course.tina, statement=malicious)
    text = course.site.get("/problems/sum", token=course.tina, headers=ACCEPT_HTML).text
    assert "<strong>bold</strong>" in text
    for part in ("a()", "onerror", "javascript:"):
        assert part not in text


def test_submission_pages_show_no_infrastructure_details(course: Classroom) -> None:
    put_problem(course.site, course.tina, audience={"everyone": True})
    course.site.token("sam", Role.SUBMITTER)
    for token in (*course.add("ann"), course.site.token("sam", Role.SUBMITTER)):
        sent = course.post("/problems/sum", token, **PROGRAM)
        assert sent.headers["Location"].startswith("/problems/sum?tab=statement&submitted=")
        assert "data-live" in course.page("/problems/sum", token)
        finish_with_points(course.site, 40, Verdict.WRONG_ANSWER)
        page_text = course.page("/problems/sum", token)
        assert ("40 of 100" in page_text, "data-live" in page_text) == (True, False)
        (task,) = set(re.findall(r'"(/tasks/\w{26})"', page_text))
        for text in (page_text, course.page(task, token)):
            assert not INFRASTRUCTURE_PATTERN.search(text), text
        assert "Points" in page_text
    rejected = course.post("/problems/sum", token, language="cobol", source="x = 1\r\n")
    assert (rejected.status_code, "x = 1" in rejected.text) == (422, True)


def test_the_owner_rejudges_with_a_button(course: Classroom) -> None:
    put_problem(course.site, course.tina, audience={"courses": ["algo"]})
    (sam,), tom = course.add("sam"), course.site.token("tom", Role.TEACHER)
    course.post("/courses/algo", teachers="tom")
    course.post("/courses/algo/accept", tom)
    submit(course.site, sam)
    finish_with_points(course.site, 40, Verdict.WRONG_ANSWER)
    unchanged = course.post("/problems/sum/rejudge")
    assert (unchanged.status_code, "has judged everything" in unchanged.text) == (409, True)
    put_problem(course.site, course.tina, audience={"courses": ["algo"]}, limits={"cpu": 3})
    assert "/problems/sum/rejudge" in course.page("/problems/sum?tab=submissions")
    assert "Only tina" in course.page("/problems/sum", tom)
    for token in (sam, tom):
        assert "/sum/rejudge" not in course.page("/problems/sum", token)
        assert course.post("/problems/sum/rejudge", token).status_code == 403
    started = course.post("/problems/sum/rejudge")
    assert "Rejudging of 1 submission has started" in course.page(started.location)
    finish_with_points(course.site, 100)
    assert "100 of 100" in course.page("/problems/sum", sam)


def test_the_extension_form_lists_the_students_of_the_course(course: Classroom) -> None:
    def listed(token: str) -> list[str]:
        page = course.page("/courses/algo/assignments/sum?tab=extensions", token)
        return re.findall(r'<option value="(\w+)">\1<', page)

    put_problem(course.site, course.tina, audience={"courses": ["algo", "other"]})
    assert "no students yet" in course.page("/courses/algo/assignments/sum?tab=extensions")
    _, sam = course.add("zoe\r\nsam")
    course.post("/courses/other/students", students="ann")
    assert (listed(course.tina), listed(sam)) == (["sam", "zoe"], [])


def test_scores_are_shown_to_teachers_and_to_each_student_their_own(course: Classroom) -> None:
    put_problem(course.site, course.tina, audience={"courses": ["algo"]})
    sam, _ = course.add("sam\r\nzoe")
    submit(course.site, sam)
    finish_with_points(course.site, 40, Verdict.WRONG_ANSWER)
    assert course.site.get("/scores", token=course.tina).headers["Location"] == (
        "/courses/algo/scores"
    )
    assert "zoe" in course.page("/courses/algo/scores")
    assert "Test case 2: wrong answer" in course.page("/courses/algo/scores?problem=sum")
    own = course.page("/courses/algo/scores", sam)
    assert (">40<" in own, "zoe" in own) == (True, False)
    for path in ("/courses/algo", "/courses", "/courses/algo/scores?problem=sum"):
        course.page(path, sam, 403)
    course.page("/courses/algo/scores", course.site.token("tom", Role.TEACHER), 404)
