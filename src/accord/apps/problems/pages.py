"""The web pages for problems: the list, and each problem's statement, submission form and submissions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from urllib.parse import urlencode

import msgspec
from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.datastructures import MultiDict
from werkzeug.wrappers import Response

from accord.apps.problems import api, course_api
from accord.apps.problems.client import problem_client
from accord.apps.problems.course_model import Course
from accord.apps.problems.model import ProblemEntry, ProblemQuery, ProblemVersion, Score
from accord.apps.problems.statement import render_statement
from accord.core.lifecycle.status import TaskQuery, TaskSummary
from accord.core.model.errors import AccordError
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.core.model.result import Verdict
from accord.core.model.user import Role
from accord.gateway.api.cluster import languages_out
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.web.pages import forms
from accord.ports.store import ScoresQuery

MAX_LISTED_SUBMISSIONS = 25

blueprint = Blueprint(
    "problems",
    __name__,
    url_prefix="/problems",
    template_folder="templates",
    static_folder="static",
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
    who = current_caller()
    who.require_role(Role.READER)
    user = None if who.admin else who.user
    search, cursor = request.args.get("search", "")[:200], request.args.get("cursor", "")
    sections = (
        []
        if search or cursor
        else [_course_section(entry) for entry in course_api.visible_courses()]
    )
    listed = {problem.name for section in sections for problem in section.problems}
    page = problem_client().list_problems(ProblemQuery(user=user, search=search, cursor=cursor))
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
        now=current_services().clock.now(),
    )


def _course_section(course: Course) -> Section:
    who = current_caller()
    problems: Sequence[ProblemEntry] = ()
    if course.problems:
        query = ProblemQuery(
            names=course.problems, user=None if who.admin else who.user, limit=1000
        )
        problems = problem_client().list_problems(query).items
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
    verdicts: Mapping[TaskId, Sequence[Verdict]]
    """Per-case verdicts, if the caller may see them."""
    live: bool
    """True while some have no result yet."""


@blueprint.get("/<name>")
def show(name: str) -> str:
    """Show a problem with the caller's submissions, or with everyone's for its teachers."""
    return _render_problem(api.get_visible_problem(name), MultiDict(), None)


@blueprint.post("/<name>")
def submit(name: str) -> Response | tuple[str, int]:
    """Submit a program and redirect to the problem, or show the form again with the error."""
    version = api.get_visible_problem(name)
    try:
        api.add_submission(name, forms.parse_program(request))
    except AccordError as error:
        return _render_problem(version, request.form, error.message), STATUS_BY_CODE.get(
            error.code, 500
        )
    return redirect(url_for(".show", name=name, _anchor="attempts"), 303)


def _render_problem(version: ProblemVersion, values: MultiDict[str, str], error: str | None) -> str:
    teaches = api.caller_teaches(version)
    attempts = _recent_submissions(
        version, request.args.get("user") if teaches else current_caller().user
    )
    available = languages_out(current_services().judicator.executors())
    newest = next(iter(attempts.items), None)
    return render_template(
        "problem.html",
        problem=api.problem_out(version),
        statement=render_statement,
        teaches=teaches,
        attempts=attempts,
        own=_own_scores([version.name]).get(version.name),
        languages=[
            language
            for language in available
            if not version.languages or language.name in version.languages
        ],
        values=values,
        chosen=values.get("language") or (newest and newest.language) or "python",
        closed=version.closes is not None and current_services().clock.now() >= version.closes,
        error=error,
    )


def _recent_submissions(version: ProblemVersion, user: str | None) -> RecentSubmissions:
    judicator = current_services().judicator
    query = TaskQuery(
        problem=version.name, user=UserName(user) if user else None, limit=MAX_LISTED_SUBMISSIONS
    )
    summaries = judicator.search(query).items
    show_verdicts = version.show != "score" or api.caller_teaches(version)
    judged = [summary.id for summary in summaries if summary.status.done] if show_verdicts else []
    return RecentSubmissions(
        items=summaries,
        verdicts=problem_client().verdicts(judged).items if judged else {},
        live=not all(summary.status.done for summary in summaries),
    )
