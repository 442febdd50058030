"""EvalPlus's rules for arguments and results."""

from __future__ import annotations

import math

import pytest

from accord.grader.guest.evalplus_suite import EvalPlusSuite


def make_suite(task_id: str = "Own/0", name: str = "f", atol: float = 0, **fields) -> EvalPlusSuite:
    return EvalPlusSuite({"task_id": task_id, "entry_point": name, "atol": atol, **fields})


@pytest.mark.parametrize(
    ("actual", "expected", "is_accepted"),
    [
        (0.3, 0.1 + 0.2, True),
        ([0.3000001], [0.3], True),
        ((0.3000001,), [0.3], False),
        ([], [0.3], False),
        (0.31, 0.3, False),
        (1e308, math.inf, False),
        (math.nan, 0.3, False),
        (10**9 + 1, 10**9, False),
    ],
)
def test_only_floats_get_a_tolerance(actual, expected, is_accepted):
    assert make_suite().accepts([], actual, expected) is is_accepted


def test_some_problems_have_several_answers():
    assert make_suite("Mbpp/2", "similar_elements").accepts([], [2, 1], (1, 2))
    assert not make_suite("Own/2", "similar_elements").accepts([], [2, 1], (1, 2))
    roots = make_suite("HumanEval/32", "find_zero", atol=1e-4)
    assert [roots.accepts([[-1, 0, 1]], x, 1.0) for x in (-1.0, 0.0)] == [True, False]


def test_mbpp_arguments_get_their_tuples_back():
    code = "def f(rows, n): return rows.pop()"
    suite = make_suite("Mbpp/75", inputs=[[[[1], [2]], 3]], prompt="", canonical_solution=code)
    assert [call[:2] for call in suite.calls()] == [([[(1,), (2,)], 3], (2,))]


def test_recorded_results_replace_the_canonical_solution():
    code = "f = lambda n: (n, {n})"
    results = make_suite(inputs=[[1], [2]], prompt="", canonical_solution=code).record_results()
    suite = make_suite(inputs=[[1], [2]], results=results)
    assert [call[:2] for call in suite.calls()] == [([1], (1, {1})), ([2], (2, {2}))]


@pytest.mark.parametrize("result", ["'x' * 10**6", "object()", "__import__('array').array('i')"])
def test_results_that_are_large_or_would_change_are_not_recorded(result):
    suite = make_suite(inputs=[[]], prompt="", canonical_solution=f"f = lambda: {result}")
    with pytest.raises(ValueError, match=r"recorded|unmarshallable"):
        suite.record_results()
