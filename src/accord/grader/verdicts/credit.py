"""Counts the tests that programs pass.

Tests may depend on each other, so only a run of all of them together decides whether a program passes. For
partial credit, a program that fails gets a second task, in which each test runs by itself. Tests that always
run by themselves, such as inputs and outputs, need only that second kind of task.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from accord.core.grading.cases import MAX_TIMEOUTS_MESSAGE
from accord.core.grading.function_tests import SKIPPED_SHARE
from accord.grader.tasks.builder import ProgramToJudge, TaskBuilder
from accord.grader.tasks.kinds.base import Stage
from accord.grader.verdicts.outcomes import SampleResult
from accord.grader.verdicts.runner import TaskRunner


class Credit(msgspec.Struct, frozen=True):
    """A program's outcome with its numbers of tests, which are equal exactly if it has passed."""

    outcome: SampleResult
    passed: int
    total: int

    @property
    def score(self) -> float:
        """The mean of the tests' scores."""
        return self.outcome.score if self.outcome.max_points else self.passed / self.total


def count_passed(outcome: SampleResult, total: int) -> Credit:
    """Return what a program's first task shows. Each test case that has passed has at least one test."""
    if outcome.passed:
        return Credit(outcome, total, total)
    passed = 0 if outcome.isolation.unsupported else int(outcome.points)
    return Credit(outcome, min(passed, total - 1), total)


def add_partial_credit(
    builder: TaskBuilder,
    runner: TaskRunner,
    name: str,
    programs: Sequence[ProgramToJudge],
    first: Sequence[Credit],
) -> list[Credit]:
    """Run the second tasks as a batch with this name. Raises the errors of the runner."""
    results = list(first)
    tasks = {}
    for index, (program, credit) in enumerate(zip(programs, first, strict=True)):
        outcome = credit.outcome
        if program.stage is not Stage.TOGETHER or outcome.passed or _forfeits_credit(outcome):
            continue
        stage = _choose_second_stage(program, outcome)
        if stage is Stage.APART_AFTER_TIMEOUT and builder.options.max_timeouts == 1:
            results[index] = replace(credit, outcome=_note_cut(outcome))
        else:
            tasks[index] = builder.build(replace(program, stage=stage))
    for index, parts in zip(tasks, runner.run(name, list(tasks.values())), strict=True):
        results[index] = _count_parts(first[index], parts)
    return results


def _choose_second_stage(program: ProgramToJudge, whole: SampleResult) -> Stage:
    if not program.problem.tests.starts_with_smallest:
        return Stage.APART_AFTER_SCRIPT
    return Stage.APART_AFTER_TIMEOUT if whole.never_answered else Stage.APART


def _forfeits_credit(outcome: SampleResult) -> bool:
    return bool(outcome.isolation.unsupported) or outcome.is_bad_input or outcome.kills_executors


def _note_cut(outcome: SampleResult) -> SampleResult:
    return replace(outcome, reason=f"{outcome.reason} {MAX_TIMEOUTS_MESSAGE}")


def _count_parts(whole: Credit, parts: SampleResult) -> Credit:
    cpu_seconds = whole.outcome.cpu_seconds + parts.cpu_seconds
    if _forfeits_credit(parts):
        return Credit(replace(parts, cpu_seconds=cpu_seconds), 0, whole.total)
    passed, skipped_shares = divmod(parts.points, 1)
    total = max(1, whole.total - round(skipped_shares / SKIPPED_SHARE))
    outcome = _note_cut(whole.outcome) if parts.is_cut_short else whole.outcome
    return Credit(replace(outcome, cpu_seconds=cpu_seconds), min(int(passed), total - 1), total)
