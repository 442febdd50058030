"""Submissions as they are listed: each once, with its own time, and its status for one kind of viewer.

An autograder's stored verdict covers only its visible tests. For a viewer who may see the score, the
score decides instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec
from msgspec.structs import replace

from accord.apps.problems.model.deadlines import Adjustments, count_days_late
from accord.apps.problems.model.scores import collect_judgings, is_outdated
from accord.apps.problems.model.target import Target
from accord.core.grading.autograder import verdict_of_score
from accord.core.grading.redaction import shows_only_score
from accord.core.lifecycle.status import (
    TaskSummary,
    result_of,
    status_of_result,
    status_of_submission,
)
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.core.model.result import Result
from accord.core.model.task import Task
from accord.ports.store import TaskScore


class Judging(msgspec.Struct, frozen=True, array_like=True):
    """One task that judged a submission."""

    task: TaskId
    version: int
    time: float
    """When the task was added, in seconds since the epoch."""
    status: str
    """A task's status, ``graded``, ``ungraded`` or ``abandoned``."""
    points: float | None
    """The points before the late penalty. None if there are none, or the viewer may not see them."""
    max_points: float = 0.0
    """The points of all tests of this version."""


class Submission(msgspec.Struct, frozen=True, array_like=True):
    """One person's answer to a problem at one time."""

    id: TaskId
    """The ID of its first task."""
    user: UserName
    submitted: float
    days_late: int
    judging: Judging
    """The judging that counts."""
    history: tuple[Judging, ...] = ()
    """Its other judgings, oldest first."""
    is_outdated: bool = False
    is_void: bool = False

    def has_task(self, task: str) -> bool:
        return any(judging.task == task for judging in (self.judging, *self.history))


class SubmissionList(msgspec.Struct, frozen=True, kw_only=True):
    """The submissions to a problem. Those of one user are together, oldest first."""

    items: tuple[Submission, ...] = ()


class SubmissionQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Selects a page of submissions."""

    problems: tuple[ProblemName, ...]
    """The keys of the problems or assignments."""
    user: UserName | None = None
    task: TaskId | None = None
    """Selects the submission that this task has judged."""
    for_student: bool = False
    """If True, withhold the scores that an autograder still hides from students."""
    limit: int = 50
    cursor: str | None = None


class SubmissionPage(msgspec.Struct, frozen=True, kw_only=True):
    """One page of submissions, newest first, each with the summary of the task that counts."""

    items: tuple[tuple[Submission, TaskSummary], ...] = ()
    total: int = 0
    next: str | None = None


def list_submissions(
    attempts: Iterable[TaskScore],
    target: Target,
    adjustments: Adjustments,
    describe: Callable[[TaskScore], Judging],
) -> list[Submission]:
    """Return the submissions that these tasks have judged, by user and time."""
    submissions = []
    for counted, chain in collect_judgings(attempts, target.entry):
        first = chain[0]
        due = target.due_time(adjustments.of(first.user))
        submission = Submission(
            id=first.task,
            user=first.user,
            submitted=first.add_time,
            days_late=count_days_late(first.add_time, due, target.timezone),
            judging=describe(counted),
            history=tuple(describe(attempt) for attempt in chain if attempt is not counted),
            is_outdated=is_outdated(counted, target.entry),
            is_void=(first.retry_of or first.task) in adjustments.of(first.user).voided,
        )
        submissions.append(submission)
    return sorted(submissions, key=lambda submission: (submission.user, submission.submitted))


def describe_judging(
    attempt: TaskScore, max_points: float, *, shows_score: bool, is_autograder: bool
) -> Judging:
    """Return a judging for one viewer."""
    status = attempt.status
    points = attempt.points if shows_score else None
    if points is not None and is_autograder:
        status = status_of_result(Result(verdict=verdict_of_score(points, max_points)))
    status = status_of_submission(status, points)
    return Judging(attempt.task, attempt.version, attempt.add_time, status, points, max_points)


def find_hidden_score(task: Task) -> Result | None:
    """Return the task's result if it has a score that an autograder hides from students."""
    result = result_of(task)
    is_hidden = result and result.points is not None and result.score_visibility != "visible"
    return result if is_hidden else None


def reveal_score(task: Task) -> Task:
    """Return the task with a hidden score made visible, and with the verdict that follows from it."""
    result = find_hidden_score(task)
    if result is None or result.points is None or task.spec.case_pack is None:
        return task
    verdict = verdict_of_score(result.points, task.spec.case_pack.points)
    revealed = replace(result, verdict=verdict, score_visibility="visible")
    replicas = (
        replace(replica, result=revealed) if replica.number == task.canonical else replica
        for replica in task.replicas
    )
    return replace(task, replicas=tuple(replicas))


def reveal_status(submission: Submission, task: Task) -> Submission:
    """Return the submission for staff. ``task`` is the one that counts.

    The index has the status that the submitter sees, which may not say how the program failed.
    """
    if not shows_only_score(task) or (result := result_of(task)) is None:
        return submission
    return replace(submission, judging=replace(submission.judging, status=status_of_result(result)))
