"""The grader refuses a row whose own fields show a flaw, before it asks a server."""

from __future__ import annotations

import pytest

from accord.grader import BrokenProblem, Grader
from tests.support.datasets import codeforces_problem

NO_SERVER = "http://localhost:1"
INCOMPLETE = codeforces_problem([("1", "2")], generated_tests=19)
INTERACTIVE = codeforces_problem([("1", "2")], tags=["interactive"])


@pytest.mark.parametrize(
    ("row", "keep", "flaw"),
    [
        (INCOMPLETE, None, "missing_tests"),
        (INCOMPLETE, "interactive", "missing_tests"),
        (INTERACTIVE, None, "interactive"),
        ({**INCOMPLETE, "tags": ["interactive"]}, ["interactive"], "missing_tests"),
    ],
)
def test_a_row_is_broken_for_each_flaw_that_is_not_kept(row, keep, flaw):
    with pytest.raises(BrokenProblem, match=rf'Problem 1/A .* keep=\["{flaw}"\]'):
        Grader(NO_SERVER, keep=keep, outage_timeout=0).grade(row, "print(2)")


@pytest.mark.parametrize("keep", ["missing", ["solution_fails"], ["not_isolated"], True])
def test_only_a_declared_flaw_can_be_kept(keep):
    with pytest.raises(ValueError, match="keep takes interactive or missing_tests"):
        Grader(NO_SERVER, keep=keep)
