"""The HTTP API for problems with an autograder, and for the reports of their submissions."""

from __future__ import annotations

from flask import Response

from accord.apps.problems.catalog.schemas import ProblemOut, ProblemPath
from accord.apps.problems.catalog.services import resolve_owner, stored_problem_out
from accord.apps.problems.client import problem_client
from accord.apps.problems.gradescope.intake import AutograderIn, build_version
from accord.apps.problems.gradescope.report import AutograderReportOut, build_report
from accord.core.model.ids import ProblemName
from accord.core.model.user import Role
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.api.tasks import TaskPath
from accord.gateway.http.auth import current_caller
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.parsing import NoQuery

api = api_blueprint("autograders", "Problems", API_PREFIX)


@api.put(
    "/problems/<problem>/autograder", responses={201: ProblemOut}, operation_id="put_autograder"
)
def put(path: ProblemPath, query: NoQuery, body: AutograderIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Create a problem that a Gradescope autograder grades, or a new version of it."""
    who = current_caller()
    who.require_role(Role.TEACHER)
    version = build_version(ProblemName(path.problem), resolve_owner(path.problem, who), body)
    return json_response(stored_problem_out(problem_client().put_problem(version)), 201)


@api.get(
    "/tasks/<task_id>/autograder",
    responses={200: AutograderReportOut},
    operation_id="get_autograder_report",
)
def show_report(path: TaskPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Return the score, tests and output of a submission to an autograder, as far as you may see them."""
    return json_response(build_report(path.task_id))
