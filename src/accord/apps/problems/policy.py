"""Who sees the hidden test cases of a submission. ``rules`` decides who may add or change one."""

from __future__ import annotations

from accord.apps.problems.client import problem_client
from accord.apps.problems.course_model import co_teaches_problem
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.gateway.http.auth import Caller, TaskPolicy


def teaches_problem(who: Caller, problem: ProblemName, owner: str) -> bool:
    """Return whether the caller may see all submissions to a problem: as admin, owner or co-teacher."""
    if who.admin or owner == who.user:
        return True
    if not who.role.includes(Role.TEACHER):
        return False
    courses = problem_client().list_courses(who.user).items
    return co_teaches_problem(courses, who.user, problem, UserName(owner))


class SubmissionPolicy(TaskPolicy):
    """Teachers see the submissions to their problems."""

    def may_see_hidden_cases(self, caller: Caller, task: Task) -> bool:
        case_pack = task.spec.case_pack
        return case_pack is not None and teaches_problem(
            caller, ProblemName(case_pack.problem), case_pack.owner
        )
