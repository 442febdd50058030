"""The loop in which an executor sends its reports, and applies the responses.

A report says what has changed: results, progress, live output and free capacity. One that carries nothing
is held by the judicator until it has news. Then the executor sends the next report as soon as it has a
result or more capacity, on the same connection, and the judicator ends the held one with Superseded. Only
the response to the latest report is applied; the judicator repeats what the others said.

Failed calls are retried for the whole of an outage. ``Watchdog`` handles calls that hang.
"""

from __future__ import annotations

import itertools
import math
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Event, Lock
from typing import TypeVar

import msgspec

from accord.config import ExecutorSettings
from accord.core.model import serialization
from accord.core.model.errors import AccordError, NameTaken, NotRegistered, Superseded, Unavailable
from accord.core.model.failures import Backoff, exponential_delay
from accord.core.scheduling.executor import ExecutorInfo
from accord.executor.job import UNFOLLOWED_INTERVAL_SECONDS, Job
from accord.executor.job_table import JobTable
from accord.executor.link import ByteLimit, is_link_failure
from accord.executor.spool import ReplicaKey
from accord.ports.clock import Clock
from accord.ports.reports import (
    MAX_FINISHED_PER_REPORT,
    FinishedReplica,
    HeldReplica,
    Report,
    ReportCalls,
    ReportResponse,
)
from accord.ports.store import Chunk
from accord.system import logs

REPORT_THREADS = 2
"""While one thread waits for a held report, the other can send the next."""
BUSY_DELAY_SECONDS = 0.1
"""Once all slots are busy, a report without content waits this long. Short programs finish by then."""
ASSIGNED_DELAY_SECONDS = 0.02
"""After an assignment, a report that only offers the remaining slots waits this long for a result."""
MAX_RESULT_WAIT_SECONDS = 1.0
"""How long the acknowledgement of an idle executor's last results may wait for its next task."""
HELD_REPLICAS_INTERVAL_SECONDS = 60.0
"""How often a report lists all held replicas, in case the two sides disagree."""
TRANSFER_WAITS_INTERVAL_SECONDS = 2.0
"""At most this often, a report lists the replicas that have waited for transfers."""
_CPU_COUNT = os.cpu_count() or 1

_log = logs.get_logger("executor.report_loop")


def measure_load() -> int:
    """Return the machine's runnable threads per CPU, rounded up."""
    return math.ceil(os.getloadavg()[0] / _CPU_COUNT)


class Reporter:
    """Decides when to report and what, and applies the responses. Thread-safe, and makes no calls itself.

    Args:
        on_fatal: Called with the reason why the executor cannot continue.
    """

    def __init__(
        self,
        info: ExecutorInfo,
        jobs: JobTable,
        outbox: Outbox,
        settings: ExecutorSettings,
        clock: Clock,
        jitter: Callable[[], float],
        on_fatal: Callable[[str], None],
        read_load: Callable[[], int] = measure_load,
    ) -> None:
        self.info = info
        self.is_registered = False
        """True if a judicator has accepted this registration."""
        self.is_disk_full = False
        self.last_response_at = -math.inf
        """When the last response arrived, by the monotonic clock."""
        self._jobs = jobs
        self._outbox = outbox
        self._max_wait = min(settings.poll, settings.lease / 3)
        self._clock = clock
        self._jitter = jitter
        self._on_fatal = on_fatal
        self._read_load = read_load
        self._backoff = Backoff(jitter)
        self._sequence = 0
        self._last_response = 0
        self._latest: Report | None = None
        """The most recent report, while it is in flight."""
        self._sent_at = 0.0
        self._consecutive_failures = 0
        self._not_before = 0.0
        self._busy_until = 0.0
        self._offer_at = 0.0
        self._list_at = 0.0
        """When the next report must list all held replicas."""
        self._list_waits_at = 0.0

    def update_info(self, info: ExecutorInfo) -> None:
        """Send the executor's changed description with the next report. Running replicas continue."""
        with self._jobs.lock:
            self.info = info
            self.is_registered = False
            self._jobs.schedule_report(0.0)

    def next_report_at(self) -> float:
        """Return when (monotonic) the next report is due, or infinity if that depends on a change."""
        with self._jobs.lock:
            latest = self._latest
            if latest is not None and not latest.wait:
                return math.inf  # its response is on the way
            if not self.is_registered or (latest and self._is_outdated(latest)):
                due_at = 0.0
            elif latest is None:
                idle_at = self._offer_at if self._jobs.demand.needs_work() else self._busy_until
                due_at = min(self._outbox.next_due_at(), idle_at)
            else:
                due_at = math.inf if latest.finished else self._outbox.next_due_at()
            return max(due_at, self._not_before)

    def _is_outdated(self, report: Report) -> bool:
        if self._jobs.draining is not report.draining:
            return True
        if self._jobs.has_workspaces is not report.has_workspaces:
            return True
        if not report.vacant and self._jobs.demand.needs_work():
            return True
        return self._jobs.demand.vacant_slots() > report.vacant

    def take_due_report(self) -> Report | None:
        """Return the next report if it is due. Otherwise the caller waits for ``JobTable.report_due``,
        at most until ``JobTable.report_at``.
        """
        jobs = self._jobs
        with jobs.lock:
            jobs.report_at = self.next_report_at()
            if jobs.report_at > self._clock.monotonic():
                return None
            report = self.build_report()
            if report.wait:  # the other thread must take over the timers
                jobs.report_at = math.inf
                jobs.schedule_report(self.next_report_at())
            else:  # no wake-up is needed: this thread looks again after the response
                jobs.report_at = -math.inf
            return report

    def build_report(self, *, may_wait: bool = True) -> Report:
        """Return the next report. Pass its outcome to ``handle_response`` or ``handle_error``."""
        with self._jobs.lock:
            now = self._sent_at = self._clock.monotonic()
            content = self._outbox.collect()
            must_list = now >= self._list_at
            if must_list:
                self._list_at = now + HELD_REPLICAS_INTERVAL_SECONDS * (0.5 + self._jitter())
            must_list_waits = now >= self._list_waits_at
            if must_list_waits:
                self._list_waits_at = now + TRANSFER_WAITS_INTERVAL_SECONDS
            self._sequence += 1
            self._latest = Report(
                executor=self.info.name,
                registration=self.info.registration,
                sequence=self._sequence,
                last_response=self._last_response,
                hello=None if self.is_registered else self.info,
                finished=content.finished,
                progress=content.progress,
                output=content.output,
                held_replicas=self._jobs.held_replicas() if must_list else None,
                transfer_waits=self._jobs.list_transfer_waits() if must_list_waits else (),
                vacant=self._jobs.demand.tasks_to_request(),
                memory=self._jobs.demand.memory_to_offer(),
                reserved_disk=self._jobs.queue.reserved.disk,
                wait=self._choose_wait(content) if may_wait and self.is_registered else 0.0,
                draining=self._jobs.draining,
                disk_full=self.is_disk_full,
                has_workspaces=self._jobs.has_workspaces,
                load=self._read_load(),
            )
            self._jobs.requested_count = self._latest.vacant
            return self._latest

    def _choose_wait(self, content: ReportContent) -> float:
        if content == _NO_CONTENT:
            return self._max_wait * (0.75 + 0.25 * self._jitter())
        # No further report can follow these results, so this one also asks for the next task.
        is_last = len(content.finished) == self._jobs.count and not self._jobs.draining
        return min(self._max_wait, MAX_RESULT_WAIT_SECONDS) if is_last else 0.0

    def handle_response(self, report: Report, response: ReportResponse) -> None:
        """Apply the response to a report, unless a later report was built."""
        if response.sequence != report.sequence:
            self.handle_error(report, Unavailable("The response belongs to a different report."))
            return
        self._outbox.handle_response(report, response)
        with self._jobs.lock:
            now = self.last_response_at = self._clock.monotonic()
            if not self._end_report(report):
                return
            round_trip = now - self._sent_at - response.held_seconds
            self._jobs.demand.prefetch.record_round_trip(round_trip)
            self._outbox.record_delivery(round_trip)
            self._backoff.reset()
            self._consecutive_failures = 0
            self._last_response = response.number
            self._busy_until = now + BUSY_DELAY_SECONDS
            self._offer_at = now + ASSIGNED_DELAY_SECONDS if response.assign else 0.0
            if response.needs_held_replicas:
                self._list_at = self._busy_until = 0.0
            # If the executor's description changed during the call, it must still send the new one.
            if report.hello is self.info:
                self.is_registered = True
                self._jobs.job_done.notify_all()
            self._jobs.assign(response.assign)
            self._jobs.cancel(response.cancel, self.info.registration)
            self._jobs.follow(response.followed)

    def handle_error(self, report: Report, error: AccordError) -> None:
        """Record that a report has failed, so that its content is sent again."""
        if isinstance(error, NameTaken):
            self._on_fatal(error.message)
        elif not isinstance(error, (NotRegistered, Superseded)):
            _log.warning(
                "A report failed", extra={"action": "report_failed", "reason": error.message}
            )
        with self._jobs.lock:
            if not self._end_report(report):
                return
            # The judicator may be another one from now on, or may have lost its memory.
            self._list_at = self._busy_until = 0.0
            self._last_response = 0
            # One failure may be only a lost response. After two in a row, the judicator may have
            # lost the live output too, so it is sent again.
            if self._consecutive_failures:
                self._outbox.restart_output(report)
            self._consecutive_failures += 1
            if is_link_failure(error):
                self._outbox.record_failure()
            if isinstance(error, NotRegistered):
                self.is_registered = False
            if not isinstance(error, NotRegistered) or report.hello is not None:
                self._not_before = self._clock.monotonic() + self._backoff.next()

    def _end_report(self, report: Report) -> bool:
        """Record that a report is no longer in flight. Return whether it was the latest."""
        if self._latest is not report:
            return False
        self._latest = None
        self._jobs.requested_count = 0
        return True


class ReportLoop:
    """Sends the reports of a ``Reporter``. Each of ``REPORT_THREADS`` threads calls ``run``."""

    def __init__(
        self,
        reporter: Reporter,
        jobs: JobTable,
        judicator: ReportCalls,
        watchdog: Watchdog,
        clock: Clock,
    ) -> None:
        self._reporter = reporter
        self._jobs = jobs
        self._judicator = judicator
        self._watchdog = watchdog
        self._clock = clock

    def run(self) -> None:
        while (report := self._wait_for_report()) is not None:
            try:
                with self._watchdog.watch(report.wait):
                    response = self._judicator.report(report)
                self._reporter.handle_response(report, response)
            except AccordError as error:
                self._reporter.handle_error(report, error)
            except Exception:  # the other thread must not wait for this report's response
                self._reporter.handle_error(report, AccordError())
                raise

    def send_final_report(self) -> None:
        """Send a last report at shutdown, which also ends any report that the judicator is holding."""
        try:
            self._judicator.report(self._reporter.build_report(may_wait=False))
        except AccordError as error:
            _log.info(
                "Could not notify the judicator of the shutdown",
                extra={"action": "final_report_failed", "reason": error.message},
            )

    def _wait_for_report(self) -> Report | None:
        jobs = self._jobs
        with jobs.report_due:
            while not jobs.closed:
                if (report := self._reporter.take_due_report()) is not None:
                    return report
                delay = max(0.0, jobs.report_at - self._clock.monotonic())
                self._clock.wait(jobs.report_due, None if delay == math.inf else delay)
        return None


MAX_STREAM_BYTES_PER_REPORT = 64 << 10
MAX_CONTENT_BYTES_PER_REPORT = 2 << 20
"""A soft limit on the results and live output in one report. On a slow link the limit is lower.

The item that crosses it is still included, so it is far below the maximum size of an RPC message.
"""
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


_NO_CONTENT = ReportContent()
_Item = TypeVar("_Item", FinishedReplica, Chunk)


class Outbox:
    """Decides what each report contains. ``discard`` removes a stored result from the spool."""

    def __init__(self, jobs: JobTable, discard: Callable[[ReplicaKey], None], clock: Clock) -> None:
        self._jobs = jobs
        self._discard = discard
        self._clock = clock
        self._limit = ByteLimit(MAX_CONTENT_BYTES_PER_REPORT)
        self._collected_bytes = 0
        """The size of the latest report's content."""

    def next_due_at(self) -> float:
        """Return when (monotonic) something is next due, or infinity."""
        with self._jobs.lock:
            due_times = [job.report_due_at for job in self._jobs.outgoing.values()]
            if waiting := self._jobs.queue.waiting:
                due_times.append(waiting[0].since + self._jobs.demand.prefetch.prefetch_timeout)
        return min(due_times, default=math.inf)

    def collect(self) -> ReportContent:
        """Return everything that is due now, within the limits of one report."""
        with self._jobs.lock:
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
                    task=j.key[0],
                    number=j.key[1],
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
                    lambda finished: len(serialization.encode(finished)),
                ),
                progress=tuple(phases),
                output=self._take(chunks, lambda chunk: len(chunk.data)),
            )

    def _take(self, items: Iterator[_Item], measure: Callable[[_Item], int]) -> tuple[_Item, ...]:
        taken = []
        while self._collected_bytes < self._limit.size and (item := next(items, None)) is not None:
            self._collected_bytes += measure(item)
            taken.append(item)
        return tuple(taken)

    def record_delivery(self, seconds: float) -> None:
        """Adapt the size of reports to the time that the latest one took. Requires the table's lock."""
        self._limit.record_call(self._collected_bytes, seconds)

    def record_failure(self) -> None:
        """Make reports smaller, in case the latest was too large for the link. Requires the table's lock."""
        self._limit.record_failure()

    def _expire_uploads(self, now: float) -> None:
        for job in self._jobs.outgoing.values():
            if job.uploaded_at is not None and job.uploaded_at + UPLOAD_TTL_SECONDS < now:
                job.uploaded_at = None
                job.transfer_timer.start(now)
                self._jobs.upload_ready.notify()

    def handle_response(self, report: Report, response: ReportResponse) -> None:
        """Remove the jobs whose results were stored, and record the delivered phases and output."""
        if not (report.finished or report.progress or report.output):
            return
        acknowledged = set(response.acknowledged)
        stored = [key for run in report.finished if (key := (run.task, run.number)) in acknowledged]
        for key in stored:
            self._discard(key)
        with self._jobs.lock:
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
        with self._jobs.lock:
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


def _may_send_result(job: Job, now: float) -> bool:
    """Return whether the result may be sent now.

    A result waits for ``retry_at`` only if the judicator has refused it before.
    """
    return job.retry_at <= now or not job.refusals


def _unsent_chunks(job: Job) -> Iterator[Chunk]:
    for name, stream in job.streams.items():
        offset = job.acknowledged_bytes.get(name, 0)
        if data := stream.read(offset, MAX_STREAM_BYTES_PER_REPORT):
            yield Chunk(task=job.key[0], number=job.key[1], stream=name, offset=offset, data=data)


RECONNECT_AFTER_LEASES = 3
EXIT_AFTER_LEASES = 6
"""If calls still hang after this many lease periods, the executor exits and its supervisor restarts it."""


class _WatchedCall:
    def __init__(self, due: float, generation: int) -> None:
        self.due = due
        self.generation = generation
        """The number of reconnects before the call started."""


class Watchdog:
    """Detects reports that hang. Its thread calls ``run``.

    Args:
        lease: the lease period in seconds.
        reconnect: reopens the connections, failing the calls in flight.
        give_up: called with the reason why the process must exit.
    """

    def __init__(
        self,
        clock: Clock,
        lease: float,
        reconnect: Callable[[], None],
        give_up: Callable[[str], None],
    ) -> None:
        self._clock = clock
        self._lease = lease
        self._reconnect = reconnect
        self._give_up = give_up
        self._lock = Lock()
        self._calls: set[_WatchedCall] = set()
        self._hung_since = math.inf
        """When a report became overdue. This remembers a hang after a reconnect has aborted the hung call."""
        self._generation = 0
        self._reconnected_for: float | None = None
        """The start time of the hang that caused the last reconnect."""

    @contextmanager
    def watch(self, wait: float) -> Iterator[None]:
        """Watch one call, which the judicator may legitimately hold for ``wait`` seconds."""
        with self._lock:
            call = _WatchedCall(self._clock.monotonic() + wait, self._generation)
            self._calls.add(call)
        succeeded = False
        try:
            yield
            succeeded = True
        finally:
            with self._lock:
                self._calls.remove(call)
                if succeeded or call.generation == self._generation:
                    self._hung_since = math.inf
                else:
                    self._hung_since = min(self._hung_since, call.due)

    def run(self, stop: Event) -> None:
        """Check once per lease period until ``stop`` is set or the watchdog gives up."""
        while not self._clock.wait_event(stop, self._lease):
            if not self.check():
                return

    def check(self) -> bool:
        """Reconnect or give up if calls are overdue. Return False after giving up."""
        with self._lock:
            since = min([self._hung_since, *(call.due for call in self._calls)])
            leases = (self._clock.monotonic() - since) / self._lease
            reconnect = leases >= RECONNECT_AFTER_LEASES and since != self._reconnected_for
            if reconnect:
                self._reconnected_for = since
                self._generation += 1
        if leases >= EXIT_AFTER_LEASES:
            self._give_up(
                f"Reports have hung for {EXIT_AFTER_LEASES} leases; new connections did not help."
            )
            return False
        if reconnect:
            _log.warning(
                "Reports are hanging; reconnecting",
                extra={"action": "reconnected", "leases": round(leases, 1)},
            )
            self._reconnect()
        return True
