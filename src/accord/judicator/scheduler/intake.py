"""Store what executors report about their replicas (runs of tasks): results, phases and live output."""

from __future__ import annotations

import itertools
import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import TypeVar

import msgspec

from accord import logs
from accord.core.lifecycle.events import (
    ComparisonReported,
    ComparisonReturned,
    Event,
    HandedBack,
    Killed,
    Reported,
)
from accord.core.model.comparison import parse_result
from accord.core.model.errors import DiskFull, Unavailable
from accord.core.model.ids import ExecutorName, TaskId
from accord.core.model.replica import (
    is_comparison_number,
)
from accord.core.model.result import (
    EMPTY_CONTENT,
    ErrorClass,
    Failure,
    Result,
    Verdict,
    is_damaged,
)
from accord.judicator.context import JudicatorContext
from accord.judicator.scheduler.reconciliation import needs_no_more_results
from accord.judicator.state.executor_sessions import ExecutorSession, ReplicaKey
from accord.judicator.state.task_updater import (
    MAX_RESULT_METADATA_BYTES,
    result_metadata_bytes,
)
from accord.ports.reports import (
    LIVE_INPUT_REPLICA,
    LIVE_OUTPUT_STREAMS,
    FinishedReplica,
    HeldReplica,
    Report,
)
from accord.ports.store import Chunk, OutputStore, ReplicaProgress

MAX_FAILURE_MESSAGE_CHARS = 2_000
_RunUpdateT = TypeVar("_RunUpdateT", Chunk, HeldReplica)
_log = logs.get_logger("judicator")
_MISSING_RESULT_FAILURE = Failure(
    error_class=ErrorClass.INTERNAL_FAIL,
    message="The executor reported the end of a run without a result.",
    started=True,
)
LIVE_OUTPUT_TTL_SECONDS = 60.0
"""Live output stays this long after the result is stored, for clients that are still reading it."""


class ReportIntake:
    """Stores what executors report about their replicas: completions, phases and live output.

    All completions of a report are stored in one call, and retried on conflict. A completion is
    acknowledged once it is durable or can never be accepted. If the store fails, it is not acknowledged,
    and the executor sends it again.

    Executors may lie. Results are compared by digest, so each content is checked against its digest.
    """

    def __init__(
        self,
        context: JudicatorContext,
        on_output_obsolete: Callable[[TaskId, int, float], None],
        max_stream_bytes: int,
    ) -> None:
        self._blobs = context.blobs
        self._storage = context.storage
        self._max_stream_bytes = max_stream_bytes
        self._executors = context.executors
        self._on_output_obsolete = on_output_obsolete
        """Called with the task, replica number and time when live output is no longer needed."""
        self._store = context.store
        self._task_updater = context.task_updater
        self._watchers = context.watchers

    def ingest(
        self, report: Report, session: ExecutorSession, now: float
    ) -> tuple[tuple[ReplicaKey, ...], bool]:
        """Store the report's contents. Return the acknowledged runs, and whether the live output was
        stored.
        """
        if not (report.progress or report.output or report.finished):
            return (), True
        self._store_progress(report.progress, session, now)
        is_output_stored = self._store_output(report.output, session)
        try:
            acknowledged = self._store_completions(report.executor, report.finished, now)
        except DiskFull:  # a result that does not fit must not delay a cancellation
            small = [run for run in report.finished if not isinstance(run.end, Result)]
            acknowledged = self._store_completions(report.executor, small, now)
        for finished in acknowledged:
            if isinstance(finished.end, Result):
                self._on_output_obsolete(finished.task, finished.number, now)
        return tuple(
            [(finished.task, finished.number) for finished in acknowledged]
        ), is_output_stored

    def _store_completions(
        self, executor: ExecutorName, finished_runs: Sequence[FinishedReplica], now: float
    ) -> Sequence[FinishedReplica]:
        events: dict[TaskId, list[Event]] = {}
        for finished in finished_runs:
            events.setdefault(finished.task, []).append(self._completion_event(executor, finished))
        if not events:
            return ()
        results = self._task_updater.apply_events(events)
        for id_, outcome in results.items():
            for reason in outcome.refusals:
                extra = {
                    "action": "report_refused",
                    "task": id_,
                    "executor": executor,
                    "reason": reason,
                }
                _log.info("A replica's completion was refused", extra=extra)
            if (
                outcome.task
                and outcome.task.spec.live_input
                and needs_no_more_results(outcome.task)
            ):
                self._on_output_obsolete(id_, LIVE_INPUT_REPLICA, now)
        return [finished for finished in finished_runs if finished.task in results]

    def _completion_event(self, executor: ExecutorName, finished: FinishedReplica) -> Event:
        number = finished.number
        registration = finished.registration
        if is_comparison_number(number):
            return _comparison_event(executor, finished)
        if finished.end is not None:
            end = _truncate_failure_message(finished.end)
            problem = self._find_result_problem(end) if isinstance(end, Result) else ""
            if problem:
                extra = {"action": "report_invalid", "task": finished.task, "executor": executor}
                _log.warning(
                    "An executor reported an invalid result", extra={**extra, "reason": problem}
                )
                message = f"The executor's report is invalid: {problem}."
                end = Failure(error_class=ErrorClass.INTERNAL_FAIL, message=message, started=True)
            return Reported(
                number=number,
                executor=executor,
                registration=registration,
                end=end,
                cores=self._executors.core_count(executor),
            )
        if finished.killed:
            return Killed(
                number=number,
                executor=executor,
                registration=registration,
                started=finished.started,
            )
        if not finished.started:
            return HandedBack(number=number, executor=executor, registration=registration)
        return Reported(
            number=number, executor=executor, registration=registration, end=_MISSING_RESULT_FAILURE
        )

    def _find_result_problem(self, result: Result) -> str:
        """Return why the result is malformed, or an empty string if it is not."""
        if result_metadata_bytes(result) > MAX_RESULT_METADATA_BYTES:
            return f"it has over {MAX_RESULT_METADATA_BYTES >> 20} MiB besides its outputs"
        step = result.execute
        if result.verdict is Verdict.OK and (step is None or step.exit_code != 0 or step.limit):
            return "its verdict is ok, but its program did not succeed"
        for path in result.output_files:
            if any(part in ("", ".", "..") for part in path.split("/")) or "\0" in path:
                return f"the path {path[:80]!r} leads out of the work directory"
        # In sorted order a path directly precedes the paths below it.
        for parent, child in itertools.pairwise(sorted(f"{path}/" for path in result.output_files)):
            if child.startswith(parent):
                return f"{child[:-1][:80]!r} is nested under a file"
        for item in result.contents():
            if item.inline is None:
                if self._blobs.size(item.digest) != item.size:
                    return f"there is no blob {item.digest} of {item.size} bytes"
            elif item is not EMPTY_CONTENT and is_damaged(item):
                return f"{item.size} bytes do not match the digest {item.digest}"
        return ""

    def _store_progress(
        self, progress: Sequence[HeldReplica], session: ExecutorSession, now: float
    ) -> None:
        running = [
            ReplicaProgress(
                task=h.task, number=h.number, registration=h.registration, phase=h.phase, since=now
            )
            for h in self._filter_own_runs(progress, session)
            if h.phase is not None
        ]
        if running:
            self._store.put_progress(running)
            self._watchers.wake_followers(note.task for note in running)

    def _store_output(self, chunks: Sequence[Chunk], session: ExecutorSession) -> bool:
        """Store live output. Return False on failure: the executor resends it, and the completions still
        count.
        """
        valid = [
            c
            for c in chunks
            if c.stream in LIVE_OUTPUT_STREAMS and c.offset <= self._max_stream_bytes
        ]
        accepted = self._filter_own_runs(valid, session)
        if not accepted:
            return True
        if self._storage.disk_problem:  # the remaining disk space is kept for results
            return False
        self._storage.record_disk_write(sum(len(chunk.data) for chunk in accepted))
        try:
            self._store.append_output(accepted)
        except Unavailable as error:
            extra = {"action": "output_store_failed", "executor": session.name}
            _log.warning("Live output could not be stored", extra=extra, exc_info=error)
            return False
        self._watchers.wake_followers(chunk.task for chunk in accepted)
        return True

    def _filter_own_runs(
        self, updates: Sequence[_RunUpdateT], session: ExecutorSession
    ) -> list[_RunUpdateT]:
        """Return the updates about this executor's own runs. It must not write to those of others."""
        unknown_ids = {
            update.task for update in updates if _run_key(update) not in session.held_runs
        }
        tasks = self._store.get(list(unknown_ids)) if unknown_ids else {}
        held = {
            (task.id, r.number)
            for task in tasks.values()
            for r in task.replicas
            if r.executor == session.name and r.result is None
        }
        return [
            update
            for update in updates
            if _run_key(update) in session.held_runs or _run_key(update) in held
        ]


def _run_key(update: Chunk | HeldReplica) -> ReplicaKey:
    return update.task, update.number


def _truncate_failure_message(end: Result | Failure) -> Result | Failure:
    """Truncate a failure's message, because every later version of the task document carries it."""
    if isinstance(end, Result) or len(end.message) <= MAX_FAILURE_MESSAGE_CHARS:
        return end
    return msgspec.structs.replace(end, message=end.message[: MAX_FAILURE_MESSAGE_CHARS - 1] + "…")


def _comparison_event(executor: ExecutorName, finished: FinishedReplica) -> Event:
    number = -finished.number
    registration = finished.registration
    if finished.end is None and (finished.killed or not finished.started):
        return ComparisonReturned(number=number, executor=executor, registration=registration)
    end = parse_result(_truncate_failure_message(finished.end or _MISSING_RESULT_FAILURE))
    return ComparisonReported(number=number, executor=executor, registration=registration, end=end)


class DropLiveOutput:
    """Deletes the live output of replicas whose stored result contains the streams."""

    name = "drop_live_output"
    interval_seconds = 5.0

    def __init__(self, store: OutputStore) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._scheduled: deque[tuple[float, TaskId, int]] = deque()

    def schedule(self, task_id: TaskId, number: int, now: float) -> None:
        """Schedule the deletion of a replica's live output."""
        with self._lock:
            self._scheduled.append((now, task_id, number))

    def run(self, now: float) -> int:
        """Delete the output that is due, and return the number of replicas."""
        with self._lock:
            due = []
            while self._scheduled and self._scheduled[0][0] <= now - LIVE_OUTPUT_TTL_SECONDS:
                due.append(self._scheduled.popleft())
        for _, task_id, number in due:
            self._store.drop_output(task_id, number)
        return len(due)
