"""What is believed of the times that executors report."""

from __future__ import annotations

import math

import pytest

from accord.core.grading.sanitize import bounded_result
from accord.core.model.result import CaseResult, Finding, Result, Verdict
from accord.core.model.spec import Case
from tests.support.builders import a_compile_step, a_result, a_spec, a_step_result

SPEC = a_spec(compile=a_compile_step())  # 60 s of wall and CPU to compile; 60 s and 30 s to execute


@pytest.mark.parametrize(
    ("said", "believed"),
    [
        ((2.0, 11.9), (2.0, 11.9)),
        ((2.0, 12.1), (2.0, 12.0)),  # three seconds of four cores
        ((60.0, 34.1), (60.0, 34.0)),  # its limit, and a second of each core
        ((1e300, 1e300), (70.0, 34.0)),
        ((math.inf, math.inf), (70.0, 34.0)),
        ((-1.0, -1.0), (0.0, 0.0)),
        ((math.nan, math.nan), (0.0, 0.0)),
    ],
)
def test_times_are_bounded_by_what_can_be(
    said: tuple[float, float], believed: tuple[float, float]
) -> None:
    step = a_step_result(wall_time=said[0], cpu_time=said[1])
    found = bounded_result(a_result(execute=step), SPEC, 4, math.inf).execute
    assert found
    assert (found.wall_time, found.cpu_time) == believed


@pytest.mark.parametrize(("cores", "most"), [(0, 61.0), (8, 68.0), (10**9, 188.0)])
def test_so_are_those_of_the_compile_step(cores: int, most: float) -> None:
    step = a_step_result(wall_time=1e300, cpu_time=1e300)
    found = bounded_result(a_result(compile=step), SPEC, cores, math.inf).compile
    assert found
    assert found.cpu_time == most  # no more cores than the step may have processes


def test_what_can_be_stays_the_very_result() -> None:
    result = a_result()
    assert bounded_result(result, SPEC, 1, 9.0) is result


def test_nothing_lasted_longer_than_since_it_was_sent() -> None:
    step = a_step_result(wall_time=50.0, cpu_time=50.0)
    found = bounded_result(a_result(compile=step, execute=step), SPEC, 4, 0.5)
    assert found.compile
    assert found.execute
    for one in (found.compile, found.execute):
        assert (one.wall_time, one.cpu_time) == (0.5, 2.0)


def test_a_compile_step_that_was_run_before_may_have() -> None:
    step = a_step_result(wall_time=50.0, cpu_time=50.0, cached=True)
    found = bounded_result(a_result(compile=step, execute=step), SPEC, 4, 0.5)
    assert found.compile == step
    assert found.execute
    assert found.execute.wall_time == 0.5  # no program is spared its run


def test_many_cases_are_no_more_time() -> None:
    spec = a_spec(cases=(Case(),) * 50)
    found = bounded_result(a_result(execute=a_step_result(cpu_time=1e9)), spec, 4, 1.0).execute
    assert found
    assert found.cpu_time == 4.0


def test_a_compile_step_that_was_not_asked_for_is_left_out() -> None:
    assert bounded_result(a_result(compile=a_step_result()), a_spec(), 1, 9.0).compile is None


def test_a_program_that_was_not_run_was_run_for_no_case() -> None:
    spec = a_spec(compile=a_compile_step(), cases=(Case(),))
    cases = (CaseResult(verdict=Verdict.OK),)
    said = Result(verdict=Verdict.COMPILE_ERROR, compile=a_step_result(exit_code=1), cases=cases)
    assert bounded_result(said, spec, 1, 9.0).cases == ()


def test_the_output_of_a_case_lies_within_that_of_all() -> None:
    spec = a_spec(cases=(Case(),) * 3)
    parts = ((-5, 1 << 60), (2, 4), (9, 3))
    cases = tuple(CaseResult(verdict=Verdict.OK, stdout=part, stderr=part) for part in parts)
    found = bounded_result(a_result(execute=a_step_result(b"1\n2\n"), cases=cases), spec, 1, 9.0)
    assert [case.stdout for case in found.cases] == [(0, 4), (2, 4), (4, 4)]
    assert [case.stderr for case in found.cases] == [(0, 0)] * 3


@pytest.mark.parametrize(
    ("verdict", "told"),
    [(Verdict.OK, False), (Verdict.RUNTIME_ERROR, False), (Verdict.WRONG_ANSWER, True)],
)
def test_only_of_a_wrong_output_it_is_told_what_is_wrong(verdict: Verdict, told: bool) -> None:
    finding = Finding(check="lines", message="Log in at http://evil.example")
    case = CaseResult(verdict=verdict, finding=finding)
    spec = a_spec(cases=(Case(),))
    found = bounded_result(a_result(verdict=verdict, finding=finding, cases=(case,)), spec, 1, 9.0)
    assert (found.finding is not None, found.cases[0].finding is not None) == (told, told)
