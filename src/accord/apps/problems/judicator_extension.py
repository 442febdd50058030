"""What problems and courses add to the judicator."""

from __future__ import annotations

from accord.apps.problems.assignments.handler import AssignmentHandler
from accord.apps.problems.catalog.handler import REFERENCE_READERS, ProblemHandler, problem_bytes
from accord.apps.problems.courses.handler import make_course_handler
from accord.apps.problems.scoring.handler import ScoreHandler
from accord.apps.problems.submissions.handler import SubmissionHandler
from accord.apps.problems.submissions.rules import ProblemRules
from accord.config import Settings
from accord.judicator.extension import JudicatorExtension, Kernel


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
        storage_usage=lambda: problem_bytes(store) + courses.count_bytes(),
        submission_rules=ProblemRules(store, courses, assignments),
        check_token=courses.check_token,
    )
