"""The permission check for adding, cancelling, retrying and purging submissions.

The judicator itself knows only which tasks are submissions. An app supplies the rules: deadlines,
attempts and visibility.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

from accord.core.lifecycle.batch import Batch
from accord.core.model.errors import Invalid
from accord.core.model.ids import UserName
from accord.core.model.spec import ProblemRef
from accord.core.model.task import Task
from accord.core.scheduling.pools import PoolAssignments


class Change(enum.StrEnum):
    """What a user can do to existing submissions."""

    CANCEL = "cancel"
    RETRY = "retry"
    PURGE = "purge"


class SubmissionRules(Protocol):
    """An app's rules for submissions. ``actor`` is the user who makes the request."""

    def admit(self, tasks: Sequence[Task], actor: str) -> AbstractContextManager[None]:
        """Return the context in which to store new submissions. An empty ``actor`` is each task's user.

        Entering it raises Forbidden or NotFound if one of them is not allowed.
        """

    def check_change(
        self, change: Change, problem: str, actor: UserName, task: Task | None
    ) -> None:
        """Raise Forbidden unless the change is allowed.

        ``problem`` names the problem or assignment that was submitted to. ``task`` is None for a
        whole batch.
        """

    def check_test_run(self, task: Task, problem: str, actor: UserName) -> None:
        """Raise Forbidden or NotFound unless a test run of this problem or assignment may be retried.

        A test run uses only the visible test cases, and does not count as a submission.
        """

    def must_keep(self, task: Task) -> bool:
        """Return whether a submission is still needed, so that it is not purged for its age."""

    def has_course(self, name: str) -> bool:
        """Return whether a course exists."""

    def check_pool_access(self, course: str, actor: UserName, *, is_retry: bool) -> None:
        """Raise Forbidden unless the actor may run a task in the pool of this course."""

    def uses_problem(self, course: str, problem: ProblemRef) -> bool:
        """Return whether one of a course's assignments is this problem."""


def _is_submission(task: Task) -> bool:
    return task.spec.problem is not None and not task.spec.problem.is_test_run


def problems_of(tasks: Iterable[Task]) -> set[str]:
    """Return the problems and assignments that these tasks are submissions to."""
    problems = (task.spec.problem for task in tasks if _is_submission(task))
    return {problem.submitted_to for problem in problems if problem}


class SubmissionGate:
    """Applies ``rules`` to submissions, and to whatever else runs in the pool of a course.

    Other tasks pass. An empty ``actor`` is the owning user.
    """

    def __init__(self, read_assignments: Callable[[], PoolAssignments]) -> None:
        self._read_assignments = read_assignments
        self.rules: SubmissionRules | None = None
        self.lacks_language: Callable[[Task], bool] = lambda _: False

    def admit(self, tasks: Sequence[Task], actor: str = "") -> AbstractContextManager[None]:
        """Return the context in which to store new tasks. Entering it raises Forbidden or NotFound.

        Raises Invalid for a submission in a language that is not installed.
        """
        self._check_pool_access(tasks, actor)
        for task in tasks:
            self._check_language(task)
            problem = task.spec.problem
            if self.rules and task.retry_of and problem and problem.is_test_run:
                self.rules.check_test_run(task, problem.submitted_to, UserName(actor or task.user))
        submissions = [*filter(_is_submission, tasks)]
        return self.rules.admit(submissions, actor) if submissions and self.rules else nullcontext()

    def _check_language(self, task: Task) -> None:
        """Refuse what would wait for ever and hold an attempt. Other tasks may wait for an executor."""
        problem = task.spec.problem
        if problem is None or task.retry_of or task.user == problem.access.owner:
            return
        if self.lacks_language(task):
            raise Invalid(
                f"The language {task.spec.language} is not installed here, so nothing was submitted. "
                "Use another language, or ask your teacher for this one.",
                field="language",
            )

    def _check_pool_access(self, tasks: Sequence[Task], actor: str) -> None:
        if self.rules is None:
            return
        assignments = self._read_assignments()
        requests = {
            (course, UserName(actor or task.user), task.retry_of is not None)
            for task in tasks
            if (course := assignments.find_task_course(task))
        }
        for course, user, is_retry in requests:
            self.rules.check_pool_access(course, user, is_retry=is_retry)

    def must_keep(self, task: Task) -> bool:
        """Return whether the task is a submission that must not be purged for its age."""
        return self.rules is not None and _is_submission(task) and self.rules.must_keep(task)

    def check_task(self, change: Change, task: Task, actor: str) -> None:
        """Raise Forbidden unless the change is allowed."""
        if self.rules:
            for problem in problems_of([task]):
                self.rules.check_change(change, problem, UserName(actor or task.user), task)

    def check_batch(self, change: Change, batch: Batch, actor: str) -> None:
        """Raise Forbidden unless the change is allowed for all submissions in the batch."""
        if self.rules:
            for problem in batch.problems:
                self.rules.check_change(change, problem, UserName(actor or batch.user), None)
