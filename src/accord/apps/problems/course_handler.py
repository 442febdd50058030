"""Courses: kept, changed, listed, and the tokens of their people.

A course is one kept value of the store, changed by compare-and-set. Its people's tokens work as long as they
are in some course.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Sequence

import msgspec

from accord.apps.problems.course_model import Course, CourseChange, Courses, Enrolment, changed
from accord.apps.problems.interface import CourseCalls
from accord.core.model import ids
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.serialization import Reader, encode
from accord.core.model.units import format_size
from accord.core.model.user import AUDITOR, LOCAL_USER, SHARE, Role, Token, User, hash_of
from accord.judicator.state.versioned import update_value
from accord.ports.clock import Ids
from accord.ports.store import Store

PREFIX = "course/"
MOST = 1000
"""Courses that there can be."""
LARGEST = 6 << 20
"""Bytes of all courses together, so that one answer holds them."""
YEAR = 365 * 24 * 3600.0
"""Seconds for which a token of a course works."""

_reader = Reader(Course)
_read = functools.lru_cache(MOST)(_reader)
"""Courses are read for each token and each list of problems, and seldom change."""


class CourseBook(CourseCalls):
    """See the module's docstring."""

    def __init__(self, store: Store, ids: Ids) -> None:
        self._store = store
        self._ids = ids

    def courses(self, user: str) -> Courses:
        """See the port."""
        found = (_read(kept.value) for kept in self._store.kept_below(PREFIX, limit=MOST))
        return Courses(
            items=tuple(
                one
                for one in found
                if not user or user in one.people or one.is_taught_by(UserName(user))
            )
        )

    def check_token(self, token: Token) -> Token | None:
        """Refuse a course's token once its user is in no course, and mark any token of a student."""
        courses = self.courses(token.user).items
        if token.course and not courses:
            return None
        attended = next((course.name for course in courses if token.user in course.people), "")
        is_student = attended and not token.role.may(Role.ADMIN)
        return msgspec.structs.replace(token, course=attended) if is_student else token

    def change_course(self, name: str, user: str, change: CourseChange) -> Course:
        """See the port."""
        return self._changed(name, UserName(user), lambda course: changed(course, change))

    def _changed(self, name: str, user: UserName, change: Callable[[Course], Course]) -> Course:
        key = PREFIX + ids.name(name)

        def apply(stored: bytes | None) -> tuple[bytes, Course]:
            former = (
                _read(stored)
                if stored
                else Course(name=name, owner=user, created=self._store.now())
            )
            course = change(former)
            document = encode(course)
            if len(document) > len(stored or b""):
                self._check_room(key, course.owner, len(document))
            return document, course

        return update_value(self._store, key, apply, subject="course")

    def _check_room(self, key: str, owner: UserName, size: int) -> None:
        """Raise Invalid if a course cannot have so many bytes. One owner has a quarter of the room."""
        others = [k.value for k in self._store.kept_below(PREFIX, limit=MOST) if k.name != key]
        own = [one for one in others if _read(one).owner == owner]
        for who, found, part in ((owner, own, SHARE), ("The platform", others, 1)):
            if len(found) >= MOST // part or size + sum(map(len, found)) > LARGEST // part:
                raise Invalid(
                    f"{who} can have {MOST // part} courses, with {format_size(LARGEST // part)} of names "
                    "in them. Delete a course first.",
                    field="name",
                )

    def check_shown(self, owner: UserName, names: Collection[str]) -> None:
        """Raise Invalid if one of these courses is not taught by who made a problem for it."""
        for one in self.courses("").items if names else ():
            if one.name in names and not one.is_taught_by(owner):
                raise Invalid(f"{owner} does not teach the course {one.name}.", field="audience")

    def include(self, problem: ProblemName, owner: UserName, names: Collection[str]) -> None:
        """Add a problem at the end of these courses, which may be new, where it is not in them."""
        for name in names:
            self._changed(
                name,
                owner,
                lambda one: changed(one, CourseChange(problems=(*one.problems, problem))),
            )

    def delete_course(self, name: str) -> None:
        """See the port."""

        def delete(stored: bytes | None) -> tuple[None, None]:
            if stored is None:
                raise NotFound(f"There is no course {name}.", name=name)
            return None, None

        update_value(self._store, PREFIX + name, delete, subject="course")

    # -- people ----------------------------------------------------------------------------

    def enrol(self, name: str, user: str, people: Sequence[UserName], again: bool) -> Enrolment:  # noqa: FBT001  # a fact on the wire
        """See the port."""
        named = tuple(UserName(ids.name(one, "people")) for one in people)
        lost = self._replaceable(name, set(named)) if again else []

        def added(course: Course) -> Course:
            return changed(course, CourseChange(people=(*course.people, *named)))

        course = self._changed(name, UserName(user), added)
        known = {LOCAL_USER, AUDITOR, *(one.name for one in self._store.users())}
        now = self._store.now()
        for token in lost:
            self._store.put_token(
                msgspec.structs.replace(token, revoked=now), User(name=token.user)
            )
        without = {*(token.user for token in lost), *(one for one in named if one not in known)}
        tokens = {one: self._new_token(one, name) for one in dict.fromkeys(named) if one in without}
        return Enrolment(course=course, tokens=tokens, expires=now + YEAR)

    def _replaceable(self, name: str, people: Collection[UserName]) -> list[Token]:
        """Return the tokens of these people, also expired ones, all of which this course gave. Raises Invalid
        where it did not: whoever makes a token can do all that its user can.
        """
        found = [one for one in self._store.tokens() if one.user in people and not one.revoked]
        stored = self._store.kept(PREFIX + name)
        for token in found:  # an older one is of a deleted course that had the same name
            if token.course != name or not stored or token.created < _read(stored).created:
                raise Invalid(
                    f"{token.user} has a token that this course did not give. Ask an administrator for a new "
                    "one.",
                    field="people",
                )
        return found

    def _new_token(self, user: UserName, course: str) -> str:
        id_, secret = self._ids.token()
        now = self._store.now()
        token = Token(
            id=id_,
            user=user,
            role=Role.SUBMITTER,
            hash=hash_of(secret),
            created=now,
            expires=now + YEAR,
            note=f"course {course}",
            course=course,
        )
        self._store.put_token(token, User(name=user, created=now))
        return secret
