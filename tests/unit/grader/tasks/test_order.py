"""The order in which tests run, on which partial credit depends once timeouts end a run."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any

import pytest

from accord.grader.tasks.kinds.base import Stage
from tests.unit.grader.builders import ASSERTIONS, CALLS, build_task, make_problem, make_program


def write_lines(template: str, numbers: Sequence[int]) -> str:
    """Fill in each number, and its position as a name."""
    return "".join(template.format(name=name, n=n) + "\n" for name, n in enumerate(numbers))


def write_rows(numbers: Sequence[int]) -> list[dict[str, Any]]:
    """Return a row of each kind, with a test for each number."""
    functions = write_lines("def test_{name}(): assert f({n})", numbers)
    methods = write_lines(" def test_{name}(self): assert f({n})", numbers)
    parametrized = "@pytest.mark.parametrize('n', {})\ndef test(n): assert f(n)"
    scripts = [
        write_lines("assert f({n})", numbers),
        "def check(g):\n" + write_lines(" assert g({n})", numbers),
        functions,
        f"import unittest\nclass T(unittest.TestCase):\n{methods}",
        f"class TestF:\n{methods}",
        "import pytest\n" + parametrized.format(list(numbers)),
        f"import pytest\nROWS = {list(numbers)}\n" + parametrized.format("ROWS"),
        [f"def test(): assert f({n})" for n in numbers],
    ]
    return [
        {"inputs": list(map(str, numbers)), "outputs": ["1"] * len(numbers)},
        {"fn_name": "f", "inputs": [[n] for n in numbers], "outputs": [1] * len(numbers)},
        *({"tests": script, "entry_point": "f"} for script in scripts),
    ]


@pytest.mark.parametrize("numbers", list(itertools.permutations([2, 9, 256])))
def test_the_smallest_inputs_run_first_whatever_the_rows_order(numbers):
    for row in write_rows(numbers):
        positions = make_problem(row).tests.list_positions(Stage.APART)
        assert [numbers[position] for position in positions] == [2, 9, 256], row


def test_a_tasks_test_cases_have_that_order():
    stdin, _, assertions, *_ = (
        build_task(make_program(row, stage=Stage.APART))["cases"] for row in write_rows([10, 9])
    )
    assert [case["stdin"] for case in stdin] == ["9", "10"]
    assert [case["test"] for case in assertions] == ["assert f(9)", "assert f(10)"]


@pytest.mark.parametrize(
    ("row", "stage", "positions", "max_timeouts"),
    [
        (ASSERTIONS, Stage.APART_AFTER_SCRIPT, [0, 1], 5),
        (CALLS, Stage.APART_AFTER_TIMEOUT, [1, 0], 4),
    ],
)
def test_the_run_of_the_whole_takes_one_of_the_three_initial_timeouts(
    row, stage, positions, max_timeouts
):
    program = make_program(row, stage=stage)
    task = build_task(program, max_timeouts=5)

    assert (task["max_initial_timeouts"], task["max_timeouts"]) == (2, max_timeouts)
    assert program.problem.tests.list_positions(stage) == positions
