"""Access rules for submissions: teachers see hidden test cases, and students cannot reset attempts."""

from __future__ import annotations

from accord.apps.problems.client import problem_client
from accord.apps.problems.course_model import co_teaches_problem
from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.status import TaskQuery
from accord.core.model.errors import Forbidden, NotFound
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.gateway.http.auth import Caller, TaskPolicy, current_services


def teaches_problem(who: Caller, problem: ProblemName, owner: str) -> bool:
    """Return whether the caller may see all submissions to a problem: as admin, owner or co-teacher."""
    if who.admin or owner == who.user:
        return True
    if not who.role.includes(Role.TEACHER):
        return False
    courses = problem_client().list_courses(who.user).items
    return co_teaches_problem(courses, who.user, problem, UserName(owner))


class SubmissionPolicy(TaskPolicy):
    """Teachers see the submissions to their problems; only they may remove or repeat counted attempts."""

    def may_see_hidden_cases(self, caller: Caller, task: Task) -> bool:
        case_pack = task.spec.case_pack
        return case_pack is not None and teaches_problem(
            caller, ProblemName(case_pack.problem), case_pack.owner
        )

    def check_purge(self, caller: Caller, task: Task) -> None:
        case_pack = task.spec.case_pack
        if case_pack and _has_attempt_limit(caller, case_pack.problem):
            raise _attempt_locked_error(case_pack.problem, "purge")

    def check_batch_change(self, caller: Caller, batch: Batch, verb: str) -> None:
        # A batch of submissions is named after its problem, but any other batch may have that name too.
        if _has_attempt_limit(caller, batch.name):
            submissions = TaskQuery(batch=batch.id, problem=ProblemName(batch.name), limit=1)
            if current_services().judicator.search(submissions).items:
                raise _attempt_locked_error(batch.name, verb)


def _has_attempt_limit(who: Caller, problem: str) -> bool:
    if not problem:
        return False
    try:
        version = problem_client().get_problem(problem, 0, "")
    except NotFound:  # it was deleted
        return False
    return bool(version.max_attempts) and not teaches_problem(who, version.name, version.owner)


def _attempt_locked_error(problem: str, verb: str) -> Forbidden:
    return Forbidden(
        f"This counts as an attempt at the problem {problem}, so only its teachers can {verb} it."
    )
