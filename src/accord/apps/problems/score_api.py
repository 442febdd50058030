"""The HTTP API for a course's scoreboard, and for the export of its scores and submissions."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any, Literal

import msgspec
from flask import Response, stream_with_context
from flask_openapi3.models.tag import Tag
from pydantic import Field

from accord.apps.problems import exports
from accord.apps.problems.client import problem_client
from accord.apps.problems.contest import ContestBoard, contest_minute
from accord.apps.problems.course_api import (
    ContestOut,
    CoursePath,
    caller_teaches,
    get_editable_course,
    get_visible_course,
)
from accord.apps.problems.course_model import Course
from accord.apps.problems.model import ProblemEntry, ProblemQuery
from accord.apps.problems.roster import Roster
from accord.apps.problems.scoreboard import Scoreboard, Verdicts, standings
from accord.apps.problems.scores import ExportedSubmission
from accord.apps.problems.submitted_source import restore_source_name
from accord.core.model.errors import NotFound
from accord.core.model.ids import ProblemName, TaskId
from accord.core.model.result import Verdict
from accord.gateway.api.files import iter_chunks
from accord.gateway.api.responses import API_PREFIX, read_content
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.fairness import run_in_thread, yield_to_others
from accord.gateway.http.parsing import QueryModel
from accord.gateway.http.routing import LazyApiBlueprint
from accord.ports.store import ScoresQuery

VERDICTS_PAGE_SIZE = 100
"""The most submissions that one ``verdicts`` call accepts."""

api = LazyApiBlueprint(
    "scores",
    __name__,
    url_prefix=f"{API_PREFIX}/courses",
    abp_tags=[Tag(name="Courses")],
    abp_responses=ERROR_RESPONSES,
)


class ScoresParameters(QueryModel):
    """Selects the score table and its format."""

    problem: str = Field(
        default="", description="Show this problem's test cases instead of all problems."
    )
    format: Literal["json", "csv"] = "json"


class ExportParameters(QueryModel):
    """Selects the submissions to export."""

    problem: str = Field(default="", description="Only those to this problem.")


def _list_problems(course: Course, problem: str) -> list[ProblemEntry]:
    """Return the course's problems that the caller may see, or only ``problem``. Raises NotFound."""
    who = current_caller()
    names = tuple(ProblemName(name) for name in course.problems if problem in {"", name})
    query = ProblemQuery(names=names, user=None if who.admin else who.user, limit=1000)
    visible = problem_client().list_problems(query).items if names else ()
    problems = [entry for entry in visible if course.is_taught_by(entry.owner)]
    if problem and not problems:
        raise NotFound(f"The course {course.name} has no problem {problem[:100]}.")
    return problems


def build_scoreboard(course: Course, problem: str = "") -> Scoreboard:
    """Return all scores for teachers, and the caller's own otherwise.

    Raises NotFound if ``problem`` is not in the course.
    """
    user = None if caller_teaches(course) else current_caller().user
    problems = _list_problems(course, problem)
    query = ScoresQuery(problems=tuple(entry.name for entry in problems), user=user)
    scores = problem_client().scores(query).items if problems else ()
    students = course.students if user is None else [user]
    return Scoreboard(problems=problems, rows=standings(students, problems, scores))


def fetch_contest_board(course: Course) -> ContestBoard:
    """Return a contest's scoreboard as the caller may see it."""
    user = "" if caller_teaches(course) else current_caller().user
    return problem_client().contest_board(course.name, user)


def fetch_verdicts(board: Scoreboard) -> Verdicts:
    """Return the per-case verdicts of the submissions in a scoreboard."""
    tasks = [score.task for row in board.rows for score in row.scores if score and score.task]
    by_task: dict[TaskId, tuple[Verdict | None, ...]] = {}
    for start in range(0, len(tasks), VERDICTS_PAGE_SIZE):
        by_task.update(problem_client().verdicts(tasks[start : start + VERDICTS_PAGE_SIZE]).items)
    return Verdicts(items=by_task)


@api.get("/<course>/scores", responses={200: None}, operation_id="list_course_scores")
def scores(path: CoursePath, query: ScoresParameters) -> Response:
    """Read a course's scores or a contest's ranking as JSON or CSV, or one problem by test case."""
    course = get_editable_course(path.course) if query.problem else get_visible_course(path.course)
    if query.format == "csv":
        name = f"{course.name}-{query.problem}" if query.problem else course.name
        return _attachment(
            _build_csv(course, query.problem), f"{name}.csv", "text/csv; charset=utf-8"
        )
    if course.contest and not query.problem:
        document = _contest_document(fetch_contest_board(course))
    else:
        board = build_scoreboard(course, query.problem)
        document = _scores_document(board, fetch_verdicts(board) if query.problem else None)
    body = msgspec.json.encode({"course": course.name, **document})
    return Response(body, content_type="application/json")


def _describe_problem(entry: ProblemEntry) -> dict[str, Any]:
    return {"name": entry.name, "title": entry.title or entry.name, "max_score": entry.points}


def _scores_document(board: Scoreboard, tests: Verdicts | None) -> dict[str, Any]:
    rows = [
        {
            "user": row.user,
            "score": row.total,
            "problems": {
                score.problem: {
                    "score": score.score,
                    "attempts": score.attempts,
                    "task": score.task,
                    **({"tests": tests.items.get(score.task, ())} if tests and score.task else {}),
                }
                for score in row.scores
                if score
            },
        }
        for row in board.rows
    ]
    return {"problems": [*map(_describe_problem, board.problems)], "items": rows}


def _contest_document(board: ContestBoard) -> dict[str, Any]:
    contest, names = board.contest, [problem.name for problem in board.problems]
    rows = [
        {
            "rank": row.rank,
            "user": row.user,
            "score": row.score,
            "penalty": row.penalty,
            "problems": {
                name: {
                    "score": cell.score,
                    "attempts": cell.attempts,
                    "pending": cell.pending,
                    "minute": cell.submitted and contest_minute(contest, cell.submitted),
                    "task": cell.task,
                }
                for name, cell in zip(names, row.cells, strict=True)
                if cell
            },
        }
        for row in board.rows
    ]
    return {
        "contest": ContestOut.from_sources(contest).model_dump(),
        "frozen": board.frozen,
        "problems": [*map(_describe_problem, board.problems)],
        "items": rows,
    }


def _build_csv(course: Course, problem: str) -> str:
    teaches, client = caller_teaches(course), problem_client()
    roster = client.roster(course.name) if teaches else Roster()
    if course.contest and not problem:
        return run_in_thread(partial(exports.contest_csv, fetch_contest_board(course), roster))
    board = build_scoreboard(course, problem)
    if problem:
        return run_in_thread(partial(exports.verdicts_csv, board, roster, fetch_verdicts(board)))
    user = "" if teaches else current_caller().user
    adjustments = {entry.name: client.adjustments(entry.name, user) for entry in board.problems}
    return run_in_thread(partial(exports.scores_csv, board, roster, adjustments))


def _attachment(body: str | Iterator[bytes], filename: str, content_type: str) -> Response:
    headers = {"Content-Disposition": f'attachment; filename="{filename}"'}
    return Response(body, headers=headers, content_type=content_type)


@api.get(
    "/<course>/submissions.zip",
    responses={
        200: {
            "description": "A directory PROBLEM/USER/NUMBER per submission, and submissions.csv.",
            "content": {"application/zip": {"schema": {"type": "string", "format": "binary"}}},
        }
    },
    operation_id="export_course_submissions",
)
def export_submissions(path: CoursePath, query: ExportParameters) -> Response:
    """Download all submissions of a course's students as one zip archive."""
    course, services = get_editable_course(path.course), current_services()
    judicator = services.judicator
    archive = exports.zip_submissions(
        _course_submissions(course, _list_problems(course, query.problem)),
        lambda task: restore_source_name(judicator.get(task).task.spec),
        lambda content: iter_chunks(partial(read_content, judicator, content)),
    )
    slot = services.acquire_request_slot(current_caller().user)
    response = _attachment(
        stream_with_context(_take_turns(archive)), f"{course.name}.zip", "application/zip"
    )
    response.call_on_close(slot.close)
    return response


def _course_submissions(
    course: Course, problems: list[ProblemEntry]
) -> Iterator[tuple[ProblemName, ExportedSubmission, bool]]:
    """Yield the students' submissions, each with whether it counts."""
    students = {*course.students}
    if course.contest:
        cells = (cell for row in fetch_contest_board(course).rows for cell in row.cells)
        counted = {cell.task for cell in cells if cell and cell.score is not None}
    else:
        counted = {s.task for row in build_scoreboard(course).rows for s in row.scores if s}
    for problem in problems:
        for submission in problem_client().submissions(problem.name).items:
            if submission.user in students:
                yield problem.name, submission, submission.task in counted


def _take_turns(chunks: Iterator[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        yield_to_others()
        if chunk:
            yield chunk
