"""Test cases: the spec and limits of each, their points, and their combined result.

The results of test cases are spilled to a blob if they are too many for the task's document.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Mapping, Sequence

import msgspec

from accord.core.grading.checks import MAX_FEEDBACK_CHARS
from accord.core.model.ids import Digest
from accord.core.model.limits import Limits
from accord.core.model.result import (
    CaseResult,
    Content,
    Feedback,
    Result,
    SpilledCases,
    StepResult,
    Verdict,
    combine_isolations,
    encode_cases,
    limit_total_feedback,
    sanitize_cases,
)
from accord.core.model.serialization import Decoder, encode
from accord.core.model.spec import (
    MAX_INLINE_CASES,
    Case,
    CasePackRef,
    CustomChecker,
    ExpectedKattis,
    Interactor,
    Spec,
    Step,
)

replace = msgspec.structs.replace


# -- cases -------------------------------------------------------------------------------


MAX_TIMEOUTS_CHECK = "max_timeouts"
"""The ``check`` of a task's feedback if ``max_timeouts`` or ``max_initial_timeouts`` has ended it."""
TOTAL_TIMEOUT_CHECK = "total_timeout"
"""The ``check`` of the feedback on the first test case that ``total_timeout`` has kept from running."""
MAX_TIMEOUTS_MESSAGE = "Too many tests timed out, so the rest were not run and count as failed."
_MAX_SPILLED_FEEDBACK_CHARS = 1 << 20
"""The maximum total length of the feedback in test case results that are spilled: stored in a blob,
because they are too many for the task's document.
"""
_decode_spilled_cases = Decoder(tuple[CaseResult, ...])


def spec_for_case(spec: Spec, case: Case) -> Spec:
    """Return the spec that runs only this test case."""
    step = spec.execute
    expected = spec.expected
    # If the test case has ``test`` code that calls the program, that code replaces its input.
    stdin = case.test or case.stdin or step.stdin
    step = replace(step, stdin=stdin, limits=case.limits or step.limits)
    if case.args:
        step = replace(step, args=(*step.args, *case.args))
    if expected is not None and case.expected is not None:
        expected = replace(expected, text=case.expected)
    interactor = spec.interactor
    if case.checker_args:
        interactor = interactor and _with_args(interactor, case.checker_args)
        if isinstance(expected, CustomChecker):
            expected = _with_args(expected, case.checker_args)
        elif isinstance(expected, ExpectedKattis):
            expected = replace(expected, args=(*expected.args, *case.checker_args))
    return replace(spec, execute=step, expected=expected, interactor=interactor, cases=())


def _with_args[CheckerT: (CustomChecker, Interactor)](
    checker: CheckerT, extra_args: tuple[str, ...]
) -> CheckerT:
    step: Step = checker.execute
    return replace(checker, execute=replace(step, args=(*step.args, *extra_args)))


def find_identical_cases(spec: Spec) -> list[list[int]]:
    """Return, for each test case, the indexes of all test cases that give the same result,
    including its own.
    """
    # A testlib checker's score is stored only as a fraction of the points, so test cases with different
    # points cannot share a result.
    needs_points = any(
        getattr(p, "protocol", "") == "testlib" for p in (spec.expected, spec.interactor)
    )

    # Each test case has a directory of output files, which only its own run fills.
    checked_file = spec.expected.file if spec.expected else ""
    if any(pattern != checked_file for pattern in spec.outputs):
        return [[index] for index in range(len(spec.cases))]

    by_key: dict[object, list[int]] = {}
    identical = []
    for index, case in enumerate(spec.cases):
        files = tuple(case.files.items())
        contents = (case.stdin, case.expected, case.test, files)
        key = (
            contents,
            case.limits,
            case.checker_args,
            case.args,
            case.exit_code,
            case.unisolated,
            case.interface,
            case.write_back,
        )
        identical.append(by_key.setdefault((key, needs_points and case.points), []))
        identical[-1].append(index)
    return identical


def max_passes(spec: Spec) -> int:
    """Return the maximum number of runs of the program for one test case."""
    return max(getattr(spec.expected, "passes", 1), getattr(spec.interactor, "passes", 1))


def number_of_cases(spec: Spec) -> int:
    """Return the number of test cases, which may be 0.

    They are either in the spec itself or in a pack.
    """
    return spec.case_pack.case_count if spec.case_pack else len(spec.cases)


def limits_per_run(spec: Spec) -> tuple[Limits, ...]:
    """Return the limits of each run of the execute step. For a pack, these are upper bounds."""
    if spec.case_pack:
        return (_max_pack_limits(spec, spec.case_pack),) * spec.case_pack.case_count
    if not spec.cases:
        return (spec.execute.limits,)
    return tuple(case.limits or spec.execute.limits for case in spec.cases)


def count_runs_by_limits(spec: Spec) -> Mapping[Limits, int]:
    """Return how often each value occurs in ``limits_per_run``. For a pack this takes constant time."""
    if spec.case_pack:
        return {_max_pack_limits(spec, spec.case_pack): spec.case_pack.case_count}
    return Counter(limits_per_run(spec)) if spec.cases else {spec.execute.limits: 1}


def _max_pack_limits(spec: Spec, pack: CasePackRef) -> Limits:
    default = spec.execute.limits
    return fieldwise_max((default, pack.limits)) if pack.limits else default


def fieldwise_max(limits: Sequence[Limits]) -> Limits:
    """Return the maximum of each limit."""
    fields = Limits.__struct_fields__
    return Limits(**{name: max(getattr(item, name) for item in limits) for name in fields})


def case_name(spec: Spec, index: int) -> str:
    """Return the name of the test case at a zero-based index. It defaults to the one-based number."""
    name = spec.cases[index].name if index < len(spec.cases) else ""
    return name or str(index + 1)


def points_per_case(spec: Spec, result: Result) -> tuple[float, ...]:
    """Return the points earned by each test case that ran."""
    pairs = zip(spec.cases, result.cases, strict=False)  # not every test case may have run
    return tuple(case_points(case, run) for case, run in pairs)


def case_points(case: Case, run: CaseResult) -> float:
    """Return the points earned by one test case."""
    return case.points * run.share if run.verdict is Verdict.OK else 0.0


def score_of(spec: Spec, result: Result | None) -> tuple[float | None, float] | None:
    """Return (points earned, maximum points), or None if the task has no test cases.

    The points are None if an autograder gave none, or if they were redacted.
    """
    if spec.case_pack:
        return result.points if result else 0.0, spec.case_pack.points
    if not spec.cases:
        return None
    earned = sum(points_per_case(spec, result)) if result else 0.0
    return earned, sum(case.points for case in spec.cases)


def format_points(points: float) -> str:
    """Format points for display.

    >>> format_points(10.0), format_points(2.5), format_points(0.1 + 0.2)
    ('10', '2.5', '0.3')
    """
    return f"{points:.10g}"


def deciding_case_index(cases: Sequence[CaseResult], verdict: Verdict) -> int | None:
    """Return the index of the first test case with this verdict, or of the last if the verdict is ok.

    Return None if no test case has the verdict, which the rules of a test group can cause.
    """
    matching = [n for n, case in enumerate(cases) if case.verdict is verdict]
    if not matching:
        return None
    return matching[-1] if verdict is Verdict.OK else matching[0]


def make_case_result(
    result: Result, share: float, stdout: tuple[int, int], stderr: tuple[int, int], runs: int = 1
) -> CaseResult:
    """Convert the result of a single run to a test case's result.

    ``share`` is the fraction of its points. ``stdout`` and ``stderr`` are its offsets in the combined
    output.
    """
    step = result.execute or StepResult()
    return CaseResult(
        verdict=result.verdict,
        exit_code=step.exit_code,
        signal=step.signal,
        limit=step.limit,
        wall_time=step.wall_time,
        cpu_time=step.cpu_time,
        peak_memory=step.peak_memory,
        stdout=stdout,
        stderr=stderr,
        feedback=result.feedback,
        share=share,
        runs=runs,
        test_isolation=result.test_isolation,
    )


def combine_case_results(
    compiled: StepResult | None,
    cases: Sequence[CaseResult],
    steps: Sequence[StepResult],
    stdout: Content,
    stderr: Content,
    verdict: Verdict | None = None,
) -> Result:
    """Combine the results of one or more test cases.

    ``steps`` are their runs. ``stdout`` and ``stderr`` are their concatenated output. The
    ``verdict`` defaults to that of the first failed test case.
    """
    failures = (case.verdict for case in cases if case.verdict is not Verdict.OK)
    verdict = verdict or next(failures, Verdict.OK)

    deciding = deciding_case_index(cases, verdict)
    # A test case may expect another exit code than 0, but the task as a whole has then succeeded.
    deciding_step = StepResult(exit_code=0)
    if deciding is not None and verdict is not Verdict.OK:
        deciding_step = steps[deciding]

    execute = StepResult(
        exit_code=deciding_step.exit_code,
        signal=deciding_step.signal,
        limit=deciding_step.limit,
        exception=deciding_step.exception,
        wall_time=sum(step.wall_time for step in steps),
        cpu_time=sum(step.cpu_time for step in steps),
        peak_memory=max(step.peak_memory for step in steps),
        processes=max(step.processes for step in steps),
        bytes_written=sum(step.bytes_written for step in steps),
        stdout=stdout,
        stderr=stderr,
        stdout_truncated=any(step.stdout_truncated for step in steps),
        stderr_truncated=any(step.stderr_truncated for step in steps),
    )
    return Result(
        verdict=verdict,
        compile=compiled,
        execute=execute,
        feedback=None if deciding is None else cases[deciding].feedback,
        encoded_cases=encode_cases(limit_total_feedback(cases)),
        test_isolation=combine_isolations(c.test_isolation for c in cases if c.test_isolation),
    )


def has_too_many_timeouts(spec: Spec, timeout_count: int, *, has_passed: bool) -> bool:
    """Return whether the remaining test cases are skipped. ``has_passed`` is true if any has passed."""
    limits = (spec.max_timeouts, None if has_passed else spec.max_initial_timeouts)
    return any(timeout_count >= limit for limit in limits if limit)


def add_note(result: Result, check: str, note: str) -> Result:
    """Return a combined result whose feedback has this ``check``, and ends with a note on the whole run."""
    feedback = result.feedback or Feedback(check="", message="")
    first_failure = feedback.message[: MAX_FEEDBACK_CHARS - len(note) - 1]
    message = f"{first_failure} {note}".lstrip()
    return replace(result, feedback=replace(feedback, check=check, message=message))


def count_cases(result: Result) -> tuple[int, int]:
    """Return (test cases run, test cases passed)."""
    if result.spilled_cases:
        return result.spilled_cases.ran, result.spilled_cases.passed
    return len(result.cases), sum(case.verdict is Verdict.OK for case in result.cases)


def spec_index_of(cases: Sequence[CaseResult], index: int) -> int:
    """Return the zero-based index in the spec of the test case whose result is ``cases[index]``."""
    spec_index = cases[index].index
    return index if spec_index is None else spec_index


def encode_case_results(cases: Sequence[CaseResult]) -> bytes:
    """Encode all test case results for spilling to a blob."""
    return encode(limit_total_feedback(cases, _MAX_SPILLED_FEEDBACK_CHARS))


def decode_case_results(data: bytes, result: Result) -> tuple[CaseResult, ...]:
    """Decode and sanitize the spilled test case results of ``result``. Raises Corrupt."""
    cases = _decode_spilled_cases(data)[: count_cases(result)[0]]
    return sanitize_cases(cases, result.execute or StepResult(), _MAX_SPILLED_FEEDBACK_CHARS)


def spill_case_results(
    result: Result, cases: Sequence[CaseResult], file: Content, kept_samples: int = 0
) -> Result:
    """Return a result that refers to ``file`` for its test cases, and keeps only some inline, failures
    first.

    The spec's first ``kept_samples`` test cases precede even those. Otherwise the number of missing
    samples would tell a submitter how many hidden test cases have failed.
    """
    indexed = [replace(case, index=spec_index_of(cases, n)) for n, case in enumerate(cases)]
    indexed.sort(key=lambda case: ((case.index or 0) >= kept_samples, case.verdict is Verdict.OK))
    inline = indexed[:MAX_INLINE_CASES]
    verdicts = hashlib.sha256(" ".join(case.verdict for case in cases).encode())
    spilled = SpilledCases(
        ran=len(cases),
        passed=sum(case.verdict is Verdict.OK for case in cases),
        verdicts=Digest(verdicts.hexdigest()),
        file=file,
    )
    return replace(
        result, encoded_cases=encode_cases(limit_total_feedback(inline)), spilled_cases=spilled
    )
