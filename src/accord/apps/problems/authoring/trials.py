"""Decide whether an example submission's results are those that its package expects."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from accord.apps.problems.authoring.packages.model import (
    ExampleSubmission,
    Expectation,
    Interval,
    Timing,
)
from accord.client.model import Case
from accord.core.grading.aggregator import kattis_code
from accord.core.grading.cases import format_points
from accord.core.model.result import Verdict
from accord.system.linux_constants import SIGNAL_NAMES

_SCORE_TOLERANCE = 1e-6
"""How far a score may differ from the expected one. Kattis's tools print six decimals."""


class Trial(msgspec.Struct, frozen=True):
    """The outcome of running one example submission."""

    name: str
    expected: str
    actual: str
    passed: bool
    max_cpu_seconds: float | None = None
    """The CPU time of the submission's slowest test case."""
    verdict: str | None = None
    """The submission's verdict, or None if it was not tried or not judged."""
    score: float | None = None
    warning: str = ""
    """A deviation that does not keep the problem from being stored."""
    was_tried: bool = True
    """False if the submission could not run, for example because no executor has its language."""
    output: str = ""
    """If it did not pass: what it prints in its first failed test case, with headings."""

    @property
    def mark(self) -> str:
        """The symbol that stands for the outcome in a table."""
        if not self.was_tried:
            return "?"
        return "✓" if self.passed else "✗"


class TrialRun(msgspec.Struct, frozen=True):
    """The results of an example submission under one time limit."""

    verdict: str | None
    summary: str
    """How the submission ended, in words."""
    cases: Sequence[tuple[str, Case]] = ()
    """The test cases that ran, with their names."""
    score: float = 0.0
    max_score: float = 0.0
    group_points: Mapping[str, float] = {}

    def cases_in(self, expectation: Expectation) -> list[tuple[str, Case]]:
        if expectation.scope is None:
            return list(self.cases)
        scope = set(expectation.scope)
        return [(name, case) for name, case in self.cases if name in scope]


def describe_case(name: str, case: Case) -> str:
    """Return a phrase such as "wrong answer in test 2: Line 1 differs"."""
    if case.feedback:
        cause = f": {case.feedback.message}"
    elif case.verdict == "runtime_error" and case.signal:
        cause = f": killed by signal {SIGNAL_NAMES.get(case.signal, case.signal)}"
    elif case.verdict == "runtime_error" and case.exit_code:
        cause = f": exit code {case.exit_code}"
    else:
        cause = ""
    return f"{(case.verdict or '').replace('_', ' ')} in test {name}{cause}"


def slowest_bounding_seconds(example: ExampleSubmission, run: TrialRun) -> float | None:
    """Return the highest CPU time among the test cases that the example must finish in time.

    The time limit is derived from this value. It is None if there are no such test cases.
    """
    rules = (rule for rule in example.expectations if rule.time_bound == "lower")
    times = (case.cpu_time or 0.0 for rule in rules for _, case in run.cases_in(rule))
    return max(times, default=None)


def meets_expectations(example: ExampleSubmission, run: TrialRun) -> bool:
    return not any(error for rule in example.expectations for error in _errors(rule, run))


def assess(
    example: ExampleSubmission,
    run: TrialRun,
    *,
    margin_run: TrialRun | None,
    time_limit: float | None,
    timing: Timing,
    score_ranges: Mapping[str, Interval],
) -> Trial:
    """Compare an example submission's results with what its package expects.

    ``run`` was under the time limit. ``margin_run`` was under the limit times the package's safety
    margin, which a submission that is meant to be too slow should exceed too.
    """
    rules = example.expectations
    errors = [error for rule in rules for error in _errors(rule, run)]
    warnings = [warning for rule in rules for warning in _warnings(rule, run)]

    if (
        errors
        and margin_run
        and not timing.strict_margin
        and meets_expectations(example, margin_run)
    ):
        errors = []
        warnings = [*warnings, "it gets the expected verdict only with extra time"]
    elif not errors and margin_run and time_limit and _misses_margin(rules, margin_run):
        seconds = time_limit * timing.safety_margin
        messages = errors if timing.strict_margin else warnings
        messages.append(f"it needs less than {seconds:g} s, which is too close to the time limit")

    slowest = slowest_bounding_seconds(example, run) or 0.0
    if timing.strict_multiplier and time_limit and slowest * timing.multiplier > time_limit:
        errors.append(
            f"the time limit must be at least {timing.multiplier:g} times its {slowest:.2f} s"
        )
    errors += _range_errors(run, score_ranges)

    return Trial(
        example.name,
        describe_expectations(example),
        "; ".join(dict.fromkeys((run.summary, *errors))),
        passed=not errors and run.verdict is not None,
        max_cpu_seconds=max((case.cpu_time or 0.0 for _, case in run.cases), default=None),
        verdict=run.verdict,
        score=run.score if run.cases else None,
        warning="; ".join(warnings),
    )


def may_need_pypy(trials: Sequence[Trial], *, is_limit_derived: bool) -> bool:
    """Return whether examples may have failed because the package was made for PyPy, as most contests' are.

    On CPython, a Python example can be too slow or recurse too deeply. If the time limit is derived from
    such an example, it can also be so high that the slow examples of other languages finish in time.

    >>> python = Trial("accepted/a.py", "", "", passed=True, max_cpu_seconds=2.0, verdict="ok")
    >>> slow = Trial("time_limit_exceeded/b.cpp", "", "", passed=False, verdict="ok")
    >>> may_need_pypy([python, slow], is_limit_derived=True)
    True
    >>> may_need_pypy([python, slow], is_limit_derived=False)
    False
    """
    failed = [trial for trial in trials if not trial.passed]
    if any(_is_python(trial) and trial.verdict != "wrong_answer" for trial in failed):
        return True
    accepted = [trial for trial in trials if trial.passed and trial.verdict == "ok"]
    slowest = max(accepted, key=lambda trial: trial.max_cpu_seconds or 0.0, default=None)
    if not is_limit_derived or slowest is None or not _is_python(slowest):
        return False
    return any(trial.name.startswith("time_limit_exceeded/") for trial in failed)


def _is_python(trial: Trial) -> bool:
    return trial.name.endswith((".py", ".py3"))


def describe_expectations(example: ExampleSubmission) -> str:
    labels = dict.fromkeys(rule.label for rule in example.expectations if rule.label)
    return "; ".join(labels) or "anything"


def _has_verdict(verdict: str | None, codes: Sequence[str]) -> bool:
    """Return whether a verdict matches one of the given Kattis codes, such as WA or TLE.

    Too much output matches every failure, because judges differ: some stop the program, and others
    let it run out of time.
    """
    if verdict == Verdict.OUTPUT_LIMIT:
        return any(code != "AC" for code in codes)
    return verdict is not None and kattis_code(Verdict(verdict)) in codes


def _errors(rule: Expectation, run: TrialRun) -> Iterator[str]:
    """Yield a phrase for each way in which the run violates the rule."""
    if not run.cases:
        yield run.summary
        return

    # DOMjudge, and the drafts of the Kattis format 2025-09, reject a partly correct program but
    # give it points.
    is_partial = rule.full_score is False and run.score > 0
    if not (_has_verdict(run.verdict, rule.overall) or is_partial):
        yield run.summary

    cases = run.cases_in(rule)
    forbidden = (pair for pair in cases if not _has_verdict(pair[1].verdict, rule.permitted))
    if first := next(forbidden, None):
        yield describe_case(*first)
    elif not cases:  # a group that was skipped counts as not accepted, with any verdict
        if {"AC"} in (set(rule.required), set(rule.permitted)):
            yield f"it does not reach the tests for “{rule.label}”"
    elif not any(_has_verdict(case.verdict, rule.required) for _, case in cases):
        yield f"no test gives {' or '.join(rule.required)}"

    scores = {f" in {name}": run.group_points.get(name, 0.0) for name in rule.groups}
    for place, score in (scores or {"": run.score}).items():
        if not _is_within(score, rule.score):
            yield f"it gets {format_points(score)} points{place}"


def _warnings(rule: Expectation, run: TrialRun) -> Iterator[str]:
    is_full = run.score >= run.max_score - _SCORE_TOLERANCE
    if run.verdict == Verdict.OK and rule.full_score is not None and rule.full_score != is_full:
        yield f"it gets {format_points(run.score)} of {format_points(run.max_score)} points"
    messages = (case.feedback.message for _, case in run.cases_in(rule) if case.feedback)
    if rule.message and not any(rule.message in message for message in messages):
        yield f"“{rule.message}” is not in the first line of the validator's message on a failed test"


def _misses_margin(rules: Sequence[Expectation], margin_run: TrialRun) -> bool:
    return any(
        not any(_has_verdict(case.verdict, ("TLE",)) for _, case in margin_run.cases_in(rule))
        for rule in rules
        if rule.time_bound == "upper"
    )


def _range_errors(run: TrialRun, score_ranges: Mapping[str, Interval]) -> Iterator[str]:
    for name, points in run.group_points.items():
        if not _is_within(points, score_ranges.get(name, (None, None))):
            yield f"its {format_points(points)} points in {name} are outside that group's range"


def _is_within(value: float, interval: Interval) -> bool:
    low, high = interval
    is_too_low = low is not None and value < low - _SCORE_TOLERANCE
    return not is_too_low and (high is None or value <= high + _SCORE_TOLERANCE)
