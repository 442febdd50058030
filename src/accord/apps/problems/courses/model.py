"""The data model of courses: members, teachers, an ordered list of problems, and contest rules."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Annotated

import msgspec

from accord.apps.problems.scoring.deadlines import MAX_TIME_SECONDS
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import ProblemName, UserName, validate_name
from accord.core.model.serialization import check_constraints, constraint

MAX_MEMBERS = 10_000
MAX_TABLE_CELLS = 1_000_000
"""Applies to both the imported roster and the scoreboard."""

UserNames = Annotated[tuple[UserName, ...], constraint(maxItems=MAX_MEMBERS)]


class Contest(msgspec.Struct, frozen=True, kw_only=True):
    """What makes a course a contest."""

    starts: Annotated[float, constraint(minimum=1, maximum=MAX_TIME_SECONDS)]
    """Seconds since the epoch. Participants see the problems from then on."""
    ends: Annotated[float, constraint(minimum=1, maximum=MAX_TIME_SECONDS)]
    ranking: Annotated[str, constraint(enum=("icpc", "points"))] = "icpc"
    penalty_minutes: Annotated[int, constraint(minimum=0, maximum=10_000)] = 20
    """Under the ICPC rules, the cost of each rejected submission to a problem that is solved later."""
    freeze_minutes: Annotated[int, constraint(minimum=0, maximum=1_000_000)] = 0
    """The participants' scoreboard hides the verdicts of these last minutes, until this is set to 0."""

    @property
    def freezes(self) -> float:
        """When the freeze begins, in seconds since the epoch. Infinity if there is none."""
        return self.ends - self.freeze_minutes * 60 if self.freeze_minutes else math.inf


class CourseChange(msgspec.Struct, frozen=True, kw_only=True):
    """A partial update of a course. A field that is None is unchanged, or empty in a new course."""

    title: Annotated[str | None, constraint(maxLength=200)] = None
    """The title. By default the name."""
    students: UserNames | None = None
    """The students."""
    teachers: UserNames | None = None
    """The other users who may change the course and see all scores. New ones are only invited."""
    accepts_invitation: bool = False
    """The user who makes the change accepts their invitation to teach."""
    problems: Annotated[tuple[ProblemName, ...] | None, constraint(maxItems=1_000)] = None
    """The problems, in display order. Students see only those owned by a teacher of the course."""
    contest: Contest | None = None
    removes_contest: bool = False
    """Make it an ordinary course again."""


class Course(msgspec.Struct, frozen=True, kw_only=True):
    """A course as it is stored."""

    name: str
    """Unique."""
    owner: UserName
    created: float
    """Seconds since the epoch."""
    title: str = ""
    students: tuple[UserName, ...] = ()
    teachers: tuple[UserName, ...] = ()
    invited: tuple[UserName, ...] = ()
    """Users who were named as teachers. They have no part in the course until they accept."""
    problems: tuple[ProblemName, ...] = ()
    contest: Contest | None = None

    def has_started(self, now: float) -> bool:
        """Return False for a contest whose start is in the future."""
        return self.contest is None or self.contest.starts <= now

    def is_taught_by(self, user: UserName) -> bool:
        """Return whether this user may change the course."""
        return user == self.owner or user in self.teachers


def co_teaches_problem(
    courses: Iterable[Course], user: UserName, problem: ProblemName, owner: UserName
) -> bool:
    """Return whether ``user`` and the problem's ``owner`` both teach a course that includes the problem.

    Such a user may see all submissions to it.
    """
    return any(
        problem in course.problems and course.is_taught_by(user) and course.is_taught_by(owner)
        for course in courses
    )


class Courses(msgspec.Struct, frozen=True, kw_only=True):
    """Courses by name."""

    items: tuple[Course, ...] = ()


class Enrollment(msgspec.Struct, frozen=True, kw_only=True):
    """The result of adding members to a course."""

    course: Course
    tokens: Mapping[UserName, str] = {}
    """The secrets of new tokens. They cannot be read again."""
    expires: float | None = None
    """When the new tokens expire, in seconds since the epoch."""
    renamed: Mapping[UserName, UserName] = {}
    """For each name that another teacher's course has taken, the user who was enrolled instead."""


def apply_course_change(course: Course, change: CourseChange) -> Course:
    """Return the updated course. Raises Invalid for a malformed name or an exceeded size limit."""
    updates = {
        field: value for field, value in msgspec.structs.asdict(change).items() if value is not None
    }
    for field in ("students", "teachers", "problems"):
        if field in updates:
            updates[field] = tuple(
                dict.fromkeys(validate_name(entry, field) for entry in updates[field])
            )
    check_constraints(CourseChange(**updates))
    del updates["accepts_invitation"]
    if updates.pop("removes_contest"):
        updates["contest"] = None
    if change.contest:
        _check_contest(change.contest)
    if (named := updates.get("teachers")) is not None:
        updates["teachers"] = tuple(user for user in named if user in course.teachers)
        updates["invited"] = tuple(user for user in named if not course.is_taught_by(user))
    updated = msgspec.structs.replace(course, **updates)
    check_table_size(len(updated.students), len(updated.problems))
    return updated


def _check_contest(contest: Contest) -> None:
    if contest.ends <= contest.starts:
        raise Invalid("A contest must end after it starts. Move one time.", field="contest.ends")
    if contest.freezes < contest.starts:
        raise Invalid(
            "The freeze is longer than the contest. Shorten it.", field="contest.freeze_minutes"
        )


def accept_invitation(course: Course, user: UserName) -> Course:
    """Return the course with an invited user as a teacher. Raises NotFound if the user is not invited."""
    if user in course.teachers:
        return course
    if user not in course.invited:
        raise NotFound(f"You have no invitation to teach the course {course.name}.")
    invited = tuple(other for other in course.invited if other != user)
    return msgspec.structs.replace(course, teachers=(*course.teachers, user), invited=invited)


def check_table_size(rows: int, columns: int) -> None:
    """Raise Invalid if a class list or scoreboard is too large."""
    if rows > MAX_MEMBERS or rows * columns > MAX_TABLE_CELLS:
        raise Invalid(
            f"A table of students or scores has at most {MAX_MEMBERS:,} rows and {MAX_TABLE_CELLS:,} cells. "
            "Make several courses.",
            field="students",
        )
