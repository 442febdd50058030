"""The outcome of each sample, and the labels that tell the evaluation's page what its tasks are."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from accord.core.model.result import TestIsolation

BATCH_LABELS = {"app": "eval"}
FOLLOWS_LABEL = "follows"
"""The label of a batch in which samples are judged again. Its value is the id of the first batch."""
KS_LABEL = "k"
"""The label of a batch with the values of k that were asked for, separated by commas."""
SAMPLE_COUNT_LABEL = "samples"
"""The label of a batch with the number of all samples, some of which a cancelled batch may lack."""
BASE_LABEL = "base"
"""The label of a batch whose tasks have EvalPlus's base inputs as their first test case."""
LANGUAGE_LABEL = "language"
DIFFICULTY_LABEL = "difficulty"
UNISOLATED_LABEL = "unisolated"
"""The label of a task whose program includes its tests. Its value is the reason."""
PROBLEM_LABEL = "problem"
SAMPLE_LABEL = "sample"
CALL_TIMEOUT_ERROR = "CallTimeout"
_CHUNK_CALL_PATTERN = re.compile(r"accord_call_all\(.*\)(?= did not return)")
"""Feedback names the request for a chunk if the program ends in it, which means nothing to users."""


class SampleResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one sample."""

    problem: str = ""
    language: str = ""
    difficulty: str = ""
    verdict: str | None = None
    has_verdict: bool
    """False if the sample is unfinished or could not be judged, which is not its fault."""
    passed: bool
    passed_first_case: bool
    """For EvalPlus, whether it passed the base tests."""
    timed_out: bool
    cpu_seconds: float = 0.0
    reason: str
    """Why the sample did not pass."""
    is_bad_input: bool = False
    """True if the problem's test cannot be run."""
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
    def is_final(self) -> bool:
        """False if running the sample again may give a verdict."""
        return self.has_verdict or self.is_bad_input

    @property
    def failure_kind(self) -> str:
        """How a sample with a verdict has failed, in a few words that many samples share."""
        if self.isolation.unsupported:
            return "unsupported"
        return "time limit" if self.timed_out else (self.verdict or "").replace("_", " ")

    @property
    def result(self) -> str:
        """The field ``result`` of human-eval's results file."""
        if self.passed:
            return "passed"
        return "timed out" if self.timed_out else f"failed: {self.reason}"


NOT_SUBMITTED = SampleResult(
    has_verdict=False, passed=False, passed_first_case=False, timed_out=False, reason="cancelled"
)


def read_outcome(line: Mapping[str, Any]) -> SampleResult:
    """Convert a line of a batch's results."""
    reason = line["feedback"] or line["error"] or line["status"]
    if line["verdict"] == "compile_error":
        reason = "It does not compile."
    if line["verdict"] and line["verdict"].endswith("_limit"):
        reason = (
            f"{line['verdict'].replace('_', ' ').capitalize()}. {line['feedback'] or ''}".strip()
        )
    reason = _CHUNK_CALL_PATTERN.sub("A call", reason)
    isolation = msgspec.convert(line.get("test_isolation") or {"isolated": True}, TestIsolation)
    labels = line["labels"]
    if UNISOLATED_LABEL in labels:
        isolation = TestIsolation(isolated=False, reason=labels[UNISOLATED_LABEL])
    if isolation.unsupported:
        reason = f"unsupported: {reason}"
    return SampleResult(
        problem=labels.get(PROBLEM_LABEL, ""),
        language=labels.get(LANGUAGE_LABEL, ""),
        difficulty=labels.get(DIFFICULTY_LABEL, ""),
        verdict=line["verdict"],
        has_verdict=line["verdict"] is not None,
        passed=line["verdict"] == "ok",
        passed_first_case=bool(line["score"]),
        timed_out=line["verdict"] == "time_limit" or f" raised {CALL_TIMEOUT_ERROR}" in reason,
        cpu_seconds=line["cpu_time"] or 0.0,
        reason=reason,
        is_bad_input=line["error_class"] == "bad_input",
        isolation=isolation,
        toolchain=line.get("toolchain"),
        sandbox=line.get("isolation"),
    )
