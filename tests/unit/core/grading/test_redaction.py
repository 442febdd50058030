"""What is shown of a submission to a problem with so many tests that only some results are at hand."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.grading.cases import result_of_cases, without_most
from accord.core.grading.redaction import DIFFERENCES, SCORE, TESTS, disclosed
from accord.core.model.result import EMPTY, CaseResult, Finding, Result, Verdict, content
from accord.core.model.spec import Tests
from tests.support.builders import a_replica, a_spec, a_step_result, a_task

FINDING = Finding(check="lines", message="Line 1 differs: expected 42, got 1.")
WRONG = CaseResult(verdict=Verdict.WRONG_ANSWER, exit_code=7, finding=FINDING)
RIGHT = CaseResult(verdict=Verdict.OK, exit_code=0)


def shown(cases: list[CaseResult], show: str) -> Result:
    """Return what a submitter sees of these results. The first two tests are samples."""
    steps = [a_step_result(exit_code=case.exit_code) for case in cases]
    whole = without_most(
        result_of_cases(None, cases, steps, EMPTY, EMPTY), cases, content(b"secret")
    )
    found: dict[str, Any] = {"number": len(cases), "points": 1.0, "samples": 2, "show": show}
    tests = Tests(pack=content(b"?"), problem="sums", **found)
    task = a_task(spec=a_spec(tests=tests), replicas=(a_replica(result=whole),))
    result = disclosed(task).replicas[0].result
    assert result is not None
    return result


@pytest.mark.parametrize("show", [SCORE, TESTS, DIFFERENCES])
def test_a_hidden_test_that_failed_comes_first_and_stays_hidden(show: str) -> None:
    found = shown([RIGHT] * 149 + [WRONG], show)
    hidden = [case for case in found.cases if case.place == 149]
    assert [(case.verdict, case.exit_code, case.finding) for case in hidden] == (
        [] if show == SCORE else [(Verdict.WRONG_ANSWER, None, None)]
    )
    assert (found.finding is not None) is (show == DIFFERENCES)
    assert found.execute is not None
    assert found.execute.exit_code is None
    assert b"secret" not in msgspec.msgpack.encode(found)


def test_a_sample_that_failed_is_shown() -> None:
    found = shown([RIGHT, WRONG] + [RIGHT] * 148, SCORE)
    assert [case.place for case in found.cases] == [1, 0]
    assert found.finding == found.cases[0].finding == FINDING
