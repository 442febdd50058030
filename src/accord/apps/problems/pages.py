"""The pages of problems: the list, and one problem with its statement, a form, and what was submitted."""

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
from accord.apps.problems.model import ProblemEntry, ProblemQuery, Score, Version
from accord.apps.problems.statement import statement
from accord.core.lifecycle.status import Query, Summary
from accord.core.model.errors import AccordError
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.core.model.result import Verdict
from accord.core.model.user import Role
from accord.gateway.api.cluster import languages_of
from accord.gateway.http.auth import caller, gateway
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.web.pages import forms
from accord.ports.store import ScoresQuery

SHOWN = 25
"""Submissions on the page of a problem."""

blueprint = Blueprint(
    "problems",
    __name__,
    url_prefix="/problems",
    template_folder="templates",
    static_folder="static",
)


# -- the list --------------------------------------------------------------------------------


class Section(msgspec.Struct, frozen=True, kw_only=True):
    """Problems that belong together."""

    title: str
    problems: Sequence[ProblemEntry]
    course: Course | None = None


@blueprint.get("")
def index() -> str:
    """Show the problems of the reader's courses, and below them all others that they may see."""
    who = caller()
    who.need(Role.READER)
    user = None if who.admin else who.user
    text, cursor = request.args.get("text", "")[:200], request.args.get("cursor", "")
    sections = [] if text or cursor else [_of_course(one) for one in course_api.courses()]
    named = {problem.name for section in sections for problem in section.problems}
    page = problem_client().problems(ProblemQuery(user=user, text=text, cursor=cursor))
    others = [problem for problem in page.items if problem.name not in named]
    if others or not sections:
        title = "Other problems" if sections else ""
        sections.append(Section(title=title, problems=others))
    onward = None
    if page.next:
        onward = f"{url_for('.index')}?{urlencode({'text': text, 'cursor': page.next})}"
    return render_template(
        "problems.html",
        sections=sections,
        scores=_own_scores([one.name for section in sections for one in section.problems]),
        text=text,
        next=onward,
        now=gateway().clock.now(),
    )


def _of_course(course: Course) -> Section:
    who = caller()
    problems: Sequence[ProblemEntry] = ()
    if course.problems:
        wanted = ProblemQuery(
            names=course.problems, user=None if who.admin else who.user, limit=1000
        )
        problems = problem_client().problems(wanted).items
    return Section(title=course.title or course.name, problems=problems, course=course)


def _own_scores(names: Sequence[ProblemName]) -> Mapping[str, Score]:
    if not names:
        return {}
    wanted = ScoresQuery(problems=tuple(dict.fromkeys(names)), user=caller().user)
    return {score.problem: score for score in problem_client().scores(wanted).items}


# -- one problem -----------------------------------------------------------------------------


class Attempts(msgspec.Struct, frozen=True, kw_only=True):
    """What was submitted to a problem, newest first."""

    items: Sequence[Summary]
    verdicts: Mapping[TaskId, Sequence[Verdict]]
    """Of the tests, where the reader may see them."""
    live: bool
    """True while some have no result yet."""


@blueprint.get("/<name>")
def show(name: str) -> str:
    """Show one problem, and what the reader has submitted to it: or all if they made it."""
    return _page(api.read(name), MultiDict(), None)


@blueprint.post("/<name>")
def submit(name: str) -> Response | tuple[str, int]:
    """Submit a program, and show the problem with it; or the form again with what is wrong."""
    version = api.read(name)
    try:
        api.add(name, forms.program_of(request))
    except AccordError as error:
        return _page(version, request.form, error.message), STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for(".show", name=name, _anchor="attempts"), 303)


def _page(version: Version, values: MultiDict[str, str], error: str | None) -> str:
    teaches = api.teaches(version)
    attempts = _attempts(version, request.args.get("user") if teaches else caller().user)
    known = languages_of(gateway().judicator.executors())
    newest = next(iter(attempts.items), None)
    return render_template(
        "problem.html",
        problem=api.problem_out(version),
        statement=statement,
        teaches=teaches,
        attempts=attempts,
        own=_own_scores([version.name]).get(version.name),
        languages=[one for one in known if not version.languages or one.name in version.languages],
        values=values,
        chosen=values.get("language") or (newest and newest.language) or "python",
        closed=version.closes is not None and gateway().clock.now() >= version.closes,
        error=error,
    )


def _attempts(version: Version, user: str | None) -> Attempts:
    judicator = gateway().judicator
    wanted = Query(problem=version.name, user=UserName(user) if user else None, limit=SHOWN)
    found = judicator.search(wanted).items
    shown = version.show != "score" or api.teaches(version)
    judged = [one.id for one in found if one.status.done] if shown else []
    return Attempts(
        items=found,
        verdicts=problem_client().verdicts(judged).items if judged else {},
        live=not all(one.status.done for one in found),
    )
