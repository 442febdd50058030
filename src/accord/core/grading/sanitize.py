"""Validate and clamp a result before it is stored, since the executor may be a volunteer's machine.

Credit, statistics and web pages all rely on the times that the executor reports.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TypeVar

import msgspec

from accord.core.grading.cases import (
    drop_oversized_feedback,
    limit_total_feedback,
    limits_per_run,
    number_of_cases,
)
from accord.core.model.failures import truncate_exception_info
from accord.core.model.globs import compile_globs
from accord.core.model.limits import Limits
from accord.core.model.result import (
    CaseResult,
    Content,
    Feedback,
    Result,
    SpilledCases,
    StepResult,
    Verdict,
)
from accord.core.model.spec import (
    MAX_INLINE_CASES,
    Spec,
)

replace = msgspec.structs.replace


# -- plausibility limits -------- --------------------------------------------------------


TimedT = TypeVar("TimedT", StepResult, CaseResult, StepResult | None)

_CHECK_VERDICTS = (Verdict.WRONG_ANSWER, Verdict.FORMAT_ERROR)

WALL_SLACK_SECONDS = 10.0
"""A loaded machine may take this long to stop a run at its wall limit."""
CPU_SLACK_SECONDS = 1.0
"""Each core may run this long before a limit is noticed or the clock is started."""


def sanitize_result(result: Result, spec: Spec, cores: int, elapsed: float) -> Result:
    """Clamp a result to what a machine with ``cores`` cores can have produced in ``elapsed`` seconds.

    Wall time is limited by the wall limit and by ``elapsed``, the time since the replica was sent. CPU
    time is limited by the CPU limit and by the wall time on all cores. Negative and NaN values become 0.
    The same applies to each test case.

    Test cases, a compile step and files that the spec did not ask for are dropped, as are all test cases
    if the program did not run. Feedback and the test cases' output offsets are limited too.
    """
    runs = limits_per_run(spec)
    compiled = None
    if spec.compile and result.compile:
        # Cached times are from an earlier run.
        compile_elapsed = math.inf if result.compile.cached else elapsed
        limits = (spec.compile.limits,)
        compiled = _truncate_exception(_clamp_times(result.compile, limits, cores, compile_elapsed))
    # Test cases run in parallel, but their times add up.
    concurrency = min(len(runs), max(1, cores))
    cores_per_run = -(-cores // concurrency)  # rounded up
    executed = _truncate_exception(
        _clamp_times(result.execute, runs, cores_per_run, elapsed * concurrency)
    )
    feedback = _sanitize_feedback(result)
    output_files = _requested_files(result.output_files, spec)
    points = _clamp(result.points or 0.0, spec.case_pack.points) if spec.case_pack else None
    spilled = _sanitize_spilled_cases(result.spilled_cases, len(runs))
    unchanged = (
        points == result.points
        and spilled is result.spilled_cases
        and compiled is result.compile
        and executed is result.execute
        and feedback is result.feedback
        and output_files is result.output_files
    )
    if unchanged and not result.cases:
        return result
    reported_cases = result.cases[:MAX_INLINE_CASES] if number_of_cases(spec) and executed else ()
    cases_with_limits = zip(reported_cases, runs, strict=False)
    cases = limit_total_feedback(
        [
            _sanitize_case(_clamp_times(case, (limits,), cores, elapsed), executed)
            for case, limits in cases_with_limits
        ]
    )
    return replace(
        result,
        compile=compiled,
        execute=executed,
        feedback=feedback,
        cases=cases,
        output_files=output_files,
        points=points,
        spilled_cases=spilled,
    )


def _sanitize_spilled_cases(spilled: SpilledCases | None, case_count: int) -> SpilledCases | None:
    """Drop an unexpected summary, and count no test case as passed if its numbers are impossible."""
    if spilled is None or case_count <= MAX_INLINE_CASES:
        return None
    is_consistent = 0 <= spilled.passed <= spilled.ran <= case_count
    return spilled if is_consistent else replace(spilled, ran=case_count, passed=0)


def _requested_files(files: Mapping[str, Content], spec: Spec) -> Mapping[str, Content]:
    """Return the files that match ``outputs``. Each test case's files are in their own directory."""
    if not files:
        return files
    matches = compile_globs(spec.outputs)
    has_cases = number_of_cases(spec) > 0
    requested = {
        path: file
        for path, file in files.items()
        if matches(path.partition("/")[2] if has_cases else path)
    }
    return files if len(requested) == len(files) else requested


def _sanitize_feedback(result: Result | CaseResult) -> Feedback | None:
    """Keep feedback only for a failed check, a partial score, or a time limit, which an interactor
    explains.
    """
    is_partial = isinstance(result, CaseResult) and result.share < 1
    timed_out = result.verdict is Verdict.TIME_LIMIT
    return (
        drop_oversized_feedback(result.feedback)
        if is_partial or timed_out or result.verdict in _CHECK_VERDICTS
        else None
    )


def _sanitize_case(case: CaseResult, step: StepResult | None) -> CaseResult:
    """Clamp a test case's output offsets, share and index, and sanitize its feedback."""
    if step is None:
        return case
    stdout, stderr = (
        _clamp_offsets(case.stdout, step.stdout),
        _clamp_offsets(case.stderr, step.stderr),
    )
    share = case.share if 0 <= case.share <= 1 else 0.0  # also catches NaN
    index = None if case.index is None else max(0, case.index)
    return replace(
        case,
        stdout=stdout,
        stderr=stderr,
        feedback=_sanitize_feedback(case),
        share=share,
        index=index,
    )


def _clamp_offsets(offsets: tuple[int, int], stream: Content) -> tuple[int, int]:
    start = min(max(offsets[0], 0), stream.size)
    return start, min(max(offsets[1], start), stream.size)


def _truncate_exception(step: StepResult | None) -> StepResult | None:
    if step is None or step.exception is None:
        return step
    return replace(step, exception=truncate_exception_info(step.exception))


def _clamp_times(result: TimedT, runs: Sequence[Limits], cores: int, elapsed: float) -> TimedT:
    """Clamp the wall and CPU time of a result that covers ``runs``, given as the limits of each."""
    if result is None:
        return result
    wall = _clamp(
        result.wall_time, min(elapsed, sum(limits.wall + WALL_SLACK_SECONDS for limits in runs))
    )
    busy = min(elapsed, wall + CPU_SLACK_SECONDS * len(runs))
    cpu = _clamp(result.cpu_time, _max_cpu_seconds(busy, runs, cores))
    if wall == result.wall_time and cpu == result.cpu_time:
        return result
    return replace(result, wall_time=wall, cpu_time=cpu)


def _max_cpu_seconds(busy: float, runs: Sequence[Limits], cores: int) -> float:
    """Return the highest plausible CPU time. ``cores`` is self-reported, so the process limit caps it."""
    parallelism = [max(1, min(cores, limits.processes)) for limits in runs]
    allowed = sum(
        limits.cpu + CPU_SLACK_SECONDS * n for limits, n in zip(runs, parallelism, strict=True)
    )
    return min(busy * max(parallelism), allowed)


def _clamp(value: float, maximum: float) -> float:
    return min(value, maximum) if value > 0 else 0.0
