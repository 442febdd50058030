"""The judicator's RPC handler for courses and their members' tokens.

Each course is one key-value pair, updated by compare-and-swap. A token issued by a course works as long as
its user belongs to any course.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Sequence

import msgspec

from accord.apps.problems.course_model import (
    Course,
    CourseChange,
    Courses,
    Enrollment,
    apply_course_change,
)
from accord.apps.problems.interface import CourseCalls
from accord.core.model import ids
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.serialization import Decoder, encode
from accord.core.model.units import format_size
from accord.core.model.user import (
    AUDIT_USER,
    DEFAULT_QUOTA_DIVISOR,
    LOCAL_USER,
    Role,
    Token,
    User,
    hash_token,
)
from accord.judicator.state.versioned import update_value
from accord.ports.clock import IdGenerator
from accord.ports.store import Store

COURSE_PREFIX = "course/"
MAX_COURSES = 1000
MAX_TOTAL_BYTES = 6 << 20
"""All courses together must fit in one RPC response."""
TOKEN_TTL_SECONDS = 365 * 24 * 3600.0

_course_reader = Decoder(Course)
_read_course = functools.lru_cache(MAX_COURSES)(_course_reader)
"""Cached, since every token check and problem listing reads the courses, and they rarely change."""


class CourseHandler(CourseCalls):
    """Implements ``CourseCalls`` on the key-value store."""

    def __init__(self, store: Store, ids: IdGenerator) -> None:
        self._store = store
        self._ids = ids

    def list_courses(self, user: str) -> Courses:
        courses = (
            _read_course(record.value)
            for record in self._store.scan_prefix(COURSE_PREFIX, limit=MAX_COURSES)
        )
        return Courses(
            items=tuple(
                course
                for course in courses
                if not user or user in course.students or course.is_taught_by(UserName(user))
            )
        )

    def check_token(self, token: Token) -> Token | None:
        """Return None for a course token whose user is in no course. Tag a student's token with their
        course.
        """
        courses = self.list_courses(token.user).items
        if token.course and not courses:
            return None
        attended = next((course.name for course in courses if token.user in course.students), "")
        is_student = attended and not token.role.includes(Role.ADMIN)
        return msgspec.structs.replace(token, course=attended) if is_student else token

    def change_course(self, name: str, user: str, change: CourseChange) -> Course:
        return self._update(
            name, UserName(user), lambda course: apply_course_change(course, change)
        )

    def _update(self, name: str, user: UserName, change: Callable[[Course], Course]) -> Course:
        key = COURSE_PREFIX + ids.validate_name(name)

        def apply(stored: bytes | None) -> tuple[bytes, Course]:
            current = (
                _read_course(stored)
                if stored
                else Course(name=name, owner=user, created=self._store.now())
            )
            course = change(current)
            document = encode(course)
            if len(document) > len(stored or b""):
                self._check_quota(key, course.owner, len(document))
            return document, course

        return update_value(self._store, key, apply, subject="course")

    def _check_quota(self, key: str, owner: UserName, size: int) -> None:
        """Raise Invalid if a course of ``size`` bytes exceeds the total quota, or its owner's quarter of
        it.
        """
        others = [
            k.value
            for k in self._store.scan_prefix(COURSE_PREFIX, limit=MAX_COURSES)
            if k.name != key
        ]
        owned = [document for document in others if _read_course(document).owner == owner]
        for holder, documents, divisor in (
            (owner, owned, DEFAULT_QUOTA_DIVISOR),
            ("The server", others, 1),
        ):
            if (
                len(documents) >= MAX_COURSES // divisor
                or size + sum(map(len, documents)) > MAX_TOTAL_BYTES // divisor
            ):
                raise Invalid(
                    f"{holder} can have {MAX_COURSES // divisor} courses, with "
                    f"{format_size(MAX_TOTAL_BYTES // divisor)} of names "
                    "in them. Delete a course first.",
                    field="name",
                )

    def check_audience(self, owner: UserName, names: Collection[str]) -> None:
        """Raise Invalid if one of the named courses exists and the problem's owner does not teach it."""
        for course in self.list_courses("").items if names else ():
            if course.name in names and not course.is_taught_by(owner):
                raise Invalid(f"{owner} does not teach the course {course.name}.", field="audience")

    def add_problem(self, problem: ProblemName, owner: UserName, names: Collection[str]) -> None:
        """Append a problem to each named course that lacks it, creating courses as needed."""
        for name in names:
            self._update(
                name,
                owner,
                lambda course: apply_course_change(
                    course, CourseChange(problems=(*course.problems, problem))
                ),
            )

    def delete_course(self, name: str) -> None:

        def delete(stored: bytes | None) -> tuple[None, None]:
            if stored is None:
                raise NotFound(f"There is no course {name}.", name=name)
            return None, None

        update_value(self._store, COURSE_PREFIX + name, delete, subject="course")

    # -- students ----------------------------------------------------------------------------

    def enroll(
        self,
        name: str,
        user: str,
        students: Sequence[UserName],
        reissue: bool,  # noqa: FBT001  # Thrift is positional
    ) -> Enrollment:
        members = tuple(UserName(ids.validate_name(member, "students")) for member in students)
        replaced_tokens = self._tokens_to_replace(name, set(members)) if reissue else []

        def add_members(course: Course) -> Course:
            return apply_course_change(course, CourseChange(students=(*course.students, *members)))

        course = self._update(name, UserName(user), add_members)
        existing_users = {LOCAL_USER, AUDIT_USER, *(member.name for member in self._store.users())}
        now = self._store.now()
        for token in replaced_tokens:
            self._store.put_token(
                msgspec.structs.replace(token, revoked=now), User(name=token.user)
            )
        needs_token = {
            *(token.user for token in replaced_tokens),
            *(member for member in members if member not in existing_users),
        }
        tokens = {
            member: self._issue_token(member, name)
            for member in dict.fromkeys(members)
            if member in needs_token
        }
        return Enrollment(course=course, tokens=tokens, expires=now + TOKEN_TTL_SECONDS)

    def _tokens_to_replace(self, name: str, students: Collection[UserName]) -> list[Token]:
        """Return these users' unrevoked tokens, including expired ones.

        Raises Invalid if this course did not issue one of them, because issuing a token allows
        impersonating its user.
        """
        tokens = [
            token for token in self._store.tokens() if token.user in students and not token.revoked
        ]
        stored = self._store.get_value(COURSE_PREFIX + name)
        for token in tokens:  # an older token came from a deleted course with the same name
            if token.course != name or not stored or token.created < _read_course(stored).created:
                raise Invalid(
                    f"{token.user} has a token that this course did not give. Ask an administrator for a new "
                    "one.",
                    field="students",
                )
        return tokens

    def _issue_token(self, user: UserName, course: str) -> str:
        token_id, secret = self._ids.new_token()
        now = self._store.now()
        token = Token(
            id=token_id,
            user=user,
            role=Role.SUBMITTER,
            hash=hash_token(secret),
            created=now,
            expires=now + TOKEN_TTL_SECONDS,
            note=f"course {course}",
            course=course,
        )
        self._store.put_token(token, User(name=user, created=now))
        return secret
