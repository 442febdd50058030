"""The API of courses: people and their tokens, problems in an order, and scores."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Literal
from urllib.parse import urlsplit

import msgspec
from flask import Response, request
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag
from pydantic import BaseModel, ConfigDict, Field

from accord.apps.problems.client import problem_client
from accord.apps.problems.course_model import Course, CourseChange
from accord.apps.problems.model import ProblemEntry, ProblemQuery
from accord.apps.problems.scoreboard import Standing, Verdicts, as_csv, standings, tests_as_csv
from accord.config import is_loopback, network_url
from accord.core.model.errors import Forbidden, Invalid, NotFound
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.core.model.result import Verdict
from accord.core.model.user import Role
from accord.gateway.api.responses import API, ApiDocument, OptionalTime, Time, answer
from accord.gateway.http.auth import Caller, caller, gateway
from accord.gateway.http.errors import ERRORS
from accord.gateway.http.parsing import NoQuery, Parameters
from accord.ports.store import ScoresQuery

PORTION = 100
"""Submissions whose tests are read at once."""

api = APIBlueprint(
    "courses",
    __name__,
    url_prefix=f"{API}/courses",
    abp_tags=[Tag(name="Courses")],
    abp_responses=ERRORS,
)


class CoursePath(BaseModel):
    """The course that is meant."""

    course: str = Field(description="Its name.")


class CourseIn(BaseModel):
    """The fields of a course. What is left out stays as it is."""

    model_config = ConfigDict(extra="forbid")

    title: str | None = Field(default=None, max_length=200)
    people: list[str] | None = Field(
        default=None, max_length=10_000, description="Users who submit."
    )
    teachers: list[str] | None = Field(
        default=None, max_length=1_000, description="Users who may change it, besides its owner."
    )
    problems: list[str] | None = Field(
        default=None, max_length=1_000, description="In the order in which they are shown."
    )


class CourseOut(ApiDocument):
    """A course as the caller may see it."""

    SOURCES = (Course,)
    COMPUTED = frozenset({"title", "people"})

    name: str
    title: str
    owner: str
    created: Time
    teachers: list[str]
    people: list[str] | None = Field(description="Null for those who submit.")
    problems: list[str]


class CoursesOut(BaseModel):
    """The courses that the caller is in or teaches."""

    items: list[CourseOut]


class PeopleIn(BaseModel):
    """People who join a course."""

    model_config = ConfigDict(extra="forbid")

    people: list[str] = Field(min_length=1, max_length=10_000, description="User names.")
    again: bool = Field(
        default=False, description="Give a new token also to those who have one, in its place."
    )


class PersonOut(BaseModel):
    """One of the people who joined."""

    user: str
    token: str | None = Field(description="It cannot be read again. Null: they have one already.")
    link: str | None = Field(
        description="Opens the page for signing in, with the token. It works until it expires."
    )
    expires: OptionalTime = None


class PeopleOut(BaseModel):
    """The people who joined, in the order in which they were given."""

    items: list[PersonOut]


class ScoresParameters(Parameters):
    """The table that is wanted."""

    problem: str = Field(
        default="", description="The tests of this problem, instead of all problems."
    )
    format: Literal["json", "csv"] = "json"


# -- reading ---------------------------------------------------------------------------------


def courses() -> tuple[Course, ...]:
    """Return the courses that the caller is in or teaches; all for administrators."""
    who = caller()
    who.need(Role.READER)
    return problem_client().courses("" if who.admin else who.user).items


def teaches(course: Course) -> bool:
    """Return whether the caller may change a course, and sees all of its scores."""
    who = caller()
    return who.admin or (who.role.may(Role.TEACHER) and course.is_taught_by(who.user))


def read(name: str) -> Course:
    """Return a course that the caller is in or teaches. Raises NotFound."""
    found = next((course for course in courses() if course.name == name), None)
    if found is None:
        raise NotFound(f"There is no course {name[:100]}, or you are not in it.")
    return found


def read_to_change(name: str) -> Course:
    """Return a course that the caller teaches. Raises NotFound, Forbidden."""
    course = read(name)
    if not teaches(course):
        raise Forbidden("Only the teachers of this course can do this.")
    return course


def course_out(course: Course) -> CourseOut:
    """Return a course as the caller may see it."""
    people = list(course.people) if teaches(course) else None
    return CourseOut.of(course, title=course.title or course.name, people=people)


@api.get("", responses={200: CoursesOut})
def index(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """List the courses that you are in or teach."""
    return answer(CoursesOut(items=[course_out(course) for course in courses()]))


@api.get("/<course>", responses={200: CourseOut})
def get(path: CoursePath, query: NoQuery) -> Response:  # noqa: ARG001  # as above
    """Read a course."""
    return answer(course_out(read(path.course)))


# -- changing --------------------------------------------------------------------------------


@api.put("/<course>", responses={200: CourseOut})
def put(path: CoursePath, query: NoQuery, body: CourseIn) -> Response:  # noqa: ARG001  # as above
    """Make a course, or change one. Fields that are left out stay as they are."""
    return answer(course_out(changed(path.course, CourseChange(**_tuples(body)))))


def _tuples(body: CourseIn) -> dict[str, Any]:
    given = body.model_dump(exclude_none=True)
    return {
        name: tuple(value) if isinstance(value, list) else value for name, value in given.items()
    }


def changed(name: str, change: CourseChange) -> Course:
    """Make or change a course for the caller. Raises Forbidden, Invalid."""
    there, who = _there(name), caller()
    teachers = change.teachers if change.teachers is not None else there.teachers if there else ()
    known = there.problems if there else ()
    _check_problems(
        change.problems or (), known, {*teachers, there.owner if there else who.user}, who
    )
    return problem_client().change_course(name, who.user, change)


def _check_problems(
    names: Sequence[ProblemName], known: Collection[str], teachers: Collection[str], who: Caller
) -> None:
    """Raise Invalid for problems that no teacher of the course made, or that others than who made them add: a
    course shows its teachers all that is submitted.
    """
    found = (
        problem_client().problems(ProblemQuery(names=tuple(names), limit=1000)).items
        if names
        else ()
    )
    owners = {one.name: one.owner for one in found}
    for name in names:
        if name not in owners:
            raise Invalid(
                f"There is no problem {name[:100]}. Store it first: accord problem push FOLDER",
                field="problems",
            )
        own = who.admin or name in known or owners[name] == who.user
        if owners[name] not in teachers or not own:
            raise Invalid(
                f"The problem {name} is of somebody else. Name its owner among the teachers of the course, "
                "who can then add it. Or store it under another name for yourself.",
                field="problems",
            )


def _there(name: str) -> Course | None:
    """Return a course that the caller may change; None if the name is free. Raises Forbidden."""
    caller().need(Role.TEACHER)
    there = next((one for one in problem_client().courses("").items if one.name == name), None)
    if there and not teaches(there):
        raise Forbidden(f"There is a course {name} of somebody else. Take another name.")
    return there


@api.delete("/<course>", responses={204: None})
def delete(path: CoursePath, query: NoQuery) -> Response:  # noqa: ARG001  # as above
    """Delete a course. What its people submitted stays."""
    problem_client().delete_course(read_to_change(path.course).name)
    return Response(status=204)


@api.post("/<course>/people", responses={201: PeopleOut})
def add_people(path: CoursePath, query: NoQuery, body: PeopleIn) -> Response:  # noqa: ARG001  # as above
    """Add people to a course, which may be new. Those who are new here get a token each."""
    return answer(enrolled(path.course, body.people, again=body.again), 201)


def enrolled(name: str, people: list[str], *, again: bool) -> PeopleOut:
    """Add people to a course for the caller. Raises Forbidden, Invalid."""
    users = [UserName(one) for one in people]
    _there(name)
    found = problem_client().enrol(name, caller().user, users, again)
    page = f"{_site()}/sign-in#"
    tokens = [(one, found.tokens.get(one)) for one in dict.fromkeys(users)]
    items = [
        {
            "user": one,
            "token": new,
            "link": new and page + new,
            "expires": found.expires if new else None,
        }
        for one, new in tokens
    ]
    return PeopleOut.model_validate({"items": items})


def _site() -> str:
    """Return the address at which others reach this site: on this machine it has other names."""
    site = gateway().settings.gateway
    others = network_url(site)
    if others and is_loopback(urlsplit(f"//{request.host}").hostname or ""):
        return others
    return f"{'https' if request.is_secure or site.secure else 'http'}://{request.host}"


# -- scores ----------------------------------------------------------------------------------


class Scoreboard(msgspec.Struct, frozen=True, kw_only=True):
    """The scores of a course as the caller may see them."""

    problems: list[ProblemEntry]
    rows: list[Standing]


def scoreboard(course: Course, problem: str = "") -> Scoreboard:
    """Return all scores for teachers, and their own for others. Raises NotFound for a problem that the course
    does not have.
    """
    who = caller()
    names = tuple(ProblemName(name) for name in course.problems if problem in {"", name})
    if problem and not names:
        raise NotFound(f"The course {course.name} has no problem {problem[:100]}.")
    user = None if teaches(course) else who.user
    wanted = ProblemQuery(names=names, user=None if who.admin else who.user, limit=1000)
    seen = problem_client().problems(wanted).items if names else ()
    problems = [one for one in seen if course.is_taught_by(one.owner)]
    named = tuple(one.name for one in problems)
    scores = problem_client().scores(ScoresQuery(problems=named, user=user)).items if named else ()
    people = course.people if user is None else [user]
    return Scoreboard(problems=problems, rows=standings(people, problems, scores))


def verdicts(rows: list[Standing]) -> Verdicts:
    """Return the verdicts of the tests of all submissions that count in a table."""
    tasks = [score.task for row in rows for score in row.scores if score]
    found: dict[TaskId, tuple[Verdict, ...]] = {}
    for at in range(0, len(tasks), PORTION):
        found.update(problem_client().verdicts(tasks[at : at + PORTION]).items)
    return Verdicts(items=found)


@api.get("/<course>/scores", responses={200: None})
def scores(path: CoursePath, query: ScoresParameters) -> Response:
    """Read the scores of a course: people by problems, or by the tests of one problem. As JSON or CSV."""
    course = read_to_change(path.course) if query.problem else read(path.course)
    board = scoreboard(course, query.problem)
    tests = verdicts(board.rows) if query.problem else Verdicts()
    if query.format == "csv":
        return csv_of(path.course, board, tests, query.problem)
    problems = [
        {"name": p.name, "title": p.title or p.name, "most_score": p.points} for p in board.problems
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


def csv_of(name: str, board: Scoreboard, tests: Verdicts, problem: str) -> Response:
    """Return a table as a file for spreadsheets."""
    if problem:
        text = tests_as_csv(board.problems[0].number, board.rows, tests)
    else:
        text = as_csv(board.problems, board.rows)
    response = Response(text, content_type="text/csv; charset=utf-8")
    file = f"{name}-{problem}" if problem else name
    response.headers["Content-Disposition"] = f'attachment; filename="{file}.csv"'
    return response
