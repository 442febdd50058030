"""Validate and clamp a reported result before it is stored, because its executor may be untrusted.

Credit, statistics and web pages all rely on the times that the executor reports.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

import msgspec

from accord.core.grading.autograder import MAX_SCORE, has_autograder
from accord.core.grading.cases import count_runs_by_limits, number_of_cases
from accord.core.grading.groups import MAX_GROUPS, MAX_POINTS
from accord.core.model.exception_records import truncate_exception_info
from accord.core.model.globs import compile_globs
from accord.core.model.limits import Limits
from accord.core.model.result import (
    EMPTY_CONTENT,
    MAX_VERSION_CHARS,
    STDOUT_OFFSETS_FORMAT,
    VERDICT_BY_CODE,
    Content,
    EncodedCases,
    Result,
    SpilledCases,
    StepResult,
    clamp,
    sanitize_feedback,
    sanitize_test_isolation,
)
from accord.core.model.spec import (
    ISOLATION_LEVELS,
    MAX_INLINE_CASES,
    CasePackRef,
    Spec,
)

replace = msgspec.structs.replace


# -- plausibility limits -----------------------------------------------------------------


_MAX_CASE_DETAILS_BYTES = 128 << 10
"""The size limit of the inline details of test case results. It is enough for ``MAX_INLINE_CASES``
test cases with the maximum feedback.
"""
_MAX_SPILLED_CASES_BYTES = 8 << 20
"""The size limit of test case results that are stored in a blob. It is enough for ``MAX_CASES``
test cases with the maximum feedback.
"""
_VERDICT_CODES = bytes(VERDICT_BY_CODE)

WALL_SLACK_SECONDS = 10.0
"""A loaded machine may take this long to stop a run at its wall limit."""
CPU_SLACK_SECONDS = 1.0
"""The CPU time per core that a run may use beyond its limit, because measuring starts late and
limits are enforced with a delay.
"""


def sanitize_result(result: Result, spec: Spec, cores: int, elapsed: float) -> Result:
    """Clamp a result to what a machine with ``cores`` cores can have produced in ``elapsed`` seconds.

    Wall time is limited by the wall limit and by ``elapsed``, the time since the task was sent to
    the executor. CPU time is limited by the CPU limit and by the wall time on all cores. Negative
    and NaN values become 0.

    Test cases, a compile step and files that the spec did not ask for are dropped, as are all test cases
    if the program did not run. Feedback is limited too. Test case results are only limited in size here;
    ``Result.cases`` clamps them when they are read.
    """
    result = _limit_toolchain(result)
    if result.isolation not in (None, *ISOLATION_LEVELS):
        result = replace(result, isolation=None)

    runs = count_runs_by_limits(spec)
    run_count = sum(runs.values())
    compiled = None
    if spec.compile and result.compile:
        # Cached times are from an earlier run.
        compile_elapsed = math.inf if result.compile.cached else elapsed
        limits = {spec.compile.limits: 1}
        compiled = _truncate_exception(_clamp_times(result.compile, limits, cores, compile_elapsed))

    # Test cases run in parallel, but their times add up.
    concurrency = min(run_count, max(1, cores))
    cores_per_run = (cores + concurrency - 1) // concurrency  # rounded up
    executed = _truncate_exception(
        _clamp_times(result.execute, runs, cores_per_run, elapsed * concurrency)
    )

    feedback = sanitize_feedback(result.feedback, result.verdict)
    test_isolation = sanitize_test_isolation(result.test_isolation)
    output_files = _requested_files(result.output_files, spec)
    pack = spec.case_pack
    points = _sanitize_points(result.points, pack, spec) if pack else None
    group_points = {
        position: clamp(score, MAX_POINTS)
        for position, score in result.group_points.items()
        if pack and 0 <= position < MAX_GROUPS
    }

    spilled = _sanitize_spilled_cases(result.spilled_cases, run_count)
    cases = _limit_cases(result.encoded_cases, number_of_cases(spec) if executed else 0)

    unchanged = (
        points == result.points
        and group_points == result.group_points
        and spilled is result.spilled_cases
        and cases is result.encoded_cases
        and compiled is result.compile
        and executed is result.execute
        and feedback is result.feedback
        and test_isolation is result.test_isolation
        and output_files is result.output_files
    )
    if unchanged:
        return result
    return replace(
        result,
        compile=compiled,
        execute=executed,
        feedback=feedback,
        test_isolation=test_isolation,
        encoded_cases=cases,
        output_files=output_files,
        points=points,
        group_points=group_points,
        spilled_cases=spilled,
    )


def _sanitize_points(points: float | None, pack: CasePackRef, spec: Spec) -> float | None:
    if has_autograder(spec):
        return points if points is not None and abs(points) <= MAX_SCORE else None
    return clamp(points or 0.0, pack.score_limit or pack.points)


def _limit_cases(cases: EncodedCases | None, case_count: int) -> EncodedCases | None:
    """Keep at most ``case_count`` test cases. Drop all if a verdict is unknown or offsets are missing."""
    if cases is None:
        return None
    verdicts = cases.verdicts[: min(case_count, MAX_INLINE_CASES)]
    offset_bytes = len(verdicts) * STDOUT_OFFSETS_FORMAT.size
    has_unknown_verdict = bool(verdicts.translate(None, delete=_VERDICT_CODES))
    if not verdicts or has_unknown_verdict or len(cases.stdout_offsets) < offset_bytes:
        return None
    limited = EncodedCases(
        verdicts=verdicts,
        stdout_offsets=cases.stdout_offsets[:offset_bytes],
        details=cases.details if len(cases.details) <= _MAX_CASE_DETAILS_BYTES else b"",
    )
    return cases if limited == cases else limited


def _sanitize_spilled_cases(spilled: SpilledCases | None, case_count: int) -> SpilledCases | None:
    """Validate the summary of test case results that are stored in a blob.

    Return None if the task has too few test cases to need one. If its numbers are impossible, no test
    case counts as passed.
    """
    if spilled is None or case_count <= MAX_INLINE_CASES:
        return None
    if spilled.file.size > _MAX_SPILLED_CASES_BYTES:
        spilled = replace(spilled, file=EMPTY_CONTENT)
    is_consistent = 0 <= spilled.passed <= spilled.ran <= case_count
    return spilled if is_consistent else replace(spilled, ran=case_count, passed=0)


def _requested_files(files: Mapping[str, Content], spec: Spec) -> Mapping[str, Content]:
    """Return the files that match ``outputs``. Each test case's files are in their own directory."""
    # A warm worker names its output files itself.
    if not files or spec.warm_worker:
        return files
    matches = compile_globs(spec.outputs)
    has_cases = number_of_cases(spec) > 0
    requested = {
        path: file
        for path, file in files.items()
        if matches(path.partition("/")[2] if has_cases else path)
    }
    return files if len(requested) == len(files) else requested


def _truncate_exception(step: StepResult | None) -> StepResult | None:
    if step is None or step.exception is None:
        return step
    return replace(step, exception=truncate_exception_info(step.exception))


def _clamp_times(
    result: StepResult | None, runs: Mapping[Limits, int], cores: int, elapsed: float
) -> StepResult | None:
    """Clamp the total wall and CPU time of several runs. ``runs`` maps each set of limits to the
    number of runs that had it.
    """
    if result is None:
        return result
    max_wall = sum(count * (limits.wall + WALL_SLACK_SECONDS) for limits, count in runs.items())
    wall = clamp(result.wall_time, min(elapsed, max_wall))
    busy = min(elapsed, wall + CPU_SLACK_SECONDS * sum(runs.values()))
    cpu = clamp(result.cpu_time, _max_cpu_seconds(busy, runs, cores))
    if wall == result.wall_time and cpu == result.cpu_time:
        return result
    return replace(result, wall_time=wall, cpu_time=cpu)


def _max_cpu_seconds(busy: float, runs: Mapping[Limits, int], cores: int) -> float:
    """Return the highest plausible CPU time. ``cores`` is self-reported, so the process limit caps it."""
    parallelism = [max(1, min(cores, limits.processes)) for limits in runs]
    allowed = sum(
        count * (limits.cpu + CPU_SLACK_SECONDS * n)
        for (limits, count), n in zip(runs.items(), parallelism, strict=True)
    )
    return min(busy * max(parallelism), allowed)


def _limit_toolchain(result: Result) -> Result:
    """Drop a toolchain whose description is longer than any that an honest executor reports."""
    texts = msgspec.structs.astuple(result.toolchain) if result.toolchain else ()
    if any(len(text) > MAX_VERSION_CHARS for text in texts):
        return replace(result, toolchain=None)
    return result
