"""Decides how a problem's tests run and whether it is broken, by trying right and wrong programs on it."""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence

import msgspec
from msgspec.structs import replace

from accord import __version__
from accord.client import Invalid
from accord.core.model.result import TestIsolation, Verdict
from accord.grader.errors import DataError
from accord.grader.memo import Memo
from accord.grader.replies.extraction import Code
from accord.grader.tasks.builder import ProgramToJudge, TaskBuilder
from accord.grader.tasks.kinds.base import (
    DATA_ISOLATION,
    Recording,
    RunMode,
    Stage,
    make_unisolated,
)
from accord.grader.tasks.problem import MAX_TRIED_SOLUTIONS, Problem
from accord.grader.trials.decisions import Decision, DecisionCache, Flaw
from accord.grader.trials.libraries import LibraryChecker
from accord.grader.verdicts.outcomes import SampleResult
from accord.grader.verdicts.runner import TaskRunner

SCORE_RANGE_ADVICE = "Make the checker divide its score by the highest possible one."
_MAX_DECISIONS = 200_000
_MAX_RECORDER_TIME_SHARE = 0.5
"""A solution that takes more of its time limit could exceed it once its results must be sent."""
_MAX_WALL_ERROR_SECONDS = 0.5
"""By so much a very busy machine can inflate the wall time of a short run."""
_STRICT_ISOLATION = TestIsolation(isolated=True)
_RIGHT_OUTPUT = "expected output"
_EMPTY_OUTPUT = "empty output"

_Decisions = dict[str, Decision]
"""Decisions by the digest of their problem."""


def find_fixed_isolation(problem: Problem) -> TestIsolation | None:
    """Return how a problem's tests run, or None if its solution must decide that."""
    return problem.tests.fixed_isolation or (None if problem.solutions else _STRICT_ISOLATION)


def plan_program(
    problem: Problem, decision: Decision, code: Code, name: str, language: str = ""
) -> ProgramToJudge:
    """Return a program whose tests run as decided. ``language`` defaults to the problem's."""
    return ProgramToJudge(
        problem=problem,
        code=code,
        name=name,
        language=language or problem.language,
        isolation=decision.isolation,
        results=decision.results,
    )


class ProblemValidator:
    """Decides about each problem once. Thread-safe."""

    def __init__(
        self,
        runner: TaskRunner,
        builder: TaskBuilder,
        libraries: LibraryChecker,
        *,
        partial_credit: bool,
    ) -> None:
        self._runner = runner
        self._builder = builder
        self._libraries = libraries
        self._partial_credit = partial_credit
        self._decisions: Memo[Decision] = Memo(_MAX_DECISIONS)

    def decide(self, problems: Sequence[Problem]) -> list[Decision]:
        """Return the decision for each problem. Raises MissingLibrary, and the errors of the runner."""
        by_digest = {problem.digest: problem for problem in problems}
        decisions = self._decisions.get_many(
            by_digest, lambda digests: self._recall_or_try([by_digest[d] for d in digests])
        )
        return [decisions[problem.digest] for problem in problems]

    def reject(self, problem: Problem, outcome: SampleResult) -> Decision:
        """Return and remember that a problem is broken, because of a reply's score or a missing file."""
        decision = (
            _reject_score(outcome) if outcome.is_score_out_of_range else _reject_file(outcome)
        )
        self._decisions.put(problem.digest, decision)
        return decision

    def _recall_or_try(self, problems: Sequence[Problem]) -> _Decisions:
        context = (
            __version__,
            self._runner.client.url,
            self._builder.options,
            self._partial_credit,
        )
        decisions = {}
        caches = {}
        for problem, lack in zip(problems, self._libraries.explain_lacks(problems), strict=True):
            toolchains = self._identify_toolchains(problem)
            cache = DecisionCache((*context, toolchains, self._libraries.list_provided(problem)))
            caches[problem.digest] = cache
            if decision := _cannot_run(lack) if lack else cache.get(problem.digest):
                decisions[problem.digest] = decision
        tried = self._try_all([problem for problem in problems if problem.digest not in decisions])
        for digest, decision in tried.items():
            caches[digest].save(digest, decision)
        return decisions | tried

    def _identify_toolchains(self, problem: Problem) -> list[str]:
        return [self._libraries.identify(name, problem) for name in problem.languages]

    def _try_all(self, problems: Sequence[Problem]) -> _Decisions:
        """Try the problems together. If the server rejects a task, find its problem by bisection."""
        try:
            return self._try_together(problems)
        except (Invalid, DataError) as error:
            if len(problems) == 1:
                return {problems[0].digest: _cannot_run(str(error))}
        middle = len(problems) // 2
        return self._try_all(problems[:middle]) | self._try_all(problems[middle:])

    def _try_together(self, problems: Sequence[Problem]) -> _Decisions:
        recordings = self._record_solutions(problems)
        settled = {
            digest: Decision(DATA_ISOLATION)
            for digest, recording in recordings.items()
            if recording.is_conclusive
        }

        problems = [problem for problem in problems if problem.digest not in settled]
        decisions = self._try_solutions(problems) | self._try_checkers(problems)
        decisions = self._try_empty_programs(problems, decisions)
        decisions |= self._try_setups(problems, decisions) | settled

        # Results that fail in isolation may be valid only in their own process.
        for digest, recording in recordings.items():
            if (decision := decisions[digest]).isolation.isolated and not decision.flaw:
                decisions[digest] = replace(decision, results=recording.results)
        return decisions

    def _run(
        self, name: str, programs: Sequence[ProgramToJudge]
    ) -> list[tuple[ProgramToJudge, SampleResult]]:
        tasks = [self._builder.build(replace(program, has_few_tasks=True)) for program in programs]
        outcomes = self._runner.run(name, tasks)
        return list(zip(programs, outcomes, strict=True))

    def _try_solutions(self, problems: Sequence[Problem]) -> _Decisions:
        """Let the first solution that passes decide, or else the first one."""
        decisions = {
            problem.digest: Decision(find_fixed_isolation(problem) or _STRICT_ISOLATION)
            for problem in problems
        }
        for index in range(MAX_TRIED_SOLUTIONS):
            problems = [problem for problem in problems if index < len(problem.solutions)]
            tried = self._try_solution(problems, index)
            decisions |= {key: new for key, new in tried.items() if index == 0 or not new.flaw}
            problems = [problem for problem in problems if decisions[problem.digest].flaw]
        return decisions

    def _try_solution(self, problems: Sequence[Problem], index: int) -> _Decisions:
        programs = [
            ProgramToJudge(
                problem=problem,
                code=problem.solutions[index],
                name=f"solution {index + 1}",
                language=problem.solution_language,
                isolation=find_fixed_isolation(problem),
            )
            for problem in problems
        ]
        runs = self._run("own solutions", programs)
        decisions = {run[0].problem.digest: self._decide_by_solution(*run) for run in runs}

        retries = [
            replace(program, isolation=make_unisolated(outcome.isolation.reason or outcome.reason))
            for program, outcome in runs
            if program.isolation is None and not outcome.passed
        ]
        for program, outcome in self._run("own solutions without isolation", retries):
            decision = self._decide_by_solution(program, outcome)
            is_lasting = decision.is_lasting and decisions[program.problem.digest].is_lasting
            decisions[program.problem.digest] = replace(decision, is_lasting=is_lasting)
        return decisions

    def _decide_by_solution(self, program: ProgramToJudge, outcome: SampleResult) -> Decision:
        if outcome.is_bad_input or outcome.kills_executors:
            return _cannot_run(outcome.reason)
        if outcome.is_score_out_of_range:
            return _reject_score(outcome)
        isolation = program.isolation or outcome.isolation
        if outcome.is_accepted:  # the solution of an optimization problem need not be the best
            return Decision(isolation, solution_seconds=self._time_solution(program, outcome))
        return Decision(
            isolation, Flaw.SOLUTION_FAILS, outcome.reason, is_lasting=not outcome.timed_out
        )

    def _time_solution(self, program: ProgramToJudge, outcome: SampleResult) -> float | None:
        """Return ``Decision.solution_seconds``."""
        options = self._builder.options
        if options.time_factor is None or program.language != program.problem.language:
            return None
        total = _choose_time(outcome.cpu_seconds, outcome.wall_seconds)
        is_below_floor = options.derive_time_limit(total) == options.min_time_limit
        if is_below_floor or program.problem.tests.count_cases() == 1:
            return total
        cases = self._runner.client.cases(outcome.task_id)
        return max(_choose_time(case.cpu_time or 0.0, case.wall_time or 0.0) for case in cases)

    def _record_solutions(self, problems: Sequence[Problem]) -> dict[str, Recording]:
        """Return a recording for each problem whose expected results can be recorded, by its digest."""
        recorders = [
            (problem, self._builder.build_auxiliary("results of a solution", problem, files))
            for problem in problems
            if problem.solutions and (files := problem.tests.write_recorder())
        ]
        outcomes = self._runner.run("results of own solutions", [task for _, task in recorders])
        return {
            problem.digest: recording
            for (problem, _), outcome in zip(recorders, outcomes, strict=True)
            if outcome.passed and (recording := self._read_recording(problem, outcome))
        }

    def _read_recording(self, problem: Problem, outcome: SampleResult) -> Recording | None:
        """Return what a recorder has printed, unless the solution has ended it early."""
        line = self._runner.client.file(outcome.task_id, "stdout").rstrip().rpartition(b"\n")[2]
        try:
            recording = msgspec.json.decode(line, type=Recording)
        except msgspec.DecodeError:
            return None

        options = self._builder.options
        max_seconds = _MAX_RECORDER_TIME_SHARE * problem.tests.choose_seconds(
            RunMode(options=options)
        )
        needs_timing = options.time_factor is not None or outcome.wall_seconds > max_seconds
        return replace(recording, is_conclusive=False) if needs_timing else recording

    def _try_checkers(self, problems: Sequence[Problem]) -> _Decisions:
        """Return a decision for each problem whose checker cannot be trusted."""
        programs = {problem.digest: self._plan_checker_trials(problem) for problem in problems}
        runs = iter(self._run("checkers", list(itertools.chain(*programs.values()))))

        decisions = {}
        for problem in problems:
            outcomes = {program.name: next(runs)[1] for program in programs[problem.digest]}
            may_have_only_scores = problem.tests.may_award_points and bool(problem.solutions)
            if outcomes and (
                flaw := _find_checker_flaw(outcomes, may_have_only_scores=may_have_only_scores)
            ):
                decisions[problem.digest] = flaw
        return decisions

    def _plan_checker_trials(self, problem: Problem) -> list[ProgramToJudge]:
        if not (trials := problem.tests.plan_checker_trials()):
            return []
        replayed = replace(problem, tests=trials.tests)
        texts = {_RIGHT_OUTPUT: trials.right, _EMPTY_OUTPUT: trials.empty, **trials.wrong}
        return [
            plan_program(replayed, Decision(DATA_ISOLATION), Code(text), name, "python")
            for name, text in texts.items()
            if text
        ]

    def _try_setups(self, problems: Sequence[Problem], decisions: _Decisions) -> _Decisions:
        """Return a decision for each problem whose prompt or setup fails. A solution would have shown it."""
        tasks = {
            problem.digest: self._builder.build_auxiliary("prompt and setup", problem, files)
            for problem in problems
            if not problem.solutions
            and not decisions[problem.digest].flaw
            and (files := problem.tests.write_setup_check())
        }
        outcomes = self._runner.run("prompts and setups", list(tasks.values()))
        return {
            digest: _cannot_run(f"Its prompt or setup fails: {outcome.reason}")
            for digest, outcome in zip(tasks, outcomes, strict=True)
            if not outcome.passed
        }

    def _try_empty_programs(self, problems: Sequence[Problem], decisions: _Decisions) -> _Decisions:
        """Return the decisions, corrected by what empty programs show."""
        programs = [
            program
            for problem in problems
            if not decisions[problem.digest].flaw
            for program in self._plan_empty_programs(problem, decisions[problem.digest])
        ]
        corrected = dict(decisions)
        for program, outcome in self._run("empty programs", programs):
            digest = program.problem.digest
            passed = outcome.passed and program.stage is Stage.TOGETHER
            corrected[digest] = _correct_by_empty_program(
                corrected[digest], program, replace(outcome, passed=passed)
            )
        unisolated = [
            p for p in problems if corrected[p.digest].isolation != decisions[p.digest].isolation
        ]
        return self._try_empty_programs(unisolated, corrected) if unisolated else corrected

    def _plan_empty_programs(self, problem: Problem, decision: Decision) -> list[ProgramToJudge]:
        language = problem.tests.choose_language("python")
        programs = [
            plan_program(problem, decision, Code(text), "empty", language)
            for text in problem.tests.list_empty_programs()
        ]
        # The parts are new code, which the server may refuse.
        has_parts = self._partial_credit and self._builder.has_parts(problem)
        parts = [replace(programs[-1], stage=Stage.APART)] if has_parts else []

        # Without a solution, an empty program also shows whether the tests can run at all.
        is_shown = problem.solutions and decision.isolation.isolated
        is_needless = is_shown and problem.tests.rejects_empty_programs()
        return parts if is_needless else programs + parts


def _choose_time(cpu_seconds: float, wall_seconds: float) -> float:
    """Return a solution's CPU time, unless it has slept or waited for its test, which limits count."""
    return wall_seconds if wall_seconds - cpu_seconds > _MAX_WALL_ERROR_SECONDS else cpu_seconds


def _cannot_run(reason: str) -> Decision:
    return Decision(flaw=Flaw.CANNOT_RUN, reason=reason, is_lasting=False)


def _reject_score(outcome: SampleResult) -> Decision:
    return _cannot_run(f"{outcome.reason} {SCORE_RANGE_ADVICE}")


def _reject_file(outcome: SampleResult) -> Decision:
    return _cannot_run(
        f"Its test opens a file that it lacks: {outcome.reason} Add it to its test_files."
    )


def _find_checker_flaw(
    outcomes: Mapping[str, SampleResult], *, may_have_only_scores: bool = False
) -> Decision | None:
    """Return the flaw that a checker's trials show, given their outcomes by name.

    With ``may_have_only_scores``, an expected output may be just the best known score, because the
    problem's solution shows that the checker can accept.
    """
    if excess := next((o for o in outcomes.values() if o.is_score_out_of_range), None):
        return _reject_score(excess)

    right = outcomes.get(_RIGHT_OUTPUT)
    has_only_scores = may_have_only_scores and not (right and right.is_accepted)
    if right and not right.is_accepted and not has_only_scores:
        advice = (
            " If that is only a score to compare with, add a solution." if right.max_points else ""
        )
        return _cannot_run(
            f"Its checker does not accept the expected output: {right.reason}{advice}"
        )

    # A poor output may earn a part of the points. Only the full score shows a flaw.
    if outcomes[_EMPTY_OUTPUT].passed:
        return Decision(DATA_ISOLATION, Flaw.EMPTY_PASSES, "Its checker accepts an empty output.")
    wrong = {name: outcome for name, outcome in outcomes.items() if name != _RIGHT_OUTPUT}
    if name := next((name for name, outcome in wrong.items() if outcome.passed), ""):
        reason = f"In every test, its checker also accepts the expected output with {name}."
        return Decision(DATA_ISOLATION, Flaw.WRONG_PASSES, reason)

    # A checker that is called with its files in the wrong order can crash on these, and accept others.
    # But it would have crashed on the solution too, if the expected output is no answer.
    if not has_only_scores and not any(map(_is_deliberate, wrong.values())):
        return _cannot_run(
            "Its checker gives no verdict on wrong outputs, so it may expect other arguments: "
            + wrong[_EMPTY_OUTPUT].reason
        )
    return None


def _is_deliberate(outcome: SampleResult) -> bool:
    """Return whether a checker has judged an output, and not crashed on it."""
    # With testlib and Kattis, a crash gives no verdict. With the other protocols, it is a format error.
    return outcome.verdict == Verdict.WRONG_ANSWER or bool(outcome.max_points and outcome.verdict)


def _correct_by_empty_program(
    decision: Decision, program: ProgramToJudge, outcome: SampleResult
) -> Decision:
    if outcome.passed:
        subject = "A function that does nothing" if program.code.text else "An empty program"
        return replace(decision, flaw=Flaw.EMPTY_PASSES, reason=f"{subject} passes its tests.")
    is_broken = outcome.verdict and outcome.verdict == program.problem.tests.broken_verdict
    if is_broken or outcome.is_bad_input or outcome.kills_executors:
        return _cannot_run(outcome.reason)
    if outcome.test_lacks_file and not program.problem.solutions:
        return _reject_file(outcome)
    if program.isolation == _STRICT_ISOLATION and outcome.isolation.unsupported:
        return replace(decision, isolation=make_unisolated(outcome.reason))
    return decision
