"""The HTTP API for courses, contests and their members."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Literal
from urllib.parse import urlsplit

from flask import Response, request
from flask_openapi3.models.tag import Tag
from pydantic import BaseModel, ConfigDict, Field

from accord.apps.problems.client import problem_client
from accord.apps.problems.course_model import Contest, Course, CourseChange
from accord.apps.problems.grading_api import TIME_FORMAT, parse_times
from accord.apps.problems.model import ProblemQuery
from accord.apps.problems.roster import build_roster
from accord.config import is_loopback, network_url
from accord.core.model.errors import Forbidden, Invalid, NotFound
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.serialization import check_constraints
from accord.core.model.user import Role
from accord.gateway.api.responses import API_PREFIX, ApiDocument, OptionalTime, Time, json_response
from accord.gateway.http.auth import Caller, current_caller, current_services
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.parsing import NoQuery
from accord.gateway.http.routing import LazyApiBlueprint

api = LazyApiBlueprint(
    "courses",
    __name__,
    url_prefix=f"{API_PREFIX}/courses",
    abp_tags=[Tag(name="Courses")],
    abp_responses=ERROR_RESPONSES,
)


class CoursePath(BaseModel):
    """The path parameters that identify a course."""

    course: str = Field(description="Its name.")


class ContestIn(BaseModel):
    """What makes a course a contest."""

    model_config = ConfigDict(extra="forbid", allow_inf_nan=False)

    starts: str | float = Field(description=TIME_FORMAT)
    ends: str | float = Field(description=TIME_FORMAT)
    ranking: Literal["icpc", "points"] = "icpc"
    penalty_minutes: int = Field(
        default=20, description="Under the ICPC rules, the cost of each rejected submission."
    )
    freeze_minutes: int = Field(
        default=0,
        description="Hide the verdicts of these last minutes from participants, until this is set to 0.",
    )


class ContestOut(ApiDocument):
    """The times and rules of a contest."""

    SOURCES = (Contest,)

    starts: Time
    ends: Time
    ranking: str
    penalty_minutes: int
    freeze_minutes: int


class CourseIn(BaseModel):
    """A partial update of a course. Omitted fields are unchanged."""

    model_config = ConfigDict(extra="forbid")

    title: str | None = Field(default=None, max_length=200)
    students: list[str] | None = Field(default=None, max_length=10_000, description="The students.")
    teachers: list[str] | None = Field(
        default=None,
        max_length=1_000,
        description="Users who may change it, besides its owner. New ones are invited, and must accept.",
    )
    problems: list[str] | None = Field(
        default=None, max_length=1_000, description="In display order."
    )
    contest: ContestIn | None = Field(default=None, description="Null makes it an ordinary course.")


class CourseOut(ApiDocument):
    """A course as the caller may see it."""

    SOURCES = (Course,)
    COMPUTED = frozenset({"title", "students", "problems", "contest"})

    name: str
    title: str
    owner: str
    created: Time
    teachers: list[str]
    invited: list[str] = Field(description="Users who have yet to accept teaching it.")
    students: list[str] | None = Field(description="Null if the caller is a student.")
    problems: list[str] = Field(description="Empty for a participant until the contest starts.")
    contest: ContestOut | None


class CoursesOut(BaseModel):
    """The courses that the caller is in or teaches."""

    items: list[CourseOut]
    invitations: dict[str, str] = Field(
        description="The courses that you may join as a teacher, with their owners."
    )


class StudentsIn(BaseModel):
    """The users to enroll in a course."""

    model_config = ConfigDict(extra="forbid")

    students: list[str] = Field(min_length=1, max_length=10_000, description="User names.")
    reissue: bool = Field(default=False, description="Also replace the tokens of existing users.")
    rows: list[dict[str, str]] = Field(
        default=[],
        max_length=10_000,
        description="For each student, their row of the class list. Score exports repeat its columns.",
    )


class PersonOut(BaseModel):
    """An enrolled user."""

    user: str
    token: str | None = Field(description="Shown only once. Null if the user has one already.")
    link: str | None = Field(
        description="A sign-in link that contains the token, valid until the token expires."
    )
    expires: OptionalTime = None
    listed_as: str = Field(
        description="The name in the request. It differs from user if another teacher's course has it."
    )


class StudentsOut(BaseModel):
    """The enrolled users, in request order."""

    items: list[PersonOut]


# -- reading ---------------------------------------------------------------------------------


def visible_courses() -> tuple[Course, ...]:
    """Return the courses that the caller is in or teaches; all for administrators."""
    who = current_caller()
    who.require_role(Role.READER)
    return problem_client().list_courses("" if who.admin else who.user).items


def caller_teaches(course: Course) -> bool:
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
    if not caller_teaches(course):
        raise Forbidden("Only the teachers of this course can do this.")
    return course


def course_out(course: Course) -> CourseOut:
    """Return a course as the caller may see it."""
    teaches = caller_teaches(course)
    shows_problems = teaches or course.has_started(current_services().clock.now())
    return CourseOut.from_sources(
        course,
        title=course.title or course.name,
        students=list(course.students) if teaches else None,
        problems=list(course.problems) if shows_problems else [],
        contest=course.contest and ContestOut.from_sources(course.contest),
    )


@api.get("", responses={200: CoursesOut}, operation_id="list_courses")
def index(query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """List the courses that you are in or teach."""
    items = [course_out(course) for course in visible_courses()]
    return json_response(CoursesOut(items=items, invitations=list_invitations()))


def list_invitations() -> dict[str, str]:
    """Return the owner of each course that the caller is invited to teach."""
    who = current_caller()
    courses = problem_client().list_courses("").items if who.role.includes(Role.TEACHER) else ()
    return {course.name: course.owner for course in courses if who.user in course.invited}


@api.get("/<course>", responses={200: CourseOut}, operation_id="get_course")
def get(path: CoursePath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Read a course."""
    return json_response(course_out(get_visible_course(path.course)))


# -- changing --------------------------------------------------------------------------------


@api.put("/<course>", responses={200: CourseOut}, operation_id="put_course")
def put(path: CoursePath, query: NoQuery, body: CourseIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Create or update a course. Omitted fields are unchanged."""
    return json_response(course_out(save_course(path.course, CourseChange(**_change_fields(body)))))


def _change_fields(body: CourseIn) -> dict[str, Any]:
    fields = body.model_dump(exclude_none=True)
    if body.contest:
        fields["contest"] = parse_contest(fields["contest"])
    fields["removes_contest"] = body.contest is None and "contest" in body.model_fields_set
    return {
        name: tuple(value) if isinstance(value, list) else value for name, value in fields.items()
    }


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
        problem_client().list_problems(ProblemQuery(names=tuple(names), limit=1000)).items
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
        (course for course in problem_client().list_courses("").items if course.name == name), None
    )
    if existing and not caller_teaches(existing):
        raise Forbidden(f"The course {name} belongs to another user. Choose another name.")
    return existing


@api.post("/<course>/accept", responses={200: CourseOut}, operation_id="accept_course_invitation")
def accept(path: CoursePath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Accept an invitation to teach a course. Its teachers will see all of the problems that you add."""
    return json_response(course_out(accept_invitation(path.course)))


def accept_invitation(name: str) -> Course:
    """Make the caller a teacher of a course that invited them. Raises Forbidden or NotFound."""
    who = current_caller()
    who.require_role(Role.TEACHER)
    return problem_client().change_course(name, who.user, CourseChange(accepts_invitation=True))


@api.delete("/<course>", responses={204: None}, operation_id="delete_course")
def delete(path: CoursePath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Delete a course. Its members' submissions are kept."""
    problem_client().delete_course(get_editable_course(path.course).name)
    return Response(status=204)


@api.post("/<course>/students", responses={201: StudentsOut}, operation_id="enroll_in_course")
def add_students(path: CoursePath, query: NoQuery, body: StudentsIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Add members to a course, creating it if needed. New users each get a token."""
    enrolled = enroll_users(path.course, body.students, body.rows, reissue=body.reissue)
    return json_response(enrolled, 201)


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
