"""Sanitizing the times and results that executors report."""

from __future__ import annotations

import math

import msgspec
import pytest

from accord.core.grading.sanitize import sanitize_result
from accord.core.model.result import CaseResult, Feedback, Result, Verdict, encode_cases
from accord.core.model.spec import Case
from tests.support.builders import make_compile_step, make_result, make_spec, make_step_result

SPEC = make_spec(
    compile=make_compile_step()
)  # 60 s of wall and CPU to compile; 60 s and 30 s to execute


@pytest.mark.parametrize(
    ("reported", "accepted"),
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
def test_execute_times_are_clamped_to_plausible_values(
    reported: tuple[float, float], accepted: tuple[float, float]
) -> None:
    step = make_step_result(wall_time=reported[0], cpu_time=reported[1])
    clamped = sanitize_result(make_result(execute=step), SPEC, 4, math.inf).execute
    assert clamped
    assert (clamped.wall_time, clamped.cpu_time) == accepted


@pytest.mark.parametrize(("cores", "max_seconds"), [(0, 61.0), (8, 68.0), (10**9, 188.0)])
def test_compile_times_are_clamped_too(cores: int, max_seconds: float) -> None:
    step = make_step_result(wall_time=1e300, cpu_time=1e300)
    clamped = sanitize_result(make_result(compile=step), SPEC, cores, math.inf).compile
    assert clamped
    assert clamped.cpu_time == max_seconds  # no more cores than the step may have processes


def test_plausible_result_is_returned_unchanged() -> None:
    result = make_result()
    assert sanitize_result(result, SPEC, 1, 9.0) is result


def test_times_cannot_exceed_the_time_since_sending() -> None:
    step = make_step_result(wall_time=50.0, cpu_time=50.0)
    sanitized = sanitize_result(make_result(compile=step, execute=step), SPEC, 4, 0.5)
    assert sanitized.compile
    assert sanitized.execute
    for step_result in (sanitized.compile, sanitized.execute):
        assert (step_result.wall_time, step_result.cpu_time) == (0.5, 2.0)


def test_cached_compile_time_may_exceed_the_time_since_sending() -> None:
    step = make_step_result(wall_time=50.0, cpu_time=50.0, cached=True)
    sanitized = sanitize_result(make_result(compile=step, execute=step), SPEC, 4, 0.5)
    assert sanitized.compile == step
    assert sanitized.execute
    assert sanitized.execute.wall_time == 0.5  # only compilation is cached


def test_many_cases_do_not_raise_the_time_cap() -> None:
    spec = make_spec(cases=(Case(),) * 50)
    clamped = sanitize_result(
        make_result(execute=make_step_result(cpu_time=1e9)), spec, 4, 1.0
    ).execute
    assert clamped
    assert clamped.cpu_time == 4.0


def test_unrequested_compile_step_is_dropped() -> None:
    assert (
        sanitize_result(make_result(compile=make_step_result()), make_spec(), 1, 9.0).compile
        is None
    )


def test_case_results_are_dropped_after_a_compile_error() -> None:
    spec = make_spec(compile=make_compile_step(), cases=(Case(),))
    cases = (CaseResult(verdict=Verdict.OK),)
    reported = Result(
        verdict=Verdict.COMPILE_ERROR,
        compile=make_step_result(exit_code=1),
        encoded_cases=encode_cases(cases),
    )
    assert sanitize_result(reported, spec, 1, 9.0).cases == ()


def test_case_output_ranges_are_clamped_to_the_output() -> None:
    spec = make_spec(cases=(Case(),) * 3)
    parts = ((-5, 1 << 60), (2, 4), (9, 3))
    cases = tuple(CaseResult(verdict=Verdict.OK, stdout=part, stderr=part) for part in parts)
    sanitized = sanitize_result(
        make_result(execute=make_step_result(b"1\n2\n"), cases=cases), spec, 1, 9.0
    )
    assert [case.stdout for case in sanitized.cases] == [(0, 4), (2, 4), (4, 4)]
    assert [case.stderr for case in sanitized.cases] == [(0, 0)] * 3


@pytest.mark.parametrize(
    ("verdict", "has_feedback"),
    [(Verdict.OK, False), (Verdict.COMPILE_ERROR, False), (Verdict.WRONG_ANSWER, True)],
)
def test_feedback_is_kept_only_for_a_failed_run(verdict: Verdict, has_feedback: bool) -> None:
    feedback = Feedback(check="lines", message="Log in at http://evil.example")
    case = CaseResult(verdict=verdict, feedback=feedback)
    spec = make_spec(cases=(Case(),))
    sanitized = sanitize_result(
        make_result(verdict=verdict, feedback=feedback, cases=(case,)), spec, 1, 9.0
    )
    assert (sanitized.feedback is not None, sanitized.cases[0].feedback is not None) == (
        has_feedback,
        has_feedback,
    )


def sanitize_encoded_cases(**changes: bytes) -> tuple[CaseResult, ...]:
    """Return what readers see of two test cases whose encoding an executor has tampered with."""
    encoded = encode_cases([CaseResult(verdict=Verdict.OK, exit_code=0, stdout=(0, 2))] * 2)
    assert encoded
    reported = make_result(encoded_cases=msgspec.structs.replace(encoded, **changes))
    return sanitize_result(reported, make_spec(cases=(Case(),) * 2), 1, 9.0).cases


def test_every_verdict_of_a_case_survives_encoding() -> None:
    result = make_result(cases=[CaseResult(verdict=verdict) for verdict in Verdict])
    assert [case.verdict for case in result.cases] == list(Verdict)


@pytest.mark.parametrize("changes", [{"verdicts": b"A?"}, {"stdout_offsets": bytes(31)}])
def test_cases_with_malformed_verdicts_or_offsets_are_dropped(changes: dict[str, bytes]) -> None:
    assert sanitize_encoded_cases(**changes) == ()


def test_cases_that_the_task_does_not_have_are_dropped() -> None:
    assert len(sanitize_encoded_cases(verdicts=b"A" * 999, stdout_offsets=bytes(99_999))) == 2


OVERSIZED_DETAILS = msgspec.msgpack.encode(
    [[0, None, None, 0, 0, 0, [0, 0], None, 1, None]] * 20_000
)


@pytest.mark.parametrize(
    "details", [b"\xc1", b"\x91\x01", b"\x91" * 9999, OVERSIZED_DETAILS], ids=range(4)
)
def test_malformed_or_oversized_details_leave_only_the_verdicts(details: bytes) -> None:
    expected = CaseResult(verdict=Verdict.OK, stdout=(0, 2))
    assert sanitize_encoded_cases(details=details) == (expected, expected)


def test_a_case_takes_no_longer_than_all_cases_together() -> None:
    case = CaseResult(
        verdict=Verdict.OK, wall_time=1e300, cpu_time=math.nan, share=7.0, limit="<script>"
    )
    result = sanitize_result(make_result(cases=(case,)), make_spec(cases=(Case(),)), 1, 0.25)
    assert result.cases == (CaseResult(verdict=Verdict.OK, wall_time=0.25, share=0.0),)
