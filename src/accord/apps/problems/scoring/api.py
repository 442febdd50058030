"""The HTTP API for scores, exports, extensions and manual points."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

import msgspec
from flask import Response, stream_with_context
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag

from accord.apps.problems.catalog.schemas import ProblemPath
from accord.apps.problems.catalog.services import (
    caller_grades,
    get_target,
)
from accord.apps.problems.courses.schemas import (
    ASSIGNMENT_RULE,
    AssignmentPath,
    ContestOut,
    CoursePath,
)
from accord.apps.problems.courses.services import (
    get_graded_course,
    get_visible_course,
)
from accord.apps.problems.model.contest import ContestBoard, contest_minute
from accord.apps.problems.model.roster import Roster
from accord.apps.problems.model.scoreboard import Scoreboard, Verdicts
from accord.apps.problems.scoring import exports
from accord.apps.problems.scoring.schemas import (
    AdjustmentIn,
    AdjustmentOut,
    AdjustmentsOut,
    ExportParameters,
    ScoresOut,
    ScoresParameters,
    StudentPath,
)
from accord.apps.problems.scoring.services import (
    build_csv,
    build_scoreboard,
    fetch_ranking,
    fetch_verdicts,
    iter_course_submissions,
    list_scored_assignments,
    save_adjustment,
    scores_out,
    visible_adjustments,
    visible_roster,
)
from accord.gateway.api.files import iter_chunks
from accord.gateway.api.responses import API_PREFIX, json_response, read_content
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import ERROR_RESPONSES, api_blueprint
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
assignments_api = api_blueprint("assignment_scores", "Courses", API_PREFIX + ASSIGNMENT_RULE)


@courses_api.get("/<course>/scores", responses={200: None}, operation_id="list_course_scores")
def course_scores(path: CoursePath, query: ScoresParameters) -> Response:
    """Read a course's scores or a contest's ranking as JSON or CSV, or one problem by test case."""
    course = get_graded_course(path.course) if query.problem else get_visible_course(path.course)
    if query.format == "csv":
        name = f"{course.name}-{query.problem}" if query.problem else course.name
        return _attachment(
            # Without the mark, Excel takes the file for its machine's code page.
            "\N{BYTE ORDER MARK}" + build_csv(course, query.problem, query.section),
            f"{name}.csv",
            "text/csv; charset=utf-8",
        )
    if course.contest and not query.problem:
        document = _contest_document(fetch_ranking(course, query.section))
    else:
        board = build_scoreboard(course, query.problem, query.section)
        document = _scores_document(
            board, visible_roster(course), fetch_verdicts(board) if query.problem else None
        )
    body = msgspec.json.encode({"course": course.name, **document})
    return Response(body, content_type="application/json")


def _describe_problems(board: Scoreboard | ContestBoard) -> list[dict[str, Any]]:
    return [
        {
            "name": target.name,
            "title": target.title,
            "max_score": target.points,
            "outdated_submissions": count,
        }
        for target, count in board.count_outdated()
    ]


def _scores_document(board: Scoreboard, roster: Roster, tests: Verdicts | None) -> dict[str, Any]:
    names = [target.name for target in board.problems]
    rows = [
        {
            "user": row.user,
            **msgspec.structs.asdict(roster.profile_of(row.user)),
            "score": row.total,
            "max_score": row.max_total,
            "problems": {
                name: {
                    "score": score.score,
                    "max_score": score.max_score,
                    "outdated_submissions": score.outdated_submissions,
                    "state": score.state,
                    "attempts": score.attempts,
                    "task": score.task,
                    **({"tests": tests.items.get(score.task, ())} if tests and score.task else {}),
                }
                for name, score in zip(names, row.scores, strict=True)
                if score
            },
        }
        for row in board.rows
    ]

    return {"problems": _describe_problems(board), "items": rows}


def _contest_document(board: ContestBoard) -> dict[str, Any]:
    contest = board.contest
    names = [problem.name for problem in board.problems]
    rows = [
        {
            "rank": row.rank,
            "user": row.user,
            "score": row.score,
            "penalty": row.penalty,
            "problems": {
                name: {
                    "score": cell.score,
                    "max_score": cell.max_score,
                    "outdated_submissions": cell.outdated_submissions,
                    "state": cell.state,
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
        "problems": _describe_problems(board),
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
    course = get_graded_course(path.course)
    services = current_services()
    judicator = services.judicator
    archive = exports.zip_submissions(
        iter_course_submissions(course, list_scored_assignments(course, query.problem)),
        lambda task: judicator.get(task).task,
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
    return json_response(scores_out(get_target(path.problem)))


@assignments_api.get("/scores", responses={200: ScoresOut}, operation_id="list_assignment_scores")
def assignment_scores(path: AssignmentPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Read your score in an assignment, or those of all students for its staff."""
    return json_response(scores_out(get_target(path.reference)))


@assignments_api.get(
    "/adjustments", responses={200: AdjustmentsOut}, operation_id="list_adjustments"
)
def list_adjustments(path: AssignmentPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """List extensions, extra attempts, manual points and comments: your own, or all for staff."""
    target = get_target(path.reference)
    adjustments = sorted(visible_adjustments(target, is_staff=caller_grades(target)).items.items())
    items = [AdjustmentOut.from_sources(adjustment, user=name) for name, adjustment in adjustments]
    return json_response(AdjustmentsOut(items=items))


@assignments_api.patch("/adjustments/<user>", responses={200: AdjustmentOut}, operation_id="adjust")
def patch_adjustment(path: StudentPath, query: NoQuery, body: AdjustmentIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Give a student an extension, extra attempts, or manual points with a comment."""
    adjustment = save_adjustment(path.reference, path.user, body.model_dump(exclude_unset=True))
    return json_response(AdjustmentOut.from_sources(adjustment, user=path.user))
