"""Tells the gateway who may see the hidden test cases and the hidden score of a submission."""

from __future__ import annotations

from collections.abc import Sequence

from accord.apps.problems.client import problem_client
from accord.apps.problems.gradescope.report import list_released
from accord.apps.problems.model.problem import read_record
from accord.apps.problems.model.submissions import find_hidden_score, reveal_score
from accord.apps.problems.model.target import assignment_key
from accord.core.lifecycle.status import TaskSummary
from accord.core.model.errors import Invalid
from accord.core.model.ids import TaskId, UserName
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.gateway.http.auth import Caller, TaskPolicy


class SubmissionPolicy(TaskPolicy):
    """The teachers and assistants of a course see the submissions to its assignments."""

    def may_see_hidden_cases(self, caller: Caller, task: Task) -> bool:
        if (problem := task.spec.problem) is None:
            return False
        may_teach = caller.role.includes(Role.TEACHER)
        return any(
            problem.submitted_to == assignment_key(course, assignment)
            for course in problem_client().list_courses(caller.user).items
            if caller.user in course.assistants or (may_teach and course.is_taught_by(caller.user))
            if course.is_taught_by(problem.access.owner)
            for assignment in course.assignments
            if assignment.problem == problem.name
        )

    def reveal_score(self, task: Task) -> Task | None:
        result = find_hidden_score(task)
        return (
            reveal_score(task)
            if result and result.score_visibility in list_released(task)
            else None
        )

    def check_courses(self, caller: Caller, courses: Sequence[str]) -> None:
        # A course that does not exist passes: a push creates it last, and any teacher may create it.
        for course in problem_client().list_all_courses().items:
            if course.name in courses and not (caller.admin or course.is_taught_by(caller.user)):
                raise Invalid(
                    f"{caller.user} does not teach the course {course.name}.", field="audience"
                )

    def find_sender(self, task: Task) -> str:
        return read_record(task.spec).submitted_by

    def list_superseded(self, user: UserName, tasks: Sequence[TaskSummary]) -> list[TaskId]:
        keys = sorted({task.submitted_to for task in tasks if task.submitted_to})
        return problem_client().list_superseded_tasks(keys, user) if keys else []
