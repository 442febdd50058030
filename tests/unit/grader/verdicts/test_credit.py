"""Counting a program's tests, in one task or in two."""

from __future__ import annotations

from typing import Any

import pytest

from accord.grader.options import TaskOptions
from accord.grader.tasks.builder import ProgramToJudge
from accord.grader.tasks.kinds.base import Stage
from accord.grader.verdicts.credit import (
    Credit,
    GradedTest,
    add_second_task,
    count_credit,
    plan_second_task,
)
from accord.grader.verdicts.runs import CaseRun, Run
from tests.unit.grader.builders import ASSERTIONS, CALLS, STDIN, make_outcome, make_program

UNSUPPORTED = {"isolated": True, "unsupported": 1}


def make_run(row: dict[str, Any], verdict: str, *cases: CaseRun, **line: Any) -> Run:
    return Run(program=make_program(row), outcome=make_outcome(verdict, **line), cases=cases)


def make_case(position: int, score: float, *, is_skipped: bool = False) -> CaseRun:
    verdict = "ok" if score or is_skipped else "wrong_answer"
    return CaseRun(position=position, verdict=verdict, score=score, is_skipped=is_skipped)


def count_whole(row: dict[str, Any], verdict: str = "wrong_answer", **line: Any) -> Credit:
    return count_credit(make_run(row, verdict, **line), 4, partial_credit=True)


def test_scores_are_listed_in_the_rows_order_and_a_test_that_has_not_run_scores_0():
    cases = make_case(2, 1), make_case(0, 0.5), make_case(1, 0)
    run = make_run(STDIN, "wrong_answer", *cases, score=1.5, labels={"max_points": "4"})

    credit = count_credit(run, 4, partial_credit=True)

    assert credit.tests == (
        GradedTest(0, "ok", 0.5),
        GradedTest(1, "wrong_answer", 0),
        GradedTest(2, "ok", 1),
    )
    assert (credit.score, credit.passed) == (1.5 / 4, 1)


@pytest.mark.parametrize(
    ("cases", "line", "score"),
    [
        ([make_case(0, 1), make_case(1, 0)], {}, 1 / 4),
        ([make_case(0, 1), make_case(1, 0, is_skipped=True)], {}, 1 / 3),
        ([make_case(n, 1) for n in range(4)], {}, 3 / 4),
        ([make_case(0, 1)], {"test_isolation": UNSUPPORTED}, 0),
    ],
)
def test_the_second_task_counts_the_tests_of_a_program_that_has_failed(cases, line, score):
    parts = make_run(ASSERTIONS, "wrong_answer", *cases, **line)
    assert add_second_task(count_whole(ASSERTIONS), parts).score == score


@pytest.mark.parametrize(
    ("whole", "stage"),
    [
        (count_whole(ASSERTIONS), Stage.APART_AFTER_SCRIPT),
        (
            count_whole(ASSERTIONS, "time_limit", feedback_check="no_answer"),
            Stage.APART_AFTER_SCRIPT,
        ),
        (count_whole(CALLS), Stage.APART),
        (count_whole(CALLS, "time_limit", feedback_check="no_answer"), Stage.APART_AFTER_TIMEOUT),
        (count_whole(CALLS, "ok"), None),
        (count_whole(CALLS, test_isolation=UNSUPPORTED), None),
    ],
)
def test_only_a_program_that_can_still_earn_something_runs_again(whole, stage):
    plan = plan_second_task(whole, TaskOptions())
    assert (plan.stage if isinstance(plan, ProgramToJudge) else None) == stage


def test_the_second_task_gets_what_the_first_has_left_of_the_total_timeout():
    def plan(wall_seconds: float) -> Any:
        program = make_program(CALLS, total_seconds=5)
        run = Run(program=program, outcome=make_outcome("wrong_answer", wall_time=wall_seconds))
        return plan_second_task(count_credit(run, 2, partial_credit=True), TaskOptions())

    assert plan(3).total_seconds == 2
    assert (plan(5).score, "total_timeout" in plan(5).note) == (0, True)
