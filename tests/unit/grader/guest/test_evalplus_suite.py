"""EvalPlus's rules for arguments and results."""

from __future__ import annotations

import marshal
import math
from types import SimpleNamespace

import pytest

from accord.grader.guest import chunks
from accord.grader.guest.evalplus_recorder import record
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


def record_solution(code: str, inputs: list[list[object]], **fields):
    suite = make_suite(inputs=inputs, prompt="", canonical_solution=code, **fields)
    return record({"base": suite}, is_predictable=True)


def check_recorded(code: str, results: list[object], *, canonical_solution: str | None = None):
    """Judge a sample that returns ``results[n]`` for the argument n. Return how often it has sent them."""
    inputs: list[list[object]] = [[n] for n in range(len(results))]
    lines = record_solution(code, inputs)["results"]["base"]
    chunk: list[object] = []
    sent = []

    def call_all(_expression: str, request: bytes, **_options: bool):
        chunk[:] = [results[marshal.loads(call)[0]] for call, _ in marshal.loads(request)]  # noqa: S302
        return list(map(EvalPlusSuite.compute_digest, chunk)), False

    def take_results():
        sent.append(chunk)
        return chunk

    suite = make_suite(
        inputs=inputs, results=lines, prompt="", canonical_solution=canonical_solution or code
    )
    chunks.check(SimpleNamespace(accord_call_all=call_all, accord_take_results=take_results), suite)
    return len(sent)


def test_identical_results_are_neither_computed_nor_sent():
    results: list[object] = [(0, {0}), (1, {1})]
    assert check_recorded("f = lambda n: (n, {n})", results, canonical_solution="1 / 0") == 0


def test_other_results_are_compared_as_without_a_recording():
    assert check_recorded("f = lambda n: n", [0, True, 2.0]) == 1
    with pytest.raises(SystemExit, match=r"f\(2\) returned 3, expected 2\."):
        check_recorded("f = lambda n: n", [0, 1, 3])


def test_a_tiny_result_is_not_computed_again():
    assert check_recorded("f = lambda n: n / 3", [0.0, 0.3333333], canonical_solution="1 / 0") == 1


def test_a_solution_with_state_gets_the_calls_that_were_left_out():
    code = "f = lambda n, seen=[]: [seen.clear() if n == 0 else seen.append(n), len(seen)] * 9"
    right: list[object] = [[None, count] * 9 for count in (0, 1, 2.0, 3, 4.0)]
    assert check_recorded(code, right) == 1
    with pytest.raises(SystemExit, match=r"f\(2\) returned"):
        check_recorded(code, [*right[:2], right[1]])


class Agreeable:
    """Equals anything, as an object of a sample's could."""

    __hash__ = object.__hash__

    def __eq__(self, _other: object) -> bool:
        return True


@pytest.mark.parametrize(("digest", "results"), [(Agreeable(), [2]), ("", []), ("", None)])
def test_a_sample_cannot_pass_by_sending_other_things_for_digests_or_results(digest, results):
    lines = record_solution("f = abs", [[1]])["results"]["base"]
    suite = make_suite(inputs=[[1]], results=lines, prompt="", canonical_solution="f = abs")
    caller = SimpleNamespace(
        accord_call_all=lambda *_, **__: ([digest], False), accord_take_results=lambda: results
    )
    with pytest.raises(SystemExit, match=r"returned 2|tampered"):
        chunks.check(caller, suite)


def test_an_identical_float_starts_the_tolerance_for_later_results():
    assert check_recorded("f = lambda n: [0.5, [1, 0.5]][n]", [0.5, [1, 0.5000001]]) == 1


@pytest.mark.parametrize(
    "code",
    [
        "f = lambda: object()",
        "f = lambda: __import__('array').array('i')",
        "f = lambda: float('nan')",
        "f = lambda: [{1: (b'x',)}]",
        "f = lambda calls=[]: calls.append(1) or len(calls)",
    ],
)
def test_results_that_a_digest_cannot_stand_for_are_not_recorded(code):
    with pytest.raises(ValueError, match=r"recorded|unmarshallable"):
        record_solution(code, [[]])


@pytest.mark.parametrize(
    ("name", "result", "is_conclusive"),
    [
        ("f", "1", True),
        ("f", "None", False),
        ("f", "'x' * (2 << 20)", False),
        ("are_equivalent", "1", False),
        ("check_str", "object()", False),
    ],
)
def test_a_recording_replaces_the_trials_only_for_small_data_that_none_fails(
    name, result, is_conclusive
):
    recording = record_solution(f"{name} = lambda: {result}", [[]], task_id="Mbpp/1", name=name)
    assert recording["is_conclusive"] is is_conclusive


def test_many_small_results_need_a_trial_too():
    assert not record_solution("f = lambda: 'x' * 100_000", [[]] * 20)["is_conclusive"]
