"""Gives jobs to free slots, lets idle slots help with test cases, and records what slots report."""

from __future__ import annotations

import math
from pathlib import Path

from prometheus_client import CollectorRegistry

from accord.core.grading.redaction import has_hidden_cases
from accord.core.model.replica import Phase
from accord.core.model.result import Result
from accord.executor.job import UNFOLLOWED_INTERVAL_SECONDS, Job, SlotActivity
from accord.executor.jobs.state import JobState
from accord.executor.run.context import StopReason
from accord.executor.spool import SpoolEntry, StreamMirror
from accord.executor.workers.messages import Progress
from accord.metrics.counters import SlotMetrics
from accord.ports.clock import Clock
from accord.ports.reports import FinishedReplica

RESULT_DELAY_SECONDS = 0.2
"""While more jobs are queued, a result waits this long to share a report with theirs."""
HELP_DELAY_SECONDS = 0.1
"""After a task ends, free slots wait this long for the next one before they help with another task's test
cases. A task that arrives later preempts the borrower, which loses its test case and its sandbox.
"""


class SlotDispatcher:
    """The slots' side of the job table. Not thread-safe."""

    def __init__(self, jobs: JobState, clock: Clock) -> None:
        self._jobs = jobs
        self._queue = jobs.queue
        self._clock = clock
        self._offers: dict[Job, None] = {}
        """Running jobs that may have test cases to lend. A job is removed when an idle slot asks it for
        test cases.
        """
        self._last_finished_at = -math.inf
        self.metrics_registry = CollectorRegistry()
        self._run_metrics = SlotMetrics(self.metrics_registry)

    def take(self, now: float) -> SlotActivity | None:
        """Start work on the calling slot, which is free. Return None if there is none at ``now``."""
        if self._jobs.can_start_next():
            return self._start_next()
        return self._start_borrower() if self.help_at <= now else None

    @property
    def help_at(self) -> float:
        """From when (monotonic) free slots may help with test cases; infinity if no job offers any."""
        return self._last_finished_at + HELP_DELAY_SECONDS if self._offers else math.inf

    def _start_next(self) -> SlotActivity:
        activity = self._queue.start_next()
        activity.job.phase = Phase.FETCHING
        activity.job.since = self._clock.monotonic()
        if not activity.job.is_followed:
            activity.job.next_output_at = activity.job.since + UNFOLLOWED_INTERVAL_SECONDS
        # Wake another slot: there may be capacity for more jobs, or this slot may have consumed a
        # wake-up that was meant for helping with test cases.
        if self._queue.can_start_next() or self._offers:
            self._jobs.wake.slots(1)
        self._jobs.request_refill_if_low()
        return activity

    def _start_borrower(self) -> SlotActivity | None:
        job = next(filter(self._queue.can_borrow, self._offers), None)
        if job is None:
            return None
        del self._offers[job]
        if self._offers:
            self._jobs.wake.slots(1)
        borrower = self._queue.start_borrower(job)
        if job.activity is not None and job.activity.stop_reason is not None:
            borrower.cancel(job.activity.stop_reason)
        return borrower

    def offer_cases(self, job: Job) -> None:
        """Let an idle slot ask a job for test cases."""
        if job.activity is not None and job.activity.worker is not None:
            self._offers[job] = None
            self._jobs.wake.slots(1)

    def cancel_cases_from(self, job: Job, index: int) -> None:
        """Stop the test cases from ``index`` on that other slots have borrowed."""
        for borrower in job.borrowers:
            borrower.cancel_cases_from(index)

    def record_progress(self, job: Job, progress: Progress, directory: Path) -> None:
        """Queue a job's phase and live output for the next report. Its files are in ``directory``."""
        if progress.offers_cases:
            self.offer_cases(job)
        for name, (head, size) in progress.streams.items():
            if name not in job.streams:
                job.streams[name] = StreamMirror(directory / name)
            job.streams[name].extend(head, size)
        if progress.phase is not None:
            job.phase = job.unsent_phase = progress.phase
        if progress.phase is not None or progress.streams:
            self._jobs.outgoing[job.key] = job
            self._jobs.schedule_report(job.report_due_at)

    def dismiss_borrowers(self, job: Job) -> None:
        """Withdraw a job's offer of test cases, and stop its borrowers."""
        self._offers.pop(job, None)
        for borrower in job.borrowers:
            borrower.cancel(StopReason.HANDED_BACK)

    def finish_borrower(self, borrower: SlotActivity, *, reusable: bool) -> None:
        self._release(borrower, reusable=reusable)

    def finish(
        self,
        activity: SlotActivity,
        finished: FinishedReplica,
        spooled: SpoolEntry | None = None,
        *,
        reusable: bool = True,
    ) -> None:
        """Record the end of a run. Its slot becomes free, or is taken out of service unless ``reusable``."""
        job = activity.job
        self._release(activity, reusable=reusable)
        now = self._last_finished_at = self._clock.monotonic()
        is_submission = has_hidden_cases(job.required_assignment.task)
        self._run_metrics.observe_run(finished.end, now - job.since, is_submission=is_submission)
        if isinstance(finished.end, Result):
            self._jobs.demand.prefetch.record_run(now - job.since)
        if self._queue.waiting:  # more results will follow: batch them into one report
            job.retry_at = now + RESULT_DELAY_SECONDS
        job.streams.clear()
        self._jobs.record_outcome(job, finished, spooled)
        self._jobs.report_new_vacancies()

    def _release(self, activity: SlotActivity, *, reusable: bool) -> None:
        self._queue.finish(activity, reusable=reusable)
        if not reusable:  # this slot's thread exits, so another must check the queue
            self._jobs.wake.slots(1)
            self._jobs.report_now()  # a waiting job may have needed this slot
        self._jobs.wake.observers()

    def count_replicas(self) -> dict[str, int]:
        """Return the number of jobs in each state that the metrics distinguish."""
        return {
            "pending": len(self._queue.waiting),
            "running": len(self._queue.running),
            "undelivered": sum(job.finished is not None for job in self._jobs.outgoing.values()),
        }
