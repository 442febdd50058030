"""A replica on this executor, and the activities that run it on slots."""

from __future__ import annotations

import math
import threading

from accord.core.model.ids import RegistrationId
from accord.core.model.replica import STATUS_NEUTRAL_PHASES, Phase
from accord.core.model.result import Failure
from accord.core.scheduling.matching import Resources
from accord.executor.run.context import NO_CASE_CUTOFF, StopReason
from accord.executor.spool import ReplicaKey, SpoolEntry, StreamMirror
from accord.executor.workers.handle import WorkerHandle
from accord.executor.workers.messages import Interrupt
from accord.ports.reports import AssignedReplica, FinishedReplica

UNFOLLOWED_INTERVAL_SECONDS = 1.0
"""The progress and live output of a task that nobody follows are sent at most this often, and not before
it has run this long.
"""
NEUTRAL_PHASE_DELAY_SECONDS = 5.0
"""If nobody follows a task, a first phase that leaves its status as it is waits this long. With tasks of
a second or two, storing those phases would take a third of MongoDB's CPU time.
"""
UNFOLLOWED_SLACK_SECONDS = 0.5
"""How long the progress of a task that nobody follows waits for a report that is sent anyway."""


class SlotActivity:
    """What one slot does for a job: run it, or help with its test cases.

    Only the job table changes it.
    """

    def __init__(self, job: Job) -> None:
        self.job = job
        self.stop = threading.Event()
        self.stop_reason: StopReason | None = None
        self.worker: WorkerHandle | None = None
        """The worker that is running this activity, if any."""
        self._case_cutoff = NO_CASE_CUTOFF

    @property
    def is_borrower(self) -> bool:
        return self is not self.job.activity

    def bind(self, worker: WorkerHandle | None) -> None:
        """Set the worker that gets this activity's interrupts, including those that came earlier."""
        self.worker = worker
        self._interrupt()

    def cancel(self, reason: StopReason) -> None:
        if self.stop_reason is None:
            self.stop_reason = reason
            self.stop.set()
            self._interrupt()

    def cancel_cases_from(self, index: int) -> None:
        if index < self._case_cutoff:
            self._case_cutoff = index
            self._interrupt()

    def _interrupt(self) -> None:
        if self.worker and (self.stop_reason or self._case_cutoff != NO_CASE_CUTOFF):
            message = Interrupt(self.worker.sequence, self.stop_reason, self._case_cutoff)
            self.worker.interrupt(message)


class TransferTimer:
    """Adds up the time during which a job waits for at least one transfer. Times are monotonic.

    >>> timer = TransferTimer()
    >>> timer.start(10.0), timer.start(11.0), timer.stop(12.0), timer.read(13.0)
    (None, None, None, 3.0)
    """

    def __init__(self) -> None:
        self._open_count = 0
        self._since = 0.0
        self._seconds = 0.0

    def start(self, now: float) -> None:
        self._seconds = self.read(now)
        self._since = now
        self._open_count += 1

    def stop(self, now: float) -> None:
        self._seconds = self.read(now)
        self._since = now
        self._open_count -= 1

    def read(self, now: float) -> float:
        return self._seconds + (now - self._since if self._open_count > 0 else 0.0)


class Job:
    """A replica on this executor.

    Only the job table changes it, except for ``upload_at`` and ``no_space_since``, which belong to the
    thread of its upload.
    """

    def __init__(
        self,
        key: ReplicaKey,
        registration: RegistrationId,
        assignment: AssignedReplica | None = None,
    ) -> None:
        self.key = key
        self.task_id, self.number = key
        self.registration = registration
        self.assignment = assignment
        """The judicator's order to run this replica. None if the job is a result that was restored from
        disk, or was cancelled before that order arrived.
        """

        self.resources = Resources(1, 0)
        """The slots and memory that the job occupies."""
        self.since = 0.0
        """When (monotonic) the job was queued or, once it runs, entered its slot."""
        self.activity: SlotActivity | None = None
        """The slot's activity that is running the job, if any."""
        self.borrowers: list[SlotActivity] = []
        """The other slots that run the job's test cases."""

        self.phase: Phase | None = None
        self.unsent_phase: Phase | None = None
        """The job's latest phase, such as compiling; None once a judicator has received it."""
        self.has_sent_phase = False

        self.streams: dict[str, StreamMirror] = {}
        self.acknowledged_bytes: dict[str, int] = {}
        """How much live output a judicator has received, by stream."""
        self.next_output_at = 0.0
        """The earliest time (monotonic) for the next report of live output."""
        self.is_followed = assignment is not None and (
            assignment.task.spec.execute.live or assignment.task.spec.live_input
        )
        """True if someone is waiting for the job's progress and live output."""

        self.finished: FinishedReplica | None = None
        self.spooled: SpoolEntry | None = None
        self.uploaded_at: float | None = None
        self.is_cancelled = False
        """True if the job was cancelled while its outputs waited for their upload."""

        self.no_space_since: float | None = None
        """When (monotonic) the store first had no room for the job's outputs."""
        self.upload_at = 0.0
        """The earliest time (monotonic) for the next attempt to upload the job's outputs."""
        self.transfer_timer = TransferTimer()

        self.refusals = 0
        self.retry_at = 0.0

    @property
    def required_assignment(self) -> AssignedReplica:
        if self.assignment is None:
            raise ValueError("This replica was never assigned here.")
        return self.assignment

    @property
    def has_unsent_output(self) -> bool:
        return any(
            stream.size > self.acknowledged_bytes.get(name, 0)
            for name, stream in self.streams.items()
        )

    @property
    def needs_upload(self) -> bool:
        """True if the result's blobs must be uploaded before the result is reported."""
        return (
            self.spooled is not None and bool(self.spooled.blob_files) and self.uploaded_at is None
        )

    @property
    def is_ready_to_report(self) -> bool:
        return self.finished is not None and not self.needs_upload

    @property
    def report_due_at(self) -> float:
        """When (monotonic) the job needs a report, or infinity."""
        if self.finished is not None:
            return self.retry_at if self.is_ready_to_report else self.phase_due_at
        output_due_at = self.next_output_at if self.has_unsent_output else math.inf
        due_at = min(self.phase_due_at, output_due_at)
        return due_at if self.is_followed else due_at + UNFOLLOWED_SLACK_SECONDS

    @property
    def phase_due_at(self) -> float:
        """When (monotonic) a report may carry the job's phase, or infinity."""
        if self.unsent_phase is None:
            return math.inf
        if self.unsent_phase is Phase.UPLOADING:  # most uploads end before it is worth a report
            return self.next_output_at
        if self.is_followed:
            return 0.0
        if self.unsent_phase in STATUS_NEUTRAL_PHASES and not self.has_sent_phase:
            return self.since + NEUTRAL_PHASE_DELAY_SECONDS
        return self.next_output_at

    def failed_with(self, failure: Failure) -> FinishedReplica:
        """Return the report that this replica has failed."""
        task, number = self.key
        return FinishedReplica(
            task=task, number=number, registration=self.registration, end=failure
        )

    def ended_unstarted(self, *, killed: bool) -> FinishedReplica:
        """Return the report that this replica never ran.

        It was cancelled if ``killed`` is set, and is otherwise returned to the judicator for
        reassignment.
        """
        task, number = self.key
        return FinishedReplica(
            task=task, number=number, registration=self.registration, killed=killed, started=False
        )
