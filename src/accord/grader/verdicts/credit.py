"""Counts the tests that programs pass.

Tests may depend on each other, so only a run of all of them together decides whether a program passes. For
partial credit, a program that fails gets a second task, in which each test runs by itself. Tests that always
run by themselves, such as inputs and outputs, need only that second kind of task.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from accord.core.grading.cases import MAX_TIMEOUTS_MESSAGE
from accord.core.model.limits import MIN_LIMITS
from accord.grader.options import TaskOptions
from accord.grader.tasks.builder import ProgramToJudge
from accord.grader.tasks.kinds.base import Stage
from accord.grader.verdicts.outcomes import SampleResult
from accord.grader.verdicts.runs import CaseRun, Run

_TOTAL_TIMEOUT_MESSAGE = (
    "The reply has used up its total_timeout, so any further tests count as failed."
)
_SKIPPED_VERDICT = "skipped"


class GradedTest(msgspec.Struct, frozen=True):
    """How a reply has done in one test."""

    index: int
    """The test's position in the row, from 0. Public tests come before private ones."""
    verdict: str
    """``ok``, ``skipped`` if the test has skipped itself, or a verdict such as ``wrong_answer``."""
    score: float
    """From 0 to 1. With the verdict ``ok``, it is below 1 only if a checker awards points."""


class Credit(msgspec.Struct, frozen=True, kw_only=True):
    """What a program has earned. Its two numbers of tests are equal exactly if it has passed."""

    run: Run
    """Its first task, which decides its status."""
    tests: tuple[GradedTest, ...]
    passed: int
    total: int
    cpu_seconds: float
    note: str = ""
    """Why some tests have not run, unless the first task says so."""

    @property
    def score(self) -> float:
        """The mean of the tests' scores. A test that has not run scores 0."""
        outcome = self.run.outcome
        return outcome.score if outcome.max_points else self.passed / self.total


def count_credit(run: Run, total: int, *, partial_credit: bool) -> Credit:
    """Return what a program's first task shows. Each test case that has passed has at least one test."""
    outcome = run.outcome
    if outcome.passed:
        tests = _list_passed_tests(
            total if partial_credit else run.program.problem.tests.count_cases()
        )
        passed = total
    else:
        tests = _grade_cases(run.cases)
        passed = 0 if outcome.isolation.unsupported else _count_passed(tests, total)
    return Credit(
        run=run,
        tests=tests,
        passed=passed,
        total=total,
        cpu_seconds=outcome.cpu_seconds,
        note="" if outcome.is_out_of_time else _note_total_timeout(run),
    )


def plan_second_task(credit: Credit, options: TaskOptions) -> ProgramToJudge | Credit:
    """Return the program that runs each test by itself, or else the final credit."""
    program = credit.run.program
    outcome = credit.run.outcome
    if program.stage is not Stage.TOGETHER or outcome.passed or _forfeits_credit(outcome):
        return credit

    stage = Stage.APART_AFTER_SCRIPT
    if program.problem.tests.starts_with_smallest:
        stage = Stage.APART_AFTER_TIMEOUT if outcome.never_answered else Stage.APART
    if stage is Stage.APART_AFTER_TIMEOUT and options.max_timeouts == 1:
        return replace(credit, tests=(), note=MAX_TIMEOUTS_MESSAGE)
    if credit.run.remaining_seconds < MIN_LIMITS.wall:
        return replace(credit, note=_TOTAL_TIMEOUT_MESSAGE)
    return replace(program, stage=stage, total_seconds=credit.run.remaining_seconds)


def add_second_task(whole: Credit, parts: Run) -> Credit:
    """Return a program's credit, once each test has run by itself."""
    tests = _grade_cases(parts.cases)
    credit = replace(whole, tests=tests, cpu_seconds=whole.cpu_seconds + parts.outcome.cpu_seconds)
    if _forfeits_credit(parts.outcome):
        return replace(credit, run=parts, passed=0)

    total = max(1, whole.total - sum(test.verdict == _SKIPPED_VERDICT for test in tests))
    note = MAX_TIMEOUTS_MESSAGE if parts.outcome.is_cut_short else _note_total_timeout(parts)
    return replace(credit, passed=_count_passed(tests, total), total=total, note=note)


def _note_total_timeout(run: Run) -> str:
    has_mattered = run.remaining_seconds <= 0 and not run.outcome.passed
    return _TOTAL_TIMEOUT_MESSAGE if has_mattered else ""


def _forfeits_credit(outcome: SampleResult) -> bool:
    return bool(outcome.isolation.unsupported) or outcome.is_bad_input or outcome.kills_executors


def _count_passed(tests: Sequence[GradedTest], total: int) -> int:
    """Count for a program that has failed. If it fails only the whole, it loses one test."""
    return min(sum(test.score == 1 for test in tests), total - 1)


def _grade_cases(cases: Sequence[CaseRun]) -> tuple[GradedTest, ...]:
    return tuple(map(_grade_case, sorted(cases, key=lambda case: case.position)))


def _grade_case(case: CaseRun) -> GradedTest:
    if case.is_skipped:
        return GradedTest(case.position, _SKIPPED_VERDICT, 0.0)
    return GradedTest(case.position, case.verdict, case.score)


@functools.lru_cache(maxsize=256)
def _list_passed_tests(count: int) -> tuple[GradedTest, ...]:
    return tuple(GradedTest(index, "ok", 1.0) for index in range(count))
