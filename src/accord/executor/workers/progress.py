"""Sends a run's phases, live output and offers to lend test cases from its worker to the executor."""

from __future__ import annotations

import math
import threading

from accord.core.grading.cases import number_of_cases
from accord.core.model.replica import Phase
from accord.core.model.task import Task
from accord.executor.run.context import CaseLender, RunObserver
from accord.executor.spool import MAX_IN_MEMORY_BYTES, OutputCapture
from accord.executor.workers.messages import CaseCutoff, Progress, Work
from accord.executor.workers.shared import ExecutorLink
from accord.ports.clock import Clock

INTERACTIVE_DELAY_SECONDS = 0.03
"""A phase is reported once it has lasted this long, and output is buffered this long."""
BULK_DELAY_SECONDS = 1.0
"""How long phases and output are held back for tasks with test cases or in a batch.

Most such tasks end sooner, and then send only their result.
"""
_OFFER_DELAY_SECONDS = 0.25
"""A task that started with all slots busy offers its test cases only if it takes this long."""


def progress_delay(task: Task) -> float:
    """Return the seconds for which a task's phase changes and live output are held back."""
    is_bulk = task.batch is not None or number_of_cases(task.spec) > 0
    is_live = task.spec.execute.live or task.spec.live_input
    return BULK_DELAY_SECONDS if is_bulk and not is_live else INTERACTIVE_DELAY_SECONDS


class ProgressSender(RunObserver):
    """Observes the runs of one worker, each between ``begin`` and ``end``. Its thread calls ``run``."""

    def __init__(self, link: ExecutorLink, clock: Clock) -> None:
        self._link = link
        self._clock = clock
        self._changed = threading.Condition()
        self._wake_at = math.inf
        """When (monotonic) the thread wakes without being notified."""
        self._closed = False
        self._delay = 0.0
        self._offers_at_once = False
        self._phase = Phase.FETCHING
        self._phase_due = self._output_due = self._offer_due = math.inf
        self._streams: dict[str, OutputCapture] = {}
        self._sent_sizes: dict[str, int] = {}
        self.lender: CaseLender | None = None
        """The test cases of the current run, once it has offered them."""

    def begin(self, work: Work) -> None:
        with self._changed:
            self._delay = work.progress_delay
            self._offers_at_once = work.has_idle_slots
        self.enter_phase(Phase.FETCHING)

    def end(self) -> None:
        """Drop what is still unsent. Nothing of this run is sent afterwards."""
        with self._changed:
            self._phase_due = self._output_due = self._offer_due = math.inf
            self._streams = {}
            self._sent_sizes = {}
            self.lender = None

    def close(self) -> None:
        with self._changed:
            self._closed = True
            self._changed.notify()

    def enter_phase(self, phase: Phase) -> None:
        with self._changed:
            self._phase = phase
            self._phase_due = self._schedule(self._delay)

    def add_stream(self, name: str, capture: OutputCapture) -> None:
        with self._changed:
            self._streams[name] = capture

    def notify_output(self) -> None:
        with self._changed:
            if self._output_due == math.inf:
                self._output_due = self._schedule(self._delay)

    def offer_cases(self, lender: CaseLender) -> None:
        if self.lender is not None:
            # One offer is enough: each response to a borrowing slot says whether more test cases
            # remain.
            return
        with self._changed:
            self.lender = lender
            if self._offers_at_once:
                self._link.send(Progress(None, {}, offers_cases=True))
            else:
                self._offer_due = self._schedule(_OFFER_DELAY_SECONDS)

    def cancel_cases_from(self, index: int) -> None:
        self._link.send(CaseCutoff(index))

    def wait_for_privacy(self) -> bool:
        with self._changed:  # The hidden test cases are offered to other slots separately.
            self.lender = None
            self._offer_due = math.inf
        return self._link.wait_for_privacy()

    def _schedule(self, delay: float) -> float:
        """Return when a change that happens now is due, and make sure that the thread is awake by then."""
        due = self._clock.monotonic() + delay
        if due < self._wake_at:
            self._wake_at = due
            self._changed.notify()
        return due

    def run(self) -> None:
        """Send changes when they are due, until ``close``. Raises OSError if the executor is gone."""
        with self._changed:
            while not self._closed:
                now = self._clock.monotonic()
                self._wake_at = min(self._phase_due, self._output_due, self._offer_due)
                if self._wake_at <= now:
                    self._link.send(self._collect(now))
                else:
                    timeout = None if self._wake_at == math.inf else self._wake_at - now
                    self._clock.wait(self._changed, timeout)

    def _collect(self, now: float) -> Progress:
        phase = None
        offers_cases = self._offer_due != math.inf
        if self._phase_due <= now:
            phase = self._phase
            self._phase_due = math.inf
        self._offer_due = math.inf
        if self._output_due > now:
            return Progress(phase, {}, offers_cases)
        self._output_due = math.inf
        streams = {}
        for name, capture in self._streams.items():
            sent = self._sent_sizes.get(name, 0)
            size = capture.size
            head_bytes = max(0, min(size, MAX_IN_MEMORY_BYTES) - sent)
            # A short read means that the run has just ended.
            if size > sent and len(head := capture.read(sent, head_bytes)) == head_bytes:
                streams[name] = (head, size)
                self._sent_sizes[name] = size
        return Progress(phase, streams, offers_cases)
