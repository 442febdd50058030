"""Merging test case runs into one result, so that other code need not know about test cases."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.grading.cases import (
    combine_case_results,
    find_identical_cases,
    points_per_case,
    score_of,
)
from accord.core.lifecycle.transitioner import delay_bound
from accord.core.lifecycle.validator import replicas_agree
from accord.core.model.limits import Limits
from accord.core.model.parameters import fill_template
from accord.core.model.policy import Policy
from accord.core.model.result import (
    EMPTY_CONTENT,
    CaseResult,
    Result,
    Verdict,
    encode_cases,
    inline_content,
)
from accord.core.model.spec import (
    Case,
    CsvFormat,
    CustomChecker,
    DefaultComparator,
    ExactComparator,
    ExpectedLines,
    LinesComparator,
)
from tests.support.builders import make_spec, make_step, make_step_result, make_task
from tests.support.judicator_helpers import make_task_request

OK, WRONG, SLOW = Verdict.OK, Verdict.WRONG_ANSWER, Verdict.TIME_LIMIT


def merged_result(*verdicts: Verdict, printed: bytes = b"") -> Result:
    cases = [CaseResult(verdict=verdict) for verdict in verdicts]
    steps = [
        make_step_result(exit_code=n, wall_time=1.0, cpu_time=0.5, peak_memory=n)
        for n in range(len(verdicts))
    ]
    return combine_case_results(None, cases, steps, inline_content(printed), EMPTY_CONTENT)


@pytest.mark.parametrize(
    ("verdicts", "verdict", "exit_code"),
    [((OK, OK), OK, 0), ((OK, SLOW, WRONG), SLOW, 1), ((WRONG, OK), WRONG, 0)],
)
def test_first_failure_sets_the_verdict_and_times_add_up(verdicts, verdict, exit_code):
    result = merged_result(*verdicts)
    assert result.verdict is verdict
    assert result.execute is not None
    assert result.execute.exit_code == exit_code
    assert result.execute.wall_time == len(verdicts)
    assert result.execute.peak_memory == len(verdicts) - 1


def test_cases_that_expect_different_exit_codes_do_not_share_a_run():
    spec = make_spec(cases=(Case(), Case(exit_code=1), Case()))
    assert find_identical_cases(spec) == [[0, 2], [1], [0, 2]]


def test_only_passed_cases_earn_points():
    cases = tuple(Case(points=n) for n in (1, 2.5, 4))
    spec = make_spec(cases=cases)
    assert points_per_case(spec, merged_result(OK, WRONG)) == (1, 0)
    assert score_of(spec, merged_result(OK, WRONG, OK)) == (5, 7.5)
    assert score_of(spec, None) == (0, 7.5)
    assert score_of(make_spec(), merged_result(OK)) is None


def test_runs_that_failed_different_cases_disagree():
    assert replicas_agree(
        LinesComparator(), merged_result(OK, WRONG, OK), merged_result(OK, WRONG, OK, printed=b"x")
    )
    assert not replicas_agree(
        LinesComparator(), merged_result(OK, WRONG, OK), merged_result(OK, WRONG, WRONG)
    )


@pytest.mark.parametrize("comparator", [DefaultComparator(), ExactComparator()])
def test_same_output_split_differently_across_cases_disagrees(comparator):
    def split(at):
        cases = (CaseResult(verdict=OK, stdout=(0, at)), CaseResult(verdict=OK, stdout=(at, 3)))
        return msgspec.structs.replace(
            merged_result(OK, OK, printed=b"123"), encoded_cases=encode_cases(cases)
        )

    assert replicas_agree(comparator, split(1), split(1))
    assert not replicas_agree(comparator, split(1), split(2))


def test_case_results_for_a_compile_error_never_agree():
    honest = Result(verdict=Verdict.COMPILE_ERROR, compile=make_step_result(exit_code=1))
    liar = msgspec.structs.replace(honest, encoded_cases=encode_cases([CaseResult(verdict=OK)]))
    assert not replicas_agree(DefaultComparator(), honest, liar)
    assert not replicas_agree(
        DefaultComparator(), merged_result(OK, WRONG), merged_result(OK, WRONG, printed=b"x")
    )
    assert not replicas_agree(
        LinesComparator(), merged_result(OK, SLOW, OK), merged_result(OK, SLOW, SLOW)
    )


def test_delay_bound_covers_all_cases_and_their_checkers():
    step = make_step(limits=Limits(wall=10.0))
    checker = CustomChecker(execute=make_step(limits=Limits(wall=3.0)))
    cases = (Case(), Case(limits=Limits(wall=20.0)))
    task = make_task(spec=make_spec(execute=step, cases=cases, expected=checker))
    assert delay_bound(task, Policy(grace=1.0)) == 10 + 20 + 2 * 3 + 1


def test_a_template_fills_expected_outputs_and_cases():
    def held(text: str) -> Any:
        return inline_content(text.encode())

    cases = (Case(name="{n}", stdin=held("{n}"), expected=held("{n}!")),)
    expected = ExpectedLines(text=held("is {n}"))
    checks = (CsvFormat(file="{n}.csv", columns=("{n}",)),)
    new = make_task_request(cases=cases, expected=expected, check=checks)
    spec = fill_template(new, {"n": 5}).spec
    assert spec.cases == (Case(name="5", stdin=held("5"), expected=held("5!")),)
    assert spec.expected == msgspec.structs.replace(expected, text=held("is 5"))
    assert spec.check == (CsvFormat(file="5.csv", columns=("{n}",)),)
