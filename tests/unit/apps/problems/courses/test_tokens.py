"""Course tokens end when an administrator issues a token for the same user name."""

from __future__ import annotations

from accord.apps.problems.courses.handler import CourseHandler
from accord.apps.problems.model.roster import Roster
from accord.cli.admin.users import create_token
from accord.core.model.ids import UserName
from accord.core.model.user import Role
from tests.support.clock import FakeClock, FakeIds
from tests.support.memory import MemoryStore


def test_no_teacher_keeps_a_token_for_a_name_that_an_administrator_gives_away():
    store, dean = MemoryStore(FakeClock()), UserName("dean")
    CourseHandler(store, FakeIds(), 10, lambda _user, _size: None).enroll(
        "algo", "tom", [dean, UserName("sam")], False, Roster()
    )
    create_token(store, dean, Role.TEACHER)
    alive = {(token.user, token.group) for token in store.tokens() if token.is_valid(store.now())}
    assert alive == {("dean", ""), ("sam", "algo")}
