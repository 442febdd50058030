"""The pages of courses: the list, one course with its people and problems, and its scores."""

from __future__ import annotations

from flask import Blueprint, redirect, render_template, request, url_for
from markupsafe import Markup
from werkzeug.wrappers import Response

from accord.apps.problems import course_api
from accord.apps.problems.course_api import PersonOut
from accord.apps.problems.course_model import CourseChange, table_of, users_in
from accord.apps.problems.scoreboard import Standing, Verdicts
from accord.core.grading.cases import points_text
from accord.core.model.errors import AccordError, NotFound
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.ids import name as checked_name
from accord.core.model.user import Role
from accord.gateway.http.auth import caller
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.http.fairness import apart

blueprint = Blueprint("courses", __name__, url_prefix="/courses", template_folder="templates")


@blueprint.get("")
def index() -> str:
    """Show the courses that the reader teaches, with a form for a new one."""
    caller().need(Role.TEACHER)
    return render_template(
        "courses.html", courses=course_api.courses(), error=None, name="", scores=False
    )


@blueprint.post("")
def make() -> Response | tuple[str, int]:
    """Make a course, and show it."""
    name = request.form.get("name", "").strip()
    try:
        if any(course.name == name for course in course_api.courses()):
            return redirect(url_for(".show", name=name), 303)
        course_api.changed(
            checked_name(name), CourseChange(title=request.form.get("title") or None)
        )
    except AccordError as error:
        page = render_template(
            "courses.html",
            courses=course_api.courses(),
            error=error.message,
            name=name,
            scores=False,
        )
        return page, STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for(".show", name=name), 303)


@blueprint.get("/<name>")
def show(name: str) -> str:
    """Show one course."""
    return _page(name)


@blueprint.post("/<name>")
def change(name: str) -> Response | tuple[str, int]:
    """Take other problems, teachers or another title."""
    fields = request.form
    problems, teachers = fields.get("problems", "").split(), fields.get("teachers", "").split()
    changes = CourseChange(
        title=fields.get("title", ""),
        problems=tuple(map(ProblemName, problems)),
        teachers=tuple(map(UserName, teachers)),
    )
    try:
        course_api.changed(course_api.read_to_change(name).name, changes)
    except AccordError as error:
        return _page(name, error=error), STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for(".show", name=name), 303)


@blueprint.post("/<name>/people")
def add_people(name: str) -> str | tuple[str, int]:
    """Add people, and show their tokens this one time."""
    course_api.read_to_change(name)
    table = request.form.get("people", "")
    try:
        users = apart(lambda: users_in(table_of(table)))
        found = course_api.enrolled(name, list(users), again=bool(request.form.get("again")))
    except AccordError as error:
        return _page(name, error=error), STATUS_BY_CODE.get(error.code, 500)
    return _page(name, added=found.items)


@blueprint.post("/<name>/leave")
def remove(name: str) -> Response:
    """Remove one of the people."""
    course = course_api.read_to_change(name)
    left = tuple(user for user in course.people if user != request.form.get("user"))
    course_api.changed(name, CourseChange(people=left))
    return redirect(url_for(".show", name=name, _anchor="people"), 303)


def _page(name: str, added: list[PersonOut] | None = None, error: AccordError | None = None) -> str:
    return render_template(
        "course.html",
        course=course_api.read_to_change(name),
        added=added,
        error=error and error.message,
        given=request.form,
    )


# -- scores ----------------------------------------------------------------------------------


@blueprint.get("/scores")
def all_scores() -> str | Response:
    """Show the scores of the reader's only course, else a list to choose from."""
    found = course_api.courses()
    if len(found) == 1:
        return redirect(url_for(".scores", name=found[0].name), 302)
    return render_template("courses.html", courses=found, error=None, name="", scores=True)


@blueprint.get("/<name>/scores")
def scores(name: str) -> str | Response:
    """Show people by problems, or by the tests of one problem."""
    problem = request.args.get("problem", "")
    course = course_api.read_to_change(name) if problem else course_api.read(name)
    board = course_api.scoreboard(course, problem)
    if problem and not board.problems:
        raise NotFound(f"There is no problem {problem[:100]}.")
    tests = course_api.verdicts(board.rows) if problem else Verdicts()
    if request.args.get("format") == "csv":
        return course_api.csv_of(name, board, tests, problem)
    return render_template(
        "scores.html",
        course=course,
        board=board,
        cells=_cells,
        tests=tests.items,
        problem=board.problems[0] if problem else None,
        teaches=course_api.teaches(course),
    )


def _cells(row: Standing) -> Markup:
    """Return the scores of a row as cells. A template would take many times as long for a large course."""
    made = (
        f'<td class="text-end"><a href="/tasks/{one.task}">'
        f"{'…' if one.score is None else points_text(one.score)}</a></td>"
        if one
        else "<td></td>"
        for one in row.scores
    )
    return Markup("".join(made))  # noqa: S704  # only ids and numbers
