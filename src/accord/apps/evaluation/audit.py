"""Finds the flaws of a data set's problems."""

from __future__ import annotations

from collections.abc import Sequence

from accord.grader.replies.extraction import Code
from accord.grader.session import Session
from accord.grader.tasks.builder import ProgramToJudge
from accord.grader.tasks.problem import Problem
from accord.grader.trials.decisions import Decision, Flaw, find_declared_flaws
from accord.grader.trials.validator import SCORE_RANGE_ADVICE, plan_program
from accord.grader.verdicts.outcomes import SampleResult

Flaws = dict[Flaw, str]
"""The flaws of a problem, each with its evidence."""

_CONSTANT_NAME = "constant"


def find_flaws(session: Session, problems: Sequence[Problem]) -> list[Flaws]:
    """Return the flaws of each problem. Raises the errors of ``ProblemValidator.decide``.

    Beyond what the grader tries before training, this runs a constant answer and all solutions.
    """
    decisions = session.validator.decide(problems)
    plans = list(map(_plan_programs, problems, decisions))
    tasks = [session.builder.build(program) for programs in plans for program in programs]
    outcomes = iter(session.runner.run("audit of a data set", tasks))
    return [
        _collect_flaws(problem, decision, {program.name: next(outcomes) for program in programs})
        for problem, decision, programs in zip(problems, decisions, plans, strict=True)
    ]


def _plan_programs(problem: Problem, decision: Decision) -> list[ProgramToJudge]:
    if decision.flaw:
        return []
    solutions = problem.solutions if len(problem.solutions) > 1 else ()  # a single one has passed
    programs = [
        plan_program(problem, decision, code, f"solution {number}", problem.solution_language)
        for number, code in enumerate(solutions, 1)
    ]
    if constant := problem.tests.write_constant_program():
        programs.append(plan_program(problem, decision, Code(constant), _CONSTANT_NAME, "python"))
    return programs


def _collect_flaws(
    problem: Problem, decision: Decision, outcomes: dict[str, SampleResult]
) -> Flaws:
    flaws = {decision.flaw: decision.reason} if decision.flaw else {}
    if excess := next((o for o in outcomes.values() if o.is_score_out_of_range), None):
        flaws[Flaw.CANNOT_RUN] = f"{excess.reason} {SCORE_RANGE_ADVICE}"
    if (constant := outcomes.pop(_CONSTANT_NAME, None)) and constant.passed:
        flaws[Flaw.CONSTANT_PASSES] = "The answer to one test passes all tests."
    if failed := [name for name, outcome in outcomes.items() if not outcome.is_accepted]:
        flaws[Flaw.SOME_SOLUTIONS_FAIL] = (
            f"{len(failed)} of {len(outcomes)}, first {failed[0]}: {outcomes[failed[0]].reason}"
        )
    if not decision.isolation.isolated and decision.flaw is not Flaw.SOLUTION_FAILS:
        flaws[Flaw.NOT_ISOLATED] = decision.isolation.reason
    if not problem.solutions:
        flaws[Flaw.NO_SOLUTION] = "There is no solution to try."
    return flaws | find_declared_flaws(problem)
