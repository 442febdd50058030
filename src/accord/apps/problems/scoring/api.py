"""The HTTP API for scores, exports, deadlines, extensions and manual points."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

import msgspec
from flask import Response, stream_with_context
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag

from accord.apps.problems.catalog.model import ProblemEntry
from accord.apps.problems.catalog.schemas import ProblemOut, ProblemPath
from accord.apps.problems.catalog.services import (
    get_visible_problem,
    problem_out,
)
from accord.apps.problems.courses.schemas import ContestOut, CoursePath
from accord.apps.problems.courses.services import get_editable_course, get_visible_course
from accord.apps.problems.scoring import exports
from accord.apps.problems.scoring.contest import ContestBoard, contest_minute
from accord.apps.problems.scoring.schemas import (
    AdjustmentIn,
    AdjustmentOut,
    AdjustmentsOut,
    ExportParameters,
    ScheduleIn,
    ScoreOut,
    ScoresOut,
    ScoresParameters,
    StudentPath,
)
from accord.apps.problems.scoring.scoreboard import Scoreboard, Verdicts
from accord.apps.problems.scoring.services import (
    build_csv,
    build_scoreboard,
    fetch_contest_board,
    fetch_verdicts,
    iter_course_submissions,
    list_course_problems,
    save_adjustment,
    save_schedule,
    visible_adjustments,
    visible_scores,
)
from accord.apps.problems.submissions.source import restore_source_name
from accord.gateway.api.files import iter_chunks
from accord.gateway.api.responses import API_PREFIX, json_response, read_content
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.fairness import yield_to_others
from accord.gateway.http.parsing import NoQuery

courses_api = APIBlueprint(
    "scores",
    __name__,
    url_prefix=f"{API_PREFIX}/courses",
    abp_tags=[Tag(name="Courses")],
    abp_responses=ERROR_RESPONSES,
)
problems_api = APIBlueprint(
    "grading",
    __name__,
    url_prefix=f"{API_PREFIX}/problems",
    abp_tags=[Tag(name="Problems")],
    abp_responses=ERROR_RESPONSES,
)


@courses_api.get("/<course>/scores", responses={200: None}, operation_id="list_course_scores")
def course_scores(path: CoursePath, query: ScoresParameters) -> Response:
    """Read a course's scores or a contest's ranking as JSON or CSV, or one problem by test case."""
    course = get_editable_course(path.course) if query.problem else get_visible_course(path.course)
    if query.format == "csv":
        name = f"{course.name}-{query.problem}" if query.problem else course.name
        return _attachment(
            build_csv(course, query.problem), f"{name}.csv", "text/csv; charset=utf-8"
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


def _attachment(body: str | Iterator[bytes], filename: str, content_type: str) -> Response:
    headers = {"Content-Disposition": f'attachment; filename="{filename}"'}
    return Response(body, headers=headers, content_type=content_type)


@courses_api.get(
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
        iter_course_submissions(course, list_course_problems(course, query.problem)),
        lambda task: restore_source_name(judicator.get(task).task.spec),
        lambda content: iter_chunks(partial(read_content, judicator, content)),
    )
    slot = services.acquire_request_slot(current_caller().user)
    response = _attachment(
        stream_with_context(_take_turns(archive)), f"{course.name}.zip", "application/zip"
    )
    response.call_on_close(slot.close)
    return response


def _take_turns(chunks: Iterator[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        yield_to_others()
        if chunk:
            yield chunk


@problems_api.get(
    "/<problem>/scores", responses={200: ScoresOut}, operation_id="list_problem_scores"
)
def problem_scores(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Read each user's effective score, and their score under each version of the problem."""
    version = get_visible_problem(path.problem)
    items = [
        ScoreOut.from_sources(
            score, versions={str(n): points for n, points in score.versions.items()}
        )
        for score in visible_scores(version)
    ]
    body = ScoresOut(
        problem=version.name,
        version=version.number,
        max_score=version.case_pack.points,
        items=items,
    )
    return json_response(body)


@problems_api.patch(
    "/<problem>/schedule", responses={200: ProblemOut}, operation_id="change_schedule"
)
def patch_schedule(path: ProblemPath, query: NoQuery, body: ScheduleIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Move a problem's deadline or change its late policy, without a new version. Scores follow at once."""
    save_schedule(path.problem, body.model_dump(exclude_unset=True))
    return json_response(problem_out(get_visible_problem(path.problem)))


@problems_api.get(
    "/<problem>/adjustments", responses={200: AdjustmentsOut}, operation_id="list_adjustments"
)
def list_adjustments(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """List extensions, manual points and comments: your own, or everyone's if you teach the problem."""
    adjustments = sorted(visible_adjustments(get_visible_problem(path.problem)).items.items())
    items = [AdjustmentOut.from_sources(adjustment, user=name) for name, adjustment in adjustments]
    return json_response(AdjustmentsOut(items=items))


@problems_api.patch(
    "/<problem>/adjustments/<user>", responses={200: AdjustmentOut}, operation_id="adjust"
)
def patch_adjustment(path: StudentPath, query: NoQuery, body: AdjustmentIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Give a student an extension, or manual points with a comment."""
    adjustment = save_adjustment(path.problem, path.user, body.model_dump(exclude_unset=True))
    return json_response(AdjustmentOut.from_sources(adjustment, user=path.user))
