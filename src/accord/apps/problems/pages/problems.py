"""The web pages for problems and assignments: the list, and each one's statement and submissions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any
from urllib.parse import urlencode

import msgspec
from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.apps.problems.assignments.page_head import describe_head, list_tabs
from accord.apps.problems.assignments.services import (
    save_assignment,
    visible_assignments,
)
from accord.apps.problems.catalog.schemas import ProblemOut
from accord.apps.problems.catalog.services import (
    caller_grades,
    caller_owns,
    get_graded_assignment,
    get_owned_target,
    get_target,
    get_version,
    list_related_targets,
    list_visible_problems,
    render_problem_statement,
)
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.schemas import MemberOut
from accord.apps.problems.courses.services import (
    caller_grades_course,
    get_editable_course,
    get_graded_course,
    list_members,
    visible_courses,
)
from accord.apps.problems.forms import (
    format_local,
    read_changes,
    read_checkbox,
    read_integer,
    read_number,
    read_text,
)
from accord.apps.problems.model.contest import problem_label
from accord.apps.problems.model.course import Course
from accord.apps.problems.model.problem import (
    ProblemQuery,
    ProblemVersion,
)
from accord.apps.problems.model.scores import Score, ScoresQuery
from accord.apps.problems.model.submissions import Submission
from accord.apps.problems.model.target import Target, problem_target
from accord.apps.problems.scoring.services import (
    count_outdated,
    list_misjudged_scores,
    list_rejudged_scores,
    list_scores_above_maximum,
    list_ungraded_scores,
    save_adjustment,
    visible_adjustments,
)
from accord.apps.problems.submissions.services import (
    add_submission,
    add_test_run,
    find_submission,
    list_pinned_targets,
    list_visible_submissions,
    start_rejudge,
)
from accord.apps.problems.submissions.source import list_submitted_paths
from accord.apps.problems.submissions.visible_tests import explain_missing_test_run
from accord.core.lifecycle.status import OPEN_STATUSES, TaskSummary, summary_of
from accord.core.model.errors import AccordError, Corrupt, Invalid, NotFound, Unavailable
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.core.model.images import languages_in
from accord.core.model.result import Verdict
from accord.core.model.task import Task
from accord.gateway.api.batches import get_batch
from accord.gateway.api.intake.contents import FilePart
from accord.gateway.api.languages import current_installations
from accord.gateway.api.responses import batch_out
from accord.gateway.api.tasks import get_task
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.web.pages import forms
from accord.gateway.web.widgets.language_menu import LanguageOption

MAX_LISTED_SUBMISSIONS = 25
_PROBLEM_RULE = "/problems/<name>"
_ASSIGNMENT_RULE = "/courses/<course>/assignments/<name>"

blueprint = Blueprint(
    "problems",
    __name__,
    template_folder="../templates",
    static_folder="../static",
    static_url_path="/problems/static",
)
blueprint.add_app_template_global(caller_owns, "can_rejudge")


# -- the list --------------------------------------------------------------------------------


class Section(msgspec.Struct, frozen=True, kw_only=True):
    """A titled section of the problem list."""

    title: str
    problems: Sequence[Target]
    course: Course | None = None
    is_staff: bool = False


@blueprint.get("/problems")
def index() -> str:
    """Show the assignments of the caller's courses, followed by all other visible problems."""
    search = request.args.get("search", "")[:200]
    cursor = request.args.get("cursor", "")
    sections = [] if search or cursor else [_course_section(entry) for entry in visible_courses()]
    listed = {target.entry.name for section in sections for target in section.problems}

    page = list_visible_problems(ProblemQuery(search=search, cursor=cursor))
    others = [problem_target(entry) for entry in page.items if entry.name not in listed]
    if others or not sections:
        title = "Other problems" if sections else ""
        sections.append(Section(title=title, problems=others))

    next_url = None
    if page.next:
        next_url = f"{url_for('.index')}?{urlencode({'search': search, 'cursor': page.next})}"
    return render_template(
        "problems.html",
        sections=sections,
        scores=_own_scores([target.key for section in sections for target in section.problems]),
        search=search,
        next=next_url,
        label=problem_label,
        now=current_services().clock.now(),
    )


def _course_section(course: Course) -> Section:
    return Section(
        title=course.title or course.name,
        problems=[target for target in visible_assignments(course) if target.is_active],
        course=course,
        is_staff=caller_grades_course(course),
    )


def _own_scores(names: Sequence[ProblemName]) -> Mapping[str, Score]:
    if not names:
        return {}
    query = ScoresQuery(
        problems=tuple(dict.fromkeys(names)), user=current_caller().user, for_student=True
    )
    return {score.problem: score for score in problem_client().scores(query).items}


# -- one problem -----------------------------------------------------------------------------


class RecentSubmissions(msgspec.Struct, frozen=True, kw_only=True):
    """A page of the submissions to a problem, newest first."""

    items: Sequence[tuple[Submission, TaskSummary]]
    verdicts: Mapping[TaskId, Sequence[Verdict | None]]
    """Per-case verdicts, if the caller may see them."""
    live: bool
    """True while some submissions have no result yet."""
    next: str | None
    """The cursor of the page with older submissions."""


def _reference(course: str | None, name: str) -> str:
    return f"{course}/{name}" if course else name


def _redirect(course: str | None, name: str, tab: str, **query: Any) -> Response:
    return redirect(url_for(".show", course=course, name=name, tab=tab, **query), 303)


@blueprint.get(_PROBLEM_RULE)
@blueprint.get(_ASSIGNMENT_RULE)
def show(name: str, course: str | None = None) -> str:
    """Show a problem or an assignment with the caller's submissions. Staff choose among tabs."""
    return _render_tab(_reference(course, name), request.args.get("tab", ""))


@blueprint.post(_PROBLEM_RULE)
@blueprint.post(_ASSIGNMENT_RULE)
def submit(name: str, course: str | None = None) -> Response | tuple[str, int]:
    """Submit a program, for the student in the query if there is one, or show the form with the error."""
    reference = _reference(course, name)
    student = request.args.get("user") or None
    try:
        receipt = add_submission(reference, _read_program(), student=student)
    except AccordError as error:
        return _render_error(reference, "statement", error)
    outcome = "duplicate" if receipt.is_duplicate else "submitted"
    return _redirect(
        course, name, "statement", _anchor="result", user=student, **{outcome: receipt.task.id}
    )


@blueprint.post(f"{_PROBLEM_RULE}/test-run")
@blueprint.post(f"{_ASSIGNMENT_RULE}/test-run")
def start_test_run(name: str, course: str | None = None) -> Response | tuple[str, int]:
    """Run a program on the visible test cases and redirect to its task, or show the form with the error."""
    reference = _reference(course, name)
    try:
        task = add_test_run(reference, _read_program())
    except AccordError as error:
        return _render_error(reference, "statement", error)
    return redirect(url_for("web.task", task_id=task.id), 303)


def _read_program() -> dict[str, Any]:
    """Return the language and source of the posted form. Raises Invalid if the editor is blank."""
    if "submission" in request.files:
        return {"source": _read_named_files()}
    program = forms.parse_program(request)
    source = program.get("source", "")
    if isinstance(source, str) and not source.strip():
        raise Invalid("The editor is empty. Write your program, or open its file.", field="source")
    return program


def _read_named_files() -> dict[str, Any]:
    """Return the files that were posted for an autograder. A single zip archive is unpacked."""
    uploads = [file for file in request.files.getlist("submission") if file.filename]
    files = {(file.filename or "").rpartition("/")[2]: FilePart(file.stream) for file in uploads}
    if len(files) < len(uploads):
        raise Invalid("Two files have the same name. Submit a zip archive instead.", field="source")
    if len(files) == 1 and (name := next(iter(files))).lower().endswith(".zip"):
        return {"zip": files[name]}
    return {"files": files}


def _find_confirmed_submission(target: Target) -> Task | None:
    """Return the submission just made, which the query string names for a confirmation message.

    Returns None if there is none, or if it belongs to another assignment or problem.
    """
    task_id = request.args.get("submitted") or request.args.get("duplicate")
    if not task_id:
        return None
    try:
        task = get_task(task_id).task
    except (NotFound, Invalid):
        return None
    return task if summary_of(task).submitted_to == target.key else None


@blueprint.app_template_global()
def describe_submission(task_id: str) -> tuple[Submission | None, list[str]]:
    """Return the submission that a task judges, and the paths of its files."""
    task = get_task(task_id).task
    return find_submission(task), list_submitted_paths(task)


def _count_rejudged() -> int | None:
    """Return how many submissions are in the rejudge batch that the query string names, or None."""
    if not (batch_id := request.args.get("rejudged")):
        return None
    try:
        return int(batch_out(get_batch(batch_id)).total)
    except (NotFound, Invalid):
        return None


@blueprint.post(f"{_ASSIGNMENT_RULE}/rules")
def change_rules(course: str, name: str) -> Response | tuple[str, int]:
    """Change an assignment's deadline, late policy, attempts and visibility."""
    get_editable_course(course)

    try:
        fields = read_changes(
            **dict.fromkeys(("title", "opens", "closes", "scoring_submission"), read_text),
            **dict.fromkeys(
                ("late_days", "late_penalty", "max_manual_points"), lambda f: read_number(f) or 0.0
            ),
            **dict.fromkeys(("max_attempts", "version"), read_integer),
            **dict.fromkeys(("hidden", "count_compile_errors", "grades_published"), read_checkbox),
        )
        save_assignment(course, get_target(_reference(course, name)).name, fields)
    except AccordError as error:
        return _render_error(_reference(course, name), "rules", error)
    return _redirect(course, name, "rules", saved=1)


@blueprint.post(f"{_ASSIGNMENT_RULE}/adjustment")
def adjust(course: str, name: str) -> Response | tuple[str, int]:
    """Set the extension, extra attempts, manual points and comment of the student in the query."""
    reference = get_graded_assignment(_reference(course, name)).reference
    try:
        fields = read_changes(
            extension=read_text,
            extra_attempts=lambda field: read_integer(field) or 0,
            excused=read_checkbox,
            points=read_number,
            comment=read_text,
        )
        save_adjustment(reference, request.args.get("user", ""), fields)
    except AccordError as error:
        return _render_error(reference, "extensions", error)
    return _redirect(course, name, "extensions")


@blueprint.post(f"{_PROBLEM_RULE}/rejudge")
@blueprint.post(f"{_ASSIGNMENT_RULE}/rejudge")
def rejudge(name: str, course: str | None = None) -> Response | tuple[str, int]:
    """Rejudge the submissions that the active version has not judged yet."""
    reference = get_owned_target(_reference(course, name)).reference
    try:
        batch_id = start_rejudge(reference, "")
    except AccordError as error:
        return _render_error(reference, "submissions", error)
    return _redirect(course, name, "submissions", rejudged=batch_id)


def _render_error(reference: str, tab: str, error: AccordError) -> tuple[str, int]:
    return _render_tab(reference, tab, error.message), STATUS_BY_CODE.get(error.code, 500)


def _render_tab(reference: str, tab: str, error: str = "") -> str:
    """Render a tab of a problem or an assignment, or the default one if the caller has no such tab.

    ``error`` is the message for the tab's form, which was posted.
    """
    target = get_target(reference, any_assignment=True)
    tabs = list_tabs(target)
    if tab not in tabs or tab == "scores":  # scores.show renders that one
        tab = tabs[0] if tabs else "statement"

    head = describe_head(target, tab)
    student = UserName(request.args.get("user", "").strip() if tabs else "")

    match tab:
        case "statement":
            submitter = student if student and target.course else current_caller().user
            content = _describe_statement(target, head["problem"], submitter)
        case "submissions":
            related = list_related_targets(target)
            content = _describe_submissions(target, student) | {
                "outdated": count_outdated(related),
                "changes": [(each, list_rejudged_scores(each)) for each in related],
                "pinned": list_pinned_targets(related),
                "students": _list_students(target),
                "ungraded": list_ungraded_scores(target),
                "misjudged": list_misjudged_scores(target),
                "rejudged": _count_rejudged(),
            }
        case "extensions":
            content = _describe_extensions(target, student)
        case "assignments":
            content = {"related": list_related_targets(target)[1:]}
        case _:
            content = {}

    local = partial(format_local, zone=target.timezone)
    return render_template(f"problem_{tab}.html", **head, **content, local=local, error=error)


def _describe_statement(target: Target, problem: ProblemOut, user: UserName) -> dict[str, Any]:
    version = get_version(target)
    submissions = _describe_submissions(target, user)
    newest = next((summary for _, summary in submissions["attempts"].items), None)
    confirmed = _find_confirmed_submission(target)
    return submissions | {
        "statement": render_problem_statement(target, version, problem.statement).html,
        "confirmed": confirmed and find_submission(confirmed),
        "confirmed_paths": list_submitted_paths(confirmed) if confirmed else [],
        "no_test_run_reason": _explain_missing_test_run(version),
        "languages": _list_language_options(version, problem),
        "values": request.form,
        "chosen": request.form.get("language") or (newest and newest.language) or "python",
    }


def _describe_submissions(target: Target, user: UserName) -> dict[str, Any]:
    """Return the variables of ``submission_list.html``, for everyone if ``user`` is empty."""
    is_staff = caller_grades(target)
    query = ScoresQuery(problems=(target.key,), user=user, for_student=not is_staff)
    scores = problem_client().scores(query).items if user else ()
    return {
        "student": user,
        "caller": current_caller().user,
        "attempts": _recent_submissions(target, user),
        "own": next(iter(scores), None),
        "adjustment": visible_adjustments(target, is_staff=is_staff).of(user),
    }


def _describe_extensions(target: Target, student: UserName) -> dict[str, Any]:
    adjustments = visible_adjustments(target, is_staff=True)
    return {
        "student": student,
        "students": _list_students(target),
        "adjustment": adjustments.of(student),
        "adjustments": sorted(adjustments.items.items()),
        "above_maximum": list_scores_above_maximum(target),
    }


def _list_students(target: Target) -> list[MemberOut]:
    members = list_members(get_graded_course(target.course)) if target.course else []
    return [member for member in members if member.role == "student"]


def _explain_missing_test_run(version: ProblemVersion) -> str:
    try:
        return explain_missing_test_run(version)
    except (NotFound, Corrupt, Unavailable):  # the statement and the scores must still be shown
        return "Test runs are unavailable, because the problem's tests cannot be read."


def _recent_submissions(target: Target, user: str) -> RecentSubmissions:
    cursor = request.args.get("cursor")
    page = list_visible_submissions(target, user or None, MAX_LISTED_SUBMISSIONS, cursor)
    items = page.items
    client = problem_client()
    read_verdicts = client.verdicts if caller_grades(target) else client.student_verdicts
    judged = [task.id for _, task in items if task.status.done]
    judgings = (j for submission, _ in items for j in (submission.judging, *submission.history))
    return RecentSubmissions(
        items=items,
        verdicts=read_verdicts(judged).items if judged else {},
        live=any(judging.status in OPEN_STATUSES for judging in judgings),
        next=page.next,
    )


def _list_language_options(version: ProblemVersion, problem: ProblemOut) -> list[LanguageOption]:
    """Return the allowed languages and variants, each with the version that the problem uses."""
    presets = current_installations().presets
    versions: dict[str, tuple[str, ...]] = dict.fromkeys(version.languages or presets, ())
    environment = version.environment
    if environment and environment.image:
        versions = {name: ("",) for name in versions if name in languages_in(environment.image)}
    elif environment and environment.interpreter and "python" in versions:
        versions["python"] = (environment.python,)
    for choice in problem.language_choices:
        versions[choice.language] = (choice.toolchain.version,) if choice.available else ()
    return [
        LanguageOption(name=name, preset=preset, versions=versions[name])
        for name in versions
        if (preset := presets.get(name.partition("@")[0]))
    ]
