"""The web pages for courses: the list, each course's members and problems, and its scoreboard."""

from __future__ import annotations

from flask import Blueprint, redirect, render_template, request, url_for
from markupsafe import Markup
from werkzeug.wrappers import Response

from accord.apps.problems import course_api
from accord.apps.problems.course_api import PersonOut
from accord.apps.problems.course_model import CourseChange, extract_user_names, parse_roster
from accord.apps.problems.scoreboard import Standing, Verdicts
from accord.core.grading.cases import format_points
from accord.core.model.errors import AccordError, NotFound
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.ids import validate_name as checked_name
from accord.core.model.user import Role
from accord.gateway.http.auth import current_caller
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.http.fairness import run_in_thread

blueprint = Blueprint("courses", __name__, url_prefix="/courses", template_folder="templates")


@blueprint.get("")
def index() -> str:
    """Show the caller's courses, with a form to create one."""
    current_caller().require_role(Role.TEACHER)
    return render_template(
        "courses.html",
        courses=course_api.visible_courses(),
        error=None,
        name="",
        scores=False,
        invitations=course_api.list_invitations(),
    )


@blueprint.post("")
def create() -> Response | tuple[str, int]:
    """Create a course and redirect to it."""
    name = request.form.get("name", "").strip()
    try:
        if any(course.name == name for course in course_api.visible_courses()):
            return redirect(url_for(".show", name=name), 303)
        course_api.save_course(
            checked_name(name), CourseChange(title=request.form.get("title") or None)
        )
    except AccordError as error:
        page = render_template(
            "courses.html",
            courses=course_api.visible_courses(),
            error=error.message,
            name=name,
            scores=False,
        )
        return page, STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for(".show", name=name), 303)


@blueprint.get("/<name>")
def show(name: str) -> str:
    """Show one course."""
    return _render_course(name)


@blueprint.post("/<name>")
def change(name: str) -> Response | tuple[str, int]:
    """Update a course's title, problems and teachers."""
    fields = request.form
    problems, teachers = fields.get("problems", "").split(), fields.get("teachers", "").split()
    changes = CourseChange(
        title=fields.get("title", ""),
        problems=tuple(map(ProblemName, problems)),
        teachers=tuple(map(UserName, teachers)),
    )
    try:
        course_api.save_course(course_api.get_editable_course(name).name, changes)
    except AccordError as error:
        return _render_course(name, error=error), STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for(".show", name=name), 303)


@blueprint.post("/<name>/accept")
def accept(name: str) -> Response:
    """Accept an invitation to teach a course."""
    return redirect(url_for(".show", name=course_api.accept_invitation(name).name), 303)


@blueprint.post("/<name>/students")
def add_students(name: str) -> str | tuple[str, int]:
    """Enroll users and show their new tokens, which cannot be shown again."""
    course_api.get_editable_course(name)
    table = request.form.get("students", "")
    try:
        users = run_in_thread(lambda: extract_user_names(parse_roster(table)))
        enrolled = course_api.enroll_users(
            name, list(users), reissue=bool(request.form.get("reissue"))
        )
    except AccordError as error:
        return _render_course(name, error=error), STATUS_BY_CODE.get(error.code, 500)
    return _render_course(name, added=enrolled.items)


@blueprint.post("/<name>/leave")
def remove(name: str) -> Response:
    """Remove a member from a course."""
    course = course_api.get_editable_course(name)
    remaining = tuple(user for user in course.students if user != request.form.get("user"))
    course_api.save_course(name, CourseChange(students=remaining))
    return redirect(url_for(".show", name=name, _anchor="students"), 303)


def _render_course(
    name: str, added: list[PersonOut] | None = None, error: AccordError | None = None
) -> str:
    return render_template(
        "course.html",
        course=course_api.get_editable_course(name),
        added=added,
        error=error and error.message,
        given=request.form,
    )


# -- scores ----------------------------------------------------------------------------------


@blueprint.get("/scores")
def all_scores() -> str | Response:
    """Redirect to the scoreboard of the caller's only course, or show a list to choose from."""
    courses = course_api.visible_courses()
    if len(courses) == 1:
        return redirect(url_for(".scores", name=courses[0].name), 302)
    return render_template("courses.html", courses=courses, error=None, name="", scores=True)


@blueprint.get("/<name>/scores")
def scores(name: str) -> str | Response:
    """Show users by problem, or by test case of one problem."""
    problem = request.args.get("problem", "")
    course = (
        course_api.get_editable_course(name) if problem else course_api.get_visible_course(name)
    )
    board = course_api.build_scoreboard(course, problem)
    if problem and not board.problems:
        raise NotFound(f"There is no problem {problem[:100]}.")
    tests = course_api.fetch_verdicts(board.rows) if problem else Verdicts()
    if request.args.get("format") == "csv":
        return course_api.csv_response(name, board, tests, problem)
    return render_template(
        "scores.html",
        course=course,
        board=board,
        cells=_render_score_cells,
        tests=tests.items,
        problem=board.problems[0] if problem else None,
        teaches=course_api.caller_teaches(course),
    )


def _render_score_cells(row: Standing) -> Markup:
    """Render a row's scores as table cells. A template is many times slower for a large course."""
    cells = (
        f'<td class="text-end"><a href="/tasks/{score.task}">'
        f"{'…' if score.score is None else format_points(score.score)}</a></td>"
        if score
        else "<td></td>"
        for score in row.scores
    )
    return Markup("".join(cells))  # noqa: S704  # only ids and numbers
