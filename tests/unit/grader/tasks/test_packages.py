"""Which tasks get the provided packages, and the fixed hash seed."""

from __future__ import annotations

import pytest

from accord.core.model.languages import FIXED_HASH_ENV
from accord.grader.options import TaskOptions
from accord.grader.tasks.builder import TaskBuilder
from accord.grader.tasks.contents import ContentStore
from tests.unit.grader.builders import ASSERTIONS, CALLS, STDIN, build_task, make_program, refer


@pytest.mark.parametrize(
    ("row", "code", "packages"),
    [
        (STDIN, "print(1)  # no need for numpy", None),
        (STDIN, "import sys, numpy as np", "numpy"),
        (STDIN, "print(np.ones(1))", "numpy"),
        (CALLS, "def f(x): return np.ones(x)", "numpy"),
        (CALLS, "def f(x):\n    from numpy.linalg import det", "numpy"),
        (ASSERTIONS, "from sortedcontainers import SortedList", "sortedcontainers"),
        (ASSERTIONS, "f = __import__('numpy').abs", "numpy"),
        (ASSERTIONS | {"solution": "import numpy\ndef f(x): return x + 2"}, "f = abs", None),
        ({"tests": ["assert np.isclose(f(1), 3)"]}, "f = abs", "numpy"),
        ({"tests": ["assert numpy.isclose(f(1), 3)"], "entry_point": "f"}, "f = abs", "numpy"),
    ],
)
def test_only_a_task_that_may_import_a_package_gets_it(row, code, packages):
    builder = TaskBuilder(ContentStore(refer), TaskOptions(), lambda _, names: " ".join(names))
    assert builder.build(make_program(row, code)).get("environment") == packages


def test_program_tester_and_checker_have_the_fixed_seed():
    tested = build_task(make_program(ASSERTIONS))
    checked = build_task(make_program(STDIN | {"checker": "exit(0)"}))

    steps = [
        tested["execute"],
        tested["interactor"],
        checked["execute"],
        checked["expected"]["execute"],
    ]
    assert [step["env"] for step in steps] == [FIXED_HASH_ENV] * 4
