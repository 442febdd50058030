"""The pages of problems, courses and scores."""

from __future__ import annotations

import html
import re
from typing import Any

import pytest

from accord.core.model.result import Verdict
from accord.core.model.user import Role
from tests.support.site import Site
from tests.unit.apps.problems.test_api import PROGRAM, judge, put, submit
from tests.unit.gateway.http.test_auth import MACHINES, PAGE

TOKEN = re.compile(r"^[\w.@-]+,([\w-]+),(http://\S+)/sign-in#\1$", re.MULTILINE)


class Class:
    """A course of a teacher, at whose site everybody reads pages."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.tina = site.token("tina", Role.TEACHER)
        self.post("/courses", name="algo", title="Algorithms")

    def page(self, path: str, token: str | None = None, status: int = 200) -> str:
        """Read a page, by default as the teacher."""
        answer = self.site.get(path, token=token or self.tina, headers=PAGE)
        assert answer.status_code == status, answer.text
        return html.unescape(answer.text)

    def post(self, path: str, token: str | None = None, **fields: Any) -> Any:
        """Post a form."""
        return self.site.post(path, token=token or self.tina, headers=PAGE, data=fields)

    def add(self, people: str, **more: Any) -> list[str]:
        """Add people by the form; their new tokens."""
        shown = self.post("/courses/algo/people", people=people, **more)
        assert shown.status_code == 200, shown.text
        return [token for token, _ in TOKEN.findall(html.unescape(shown.text))]


@pytest.fixture
def course(guarded: Site) -> Class:
    return Class(guarded)


def test_people_are_added_by_a_list_or_a_table(course: Class) -> None:
    assert len(course.add("Name;E-Mail\r\nAda L.;ada@uni.example\r\nBob;bob@uni.example")) == 2
    (new,) = course.add("ada@uni.example\r\nzoe")
    assert "There are no problems yet" in course.page("/problems", new)
    (other,) = course.add("zoe", again="1")
    assert other != new
    assert "zoe" in course.page("/courses/algo")
    course.post("/courses/algo/leave", user="zoe")
    assert "zoe" not in course.page("/courses/algo")
    wrong = course.post("/courses/algo/people", people="name\r\n!?")
    assert (wrong.status_code, "makes no user name" in wrong.text) == (422, True)


def test_the_form_of_a_course_sets_its_problems_in_their_order(course: Class) -> None:
    for name in ("one", "two"):
        put(course.site, course.tina, name, title=name.title(), audience={})
    (sam,) = course.add("sam")
    course.post("/courses/algo", title="Better", problems="two\r\none", teachers="")
    shown = course.page("/problems", sam)
    assert "Better" in shown
    assert shown.index("Two") < shown.index("One")
    wrong = course.post("/courses/algo", title="Better", problems="three", teachers="")
    assert (wrong.status_code, "There is no problem three" in wrong.text) == (422, True)


def test_a_statement_does_no_harm(course: Class) -> None:
    harm = "<script>a()</script>\n\n**bold** <img src=x onerror=a()> [x](javascript:a())"
    put(course.site, course.tina, statement=harm)
    text = course.site.get("/problems/sum", token=course.tina, headers=PAGE).text
    assert "<strong>bold</strong>" in text
    for part in ("a()", "onerror", "javascript:"):
        assert part not in text


def test_a_submission_is_followed_without_a_word_of_the_machines(course: Class) -> None:
    put(course.site, course.tina, audience={"everybody": True})
    course.site.token("sam", Role.SUBMITTER)
    for token in (*course.add("ann"), course.site.token("sam", Role.SUBMITTER)):
        sent = course.post("/problems/sum", token, **PROGRAM)
        assert sent.headers["Location"] == "/problems/sum#attempts"
        assert "data-live" in course.page("/problems/sum", token)
        judge(course.site, 40, Verdict.WRONG_ANSWER)
        shown = course.page("/problems/sum", token)
        assert ("40 of 100" in shown, "data-live" in shown) == (True, False)
        (task,) = set(re.findall(r'"(/tasks/\w{26})"', shown))
        for text in (shown, course.page(task, token)):
            assert not MACHINES.search(text), text
        assert "Points" in shown
    wrong = course.post("/problems/sum", token, language="cobol", source="x = 1\r\n")
    assert (wrong.status_code, "x = 1" in wrong.text) == (422, True)


def test_scores_are_shown_to_teachers_and_to_each_student_their_own(course: Class) -> None:
    put(course.site, course.tina, audience={"courses": ["algo"]})
    sam, _ = course.add("sam\r\nzoe")
    submit(course.site, sam)
    judge(course.site, 40, Verdict.WRONG_ANSWER)
    assert course.site.get("/courses/scores", token=course.tina).headers["Location"] == (
        "/courses/algo/scores"
    )
    assert "zoe" in course.page("/courses/algo/scores")
    assert "Test 2: wrong answer" in course.page("/courses/algo/scores?problem=sum")
    own = course.page("/courses/algo/scores", sam)
    assert (">40<" in own, "zoe" in own) == (True, False)
    for path in ("/courses/algo", "/courses", "/courses/algo/scores?problem=sum"):
        course.page(path, sam, 403)
    course.page("/courses/algo/scores", course.site.token("tom", Role.TEACHER), 404)
