"""The executor's jobs: replicas that are queued, running, or finished but not yet stored.

The slots, the report loop and the uploader meet here. This module has the lock and all waiting, and the
package ``jobs`` has the decisions. There is only one lock, so that a report can list a complete set of
jobs. Nothing that grows with the number of test cases happens under it.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec

from accord.config import ExecutorSettings
from accord.core.model.errors import AccordError
from accord.core.scheduling.executor import ExecutorInfo, update_languages
from accord.core.scheduling.matching import ExecutorResources
from accord.executor.job import Job, SlotActivity
from accord.executor.jobs.dispatcher import SlotDispatcher
from accord.executor.jobs.outbox import Outbox
from accord.executor.jobs.reporter import Reporter
from accord.executor.jobs.state import JobState, Wakeups
from accord.executor.jobs.upload_queue import StartUpload, UploadQueue
from accord.executor.spool import ReplicaKey, SpoolEntry
from accord.executor.workers.handle import WorkerHandle
from accord.executor.workers.messages import Borrow, Progress
from accord.metrics import catalog
from accord.metrics.catalog import MetricSample
from accord.ports.clock import Clock
from accord.ports.reports import (
    FinishedReplica,
    Report,
    ReportResponse,
)


class _IdleSlots:
    """The slots that wait for work. The last to arrive is woken first, because its worker process was
    used most recently.

    The caller holds ``lock``.
    """

    def __init__(self, lock: threading.RLock, clock: Clock) -> None:
        self._lock = lock
        self._clock = clock
        self._waiters: dict[threading.Condition, None] = {}

    def __len__(self) -> int:
        return len(self._waiters)

    def wait(self, timeout: float | None, *, is_warm: bool) -> None:
        """Wait to be woken. A slot without a worker is the last choice."""
        waiter = threading.Condition(self._lock)
        if is_warm:
            self._waiters[waiter] = None
        else:
            self._waiters = {waiter: None, **self._waiters}
        self._clock.wait(waiter, timeout)
        self._waiters.pop(waiter, None)

    def wake(self, count: int) -> None:
        for _ in range(min(count, len(self._waiters))):
            self._waiters.popitem()[0].notify()


class JobTable:
    """All jobs of this executor. Thread-safe: each operation is atomic, except while it waits.

    Args:
        spool_full: No work is requested or started while this returns True.
        wake_slots: For a caller whose slots do not wait in ``take``, such as a simulation. It gets the
            number of slots that should look for work, and must not block.
        wake_report_loop: The same for a caller that uses ``take_due_report`` instead of waiting.
    """

    def __init__(
        self,
        clock: Clock,
        machine: ExecutorResources,
        spool_full: Callable[[], bool] = lambda: False,
        *,
        wake_slots: Callable[[int], None] | None = None,
        wake_report_loop: Callable[[], None] | None = None,
    ) -> None:
        self._clock = clock
        self._lock = lock = threading.RLock()
        self._idle_slots = _IdleSlots(lock, clock)
        self._report_due = threading.Condition(lock)
        self._upload_ready = threading.Condition(lock)
        self._job_done = threading.Condition(lock)
        wakeups = Wakeups(
            slots=wake_slots or self._idle_slots.wake,
            report_loop=wake_report_loop or self._report_due.notify,
            uploader=self._upload_ready.notify,
            observers=self._job_done.notify_all,
        )
        self._state = JobState(clock, machine, spool_full, wakeups)
        self._dispatcher = SlotDispatcher(self._state, clock)
        self._uploads = UploadQueue(self._state, clock)
        self._outbox = Outbox(self._state, clock)
        self._reporter: Reporter | None = None
        self.metrics_registry = self._dispatcher.metrics_registry

    # -- capacity ------------------------------------------------------------------------

    @property
    def machine(self) -> ExecutorResources:
        return self._state.queue.machine

    @property
    def usable_slot_count(self) -> int:
        """The number of slots that are in service."""
        return self._state.queue.slots

    @property
    def idle_slot_count(self) -> int:
        """The number of slots that wait in ``take``."""
        return len(self._idle_slots)

    @property
    def running_count(self) -> int:
        return len(self._state.queue.running)

    def has_room_for(self, job: Job) -> bool:
        """Return whether a job like this one would fit beside the running ones. This is only a hint."""
        return self._state.queue.has_room_for(job)

    def withhold_memory(self, size: int) -> None:
        """Set how many bytes of the machine's memory are unavailable to jobs."""
        with self._lock:
            self._state.withhold_memory(size)

    def set_disk_space(self, size: int | None) -> None:
        """Set the bytes available for large working directories, before reporting starts."""
        with self._lock:
            self._state.queue.machine = msgspec.structs.replace(self.machine, disk=size)

    def update_disk_space(self, free_bytes: int | None) -> None:
        """Register again if the space for large working directories has changed noticeably."""
        with self._lock:
            self._required_reporter.update_disk_space(free_bytes)

    def record_disk_check(self, *, is_full: bool) -> None:
        """Record the state of the disk for the next report, and resume work if the spool has room again."""
        with self._lock:
            self._required_reporter.is_disk_full = is_full
            self._state.resume_if_spool_has_room()

    def read_samples(self) -> list[MetricSample]:
        """Return the Prometheus samples for slots and jobs."""
        with self._lock:
            counts = self._dispatcher.count_replicas()
        replicas = (
            MetricSample(catalog.EXECUTOR_REPLICAS, n, (state,)) for state, n in counts.items()
        )
        return [MetricSample(catalog.EXECUTOR_SLOTS, self.usable_slot_count), *replicas]

    # -- slots ---------------------------------------------------------------------------

    def take(self, timeout: float | None = None) -> SlotActivity | None:
        """Block until there is work for the calling slot. Return None if the table is closed.

        A slot with a running worker passes a ``timeout``, after which it gets None too.
        """
        deadline = math.inf if timeout is None else self._clock.monotonic() + timeout
        with self._lock:
            while not self._state.closed:
                now = self._clock.monotonic()
                if (activity := self._dispatcher.take(now)) is not None:
                    return activity
                if now >= deadline:
                    break
                help_at = self._dispatcher.help_at
                wake_at = min(deadline, help_at) if help_at > now else deadline
                seconds = None if wake_at == math.inf else wake_at - now
                self._idle_slots.wait(seconds, is_warm=timeout is not None)
        return None

    def bind_worker(self, activity: SlotActivity, worker: WorkerHandle | None) -> None:
        """Set the worker that gets an activity's interrupts, including those that came earlier."""
        with self._lock:
            activity.bind(worker)

    def record_progress(self, job: Job, progress: Progress, directory: Path) -> None:
        """Queue a job's phase and live output for the next report. Its files are in ``directory``."""
        with self._lock:
            self._dispatcher.record_progress(job, progress, directory)

    @contextmanager
    def time_transfer(self, job: Job) -> Iterator[None]:
        """Count the time in this context as a job's wait for a transfer."""
        with self._lock:
            job.transfer_timer.start(self._clock.monotonic())
        try:
            yield
        finally:
            with self._lock:
                job.transfer_timer.stop(self._clock.monotonic())

    def finish(
        self,
        activity: SlotActivity,
        finished: FinishedReplica,
        spooled: SpoolEntry | None = None,
        *,
        reusable: bool = True,
    ) -> None:
        """Record the end of a run. Its slot becomes free, or is taken out of service unless ``reusable``."""
        with self._lock:
            self._dispatcher.finish(activity, finished, spooled, reusable=reusable)

    # -- lending test cases --------------------------------------------------------------

    def offer_cases(self, job: Job) -> None:
        """Let an idle slot ask a job for test cases."""
        with self._lock:
            self._dispatcher.offer_cases(job)

    def find_lender(self, job: Job) -> tuple[WorkerHandle, Borrow] | None:
        """Return a job's own worker and the request for its test cases, or None if it has ended."""
        with self._lock:
            lender = job.activity.worker if job.activity else None
            if lender is None:
                return None
            slots = len(self._idle_slots) + len(job.borrowers) + 1
            return lender, Borrow(lender.sequence, slots)

    def cancel_cases_from(self, job: Job, index: int) -> None:
        """Stop the test cases from ``index`` on that other slots have borrowed."""
        with self._lock:
            self._dispatcher.cancel_cases_from(job, index)

    def dismiss_borrowers(self, job: Job) -> None:
        """Once a job's own worker is done or dead, stop its borrowers and wait for them."""
        with self._lock:
            self._dispatcher.dismiss_borrowers(job)
            while job.borrowers:
                self._clock.wait(self._job_done, None)

    def finish_borrower(self, borrower: SlotActivity, *, reusable: bool) -> None:
        """Free a borrower's slot, or take it out of service unless ``reusable``."""
        with self._lock:
            self._dispatcher.finish_borrower(borrower, reusable=reusable)

    # -- uploads -------------------------------------------------------------------------

    def dispatch_uploads(self, start: StartUpload) -> None:
        """Call ``start`` for each upload that is due, until the table is closed and all have ended.

        ``start`` must not wait for the upload, which calls ``end_upload`` as its last step.
        """
        with self._lock:
            while self._uploads.is_uploading or not self.closed:
                self._uploads.stop_unwanted()
                delay = None if self.closed else self._uploads.start_due(start)
                self._clock.wait(self._upload_ready, delay)

    def release_result(self, job: Job) -> bool:
        """Let an uploaded result be reported. Return False instead if its job was cancelled."""
        with self._lock:
            return self._uploads.release_result(job)

    def replace_result(self, job: Job, finished: FinishedReplica) -> None:
        """Report ``finished`` in place of a result whose files will not be uploaded."""
        with self._lock:
            self._state.record_outcome(job, finished)

    def end_upload(self, job: Job) -> None:
        """Record the end of an upload. It is tried again unless the result was released or replaced."""
        with self._lock:
            self._uploads.end(job)

    # -- registration --------------------------------------------------------------------

    def restore(self, entries: Sequence[SpoolEntry]) -> None:
        """Add the results that an earlier process has left in the spool."""
        with self._lock:
            self._state.restore(entries)

    def start_reporting(
        self,
        info: ExecutorInfo,
        settings: ExecutorSettings,
        jitter: Callable[[], float],
        read_load: Callable[[], int],
    ) -> None:
        """Make the first report due, which registers the executor. Call this before asking for reports."""
        with self._lock:
            self._reporter = Reporter(
                info, self._state, self._outbox, settings, self._clock, jitter, read_load
            )

    @property
    def _required_reporter(self) -> Reporter:
        if self._reporter is None:
            raise RuntimeError("Call start_reporting first.")
        return self._reporter

    @property
    def info(self) -> ExecutorInfo:
        """The executor's description, once reporting has started."""
        return self._required_reporter.info

    def update_languages(self, languages: Mapping[str, str]) -> None:
        """Send the executor's changed languages with the next report. Running replicas continue."""
        with self._lock:
            self._required_reporter.update_info(update_languages(self.info, languages))

    @property
    def is_registered(self) -> bool:
        """True if a judicator has accepted the executor's current description."""
        return self._reporter is not None and self._reporter.is_registered

    def wait_until_registered(self, stop: threading.Event) -> None:
        """Wait until ``is_registered``, or until at most a second after ``stop`` is set."""
        with self._lock:
            while not (stop.is_set() or self.is_registered):
                self._clock.wait(self._job_done, 1.0)

    # -- reports -------------------------------------------------------------------------

    @property
    def last_response_at(self) -> float:
        """When (monotonic) the last response arrived, or minus infinity."""
        return self._reporter.last_response_at if self._reporter else -math.inf

    def wait_for_report(self) -> Report | None:
        """Block until a report is due, and return it. Return None if the table is closed.

        Pass its outcome to ``apply_response`` or ``record_failed_report``.
        """
        with self._lock:
            while not self._state.closed:
                if (report := self.take_due_report()) is not None:
                    return report
                delay = max(0.0, self._state.report_at - self._clock.monotonic())
                self._clock.wait(self._report_due, None if delay == math.inf else delay)
        return None

    def take_due_report(self) -> Report | None:
        """Return the next report if it is due, without waiting."""
        with self._lock:
            return self._required_reporter.take_due_report()

    def build_final_report(self) -> Report:
        """Return a report that the judicator answers at once.

        It lists all held replicas, because a new leader repeats an assignment only after such a list.
        """
        with self._lock:
            return self._required_reporter.build_report(is_final=True)

    def record_delivery(
        self, report: Report, response: ReportResponse, stored: Sequence[ReplicaKey]
    ) -> None:
        """Remove the jobs whose results were ``stored``, and record the delivered phases and output."""
        with self._lock:
            self._outbox.handle_response(report, response, stored)

    def apply_response(self, report: Report, response: ReportResponse) -> None:
        """Apply a response's assignments and cancellations, unless a later report was built."""
        with self._lock:
            self._required_reporter.handle_response(report, response)

    def record_failed_report(self, report: Report, error: AccordError) -> None:
        """Record that a report has failed, so that its content is sent again."""
        with self._lock:
            self._required_reporter.handle_error(report, error)

    # -- shutdown ------------------------------------------------------------------------

    @property
    def closed(self) -> bool:
        """True once all threads that use the table must exit."""
        return self._state.closed

    @property
    def closed_event(self) -> threading.Event:
        """The event that ``close`` sets. Only wait for it."""
        return self._state.closed_event

    def drain(self) -> None:
        """Stop taking work, and hand back queued jobs."""
        with self._lock:
            self._state.drain()
            self._wake_all()

    def stop_all(self) -> None:
        """Kill all unfinished jobs at shutdown."""
        with self._lock:
            self._state.stop_all()

    def wait_for_runs(self, timeout: float | None) -> bool:
        """Wait until no slot is busy. Return False after ``timeout`` seconds."""
        return self._wait_until(lambda: not self._state.queue.running, timeout)

    def wait_for_delivery(self, timeout: float) -> bool:
        """Wait until all results are stored. Return False after ``timeout`` seconds."""
        return self._wait_until(lambda: not self._state.count, timeout)

    def close(self) -> None:
        with self._lock:
            self._state.closed_event.set()
            self._idle_slots.wake(len(self._idle_slots))
            self._wake_all()

    def _wait_until(self, predicate: Callable[[], bool], timeout: float | None) -> bool:
        deadline = None if timeout is None else self._clock.monotonic() + timeout
        with self._lock:
            while not predicate():
                remaining = None if deadline is None else deadline - self._clock.monotonic()
                if remaining is not None and remaining <= 0:
                    return False
                self._clock.wait(self._job_done, remaining)
        return True

    def _wake_all(self) -> None:
        for condition in (self._report_due, self._upload_ready, self._job_done):
            condition.notify_all()
