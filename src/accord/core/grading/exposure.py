"""Decide which runs must not overlap on an executor, because one could pass a hidden test case to
the other.

Sandboxes share a kernel, so two running programs can always signal each other, for example through futexes
in a shared library. Only keeping them apart in time closes all such channels.

Any other run may receive such a signal, however little of its result users see: a verdict or a memory
peak carries data too, and a run that shows nothing can pass data on to a later one.
"""

from __future__ import annotations

import msgspec

from accord.core.grading.cases import number_of_cases
from accord.core.model.ids import UserName
from accord.core.model.task import Task
from accord.core.model.user import AUDIT_USER


class Exposure(msgspec.Struct, frozen=True, kw_only=True):
    """The user whose program runs, and the confidential test cases that the program can see."""

    user: UserName
    secret: str = ""
    """The problem and version whose confidential test cases the program runs; empty if it runs none."""
    is_exam: bool = False
    """True if the secret must be kept from the runs of other users too."""


def has_confidential_cases(task: Task) -> bool:
    """Return whether the task has hidden test cases that its user may not read."""
    if task.spec.problem is None:
        return False
    access = task.spec.problem.access
    has_hidden = access.samples < number_of_cases(task.spec)
    return has_hidden and task.user not in (access.owner, access.reader)


def starts_confidential(task: Task) -> bool:
    """Return whether a task begins with its confidential test cases, because it has no compile step and
    no public samples.
    """
    has_samples = task.spec.problem and task.spec.problem.access.samples
    return has_confidential_cases(task) and not (task.spec.compile or has_samples)


def exposure_of(task: Task, *, confidential: bool) -> Exposure:
    """Return a task's exposure while it runs its confidential test cases or, if ``confidential`` is
    false, before it runs them.
    """
    problem = task.spec.problem
    if problem is None or not confidential:
        return Exposure(user=task.user)
    return Exposure(
        user=task.user,
        secret=f"{problem.name} {problem.version}",  # another version may make more cases public
        # An audit reruns another user's program as a system user, so the real user is unknown.
        is_exam=problem.access.exam or task.user == AUDIT_USER,
    )


def runs_alone(task: Task) -> bool:
    """Return whether the task has test cases beside which no other user's program may run."""
    return has_confidential_cases(task) and exposure_of(task, confidential=True).is_exam


def are_conflicting(first: Exposure, second: Exposure) -> bool:
    """Return whether two programs must not run at the same time."""
    return first.secret != second.secret and (
        first.user == second.user or first.is_exam or second.is_exam
    )
