"""A course: people, and problems in an order. Its teachers see what these people submit to them."""

from __future__ import annotations

import csv
import itertools
import unicodedata
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.ids import ProblemName, UserName, name
from accord.core.model.serialization import bound, check_bounds

MOST_PEOPLE = 10_000
MOST_CELLS = 1_000_000
"""Of a table of people, and of that of their scores."""

Users = Annotated[tuple[UserName, ...], bound(maxItems=MOST_PEOPLE)]


class CourseChange(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a course. None: it stays as it is, and is empty in a new course."""

    title: Annotated[str | None, bound(maxLength=200)] = None
    """The title. By default the name."""
    people: Users | None = None
    """Those who submit."""
    teachers: Users | None = None
    """Those who may change the course and see all scores, besides its owner."""
    problems: Annotated[tuple[ProblemName, ...] | None, bound(maxItems=1_000)] = None
    """The problems in their order. People see those that a teacher of the course made."""


class Course(msgspec.Struct, frozen=True, kw_only=True):
    """A course as it is stored."""

    name: str
    """Unique."""
    owner: UserName
    created: float
    """Seconds since the epoch."""
    title: str = ""
    people: tuple[UserName, ...] = ()
    teachers: tuple[UserName, ...] = ()
    problems: tuple[ProblemName, ...] = ()

    def is_taught_by(self, user: UserName) -> bool:
        """Return whether this user may change the course."""
        return user == self.owner or user in self.teachers


def shares(
    courses: Iterable[Course], user: UserName, problem: ProblemName, owner: UserName
) -> bool:
    """Return whether this user teaches one of these courses that has the problem, as does who made it. Then
    they see all that is submitted to it.
    """
    return any(
        problem in course.problems and course.is_taught_by(user) and course.is_taught_by(owner)
        for course in courses
    )


class Courses(msgspec.Struct, frozen=True, kw_only=True):
    """Courses by name."""

    items: tuple[Course, ...] = ()


class Enrolment(msgspec.Struct, frozen=True, kw_only=True):
    """What became of people who were added to a course."""

    course: Course
    tokens: Mapping[UserName, str] = {}
    """The secrets of new tokens. They cannot be read again."""
    expires: float | None = None
    """The time until which the new tokens work, in seconds since the epoch."""


def changed(course: Course, change: CourseChange) -> Course:
    """Return the course with these changes. Raises Invalid for a name that nobody can have, or too many."""
    given = {
        field: value for field, value in msgspec.structs.asdict(change).items() if value is not None
    }
    for field in ("people", "teachers", "problems"):
        if field in given:
            given[field] = tuple(dict.fromkeys(name(one, field) for one in given[field]))
    check_bounds(CourseChange(**given))
    found = msgspec.structs.replace(course, **given)
    _check_table(len(found.people), len(found.problems))
    return found


def _check_table(people: int, columns: int) -> None:
    if people > MOST_PEOPLE or people * columns > MOST_CELLS:
        raise Invalid(
            f"A table of people or scores has at most {MOST_PEOPLE:,} rows and {MOST_CELLS:,} cells. "
            "Make several courses.",
            field="people",
        )


# -- lists of people --------------------------------------------------------------------------

_COLUMNS = ("user", "login", "username", "email", "e-mail", "mail", "name")
"""Columns that name a user, the best first."""


def table_of(text: str) -> list[dict[str, str]]:
    r"""Return the rows of a table, as spreadsheets export it. A list of one name a line needs no heading.
    Raises Invalid if it is too large.

    >>> table_of("Name;Points\nAda;3")
    [{'Name': 'Ada', 'Points': '3'}]
    >>> table_of("ada\nbob")
    [{'user': 'ada'}, {'user': 'bob'}]
    """
    lines = [line for line in text.removeprefix("\ufeff").splitlines() if line.strip()]
    if not lines:
        return []
    between = max(",;\t", key=lines[0].count)
    rows = list(itertools.islice(csv.reader(lines, delimiter=between), MOST_PEOPLE + 2))
    _check_table(len(rows) - 1, len(rows[0]))
    head = [cell.strip() for cell in rows[0]]
    if len(head) == 1 and head[0].casefold() not in _COLUMNS:
        return [{"user": row[0]} for row in rows]
    return [dict(itertools.zip_longest(head, row[: len(head)], fillvalue="")) for row in rows[1:]]


def users_in(rows: Sequence[Mapping[str, str]]) -> list[UserName]:
    """Return a user name for each row of a table, from its column user or login, else e-mail, else name, else
    from its first column. Raises Invalid.

    >>> users_in([{"Name": "Zoë Müller", "Points": "3"}])
    ['zoe.muller']
    >>> users_in([{"Name": "Zoë Müller", "E-Mail": "Zoe@uni.example"}])
    ['zoe@uni.example']
    """
    if not rows:
        return []
    known = {column.strip().casefold(): column for column in rows[0]}
    column = next((known[name] for name in _COLUMNS if name in known), next(iter(rows[0])))
    found: dict[UserName, int] = {}
    for number, row in enumerate(rows, 1):
        user = _user(row[column], column, number)
        if user in found:
            raise Invalid(
                f"The people {found[user]} and {number} would both be the user {user}. Add a column 'user' "
                "with a different name for each."
            )
        found[user] = number
    return list(found)


def _user(text: str, column: str, number: int) -> UserName:
    plain = unicodedata.normalize("NFKD", text.strip().casefold())
    spelled = ".".join("".join(c for c in plain if not unicodedata.combining(c)).split())
    try:
        return UserName(name(spelled))
    except Invalid as error:
        raise Invalid(
            f"{column} of person {number} is {text[:100]!r}, which makes no user name. Add a column 'user' "
            "with letters, digits or . _ @ -"
        ) from error
