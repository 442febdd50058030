"""The web pages for courses: the list, and each course's members, assignments and contest rules."""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

import msgspec
from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.apps.problems.assignments.services import (
    copy_course,
    save_assignment,
    visible_assignments,
)
from accord.apps.problems.catalog.services import list_visible_problems
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.schemas import PersonOut
from accord.apps.problems.courses.services import (
    accept_invitation,
    enroll_users,
    get_editable_course,
    list_invitations,
    list_members,
    remove_member,
    save_course,
    save_member,
    visible_courses,
)
from accord.apps.problems.forms import (
    format_local,
    read_changes,
    read_integer,
    read_shown,
    read_text,
)
from accord.apps.problems.model.assignment import CourseCopy
from accord.apps.problems.model.class_lists import (
    ClassList,
    extract_user_names,
    read_class_list,
)
from accord.apps.problems.model.course import Course, CourseChange, Member
from accord.apps.problems.model.deadlines import list_timezones
from accord.apps.problems.model.problem import ProblemQuery, short_name
from accord.apps.problems.model.roster import MAX_ROSTER_BYTES
from accord.apps.problems.model.scores import ScoresQuery
from accord.core.model.errors import AccordError, Invalid
from accord.core.model.ids import UserName
from accord.core.model.ids import validate_name as checked_name
from accord.core.model.user import Role
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.http.fairness import run_in_thread

_TABS = ("assignments", "members", "settings", "contest", "copy")

blueprint = Blueprint("courses", __name__, url_prefix="/courses")


@functools.cache
def _list_zones() -> list[str]:
    return ["UTC", *sorted(zone for zone in list_timezones() if "/" in zone)]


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
        zones=_list_zones(),
        invitations=list_invitations(),
    )


@blueprint.post("")
def create() -> Response | tuple[str, int]:
    """Create a course and redirect to it."""
    name = request.form.get("name", "").strip()
    try:
        if any(course.name == name for course in visible_courses()):
            raise Invalid(f"There is already a course {name}. Choose another name.", field="name")
        title, zone = (request.form.get(field) or None for field in ("title", "timezone"))
        save_course(checked_name(name), CourseChange(title=title, timezone=zone))
    except AccordError as error:
        page = render_template(
            "courses.html",
            courses=visible_courses(),
            error=error.message,
            name=name,
            scores=False,
            zones=_list_zones(),
        )
        return page, STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for(".show", name=name), 303)


@blueprint.get("/<name>")
def show(name: str) -> str:
    """Show one tab of a course."""
    tab = request.args.get("tab", "")
    return _render_course(name, tab if tab in _TABS else _TABS[0])


def _apply(name: str, change: Callable[[], object], tab: str) -> Response | tuple[str, int]:
    """Make a change and redirect to a tab of the course, or show that tab with the error."""
    get_editable_course(name)
    try:
        change()
    except AccordError as error:
        return _render_course(name, tab, error=error), STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for(".show", name=name, tab=tab), 303)


@blueprint.post("/<name>")
def change(name: str) -> Response | tuple[str, int]:
    """Update a course's title, time zone and teachers."""
    read_teachers = functools.partial(_read_teachers, get_editable_course(name))
    changes = read_changes(title=read_text, timezone=read_text, teachers=read_teachers)
    return _apply(name, lambda: save_course(name, CourseChange(**changes)), "settings")


def _read_teachers(course: Course, field: str) -> tuple[UserName, ...]:
    """Return the course's present teachers, with the additions and removals that the form's user made."""
    current = course.teachers + course.invited
    posted = [UserName(user) for user in read_text(field).split()]
    shown = read_shown(field)
    before = current if shown is None else shown.split()

    kept = [user for user in current if user in posted or user not in before]
    return (*kept, *(user for user in posted if user not in before))


@blueprint.post("/<name>/assignments")
def add_assignment(name: str) -> Response | tuple[str, int]:
    """Assign a problem, with its times."""

    def add() -> None:
        fields = {field: request.form.get(field, "") for field in ("problem", "opens", "closes")}
        default_name = short_name(fields["problem"].strip(), current_caller().user)
        assignment = request.form.get("assignment", "").strip() or default_name
        if get_editable_course(name).find(assignment):
            raise Invalid(f"There is already an assignment {assignment}. Choose another name.")
        save_assignment(name, assignment, fields | {"problem": fields["problem"].strip()})

    return _apply(name, add, "assignments")


@blueprint.post("/<name>/order")
def reorder(name: str) -> Response | tuple[str, int]:
    """Move an assignment up, or remove it."""
    names = [assignment.name for assignment in get_editable_course(name).assignments]
    if (moved := request.form.get("up")) in names[1:]:
        index = names.index(moved)
        names[index - 1], names[index] = names[index], names[index - 1]
    kept = [entry for entry in names if entry != request.form.get("remove")]
    return _apply(name, lambda: save_course(name, CourseChange(), problems=kept), "assignments")


@blueprint.post("/<name>/copy")
def copy(name: str) -> Response | tuple[str, int]:
    """Copy a course to a new term, and redirect to the copy."""
    get_editable_course(name)
    try:
        copied = copy_course(
            name,
            CourseCopy(
                name=request.form.get("new_name", "").strip(),
                title=request.form.get("new_title", ""),
                shift_days=read_integer("shift_days") or 0,
            ),
        )
    except AccordError as error:
        return _render_course(name, "copy", error=error), STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for(".show", name=copied.name), 303)


@blueprint.post("/<name>/contest")
def change_contest(name: str) -> Response | tuple[str, int]:
    """Make a course a contest, change its rules, or make it an ordinary course again."""

    def save() -> None:
        if "remove" in request.form:
            save_course(name, CourseChange(removes_contest=True))
            return

        readers: dict[str, Callable[[str], Any]] = {
            **dict.fromkeys(("starts", "ends", "ranking"), read_text),
            **dict.fromkeys(("penalty_minutes", "freeze_minutes"), lambda f: read_integer(f) or 0),
        }
        if contest := get_editable_course(name).contest:
            fields = msgspec.structs.asdict(contest) | read_changes(**readers)
        else:
            fields = {field: read(field) for field, read in readers.items()}
        save_course(name, CourseChange(), contest=fields)

    return _apply(name, save, "contest")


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
        class_lists = _read_class_lists()
        rows = [row for class_list in class_lists for row in class_list.rows]
        if not rows:
            raise Invalid("There are no students. Type their names, or choose a class list.")
        users = run_in_thread(lambda: extract_user_names(rows))
        enrolled = enroll_users(
            name,
            users,
            rows,
            reissue=bool(request.form.get("reissue")),
            role="assistant" if request.form.get("assistants") else None,
        )
    except AccordError as error:
        return _render_course(name, "members", error=error), STATUS_BY_CODE.get(error.code, 500)
    notes = [class_list.note for class_list in class_lists if class_list.rows]
    return _render_course(name, "members", added=enrolled.items, notes=notes)


def _read_class_lists() -> list[ClassList]:
    """Return the typed list, and the uploaded one."""
    typed = request.form.get("students", "").encode()
    file = request.files.get("class_list")
    data = file.read(MAX_ROSTER_BYTES + 1) if file else b""
    if len(data) > MAX_ROSTER_BYTES:
        raise Invalid("The class list is too large. Remove columns from it.")

    name = (file.filename or "")[:200] if file else ""
    return run_in_thread(lambda: [read_class_list(typed, "Your list"), read_class_list(data, name)])


@blueprint.post("/<name>/member")
def change_member(name: str) -> Response | tuple[str, int]:
    """Change a member's name, section and role, or remove them."""
    form = request.form
    user = UserName(form.get("user", ""))
    if "remove" in form:
        return _apply(name, lambda: remove_member(name, user), "members")
    changes = read_changes(full_name=read_text, section=read_text, role=read_text)
    member = Member(user=user, name=changes.pop("full_name", None), **changes)
    return _apply(name, lambda: save_member(name, member), "members")


def _render_course(
    name: str,
    tab: str,
    added: list[PersonOut] | None = None,
    error: AccordError | None = None,
    notes: Sequence[str] = (),
) -> str:
    course = get_editable_course(name)

    content: dict[str, Any] = {}
    if tab == "assignments":
        content = _describe_assignments(course)
    elif tab == "members":
        members = list_members(course)
        chosen = request.args.get("member") or request.form.get("user")
        edited = next((member for member in members if member.user == chosen), None)
        content = {"members": members, "edited": edited, "added": added, "notes": notes}

    return render_template(
        f"course_{tab}.html",
        course=course,
        tab=tab,
        tabs=_TABS,
        pool=current_services().judicator.pool_assignments().courses.get(course.name),
        contest=course.contest,
        now=current_services().clock.now(),
        zones=_list_zones(),
        local=functools.partial(format_local, zone=course.timezone),
        error=error and error.message,
        given=request.form if error else {},
        **content,
    )


def _describe_assignments(course: Course) -> dict[str, Any]:
    user = current_caller().user
    page = list_visible_problems(ProblemQuery(limit=1000))
    problems = list(page.items)
    while page.next:
        page = list_visible_problems(ProblemQuery(limit=1000, cursor=page.next))
        problems += page.items

    assignments = visible_assignments(course)
    keys = tuple(target.key for target in assignments if target.is_active)
    scores = problem_client().scores(ScoresQuery(problems=keys)).items
    outdated = Counter[str]()
    for score in scores:
        outdated[score.problem] += score.outdated_submissions
    return {
        "assignments": assignments,
        "outdated": [(target, outdated[target.key]) for target in assignments],
        # A score without a task has only manual points.
        "submitters": Counter(score.problem for score in scores if score.task),
        "own_problems": [short_name(entry.name, user) for entry in problems if entry.owner == user],
    }
