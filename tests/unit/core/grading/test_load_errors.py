"""Only a function test's first run may say that the program has failed to load."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from accord.core.grading.checks import CheckResult
from accord.core.grading.function_tests import DEFAULT_TESTER, LOAD_CHECK, judge_test_case
from accord.core.model.result import Feedback, Result, Verdict
from accord.core.model.spec import Case

FEEDBACK = Feedback(check=LOAD_CHECK, message="Importing the program raised KeyError: 987.")
UNLOADABLE = (
    Result(verdict=Verdict.RUNTIME_ERROR, feedback=FEEDBACK),
    CheckResult(Verdict.RUNTIME_ERROR, FEEDBACK),
)
CHANGES_ARGUMENTS = Result(verdict=Verdict.OK), CheckResult(Verdict.OK, has_withheld_changes=True)


@pytest.mark.parametrize(("earlier", "check"), [([], LOAD_CHECK), ([CHANGES_ARGUMENTS], "test")])
def test_a_program_that_has_seen_the_test_has_no_load_error(earlier, check):
    outcomes = iter([*earlier, UNLOADABLE])
    result, _ = judge_test_case(
        lambda _: next(outcomes), replace(DEFAULT_TESTER, isolated=True), Case()
    )
    assert result.feedback == replace(FEEDBACK, check=check)
