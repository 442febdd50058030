"""Suspicions from a problem's statement."""

from __future__ import annotations

from typing import Any

import pytest

from accord.apps.evaluation.statements import find_suspicions
from accord.grader.formats.fields import Row
from accord.grader.formats.problems import read_problem
from accord.grader.options import ReadOptions
from accord.grader.tasks.contents import ContentStore

ANY_CASE = "You can output each letter in any case."
SEVERAL = "If there are multiple answers, print any of them."
TOLERANCE = "Any answer will be accepted if its absolute error is at most $10^{-6}$."
INTERACTIVE = "This is an interactive problem."


def suspect(fields: dict[str, Any], output: str = "Yes 2", **compare: Any) -> list[str]:
    row = Row({"tests": [{"input": "", "output": output}], **fields}, {})
    problem = read_problem(row, ContentStore(lambda _: {}), ReadOptions(compare=compare))
    return list(find_suspicions(row, problem.tests))


@pytest.mark.parametrize(
    ("fields", "suspicions"),
    [
        ({"problem": f"Add.\n{ANY_CASE} {SEVERAL}"}, ["any_case", "several_answers"]),
        ({"prompt": [{"role": "user", "content": TOLERANCE}]}, ["tolerance"]),
        ({"description": "Add.", "output_format": "Print them in any order."}, ["several_answers"]),
        ({"cf_tags": ["math", "interactive"]}, ["interactive"]),
        ({"question": "There are multiple test cases. In any case, print the smallest one."}, []),
        ({"question": "If there are several, choose the first. Apply them in any order."}, []),
        ({"problem": f"{ANY_CASE} {SEVERAL} {INTERACTIVE}", "checker": "1 / 0"}, ["interactive"]),
        ({"problem": SEVERAL, "tests": "assert f() in (1, 2)"}, []),
    ],
)
def test_a_statement_that_allows_more_than_the_tests_is_suspected(fields, suspicions):
    assert suspect(fields) == suspicions


def test_what_the_comparison_allows_is_not_suspected():
    fields = {"problem": f"{ANY_CASE} {TOLERANCE}"}
    assert suspect(fields, "Yes 2.5") == ["any_case"]
    assert suspect(fields, type="numbers", abs=1e-6, ignore_case=True) == []
