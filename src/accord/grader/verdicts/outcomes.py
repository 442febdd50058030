"""The outcome of each sample."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from accord.client import Task
from accord.core.grading.cases import MAX_TIMEOUTS_CHECK, TOTAL_TIMEOUT_CHECK
from accord.core.grading.function_tests import LOAD_CHECK, MISSING_FILE_CHECK, NO_ANSWER_CHECK
from accord.core.lifecycle.status import Reason, display_status_of
from accord.core.model.failures import FAILURE_KINDS
from accord.core.model.result import SCORE_RANGE_CHECK, TestIsolation
from accord.core.model.retries import KILLS_EXECUTORS_MESSAGE
from accord.grader.labels import (
    CODE_LABEL,
    DIFFICULTY_LABEL,
    LANGUAGE_LABEL,
    LIMITS_LABEL,
    MAX_POINTS_LABEL,
    PROBLEM_LABEL,
    REFUSAL_LABEL,
    TESTS_LABEL,
    UNISOLATED_LABEL,
)

_DESCRIPTION_BY_CODE = {kind.code: kind.description for kind in FAILURE_KINDS}
_COUNT_PATTERN = re.compile(r"[1-9][0-9]{0,8}")
_LINE_PATTERN = re.compile(r"line ([0-9]{1,9})")
_CHUNK_CALL_PATTERN = re.compile(r"accord_call_all\(.*\)(?= did not return| hit the )")
"""Feedback names the request for a chunk if the program ends in it, which means nothing to users."""


class SampleResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one sample."""

    task_id: str = ""
    problem: str = ""
    tests: str = ""
    limits: str = ""
    code_path: str = ""
    language: str = ""
    difficulty: str = ""
    verdict: str | None = None
    has_verdict: bool
    """False if the sample is unfinished or could not be judged, which is not its fault."""
    passed: bool
    """True if each test has given it the full score."""
    points: float = 0.0
    """The sum of its test cases' scores, each of which is from 0 to 1."""
    max_points: int | None = None
    """The number of its tests, if their checker may award points."""
    is_score_out_of_range: bool = False
    """True if the checker has awarded less than 0 or more than 1, which makes the problem broken."""
    timed_out: bool
    is_compiled: bool = True
    """False if its compile step has failed, so that no test has run."""
    never_answered: bool = False
    """True if it timed out before a function test had got anything from it."""
    has_load_error: bool = False
    """True if an isolated function test could not load it. ``reason`` then has nothing of that test."""
    test_lacks_file: bool = False
    """True if an isolated function test has failed to open a file."""
    failed_line: int = 0
    """The line that the feedback names, or 0. For a function test, it is one of the test's code."""
    is_cut_short: bool = False
    """True if test cases were skipped, because too many had timed out."""
    is_out_of_time: bool = False
    """True if its only failure is that ``total_timeout`` has kept a test case from running."""
    wall_seconds: float = 0.0
    cpu_seconds: float = 0.0
    reason: str
    """Why the sample did not pass."""
    is_bad_input: bool = False
    """True if the test or its checker could not finish. Once the problem is known to be sound, that is the
    sample's fault.
    """
    kills_executors: bool = False
    """True if the sample has failed because its executors kept dying. It must not run again."""
    has_code: bool = True
    toolchain: Mapping[str, str] | None = None
    """The name, version and digest of the toolchain that ran the sample."""
    isolation: TestIsolation = TestIsolation(isolated=True)
    """How the tests ran; for a reference solution, how they are to run for the samples."""
    sandbox: str | None = None
    """The isolation level of the sandboxes."""

    @property
    def is_isolated(self) -> bool:
        """True if the sample could not reach its tests. Without a sandbox it always can."""
        return self.isolation.isolated and self.sandbox != "none"

    @property
    def is_accepted(self) -> bool:
        """True if no test has failed and it has earned something, even if not the full score."""
        return self.passed or (self.verdict == "ok" and self.points > 0)

    @property
    def score(self) -> float:
        """The mean score of its tests if their checker may award points, and otherwise 0 or 1."""
        return self.points / self.max_points if self.max_points else float(self.passed)

    @property
    def passed_first_case(self) -> bool:
        """For EvalPlus, whether it passed the base tests."""
        return self.points > 0

    @property
    def failure_kind(self) -> str:
        """How a sample with a verdict has failed, in a few words that many samples share."""
        if not self.has_code:
            return "no code"
        if self.is_bad_input:
            return "bad input"
        if self.kills_executors:
            return "kills executors"
        if self.isolation.unsupported:
            return "unsupported"
        if self.verdict == "ok":
            return "partial score"
        return (self.verdict or "").replace("_", " ")

    @property
    def result(self) -> str:
        """The field ``result`` of human-eval's results file."""
        if self.passed:
            return "passed"
        return "timed out" if self.timed_out else f"failed: {self.reason}"


NOT_SUBMITTED = SampleResult(has_verdict=False, passed=False, timed_out=False, reason="cancelled")


def read_task_outcome(task: Task) -> SampleResult:
    """Convert a finished task, as ``read_outcome`` converts its line in a batch's results."""
    if task.exception:
        error = f"{task.exception.type}: {task.exception.message}".rstrip(": ")
    elif task.verdict is None and task.replicas:
        error = task.replicas[-1].message
    elif task.exit_code:
        error = f"It ended with exit code {task.exit_code}."
    else:
        error = _DESCRIPTION_BY_CODE.get(task.error_code or "", "")
    feedback = {
        "feedback": task.feedback and task.feedback.message,
        "feedback_check": task.feedback and task.feedback.check,
        "feedback_location": task.feedback and task.feedback.location,
    }
    return read_outcome({**task.raw, **feedback, "error": error})


def read_outcome(line: Mapping[str, Any]) -> SampleResult:
    """Convert a line of a batch's results."""
    reason = line["feedback"] or line["error"] or display_status_of(line["status"], line["verdict"])
    if line["verdict"] == "compile_error":
        reason = "Compile error."
    if line["verdict"] and line["verdict"].endswith("_limit"):
        reason = (
            f"{line['verdict'].replace('_', ' ').capitalize()}. {line['feedback'] or ''}".strip()
        )
    reason = _CHUNK_CALL_PATTERN.sub("A call", reason)

    isolation = msgspec.convert(line.get("test_isolation") or {"isolated": True}, TestIsolation)
    labels = line["labels"]
    if UNISOLATED_LABEL in labels and isolation.isolated:  # no function test has reported
        isolation = TestIsolation(isolated=False, reason=labels[UNISOLATED_LABEL])
    if isolation.unsupported:
        reason = f"unsupported: {reason}"

    is_bad_input = line["error_class"] == "bad_input"
    if kills_executors := line.get("reason") == Reason.KILLS_EXECUTORS:
        reason = KILLS_EXECUTORS_MESSAGE

    points = line["score"] or 0.0
    max_points = _read_count(labels.get(MAX_POINTS_LABEL, ""))
    is_out_of_range = line.get("feedback_check") == SCORE_RANGE_CHECK
    is_partial = line["verdict"] == "ok" and max_points is not None and points < max_points
    if is_partial and max_points and not is_out_of_range:
        reason = f"Partial score: {describe_score(points / max_points)}."

    location = _LINE_PATTERN.fullmatch(line.get("feedback_location") or "")
    return SampleResult(
        task_id=line["id"],
        tests=labels.get(TESTS_LABEL, ""),
        limits=labels.get(LIMITS_LABEL, ""),
        code_path=labels.get(CODE_LABEL, ""),
        problem=labels.get(PROBLEM_LABEL, ""),
        language=labels.get(LANGUAGE_LABEL, ""),
        difficulty=labels.get(DIFFICULTY_LABEL, ""),
        verdict=line["verdict"],
        has_verdict=line["verdict"] is not None or is_bad_input or kills_executors,
        passed=line["verdict"] == "ok" and not (is_partial or is_out_of_range),
        points=points,
        max_points=max_points,
        is_score_out_of_range=is_out_of_range,
        timed_out=line["verdict"] == "time_limit",
        is_compiled=line["status"] != "compile_failed",
        never_answered=line.get("feedback_check") == NO_ANSWER_CHECK,
        has_load_error=line.get("feedback_check") == LOAD_CHECK,
        test_lacks_file=line.get("feedback_check") == MISSING_FILE_CHECK,
        failed_line=int(location[1]) if location else 0,
        is_cut_short=line.get("feedback_check") == MAX_TIMEOUTS_CHECK,
        is_out_of_time=line.get("feedback_check") == TOTAL_TIMEOUT_CHECK,
        wall_seconds=line["wall_time"] or 0.0,
        cpu_seconds=line["cpu_time"] or 0.0,
        reason=labels.get(REFUSAL_LABEL, reason),
        has_code=REFUSAL_LABEL not in labels,
        is_bad_input=is_bad_input,
        kills_executors=kills_executors,
        isolation=isolation,
        toolchain=line.get("toolchain"),
        sandbox=line.get("isolation"),
    )


def describe_score(score: float) -> str:
    """Return a partial score in words, which are never those for the full one.

    >>> describe_score(1 / 3), describe_score(0.99999999)
    ('0.333333 of 1', '0.99999999 of 1')
    """
    text = f"{score:.6g}"
    return f"{score} of 1" if text == "1" else f"{text} of 1"


def _read_count(label: str) -> int | None:
    """Return the positive number in a label, which anyone may have set to anything."""
    return int(label) if _COUNT_PATTERN.fullmatch(label) else None
