"""What problems and courses add to the judicator."""

from __future__ import annotations

from functools import partial

from accord.apps.problems.course_handler import CourseBook
from accord.apps.problems.handler import Problems, problem_blobs, problem_bytes
from accord.config import Settings
from accord.judicator.extension import JudicatorExtension, Kernel


def extend(_settings: Settings, kernel: Kernel) -> JudicatorExtension:
    """Build the extension. The app has no settings."""
    store = kernel.shared.store
    courses = CourseBook(store, kernel.ids)
    problems = Problems(kernel.shared, kernel.batches, courses)
    return JudicatorExtension(
        handlers=[problems, courses],
        blob_roots=partial(problem_blobs, store),
        storage_usage=partial(problem_bytes, store),
        check_token=courses.check_token,
    )
