"""Compiles a submission together with a problem's unit tests, without showing their source."""

from __future__ import annotations

from accord.core.grading.unit_tests import hide_tests
from accord.core.model.replica import Phase
from accord.core.model.result import StepResult, Verdict
from accord.executor.run.case import CasePlan
from accord.executor.run.context import NO_CASE_CUTOFF, Run
from accord.executor.run.outputs import COMPILE_PREFIX, STREAM_NAMES, Outputs
from accord.executor.run.program_runner import ProgramRunner

_MAX_MESSAGE_BYTES = 1 << 20


def prepare_program(
    run: Run, runner: ProgramRunner, plan: CasePlan, outputs: Outputs
) -> tuple[StepResult | None, Verdict]:
    """Call ``runner.prepare``. Of its messages about hidden tests, ``outputs`` gets only the symbols."""
    test_files = _list_hidden_files(plan)
    if not test_files:
        return runner.prepare(outputs)

    private = Outputs(run, "private_")  # nobody can watch these
    outputs.enter_phase(Phase.COMPILING)
    try:
        outcome = runner.prepare(private)
        for name, capture in zip(STREAM_NAMES, outputs.open_streams(COMPILE_PREFIX), strict=True):
            message = private.streams[COMPILE_PREFIX + name].read(0, _MAX_MESSAGE_BYTES)
            capture.append(hide_tests(message.decode(errors="replace"), test_files).encode())
    finally:
        private.discard()
    return outcome


def _list_hidden_files(plan: CasePlan) -> list[str]:
    """Return the paths of the problem's files, any of which may hold tests, unless the user may read all."""
    tests = plan.test_set
    problem = plan.spec.problem
    if not (tests and problem and plan.spec.compile):
        return []
    # A test run has no hidden test case, but has the files that define them.
    if plan.first_confidential == NO_CASE_CUTOFF and not problem.is_test_run:
        return []

    included = tests.include.get(plan.spec.language or "")
    return [*tests.files, *(included.files if included else ())]
