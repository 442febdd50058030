"""The HTTP API for courses, their members and their scores."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Literal
from urllib.parse import urlsplit

import msgspec
from flask import Response, request
from flask_openapi3.models.tag import Tag
from pydantic import BaseModel, ConfigDict, Field

from accord.apps.problems.client import problem_client
from accord.apps.problems.course_model import Course, CourseChange
from accord.apps.problems.model import ProblemEntry, ProblemQuery
from accord.apps.problems.scoreboard import Standing, Verdicts, scores_csv, standings, verdicts_csv
from accord.config import is_loopback, network_url
from accord.core.model.errors import Forbidden, Invalid, NotFound
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.core.model.result import Verdict
from accord.core.model.user import Role
from accord.gateway.api.responses import API_PREFIX, ApiDocument, OptionalTime, Time, json_response
from accord.gateway.http.auth import Caller, current_caller, current_services
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.parsing import NoQuery, QueryModel
from accord.gateway.http.routing import LazyApiBlueprint
from accord.ports.store import ScoresQuery

VERDICTS_PAGE_SIZE = 100
"""The most submissions that one ``verdicts`` call accepts."""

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


class CourseOut(ApiDocument):
    """A course as the caller may see it."""

    SOURCES = (Course,)
    COMPUTED = frozenset({"title", "students"})

    name: str
    title: str
    owner: str
    created: Time
    teachers: list[str]
    invited: list[str] = Field(description="Users who have yet to accept teaching it.")
    students: list[str] | None = Field(description="Null if the caller is a student.")
    problems: list[str]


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


class ScoresParameters(QueryModel):
    """Selects the score table and its format."""

    problem: str = Field(
        default="", description="Show this problem's test cases instead of all problems."
    )
    format: Literal["json", "csv"] = "json"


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
    students = list(course.students) if caller_teaches(course) else None
    return CourseOut.from_sources(course, title=course.title or course.name, students=students)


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
    return {
        name: tuple(value) if isinstance(value, list) else value for name, value in fields.items()
    }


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
                f"There is no problem {name[:100]}. Store it first: accord problem push FOLDER",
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
    return json_response(enroll_users(path.course, body.students, reissue=body.reissue), 201)


def enroll_users(name: str, students: list[str], *, reissue: bool) -> StudentsOut:
    """Add members to a course as the caller. Raises Forbidden or Invalid."""
    users = [UserName(user) for user in students]
    _find_editable_course(name)
    enrollment = problem_client().enroll(name, current_caller().user, users, reissue)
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
    external_url = network_url(settings)
    if external_url and is_loopback(urlsplit(f"//{request.host}").hostname or ""):
        return external_url
    return f"{'https' if request.is_secure or settings.uses_https else 'http'}://{request.host}"


# -- scores ----------------------------------------------------------------------------------


class Scoreboard(msgspec.Struct, frozen=True, kw_only=True):
    """The scores of a course as the caller may see them."""

    problems: list[ProblemEntry]
    rows: list[Standing]


def build_scoreboard(course: Course, problem: str = "") -> Scoreboard:
    """Return all scores for teachers, and the caller's own otherwise.

    Raises NotFound if ``problem`` is not in the course.
    """
    who = current_caller()
    names = tuple(ProblemName(name) for name in course.problems if problem in {"", name})
    if problem and not names:
        raise NotFound(f"The course {course.name} has no problem {problem[:100]}.")
    user = None if caller_teaches(course) else who.user
    query = ProblemQuery(names=names, user=None if who.admin else who.user, limit=1000)
    visible = problem_client().list_problems(query).items if names else ()
    problems = [entry for entry in visible if course.is_taught_by(entry.owner)]
    problem_names = tuple(entry.name for entry in problems)
    scores = (
        problem_client().scores(ScoresQuery(problems=problem_names, user=user)).items
        if problem_names
        else ()
    )
    students = course.students if user is None else [user]
    return Scoreboard(problems=problems, rows=standings(students, problems, scores))


def fetch_verdicts(rows: list[Standing]) -> Verdicts:
    """Return the per-case verdicts of the submissions in these scoreboard rows."""
    tasks = [score.task for row in rows for score in row.scores if score]
    by_task: dict[TaskId, tuple[Verdict, ...]] = {}
    for start in range(0, len(tasks), VERDICTS_PAGE_SIZE):
        by_task.update(problem_client().verdicts(tasks[start : start + VERDICTS_PAGE_SIZE]).items)
    return Verdicts(items=by_task)


@api.get("/<course>/scores", responses={200: None}, operation_id="list_course_scores")
def scores(path: CoursePath, query: ScoresParameters) -> Response:
    """Read a course's scores as JSON or CSV: users by problem, or by test case of one problem."""
    course = get_editable_course(path.course) if query.problem else get_visible_course(path.course)
    board = build_scoreboard(course, query.problem)
    tests = fetch_verdicts(board.rows) if query.problem else Verdicts()
    if query.format == "csv":
        return csv_response(path.course, board, tests, query.problem)
    problems = [
        {"name": p.name, "title": p.title or p.name, "max_score": p.points} for p in board.problems
    ]
    rows = [
        {
            "user": row.user,
            "score": row.total,
            "problems": {
                score.problem: {
                    "score": score.score,
                    "attempts": score.attempts,
                    "task": score.task,
                    **({"tests": tests.items.get(score.task, ())} if query.problem else {}),
                }
                for score in row.scores
                if score
            },
        }
        for row in board.rows
    ]
    body = msgspec.json.encode({"course": path.course, "problems": problems, "items": rows})
    return Response(body, content_type="application/json")


def csv_response(name: str, board: Scoreboard, case_verdicts: Verdicts, problem: str) -> Response:
    """Return a score table as a CSV download."""
    if problem:
        text = verdicts_csv(board.problems[0].case_count, board.rows, case_verdicts)
    else:
        text = scores_csv(board.problems, board.rows)
    response = Response(text, content_type="text/csv; charset=utf-8")
    filename = f"{name}-{problem}" if problem else name
    response.headers["Content-Disposition"] = f'attachment; filename="{filename}.csv"'
    return response
