"""The executor's side of the report protocol. ``report_loop`` describes it, and makes the calls."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable

from msgspec.structs import replace

from accord.config import ExecutorSettings
from accord.core.model.backoff import Backoff
from accord.core.model.errors import AccordError, NoResponse, NotRegistered
from accord.core.scheduling.executor import ExecutorInfo
from accord.executor.jobs.outbox import Outbox, ReportContent
from accord.executor.jobs.state import JobState
from accord.ports.clock import Clock
from accord.ports.reports import (
    Report,
    ReportResponse,
)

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
_DISK_ESTIMATE_COUNT = 30
"""How many recent measurements of the disk space are kept. The highest counts, because file systems
free the blocks of deleted files late.
"""
_MIN_DISK_CHANGE_BYTES = 128 << 20
_NO_CONTENT = ReportContent()


class Reporter:
    """Decides when to report and what, and applies the responses. Not thread-safe."""

    def __init__(
        self,
        info: ExecutorInfo,
        jobs: JobState,
        outbox: Outbox,
        settings: ExecutorSettings,
        clock: Clock,
        jitter: Callable[[], float],
        read_load: Callable[[], int],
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
        self._disk_estimates: deque[int] = deque(maxlen=_DISK_ESTIMATE_COUNT)

    def update_info(self, info: ExecutorInfo) -> None:
        """Send the executor's changed description with the next report. Running replicas continue."""
        self.info = info
        self.is_registered = False
        self._jobs.report_now()

    def update_disk_space(self, free_bytes: int | None) -> None:
        """Register again if the space for large working directories has changed noticeably."""
        queue = self._jobs.queue
        if free_bytes is None or self.info.disk is None:
            return
        # Running tasks have written an unknown part of what they have reserved.
        self._disk_estimates.append(
            min(max(self.info.disk, free_bytes), free_bytes + queue.reserved.disk)
        )
        disk = max(self._disk_estimates)
        if not math.isclose(disk, self.info.disk, rel_tol=0.05, abs_tol=_MIN_DISK_CHANGE_BYTES):
            queue.machine = replace(queue.machine, disk=disk)
            self.update_info(replace(self.info, disk=disk))

    def next_report_at(self) -> float:
        """Return when (monotonic) the next report is due, or infinity if that depends on a change."""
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
        """Return the next report if it is due.

        Otherwise the caller waits, at most until ``JobState.report_at``.
        """
        jobs = self._jobs
        jobs.reset_report_timer(self.next_report_at())
        if jobs.report_at > self._clock.monotonic():
            return None
        report = self.build_report()
        if report.wait:  # the other thread must take over the timers
            jobs.reset_report_timer(math.inf)
            jobs.schedule_report(self.next_report_at())
        else:  # no wake-up is needed: this thread looks again after the response
            jobs.suspend_report_wakeups()
        return report

    def build_report(self, *, is_final: bool = False) -> Report:
        """Return the next report. Pass its outcome to ``handle_response`` or ``handle_error``."""
        now = self._sent_at = self._clock.monotonic()
        content = self._outbox.collect()

        must_list = is_final or now >= self._list_at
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
            wait=self._choose_wait(content) if self.is_registered and not is_final else 0.0,
            draining=self._jobs.draining,
            disk_full=self.is_disk_full,
            has_workspaces=self._jobs.has_workspaces,
            load=self._read_load(),
        )
        self._jobs.record_request(self._latest.vacant)
        return self._latest

    def _choose_wait(self, content: ReportContent) -> float:
        if content == _NO_CONTENT:
            return self._max_wait * (0.75 + 0.25 * self._jitter())
        # No further report can follow these results, so this one also asks for the next task.
        is_last = len(content.finished) == self._jobs.count and not self._jobs.draining
        return min(self._max_wait, MAX_RESULT_WAIT_SECONDS) if is_last else 0.0

    def handle_response(self, report: Report, response: ReportResponse) -> None:
        """Apply the response to a report, unless a later report was built."""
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
            self._jobs.wake.observers()

        self._jobs.assign(response.assign)
        self._jobs.cancel(response.cancel, self.info.registration)
        self._jobs.follow(response.followed)

    def handle_error(self, report: Report, error: AccordError) -> None:
        """Record that a report has failed, so that its content is sent again."""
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
        if isinstance(error, NoResponse):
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
        self._jobs.record_request(0)
        return True
