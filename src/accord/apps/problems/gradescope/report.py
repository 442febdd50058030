"""What the caller may see of an autograder's results.

The HTTP API and the website both use these functions.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import get_args

from pydantic import BaseModel, Field

from accord.apps.problems.catalog.services import get_target
from accord.core.grading import autograder
from accord.core.grading.autograder import AutograderResults, TextFormat, Visibility
from accord.core.lifecycle.status import result_of, summary_of
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.result import Result
from accord.core.model.task import Task
from accord.gateway.api.responses import read_content
from accord.gateway.api.tasks import get_task
from accord.gateway.http.auth import current_caller, current_services

_CHUNK_BYTES = 1 << 20
_STUDENT_ERROR = (
    "The autograder gave no result, so this submission has no score. Check the names of your files, and "
    "that your program compiles and ends. Your teachers can see the details."
)


class AutograderTestOut(BaseModel):
    """One test of an autograder."""

    number: str
    name: str
    name_format: TextFormat
    status: str | None = Field(description="passed or failed. Null for a test that only informs.")
    score: float | None
    max_score: float | None
    output: str
    output_format: TextFormat
    visibility: Visibility


class AutograderReportOut(BaseModel):
    """An autograder's results, without the parts that are hidden from you. All texts are untrusted."""

    score: float | None = Field(
        default=None, description="Null after an error, or while it is hidden."
    )
    score_visibility: Visibility = Field(
        default="visible", description="When students see the score."
    )
    error: str = Field(default="", description="Why there is no result. Empty if there is one.")
    output: str = ""
    output_format: TextFormat = "text"
    tests: list[AutograderTestOut] = []
    leaderboard: dict[str, str] = Field(
        default={}, description="This submission's values, by name."
    )
    stdout: str = Field(default="", description="What run_autograder has printed.")


def read_output_file(result: Result, name: str) -> bytes:
    """Return a file of the autograder, or no bytes if it wrote none. Raises NotFound or Corrupt."""
    if (content := result.output_files.get(autograder.OUTPUT_PREFIX + name)) is None:
        return b""
    judicator = current_services().judicator
    offsets = range(0, min(content.size, autograder.MAX_RESULTS_BYTES), _CHUNK_BYTES)
    return b"".join(read_content(judicator, content, offset, _CHUNK_BYTES) for offset in offsets)


def build_report(task_id: str) -> AutograderReportOut:
    """Return the report of a submission. Raises NotFound if there is none for the caller, or Corrupt."""
    redacted = get_task(task_id).task  # this checks the caller's access
    task = current_services().judicator.get(redacted.id, 0.0).task
    result = result_of(task)
    if result is None or not autograder.has_autograder(task.spec):
        raise NotFound("No autograder has run this task. If it is pending, wait for it.")

    released = list_released(task)
    if result.points is None:
        if "hidden" not in released:
            return AutograderReportOut(error=_STUDENT_ERROR)
        reason = result.feedback.message if result.feedback else ""
        return AutograderReportOut(
            error=f"This submission has no score. {reason}", stdout=_read_log(result)
        )

    results = autograder.parse_results(read_output_file(result, autograder.RESULTS_FILE))
    report = AutograderReportOut(
        score_visibility=results.score_visibility, tests=_list_tests(results, released)
    )
    if results.score_visibility in released:
        report.score = result.points
    if (results.visibility or "visible") in released:
        report.output = results.output or ""
        report.output_format = results.output_format or "simple_format"
        report.leaderboard = {entry.name: str(entry.value) for entry in results.leaderboard or ()}
    if (results.stdout_visibility or "hidden") in released:
        report.stdout = _read_log(result)
    return report


def _read_log(result: Result) -> str:
    return read_output_file(result, autograder.LOG_FILE).decode("utf-8", "replace")


def list_released(task: Task) -> Collection[str]:
    """Return the Gradescope visibilities, such as "after_due_date", that the caller may see now."""
    if current_caller().may_see_hidden_cases(task):
        return get_args(Visibility)
    key = summary_of(task).submitted_to or ""
    try:
        target = get_target(key.rpartition("/")[0] or key)
    except (NotFound, Invalid):  # the assignment has been hidden or deleted
        return {"visible"}
    if target.key != key:
        return {"visible"}
    return target.list_released(target.adjustment, current_services().clock.now())


def _list_tests(results: AutograderResults, released: Collection[str]) -> list[AutograderTestOut]:
    """Return the tests whose visibility is in ``released``, sorted by number.

    A test has the same number for staff and students.
    """
    tests = [
        AutograderTestOut(
            number=str(position if test.number is None else test.number),
            name="" if test.name is None else str(test.name),
            name_format=test.name_format or results.test_name_format or "text",
            status=test.outcome,
            score=test.score,
            max_score=test.max_score,
            output=test.output or "",
            output_format=test.output_format or results.test_output_format or "text",
            visibility=results.get_visibility(test),
        )
        for position, test in enumerate(results.tests or (), 1)
        if results.get_visibility(test) in released
    ]
    return sorted(tests, key=lambda test: [part.zfill(9) for part in test.number.split(".", 5)])
