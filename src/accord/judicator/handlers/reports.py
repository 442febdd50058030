"""The remote call ``report``: check what an executor sends, and pass it to the loop.

Everything slow happens here, before the loop: results are checked against their digests, large outputs
move to the blob store, and progress and live output are stored.
"""

from __future__ import annotations

import itertools
import threading
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from accord.core.lifecycle.events import (
    ComparisonReported,
    ComparisonReturned,
    Event,
    HandedBack,
    Killed,
    Reported,
)
from accord.core.lifecycle.state_machine import decide
from accord.core.model.comparison import parse_result
from accord.core.model.errors import DiskFull, Invalid, InvalidTransition, NameTaken, Unavailable
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.replica import (
    is_comparison_number,
)
from accord.core.model.result import (
    EMPTY_CONTENT,
    Content,
    ErrorClass,
    Failure,
    Result,
    Verdict,
    is_damaged,
)
from accord.core.model.serialization import encode
from accord.core.model.task import Task
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.output_quota import fit_into_quota
from accord.judicator.loop.reads import read_intact_tasks
from accord.judicator.loop.runner import SchedulerLoop
from accord.judicator.records.contents import inline_bytes, offload_large_outputs
from accord.judicator.records.dependency_files import attach_dependency_files
from accord.judicator.records.result_blobs import has_result_blobs
from accord.judicator.records.slow_checks import MAX_PROMPT_BLOBS, SlowChecks
from accord.judicator.scheduler.messages import Disconnect, HandleReport, ReplicaKey
from accord.judicator.scheduler.registration import validate_hello
from accord.judicator.scheduler.tasks import LOAD_PAGE_SIZE, MAX_RESULT_METADATA_BYTES
from accord.ports.calls import then
from accord.ports.reports import (
    LIVE_OUTPUT_STREAMS,
    MAX_FINISHED_PER_REPORT,
    ConnectionListener,
    FinishedReplica,
    HeldReplica,
    Report,
    ReportCalls,
    ReportResponse,
)
from accord.ports.store import Chunk, ReplicaProgress
from accord.system import logs

MAX_FAILURE_MESSAGE_CHARS = 2_000
MAX_TASK_ID_CHARS = 26
_log = logs.get_logger("judicator")
_MISSING_RESULT_FAILURE = Failure(
    error_class=ErrorClass.INTERNAL_FAIL,
    message="The executor reported the end of a run without a result.",
    started=True,
)


class ReportHandler(ReportCalls):
    """Handles the reports of executors.

    A completion is acknowledged once it is durable or can never be accepted. If the store fails, it is
    not acknowledged, and the executor sends it again.

    Executors may lie. Results are compared by digest, so each content is checked against its digest.
    """

    def __init__(self, context: JudicatorContext, max_stream_bytes: int) -> None:
        self._context = context
        self._blobs = context.blobs
        self._storage = context.storage
        self._max_stream_bytes = max_stream_bytes
        self._executors = context.executors
        self._store = context.store
        self._loop = context.loop
        self._watchers = context.watchers
        self._policy = context.policy
        self._result_blobs = context.listener.result_blobs
        self._slow_checks: SlowChecks[Event] = SlowChecks(context.clock)

    def report(self, report: Report) -> ReportResponse:
        return self._loop.wait(self.begin_report(report))

    def begin_report(self, report: Report) -> ReportResponse | Future[ReportResponse]:
        """Handle a report without waiting for the loop."""
        _check_task_ids(report)
        if report.hello is not None:
            validate_hello(report, report.hello)
        self._store_progress(report.progress, report.executor)
        is_output_stored = self._store_output(report.output, report.executor)

        completions = self._check_completions(report)
        if len(completions) < len(report.finished):
            # The executor sends the other results again only once it has the response.
            report = msgspec.structs.replace(report, wait=0.0)
        response: ReportResponse | Future[ReportResponse] = self._post(
            report, completions, is_output_stored=is_output_stored
        )
        return response

    def _post(
        self,
        report: Report,
        completions: Sequence[tuple[ReplicaKey, Event]],
        *,
        is_output_stored: bool,
    ) -> Any:
        def finish(response: ReportResponse) -> ReportResponse:
            response = self._attach_dependency_files(response)
            if is_output_stored:
                return response
            return msgspec.structs.replace(response, output_stored=False)

        def recover(error: BaseException) -> Any:
            small = [(key, event) for key, event in completions if not _has_result(event)]
            if isinstance(error, DiskFull) and len(small) < len(completions):
                # A result that does not fit must not delay a cancellation.
                return self._post(report, small, is_output_stored=is_output_stored)
            if isinstance(error, NameTaken) and "clone_of" in error.fields and report.hello:
                extra = {
                    "action": "clone_refused",
                    "executor": report.executor,
                    "address": report.hello.address,
                }
                _log.warning("A clone of executor %s was refused", report.executor, extra=extra)
            raise error

        report = msgspec.structs.replace(report, finished=(), progress=(), output=())
        return then(self._loop.post(HandleReport(report, completions)), finish, recover)

    def _attach_dependency_files(self, response: ReportResponse) -> ReportResponse:
        """Complete the assignments. If this raises, the executor's next report gets them again."""
        if not any(assignment.task.spec.after for assignment in response.assign):
            return response
        assignments = tuple(
            msgspec.structs.replace(a, task=attach_dependency_files(a.task, self._store))
            for a in response.assign
        )
        return msgspec.structs.replace(response, assign=assignments)

    def _check_completions(self, report: Report) -> list[tuple[ReplicaKey, Event]]:
        """Return the event for each finished run, except those whose outputs are not stored yet."""
        executor = self._executors.get(report.executor)
        info = report.hello or (executor.info if executor else None)
        cores = info.cores if info else 1

        completions = []
        for finished, task in self._read_tasks(report.finished[:MAX_FINISHED_PER_REPORT]):
            key = finished.task, finished.number
            check = partial(self._check_completion, report.executor, finished, task, cores)
            with suppress(DiskFull):
                if _count_blobs(finished) <= MAX_PROMPT_BLOBS:
                    completions.append((key, check()))
                elif event := self._slow_checks.poll((report.executor, key), check):
                    completions.append((key, event))
        return completions

    def _check_completion(
        self, executor: ExecutorName, finished: FinishedReplica, task: Task | None, cores: int
    ) -> Event:
        event = self._completion_event(executor, finished, task, cores)
        if task:
            self._grant_expected_blobs(task, event)
        return event

    def _read_tasks[RunT: (Chunk, HeldReplica, FinishedReplica)](
        self, updates: Sequence[RunT]
    ) -> Iterator[tuple[RunT, Task | None]]:
        """Yield each update with its task, which comes from the loop's memory if it is there."""
        for start in range(0, len(updates), LOAD_PAGE_SIZE):
            page = updates[start : start + LOAD_PAGE_SIZE]
            tasks = {u.task: self._loop.peek_task(u.task) for u in page}
            if missing := [id_ for id_, task in tasks.items() if task is None]:
                tasks.update(read_intact_tasks(self._store, missing))
            yield from ((update, tasks[update.task]) for update in page)

    def _grant_expected_blobs(self, task: Task, event: Event) -> None:
        result = event.end if isinstance(event, Reported) else None
        has_blobs = isinstance(result, Result) and any(c.inline is None for c in result.contents())
        if has_blobs or has_result_blobs(task):
            with suppress(InvalidTransition):  # the loop logs it
                expected = decide(task, event, self._store.now(), self._policy).task
                self._result_blobs.grant(task, expected)

    def _completion_event(
        self, executor: ExecutorName, finished: FinishedReplica, task: Task | None, cores: int
    ) -> Event:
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

            replica = task.replica(number) if task else None
            is_expected = replica and replica.executor == executor and replica.result is None
            if task and is_expected and isinstance(end, Result):
                end = fit_into_quota(end, task, self._context)
                end = offload_large_outputs(end, task, self._blobs)
            return Reported(
                number=number,
                executor=executor,
                registration=registration,
                end=end,
                cores=cores,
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
        if len(encode(result)) - inline_bytes(result.contents()) > MAX_RESULT_METADATA_BYTES:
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
            if item.inline is not None and item is not EMPTY_CONTENT and is_damaged(item):
                return f"{item.size} bytes do not match the digest {item.digest}"

        blobs = _list_blobs(result)
        sizes = self._blobs.renew_all([blob.digest for blob in blobs]) if blobs else {}
        for blob in blobs:
            if sizes.get(blob.digest) != blob.size:
                return f"there is no blob {blob.digest} of {blob.size} bytes"
        return ""

    def _store_progress(self, progress: Sequence[HeldReplica], executor: ExecutorName) -> None:
        running = [
            ReplicaProgress(
                task=h.task,
                number=h.number,
                registration=h.registration,
                phase=h.phase,
                since=self._store.now(),
            )
            for h in self._filter_own_runs(progress, executor)
            if h.phase is not None
        ]
        if running:
            self._store.put_progress(running)
            self._watchers.wake(note.task for note in running)

    def _store_output(self, chunks: Sequence[Chunk], executor: ExecutorName) -> bool:
        """Store live output. Return False on failure: the executor resends it, and the completions still
        count.
        """
        valid = [
            c
            for c in chunks
            if c.stream in LIVE_OUTPUT_STREAMS and c.offset <= self._max_stream_bytes
        ]
        accepted = self._filter_own_runs(valid, executor)
        if not accepted:
            return True
        if self._storage.disk_problem:  # the remaining disk space is kept for results
            return False
        self._storage.record_disk_write(sum(len(chunk.data) for chunk in accepted))
        try:
            self._store.append_output(accepted)
        except Unavailable as error:
            extra = {"action": "output_store_failed", "executor": executor}
            _log.warning("Live output could not be stored", extra=extra, exc_info=error)
            return False
        self._watchers.wake(chunk.task for chunk in accepted)
        return True

    def _filter_own_runs[RunT: (Chunk, HeldReplica, FinishedReplica)](
        self, updates: Sequence[RunT], executor: ExecutorName
    ) -> list[RunT]:
        """Return the updates about this executor's own runs. It must not write to those of others."""
        return [
            update
            for update, task in self._read_tasks(updates)
            if (replica := task.replica(update.number) if task else None)
            and replica.executor == executor
            and replica.result is None
        ]


def _check_task_ids(report: Report) -> None:
    """Raise Invalid for an id that no task can have, because the leader would keep it in memory."""
    runs: Iterable[FinishedReplica | HeldReplica] = (
        *report.finished,
        *(report.held_replicas or ()),
    )
    if any(len(run.task) > MAX_TASK_ID_CHARS for run in runs):
        raise Invalid("The report names a task by something that is not an id.", field="task")


def _list_blobs(result: Result) -> list[Content]:
    return list(dict.fromkeys(item for item in result.contents() if item.inline is None))


def _count_blobs(finished: FinishedReplica) -> int:
    return len(_list_blobs(finished.end)) if isinstance(finished.end, Result) else 0


def _has_result(event: Event) -> bool:
    return isinstance(event, Reported) and isinstance(event.end, Result)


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


class ExecutorConnections(ConnectionListener):
    """Tells the loop when the last connection of an executor has closed.

    A follower's loop refuses the message, so a follower's death or restart disconnects no executor.
    """

    def __init__(self, loop: SchedulerLoop) -> None:
        self._loop = loop
        self._lock = threading.Lock()
        self._open_counts: Counter[tuple[ExecutorName, RegistrationId]] = Counter()

    def connection_opened(self, executor: ExecutorName, registration: RegistrationId) -> None:
        with self._lock:
            self._open_counts[executor, registration] += 1

    def connection_closed(self, executor: ExecutorName, registration: RegistrationId) -> None:
        with self._lock:
            self._open_counts[executor, registration] -= 1
            if self._open_counts[executor, registration] > 0:
                return
            del self._open_counts[executor, registration]
        self._loop.post(Disconnect(executor, registration), may_take_turn=False)
