"""Tokens that a course gave end when an administrator gives the name away."""

from __future__ import annotations

from accord.apps.problems.course_handler import CourseBook
from accord.cli.admin.users import new_token
from accord.core.model.ids import UserName
from accord.core.model.user import Role
from tests.support.clock import FakeClock, FakeIds
from tests.support.memory import MemoryStore


def test_no_teacher_keeps_a_token_for_a_name_that_an_administrator_gives_away():
    store, dean = MemoryStore(FakeClock()), UserName("dean")
    CourseBook(store, FakeIds()).enrol("algo", "tom", [dean, UserName("sam")], False)
    new_token(store, dean, Role.TEACHER)
    alive = {(one.user, one.course) for one in store.tokens() if one.alive(store.now())}
    assert alive == {("dean", ""), ("sam", "algo")}
