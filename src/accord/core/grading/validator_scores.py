"""Which scores a Kattis output validator may give an accepted test case.

The rules are those under "Scoring test cases" in version 2025-09 of the problem package format. It calls a
violation a judge error, which in Accord is a failure of the checker.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import msgspec

from accord.core.grading.cases import find_identical_cases, format_points
from accord.core.grading.checks import CheckResult
from accord.core.grading.groups import TestGroup, group_ranges
from accord.core.model.spec import Case, Spec

_TOLERANCE = 1e-6
"""How far a score may exceed its limit through rounding. For example, validators print a third of
100 points with six decimals.
"""


class ScoreRule(msgspec.Struct, frozen=True):
    """What a validator may write for one test case."""

    validator_score: str = "optional"
    """Whether a score from the validator is ``optional``, ``required`` or ``forbidden``."""
    max_points: float | None = None
    """The highest score that the validator may give, or None if the points are not bounded."""


def list_score_rules(spec: Spec, groups: Sequence[TestGroup]) -> tuple[tuple[ScoreRule, ...], ...]:
    """Return the rules for each test case's run, or () without a Kattis output validator.

    Identical test cases run once, so that run must satisfy the rules of all of them.
    """
    if all(getattr(p, "protocol", "") != "kattis" for p in (spec.expected, spec.interactor)):
        return ()
    own = [
        _rule_of(group, spec.cases[index])
        for group, indexes in group_ranges(groups, len(spec.cases))
        for index in indexes
    ]
    identical = find_identical_cases(spec)
    shared = {
        indexes[0]: tuple(dict.fromkeys(own[other] for other in indexes))
        for index, indexes in enumerate(identical)
        if index == indexes[0]
    }
    return tuple(shared[indexes[0]] for indexes in identical)


def _rule_of(group: TestGroup, case: Case) -> ScoreRule:
    if group.sample or group.points == 0:  # the format ignores the scores of samples
        return ScoreRule()
    is_bounded = not group.unbounded and group.points is None and case.points > 0
    return ScoreRule(group.validator_score, case.points if is_bounded else None)


def find_score_error(rule: ScoreRule, check: CheckResult) -> str:
    """Return a sentence on what is wrong with an accepted test case's score, or an empty string."""
    points = check.points
    if rule.validator_score == "forbidden" and (points is not None or check.share < 1):
        return (
            "The output validator gave a score in a pass-fail problem or group. Remove the score, or use "
            "type: scoring and a score_aggregation of sum or min."
        )

    if points is None:
        if rule.validator_score == "required":
            return "The output validator must write score.txt in an unbounded group."
        return ""
    if rule.max_points is None and rule.validator_score != "required":
        return ""

    limit = math.inf if rule.max_points is None else rule.max_points
    if 0 <= points <= limit + _TOLERANCE * max(1.0, limit):
        return ""
    allowed = "at least 0" if math.isinf(limit) else f"0 to {format_points(limit)}"
    return (
        f"The output validator wrote {points:g} to score.txt, but this test case can get {allowed} points. "
        "Correct the validator or the group's max_score."
    )
