"""The outcome of each sample (a program that a model wrote), and the pass@k score of all samples."""

from __future__ import annotations

import math
import statistics
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from accord.core.model.result import TestIsolation

BATCH_LABELS = {"app": "eval"}
FOLLOWS_LABEL = "follows"
"""The label of a batch in which samples are judged again. Its value is the id of the first batch."""
PROBLEM_LABEL = "problem"
SAMPLE_LABEL = "sample"
CALL_TIMEOUT_ERROR = "CallTimeout"


class SampleResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one sample."""

    has_verdict: bool
    """False if the sample is unfinished or could not be judged, which is not its fault."""
    passed: bool
    passed_first_case: bool
    """For EvalPlus, whether it passed the base tests."""
    timed_out: bool
    reason: str
    """Why the sample did not pass."""
    is_bad_input: bool = False
    """True if the problem's test cannot be run."""
    toolchain: Mapping[str, str] | None = None
    """The name, version and digest of the Python that ran the sample."""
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
    if line["verdict"] and line["verdict"].endswith("_limit"):
        reason = (
            f"{line['verdict'].replace('_', ' ').capitalize()}. {line['feedback'] or ''}".strip()
        )
    isolation = msgspec.convert(line.get("test_isolation") or {"isolated": True}, TestIsolation)
    if isolation.unsupported:
        reason = f"unsupported: {reason}"
    return SampleResult(
        has_verdict=line["verdict"] is not None,
        passed=line["verdict"] == "ok",
        passed_first_case=bool(line["score"]),
        timed_out=line["verdict"] == "time_limit" or f" raised {CALL_TIMEOUT_ERROR}" in reason,
        reason=reason,
        is_bad_input=line["error_class"] == "bad_input",
        isolation=isolation,
        toolchain=line.get("toolchain"),
        sandbox=line.get("isolation"),
    )


def estimate_pass_at_k(samples: int, passed: int, k: int) -> float:
    """Return the chance that at least one of ``k`` samples passes, drawn without replacement.

    This is the unbiased estimator of Chen et al., "Evaluating Large Language Models Trained on Code" (2021).

    >>> estimate_pass_at_k(4, 1, 1), estimate_pass_at_k(4, 1, 2), estimate_pass_at_k(4, 2, 3)
    (0.25, 0.5, 1.0)
    """
    return 1 - math.comb(samples - passed, k) / math.comb(samples, k)


def mean_pass_at_k(problems: Collection[Sequence[bool]], ks: Iterable[int]) -> dict[str, float]:
    """Return the mean over the problems, given which of their samples passed, as {"pass@1": …}.

    A k above the number of any problem's samples is left out.
    """
    return {
        f"pass@{k}": statistics.fmean(estimate_pass_at_k(len(p), sum(p), k) for p in problems)
        for k in ks
        if k <= min(map(len, problems))
    }
