"""Suspicions from a problem's statement."""

from __future__ import annotations

import json
from typing import Any

import pytest

from accord.apps.evaluation.statements import advise_repair, find_suspicions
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
        ({"output_spec": "Return all ways to split it, in any order."}, ["several_answers"]),
        ({"problem": "Print the number of cuts, then the cuts in any order."}, ["several_answers"]),
        ({"problem": "Print the number of ways to arrange the books in any order."}, []),
        ({"problem": "Print the best profit if you can sell them in any order."}, []),
        ({"problem": "Else output $-1$.A permutation has n numbers in arbitrary order."}, []),
        ({"problem": "In the sample any pair will do. Do not print any of the spaces."}, []),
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


@pytest.mark.parametrize(
    ("statement", "output", "checker"),
    [
        (ANY_CASE, "Yes", {"type": "tokens", "ignore_case": True}),
        (ANY_CASE, "Yes 0.5", {"type": "numbers", "abs": 1e-5, "rel": 1e-6, "ignore_case": True}),
        (TOLERANCE, "2", {"type": "numbers", "abs": 1e-6}),
        (f"{ANY_CASE} {TOLERANCE}", "Yes", {"type": "numbers", "abs": 1e-6, "ignore_case": True}),
    ],
)
def test_the_advised_comparison_ends_the_suspicion_of_its_row(statement, output, checker):
    row = Row({"tests": [{"input": "", "output": output}], "problem": statement}, {})
    tests = read_problem(row, ContentStore(lambda _: {}), ReadOptions()).tests
    advice = advise_repair(find_suspicions(row, tests), tests)
    assert advice == f'Add to this row: "checker": {json.dumps(checker)}'
    assert suspect({"problem": statement, "checker": checker}, output) == []


def test_rows_that_are_compared_as_a_set_may_have_any_order():
    tests = [{"input": "", "output": [[1]]}]
    assert suspect({"language": "sql", "tests": tests, "problem": "Return it in any order."}) == []
