"""The HTTP API for problems and their versions."""

from __future__ import annotations

from functools import partial
from typing import Any

import msgspec
from flask import Response, request
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag
from flask_openapi3.types import ResponseDict

from accord.apps.problems.catalog.intake import ProblemIntake, normalize_toolchains
from accord.apps.problems.catalog.schemas import (
    ActivateVersionIn,
    ProblemFilePath,
    ProblemOut,
    ProblemPath,
    ProblemsOut,
    ProblemsQuery,
    ProblemVersionQuery,
    ToolchainsIn,
)
from accord.apps.problems.catalog.services import (
    entry_out,
    get_owned_target,
    get_target,
    get_version,
    list_visible_problems,
    problem_out,
    resolve_owner,
    stored_problem_out,
)
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.schemas import ASSIGNMENT_RULE, AssignmentFilePath, AssignmentPath
from accord.apps.problems.model.problem import ProblemQuery, short_name
from accord.core.model.errors import NotFound
from accord.core.model.ids import ProblemName
from accord.core.model.ids import validate_name as checked_name
from accord.core.model.user import Role
from accord.gateway.api.files import BINARY_RESPONSES, Download, download_response
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.api.responses import API_PREFIX, json_response, read_content
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import ERROR_RESPONSES, api_blueprint
from accord.gateway.http.parsing import NoQuery

_DISPLAYED_TYPES = {
    "gif": "image/gif",
    "jpeg": "image/jpeg",
    "jpg": "image/jpeg",
    "pdf": "application/pdf",
    "png": "image/png",
    "svg": "image/svg+xml",
    "webp": "image/webp",
}
"""The media types of the files that a browser may display, by suffix. A problem's other files are
only ever sent as bytes to download.
"""
_FILE_RESPONSES: ResponseDict = BINARY_RESPONSES | {
    200: {
        "description": "The exact bytes.",
        "content": {"*/*": {"schema": {"type": "string", "format": "binary"}}},
    }
}

api = APIBlueprint(
    "problems",
    __name__,
    url_prefix=f"{API_PREFIX}/problems",
    abp_tags=[Tag(name="Problems")],
    abp_responses=ERROR_RESPONSES,
)


assignments_api = api_blueprint("assigned_problems", "Courses", API_PREFIX + ASSIGNMENT_RULE)


def _request_body_schema(model: str) -> dict[str, Any]:
    schema = {"schema": {"$ref": f"#/components/schemas/{model}"}}
    return {"requestBody": {"required": True, "content": {"application/json": schema}}}


@api.get("", responses={200: ProblemsOut}, operation_id="list_problems")
def index(query: ProblemsQuery) -> Response:
    """List the problems that you may see, by name."""
    page = list_visible_problems(ProblemQuery(**query.model_dump()))
    return json_response(
        ProblemsOut(items=[entry_out(entry) for entry in page.items], next=page.next)
    )


@api.get("/<problem>", responses={200: ProblemOut}, operation_id="get_problem")
def get(path: ProblemPath, query: ProblemVersionQuery) -> Response:
    """Read a problem: its statement, samples and rules."""
    return _problem_response(path.problem, query.version)


@assignments_api.get("/problem", responses={200: ProblemOut}, operation_id="get_assigned_problem")
def get_assigned(path: AssignmentPath, query: ProblemVersionQuery) -> Response:
    """Read the problem of an assignment."""
    return _problem_response(path.reference, query.version)


def _problem_response(reference: str, version: int) -> Response:
    target = get_target(reference, any_assignment=True)
    return json_response(problem_out(target, get_version(target, version)))


@api.get(
    "/<problem>/files/<path:name>", responses=_FILE_RESPONSES, operation_id="download_problem_file"
)
def download_file(path: ProblemFilePath, query: ProblemVersionQuery) -> Response:
    """Download a picture of a problem's statement, or an attachment."""
    return _file_response(path.problem, query.version, path.name)


@assignments_api.get(
    "/files/<path:name>", responses=_FILE_RESPONSES, operation_id="download_assignment_file"
)
def download_assigned_file(path: AssignmentFilePath, query: ProblemVersionQuery) -> Response:
    """Download a picture or an attachment of an assignment's problem."""
    return _file_response(path.reference, query.version, path.name)


def _file_response(reference: str, version: int, name: str) -> Response:
    target = get_target(reference, any_assignment=True)
    content = get_version(target, version).public_files.get(name)
    if content is None:
        raise NotFound(f"The problem {target.entry.name} has no such file.")

    media_type = _DISPLAYED_TYPES.get(name.rpartition(".")[2].lower())
    response = download_response(
        Download(
            name=name.rpartition("/")[2],
            size=content.size,
            etag=content.digest,
            read=partial(read_content, current_services().judicator, content),
            media_type=media_type or "application/octet-stream",
        )
    )

    response.headers["Cache-Control"] = "private, no-cache"
    # Browsers isolate their PDF viewer, so it needs no sandbox policy.
    if media_type == "application/pdf":
        response.headers["Content-Disposition"] = "inline"
        response.headers["Content-Security-Policy"] = "default-src 'none'; frame-ancestors 'none'"
    elif media_type == "image/svg+xml":  # an SVG may style itself, but never runs a script
        response.headers["Content-Security-Policy"] = (
            "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:"
        )
    return response


@api.put(
    "/<problem>",
    responses={201: ProblemOut},
    openapi_extensions=_request_body_schema("Problem"),
    operation_id="put_problem",
)
def put(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Create a problem or a new version of it, and make that version active.

    Upload large test files as blobs first, and reference them as {"sha256": …}.
    """
    who = current_caller()
    who.require_role(Role.TEACHER)
    name = ProblemName(path.problem)
    owner = resolve_owner(path.problem, who)
    checked_name(short_name(name, owner))
    services = current_services()
    intake = ProblemIntake(services, new_pending_blobs(owner), owner)
    stored = problem_client().put_problem(intake.build_version(name, request.get_json()))
    return json_response(stored_problem_out(stored), 201)


@api.patch("/<problem>", responses={200: ProblemOut}, operation_id="activate_problem_version")
def activate_version(path: ProblemPath, query: NoQuery, body: ActivateVersionIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Activate another version, for new submissions and for scoring."""
    name = get_owned_target(path.problem).entry.name
    problem_client().activate_version(name, body.version)
    return json_response(stored_problem_out(problem_client().get_any_problem(name, 0)))


@api.patch(
    "/<problem>/toolchains", responses={200: ProblemOut}, operation_id="set_problem_toolchains"
)
def set_toolchains(path: ProblemPath, query: NoQuery, body: ToolchainsIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Create and activate a version that differs from the active one only in its toolchains."""
    active = problem_client().get_any_problem(get_owned_target(path.problem).entry.name, 0)
    changed = msgspec.structs.replace(active, toolchains=normalize_toolchains(body.toolchains))
    return json_response(stored_problem_out(problem_client().put_problem(changed)))


@api.delete("/<problem>", responses={204: None}, operation_id="delete_problem")
def delete(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Delete a problem. Its submissions are kept."""
    problem_client().delete_problem(get_owned_target(path.problem).entry.name)
    return Response(status=204)
