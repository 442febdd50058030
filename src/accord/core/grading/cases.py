"""Test cases: the spec and limits of each, their points, and the result that they add up to."""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Sequence
from typing import TypeVar

import msgspec

from accord.core.model.ids import Digest
from accord.core.model.limits import Limits
from accord.core.model.result import (
    CaseResult,
    Content,
    Finding,
    ManyCases,
    Result,
    StepResult,
    Verdict,
)
from accord.core.model.serialization import encode
from accord.core.model.spec import (
    CASES_INLINE,
    Case,
    Interactor,
    ProgramAnswer,
    Spec,
    Step,
)

replace = msgspec.structs.replace


# -- cases -------------------------------------------------------------------------------


_FINDINGS = 16 << 10
"""Characters of all that is said of outputs that were wrong; of what comes after, only the verdict."""
_FINDINGS_OF_MANY = 1 << 20
"""The same for the file of many cases."""


def spec_for(spec: Spec, case: Case) -> Spec:
    """Return the description of a task that has only this case."""
    step, expected = spec.execute, spec.expected
    step = replace(step, stdin=case.stdin or step.stdin, limits=case.limits or step.limits)
    if expected is not None and case.expected is not None:
        expected = replace(expected, text=case.expected)
    interactor = spec.interactor
    if case.judge_args:
        interactor = interactor and _with_args(interactor, case.judge_args)
        if isinstance(expected, ProgramAnswer):
            expected = _with_args(expected, case.judge_args)
    return replace(spec, execute=step, expected=expected, interactor=interactor, cases=())


Judge = TypeVar("Judge", ProgramAnswer, Interactor)


def _with_args(judge: Judge, more: tuple[str, ...]) -> Judge:
    step: Step = judge.execute
    return replace(judge, execute=replace(step, args=(*step.args, *more)))


def passes_of(spec: Spec) -> int:
    """Return how often the program runs at most for one case."""
    return max(getattr(spec.expected, "passes", 1), getattr(spec.interactor, "passes", 1))


def number_of_cases(spec: Spec) -> int:
    """Return how many cases a task has, wherever they lie; 0 where it is run once."""
    return spec.tests.number if spec.tests else len(spec.cases)


def limits_of(spec: Spec) -> tuple[Limits, ...]:
    """The limits of each run of the execute step; of cases that lie apart, the most that they can be."""
    if spec.tests:
        usual, own = spec.execute.limits, spec.tests.limits
        return (largest((usual, own)) if own else usual,) * spec.tests.number
    if not spec.cases:
        return (spec.execute.limits,)
    return tuple(case.limits or spec.execute.limits for case in spec.cases)


def largest(limits: Sequence[Limits]) -> Limits:
    """Return the largest of each limit."""
    fields = Limits.__struct_fields__
    return Limits(**{name: max(getattr(one, name) for one in limits) for name in fields})


def name_of(spec: Spec, index: int) -> str:
    """Return the name of a case, by its place from 0."""
    named = spec.cases[index].name if index < len(spec.cases) else ""
    return named or str(index + 1)


def points_of(spec: Spec, result: Result) -> tuple[float, ...]:
    """Return the points of each case that was run."""
    pairs = zip(spec.cases, result.cases, strict=False)  # some were not run
    return tuple(points_for(case, run) for case, run in pairs)


def points_for(case: Case, run: CaseResult) -> float:
    """Return the points of a case that was run."""
    return case.points * run.share * (run.verdict is Verdict.OK)


def score_of(spec: Spec, result: Result | None) -> tuple[float, float] | None:
    """The points that were made, and those that could be; None where there are no cases."""
    if spec.tests:
        return (result.points or 0.0) if result else 0.0, spec.tests.points
    if not spec.cases:
        return None
    made = sum(points_of(spec, result)) if result else 0.0
    return made, sum(case.points for case in spec.cases)


def points_text(points: float) -> str:
    """Points for people.

    >>> points_text(10.0), points_text(2.5), points_text(0.1 + 0.2)
    ('10', '2.5', '0.3')
    """
    return f"{points:.10g}"


def decisive(cases: Sequence[CaseResult]) -> int:
    """The place of the first that failed, else of the last."""
    failed = (n for n, case in enumerate(cases) if case.verdict is not Verdict.OK)
    return next(failed, len(cases) - 1)


def result_of_case(
    result: Result, share: float, stdout: tuple[int, int], stderr: tuple[int, int]
) -> CaseResult:
    """Return the result of a case that was run by itself. It gets that share of its points, and its outputs
    lie there in those of all.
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
        finding=result.finding,
        share=share,
    )


def result_of_cases(
    compiled: StepResult | None,
    cases: Sequence[CaseResult],
    steps: Sequence[StepResult],
    stdout: Content,
    stderr: Content,
) -> Result:
    """The one result of all that were run, of which there is at least one. ``steps`` are their runs,
    ``stdout`` and ``stderr`` what all of them printed.
    """
    first = decisive(cases)
    execute = StepResult(
        exit_code=steps[first].exit_code,
        signal=steps[first].signal,
        limit=steps[first].limit,
        raised=steps[first].raised,
        wall_time=sum(step.wall_time for step in steps),
        cpu_time=sum(step.cpu_time for step in steps),
        peak_memory=max(step.peak_memory for step in steps),
        processes=max(step.processes for step in steps),
        written=sum(step.written for step in steps),
        stdout=stdout,
        stderr=stderr,
        stdout_truncated=any(step.stdout_truncated for step in steps),
        stderr_truncated=any(step.stderr_truncated for step in steps),
    )
    return Result(
        verdict=cases[first].verdict,
        compile=compiled,
        execute=execute,
        finding=cases[first].finding,
        cases=with_few_findings(cases),
    )


def counted(result: Result) -> tuple[int, int]:
    """Return how many cases were run, and how many of them were right."""
    if result.many:
        return result.many.ran, result.many.right
    return len(result.cases), sum(case.verdict is Verdict.OK for case in result.cases)


def place_of(cases: Sequence[CaseResult], index: int) -> int:
    """Return the place of a result's case among those of the task, from 0."""
    place = cases[index].place
    return index if place is None else place


def file_of_cases(cases: Sequence[CaseResult]) -> bytes:
    """Return the file with the results of all cases."""
    return encode(with_few_findings(cases, _FINDINGS_OF_MANY))


def without_most(result: Result, cases: Sequence[CaseResult], file: Content) -> Result:
    """Return a result whose cases lie in that file. Only some of them remain in it, the failed ones first."""
    placed = [replace(case, place=place) for place, case in enumerate(cases)]
    shown = sorted(placed, key=lambda case: case.verdict is Verdict.OK)[:CASES_INLINE]
    verdicts = hashlib.sha256(" ".join(case.verdict for case in cases).encode())
    many = ManyCases(
        ran=len(cases),
        right=sum(case.verdict is Verdict.OK for case in cases),
        verdicts=Digest(verdicts.hexdigest()),
        file=file,
    )
    return replace(result, cases=with_few_findings(shown), many=many)


def with_few_findings(cases: Sequence[CaseResult], most: int = _FINDINGS) -> tuple[CaseResult, ...]:
    """The cases with no more characters of findings than that; by default, than a document should hold."""
    sizes = itertools.accumulate(_size(case.finding) for case in cases)
    return tuple(
        case if size <= most else replace(case, finding=None)
        for case, size in zip(cases, sizes, strict=True)
    )


def short_finding(finding: Finding | None) -> Finding | None:
    """A finding as an executor tells it, where it is not longer than any should be."""
    return finding if _size(finding) <= _FINDINGS else None


def _size(finding: Finding | None) -> int:
    if finding is None:
        return 0
    texts = (finding.message, finding.where, finding.expected, finding.found)
    return sum(len(text) for text in texts if text)
