"""The ``results.json`` of a Gradescope autograder, and the verdict and score that follow from it.

The autograder shares the submission's sandbox, and reports the score itself. The executor reads the file
for the score, and ``apps/problems/gradescope`` displays it.
"""

from __future__ import annotations

import json
import math
from typing import Annotated, Literal

import msgspec

from accord.core.model.limits import MIB
from accord.core.model.result import Verdict
from accord.core.model.spec import MAX_CASES, Spec

COMMAND = "/autograder/run_autograder"
RESULTS_FILE = "results.json"
LOG_FILE = "stdout"
"""The file with all that the autograder has printed."""
OUTPUT_PREFIX = "autograder/"
"""The directory among a result's output files that holds ``RESULTS_FILE`` and ``LOG_FILE``."""
MAX_RESULTS_BYTES = 4 * MIB
MAX_SCORE = 1e9
"""The maximum absolute value of a score. Within it, a score may be negative or above the full score."""
NOT_ISOLATED_REASON = (
    "The autograder runs in the submission's sandbox, so a submission can read its tests and "
    "forge its score, unless the autograder runs it as another user."
)
_MAX_REPAIRED_BYTES = MIB
"""The largest file whose non-standard JSON is repaired. The repair parses the whole file into
Python objects, which take many times its size in memory.
"""
_SCORE_DECIMALS = 6

Visibility = Literal["visible", "after_due_date", "after_published", "hidden"]
TextFormat = Literal["text", "html", "simple_format", "md", "ansi"]
_Points = Annotated[float, msgspec.Meta(ge=-MAX_SCORE, le=MAX_SCORE)]


class ReportedTest(msgspec.Struct, frozen=True, kw_only=True):
    """One entry of ``tests``. Libraries write null for what they omit, so every field may be None."""

    name: str | int | float | None = None
    number: str | int | float | None = None
    score: _Points | None = None
    max_score: _Points | None = None
    status: Literal["passed", "failed"] | None = None
    output: str | None = None
    name_format: TextFormat | None = None
    output_format: TextFormat | None = None
    visibility: Visibility | None = None

    @property
    def outcome(self) -> str | None:
        """``passed`` or ``failed``, or None if the test has no status and lacks a score or maximum
        score.
        """
        if self.status or self.score is None or self.max_score is None:
            return self.status
        return "passed" if self.score >= self.max_score else "failed"


class LeaderboardValue(msgspec.Struct, frozen=True):
    """One entry of ``leaderboard``."""

    name: str
    value: str | int | float | bool | None = None


class AutograderResults(msgspec.Struct, frozen=True, kw_only=True):
    """The content of ``results.json``, without the keys that affect neither the score nor its display."""

    score: _Points | None = None
    output: str | None = None
    output_format: TextFormat | None = None
    test_output_format: TextFormat | None = None
    test_name_format: TextFormat | None = None
    visibility: Visibility | None = None
    stdout_visibility: Visibility | None = None
    tests: Annotated[tuple[ReportedTest, ...], msgspec.Meta(max_length=MAX_CASES)] | None = None
    leaderboard: Annotated[tuple[LeaderboardValue, ...], msgspec.Meta(max_length=100)] | None = None

    @property
    def total(self) -> float:
        """The submission's score. A top-level score overrides the sum of the tests."""
        if self.score is not None:
            return self.score
        return round(math.fsum(test.score or 0.0 for test in self.tests or ()), _SCORE_DECIMALS)

    def get_visibility(self, test: ReportedTest) -> Visibility:
        """Return when students may see a test."""
        return test.visibility or self.visibility or "visible"

    @property
    def score_visibility(self) -> Visibility:
        """When students may see the total, from which they could infer the results of hidden tests."""
        used = {self.get_visibility(test) for test in self.tests or (ReportedTest(),)}
        if used & {"hidden", "after_published"}:
            return "after_published"
        return "after_due_date" if "after_due_date" in used else "visible"


def has_autograder(spec: Spec) -> bool:
    """Return whether the task is a submission that an autograder grades."""
    return spec.problem is not None and spec.problem.autograder_metadata is not None


def normalize_json(data: bytes) -> bytes:
    r"""Convert a file to standard JSON in UTF-8.

    The file may contain invalid UTF-8 from a submission's output, or values such as NaN that
    Python's ``json`` writes. Raises ValueError or RecursionError if it is malformed.

    >>> normalize_json(rb'[NaN, "\udc80"]')
    b'["NaN", "?"]'
    """
    text = data.decode("utf-8-sig", "replace")
    if len(data) <= _MAX_REPAIRED_BYTES:
        text = json.dumps(json.loads(text, parse_constant=str), ensure_ascii=False)
    return text.encode(errors="replace")


def parse_results(data: bytes) -> AutograderResults:
    """Parse an untrusted ``results.json`` in linear time.

    Raises ValueError with a sentence for the teacher if the file does not define a score.

    >>> parse_results(b'{"tests": [{"score": 0.1}, {"score": "0.2"}, {"name": "note"}]}').total
    0.3
    """
    if len(data) > MAX_RESULTS_BYTES:
        raise ValueError(
            f"{RESULTS_FILE} is larger than {MAX_RESULTS_BYTES // MIB} MiB. Shorten the tests' output."
        )
    if not data.strip():
        raise ValueError(f"{RESULTS_FILE} is empty.")
    try:
        results = msgspec.json.decode(normalize_json(data), type=AutograderResults, strict=False)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise ValueError(f"{RESULTS_FILE} is not valid: {str(error)[:300]}.") from error
    if results.score is None and all(test.score is None for test in results.tests or ()):
        raise ValueError(f"{RESULTS_FILE} has no score, neither at the top level nor in a test.")
    if abs(results.total) > MAX_SCORE:
        raise ValueError(f"The scores in {RESULTS_FILE} add up to more than {MAX_SCORE:g}.")
    return results


def reaches_score(score: float, full_score: float) -> bool:
    """Return whether a score is at least the full one, apart from rounding errors."""
    return round(score - full_score, _SCORE_DECIMALS) >= 0


def verdict_of_score(score: float, full_score: float) -> Verdict:
    """Return the verdict for a viewer who may see the score."""
    return Verdict.OK if reaches_score(score, full_score) else Verdict.WRONG_ANSWER


def decide_verdict(results: AutograderResults, full_score: float) -> Verdict:
    """Return the verdict ok if the submission has the full score, and otherwise wrong_answer.

    Students see the verdict at once. So if the score is hidden, the verdict only says whether a
    visible test failed.
    """
    if results.score_visibility == "visible":
        return verdict_of_score(results.total, full_score)
    visible = (t for t in results.tests or () if results.get_visibility(t) == "visible")
    is_correct = all(test.outcome != "failed" for test in visible)
    return Verdict.OK if is_correct else Verdict.WRONG_ANSWER
