"""The results, phases and live output that wait for a report."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterator, Sequence

import msgspec

from accord.core.model import serialization
from accord.core.model.backoff import exponential_delay
from accord.core.model.result import Result
from accord.executor.job import UNFOLLOWED_INTERVAL_SECONDS, Job
from accord.executor.jobs.state import JobState
from accord.executor.link import ByteLimit
from accord.executor.spool import ReplicaKey
from accord.ports.clock import Clock
from accord.ports.reports import (
    MAX_FINISHED_PER_REPORT,
    FinishedReplica,
    HeldReplica,
    Report,
    ReportResponse,
)
from accord.ports.store import Chunk

MAX_STREAM_BYTES_PER_REPORT = 64 << 10
MAX_CONTENT_BYTES_PER_REPORT = 2 << 20
"""A soft limit on the results and live output in one report. On a slow link the limit is lower.

The item that crosses it is still included, so it is far below the maximum size of an RPC message.
"""
_BYTES_PER_OUTPUT_FILE = 1 << 10
"""What each output file counts besides its size, because an RPC message also has a limit on its elements."""
MIN_OUTPUT_INTERVAL_SECONDS = 0.1
"""Limits how often a run's live output is sent, because that costs a store write."""
UPLOAD_TTL_SECONDS = 1200.0
"""A blob that no stored result references may be deleted by the judicator, so it is uploaded again
after this time.
"""
_RESEND_BACKOFF_MIN_SECONDS = 0.2
_RESEND_BACKOFF_MAX_SECONDS = 5.0
"""The bounds of the backoff before resending a result that was neither stored nor permanently rejected."""


class ReportContent(msgspec.Struct, frozen=True, kw_only=True):
    """What one report delivers."""

    finished: tuple[FinishedReplica, ...] = ()
    progress: tuple[HeldReplica, ...] = ()
    output: tuple[Chunk, ...] = ()


class Outbox:
    """Decides what each report contains. Not thread-safe."""

    def __init__(self, jobs: JobState, clock: Clock) -> None:
        self._jobs = jobs
        self._clock = clock
        self._limit = ByteLimit(MAX_CONTENT_BYTES_PER_REPORT)
        self._collected_bytes = 0
        """The size of the latest report's content."""

    def next_due_at(self) -> float:
        """Return when (monotonic) something is next due, or infinity."""
        due_times = [job.report_due_at for job in self._jobs.outgoing.values()]
        if waiting := self._jobs.queue.waiting:
            due_times.append(waiting[0].since + self._jobs.demand.prefetch.prefetch_timeout)
        return min(due_times, default=math.inf)

    def collect(self) -> ReportContent:
        """Return everything that is due now, within the limits of one report."""
        now = self._clock.monotonic()
        self._jobs.hand_back_stale()
        jobs = self._jobs.outgoing.values()
        self._expire_uploads(now)

        results = (
            j.finished
            for j in jobs
            if j.finished and j.is_ready_to_report and _may_send_result(j, now)
        )
        running = [job for job in jobs if job.finished is None]
        phases = (
            HeldReplica(
                task=j.task_id,
                number=j.number,
                registration=j.registration,
                phase=j.unsent_phase,
            )
            for j in jobs
            if not j.is_ready_to_report and j.phase_due_at <= now
        )
        chunks = (c for j in running if j.next_output_at <= now for c in _unsent_chunks(j))

        self._collected_bytes = 0
        return ReportContent(
            finished=self._take(
                itertools.islice(results, MAX_FINISHED_PER_REPORT),
                _weigh_completion,
            ),
            progress=tuple(phases),
            output=self._take(chunks, lambda chunk: len(chunk.data)),
        )

    def _take[Item: (FinishedReplica, Chunk)](
        self, items: Iterator[Item], measure: Callable[[Item], int]
    ) -> tuple[Item, ...]:
        taken = []
        while self._collected_bytes < self._limit.size and (item := next(items, None)) is not None:
            self._collected_bytes += measure(item)
            taken.append(item)
        return tuple(taken)

    def record_delivery(self, seconds: float) -> None:
        """Adapt the size of reports to the time that the latest one took."""
        self._limit.record_call(self._collected_bytes, seconds)

    def record_failure(self) -> None:
        """Make reports smaller, in case the latest was too large for the link."""
        self._limit.record_failure()

    def _expire_uploads(self, now: float) -> None:
        for job in self._jobs.outgoing.values():
            if job.uploaded_at is not None and job.uploaded_at + UPLOAD_TTL_SECONDS < now:
                job.uploaded_at = None
                job.transfer_timer.start(now)
                self._jobs.wake.uploader()

    def handle_response(
        self, report: Report, response: ReportResponse, stored: Sequence[ReplicaKey]
    ) -> None:
        """Remove the jobs whose results were ``stored``, and record the delivered phases and output."""
        self._jobs.settle(*stored)
        self._schedule_resend(report)
        outgoing = self._jobs.outgoing
        for held in report.progress:
            job = outgoing.get((held.task, held.number))
            if job is None:
                continue
            job.has_sent_phase = True
            if job.unsent_phase is held.phase:
                job.unsent_phase = None
            if not job.is_followed:
                job.next_output_at = self._clock.monotonic() + UNFOLLOWED_INTERVAL_SECONDS
        self._update_output_offsets(report, stored=response.output_stored)
        updates: tuple[HeldReplica | Chunk, ...] = (*report.progress, *report.output)
        for update in updates:
            job = outgoing.get((update.task, update.number))
            if job and not (job.finished or job.unsent_phase or job.has_unsent_output):
                del outgoing[job.key]

    def restart_output(self, report: Report) -> None:
        """Resend live output from the start, because a judicator may lose output that it has acknowledged."""
        self._update_output_offsets(report, stored=False)

    def _schedule_resend(self, report: Report) -> None:
        for finished in report.finished:
            job = self._jobs.outgoing.get((finished.task, finished.number))
            if job is not None:
                job.refusals += 1
                delay = exponential_delay(
                    job.refusals, _RESEND_BACKOFF_MIN_SECONDS, _RESEND_BACKOFF_MAX_SECONDS
                )
                job.retry_at = self._clock.monotonic() + delay

    def _update_output_offsets(self, report: Report, *, stored: bool) -> None:
        now = self._clock.monotonic()
        for chunk in report.output:
            if (job := self._jobs.outgoing.get((chunk.task, chunk.number))) is not None:
                # If this chunk was not stored, earlier ones may be lost too: restart the stream.
                offset = chunk.offset + len(chunk.data) if stored else 0
                job.acknowledged_bytes[chunk.stream] = offset
                interval = (
                    MIN_OUTPUT_INTERVAL_SECONDS if job.is_followed else UNFOLLOWED_INTERVAL_SECONDS
                )
                job.next_output_at = now + interval


def _weigh_completion(finished: FinishedReplica) -> int:
    file_count = len(finished.end.output_files) if isinstance(finished.end, Result) else 0
    return len(serialization.encode(finished)) + file_count * _BYTES_PER_OUTPUT_FILE


def _may_send_result(job: Job, now: float) -> bool:
    """Return whether the result may be sent now.

    A result waits for ``retry_at`` only if the judicator has refused it before.
    """
    return job.retry_at <= now or not job.refusals


def _unsent_chunks(job: Job) -> Iterator[Chunk]:
    for name, stream in job.streams.items():
        offset = job.acknowledged_bytes.get(name, 0)
        if data := stream.read(offset, MAX_STREAM_BYTES_PER_REPORT):
            yield Chunk(task=job.task_id, number=job.number, stream=name, offset=offset, data=data)
