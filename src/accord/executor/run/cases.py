"""Runs one program against several test cases.

The program is compiled once, and each test case gets a clean sandbox with a copy of the prepared work
directory. The task's own slot runs them in order (``run_cases``), and lends chunks of them to idle slots
(``run_chunk``). Results and outputs are merged in test case order, so they do not depend on timing:
the result of a test case that turns out to be skipped is dropped.
"""

from __future__ import annotations

import heapq
import threading
from collections.abc import Iterator
from pathlib import Path

import msgspec

from accord.core.grading.cases import (
    MAX_TIMEOUTS_CHECK,
    MAX_TIMEOUTS_MESSAGE,
    TOTAL_TIMEOUT_CHECK,
    add_note,
    combine_case_results,
    encode_case_results,
    find_identical_cases,
    has_too_many_timeouts,
    make_case_result,
    max_passes,
    spill_case_results,
)
from accord.core.grading.checks import CheckResult
from accord.core.grading.exposure import starts_confidential
from accord.core.grading.function_tests import has_function_tests
from accord.core.grading.groups import AggregatorCall, Scorer, share_of
from accord.core.grading.redaction import shows_only_score
from accord.core.model import serialization
from accord.core.model.output_files import KeptFiles, mark_incomplete
from accord.core.model.replica import Phase
from accord.core.model.result import (
    SCORE_RANGE_CHECK,
    CaseResult,
    Failure,
    Feedback,
    Result,
    StepResult,
    Verdict,
)
from accord.core.model.spec import MAX_INLINE_CASES, Spec
from accord.executor.cache.disk import CHUNK_BYTES
from accord.executor.run.case import (
    CaseOutcome,
    CasePlan,
    SpilledStream,
    create_case_runner,
    load_cases,
    open_prepared,
    run_aggregator,
    run_case,
)
from accord.executor.run.checker import CHECKER_SNAPSHOT_PREFIX
from accord.executor.run.context import NO_CASE_CUTOFF, CaseChunk, Run, StopReason
from accord.executor.run.failures import RunFailed, failure_from, internal_failure
from accord.executor.run.included_tests import prepare_program
from accord.executor.run.machine_faults import confirm_verdict
from accord.executor.run.outputs import COMPILE_PREFIX, STREAM_NAMES, Outputs
from accord.executor.run.preload import can_preload
from accord.executor.run.program_runner import ProgramRunner
from accord.executor.run.step import MAX_MEMORY_STDIN_BYTES
from accord.executor.spool import read_file_chunks

_MAX_STREAM_BYTES = 1 << 30
"""The maximum size of stdout or stderr, for all test cases together."""
_MAX_CHUNK_CASES = 32
"""The most test cases that are lent to another slot at once. A chunk's outputs are in memory until
it ends, and users see them only then.
"""
_CHUNKS_PER_SLOT = 2
"""Into how many chunks a slot's share of the pending test cases is split.

Chunks shrink as fewer test cases remain, so all slots finish at about the same time.
"""
_SMALL_SOURCE_BYTES = 64 << 10
_FEW_CASES = 30
"""Up to these sizes, writing the source for each test case is faster than using a snapshot."""
_MIN_CASES_FOR_PARENT = 3
"""A prepared parent costs about as much as it saves in two test cases."""

replace = msgspec.structs.replace


class ChunkReport(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a chunk of test cases: its finished test cases, and the failure that ended it,
    if any.
    """

    outcomes: tuple[CaseOutcome, ...] = ()
    failure: Failure | None = None


_decode_chunk_report = serialization.Decoder(ChunkReport)


def run_cases(run: Run, outputs: Outputs) -> Result:
    """Prepare the program and run all test cases. Raises if one of them cannot be run."""
    plan = load_cases(run)
    run.is_confidential = starts_confidential(run.assignment.task)
    with create_case_runner(run, plan) as runner:
        runner.open()
        compiled, verdict = prepare_program(run, runner, plan, outputs)
        compiled = compiled and outputs.with_streams(compiled, COMPILE_PREFIX)
        if verdict is not Verdict.OK:
            return Result(verdict=verdict, compile=compiled, points=0.0 if plan.test_set else None)

        if _may_have_parent(plan, len(plan.spec.cases)):
            runner.start_parent()
        is_switching = plan.first_confidential != NO_CASE_CUTOFF and not run.is_confidential
        if (_needs_snapshot(plan) and not runner.has_parent) or (
            is_switching and plan.spec.compile
        ):
            snapshot = run.directory / "prepared"
            runner.save_snapshot(snapshot)
            plan = replace(plan, snapshot=snapshot)

        merger = CaseMerger(run, plan, outputs)
        queue = CaseQueue(run, plan, merger)
        run.started = True
        run.enter_phase(Phase.RUNNING)
        _run_released_cases(run, runner, plan, queue)
        if queue.has_held_cases:
            _switch_to_confidential(run, runner)
            queue.release_held_cases()
            _run_released_cases(run, runner, plan, queue)

    merger.discard_unmerged()
    if run.directory.exists():  # most runs have no files
        for path in filter(
            None, (plan.snapshot, *run.directory.glob(f"{CHECKER_SNAPSHOT_PREFIX}*"))
        ):
            path.unlink(missing_ok=True)

    if queue.failure is not None:
        raise RunFailed(queue.failure)
    run.raise_if_stopped()
    return merger.build_result(compiled)


def _run_released_cases(run: Run, runner: ProgramRunner, plan: CasePlan, queue: CaseQueue) -> None:
    while (work := queue.take()) is not None:
        if isinstance(work, AggregatorCall):
            queue.record_grade(_try_aggregator(run, plan, work))
        else:
            queue.record(_try_case(run, runner, plan, work))


def _switch_to_confidential(run: Run, runner: ProgramRunner) -> None:
    """Wait until no other run could learn of the hidden test cases. Raises Stopped."""
    runner.clean_up()  # closes the compiler's sandbox
    if not run.observer.wait_for_privacy():
        # Only the samples have run, so this replica does not count as an attempt.
        run.started = False
        run.control.cancel(StopReason.HANDED_BACK)
    run.raise_if_stopped()
    run.is_confidential = True


def run_chunk(run: Run, chunk: CaseChunk) -> ChunkReport:
    """Run test cases that another slot has lent, until the rest may no longer be needed. Never raises."""
    outcomes: list[CaseOutcome] = []
    run.started = True
    try:
        plan = replace(load_cases(run), snapshot=Path(chunk.snapshot) if chunk.snapshot else None)
        run.is_confidential = chunk.indexes[0] >= plan.first_confidential
        with create_case_runner(run, plan) as runner:
            if plan.snapshot is None and _may_have_parent(plan, len(chunk.indexes)):
                open_prepared(run, runner, plan)
                runner.start_parent()
            for index in filter(run.control.needs_case, chunk.indexes):
                report = _try_case(run, runner, plan, index)
                outcomes += report.outcomes
                seconds = sum(map(_wall_seconds, outcomes))
                if (
                    not report.outcomes
                    or _may_skip_cases(plan, outcomes[-1].result.verdict)
                    or _exceeds_total_timeout(plan.spec, seconds)
                ):
                    return replace(report, outcomes=tuple(outcomes))
    except Exception as error:  # noqa: BLE001 - every error becomes the chunk's outcome
        if run.control.needs_case(chunk.indexes[0]):
            return ChunkReport(failure=failure_from(run, error))
    return ChunkReport(outcomes=tuple(outcomes))


def _try_case(run: Run, runner: ProgramRunner, plan: CasePlan, index: int) -> ChunkReport:
    """Run one test case. The report is empty if the test case was stopped."""
    with run.control.running_case(index):
        try:
            outcome = run_case(run, runner, plan, index)
            confirm_verdict(run, outcome.result.verdict)
            # The verdict stands, so forget any outside signal or pause before the next test case.
            run.interruption = ""
            report = ChunkReport(outcomes=(outcome,))
        except Exception as error:  # noqa: BLE001 - it becomes the outcome of the whole run
            is_stopped = run.control.stop.is_set()
            report = ChunkReport(failure=None if is_stopped else failure_from(run, error))
    if run.cleanup_error is not None:
        return ChunkReport(failure=internal_failure(run.cleanup_error))
    return report


def _try_aggregator(run: Run, plan: CasePlan, call: AggregatorCall) -> CheckResult | Failure:
    aggregator = plan.test_set.aggregator if plan.test_set else None
    if aggregator is None:
        return internal_failure("A group needs an aggregator, but the test cases have none.")
    try:
        grade = run_aggregator(run, aggregator, call)
        confirm_verdict(run, grade.verdict)
    except Exception as error:  # noqa: BLE001 - it becomes the outcome of the whole run
        return failure_from(run, error)
    return grade


def _may_skip_cases(plan: CasePlan, verdict: Verdict) -> bool:
    if verdict is Verdict.TIME_LIMIT and (plan.spec.max_timeouts or plan.spec.max_initial_timeouts):
        return True
    return verdict is not Verdict.OK and (
        plan.spec.stop_at_failure
        or any(group.stop_at_failure or group.require_pass for group in plan.groups)
    )


def _ends_task(spec: Spec, verdict: Verdict) -> bool:
    return spec.stop_at_failure and verdict is not Verdict.OK


def _wall_seconds(outcome: CaseOutcome) -> float:
    return (outcome.result.execute or StepResult()).wall_time


def _exceeds_total_timeout(spec: Spec, seconds: float) -> bool:
    return spec.total_timeout is not None and seconds > spec.total_timeout


def _may_have_parent(plan: CasePlan, case_count: int) -> bool:
    """Return whether so many test cases should be forked from a prepared parent, if the sandbox has that.

    They must differ only in their input. A problem's test cases are left out, because the sandbox of a
    hidden one is closed to evict what it has read.
    """
    spec = plan.spec
    has_only_source = not (spec.compile or spec.data or spec.outputs or spec.interactor)
    return (
        case_count >= _MIN_CASES_FOR_PARENT
        and has_only_source
        and not (plan.is_problem or spec.live_input or spec.network)
        and can_preload(spec)
        and not any(case.files or case.args or case.limits for case in spec.cases)
        and all(
            stdin is None or stdin.size <= MAX_MEMORY_STDIN_BYTES
            for stdin in (spec.execute.stdin, *(case.stdin for case in spec.cases))
        )
    )


def _needs_snapshot(plan: CasePlan) -> bool:
    """Return whether to save the prepared work directory and restore it for each test case.

    That does not pay off for a single run, or for a few test cases of one small source file.
    """
    spec = plan.spec
    # A problem or a function test may repeat a test case, so even a single one can run more than once.
    may_repeat = plan.is_problem or (has_function_tests(spec) and (spec.compile or spec.data))
    if len(spec.cases) * max_passes(spec) == 1 and not may_repeat:
        return False
    if spec.compile or spec.data or (spec.source and spec.source.zip):
        return True
    sizes = [file.size for file in spec.source.files.values()] if spec.source else []
    return len(spec.cases) > _FEW_CASES or len(sizes) > 1 or sum(sizes) > _SMALL_SOURCE_BYTES


class CaseQueue:
    """Hands out a task's test cases, lowest index first, and collects their outcomes. Thread-safe.

    Confidential test cases are held back until all samples have finished. Test cases that are skipped, or
    identical to one that was handed out, are left out.
    """

    def __init__(self, run: Run, plan: CasePlan, merger: CaseMerger) -> None:
        self._run = run
        self._plan = plan
        self._merger = merger
        self._changed = threading.Condition()
        self._case_count = count = len(plan.spec.cases)
        self._first_held = count if run.is_confidential else min(count, plan.first_confidential)
        self._pending = list(range(self._first_held))
        """The indexes of the test cases that are waiting to run, as a heap."""
        self._handed_out: set[int] = set()
        """The first index of each set of identical test cases of which one runs or has run."""
        self._loans = 0
        self.failure: Failure | None = None
        """The first failure that kept a test case from running."""

    @property
    def has_pending(self) -> bool:
        with self._changed:
            while self._pending and not self._is_needed(self._pending[0]):
                heapq.heappop(self._pending)
            return bool(self._pending) and self._run.control.needs_case(self._pending[0])

    @property
    def has_held_cases(self) -> bool:
        return not self._merger.is_done and self._run.control.needs_case(self._first_held)

    def _is_needed(self, index: int) -> bool:
        is_handed_out = self._merger.identical_cases[index][0] in self._handed_out
        return index >= self._merger.position and not is_handed_out

    def _hand_out(self) -> int:
        index = heapq.heappop(self._pending)
        self._handed_out.add(self._merger.identical_cases[index][0])
        return index

    def _aggregator_call(self) -> AggregatorCall | None:
        return self._merger.aggregator_call if self._run.control.needs_case(0) else None

    def release_held_cases(self) -> None:
        """Make the confidential test cases pending. Call it after ``take`` has returned None."""
        with self._changed:
            self._pending = list(range(self._first_held, self._case_count))
            self._first_held = self._case_count

    def take(self) -> int | AggregatorCall | None:
        """Return a test case or a run of the aggregator for the task's own slot, or None at the end.

        If none is pending, wait for the lent ones: those that were preempted must be rerun.
        """
        with self._changed:
            while not (self.has_pending or self._aggregator_call()) and self._loans:
                self._run.context.clock.wait(self._changed, None)
            work = self._aggregator_call() or (self._hand_out() if self.has_pending else None)
            has_more = self.has_pending
        if has_more:
            self._run.observer.offer_cases(self)
        return work

    def lend(self, slots: int) -> CaseChunk | None:
        with self._changed:
            size = min(_MAX_CHUNK_CASES, max(1, len(self._pending) // (_CHUNKS_PER_SLOT * slots)))
            indexes = tuple(self._hand_out() for _ in range(size) if self.has_pending)
            if not indexes:
                return None
            self._loans += 1
        snapshot = self._plan.snapshot
        return CaseChunk(indexes=indexes, snapshot=str(snapshot) if snapshot else None)

    def take_back(self, chunk: CaseChunk, report: bytes) -> None:
        decoded = _decode_chunk_report(report)
        self.record(decoded)
        with self._changed:
            for index in {*chunk.indexes} - {outcome.index for outcome in decoded.outcomes}:
                identical = self._merger.identical_cases[index]
                self._handed_out.discard(identical[0])
                for released in (other for other in identical if other < self._first_held):
                    heapq.heappush(self._pending, released)
            self._loans -= 1
            self._changed.notify()

    def record(self, report: ChunkReport) -> None:
        """Merge finished test cases, and cancel those that a failure has made unnecessary."""
        failure = report.failure
        for outcome in report.outcomes:
            if _ends_task(self._plan.spec, outcome.result.verdict):
                self._cancel_from(outcome.index + 1)
            try:
                self._merger.add(outcome)
            except OSError as error:
                failure = failure or failure_from(self._run, error)
        self._cancel_unneeded(failure)

    def record_grade(self, grade: CheckResult | Failure) -> None:
        """Merge the outcome of a run of the aggregator."""
        failure = grade if isinstance(grade, Failure) else None
        if isinstance(grade, CheckResult):
            try:
                self._merger.add_grade(grade)
            except OSError as error:
                failure = failure_from(self._run, error)
        self._cancel_unneeded(failure)

    def _cancel_unneeded(self, failure: Failure | None) -> None:
        if failure is not None:
            self.failure = self.failure or failure
            self._cancel_from(0)
        elif self._merger.is_done and self._merger.merged_end < self._case_count:
            self._cancel_from(self._merger.merged_end)

    def _cancel_from(self, index: int) -> None:
        with self._changed:
            self._run.control.cancel_cases_from(index)
            has_loans = self._loans > 0
        if has_loans:
            self._run.observer.cancel_cases_from(index)


class CaseMerger:
    """Combines finished test cases into the task's streams, files and result. Adding is thread-safe."""

    def __init__(self, run: Run, plan: CasePlan, outputs: Outputs) -> None:
        self._kept_samples = plan.first_confidential if shows_only_score(run.assignment.task) else 0
        self._plan = plan
        self._outputs = outputs
        self._streams = outputs.open_streams()
        self._lock = threading.Lock()

        cases = plan.spec.cases
        self._scorer = Scorer(plan.groups, cases, stop_at_failure=plan.spec.stop_at_failure)
        # Submitters who repeat a test case of their own want to see it run again.
        self.identical_cases = (
            find_identical_cases(plan.spec) if plan.is_problem else [[n] for n in range(len(cases))]
        )
        """For each test case, the indexes of all identical test cases, which share one run."""

        self.merged_end = 0
        """The index after the last merged test case."""
        self._unmerged: dict[int, CaseOutcome] = {}
        """Finished test cases that wait for an earlier one, by their first identical test case."""
        self._reusable: dict[int, CaseOutcome] = {}
        """Merged outcomes that later identical test cases reuse, keyed by the first identical test case."""
        self._timed: set[int] = set()
        """The runs that the total times already include, each identified by its first identical
        test case.
        """
        self._aggregator_feedback: Feedback | None = None
        """Why the aggregator failed, if it did."""

        self._results: list[CaseResult] = []
        self._steps: list[StepResult] = []
        settings = run.context.settings
        self._output_files = KeptFiles(settings.max_output_files, settings.max_output_bytes)

        self._wall_seconds = 0.0
        self._timeout_count = 0
        self._has_passed = False
        self._is_cut_short = False
        """True if test cases are skipped because too many have timed out."""
        self._score_warning = ""

    @property
    def position(self) -> int:
        """Every test case before this index has been merged or skipped."""
        return self._scorer.position

    @property
    def is_done(self) -> bool:
        return self._scorer.needs is None

    @property
    def aggregator_call(self) -> AggregatorCall | None:
        """The run of the aggregator that merging waits for, if any."""
        needs = self._scorer.needs
        return needs if isinstance(needs, AggregatorCall) else None

    def add(self, outcome: CaseOutcome) -> None:
        """Merge a test case once all earlier ones are merged or skipped. Raises OSError."""
        with self._lock:
            self._unmerged[self.identical_cases[outcome.index][0]] = outcome
            self._merge_ready()

    def add_grade(self, grade: CheckResult) -> None:
        """Continue with the result of ``aggregator_call``. Raises OSError."""
        with self._lock:
            self._aggregator_feedback = self._aggregator_feedback or grade.feedback
            self._scorer.advance(grade)
            self._merge_ready()

    def _merge_ready(self) -> None:
        while isinstance(index := self._scorer.needs, int):
            if _exceeds_total_timeout(self._plan.spec, self._wall_seconds):
                self._merge_timeout(index)
                continue
            identical = self.identical_cases[index]
            outcome = self._unmerged.pop(identical[0], None) or self._reusable.get(identical[0])
            if outcome is None:
                return
            if len(identical) > 1:
                self._reusable[identical[0]] = _without_outputs(outcome)
            if outcome.index != index:
                self._discard_files(outcome)
                outcome = replace(_without_outputs(outcome), index=index)
            outcome = self._merge_output_files(outcome)
            check = CheckResult(
                outcome.result.verdict, None, outcome.share, outcome.points, outcome.test_skipped
            )
            self._merge(outcome, share_of(self._plan.spec.cases[index], check))
            self.merged_end = index + 1
            self._count_timeouts(check)
            self._scorer.advance(check)

    def _count_timeouts(self, check: CheckResult) -> None:
        spec = self._plan.spec
        if check.verdict is Verdict.TIME_LIMIT:
            self._timeout_count += 1
        self._has_passed |= check.verdict is Verdict.OK and not check.test_skipped
        if has_too_many_timeouts(spec, self._timeout_count, has_passed=self._has_passed):
            self._scorer.stop_at_failure = True
            self._is_cut_short = self.merged_end < len(spec.cases)

    def _merge_timeout(self, index: int) -> None:
        message = f"The earlier test cases used up the {self._plan.spec.total_timeout:g} s of total_timeout."
        result = Result(
            verdict=Verdict.TIME_LIMIT,
            execute=StepResult(limit="wall"),
            feedback=Feedback(check=TOTAL_TIMEOUT_CHECK, message=message),
        )
        self._merge(CaseOutcome(index=index, result=result, share=0.0), 0.0)
        self.merged_end = index  # Also cancel this test case, in case it is already running.
        self._scorer.stop_at_failure = True
        self._scorer.advance(CheckResult(result.verdict))

    def discard_unmerged(self) -> None:
        """Delete the files of the test cases that ran but turned out to be skipped."""
        for outcome in self._unmerged.values():
            self._discard_files(outcome)

    def build_result(self, compiled: StepResult | None) -> Result:
        """Return the task's result. Raises OSError."""
        results = self._results
        tests = self._plan.test_set
        streams = map(self._outputs.finish_stream, STREAM_NAMES)
        stdout, stderr = streams

        verdict, points, _ = self._scorer.grade
        if self._aggregator_feedback:
            verdict = Verdict.WRONG_ANSWER
            points = 0.0
        result = combine_case_results(compiled, results, self._steps, stdout, stderr, verdict)

        if self._is_cut_short:
            result = add_note(result, MAX_TIMEOUTS_CHECK, MAX_TIMEOUTS_MESSAGE)
        # Problems and groups have their own rules for scores, and may allow any.
        if self._score_warning and not (self._plan.is_problem or self._plan.groups):
            result = add_note(result, SCORE_RANGE_CHECK, self._score_warning)

        if len(results) > MAX_INLINE_CASES:
            file = self._outputs.save_file("cases", [encode_case_results(results)])
            result = spill_case_results(result, results, file, self._kept_samples)
        result = self._output_files.attach(result)
        return replace(
            result,
            feedback=self._aggregator_feedback or result.feedback,
            points=points if tests else None,
            group_points=self._scorer.group_points,
        )

    def _merge(self, outcome: CaseOutcome, share: float) -> None:
        step = outcome.result.execute or StepResult()
        ranges = {}
        for name, merged, stream in zip(STREAM_NAMES, self._streams, outcome.streams, strict=True):
            start = merged.size
            size = len(stream) if isinstance(stream, bytes) else stream.size
            if start + size > _MAX_STREAM_BYTES:
                step = replace(step, **{f"{name}_truncated": True})
            elif size:
                for chunk in _read_stream(stream):
                    merged.append(chunk)
            ranges[name] = start, merged.size

        case = make_case_result(outcome.result, share, **ranges, runs=outcome.runs)
        if outcome.test_skipped:
            case = replace(case, test_skipped=True)
        follows_skip = outcome.index != len(self._results)
        self._results.append(replace(case, index=outcome.index) if follows_skip else case)

        if (first := self.identical_cases[outcome.index][0]) in self._timed:
            step = replace(step, wall_time=0.0, cpu_time=0.0, bytes_written=0)
        self._timed.add(first)
        self._steps.append(step)
        self._wall_seconds += step.wall_time
        self._score_warning = self._score_warning or outcome.score_warning
        self._discard_files(outcome)

    def _merge_output_files(self, outcome: CaseOutcome) -> CaseOutcome:
        """Add a test case's output files under its own directory, within the limits for the whole task.

        Returns the outcome, which has failed if one of its files did not fit.
        """
        files = self._output_files
        directory = outcome.index + 1
        for path in outcome.result.dropped_output_files:
            files.list_as_dropped(f"{directory}/{path}")

        is_whole = True
        for case_path, content in outcome.result.output_files.items():
            path = f"{directory}/{case_path}"
            if not files.admit(path, content.size):
                is_whole = False
                continue
            files.contents[path] = content
            if (file := outcome.file_paths.get(content.digest)) is not None:
                self._outputs.blob_paths.setdefault(content.digest, Path(file))

        if is_whole or outcome.result.verdict is not Verdict.OK:
            return outcome
        return replace(outcome, result=mark_incomplete(outcome.result, files.feedback), points=None)

    def _discard_files(self, outcome: CaseOutcome) -> None:
        for stream in outcome.streams:
            if isinstance(stream, SpilledStream):
                Path(stream.path).unlink(missing_ok=True)
        for digest, file in outcome.file_paths.items():
            if self._outputs.blob_paths.get(digest) != Path(file):
                Path(file).unlink(missing_ok=True)


def _without_outputs(outcome: CaseOutcome) -> CaseOutcome:
    result = replace(outcome.result, output_files={}, dropped_output_files=())
    return replace(outcome, result=result, streams=(b"", b""), file_paths={})


def _read_stream(stream: bytes | SpilledStream) -> Iterator[bytes]:
    if isinstance(stream, bytes):
        return iter((stream,))
    return read_file_chunks(Path(stream.path), CHUNK_BYTES)
