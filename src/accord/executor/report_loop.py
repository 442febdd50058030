"""The loop in which an executor sends its reports, and applies the responses.

A report says what has changed: results, progress, live output and free capacity. One that carries nothing
is held by the judicator until it has news. Then the executor sends the next report as soon as it has a
result or more capacity, on the same connection, and the judicator ends the held one with Superseded. Only
the response to the latest report is applied; the judicator repeats what the others said.

Failed calls are retried for the whole of an outage. ``Watchdog`` handles calls that hang.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Event, Lock

from accord.core.model.errors import AccordError, NameTaken, NotRegistered, Superseded, Unavailable
from accord.executor.job_table import JobTable
from accord.executor.spool import ReplicaKey
from accord.ports.clock import Clock
from accord.ports.reports import (
    Report,
    ReportCalls,
    ReportResponse,
)
from accord.system import logs

REPORT_THREADS = 2
"""While one thread waits for a held report, the other can send the next."""
_CPU_COUNT = os.cpu_count() or 1

_log = logs.get_logger("executor.report_loop")


def measure_load() -> int:
    """Return the machine's runnable threads per CPU, rounded up."""
    return math.ceil(os.getloadavg()[0] / _CPU_COUNT)


class ResponseHandler:
    """Passes the outcome of a report to the job table, and does the I/O that must not block the table.

    Args:
        discard: Removes a stored result from the spool.
        on_fatal: Called with the reason why the executor cannot continue.
    """

    def __init__(
        self, jobs: JobTable, discard: Callable[[ReplicaKey], None], on_fatal: Callable[[str], None]
    ) -> None:
        self._jobs = jobs
        self._discard = discard
        self._on_fatal = on_fatal

    def handle_response(self, report: Report, response: ReportResponse) -> None:
        if response.sequence != report.sequence:
            self.handle_error(report, Unavailable("The response belongs to a different report."))
            return
        if report.finished or report.progress or report.output:
            acknowledged = set(response.acknowledged)
            stored = [
                key for run in report.finished if (key := (run.task, run.number)) in acknowledged
            ]
            for key in stored:
                self._discard(key)
            self._jobs.record_delivery(report, response, stored)
        self._jobs.apply_response(report, response)

    def handle_error(self, report: Report, error: AccordError) -> None:
        if isinstance(error, NameTaken):
            self._on_fatal(error.message)
        elif not isinstance(error, (NotRegistered, Superseded)):
            _log.warning(
                "A report failed", extra={"action": "report_failed", "reason": error.message}
            )
        self._jobs.record_failed_report(report, error)


class ReportLoop:
    """Sends the job table's reports. Each of ``REPORT_THREADS`` threads calls ``run``."""

    def __init__(
        self,
        jobs: JobTable,
        handler: ResponseHandler,
        judicator: ReportCalls,
        watchdog: Watchdog,
    ) -> None:
        self._handler = handler
        self._jobs = jobs
        self._judicator = judicator
        self._watchdog = watchdog

    def run(self) -> None:
        while (report := self._jobs.wait_for_report()) is not None:
            try:
                with self._watchdog.watch(report.wait):
                    response = self._judicator.report(report)
                self._handler.handle_response(report, response)
            except AccordError as error:
                self._handler.handle_error(report, error)
            except Exception:  # the other thread must not wait for this report's response
                self._handler.handle_error(report, AccordError())
                raise

    def send_final_reports(self) -> None:
        """Send one or two reports at shutdown. The first ends any report that the judicator is holding."""
        try:
            report = self._jobs.build_final_report()
            response = self._judicator.report(report)

            # The response may repeat assignments and cancellations that were in flight at the stop.
            # A second report answers them. Otherwise their tasks would wait for the lease to end.
            if response.assign or response.cancel:
                self._jobs.apply_response(report, response)
                self._judicator.report(self._jobs.build_final_report())
        except AccordError as error:
            _log.info(
                "Could not notify the judicator of the shutdown",
                extra={"action": "final_report_failed", "reason": error.message},
            )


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
