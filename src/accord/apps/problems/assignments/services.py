"""Read and change assignments, and copy courses, with the access rights of the current caller.

The HTTP API and the website both use these functions.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from accord.apps.problems.assignments.schemas import AssignmentOut
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.services import (
    caller_grades_course,
    get_assignable_problem,
    get_editable_course,
)
from accord.apps.problems.forms import parse_times
from accord.apps.problems.model.assignment import Assignment, AssignmentChange, CourseCopy
from accord.apps.problems.model.course import Course
from accord.apps.problems.model.target import Target
from accord.core.model.serialization import check_constraints
from accord.gateway.http.auth import current_caller, current_services


def visible_assignments(course: Course) -> list[Target]:
    """Return the assignments that the caller may see, in order.

    Staff also get those whose problem was deleted, or is owned by someone who does not teach the course.
    """
    if caller_grades_course(course):
        return [*problem_client().list_all_assignments(course.name).items]
    now = current_services().clock.now()
    targets = problem_client().list_assignments(course.name, current_caller().user).items
    # A teacher of the course whose token lacks the teacher role sees what students see.
    return [target for target in targets if target.role == "student" or target.is_published(now)]


def assignment_out(target: Target) -> AssignmentOut:
    """Return an assignment as it applies to the caller."""
    due, cutoff = (time if math.isfinite(time) else None for time in target.own_deadline)
    return AssignmentOut.from_sources(
        target,
        target.rules,
        active=target.is_active,
        max_score=target.points,
        closes=due,
        late_until=cutoff,
        max_attempts=target.max_attempts(target.adjustment),
    )


def save_assignment(course_name: str, name: str, fields: Mapping[str, Any]) -> Target:
    """Create an assignment or change its fields. Raises NotFound, Forbidden or Invalid."""
    course = get_editable_course(course_name)
    values = parse_times(fields, course.timezone)
    existing = course.find(name)
    given = values.pop("problem", "")
    if existing and given in ("", existing.problem):
        problem = existing.problem
    else:
        problem = get_assignable_problem(course, given or name, "problem").name
    assignment = Assignment(name=name, problem=problem, **values)
    # Check the ranges first, because a huge number could not be sent to the judicator.
    check_constraints(assignment)
    change = AssignmentChange(fields=tuple(values), values=assignment)
    return problem_client().put_assignment(course.name, change)


def delete_assignment(course: str, name: str) -> None:
    """Remove an assignment. Raises NotFound or Forbidden."""
    problem_client().delete_assignment(get_editable_course(course).name, name)


def copy_course(course: str, copy: CourseCopy) -> Course:
    """Copy a course to a new term. Raises NotFound, Forbidden, NameTaken or Invalid."""
    source = get_editable_course(course)
    check_constraints(copy)
    return problem_client().copy_course(source.name, current_caller().user, copy)
