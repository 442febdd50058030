"""Runs a checker or interactor in a sandbox of its own.

A checker judges a program's output, and an interactor talks to the program while it runs. A checker
runs right after the program. The program's sandbox still exists then, but nothing runs in it.
"""

from __future__ import annotations

import hashlib
from contextlib import AbstractContextManager
from pathlib import Path

import msgspec

from accord.core.grading.checker_protocols import (
    FEEDBACK_DIR,
    MAX_FEEDBACK_DIR_BYTES,
    NEXT_PASS_INPUT_PATH,
    CheckerOutput,
)
from accord.core.grading.checks import MAX_CHECKER_OUTPUT_BYTES
from accord.core.model.errors import Invalid
from accord.core.model.result import Verdict
from accord.executor.run.checker_runner import FIRST_CHECKER_SLOT, CheckerRequest
from accord.executor.run.context import Run
from accord.executor.run.outputs import Outputs
from accord.executor.run.program_runner import ProgramRunner
from accord.executor.run.step import open_anonymous_file
from accord.ports.sandbox import OutputFile

CHECKER_SNAPSHOT_PREFIX = "prepared-checker-"
_MAX_FEEDBACK_FILES = 100


def run_checker(run: Run, request: CheckerRequest, *, keep_prepared: bool) -> CheckerOutput:
    """Prepare and run a checker, and clean up its sandbox. Raises if it cannot be run.

    With ``keep_prepared``, it is prepared only once for all test cases of the replica.
    """
    if run.context.tester:  # it has the same slot
        run.context.tester.stop(run)
    task_spec = run.assignment.task.spec
    spec = msgspec.structs.replace(request.spec, read_only_files=task_spec.checker_files)
    slot = run.slot + FIRST_CHECKER_SLOT
    if not request.shares_toolchain:
        toolchains = task_spec.checker_toolchains
        spec = msgspec.structs.replace(spec, toolchain=toolchains.get(spec.language or ""))
    outputs = Outputs(run, f"checker-{slot}-")
    snapshot = _snapshot_path(run, request) if keep_prepared else None

    try:
        with ProgramRunner(
            run, spec, slot=slot, mounts=request.mounts, preload=request.preload
        ) as runner:
            verdict = _open_prepared(runner, outputs, snapshot)
            if verdict is not Verdict.OK:
                stderr = _read_start(outputs, "compile_stderr")
                return CheckerOutput(verdict=verdict, step=None, stdout=b"", stderr=stderr)

            for path, chunks in request.files.items():
                run.raise_if_stopped()
                runner.sandbox.write(path, chunks())

            with _open_stdin(run, runner, request) as stdin:
                step, verdict = runner.execute(
                    spec.execute,
                    outputs,
                    stdin=stdin,
                    pipes=request.pipes,
                    on_start=request.on_start,
                )
            return CheckerOutput(
                verdict=verdict,
                step=step,
                stdout=_read_start(outputs, "stdout"),
                stderr=_read_start(outputs, "stderr"),
                feedback_files=_collect_feedback_files(runner),
            )
    finally:
        outputs.discard()


def _snapshot_path(run: Run, request: CheckerRequest) -> Path | None:
    if request.spec.source is None:
        return None
    program = msgspec.json.encode((request.spec.source, request.spec.compile))
    return run.directory / f"{CHECKER_SNAPSHOT_PREFIX}{hashlib.sha256(program).hexdigest()}"


def _open_prepared(runner: ProgramRunner, outputs: Outputs, snapshot: Path | None) -> Verdict:
    """Open the runner with the checker in it, and return the verdict of compiling it."""
    if snapshot is not None and snapshot.exists():
        runner.open(snapshot)
        return Verdict.OK
    runner.open()
    _, verdict = runner.prepare(outputs)
    if verdict is Verdict.OK and snapshot is not None:
        runner.save_snapshot(snapshot)
    return verdict


def _open_stdin(
    run: Run, runner: ProgramRunner, request: CheckerRequest
) -> AbstractContextManager[int | None]:
    if request.stdin is None:
        return runner.open_stdin(request.spec.execute.stdin)
    return open_anonymous_file(request.max_stdin_bytes, request.stdin(), run.directory.parent)


def _read_start(outputs: Outputs, name: str) -> bytes:
    return outputs.streams[name].read(0, MAX_CHECKER_OUTPUT_BYTES)


def _collect_feedback_files(runner: ProgramRunner) -> dict[str, bytes]:
    """Return the checker's output files by path.

    A checker can have the program run again by writing its next input to one of these files. Raises
    Invalid if that file exceeds the size limit.
    """
    files: dict[str, bytes] = {}
    for item in runner.list_output_files(_MAX_FEEDBACK_FILES, MAX_FEEDBACK_DIR_BYTES):
        if isinstance(item, OutputFile):
            files[item.path] = b"".join(item.chunks)
        elif item.path == NEXT_PASS_INPUT_PATH:
            # Without the next input the program would not run again, and would be accepted too early.
            raise Invalid(
                f"The files in {FEEDBACK_DIR} are larger than {MAX_FEEDBACK_DIR_BYTES >> 20} MiB "
                "together. Write less.",
                field="expected",
            )
    return files
