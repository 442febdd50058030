"""The HTTP API for submissions and rejudging.

A submission is an ordinary task whose test cases come from the problem.
"""

from __future__ import annotations

from typing import Any

from flask import Response, request
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag

from accord.apps.problems.catalog.schemas import ProblemPath
from accord.apps.problems.catalog.services import get_visible_problem
from accord.apps.problems.submissions.schemas import RejudgeIn, SubmissionsQuery
from accord.apps.problems.submissions.services import (
    add_submission,
    list_visible_submissions,
    start_rejudge,
    submission_factory,
)
from accord.gateway.api.batches import batch_created_response, create_custom_batch
from accord.gateway.api.intake.uploads import idempotency_key, idempotency_key_openapi
from accord.gateway.api.responses import API_PREFIX, BatchOut, PageOut, TaskOut, json_response
from accord.gateway.api.tasks import task_created_response
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.parsing import NDJSON_TYPE, NoQuery

api = APIBlueprint(
    "submissions",
    __name__,
    url_prefix=f"{API_PREFIX}/problems",
    abp_tags=[Tag(name="Problems")],
    abp_responses=ERROR_RESPONSES,
)
_SUBMIT_OPENAPI: dict[str, Any] = {
    "requestBody": {
        "required": True,
        "content": {
            "application/json": {
                "schema": {
                    "anyOf": [
                        {"$ref": "#/components/schemas/ProblemSubmission"},
                        {
                            "type": "array",
                            "items": {"$ref": "#/components/schemas/ProblemSubmission"},
                        },
                    ]
                }
            },
            NDJSON_TYPE: {"schema": {"type": "string", "description": "One submission per line."}},
        },
    },
    "parameters": [idempotency_key_openapi("returns the same task or batch")],
}


@api.post(
    "/<problem>/submissions",
    responses={201: TaskOut},
    openapi_extensions=_SUBMIT_OPENAPI,
    operation_id="submit_to_problem",
)
def submit(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Submit a program to a problem. A JSON array, or NDJSON with one program per line, creates a batch."""
    factory = submission_factory(path.problem)
    if request.mimetype == NDJSON_TYPE:
        return create_custom_batch(path.problem, None, factory)
    document = request.get_json()
    if isinstance(document, list):
        return create_custom_batch(path.problem, document, factory)
    return task_created_response(add_submission(path.problem, document, idempotency_key(request)))


@api.get("/<problem>/submissions", responses={200: PageOut}, operation_id="list_submissions")
def submissions(path: ProblemPath, query: SubmissionsQuery) -> Response:
    """List a problem's submissions, newest first: your own, or everyone's if you teach it."""
    version = get_visible_problem(path.problem)
    page = list_visible_submissions(version, query.user, query.limit, query.cursor)
    return json_response(PageOut.from_sources(page))


@api.post("/<problem>/rejudge", responses={201: BatchOut}, operation_id="rejudge_problem")
def rejudge(path: ProblemPath, query: NoQuery, body: RejudgeIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Rejudge the submissions that the active version has not judged yet.

    The new tasks form a batch. The old tasks and their scores are kept.
    """
    return batch_created_response(start_rejudge(path.problem, body.user or ""))
