"""Runs a request's tests, and reports each as ScaleBox's ``EvalTestCase``."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from accord.apps.compat.common import explain_missing_result, read_output, run_compat_task
from accord.apps.compat.results import append_advice
from accord.apps.compat.sandboxfusion.api import API_NAME
from accord.apps.compat.sandboxfusion.responses import (
    Json,
    command_result,
    error_response,
    run_response,
)
from accord.apps.compat.sandboxfusion.runners import Program
from accord.core.grading.function_tests import ASSERTION_CHECK, has_function_tests
from accord.core.lifecycle.sandbox_advice import advise_on_task
from accord.core.lifecycle.status import Reason, Status, reason_of, result_of, status_of
from accord.core.model.errors import Invalid, NoResult
from accord.core.model.limits import MIB
from accord.core.model.result import CaseResult, Content, Result, StepResult, Verdict
from accord.core.model.retries import KILLS_EXECUTORS_MESSAGE
from accord.core.model.spec import YEAR_SECONDS
from accord.gateway.api.cases import case_results
from accord.gateway.http.fairness import yield_to_others

_WORKERS = 32
_PYTHON_TESTS_PER_WORKER = 6
"""ScaleBox's default ``max_runner_concurrency`` and ``cases_per_subworker``."""
_MAX_REPORTED_BYTES = 4 * MIB
"""The most bytes of each output stream that a response reports. The tests share them equally."""
_TESTS_PER_YIELD = 100


class CaseRun(msgspec.Struct, frozen=True):
    """A test that has run."""

    index: int
    result: CaseResult
    stdout: Content
    """The stdout of the whole task. ``result.stdout`` is this test's range in it."""


class Suite(msgspec.Struct, frozen=True, kw_only=True):
    """A program and its tests."""

    program: Program
    cases: Sequence[Mapping[str, Any]]
    """The task's test cases, one for each test."""
    infos: Sequence[Json | None] = (None,)
    """The ``test_info`` of each test."""
    is_asserted: bool = False
    """True if ScaleBox checks the result inside the program, so a wrong one is a failed run."""
    pass_marker: str = ""
    """What the program prints last if it has reached the end of a test."""
    malformed: Mapping[int, str] = {}
    """Why no program can pass a test, by its index."""
    review: Callable[[Sequence[CaseRun]], set[int]] | None = None
    """A checker that gets the runs with mismatched outputs, and returns the indexes of those it accepts."""


class Schedule(msgspec.Struct, frozen=True):
    """How a request wants its tests run."""

    run_all_cases: bool = False
    total_seconds: float = YEAR_SECONDS
    is_in_process: bool = False
    """True for Python tests in the form of ``/common_evaluate_batch``.

    ScaleBox runs several of them per worker, and kills them at the total timeout.
    """


def run_suite(suite: Suite, schedule: Schedule) -> list[Json]:
    """Return the tests in order; up to the first failure, unless all are requested.

    Raises Invalid if a Python test of the type ``assert`` cannot be run.
    """
    tests: list[Json] = []
    for test in _iter_tests(suite, schedule):
        tests.append({**test, "test_info": suite.infos[len(tests)]})
        if not test["passed"] and not schedule.run_all_cases:
            break
        if not len(tests) % _TESTS_PER_YIELD:
            yield_to_others()
    return tests


def _iter_tests(suite: Suite, schedule: Schedule) -> Iterator[Json]:
    """Yield each test's outcome.

    ScaleBox applies ``total_timeout`` to tests that run in parallel. So that the verdict does not depend
    on Accord's load, this function uses the measured times to simulate when ScaleBox's workers would have
    finished. One task runs tests for at most ``total_timeout``. Another task for the remaining tests
    starts only if the simulated time is still within the timeout.
    """
    count = len(suite.cases)
    done = 0
    # This heap has the times at which the other workers are free. ``now`` is that of the current worker.
    workers = [0.0] * (_WORKERS - 1)
    tests_per_worker = _PYTHON_TESTS_PER_WORKER if schedule.is_in_process else 1
    now = 0.0
    rest = error_response("Total Timeout")

    while done < count and now <= schedule.total_seconds:
        task = run_compat_task(API_NAME, _task_document(suite, schedule, done))
        # Raise an error, because reporting the tests as failed would count against the program.
        if status_of(task) is Status.CANCELLED:
            raise NoResult(f"Task {task.id} was cancelled. Send a new request.")
        if reason_of(task) is Reason.BAD_INPUT and has_function_tests(task.spec):
            raise Invalid(explain_missing_result(task), field="config.provided_data.test_cases")
        if reason_of(task) is Reason.KILLS_EXECUTORS:
            rest = error_response(KILLS_EXECUTORS_MESSAGE) | {"status": "Failed"}
            break

        result = result_of(task)
        if result is None:
            rest = error_response(explain_missing_result(task))
            break
        report = _Report(suite, result, advise_on_task(task))
        if result.execute is None:
            rest = report.describe_compile_failure()
            break

        runs = _finished_runs(result, done)
        wrong = [run for run in runs if run.result.verdict is Verdict.WRONG_ANSWER]
        accepted = suite.review(wrong) if suite.review and wrong else set()

        for run in runs:
            if done and not done % tests_per_worker:
                now = heapq.heappushpop(workers, now)  # go on with the worker that is free first
            now += run.result.wall_time
            is_late = now > schedule.total_seconds
            if is_late and schedule.is_in_process:
                break
            yield report.describe(run, is_accepted=run.index in accepted)
            done += 1
            if is_late:
                break

    yield from ({"passed": False, "exec_info": rest} for _ in range(done, count))


def _task_document(suite: Suite, schedule: Schedule, first: int) -> dict[str, Any]:
    return {
        **suite.program.fields,
        "cases": list(suite.cases[first:]),
        "stop_at_failure": not schedule.run_all_cases and suite.review is None,
        "total_timeout": schedule.total_seconds,
    }


def _finished_runs(result: Result, first: int) -> list[CaseRun]:
    """Return the test cases that ran, without the one that only reports the task's total timeout."""
    stdout = (result.execute or StepResult()).stdout
    return [
        CaseRun(index, case, stdout)
        for index, case in enumerate(case_results(result), first)
        if index == first or case.wall_time or case.verdict is not Verdict.TIME_LIMIT
    ]


class _Report:
    """Describes the tests of one task."""

    def __init__(self, suite: Suite, result: Result, sandbox_advice: str) -> None:
        self._sandbox_advice = sandbox_advice
        self._suite = suite
        self._result = result
        self._max_bytes = max(1000, _MAX_REPORTED_BYTES // len(suite.cases))
        self._streams: dict[Content, bytes] = {}
        self._compiled = None
        if step := result.compile:
            texts = (self._read(stream, (0, stream.size)) for stream in (step.stdout, step.stderr))
            verdict = Verdict.OK if result.execute else result.verdict
            self._compiled = command_result(step, verdict, *texts)

    def describe_compile_failure(self) -> Json:
        info = run_response(self._suite.program.runner, self._result.verdict, self._compiled, None)
        return {**info, "message": append_advice(info["message"], self._sandbox_advice)}

    def describe(self, run: CaseRun, *, is_accepted: bool) -> Json:
        suite = self._suite
        case = run.result
        step = self._result.execute or StepResult()
        stdout = self._read(step.stdout, case.stdout)
        stderr = self._read(step.stderr, case.stderr)

        verdict = Verdict.OK if is_accepted else case.verdict
        reason = case.feedback.message if case.feedback and not is_accepted else ""
        if run.index in suite.malformed:
            verdict = Verdict.WRONG_ANSWER
            reason = suite.malformed[run.index]
        elif verdict is Verdict.OK and not stdout.endswith(suite.pass_marker):
            verdict = Verdict.WRONG_ANSWER
            reason = "The program exited before the end of the test."
        passed = verdict is Verdict.OK

        message = reason
        if suite.is_asserted and verdict is Verdict.WRONG_ANSWER:
            is_assertion = case.feedback is not None and case.feedback.check == ASSERTION_CHECK
            stderr += f"AssertionError: {reason}" if is_assertion else reason
            verdict = Verdict.RUNTIME_ERROR
            message = "Wrong Answer"
        elif verdict is Verdict.TIME_LIMIT:
            message = "Case Timeout"

        ran = command_result(case, verdict, stdout.removesuffix(suite.pass_marker), stderr)
        info = run_response(suite.program.runner, verdict, self._compiled, ran)
        advised = append_advice(message or info["message"], "" if passed else self._sandbox_advice)
        test = {"passed": passed, "exec_info": {**info, "message": advised}}

        if isolation := case.test_isolation:
            notes = {} if isolation.isolated else {"reason": isolation.reason}
            if isolation.unsupported:
                notes["unsupported"] = reason
                test["exec_info"] = {**info, "message": "Unsupported"}
            test["extra"] = {"isolated": isolation.isolated, **notes}
        return test

    def _read(self, stream: Content, span: tuple[int, int]) -> str:
        """Return a range of a stream as text. Of a long one, both ends are kept."""
        start, end = span
        half = self._max_bytes // 2
        is_long = end - start > self._max_bytes
        spans = ((start, start + half), (end - half, end)) if is_long else (span,)
        if stream.size > _MAX_REPORTED_BYTES:
            parts = [read_output(stream, *part, is_returned=False) for part in spans]
        else:  # one read is faster than one for each test
            if stream not in self._streams:
                self._streams[stream] = read_output(stream, is_returned=False)
            parts = [self._streams[stream][slice(*part)] for part in spans]
        return b"...".join(parts).decode("utf-8", "replace")
