"""What the caller may see of a course and do with it.

The HTTP API and the website both use these functions.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

import msgspec
from flask import request

from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.schemas import ContestOut, CourseOut, MemberOut, StudentsOut
from accord.apps.problems.forms import parse_times
from accord.apps.problems.model.assignment import Assignment
from accord.apps.problems.model.course import Contest, Course, CourseChange, Member, Members
from accord.apps.problems.model.deadlines import check_timezone
from accord.apps.problems.model.problem import ProblemEntry, short_name
from accord.apps.problems.model.roster import build_roster
from accord.config import is_loopback, network_url
from accord.core.model.errors import Forbidden, Invalid, NotFound
from accord.core.model.ids import UserName
from accord.core.model.serialization import check_constraints
from accord.core.model.user import Role
from accord.gateway.http.auth import current_caller, current_services


def visible_courses() -> tuple[Course, ...]:
    """Return the courses that the caller is in or teaches; all for administrators."""
    who = current_caller()
    who.require_role(Role.READER)
    client = problem_client()
    return (client.list_all_courses() if who.admin else client.list_courses(who.user)).items


def caller_teaches_course(course: Course) -> bool:
    """Return whether the caller may change a course."""
    who = current_caller()
    return who.admin or (who.role.includes(Role.TEACHER) and course.is_taught_by(who.user))


def caller_grades_course(course: Course) -> bool:
    """Return whether the caller sees all scores of a course: as its teacher or assistant."""
    return caller_teaches_course(course) or current_caller().user in course.assistants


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


def get_graded_course(name: str) -> Course:
    """Return a course that the caller teaches or assists. Raises NotFound, Forbidden."""
    course = get_visible_course(name)
    if not caller_grades_course(course):
        raise Forbidden("Only the teachers and assistants of this course can do this.")
    return course


def course_out(course: Course) -> CourseOut:
    """Return a course as the caller may see it."""
    is_staff = caller_grades_course(course)
    now = current_services().clock.now()
    return CourseOut.from_sources(
        course,
        title=course.title or course.name,
        students=list(course.students) if is_staff else None,
        assistants=list(course.assistants) if is_staff else None,
        problems=[
            assignment.name
            for assignment in course.assignments
            if is_staff or (course.has_started(now) and assignment.is_published(now))
        ],
        contest=course.contest and ContestOut.from_sources(course.contest),
    )


def list_invitations() -> dict[str, str]:
    """Return the owner of each course that the caller is invited to teach."""
    who = current_caller()
    courses = problem_client().list_all_courses().items if who.role.includes(Role.TEACHER) else ()
    return {course.name: course.owner for course in courses if who.user in course.invited}


def _parse_contest(fields: Mapping[str, Any], zone: str) -> Contest:
    """Return the contest that a request describes. Raises Invalid."""
    parsed = parse_times(fields, zone)
    for name in ("starts", "ends"):
        if parsed.get(name) is None:
            raise Invalid("A contest needs a start and an end. Give both.", field=f"contest.{name}")
    contest = Contest(**parsed)
    check_constraints(contest, "contest.")
    return contest


def save_course(
    name: str,
    change: CourseChange,
    *,
    problems: Sequence[str] | None = None,
    contest: Mapping[str, Any] | None = None,
) -> Course:
    """Create or update a course as the caller. Raises Forbidden or Invalid.

    ``problems`` and ``contest`` are as in a request, and replace the assignments and the contest.
    """
    who = current_caller()
    course = _find_editable_course(name) or Course(name=name, owner=who.user, created=0.0)
    if change.timezone is not None:
        check_timezone(change.timezone)
    if contest is not None:
        parsed = _parse_contest(contest, change.timezone or course.timezone)
        change = msgspec.structs.replace(change, contest=parsed)
    if problems is not None:
        assignments = tuple(course.find(entry) or _assign(course, entry) for entry in problems)
        change = msgspec.structs.replace(change, assignments=assignments)
    return problem_client().change_course(name, who.user, change)


def _assign(course: Course, problem: str) -> Assignment:
    entry = get_assignable_problem(course, problem, "problems")
    name = short_name(entry.name, entry.owner)
    if (other := course.find(name)) and other.problem != entry.name:
        raise Invalid(
            f"The assignment {name} has another problem. Assign {problem} under another name.",
            field="problems",
        )
    return Assignment(name=name, problem=entry.name)


def get_assignable_problem(course: Course, name: str, field: str) -> ProblemEntry:
    """Return a problem that a teacher of the course owns, and the caller may add. Raises Invalid.

    The course's staff will see the hidden test cases, so only the problem's owner or an
    administrator may add it.
    """
    who = current_caller()
    try:
        entry = problem_client().get_any_target(name.replace("/", " "), who.user).entry
    except NotFound as error:
        raise Invalid(
            f"There is no problem {name[:100]}. Check its name, or upload it first.", field=field
        ) from error
    if not course.is_taught_by(entry.owner) or not (who.admin or entry.owner == who.user):
        raise Invalid(
            f"The problem {name} belongs to another user. Name its owner among the teachers of "
            "the course, who can then accept and add it, or push your own.",
            field=field,
        )
    return entry


def list_members(course: Course) -> list[MemberOut]:
    """Return the students and assistants of a course whose staff the caller belongs to."""
    roster = problem_client().roster(course.name)
    return [
        MemberOut.from_sources(roster.profile_of(user), user=user, role=role)
        for role, users in (("student", course.students), ("assistant", course.assistants))
        for user in users
    ]


def _get_member_course(name: str, user: str) -> Course:
    course = get_editable_course(name)
    if user not in course.members:
        raise NotFound(f"{user[:100]} is not in the course {name}. Check the name, or add them.")
    return course


def save_member(name: str, member: Member) -> MemberOut:
    """Change a member's name, section or role. Raises NotFound, Forbidden or Invalid."""
    _get_member_course(name, member.user)
    course = problem_client().set_members(name, Members(items=(member,)))
    return next(entry for entry in list_members(course) if entry.user == member.user)


def remove_member(name: str, user: str) -> None:
    """Remove a student or an assistant. Raises NotFound or Forbidden."""
    problem_client().remove_members(_get_member_course(name, user).name, [UserName(user)])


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
    name: str,
    students: Sequence[str],
    rows: Sequence[Mapping[str, str]],
    *,
    reissue: bool,
    role: str | None,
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
    if role:
        roles = tuple(Member(user=user, role=role) for user in members.values())
        problem_client().set_members(name, Members(items=roles))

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
