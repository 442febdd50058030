"""What teachers may see of submissions, and what would give a student another attempt."""

from __future__ import annotations

from accord.apps.problems.client import problem_client
from accord.apps.problems.course_model import shares
from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.status import Query
from accord.core.model.errors import Forbidden, NotFound
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.gateway.http.auth import Caller, TaskPolicy, gateway


def teaches_problem(who: Caller, problem: ProblemName, owner: str) -> bool:
    """Return whether the caller sees all submissions to a problem: they own it, or teach a course that has it
    together with its owner.
    """
    if who.admin or owner == who.user:
        return True
    if not who.role.may(Role.TEACHER):
        return False
    courses = problem_client().courses(who.user).items
    return shares(courses, who.user, problem, UserName(owner))


class SubmissionPolicy(TaskPolicy):
    """Teachers see the submissions to their problems; only they may remove or repeat counted attempts."""

    def may_see_hidden_cases(self, who: Caller, task: Task) -> bool:
        tests = task.spec.tests
        return tests is not None and teaches_problem(who, ProblemName(tests.problem), tests.owner)

    def check_purge(self, who: Caller, task: Task) -> None:
        tests = task.spec.tests
        if tests and _has_attempt_limit(who, tests.problem):
            raise _build_refusal(tests.problem, "purge")

    def check_batch_change(self, who: Caller, batch: Batch, verb: str) -> None:
        # A batch of submissions is named after its problem, but any other batch may have that name too.
        if _has_attempt_limit(who, batch.name):
            submissions = Query(batch=batch.id, problem=ProblemName(batch.name), limit=1)
            if gateway().judicator.search(submissions).items:
                raise _build_refusal(batch.name, verb)


def _has_attempt_limit(who: Caller, problem: str) -> bool:
    if not problem:
        return False
    try:
        version = problem_client().problem(problem, 0, "")
    except NotFound:  # it was deleted
        return False
    return bool(version.attempts) and not teaches_problem(who, version.name, version.owner)


def _build_refusal(problem: str, verb: str) -> Forbidden:
    return Forbidden(
        f"This counts as an attempt at the problem {problem}, so only its teachers can {verb} it."
    )
