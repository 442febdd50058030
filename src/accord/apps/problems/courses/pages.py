"""The web pages for courses: the list, and each course's members, problems and contest rules."""

from __future__ import annotations

import msgspec
from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.apps.problems.courses.model import CourseChange
from accord.apps.problems.courses.roster import (
    MAX_ROSTER_BYTES,
    decode_roster,
    extract_user_names,
    parse_roster,
)
from accord.apps.problems.courses.schemas import PersonOut
from accord.apps.problems.courses.services import (
    accept_invitation,
    course_out,
    enroll_users,
    get_editable_course,
    list_invitations,
    parse_contest,
    save_course,
    visible_courses,
)
from accord.apps.problems.forms import read_number
from accord.core.model.errors import AccordError, Invalid
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.ids import validate_name as checked_name
from accord.core.model.user import Role
from accord.gateway.http.auth import current_caller
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.http.fairness import run_in_thread

blueprint = Blueprint("courses", __name__, url_prefix="/courses")


@blueprint.get("")
def index() -> str:
    """Show the caller's courses, with a form to create one."""
    current_caller().require_role(Role.TEACHER)
    return render_template(
        "courses.html",
        courses=visible_courses(),
        error=None,
        name="",
        scores=False,
        invitations=list_invitations(),
    )


@blueprint.post("")
def create() -> Response | tuple[str, int]:
    """Create a course and redirect to it."""
    name = request.form.get("name", "").strip()
    try:
        if any(course.name == name for course in visible_courses()):
            return redirect(url_for(".show", name=name), 303)
        save_course(checked_name(name), CourseChange(title=request.form.get("title") or None))
    except AccordError as error:
        page = render_template(
            "courses.html",
            courses=visible_courses(),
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
        save_course(get_editable_course(name).name, changes)
    except AccordError as error:
        return _render_course(name, error=error), STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for(".show", name=name), 303)


@blueprint.post("/<name>/contest")
def change_contest(name: str) -> Response | tuple[str, int]:
    """Make a course a contest, change its rules, or make it an ordinary course again."""
    course = get_editable_course(name)
    try:
        change = CourseChange(removes_contest=True)
        if "remove" not in request.form:
            fields = {
                **{field: request.form.get(field, "") for field in ("starts", "ends", "ranking")},
                **{f: int(read_number(f) or 0) for f in ("penalty_minutes", "freeze_minutes")},
            }
            change = CourseChange(contest=parse_contest(fields))
        save_course(course.name, change)
    except AccordError as error:
        return _render_course(name, error=error), STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for(".show", name=name), 303)


@blueprint.post("/<name>/unfreeze")
def unfreeze(name: str) -> Response:
    """Show all verdicts to the participants of a contest."""
    if contest := get_editable_course(name).contest:
        thawed = msgspec.structs.replace(contest, freeze_minutes=0)
        save_course(name, CourseChange(contest=thawed))
    return redirect(url_for("web.scores.show", name=name), 303)


@blueprint.post("/<name>/accept")
def accept(name: str) -> Response:
    """Accept an invitation to teach a course."""
    return redirect(url_for(".show", name=accept_invitation(name).name), 303)


@blueprint.post("/<name>/students")
def add_students(name: str) -> str | tuple[str, int]:
    """Enroll users and show their new tokens, which cannot be shown again."""
    get_editable_course(name)
    try:
        tables = (request.form.get("students", ""), _read_class_list())
        rows = run_in_thread(lambda: [row for table in tables for row in parse_roster(table)])
        if not rows:
            raise Invalid("There are no students. Type their names, or choose a class list.")
        users = run_in_thread(lambda: extract_user_names(rows))
        enrolled = enroll_users(name, users, rows, reissue=bool(request.form.get("reissue")))
    except AccordError as error:
        return _render_course(name, error=error), STATUS_BY_CODE.get(error.code, 500)
    return _render_course(name, added=enrolled.items)


def _read_class_list() -> str:
    file = request.files.get("class_list")
    data = file.read(MAX_ROSTER_BYTES + 1) if file else b""
    if len(data) > MAX_ROSTER_BYTES:
        raise Invalid("The class list is too large. Remove columns from it.")
    return decode_roster(data)


@blueprint.post("/<name>/leave")
def remove(name: str) -> Response:
    """Remove a member from a course."""
    course = get_editable_course(name)
    remaining = tuple(user for user in course.students if user != request.form.get("user"))
    save_course(name, CourseChange(students=remaining))
    return redirect(url_for(".show", name=name, _anchor="students"), 303)


def _render_course(
    name: str, added: list[PersonOut] | None = None, error: AccordError | None = None
) -> str:
    course = get_editable_course(name)
    return render_template(
        "course.html",
        course=course,
        contest=course_out(course).contest,
        added=added,
        error=error and error.message,
        given=request.form if error else {},
    )
