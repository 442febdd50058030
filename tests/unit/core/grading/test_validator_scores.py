"""A validator's score that the package format calls a judge error is never cut to fit."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.grading.checks import CheckResult
from accord.core.grading.groups import TestGroup as Group
from accord.core.grading.validator_scores import find_score_error, list_score_rules
from accord.core.model.result import Verdict
from accord.core.model.spec import Case, CustomChecker, Spec
from tests.support.builders import make_step

VALIDATOR = CustomChecker(execute=make_step(), protocol="kattis")


def has_error(groups: list[Group], cases: list[Case], **score: Any) -> bool:
    spec = Spec(execute=make_step(), expected=VALIDATOR, cases=tuple(cases))
    check = CheckResult(Verdict.OK, **score)
    return any(find_score_error(rule, check) for rule in list_score_rules(spec, groups)[0])


@pytest.mark.parametrize(
    ("rules", "score", "is_error"),
    [
        ({}, {"points": 33.333334}, False),
        ({}, {"points": 34}, True),
        ({}, {"points": -1}, True),
        ({}, {"share": 0.5}, False),
        ({"sample": True}, {"points": 34}, False),
        ({"unbounded": True}, {"points": -1}, False),
        ({"unbounded": True, "validator_score": "required"}, {"points": 99}, False),
        ({"unbounded": True, "validator_score": "required"}, {"points": -1}, True),
        ({"unbounded": True, "validator_score": "required"}, {"share": 0.5}, True),
        ({"points": 5, "validator_score": "forbidden"}, {}, False),
        ({"points": 5, "validator_score": "forbidden"}, {"points": 1}, True),
        ({"points": 5, "validator_score": "forbidden"}, {"share": 0.5}, True),
    ],
)
def test_the_group_decides_which_scores_are_allowed(rules, score, is_error):
    assert has_error([Group(number=1, **rules)], [Case(points=100 / 3)], **score) == is_error


def test_one_run_of_identical_cases_must_suit_all_of_them():
    groups = [Group(number=1, sample=True), Group(number=1)]
    assert has_error(groups, [Case(points=10), Case(points=5)], points=6)
