"""The web pages for scores: a course's table, and a contest's scoreboard.

Table rows are rendered here, because a template is many times slower for a large course.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from flask import Blueprint, current_app, redirect, render_template, request, url_for
from markupsafe import Markup, escape
from werkzeug.wrappers import Response

from accord.apps.problems.assignments.page_head import describe_head
from accord.apps.problems.catalog.services import get_target
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.services import (
    caller_grades_course,
    caller_teaches_course,
    get_graded_course,
    get_visible_course,
    visible_courses,
)
from accord.apps.problems.model.contest import (
    ContestBoard,
    ContestCell,
    contest_minute,
    problem_label,
)
from accord.apps.problems.model.course import Contest, Course
from accord.apps.problems.model.doubts import Doubt
from accord.apps.problems.model.scoreboard import Standing, Verdicts
from accord.apps.problems.model.scores import VOID, Score, has_full_points
from accord.apps.problems.model.target import Target
from accord.apps.problems.scoring.services import (
    build_scoreboard,
    fetch_contest_board,
    fetch_verdicts,
    visible_roster,
)
from accord.core.grading.cases import format_points
from accord.gateway.http.auth import TtlCache, current_caller, current_services

PARTICIPANT_CACHE_SECONDS = 3.0
"""How long a contest's scoreboard is cached. All participants of a contest poll the same
scoreboard, so they share one rendering.
"""

_DOUBT_LABELS: Mapping[str, str] = {
    Doubt.CHECKER_FAILED: "checker failed",
    Doubt.UNSUPPORTED: "unsupported",
    Doubt.UNISOLATED: "not isolated",
}

blueprint = Blueprint("scores", __name__)


@blueprint.get("/scores")
def index() -> str | Response:
    """Redirect to the scoreboard of the caller's only course, or show a list to choose from."""
    courses = visible_courses()
    if len(courses) == 1:
        return redirect(url_for(".show", name=courses[0].name), 302)
    return render_template("courses.html", courses=courses, error=None, name="", scores=True)


@blueprint.get("/courses/<name>/scores")
def show(name: str) -> str:
    """Show users by problem, or by test case of one problem."""
    problem = request.args.get("problem", "")
    course = get_graded_course(name) if problem else get_visible_course(name)
    if course.contest and not problem:
        return _render_contest(course)

    section = request.args.get("section", "")
    board = build_scoreboard(course, problem, section)
    roster = visible_roster(course)
    target = board.problems[0] if problem else None
    users = (*course.students, current_caller().user)  # a former teacher sees their own row
    profiles = {user: roster.profile_of(user) for user in users}

    if target:
        head = describe_head(get_target(target.reference), "scores")  # with the caller's role
    else:
        head = {"target": None, "teaches": caller_grades_course(course)}

    return render_template(
        "scores.html",
        course=course,
        board=board,
        cells=partial(_render_score_cells, f"{request.script_root}/tasks/", board.problems),
        tests=(fetch_verdicts(board) if target else Verdicts()).items,
        adjustments=problem_client().all_adjustments(target.key).items if target else {},
        profiles=profiles,
        sections=sorted({profile.section for profile in profiles.values()} - {""}),
        section=section,
        **head,
    )


def _render_score_cells(tasks_url: str, targets: Sequence[Target], row: Standing) -> Markup:
    cells = (
        _render_score_cell(tasks_url, target, score) if score else "<td></td>"
        for target, score in zip(targets, row.scores, strict=True)
    )
    return Markup("".join(cells))  # noqa: S704  # only ids and numbers


def _render_score_cell(tasks_url: str, target: Target, score: Score) -> str:
    marks = ["late"] if score.days_late else []
    if score.outdated_submissions:
        marks.append("outdated")
    if score.void_submissions and score.state != VOID:
        marks.append(f"{score.void_submissions} void")
    if score.score is None:
        text = score.state or "…"
    else:
        text = _format_score(score.score, score.max_score, target)
        if score.state:
            marks.append(_render_state(score))
    if score.task:
        text = f'<a class="text-nowrap" href="{tasks_url}{score.task}">{text}</a>'
    if marks:
        text = f"<small>{', '.join(marks)}</small> {text}"
    return f'<td class="text-end">{text}</td>'


def _render_state(score: Score | ContestCell) -> str:
    """Return a score's state, with a link to the submission that the teacher should review."""
    if score.doubted_task is None:
        return score.state
    url = f"{request.script_root}/tasks/{score.doubted_task}"
    return f'<a class="link-danger" href="{url}">{_DOUBT_LABELS[score.state]}</a>'


def _format_score(points: float, max_points: float, target: Target) -> str:
    """Return the points, with their maximum if it differs from that of their column."""
    if max_points == target.points:
        return format_points(points)
    return f"{format_points(points)} of {format_points(max_points)}"


# -- contests --------------------------------------------------------------------------------


def _render_contest(course: Course) -> str:
    teaches = caller_grades_course(course)
    user = current_caller().user
    key = f"{course.name} {hash(course)}"  # any change to the course invalidates the cache
    board, rows = _load_board(key) if teaches else _participant_cache()(key)
    position = next((number for number, row in enumerate(board.rows) if row.user == user), None)
    own_row = f'<tr data-row="{position}"'
    return render_template(
        "contest.html",
        course=course,
        board=board,
        rows=Markup(rows.replace(own_row, f'{own_row} class="table-active"')),  # noqa: S704  # the names are escaped
        label=problem_label,
        teaches=teaches,
        can_unfreeze=caller_teaches_course(course),
        now=current_services().clock.now(),
    )


def _participant_cache() -> TtlCache[tuple[ContestBoard, str]]:
    """Return the cache of scoreboards as participants see them.

    It is filled with the current caller's rights, so a staff request must never use it: that would
    cache hidden verdicts.
    """
    cache: TtlCache[tuple[ContestBoard, str]] = current_app.extensions.setdefault(
        __name__, TtlCache(_load_board, current_services().clock, PARTICIPANT_CACHE_SECONDS)
    )
    return cache


def _load_board(key: str) -> tuple[ContestBoard, str]:
    """Return a scoreboard as the caller may see it, and its rows as HTML."""
    board = fetch_contest_board(get_visible_course(key.split()[0]))
    contest = board.contest

    columns = zip(*(row.cells for row in board.rows), strict=True)
    is_icpc = contest.ranking == "icpc"
    if is_icpc:
        renderers = [partial(_render_icpc_cell, contest, _first_solution(c)) for c in columns]
    else:
        renderers = [partial(_render_points_cell, target) for target in board.problems]

    return board, "".join(
        f'<tr data-row="{position}"><td>{row.rank}</td><th scope="row">{escape(row.name)}</th>'
        f"<td><b>{format_points(row.score)}</b></td>{f'<td>{row.penalty}</td>' if is_icpc else ''}"
        + "".join(
            [
                render(cell) if cell else "<td></td>"
                for cell, render in zip(row.cells, renderers, strict=True)
            ]
        )
        + "</tr>"
        for position, row in enumerate(board.rows)
    )


def _first_solution(column: Sequence[ContestCell | None]) -> float:
    return min((cell.submitted for cell in column if cell and cell.submitted), default=0.0)


def _render_icpc_cell(contest: Contest, first_solution: float, cell: ContestCell) -> str:
    if cell.submitted:
        style = "first" if cell.submitted == first_solution else "solved"
        return _render_cell(cell, style, str(contest_minute(contest, cell.submitted)))
    if cell.pending:
        return _render_cell(cell, "pending", "?")
    return _render_cell(cell, "rejected", "✗") if cell.attempts else "<td></td>"


def _render_points_cell(target: Target, cell: ContestCell) -> str:
    score = cell.score or 0.0
    if has_full_points(score, cell.max_score):
        style = "solved"
    elif cell.pending:
        style = "pending"
    elif score > 0:
        style = "partial"
    else:
        style = "rejected"
    text = "?" if cell.score is None else _format_score(score, cell.max_score, target)
    return _render_cell(cell, style, text)


def _render_cell(cell: ContestCell, style: str, text: str) -> str:
    tries = f"{cell.attempts} + {cell.pending}" if cell.pending else cell.attempts
    if cell.task:
        text = f'<a href="{request.script_root}/tasks/{cell.task}">{text}</a>'
    note = f"{tries} {'try' if tries == 1 else 'tries'}"
    if cell.outdated_submissions:
        note += ", outdated"
    if cell.state:
        note += f", {_render_state(cell)}"
    return f'<td class="{style}">{text}<small>{note}</small></td>'
