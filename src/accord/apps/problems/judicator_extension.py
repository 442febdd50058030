"""What problems and courses add to the judicator."""

from __future__ import annotations

from accord.apps.problems.assignments.handler import AssignmentHandler
from accord.apps.problems.catalog.handler import (
    ENTRY_PREFIX,
    REFERENCE_READERS,
    ProblemHandler,
    problem_bytes,
)
from accord.apps.problems.courses.handler import make_course_handler
from accord.apps.problems.scoring.handler import ScoreHandler
from accord.apps.problems.submissions.handler import SubmissionHandler
from accord.apps.problems.submissions.rules import ProblemRules
from accord.config import Settings
from accord.core.model.user import StorageStep
from accord.judicator.extension import JudicatorExtension, Kernel
from accord.judicator.records.storage_kinds import StorageKind


def extend(settings: Settings, kernel: Kernel) -> JudicatorExtension:
    """Return the call handlers and hooks that the judicator needs for problems and courses."""
    store = kernel.context.store

    courses = make_course_handler(settings, kernel)
    assignments = AssignmentHandler(store, courses)
    scores = ScoreHandler(kernel.context, courses, assignments)
    return JudicatorExtension(
        handlers=[
            ProblemHandler(kernel.context, courses),
            SubmissionHandler(kernel.context, kernel.batches, scores),
            assignments,
            scores,
            courses,
        ],
        reference_readers=REFERENCE_READERS,
        storage_kinds=[
            StorageKind(
                name="problems",
                count_bytes=lambda: problem_bytes(store),
                prefix=ENTRY_PREFIX,
                steps=(
                    StorageStep("To list them", "accord problem list"),
                    StorageStep("To delete one", "accord problem delete NAME"),
                ),
            ),
            StorageKind(name="class lists", count_bytes=courses.count_bytes),
        ],
        submission_rules=ProblemRules(store, courses, assignments),
        check_token=courses.check_token,
    )
