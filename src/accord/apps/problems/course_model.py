"""The data model of courses: members, teachers and an ordered list of problems."""

from __future__ import annotations

import csv
import itertools
import unicodedata
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated

import msgspec

from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import ProblemName, UserName, validate_name
from accord.core.model.serialization import check_constraints, constraint

MAX_MEMBERS = 10_000
MAX_TABLE_CELLS = 1_000_000
"""Applies to both the imported roster and the scoreboard."""

UserNames = Annotated[tuple[UserName, ...], constraint(maxItems=MAX_MEMBERS)]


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
    if (named := updates.get("teachers")) is not None:
        updates["teachers"] = tuple(user for user in named if user in course.teachers)
        updates["invited"] = tuple(user for user in named if not course.is_taught_by(user))
    updated = msgspec.structs.replace(course, **updates)
    _check_table_size(len(updated.students), len(updated.problems))
    return updated


def accept_invitation(course: Course, user: UserName) -> Course:
    """Return the course with an invited user as a teacher. Raises NotFound if the user is not invited."""
    if user in course.teachers:
        return course
    if user not in course.invited:
        raise NotFound(f"You have no invitation to teach the course {course.name}.")
    invited = tuple(other for other in course.invited if other != user)
    return msgspec.structs.replace(course, teachers=(*course.teachers, user), invited=invited)


def _check_table_size(rows: int, columns: int) -> None:
    if rows > MAX_MEMBERS or rows * columns > MAX_TABLE_CELLS:
        raise Invalid(
            f"A table of students or scores has at most {MAX_MEMBERS:,} rows and {MAX_TABLE_CELLS:,} cells. "
            "Make several courses.",
            field="students",
        )


# -- roster import ----------------------------------------------------------------------------

_USER_COLUMNS = ("user", "login", "username", "email", "e-mail", "mail", "name")
"""Column headings that identify a user, in order of preference."""


def parse_roster(text: str) -> list[dict[str, str]]:
    r"""Parse CSV as exported by spreadsheets. A list with one name per line needs no header.

    Raises Invalid if the table is too large.

    >>> parse_roster("Name;Points\nAda;3")
    [{'Name': 'Ada', 'Points': '3'}]
    >>> parse_roster("ada\nbob")
    [{'user': 'ada'}, {'user': 'bob'}]
    """
    lines = [line for line in text.removeprefix("\ufeff").splitlines() if line.strip()]
    if not lines:
        return []
    delimiter = max(",;\t", key=lines[0].count)
    rows = list(itertools.islice(csv.reader(lines, delimiter=delimiter), MAX_MEMBERS + 2))
    _check_table_size(len(rows) - 1, len(rows[0]))
    header = [cell.strip() for cell in rows[0]]
    if len(header) == 1 and header[0].casefold() not in _USER_COLUMNS:
        return [{"user": row[0]} for row in rows]
    return [
        dict(itertools.zip_longest(header, row[: len(header)], fillvalue="")) for row in rows[1:]
    ]


def extract_user_names(rows: Sequence[Mapping[str, str]]) -> list[UserName]:
    """Return a user name for each roster row. Raises Invalid for an unusable or duplicate name.

    The name comes from the user or login column, else email, else name, else the first column.

    >>> extract_user_names([{"Name": "Zoë Müller", "Points": "3"}])
    ['zoe.muller']
    >>> extract_user_names([{"Name": "Zoë Müller", "E-Mail": "Zoe@uni.example"}])
    ['zoe@uni.example']
    """
    if not rows:
        return []
    columns = {column.strip().casefold(): column for column in rows[0]}
    column = next((columns[name] for name in _USER_COLUMNS if name in columns), next(iter(rows[0])))
    row_by_user: dict[UserName, int] = {}
    for number, row in enumerate(rows, 1):
        user = _normalize_user_name(row[column], column, number)
        if user in row_by_user:
            raise Invalid(
                f"Students {row_by_user[user]} and {number} would both be the user {user}. Add a "
                "column 'user' with a different name for each."
            )
        row_by_user[user] = number
    return list(row_by_user)


def _normalize_user_name(text: str, column: str, number: int) -> UserName:
    decomposed = unicodedata.normalize("NFKD", text.strip().casefold())
    normalized = ".".join("".join(c for c in decomposed if not unicodedata.combining(c)).split())
    try:
        return UserName(validate_name(normalized))
    except Invalid as error:
        raise Invalid(
            f"{column} of person {number} is {text[:100]!r}, which makes no user name. Add a column 'user' "
            "with letters, digits or . _ @ -"
        ) from error
