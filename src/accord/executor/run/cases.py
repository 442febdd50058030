"""Runs one program against several test cases, on all free slots.

The program is compiled once. Each test case gets its own sandbox with a copy of the prepared work
directory. ``job_table`` assigns test cases to slots. Results and outputs are merged in test case order, so
they do not depend on timing.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from accord.core.grading import checks
from accord.core.grading.case_pack import TestSet, earned_points, expand_spec, sample_indexes
from accord.core.grading.cases import (
    combine_case_results,
    encode_case_results,
    limits_per_run,
    make_case_result,
    max_passes,
    number_of_cases,
    spec_for_case,
    spill_case_results,
)
from accord.core.grading.checker_protocols import checker_failure_result, is_checker_bug
from accord.core.grading.checks import Check, CheckResult
from accord.core.model.errors import CheckerFailed, Invalid, SandboxError
from accord.core.model.replica import Phase
from accord.core.model.result import (
    EMPTY_CONTENT,
    CaseResult,
    Content,
    ErrorClass,
    Result,
    StepResult,
    Verdict,
)
from accord.core.model.spec import MAX_INLINE_CASES, CasePackRef, Spec, Step
from accord.executor.job_table import CaseJob, Job
from accord.executor.run.checked import (
    CHECKER_SNAPSHOT_PREFIX,
    CheckedRun,
    ignore_output,
    save_snapshot,
)
from accord.executor.run.replica import (
    MAX_OUTPUT_NAME_BYTES,
    ReplicaRun,
    RunContext,
    write_blob_file,
)
from accord.executor.spool import OutputCapture
from accord.ports.reports import Assignment
from accord.ports.sandbox import OutputFile, Sandbox
from accord.sandbox.guest.unzip import MAX_TEXT_BYTES

_STREAM_NAMES = ("stdout", "stderr")
_MAX_STREAM_BYTES = 1 << 30
"""Per stream, for all test cases together."""
_USAGE_FIELDS = ("wall_time", "cpu_time", "peak_memory")
_OUTPUT_NUMBER_STRIDE = 1_000_000
"""Keeps the output file numbers of different test cases from colliding."""

_PYTHON_MAIN_FILE = "main.py"
_NUMPY_IMPORT_PATTERN = re.compile(rb"^[ \t]*(?:import|from)[ \t]+numpy\b", re.MULTILINE)
"""Never matches across lines, which would take hours on a program full of empty lines."""
_MIN_CASES_FOR_PRELOAD = 3
_SMALL_SOURCE_BYTES, _FEW_CASES = 64 << 10, 30
"""Up to these sizes, writing the source for each test case is faster than using a snapshot."""

replace = msgspec.structs.replace


def module_to_preload(spec: Spec, read: Callable[[Content], Iterable[bytes]]) -> str:
    """Return ``numpy`` if the program imports it and has several test cases, otherwise an empty string.

    The import takes longer than most test cases. The task may have no other file, which could shadow one
    of the modules that numpy imports. ``read`` returns the bytes of a content.
    """
    source = spec.source
    if source is None or source.zip or list(source.files) != [_PYTHON_MAIN_FILE]:
        return ""
    if source.files[_PYTHON_MAIN_FILE].size > MAX_TEXT_BYTES:
        return ""
    if spec.compile or spec.environment or len(spec.cases) < _MIN_CASES_FOR_PRELOAD:
        return ""
    return (
        "numpy"
        if _NUMPY_IMPORT_PATTERN.search(b"".join(read(source.files[_PYTHON_MAIN_FILE])))
        else ""
    )


def _is_cheap_to_rewrite(spec: Spec) -> bool:
    """Return whether the task has few test cases and at most one small source file."""
    if (
        spec.compile
        or spec.data
        or (spec.source and spec.source.zip)
        or len(spec.cases) > _FEW_CASES
    ):
        return False
    sizes = [file.size for file in spec.source.files.values()] if spec.source else []
    return len(sizes) <= 1 and sum(sizes) <= _SMALL_SOURCE_BYTES


class CaseRun(CheckedRun):
    """The run of one test case. Call ``run_case`` once, then ``discard_files``."""

    def __init__(self, parent: MultiCaseRun, case_job: CaseJob, slot: int) -> None:
        task = parent.assignment.task
        case = task.spec.cases[case_job.index]
        task = replace(task, spec=spec_for_case(task.spec, case))
        super().__init__(parent.context, slot, case_job, replace(parent.assignment, task=task))
        self._disk_bytes = parent.disk_bytes
        self._points = case.points
        self._snapshot_checkers = len(parent.assignment.task.spec.cases) > 1
        self._restore_from = parent.snapshot_path
        self.preload_module = parent.preload_module
        self._index = case_job.index
        self._hidden = case_job.index in parent.hidden_indexes
        self._checker_validated = parent.is_problem
        self.cleanup_error: str | None = None
        """Why a sandbox could not be cleaned up, or None."""

    def _open_sandbox(self) -> Sandbox:
        self._sandbox = sandbox = super()._open_sandbox()
        if self._restore_from is None:
            self._write_source(sandbox)
        return sandbox

    def run_case(self, sandbox: Sandbox | None) -> Result:
        """Run the test case, in ``sandbox`` if a prepared one is given. Raises if it cannot be run."""
        try:
            self._sandbox = sandbox
            if sandbox is None:
                sandbox = self._open_sandbox()
            else:
                self._context.jobs.attach_sandbox(self._job, sandbox)
            result = self._run_steps(sandbox)
            while result.verdict is Verdict.OK and (next_input := self._checker_runner.next_input):
                result = self._run_next_pass(result, next_input)
            return result
        finally:
            self.cleanup_error = self._clean_up(self._sandbox)

    def _run_next_pass(self, previous: Result, stdin: Content) -> Result:
        """Rerun the program in a new sandbox, with the input that the checker asked for.

        Limits apply to each pass, so the result reports the highest usage of any pass.
        """
        sandbox, self._sandbox = self._sandbox, None
        if (cleanup_error := self._clean_up(sandbox)) is not None:
            self._cleanup_error = cleanup_error
            raise SandboxError(cleanup_error)
        self.discard_files()
        self._blob_paths.clear()
        sandbox = self._open_sandbox()
        self._spec = replace(self._spec, execute=replace(self._spec.execute, stdin=stdin))
        result = self._run_steps(sandbox)
        previous_step, current_step = previous.execute, result.execute
        if previous_step is None or current_step is None:
            return result
        peak_usage = {
            name: max(getattr(previous_step, name), getattr(current_step, name))
            for name in _USAGE_FIELDS
        }
        return replace(result, execute=replace(current_step, **peak_usage))

    def stream(self, name: str) -> OutputCapture:
        """Return the capture of stdout or stderr."""
        return self._streams[name]

    def output_path(self, content: Content) -> Path | None:
        """Return the file that holds an output file's content, or None if it is empty."""
        return self._blob_paths.get(content.digest)

    def discard_files(self, in_use: Container[Path] = ()) -> None:
        """Delete the run's files, except those ``in_use``."""
        for capture in self._streams.values():
            capture.remove()
        for path in self._blob_paths.values():
            if path not in in_use:
                path.unlink(missing_ok=True)

    def _prepare(self, sandbox: Sandbox) -> tuple[StepResult | None, Verdict]:  # noqa: ARG002 - prepared
        return None, Verdict.OK

    def _enter_phase(self, phase: Phase) -> None:
        """Do nothing: the task stays in the running phase."""

    def _should_record_exceptions(self, step: Step) -> bool:
        return not self._hidden and super()._should_record_exceptions(step)

    def _check_output(
        self, requested: Sequence[Check], output_files: Mapping[str, Content]
    ) -> CheckResult | None:
        try:
            return super()._check_output(requested, output_files)
        except (Invalid, SandboxError) as error:
            if not self._hidden:
                raise
            message = f"The output of test case {self._index + 1} could not be checked."
            raise type(error)(message) from error  # the checker's message may leak hidden data

    def _handle_checker_error(self, error: Invalid) -> CheckResult:
        """Handle a checker failure.

        A problem's checker was validated when the problem was created. So the host is blamed first and the
        replica retried; if the checker fails again, the output is blamed.
        """
        if not self._checker_validated:
            raise error
        if not is_checker_bug(error):
            raise SandboxError("The problem's checker cannot be run on this executor.") from error
        if not any(run.error_class is ErrorClass.CHECKER_FAIL for run in self._task.replicas):
            raise CheckerFailed(
                f"The checker failed on the output of test case {self._index + 1}."
            ) from error
        return checker_failure_result(error)

    def _open_capture(self, name: str) -> OutputCapture:
        """Capture into a separate buffer until all earlier test cases are merged."""
        file_name = f"case-{self._index}-{name}"
        capture = self._streams[name] = OutputCapture(self._spool_dir, file_name, ignore_output)
        return capture

    def _finish_capture(self, capture: OutputCapture) -> Content:  # noqa: ARG002 - the parent run stores it
        return EMPTY_CONTENT

    def _save_output_file(self, item: OutputFile, number: int) -> Content:
        return super()._save_output_file(item, number + _OUTPUT_NUMBER_STRIDE * self._index)


class _FinishedCase(NamedTuple):
    run: CaseRun
    result: Result


class MultiCaseRun(ReplicaRun):
    """Runs a program against all test cases of a task."""

    def __init__(self, context: RunContext, slot: int, job: Job, assignment: Assignment) -> None:
        super().__init__(context, slot, job, assignment)
        self.context, self.assignment = context, assignment
        self.snapshot_path: Path | None = None
        """The snapshot of the prepared work directory, if one was saved."""
        self.is_problem = False
        """True if the test cases belong to a problem."""
        self.hidden_indexes: frozenset[int] = frozenset()
        """The hidden test cases, whose outputs must not be disclosed."""
        self._test_set: TestSet | None = None
        """The test cases from the task's pack, if it has one."""
        self._cleanup_error: str | None = None
        self._error: Exception | None = None
        """The first error that kept a test case from running."""
        self._lock = threading.Lock()
        self._unmerged: dict[int, _FinishedCase] = {}
        """Finished test cases that wait for an earlier one, by index."""
        self._results: list[CaseResult] = []
        self._step_results: list[StepResult] = []
        self._output_files: dict[str, Content] = {}
        self._dropped_paths: list[str] = []

    @property
    def disk_bytes(self) -> int:
        """The size limit of each work directory."""
        return self._disk_bytes

    def _open_sandbox(self) -> Sandbox:
        if self._spec.case_pack is not None:
            self._load_pack(self._spec.case_pack)
        self._disk_bytes = max(
            self._disk_bytes, *(limits.disk for limits in limits_per_run(self._spec))
        )
        self.preload_module = module_to_preload(self._spec, self._read_input)
        return super()._open_sandbox()

    def _load_pack(self, pack_ref: CasePackRef) -> None:
        """Fetch the test case pack and inline its test cases into the spec."""
        self._job.pack = self._context.inputs.open_pack(pack_ref.pack, self._job)
        self._test_set = self._job.pack.tests
        self.is_problem = bool(pack_ref.problem)
        if self.is_problem:
            self.hidden_indexes = frozenset(range(pack_ref.case_count)) - sample_indexes(
                self._test_set
            )
        self._spec = expand_spec(self._spec, self._test_set)
        self._task = replace(self._task, spec=self._spec)
        self.assignment = replace(self.assignment, task=self._task)

    def _run_steps(self, sandbox: Sandbox) -> Result:
        compiled, verdict = self._prepare(sandbox)
        if verdict is not Verdict.OK:
            return Result(verdict=verdict, compile=compiled, points=0.0 if self._test_set else None)
        case_count = len(self._spec.cases)
        if case_count * max_passes(self._spec) > 1 and not _is_cheap_to_rewrite(self._spec):
            self.snapshot_path = self._spool_dir / "prepared"
            save_snapshot(sandbox, self.snapshot_path, self._disk_bytes)
        streams = [self._open_capture(name) for name in _STREAM_NAMES]
        self._started = True
        self._enter_phase(Phase.RUNNING)
        self._context.jobs.split_into_cases(self._job, case_count, self._run_case)
        while (case_job := self._context.jobs.next_case(self._job)) is not None:
            self._run_case(case_job, self._slot)
        for finished in self._unmerged.values():  # these follow the first failed test case
            finished.run.discard_files()
        for path in filter(
            None, (self.snapshot_path, *self._spool_dir.glob(f"{CHECKER_SNAPSHOT_PREFIX}*"))
        ):
            path.unlink(missing_ok=True)
        if self._error is not None:
            raise self._error
        self._raise_if_stopped()
        stream_contents = map(self._finish_capture, streams)
        result = combine_case_results(compiled, self._results, self._step_results, *stream_contents)
        if len(self._results) > MAX_INLINE_CASES:
            result = spill_case_results(result, self._results, self._write_case_results())
        points = earned_points(self._test_set, self._results) if self._test_set else None
        return replace(
            result,
            output_files=self._output_files,
            dropped_output_files=tuple(self._dropped_paths),
            points=points,
        )

    def _write_case_results(self) -> Content:
        """Write all test case results to a file and return its content."""
        path = self._spool_dir / "cases"
        content = write_blob_file([encode_case_results(self._results)], path)
        self._blob_paths[content.digest] = path
        return content

    def _run_case(self, case_job: CaseJob, slot: int) -> bool:
        """Run a test case on a slot. Return False if the slot must not be reused."""
        sandbox = None
        if not case_job.on_helper_slot and self._sandbox is not None:
            sandbox, self._sandbox = (
                self._sandbox,
                None,
            )  # the first test case reuses the prepared sandbox
            self._context.jobs.detach_sandbox(self._job, sandbox)
        run, done = CaseRun(self, case_job, slot), False
        try:
            result = run.run_case(sandbox)
            with self._lock:
                self._unmerged[case_job.index] = _FinishedCase(run, result)
                self._merge_finished_cases()
            if self._should_stop_after(result.verdict):
                self._context.jobs.cancel_cases_from(self._job, case_job.index + 1)
            done = True
        except Exception as error:  # noqa: BLE001 - it becomes the outcome of the whole run
            run.discard_files()
            if not case_job.stop.is_set():
                self._fail(error)
        finally:
            if run.cleanup_error is not None:
                self._cleanup_error = run.cleanup_error
                self._fail(SandboxError(run.cleanup_error))
            self._context.jobs.finish_case(case_job, done=done, reusable=run.cleanup_error is None)
        return run.cleanup_error is None

    def _should_stop_after(self, verdict: Verdict) -> bool:
        return self._spec.stop_at_failure and verdict is not Verdict.OK

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        self._context.jobs.cancel_cases_from(self._job, 0)

    def _clean_up(self, sandbox: Sandbox | None) -> str | None:
        return super()._clean_up(sandbox) or self._cleanup_error

    def _merge_finished_cases(self) -> None:
        """Merge finished test cases in index order. The caller holds the lock."""
        while not (self._results and self._should_stop_after(self._results[-1].verdict)):
            if (finished := self._unmerged.pop(len(self._results), None)) is None:
                break
            run, result = finished
            hidden, step = len(self._results) in self.hidden_indexes, result.execute or StepResult()
            ranges = {}
            for name in _STREAM_NAMES:
                merged, case_stream = self._streams[name], run.stream(name)
                start = merged.size
                if start + case_stream.size > _MAX_STREAM_BYTES:
                    step = replace(step, **{f"{name}_truncated": True})
                elif not hidden:
                    for chunk in case_stream.chunks():
                        merged.append(chunk)
                ranges[name] = start, merged.size
            if not hidden:
                self._merge_output_files(run, result)
            self._results.append(make_case_result(result, run.score_fraction, **ranges))
            self._step_results.append(step)
            run.discard_files(frozenset(self._blob_paths.values()))

    def _merge_output_files(self, run: CaseRun, result: Result) -> None:
        """Add a test case's output files under its own directory, within the limits for the whole task."""
        settings, prefix = self._context.settings, f"{len(self._results) + 1}/"
        output_files, dropped = self._output_files, self._dropped_paths
        entries = (
            *result.output_files.items(),
            *((path, None) for path in result.dropped_output_files),
        )
        if not entries:
            return
        name_bytes_left = MAX_OUTPUT_NAME_BYTES - sum(
            len(path.encode(errors="replace")) for path in (*output_files, *dropped)
        )
        size = sum(content.size for content in output_files.values())
        for path, content in entries:
            path = prefix + path
            name_bytes_left -= len(path.encode(errors="replace"))
            if name_bytes_left < 0:
                return
            if (
                content is None
                or len(output_files) >= settings.max_output_files
                or size + content.size > settings.max_output_bytes
            ):
                dropped.append(path)
                continue
            output_files[path] = content
            size += content.size
            if (file := run.output_path(content)) is not None:
                self._blob_paths[content.digest] = file


def run_class_for(spec: Spec) -> type[ReplicaRun]:
    if number_of_cases(spec):
        return MultiCaseRun
    return CheckedRun if spec.interactor or checks.plan_checks(spec) else ReplicaRun
