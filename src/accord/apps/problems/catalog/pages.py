"""The web pages for problems: the list, and each problem's statement, submission form and submissions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from urllib.parse import urlencode

import msgspec
from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.apps.problems.catalog.model import (
    ProblemEntry,
    ProblemQuery,
    ProblemVersion,
    courses_with,
)
from accord.apps.problems.catalog.services import (
    caller_owns,
    caller_teaches_problem,
    get_editable_problem,
    get_taught_problem,
    get_visible_problem,
    list_visible_problems,
    problem_out,
    render_problem_statement,
)
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.model import Course
from accord.apps.problems.courses.services import caller_teaches_course, visible_courses
from accord.apps.problems.forms import read_number
from accord.apps.problems.scoring.contest import problem_label
from accord.apps.problems.scoring.deadlines import DAY_SECONDS, Adjustment
from accord.apps.problems.scoring.model import Score
from accord.apps.problems.scoring.schemas import AdjustmentOut
from accord.apps.problems.scoring.services import (
    save_adjustment,
    save_schedule,
    visible_adjustments,
)
from accord.apps.problems.submissions.services import (
    add_submission,
    list_visible_submissions,
    start_rejudge,
)
from accord.core.lifecycle.status import TaskSummary
from accord.core.model.errors import AccordError
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.core.model.images import languages_in
from accord.core.model.result import Verdict
from accord.gateway.api.batches import get_batch
from accord.gateway.api.cluster import languages_out
from accord.gateway.api.responses import batch_out
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.web.pages import forms
from accord.ports.store import ScoresQuery

MAX_LISTED_SUBMISSIONS = 25

blueprint = Blueprint(
    "problems",
    __name__,
    url_prefix="/problems",
    template_folder="../templates",
    static_folder="../static",
    static_url_path="/static",
)


# -- the list --------------------------------------------------------------------------------


class Section(msgspec.Struct, frozen=True, kw_only=True):
    """A titled section of the problem list."""

    title: str
    problems: Sequence[ProblemEntry]
    course: Course | None = None


@blueprint.get("")
def index() -> str:
    """Show the problems of the caller's courses, followed by all other visible problems."""
    search, cursor = request.args.get("search", "")[:200], request.args.get("cursor", "")
    sections = [] if search or cursor else [_course_section(entry) for entry in visible_courses()]
    listed = {problem.name for section in sections for problem in section.problems}
    page = list_visible_problems(ProblemQuery(search=search, cursor=cursor))
    others = [problem for problem in page.items if problem.name not in listed]
    if others or not sections:
        title = "Other problems" if sections else ""
        sections.append(Section(title=title, problems=others))
    next_url = None
    if page.next:
        next_url = f"{url_for('.index')}?{urlencode({'search': search, 'cursor': page.next})}"
    return render_template(
        "problems.html",
        sections=sections,
        scores=_own_scores([entry.name for section in sections for entry in section.problems]),
        search=search,
        next=next_url,
        label=problem_label,
        now=current_services().clock.now(),
    )


def _course_section(course: Course) -> Section:
    problems: Sequence[ProblemEntry] = ()
    if course.problems:
        query = ProblemQuery(names=course.problems, limit=1000)
        problems = list_visible_problems(query).items
    return Section(title=course.title or course.name, problems=problems, course=course)


def _own_scores(names: Sequence[ProblemName]) -> Mapping[str, Score]:
    if not names:
        return {}
    query = ScoresQuery(problems=tuple(dict.fromkeys(names)), user=current_caller().user)
    return {score.problem: score for score in problem_client().scores(query).items}


# -- one problem -----------------------------------------------------------------------------


class RecentSubmissions(msgspec.Struct, frozen=True, kw_only=True):
    """The latest submissions to a problem, newest first."""

    items: Sequence[TaskSummary]
    verdicts: Mapping[TaskId, Sequence[Verdict | None]]
    """Per-case verdicts, if the caller may see them."""
    live: bool
    """True while some have no result yet."""


@blueprint.get("/<name>")
def show(name: str) -> str:
    """Show a problem with the caller's submissions, or with everyone's for its teachers."""
    return _render_problem(name)


@blueprint.post("/<name>")
def submit(name: str) -> Response | tuple[str, int]:
    """Submit a program and redirect to the problem, or show the form again with the error."""
    try:
        add_submission(name, forms.parse_program(request))
    except AccordError as error:
        return _render_error(name, "submit", error)
    return redirect(url_for(".show", name=name, _anchor="attempts"), 303)


@blueprint.post("/<name>/schedule")
def change_schedule(name: str) -> Response | tuple[str, int]:
    """Move the deadline, or change the late policy."""
    get_taught_problem(name)
    try:
        times = {field: request.form.get(field, "") for field in ("opens", "closes")}
        late = {field: read_number(field) or 0.0 for field in ("late_days", "late_penalty")}
        save_schedule(name, {**times, **late})
    except AccordError as error:
        return _render_error(name, "schedule", error)
    return redirect(url_for(".show", name=name, _anchor="schedule"), 303)


@blueprint.post("/<name>/adjustment")
def adjust(name: str) -> Response | tuple[str, int]:
    """Set the extension, manual points and comment of the student in the query."""
    get_taught_problem(name)
    try:
        fields = {
            "extension": request.form.get("extension", ""),
            "points": read_number("points"),
            "comment": forms.normalize_newlines(request.form.get("comment", "")).strip(),
        }
        save_adjustment(name, request.args.get("user", ""), fields)
    except AccordError as error:
        return _render_error(name, "adjustment", error)
    return redirect(url_for(".show", name=name, _anchor="adjustment"), 303)


@blueprint.post("/<name>/rejudge")
def rejudge(name: str) -> Response | tuple[str, int]:
    """Rejudge the submissions that the active version has not judged yet."""
    get_editable_problem(name)
    try:
        count = batch_out(get_batch(start_rejudge(name, ""))).total
    except AccordError as error:
        return _render_error(name, "rejudge", error)
    return redirect(url_for(".show", name=name, rejudged=count, _anchor="rejudge"), 303)


def _render_error(name: str, form: str, error: AccordError) -> tuple[str, int]:
    return _render_problem(name, {form: error.message}), STATUS_BY_CODE.get(error.code, 500)


def _render_problem(name: str, errors: Mapping[str, str] | None = None) -> str:
    """``errors`` has a message for the form that was posted."""
    version, now = get_visible_problem(name), current_services().clock.now()
    teaches = caller_teaches_problem(version)
    student = UserName(request.args.get("user", "").strip()) if teaches else current_caller().user
    attempts = _recent_submissions(version, student)
    adjustments = visible_adjustments(version).items
    if student:
        adjustments = {user: item for user, item in adjustments.items() if user == student}
    cutoff = None if version.closes is None else version.closes + version.late_days * DAY_SECONDS
    own = problem_client().scores(
        ScoresQuery(problems=(version.name,), user=student or current_caller().user)
    )
    available = languages_out(current_services().judicator.executors())
    if version.environment and version.environment.image:
        available = [
            language.model_copy(update={"executors": {"any": "from the problem's image"}})
            for language in available
            if language.name in languages_in(version.environment.image)
        ]
    newest = next(iter(attempts.items), None)
    problem = problem_out(version)
    return render_template(
        "problem.html",
        problem=problem,
        statement=render_problem_statement(version, problem.statement).html,
        teaches=teaches,
        can_rejudge=caller_owns(version),
        rejudged=request.args.get("rejudged", type=int),
        students=_list_students(version) if teaches else (),
        is_for_everyone=version.audience.everyone,
        attempts=attempts,
        own=next(iter(own.items), None),
        student=student,
        adjustment=AdjustmentOut.from_sources(adjustments.get(student, Adjustment()), user=student),
        adjustments=[
            AdjustmentOut.from_sources(adjustments[user], user=user) for user in sorted(adjustments)
        ],
        languages=[
            language
            for language in available
            if not version.languages or language.name in version.languages
        ],
        values=request.form,
        chosen=request.form.get("language") or (newest and newest.language) or "python",
        cutoff=cutoff,
        is_late=version.closes is not None and now >= version.closes,
        closed=cutoff is not None and now >= cutoff,
        errors=errors or {},
    )


def _list_students(version: ProblemVersion) -> list[UserName]:
    """Return the problem's students, except those of courses that the caller does not teach."""
    taught = filter(caller_teaches_course, visible_courses())
    members = (user for course in courses_with(version, taught) for user in course.students)
    return sorted({*members, *version.audience.users})


def _recent_submissions(version: ProblemVersion, user: str) -> RecentSubmissions:
    summaries = list_visible_submissions(version, user or None, MAX_LISTED_SUBMISSIONS).items
    show_verdicts = version.show != "score" or caller_teaches_problem(version)
    judged = [summary.id for summary in summaries if summary.status.done] if show_verdicts else []
    return RecentSubmissions(
        items=summaries,
        verdicts=problem_client().verdicts(judged).items if judged else {},
        live=not all(summary.status.done for summary in summaries),
    )
