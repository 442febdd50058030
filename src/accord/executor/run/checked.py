"""Runs whose output is checked, and the runs of their checkers.

The checker runs in its own sandbox right after the program. The program's sandbox still exists then, but
nothing runs in it.
"""

from __future__ import annotations

import hashlib
import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec

from accord.core.grading import checks
from accord.core.grading.checker_protocols import (
    FEEDBACK_DIR,
    MAX_FEEDBACK_DIR_BYTES,
    NEXT_PASS_INPUT_PATH,
    CheckerOutput,
)
from accord.core.grading.checks import Check, CheckResult
from accord.core.model.errors import Invalid
from accord.core.model.replica import Phase, is_comparison_number
from accord.core.model.result import Content, Result, StepResult, Verdict
from accord.core.model.spec import Step
from accord.executor.cache.disk import read_fd_chunks
from accord.executor.job_table import Job
from accord.executor.run.checker_runner import (
    FIRST_CHECKER_SLOT,
    CheckerRequest,
    CheckerRunner,
    RunOutput,
)
from accord.executor.run.interactor import Pipes
from accord.executor.run.replica import ReplicaRun, RunContext
from accord.executor.spool import OutputCapture
from accord.ports.reports import Assignment
from accord.ports.sandbox import Command, OutputFile, Sandbox

_MAX_SNAPSHOT_FILES = 100_000
"""Includes directories."""
CHECKER_SNAPSHOT_PREFIX = "judge-"

_MAX_FEEDBACK_FILES = 100

replace = msgspec.structs.replace


class CheckedRun(ReplicaRun):
    """A run whose output is checked."""

    def __init__(self, context: RunContext, slot: int, job: Job, assignment: Assignment) -> None:
        super().__init__(context, slot, job, assignment)
        self._checker_runner = CheckerRunner(
            context.sandbox_provider.python,
            self._read_content,
            self._run_checker,
            self._handle_checker_error,
        )
        self._snapshot_checkers = False
        """True if other test cases use the same checkers."""
        self._points = 1.0
        """The points for a correct output."""
        self.score_fraction = 1.0
        """The fraction of the points that the output earned."""
        self._pipes: Pipes | None = None
        """The program's pipes to the interactor."""
        self._interactor_result: CheckResult | None = None
        self._interactor_output = b""
        """What the interactor wrote for the checker."""
        self._cleanup_error: str | None = None
        """Why a checker's sandbox could not be cleaned up, or None."""

    def _run_steps(self, sandbox: Sandbox) -> Result:
        result = super()._run_steps(sandbox)
        if is_comparison_number(self._assignment.number):
            return result
        check_result = self._interactor_result or CheckResult(result.verdict)
        requested = checks.plan_checks(self._spec, self._points)
        if check_result.verdict is Verdict.OK and requested:
            self._enter_phase(Phase.CHECKING)
            check_result = self._check_output(requested, result.output_files) or check_result
        self.score_fraction = check_result.share
        return replace(result, verdict=check_result.verdict, feedback=check_result.feedback)

    def _run_step(
        self, sandbox: Sandbox, step: Step, phase: Phase, prefix: str
    ) -> tuple[StepResult, Verdict]:
        interactor, run_step = self._spec.interactor, super()._run_step
        if interactor is None or step is not self._spec.execute:
            return run_step(sandbox, step, phase, prefix)

        def run_program(pipes: Pipes) -> tuple[StepResult, Verdict]:
            self._pipes = pipes
            return run_step(sandbox, replace(step, stdin=None), phase, prefix)

        step_result, check_result, interactor_output = self._checker_runner.interact(
            interactor, self._points, self._spec, run_program
        )
        self._interactor_result, self._interactor_output = check_result, interactor_output
        return step_result, check_result.verdict

    def _build_command(self, step: Step, stdin: int | None) -> Command:
        command = super()._build_command(step, stdin)
        return replace(command, pipes=self._pipes) if self._pipes else command

    def _check_output(
        self, requested: Sequence[Check], output_files: Mapping[str, Content]
    ) -> CheckResult | None:
        """Return the result of the first check that fails, or None."""
        stdout, stdin = self._streams["stdout"], self._spec.execute.stdin
        output = RunOutput(
            stdin=stdin, stdout=stdout.chunks, stdout_size=stdout.size, output_files=output_files
        )
        if self._interactor_result:
            output = replace(
                output,
                stdout=lambda: (self._interactor_output,),
                stdout_size=len(self._interactor_output),
            )
        return self._checker_runner.check(requested, output)

    def _handle_checker_error(self, error: Invalid) -> CheckResult:
        """Return the result to use when a check itself fails. By default, re-raise the error."""
        raise error

    def _clean_up(self, sandbox: Sandbox | None) -> str | None:
        return super()._clean_up(sandbox) or self._cleanup_error

    def _read_content(self, content: Content) -> Iterator[bytes]:
        """Read a content, including a new output file that has not been uploaded yet."""
        path = self._blob_paths.get(content.digest)
        if path is None:
            yield from self._read_input(content)
            return
        with path.open("rb", buffering=0) as file:
            yield from read_fd_chunks(file.fileno())

    def _run_checker(self, request: CheckerRequest) -> CheckerOutput:
        run = CheckerRun(
            self._context, self._slot + FIRST_CHECKER_SLOT, self._job, self._assignment, request
        )
        if request.spec.source is not None and self._snapshot_checkers:
            program = msgspec.json.encode((request.spec.source, request.spec.compile))
            run.snapshot_path = (
                self._spool_dir / f"{CHECKER_SNAPSHOT_PREFIX}{hashlib.sha256(program).hexdigest()}"
            )
        try:
            return run.run_checker()
        finally:
            self._cleanup_error = self._cleanup_error or run.cleanup_error


class CheckerRun(ReplicaRun):
    """One run of a checker or interactor. Call ``run_checker`` once."""

    def __init__(
        self,
        context: RunContext,
        slot: int,
        job: Job,
        assignment: Assignment,
        request: CheckerRequest,
    ) -> None:
        task = replace(assignment.task, spec=request.spec)
        super().__init__(context, slot, job, replace(assignment, task=task))
        mounts = (*self._toolchain.mounts, *request.mounts)
        self._toolchain = replace(self._toolchain, mounts=mounts)
        self._request = request
        self._streams = {}
        self.snapshot_path: Path | None = None
        """Where the prepared checker is saved, so that it is prepared only once for all test cases."""
        self.cleanup_error: str | None = None
        """Why the sandbox could not be cleaned up, or None."""

    def run_checker(self) -> CheckerOutput:
        """Run the checker and clean up its sandbox. Raises if it cannot be run."""
        try:
            if self.snapshot_path is not None and self.snapshot_path.exists():
                self._restore_from = self.snapshot_path
            self._sandbox = self._open_sandbox()
            return self._prepare_and_execute(self._sandbox)
        finally:
            self.cleanup_error = self._clean_up(self._sandbox)
            for capture in self._streams.values():
                capture.remove()

    def _prepare_and_execute(self, sandbox: Sandbox) -> CheckerOutput:
        if self._restore_from is None:
            verdict = self._prepare(sandbox)[1]
            if verdict is not Verdict.OK:
                stderr = self._read_stream_start("compile_stderr")
                return CheckerOutput(verdict=verdict, step=None, stdout=b"", stderr=stderr)
            if self.snapshot_path is not None:
                save_snapshot(sandbox, self.snapshot_path, self._disk_bytes)
        for path, chunks in self._request.files.items():
            self._raise_if_stopped()
            sandbox.write(path, chunks())
        self._request.on_start()
        step, verdict = self._run_step(sandbox, self._spec.execute, Phase.CHECKING, "")
        return CheckerOutput(
            verdict=verdict,
            step=step,
            stdout=self._read_stream_start("stdout"),
            stderr=self._read_stream_start("stderr"),
            feedback_files=self._collect_feedback_files(sandbox),
        )

    def _build_command(self, step: Step, stdin: int | None) -> Command:
        command = super()._build_command(step, stdin)
        return (
            replace(command, pipes=self._request.pipes) if step is self._spec.execute else command
        )

    def _collect_feedback_files(self, sandbox: Sandbox) -> dict[str, bytes]:
        """Return the checker's output files by path. Raises Invalid if the next input does not fit the
        limit.
        """
        if not self._spec.outputs:
            return {}
        files: dict[str, bytes] = {}
        for item in sandbox.collect(
            self._spec.outputs, _MAX_FEEDBACK_FILES, MAX_FEEDBACK_DIR_BYTES
        ):
            if isinstance(item, OutputFile):
                files[item.path] = b"".join(item.chunks)
            elif (
                item == NEXT_PASS_INPUT_PATH
            ):  # dropping it would accept the program before its last pass
                raise Invalid(
                    f"The files in {FEEDBACK_DIR} are larger than "
                    f"{MAX_FEEDBACK_DIR_BYTES >> 20} MiB together. "
                    "Write less.",
                    field="expected",
                )
        return files

    @contextmanager
    def _open_stdin(self, content: Content | None) -> Iterator[int | None]:
        read_stdin = self._request.stdin
        if read_stdin is None:
            with super()._open_stdin(content) as fd:
                yield fd
            return
        fd = self._create_anonymous_file(self._request.max_stdin_bytes, read_stdin())
        try:
            yield fd
        finally:
            os.close(fd)

    def _read_stream_start(self, name: str) -> bytes:
        return self._streams[name].read(0, checks.MAX_CHECKER_OUTPUT_BYTES)

    def _enter_phase(self, phase: Phase) -> None:
        """Do nothing: the checker's phases are not those of the task."""

    def _should_record_exceptions(self, step: Step) -> bool:  # noqa: ARG002 - override
        """Return False: a checker's exceptions are not shown to users."""
        return False

    def _open_capture(self, name: str) -> OutputCapture:
        """Capture separately from the program's output, which users can see."""
        capture = self._streams[name] = OutputCapture(
            self._spool_dir, f"checker_{self._slot}_{name}", ignore_output
        )
        return capture


def ignore_output() -> None:
    """The output callback for streams that are not reported live."""


def save_snapshot(sandbox: Sandbox, path: Path, max_bytes: int) -> None:
    """Save a sandbox's work directory for other test cases.

    Raises Invalid if it has too many files or more than ``max_bytes``: a sparse file can have any length.
    """
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    fd, temp_path = tempfile.mkstemp(dir=path.parent)  # test cases may save concurrently
    with os.fdopen(fd, "wb") as file:
        for chunk in sandbox.save(_MAX_SNAPSHOT_FILES, max_bytes):
            file.write(chunk)
    Path(temp_path).rename(path)
