"""The HTTP API for courses, contests and their members."""

from __future__ import annotations

from typing import Any, cast

from flask import Response
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag

from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.schemas import (
    CourseIn,
    CourseOut,
    CoursePath,
    CoursesOut,
    MemberIn,
    MemberOut,
    MemberPath,
    MembersOut,
    StudentsIn,
    StudentsOut,
)
from accord.apps.problems.courses.services import (
    accept_invitation,
    course_out,
    enroll_users,
    get_editable_course,
    get_graded_course,
    get_visible_course,
    list_invitations,
    list_members,
    remove_member,
    save_course,
    save_member,
    visible_courses,
)
from accord.apps.problems.model.course import CourseChange, Member
from accord.core.model.ids import UserName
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
    fields = body.model_dump(exclude_none=True)
    problems = fields.pop("problems", None)
    contest = fields.pop("contest", None)
    change = CourseChange(
        removes_contest=contest is None and "contest" in body.model_fields_set,
        **cast(
            "dict[str, Any]", {k: tuple(v) if isinstance(v, list) else v for k, v in fields.items()}
        ),
    )
    return json_response(
        course_out(save_course(path.course, change, problems=problems, contest=contest))
    )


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
    enrolled = enroll_users(
        path.course, body.students, body.rows, reissue=body.reissue, role=body.role
    )
    return json_response(enrolled, 201)


@api.get("/<course>/members", responses={200: MembersOut}, operation_id="list_course_members")
def members(path: CoursePath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """List the students and assistants, with their names and sections."""
    return json_response(MembersOut(items=list_members(get_graded_course(path.course))))


@api.patch(
    "/<course>/members/<user>", responses={200: MemberOut}, operation_id="update_course_member"
)
def patch_member(path: MemberPath, query: NoQuery, body: MemberIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Change a member's name, section or role."""
    member = Member(user=UserName(path.user), **body.model_dump())
    return json_response(save_member(path.course, member))


@api.delete("/<course>/members/<user>", responses={204: None}, operation_id="remove_course_member")
def delete_member(path: MemberPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Remove a member, and revoke the token that the course issued. Their submissions are kept."""
    remove_member(path.course, path.user)
    return Response(status=204)
