"""Runs one replica: fetch inputs, compile, execute, collect outputs and clean up the sandbox.

There are three outcomes: a Result (the programs ran to a verdict, good or bad), a Failure (the run could
not be carried out, and is retried elsewhere unless the input is bad), or an external stop. The sandbox is
verified to be empty before any of them is reported.

Nothing in this package knows about jobs, workers or reports, so any process can call ``run_replica``.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import msgspec

from accord.core.grading.cases import number_of_cases
from accord.core.grading.checks import CheckResult
from accord.core.grading.exposure import has_confidential_cases
from accord.core.grading.function_tests import TestMode, judge_test_case
from accord.core.grading.text_files import normalize_chunks
from accord.core.model.ids import Digest
from accord.core.model.result import Content, Failure, Result, Verdict
from accord.core.model.spec import Case
from accord.executor.run.case import create_checker_runner, judge
from accord.executor.run.cases import run_cases
from accord.executor.run.context import Run, StopReason
from accord.executor.run.failures import failure_from, internal_failure
from accord.executor.run.machine_faults import confirm_verdict
from accord.executor.run.outputs import COMPILE_PREFIX, Outputs
from accord.executor.run.preload import choose_preload, may_owe_success_to_preload
from accord.executor.run.program_runner import ProgramRunner
from accord.executor.run.warm_worker import WarmWorkerHolder
from accord.ports.reports import FinishedReplica
from accord.ports.sandbox import Preload

replace = msgspec.structs.replace


class RunOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a run, and whether its slot can be reused."""

    finished: FinishedReplica
    files: dict[Digest, Path] = {}
    """The files that hold the blobs of a result."""
    reusable: bool = True
    """False if a sandbox could not be cleaned up."""


def run_replica(run: Run, warm: WarmWorkerHolder | None = None) -> RunOutcome:
    """Run the replica and clean up. Never raises: errors become a Failure.

    If ``warm`` is given, it keeps a program that serves several tasks alive for the next one.
    """
    start = run.context.clock.monotonic()
    outputs = Outputs(run, read_input=partial(_read_input, run))

    end: Result | Failure
    try:
        spec = run.assignment.task.spec
        if spec.warm_worker:
            result = (warm or WarmWorkerHolder()).run(run, outputs, keep=warm is not None)
        elif spec.case_pack and spec.problem and (metadata := spec.problem.autograder_metadata):
            from accord.executor.run.autograder import run_autograder  # slow to import

            result = run_autograder(run, spec.case_pack, metadata, outputs)
        else:
            result = run_cases(run, outputs) if number_of_cases(spec) else _run_once(run, outputs)

        # Test cases have already been checked for faults of the machine, one by one.
        if not result.cases:
            confirm_verdict(run, result.verdict)
        end = replace(
            result,
            fetch_time=(run.first_phase_at or start) - start,
            toolchain=run.context.toolchains.describe(spec),
            isolation=run.context.sandbox_provider.isolation().level,
        )
    except Exception as error:  # noqa: BLE001 - every error becomes the run's outcome
        end = failure_from(run, error)
    finally:
        for capture in outputs.streams.values():
            capture.close()

    if run.cleanup_error is not None:
        failure = internal_failure(run.cleanup_error, started=run.started)
        return RunOutcome(finished=_build_finished(run, failure), reusable=False)

    reason = run.control.stop_reason
    if reason is StopReason.CANCELLED or (reason is not None and not isinstance(end, Result)):
        return RunOutcome(finished=_build_finished(run, None))
    files = outputs.blob_paths if isinstance(end, Result) else {}
    return RunOutcome(finished=_build_finished(run, end), files=files)


def _read_input(run: Run, content: Content) -> Iterator[bytes]:
    """Yield the bytes of an input.

    If the task has an expected output, a stdin that was saved with a byte order mark is converted to
    plain UTF-8.
    """
    spec = run.assignment.task.spec
    chunks = run.read(content)
    is_test_file = spec.expected is not None and content == spec.execute.stdin
    return normalize_chunks(chunks, keep_plain_crlf=True) if is_test_file else chunks


def _run_once(run: Run, outputs: Outputs) -> Result:
    """Run a task that has no test cases."""
    spec = run.assignment.task.spec
    preload = choose_preload(spec, run.read)
    judge_once = partial(_prepare_and_judge, run, outputs, preload)
    result, _ = judge_test_case(judge_once, spec.interactor, Case())

    step = result.execute
    if preload.cached and step and may_owe_success_to_preload(step, spec.execute.limits.memory):
        return _confirm_memory_verdict(run, result)
    return result


def _confirm_memory_verdict(run: Run, result: Result) -> Result:
    """Repeat a run without preloading, which can change its verdict only to a memory limit.

    Users may have watched the first run's output, so the result keeps that.
    """
    outputs = Outputs(run, "memory-", partial(_read_input, run))
    try:
        repeated, _ = _prepare_and_judge(run, outputs, Preload(), TestMode())
    finally:
        outputs.discard()

    if repeated.verdict is not Verdict.MEMORY_LIMIT or not (repeated.execute and result.execute):
        return result
    step = replace(repeated.execute, stdout=result.execute.stdout, stderr=result.execute.stderr)
    return replace(result, verdict=repeated.verdict, feedback=None, execute=step)


def _prepare_and_judge(
    run: Run, outputs: Outputs, preload: Preload, mode: TestMode
) -> tuple[Result, CheckResult]:
    if outputs.streams:
        # A test of the program's functions may run twice, so drop the first run's output.
        outputs.discard()
    spec = run.assignment.task.spec
    with ProgramRunner(run, spec, preload=preload) as runner:
        runner.open()
        compiled, verdict = runner.prepare(outputs)
        compiled = compiled and outputs.with_streams(compiled, COMPILE_PREFIX)
        if verdict is not Verdict.OK:
            return Result(verdict=verdict, compile=compiled), CheckResult(verdict)
        result, check = judge(
            run, runner, spec, outputs, create_checker_runner(run, outputs), mode=mode
        )
    if result.execute is not None and "stdout" in outputs.streams:
        result = replace(result, execute=outputs.with_streams(result.execute))
    return replace(result, compile=compiled), check


def _build_finished(run: Run, end: Result | Failure | None) -> FinishedReplica:
    """Return the report of a run. ``end`` is None if it was stopped."""
    is_handed_back = run.control.stop_reason is StopReason.HANDED_BACK and not run.started
    started = run.started or isinstance(end, Result)
    if end is None and has_confidential_cases(run.assignment.task):
        # Running only the compiler and the public test cases does not use up an attempt.
        started = started and run.is_confidential
    return FinishedReplica(
        task=run.assignment.task.id,
        number=run.assignment.number,
        registration=run.assignment.registration,
        end=end,
        killed=end is None and not is_handed_back,
        started=started,
    )
