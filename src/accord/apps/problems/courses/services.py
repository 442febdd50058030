"""What the caller may see of a course and do with it. The API and the pages share this."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

from flask import request

from accord.apps.problems.catalog.model import ProblemQuery
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.model import Contest, Course, CourseChange
from accord.apps.problems.courses.roster import build_roster
from accord.apps.problems.courses.schemas import ContestOut, CourseOut, StudentsOut
from accord.apps.problems.forms import parse_times
from accord.config import is_loopback, network_url
from accord.core.model.errors import Forbidden, Invalid, NotFound
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.serialization import check_constraints
from accord.core.model.user import Role
from accord.gateway.http.auth import Caller, current_caller, current_services


def visible_courses() -> tuple[Course, ...]:
    """Return the courses that the caller is in or teaches; all for administrators."""
    who = current_caller()
    who.require_role(Role.READER)
    client = problem_client()
    return (client.list_all_courses() if who.admin else client.list_courses(who.user)).items


def caller_teaches_course(course: Course) -> bool:
    """Return whether the caller may change a course, and sees all of its scores."""
    who = current_caller()
    return who.admin or (who.role.includes(Role.TEACHER) and course.is_taught_by(who.user))


def get_visible_course(name: str) -> Course:
    """Return a course that the caller is in or teaches. Raises NotFound."""
    match = next((course for course in visible_courses() if course.name == name), None)
    if match is None:
        raise NotFound(f"There is no course {name[:100]}, or you are not in it.")
    return match


def get_editable_course(name: str) -> Course:
    """Return a course that the caller teaches. Raises NotFound, Forbidden."""
    course = get_visible_course(name)
    if not caller_teaches_course(course):
        raise Forbidden("Only the teachers of this course can do this.")
    return course


def course_out(course: Course) -> CourseOut:
    """Return a course as the caller may see it."""
    teaches = caller_teaches_course(course)
    shows_problems = teaches or course.has_started(current_services().clock.now())
    return CourseOut.from_sources(
        course,
        title=course.title or course.name,
        students=list(course.students) if teaches else None,
        problems=list(course.problems) if shows_problems else [],
        contest=course.contest and ContestOut.from_sources(course.contest),
    )


def list_invitations() -> dict[str, str]:
    """Return the owner of each course that the caller is invited to teach."""
    who = current_caller()
    courses = problem_client().list_all_courses().items if who.role.includes(Role.TEACHER) else ()
    return {course.name: course.owner for course in courses if who.user in course.invited}


def parse_contest(fields: Mapping[str, Any]) -> Contest:
    """Return the contest that a request describes. Raises Invalid."""
    parsed = parse_times(fields)
    for name in ("starts", "ends"):
        if parsed.get(name) is None:
            raise Invalid("A contest needs a start and an end. Give both.", field=f"contest.{name}")
    contest = Contest(**parsed)
    check_constraints(contest, "contest.")
    return contest


def save_course(name: str, change: CourseChange) -> Course:
    """Create or update a course as the caller. Raises Forbidden or Invalid."""
    existing, who = _find_editable_course(name), current_caller()
    teachers = {*existing.teachers} if existing else set()
    if change.teachers is not None:
        teachers &= {*change.teachers}
    current_problems = existing.problems if existing else ()
    _check_problems(
        change.problems or (),
        current_problems,
        {*teachers, existing.owner if existing else who.user},
        who,
    )
    return problem_client().change_course(name, who.user, change)


def _check_problems(
    names: Sequence[ProblemName],
    current_problems: Collection[str],
    teachers: Collection[str],
    who: Caller,
) -> None:
    """Raise Invalid unless each problem is owned by a teacher of the course, and is added by its owner.

    Adding a problem reveals all its submissions to the course's teachers, so the owner must consent.
    """
    entries = (
        problem_client().list_all_problems(ProblemQuery(names=tuple(names), limit=1000)).items
        if names
        else ()
    )
    owners = {entry.name: entry.owner for entry in entries}
    for name in names:
        if name not in owners:
            raise Invalid(
                f"There is no problem {name[:100]}. Check its name, or upload it first.",
                field="problems",
            )
        may_add = who.admin or name in current_problems or owners[name] == who.user
        if owners[name] not in teachers or not may_add:
            raise Invalid(
                f"The problem {name} belongs to another user. Name its owner among the teachers of "
                "the course, who can then accept and add it, or push your own copy under another name.",
                field="problems",
            )


def _find_editable_course(name: str) -> Course | None:
    """Return a course that the caller may change; None if the name is free. Raises Forbidden."""
    current_caller().require_role(Role.TEACHER)
    existing = next(
        (course for course in problem_client().list_all_courses().items if course.name == name),
        None,
    )
    if existing and not caller_teaches_course(existing):
        raise Forbidden(f"The course {name} belongs to another user. Choose another name.")
    return existing


def accept_invitation(name: str) -> Course:
    """Make the caller a teacher of a course that invited them. Raises Forbidden or NotFound."""
    who = current_caller()
    who.require_role(Role.TEACHER)
    return problem_client().change_course(name, who.user, CourseChange(accepts_invitation=True))


def enroll_users(
    name: str, students: Sequence[str], rows: Sequence[Mapping[str, str]], *, reissue: bool
) -> StudentsOut:
    """Add members to a course as the caller. Raises Forbidden or Invalid."""
    users = [UserName(user) for user in students]
    _find_editable_course(name)
    if rows and len(rows) != len(users):
        raise Invalid("Give one row for each student, or none.", field="rows")
    roster = build_roster(dict(zip(users, rows, strict=False)))
    enrollment = problem_client().enroll(name, current_caller().user, users, reissue, roster)
    sign_in_url = f"{_public_url()}/sign-in#"
    members = {listed: enrollment.renamed.get(listed, listed) for listed in users}
    tokens = [(listed, user, enrollment.tokens.get(user)) for listed, user in members.items()]
    items = [
        {
            "user": user,
            "token": secret,
            "link": secret and sign_in_url + secret,
            "listed_as": listed,
            "expires": enrollment.expires if secret else None,
        }
        for listed, user, secret in tokens
    ]
    return StudentsOut.model_validate({"items": items})


def _public_url() -> str:
    """Return this site's base URL for other machines. A loopback host name would not work for them."""
    settings = current_services().settings.gateway
    is_local = is_loopback(urlsplit(f"//{request.host}").hostname or "")
    if (is_local or settings.external_url) and (url := network_url(settings)):
        return url
    return f"{'https' if request.is_secure or settings.uses_https else 'http'}://{request.host}"
