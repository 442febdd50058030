"""The reasons for which a teacher should review a score. None of them changes the score.

A student can cause each, so the submission still uses its attempt and keeps its points. Students see none,
because it could tell them something about a hidden test case.
"""

from __future__ import annotations

import enum

from accord.core.lifecycle.status import result_of
from accord.core.model.result import ErrorClass, Verdict
from accord.core.model.task import Task


class Doubt(enum.StrEnum):
    """A value of a score's ``state``, most urgent first."""

    CHECKER_FAILED = "checker_failed"
    """The problem's checker crashed on a submission, which may deserve more points."""
    UNSUPPORTED = "unsupported"
    """An isolated test could not judge a submission, which may deserve more points."""
    UNISOLATED = "unisolated"
    """The submission could have forged its points."""


def find_judging_failure(task: Task) -> Doubt | None:
    """Return why the tests could not judge a submission that they have rejected, if that is so."""
    result = result_of(task)
    if result is None or result.verdict is Verdict.OK:
        return None
    # A crash becomes a verdict only on the second try. The test case's own feedback may have been cut.
    if any(replica.error_class is ErrorClass.CHECKER_FAIL for replica in task.replicas):
        return Doubt.CHECKER_FAILED
    isolation = result.test_isolation
    return Doubt.UNSUPPORTED if isolation and isolation.unsupported else None
