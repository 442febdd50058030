"""Reads how a program has done in each test.

A batch's results have only a summary of each task. Anything more takes a request, so it is made only for a
program that has failed, and only if the summary does not show it.
"""

from __future__ import annotations

import contextvars
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import msgspec

from accord.client import Case, Client
from accord.grader.tasks.builder import ProgramToJudge, TaskBuilder
from accord.grader.tasks.excerpts import MAX_EXCERPT_CHARS, PublicTest
from accord.grader.tasks.kinds.base import Stage
from accord.grader.verdicts.outcomes import SampleResult

_MAX_REQUESTS = 8
_MAX_EXCERPT_BYTES = 4 * MAX_EXCERPT_CHARS + 1
"""Enough to show that a text in UTF-8 is longer than an excerpt."""


class CaseRun(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a test case that has run."""

    position: int
    """Where the row has its test."""
    verdict: str
    score: float
    is_skipped: bool = False
    """True if it is a part of a script that has skipped itself."""
    message: str = ""
    """The server's feedback, if it has been read. It may quote a hidden test."""


class PublicFailure(msgspec.Struct, frozen=True, kw_only=True):
    """A failed test that the model may see, with what the program's process has made of it."""

    test: PublicTest
    case: CaseRun
    output: str | None = None
    """The start of the program's answer. None for a call, whose result is in ``message``."""
    errors: str = ""
    """The end of its standard error."""
    message: str = ""
    """What the test, the comparison or the checker says."""


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """A program's task."""

    program: ProgramToJudge
    outcome: SampleResult
    cases: Sequence[CaseRun] = ()
    """In the task's order. They are left out if the program has passed its first task."""
    compiler_output: str = ""
    public_failure: PublicFailure | None = None

    @property
    def remaining_seconds(self) -> float:
        """What it has left of the ``total_timeout``."""
        return self.program.total_seconds - self.outcome.wall_seconds


class RunReader:
    """Reads finished tasks. Its methods raise the client's errors."""

    def __init__(
        self, client: Client, builder: TaskBuilder, *, reads_public_failures: bool
    ) -> None:
        self._client = client
        self._builder = builder
        self._reads_public_failures = reads_public_failures

    def read_all(
        self, programs: Sequence[ProgramToJudge], outcomes: Sequence[SampleResult]
    ) -> list[Run]:
        """Return the run of each program."""
        pairs = list(zip(programs, outcomes, strict=True))
        runs = [summarize_run(p, outcome, self._builder) for p, outcome in pairs]
        incomplete = [index for index, run in enumerate(runs) if self._needs_requests(run)]
        with ThreadPoolExecutor(_MAX_REQUESTS) as pool:
            # The context says whether the call has been cancelled.
            futures = [
                pool.submit(contextvars.copy_context().run, self._read, runs[n]) for n in incomplete
            ]
            try:
                for index, future in zip(incomplete, futures, strict=True):
                    runs[index] = future.result()
            finally:
                pool.shutdown(cancel_futures=True)
        return runs

    def _needs_requests(self, run: Run) -> bool:
        outcome = run.outcome
        tests = run.program.problem.tests
        if outcome.verdict is None or not outcome.has_code:
            return False
        if outcome.passed:  # if the whole has failed, its parts may all have passed or been skipped
            return run.program.stage is not Stage.TOGETHER and self._builder.has_parts(
                run.program.problem
            )
        if not outcome.is_compiled or not _is_summary_complete(run.program, self._builder):
            return True
        return self._find_public_case(run) is not None and tests.output_name is not None

    def _read(self, run: Run) -> Run:
        if not run.outcome.is_compiled:
            task = self._client.get(run.outcome.task_id)
            return msgspec.structs.replace(
                run, compiler_output=(task.compile_stdout or "") + (task.compile_stderr or "")
            )

        positions = self._builder.list_positions(run.program)
        results = [case for case in self._client.cases(run.outcome.task_id) if _has_run(case)]
        cases = [
            CaseRun(
                position=positions[case.number - 1],
                verdict=str(case.verdict),
                score=case.points or 0.0,
                is_skipped=bool(case.test_skipped),
                message=case.feedback.message if case.feedback else "",
            )
            for case in results
        ]
        run = msgspec.structs.replace(run, cases=cases)

        if not (found := self._find_public_case(run)):
            return run
        index, test = found
        if run.program.problem.tests.output_name:
            failure = self._read_failure(run, test, cases[index], results[index])
        else:
            failure = PublicFailure(test=test, case=cases[index], message=cases[index].message)
        return msgspec.structs.replace(run, public_failure=failure)

    def _find_public_case(self, run: Run) -> tuple[int, PublicTest] | None:
        program = run.program
        is_second_task = program.stage is not Stage.TOGETHER and self._builder.has_parts(
            program.problem
        )
        return find_public_case(run) if self._reads_public_failures and not is_second_task else None

    def _read_failure(
        self, run: Run, test: PublicTest, case: CaseRun, result: Case
    ) -> PublicFailure:
        """Read one test case's part of the streams, which also have the output of the hidden ones."""
        task_id = run.outcome.task_id
        if (name := run.program.problem.tests.output_name) == "stdout":
            start, end = result.stdout_range
            output = self._client.file(
                task_id, name, start, end=min(end, start + _MAX_EXCERPT_BYTES)
            )
        else:
            path = f"outputs/{result.number}/{name}"
            is_written = any(file["name"] == path for file in self._client.get(task_id).outputs)
            output = self._client.file(task_id, path, end=_MAX_EXCERPT_BYTES) if is_written else b""

        start, end = result.stderr_range
        errors = self._client.file(task_id, "stderr", max(start, end - MAX_EXCERPT_CHARS), end=end)
        return PublicFailure(
            test=test,
            case=case,
            message=case.message,
            output=output.decode(errors="replace"),
            errors=errors.decode(errors="replace"),
        )


def _has_run(case: Case) -> bool:
    """The first test case after the ``total_timeout`` gets a verdict, although it has taken no time."""
    return case.verdict is not None and not (case.verdict == "time_limit" and not case.wall_time)


def _is_summary_complete(program: ProgramToJudge, builder: TaskBuilder) -> bool:
    """Return whether a task's points tell its test cases' results: all pass, up to the last that has run."""
    ends_at_failure = program.stage is Stage.TOGETHER or len(builder.list_positions(program)) == 1
    return ends_at_failure and not program.problem.tests.may_award_points


def summarize_run(program: ProgramToJudge, outcome: SampleResult, builder: TaskBuilder) -> Run:
    """Return as much of a run as its summary shows."""
    run = Run(program=program, outcome=outcome)
    has_failed_test = (
        outcome.verdict and outcome.is_compiled and outcome.has_code and not outcome.passed
    )
    if not has_failed_test or not _is_summary_complete(program, builder):
        return run

    *passed, last = builder.list_positions(program)[: int(outcome.points) + 1]
    cases = [CaseRun(position=position, verdict="ok", score=1.0) for position in passed]
    if not outcome.is_out_of_time:
        cases.append(CaseRun(position=last, verdict=str(outcome.verdict), score=0.0))
    run = msgspec.structs.replace(run, cases=cases)

    if not program.problem.tests.output_name and (found := find_public_case(run)):
        failure = PublicFailure(test=found[1], case=cases[-1], message=outcome.reason)
        return msgspec.structs.replace(run, public_failure=failure)
    return run


def find_public_case(run: Run) -> tuple[int, PublicTest] | None:
    """Return the index and the test of the first test case without the full score, if the model may see it.

    Public tests run first, so a hidden one is never followed by one that could be shown.
    """
    index = next((index for index, case in enumerate(run.cases) if case.score < 1), None)
    if index is None or not run.outcome.is_isolated:
        return None
    test = run.program.problem.tests.find_public_test(index, run.outcome.failed_line)
    return (index, test) if test else None
