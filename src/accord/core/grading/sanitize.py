"""Bound and validate a result from an executor, which may be a volunteer's machine, before it is stored."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TypeVar

import msgspec

from accord.core.grading.cases import limits_of, number_of_cases, short_finding, with_few_findings
from accord.core.model.failures import bounded_record
from accord.core.model.globs import matcher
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
from accord.core.model.spec import (
    CASES_INLINE,
    Spec,
)

replace = msgspec.structs.replace


# -- what is believed of a result --------------------------------------------------------


Found = TypeVar("Found", StepResult, CaseResult, StepResult | None)

_OF_CHECKS = (Verdict.WRONG_ANSWER, Verdict.FORMAT_ERROR)

LATE = 10.0
"""Seconds for which a run may last beyond its wall limit: until a loaded machine has ended it."""
OVERRUN = 1.0
"""Seconds for which each core may have run before a limit was noticed or a clock began."""


def bounded_result(result: Result, spec: Spec, cores: int, passed: float) -> Result:
    """Return the result with times that a machine of so many cores can have taken for these steps: wall time
    by the wall limit and by the seconds that have ``passed`` since it was sent, processor time by the wall
    time on all cores and by its own limit.

    What is negative or no number is 0; so it is for each case, of which there are no more than were
    asked for, and none where the program was not run. A compile step and files that were not asked for
    are left out. What was found amiss is bounded too, and so is where the output of each case lies.
    """
    runs = limits_of(spec)
    compiled = None
    if spec.compile and result.compile:
        since = math.inf if result.compile.cached else passed  # its times are of an earlier run
        limits = (spec.compile.limits,)
        compiled = _with_short_record(_bounded(result.compile, limits, cores, since))
    at_once = min(len(runs), max(1, cores))  # cases run beside each other, and their times add up
    each = -(-cores // at_once)  # cores for one of them
    executed = _with_short_record(_bounded(result.execute, runs, each, passed * at_once))
    told = _amiss(result)
    kept = _asked_for(result.kept, spec)
    points = _within(result.points or 0.0, spec.tests.points) if spec.tests else None
    many = _many(result.many, len(runs))
    same = (
        points == result.points
        and many is result.many
        and compiled is result.compile
        and executed is result.execute
        and told is result.finding
        and kept is result.kept
    )
    if same and not result.cases:
        return result
    ran = result.cases[:CASES_INLINE] if number_of_cases(spec) and executed else ()
    found = zip(ran, runs, strict=False)
    cases = with_few_findings(
        [_placed(_bounded(case, (limits,), cores, passed), executed) for case, limits in found]
    )
    return replace(
        result,
        compile=compiled,
        execute=executed,
        finding=told,
        cases=cases,
        kept=kept,
        points=points,
        many=many,
    )


def _many(told: ManyCases | None, cases: int) -> ManyCases | None:
    """Return the numbers of cases as far as they can be true."""
    if told is None or cases <= CASES_INLINE:
        return None
    sound = 0 <= told.right <= told.ran <= cases
    return told if sound else replace(told, ran=cases, right=0)


def _asked_for(kept: Mapping[str, Content], spec: Spec) -> Mapping[str, Content]:
    """Return the files that match ``outputs``; those of a case lie in a folder of its own."""
    if not kept:
        return kept
    asked = matcher(spec.outputs)
    apart = number_of_cases(spec) > 0
    found = {p: c for p, c in kept.items() if asked(p.partition("/")[2] if apart else p)}
    return kept if len(found) == len(kept) else found


def _amiss(ended: Result | CaseResult) -> Finding | None:
    """Return what a check found, if the verdict is that of a check, or only a part is right. An interactor
    also says why a program has hit its time limit.
    """
    partly = isinstance(ended, CaseResult) and ended.share < 1
    waited = ended.verdict is Verdict.TIME_LIMIT
    return short_finding(ended.finding) if partly or waited or ended.verdict in _OF_CHECKS else None


def _placed(case: CaseResult, step: StepResult | None) -> CaseResult:
    """Return the case with its output within that of all of them, and only such a finding."""
    if step is None:
        return case
    stdout, stderr = (
        _within_stream(case.stdout, step.stdout),
        _within_stream(case.stderr, step.stderr),
    )
    share = case.share if 0 <= case.share <= 1 else 0.0  # it may be no number
    place = None if case.place is None else max(0, case.place)
    return replace(
        case, stdout=stdout, stderr=stderr, finding=_amiss(case), share=share, place=place
    )


def _within_stream(part: tuple[int, int], whole: Content) -> tuple[int, int]:
    begin = min(max(part[0], 0), whole.size)
    return begin, min(max(part[1], begin), whole.size)


def _with_short_record(step: StepResult | None) -> StepResult | None:
    """Return the step with a record of its exception that is no larger than any should be."""
    if step is None or step.raised is None:
        return step
    return replace(step, raised=bounded_record(step.raised))


def _bounded(found: Found, runs: Sequence[Limits], cores: int, passed: float) -> Found:
    """Return the times of one or several runs of a step, each with its limits."""
    if found is None:
        return found
    wall = _within(found.wall_time, min(passed, sum(limits.wall + LATE for limits in runs)))
    busy = min(passed, wall + OVERRUN * len(runs))
    cpu = _within(found.cpu_time, _most_cpu(busy, runs, cores))
    if wall == found.wall_time and cpu == found.cpu_time:
        return found
    return replace(found, wall_time=wall, cpu_time=cpu)


def _most_cpu(busy: float, runs: Sequence[Limits], cores: int) -> float:
    """Return the most processor time that can be true. The number of cores is the executor's word too; of
    its processes we know.
    """
    at_once = [max(1, min(cores, limits.processes)) for limits in runs]
    allowed = sum(limits.cpu + OVERRUN * n for limits, n in zip(runs, at_once, strict=True))
    return min(busy * max(at_once), allowed)


def _within(seconds: float, most: float) -> float:
    return min(seconds, most) if seconds > 0 else 0.0
