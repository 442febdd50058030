"""The data model of courses: members, teachers, assignments, and contest rules."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Annotated

import msgspec

from accord.apps.problems.model.assignment import MAX_ASSIGNMENTS, Assignment
from accord.apps.problems.model.deadlines import MAX_TIME_SECONDS, add_days, check_timezone
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import UserName, validate_name
from accord.core.model.serialization import check_constraints, constraint

MAX_MEMBERS = 10_000
MAX_TABLE_CELLS = 1_000_000
"""The most cells in an imported class list or in a scoreboard."""

UserNames = Annotated[tuple[UserName, ...], constraint(maxItems=MAX_MEMBERS)]


class Contest(msgspec.Struct, frozen=True, kw_only=True):
    """The times and ranking rules of a course that is a contest."""

    starts: Annotated[float, constraint(minimum=1, maximum=MAX_TIME_SECONDS)]
    """When the contest starts, in seconds since the epoch. Participants see the problems from then on."""
    ends: Annotated[float, constraint(minimum=1, maximum=MAX_TIME_SECONDS)]
    ranking: Annotated[str, constraint(enum=("icpc", "points"))] = "icpc"
    penalty_minutes: Annotated[int, constraint(minimum=0, maximum=10_000)] = 20
    """Under the ICPC rules, the cost of each rejected submission to a problem that is solved later."""
    freeze_minutes: Annotated[int, constraint(minimum=0, maximum=1_000_000)] = 0
    """The participants' scoreboard hides the verdicts of these last minutes, until this is set to 0."""
    frozen_since: float | None = None
    """When the freeze began, in seconds since the epoch, if the contest was changed during it."""
    lifted_freeze_minutes: int = 0
    """The length of a freeze that took place and was lifted. A copy of the contest gets it again."""

    @property
    def freezes(self) -> float:
        """When the freeze begins, in seconds since the epoch. Infinity if there is none."""
        if not self.freeze_minutes:
            return math.inf
        return min(self.ends - self.freeze_minutes * 60, self.frozen_since or math.inf)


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
    timezone: str | None = None
    assignments: Annotated[tuple[Assignment, ...] | None, constraint(maxItems=MAX_ASSIGNMENTS)] = (
        None
    )
    """All assignments, in display order. An existing assignment of the same name is kept as it is."""
    contest: Contest | None = None
    removes_contest: bool = False
    """True to turn a contest back into an ordinary course."""


class Course(msgspec.Struct, frozen=True, kw_only=True):
    """A course as it is stored."""

    name: str
    """The course's unique name."""
    owner: UserName
    created: float
    """When the course was created, in seconds since the epoch."""
    title: str = ""
    students: tuple[UserName, ...] = ()
    teachers: tuple[UserName, ...] = ()
    invited: tuple[UserName, ...] = ()
    """Users who were named as teachers. They have no part in the course until they accept."""
    assistants: tuple[UserName, ...] = ()
    """The users who see all submissions and adjust scores, but cannot change the course."""
    timezone: str = "UTC"
    """The course's time zone, as an IANA name. Times without a zone are read in it, and late days
    are its calendar days.
    """
    assignments: tuple[Assignment, ...] = ()
    """The course's assignments, in display order. One is active only while its problem's owner
    teaches the course.
    """
    contest: Contest | None = None

    @property
    def members(self) -> tuple[UserName, ...]:
        """The students and the assistants."""
        return self.students + self.assistants

    def has_staff(self, user: UserName) -> bool:
        """Return whether this user teaches or assists."""
        return self.is_taught_by(user) or user in self.assistants

    def role_of(self, user: UserName) -> str:
        """Return teacher, assistant or student, for a user who is one of these."""
        if self.is_taught_by(user):
            return "teacher"
        return "assistant" if user in self.assistants else "student"

    def find(self, name: str) -> Assignment | None:
        """Return the assignment of this name, or None."""
        return next((entry for entry in self.assignments if entry.name == name), None)

    def with_assignment(self, assignment: Assignment) -> Course:
        """Return the course with an assignment replaced or appended. Raises Invalid if it is too large."""
        by_name = {entry.name: entry for entry in (*self.assignments, assignment)}
        if len(by_name) > MAX_ASSIGNMENTS:
            raise Invalid(f"A course can have {MAX_ASSIGNMENTS:,} assignments. Delete one first.")
        check_table_size(len(self.members), len(by_name))
        return msgspec.structs.replace(self, assignments=tuple(by_name.values()))

    def has_started(self, now: float) -> bool:
        """Return False for a contest whose start is in the future."""
        return self.contest is None or self.contest.starts <= now

    def is_taught_by(self, user: UserName) -> bool:
        """Return whether this user may change the course."""
        return user == self.owner or user in self.teachers


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """A student or an assistant. In an update, a field that is None is unchanged."""

    user: UserName
    name: Annotated[str | None, constraint(maxLength=200)] = None
    section: Annotated[str | None, constraint(maxLength=200)] = None
    role: Annotated[str | None, constraint(enum=("student", "assistant"))] = None


class Members(msgspec.Struct, frozen=True, kw_only=True):
    """Members to add or update."""

    items: Annotated[tuple[Member, ...], constraint(maxItems=MAX_MEMBERS)] = ()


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
    for field in ("students", "teachers"):
        if field in updates:
            updates[field] = tuple(
                dict.fromkeys(validate_name(entry, field) for entry in updates[field])
            )
    check_constraints(CourseChange(**updates))

    del updates["accepts_invitation"]
    if updates.pop("removes_contest"):
        updates["contest"] = None

    if change.timezone is not None:
        check_timezone(change.timezone)
    if change.students is not None:
        updates["assistants"] = tuple(u for u in course.assistants if u not in updates["students"])
    if change.assignments is not None:
        current = {entry.name: entry for entry in course.assignments}
        listed = {validate_name(entry.name, "problems"): entry for entry in change.assignments}
        updates["assignments"] = tuple(current.get(name, new) for name, new in listed.items())
    if change.contest:
        _check_contest(change.contest)
    # Naming a teacher only invites them. They join the course when they accept.
    if (named := updates.get("teachers")) is not None:
        updates["teachers"] = tuple(user for user in named if user in course.teachers)
        updates["invited"] = tuple(user for user in named if not course.is_taught_by(user))

    updated = msgspec.structs.replace(course, **updates)
    check_table_size(len(updated.members), len(updated.assignments))
    return updated


def add_members(course: Course, members: Iterable[Member]) -> Course:
    """Return the course with these members in their roles. Raises Invalid if it is too large."""
    roles = dict.fromkeys(course.students, "student")
    roles |= dict.fromkeys(course.assistants, "assistant")
    for member in members:
        roles[member.user] = member.role or roles.get(member.user, "student")
    check_table_size(len(roles), len(course.assignments))
    return msgspec.structs.replace(
        course,
        students=tuple(user for user, role in roles.items() if role == "student"),
        assistants=tuple(user for user, role in roles.items() if role == "assistant"),
    )


def revise_contest(old: Contest, new: Contest, now: float) -> Contest:
    """Return the new rules, with a freeze that has begun still in force unless they lift it.

    Raises Invalid if they only shorten such a freeze, which would reveal a part of its verdicts.
    """
    is_frozen = old.freezes <= now
    if not new.freeze_minutes:
        lifted = old.freeze_minutes if is_frozen else old.lifted_freeze_minutes
        return msgspec.structs.replace(new, frozen_since=None, lifted_freeze_minutes=lifted)

    # A contest that starts in the future has no verdicts to hide.
    stays_frozen = is_frozen and new.starts <= now
    if stays_frozen and new.ends == old.ends and new.freeze_minutes < old.freeze_minutes:
        raise Invalid(
            "The freeze has begun, so it cannot be shortened. Set it to 0 to show all verdicts.",
            field="contest.freeze_minutes",
        )
    frozen_since = max(old.freezes, new.starts) if stays_frozen else None
    return msgspec.structs.replace(new, frozen_since=frozen_since, lifted_freeze_minutes=0)


def copy_contest(contest: Contest, shift_days: int, zone: str) -> Contest:
    """Return the contest as it was planned, with its times shifted by whole calendar days."""
    starts = add_days(contest.starts, shift_days, zone)
    ends = add_days(contest.ends, shift_days, zone)
    # The contest may have been shortened since its freeze was lifted.
    lifted = min(contest.lifted_freeze_minutes, int((ends - starts) // 60))
    return msgspec.structs.replace(
        contest,
        starts=starts,
        ends=ends,
        freeze_minutes=contest.freeze_minutes or lifted,
        frozen_since=None,
        lifted_freeze_minutes=0,
    )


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
