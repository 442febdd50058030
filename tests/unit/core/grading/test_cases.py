"""Several runs as one result: what compares, certifies and explains results needs to know no more."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.grading.cases import points_of, result_of_cases, score_of
from accord.core.lifecycle.certificate import result_digest
from accord.core.lifecycle.transitioner import delay_bound
from accord.core.lifecycle.validator import agree
from accord.core.model.limits import Limits
from accord.core.model.parameters import fill
from accord.core.model.policy import Policy
from accord.core.model.result import EMPTY, CaseResult, Result, Verdict, content
from accord.core.model.spec import (
    Case,
    CsvForm,
    DefaultComparator,
    ExactComparator,
    LinesAnswer,
    LinesComparator,
    ProgramAnswer,
)
from tests.support.builders import a_spec, a_step, a_step_result, a_task
from tests.support.judicator_parts import a_new

OK, WRONG, SLOW = Verdict.OK, Verdict.WRONG_ANSWER, Verdict.TIME_LIMIT


def of(*verdicts: Verdict, printed: bytes = b"") -> Result:
    cases = [CaseResult(verdict=verdict) for verdict in verdicts]
    steps = [
        a_step_result(exit_code=n, wall_time=1.0, cpu_time=0.5, peak_memory=n)
        for n in range(len(verdicts))
    ]
    return result_of_cases(None, cases, steps, content(printed), EMPTY)


@pytest.mark.parametrize(
    ("verdicts", "verdict", "exit_code"),
    [((OK, OK), OK, 1), ((OK, SLOW, WRONG), SLOW, 1), ((WRONG, OK), WRONG, 0)],
)
def test_the_verdict_is_that_of_the_first_that_failed_and_times_add_up(
    verdicts, verdict, exit_code
):
    found = of(*verdicts)
    assert found.verdict is verdict
    assert found.execute is not None
    assert found.execute.exit_code == exit_code
    assert found.execute.wall_time == len(verdicts)
    assert found.execute.peak_memory == len(verdicts) - 1


def test_points_are_made_by_the_cases_that_are_right():
    cases = tuple(Case(points=n) for n in (1, 2.5, 4))
    spec = a_spec(cases=cases)
    assert points_of(spec, of(OK, WRONG)) == (1, 0)
    assert score_of(spec, of(OK, WRONG, OK)) == (5, 7.5)
    assert score_of(spec, None) == (0, 7.5)
    assert score_of(a_spec(), of(OK)) is None


def test_runs_that_failed_in_other_cases_do_not_agree():
    assert agree(LinesComparator(), of(OK, WRONG, OK), of(OK, WRONG, OK, printed=b"x"))
    assert not agree(LinesComparator(), of(OK, WRONG, OK), of(OK, WRONG, WRONG))


@pytest.mark.parametrize("comparator", [DefaultComparator(), ExactComparator()])
def test_the_same_output_of_other_cases_is_another(comparator):
    def split(at):
        cases = (CaseResult(verdict=OK, stdout=(0, at)), CaseResult(verdict=OK, stdout=(at, 3)))
        return msgspec.structs.replace(of(OK, OK, printed=b"123"), cases=cases)

    assert agree(comparator, split(1), split(1))
    assert not agree(comparator, split(1), split(2))


def test_who_claims_cases_of_a_program_that_did_not_compile_agrees_with_nobody():
    honest = Result(verdict=Verdict.COMPILE_ERROR, compile=a_step_result(exit_code=1))
    liar = msgspec.structs.replace(honest, cases=(CaseResult(verdict=OK),))
    assert not agree(DefaultComparator(), honest, liar)
    assert not agree(DefaultComparator(), of(OK, WRONG), of(OK, WRONG, printed=b"x"))
    assert not agree(LinesComparator(), of(OK, SLOW, OK), of(OK, SLOW, SLOW))
    assert result_digest(of(WRONG, OK)) != result_digest(of(WRONG, WRONG))


def test_the_time_to_report_covers_all_cases_and_their_judges():
    step = a_step(limits=Limits(wall=10.0))
    judge = ProgramAnswer(execute=a_step(limits=Limits(wall=3.0)))
    cases = (Case(), Case(limits=Limits(wall=20.0)))
    task = a_task(spec=a_spec(execute=step, cases=cases, expected=judge))
    assert delay_bound(task, Policy(grace=1.0)) == 10 + 20 + 2 * 3 + 1


def test_a_template_fills_expected_outputs_and_cases():
    def held(text: str) -> Any:
        return content(text.encode())

    cases = (Case(name="{n}", stdin=held("{n}"), expected=held("{n}!")),)
    expected = LinesAnswer(text=held("is {n}"))
    checks = (CsvForm(file="{n}.csv", columns=("{n}",)),)
    new = a_new(cases=cases, expected=expected, check=checks)
    spec = fill(new, {"n": 5}).spec
    assert spec.cases == (Case(name="5", stdin=held("5"), expected=held("5!")),)
    assert spec.expected == msgspec.structs.replace(expected, text=held("is 5"))
    assert spec.check == (CsvForm(file="5.csv", columns=("{n}",)),)
