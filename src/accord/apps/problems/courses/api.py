"""The HTTP API for courses, contests and their members."""

from __future__ import annotations

from typing import Any

from flask import Response
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag

from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.model import CourseChange
from accord.apps.problems.courses.schemas import (
    CourseIn,
    CourseOut,
    CoursePath,
    CoursesOut,
    StudentsIn,
    StudentsOut,
)
from accord.apps.problems.courses.services import (
    accept_invitation,
    course_out,
    enroll_users,
    get_editable_course,
    get_visible_course,
    list_invitations,
    parse_contest,
    save_course,
    visible_courses,
)
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.parsing import NoQuery

api = APIBlueprint(
    "courses",
    __name__,
    url_prefix=f"{API_PREFIX}/courses",
    abp_tags=[Tag(name="Courses")],
    abp_responses=ERROR_RESPONSES,
)


@api.get("", responses={200: CoursesOut}, operation_id="list_courses")
def index(query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """List the courses that you are in or teach."""
    items = [course_out(course) for course in visible_courses()]
    return json_response(CoursesOut(items=items, invitations=list_invitations()))


@api.get("/<course>", responses={200: CourseOut}, operation_id="get_course")
def get(path: CoursePath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Read a course."""
    return json_response(course_out(get_visible_course(path.course)))


@api.put("/<course>", responses={200: CourseOut}, operation_id="put_course")
def put(path: CoursePath, query: NoQuery, body: CourseIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Create or update a course. Omitted fields are unchanged."""
    return json_response(course_out(save_course(path.course, CourseChange(**_change_fields(body)))))


def _change_fields(body: CourseIn) -> dict[str, Any]:
    fields = body.model_dump(exclude_none=True)
    if body.contest:
        fields["contest"] = parse_contest(fields["contest"])
    fields["removes_contest"] = body.contest is None and "contest" in body.model_fields_set
    return {
        name: tuple(value) if isinstance(value, list) else value for name, value in fields.items()
    }


@api.post("/<course>/accept", responses={200: CourseOut}, operation_id="accept_course_invitation")
def accept(path: CoursePath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Accept an invitation to teach a course. Its teachers will see all of the problems that you add."""
    return json_response(course_out(accept_invitation(path.course)))


@api.delete("/<course>", responses={204: None}, operation_id="delete_course")
def delete(path: CoursePath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Delete a course. Its members' submissions are kept."""
    problem_client().delete_course(get_editable_course(path.course).name)
    return Response(status=204)


@api.post("/<course>/students", responses={201: StudentsOut}, operation_id="enroll_in_course")
def add_students(path: CoursePath, query: NoQuery, body: StudentsIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Add members to a course, creating it if needed. New users each get a token."""
    enrolled = enroll_users(path.course, body.students, body.rows, reissue=body.reissue)
    return json_response(enrolled, 201)
