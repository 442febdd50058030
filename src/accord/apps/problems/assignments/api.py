"""The HTTP API for assignments, and for copying a course."""

from __future__ import annotations

from flask import Response

from accord.apps.problems.assignments.schemas import (
    AssignmentIn,
    AssignmentOut,
    AssignmentsOut,
    CopyIn,
)
from accord.apps.problems.assignments.services import (
    assignment_out,
    copy_course,
    delete_assignment,
    save_assignment,
    visible_assignments,
)
from accord.apps.problems.courses.schemas import AssignmentPath, CourseOut, CoursePath
from accord.apps.problems.courses.services import course_out, get_visible_course
from accord.apps.problems.model.assignment import CourseCopy
from accord.core.model.errors import NotFound
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.parsing import NoQuery

api = api_blueprint("assignments", "Courses", f"{API_PREFIX}/courses/<course>")


@api.get("/assignments", responses={200: AssignmentsOut}, operation_id="list_assignments")
def index(path: CoursePath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """List the assignments of a course that you may see."""
    targets = visible_assignments(get_visible_course(path.course))
    return json_response(AssignmentsOut(items=[*map(assignment_out, targets)]))


@api.get("/assignments/<assignment>", responses={200: AssignmentOut}, operation_id="get_assignment")
def get(path: AssignmentPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Read an assignment's deadline and rules."""
    for target in visible_assignments(get_visible_course(path.course)):
        if target.name == path.assignment:
            return json_response(assignment_out(target))
    raise NotFound(f"There is no assignment {path.reference[:200]}, or you may not see it.")


@api.put("/assignments/<assignment>", responses={200: AssignmentOut}, operation_id="put_assignment")
def put(path: AssignmentPath, query: NoQuery, body: AssignmentIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Create or update an assignment. Omitted fields are unchanged. Scores change immediately."""
    target = save_assignment(path.course, path.assignment, body.model_dump(exclude_unset=True))
    return json_response(assignment_out(target))


@api.delete("/assignments/<assignment>", responses={204: None}, operation_id="delete_assignment")
def delete(path: AssignmentPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Remove an assignment. Adding it again with the same problem restores its submissions."""
    delete_assignment(path.course, path.assignment)
    return Response(status=204)


@api.post("/copy", responses={201: CourseOut}, operation_id="copy_course")
def copy(path: CoursePath, query: NoQuery, body: CopyIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Copy a course to a new term, with shifted dates and without members."""
    return json_response(course_out(copy_course(path.course, CourseCopy(**body.model_dump()))), 201)
