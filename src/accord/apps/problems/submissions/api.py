"""The HTTP API for submissions and rejudging."""

from __future__ import annotations

from typing import Any

from flask import Response, request
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag

from accord.apps.problems.catalog.schemas import ProblemPath
from accord.apps.problems.catalog.services import get_target
from accord.apps.problems.courses.schemas import ASSIGNMENT_RULE, AssignmentPath
from accord.apps.problems.submissions.schemas import (
    RejudgeIn,
    SubmissionOut,
    SubmissionsOut,
    SubmissionsQuery,
    SubmitQuery,
)
from accord.apps.problems.submissions.services import (
    add_submission,
    add_test_run,
    list_visible_submissions,
    start_rejudge,
    submission_factory,
)
from accord.core.model.errors import Invalid
from accord.gateway.api.batches import batch_created_response, create_custom_batch
from accord.gateway.api.intake.uploads import idempotency_key, idempotency_key_openapi
from accord.gateway.api.responses import API_PREFIX, BatchOut, TaskOut, json_response
from accord.gateway.api.tasks import task_created_response
from accord.gateway.http.errors import ERROR_RESPONSES, api_blueprint
from accord.gateway.http.parsing import NDJSON_TYPE, NoQuery

api = APIBlueprint(
    "submissions",
    __name__,
    url_prefix=f"{API_PREFIX}/problems",
    abp_tags=[Tag(name="Problems")],
    abp_responses=ERROR_RESPONSES,
)
assignments_api = api_blueprint("assignment_submissions", "Courses", API_PREFIX + ASSIGNMENT_RULE)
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
    responses={200: TaskOut, 201: TaskOut},
    openapi_extensions=_SUBMIT_OPENAPI,
    operation_id="submit_to_problem",
)
def submit(path: ProblemPath, query: SubmitQuery) -> Response:
    """Submit a program to a problem.

    A JSON array, or NDJSON with one program per line, creates a batch.

    If one of your courses has an assignment with this name or this problem, the submission counts
    for that assignment, unless you own the problem.
    """
    return _submit(path.problem, query)


@assignments_api.post(
    "/submissions",
    responses={200: TaskOut, 201: TaskOut},
    openapi_extensions=_SUBMIT_OPENAPI,
    operation_id="submit_to_assignment",
)
def submit_to_assignment(path: AssignmentPath, query: SubmitQuery) -> Response:
    """Submit your own program to an assignment or, as a teacher or assistant, a student's program."""
    return _submit(path.reference, query)


def _submit(reference: str, query: SubmitQuery) -> Response:
    is_stream = request.mimetype == NDJSON_TYPE
    document = None if is_stream else request.get_json()
    is_batch = is_stream or isinstance(document, list)
    if query.test_run:
        if is_batch or query.user is not None:
            raise Invalid("A test run takes one program of your own.", field="test_run")
        return task_created_response(add_test_run(reference, document, idempotency_key(request)))
    if not is_batch:
        receipt = add_submission(reference, document, idempotency_key(request), query.user)
        response = task_created_response(receipt.task)
        if receipt.is_duplicate:
            response.status_code = 200
        return response
    if query.user is not None:
        raise Invalid("Submit one program at a time for a student.", field="user")
    return create_custom_batch(reference, document, submission_factory(reference))


@api.get("/<problem>/submissions", responses={200: SubmissionsOut}, operation_id="list_submissions")
def submissions(path: ProblemPath, query: SubmissionsQuery) -> Response:
    """List a problem's submissions, newest first. Its owner sees all, and other users their own."""
    return _list_submissions(path.problem, query)


@assignments_api.get(
    "/submissions", responses={200: SubmissionsOut}, operation_id="list_assignment_submissions"
)
def assignment_submissions(path: AssignmentPath, query: SubmissionsQuery) -> Response:
    """List an assignment's submissions, newest first.

    Teachers and assistants see all, and students their own.
    """
    return _list_submissions(path.reference, query)


def _list_submissions(reference: str, query: SubmissionsQuery) -> Response:
    page = list_visible_submissions(get_target(reference), query.user, query.limit, query.cursor)
    items = [
        SubmissionOut.from_sources(
            summary,
            status=submission.judging.status,
            add_time=submission.submitted,
            days_late=submission.days_late,
            max_score=submission.judging.max_points,
            outdated=submission.is_outdated,
            void=submission.is_void,
            history=submission.history,
        )
        for submission, summary in page.items
    ]
    return json_response(SubmissionsOut.from_sources(page, items=items))


@api.post("/<problem>/rejudge", responses={201: BatchOut}, operation_id="rejudge_problem")
def rejudge(path: ProblemPath, query: NoQuery, body: RejudgeIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Rejudge the submissions that have not run against the problem's active version yet.

    The new tasks form a batch. The old tasks and their scores are kept.
    """
    return batch_created_response(start_rejudge(path.problem, body.user or ""))


@assignments_api.post("/rejudge", responses={201: BatchOut}, operation_id="rejudge_assignment")
def rejudge_assignment(path: AssignmentPath, query: NoQuery, body: RejudgeIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Rejudge the submissions that have not run against the assignment's problem version yet."""
    return batch_created_response(start_rejudge(path.reference, body.user or ""))
