"""Which jobs exist, from their arrival until their results are stored. Not thread-safe."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Collection, Iterable, Sequence

import msgspec

from accord.core.model.ids import RegistrationId, TaskId
from accord.core.model.replica import Phase
from accord.core.scheduling.matching import ExecutorResources
from accord.executor.job import NEUTRAL_PHASE_DELAY_SECONDS, Job
from accord.executor.run.context import StopReason
from accord.executor.run_queue import Demand, RunQueue
from accord.executor.spool import ReplicaKey, SpoolEntry
from accord.ports.clock import Clock
from accord.ports.reports import AssignedReplica, FinishedReplica, HeldReplica, TransferWait

MIN_TRANSFER_WAIT_SECONDS = 1.0
"""A job that has waited less than this for transfers needs no later deadline."""


class Wakeups(msgspec.Struct, frozen=True, kw_only=True):
    """A function for each kind of waiting thread, so that a change wakes only those that it concerns."""

    slots: Callable[[int], None]
    """Wakes this many idle slots."""
    report_loop: Callable[[], None]
    uploader: Callable[[], None]
    observers: Callable[[], None]
    """Wakes all threads that wait for jobs to end, or for the registration."""


class JobState:
    """All jobs of this executor.

    No work is requested or started while ``spool_full`` returns True.
    """

    def __init__(
        self,
        clock: Clock,
        machine: ExecutorResources,
        spool_full: Callable[[], bool],
        wake: Wakeups,
    ) -> None:
        self.wake = wake
        self.draining = False
        self.closed_event = threading.Event()
        """An event that is set when the table is closed."""
        self.report_at = math.inf
        """When (monotonic) the report loop wakes without being notified."""
        self._is_refill_requested = False
        """True if the report loop was woken because the queue ran low, and no job has arrived since."""
        self._requested_count = 0
        """The number of tasks that the latest report asks for; 0 if it is no longer in flight."""
        self.queue = RunQueue(machine)
        self.demand = Demand(self.queue, clock, self._is_paused)
        self.outgoing: dict[ReplicaKey, Job] = {}
        """The jobs that may have something to report, so that a report need not look at the others."""
        self._clock = clock
        self._spool_full = spool_full
        self._spool_was_full = False
        self._jobs: dict[ReplicaKey, Job] = {}

    @property
    def closed(self) -> bool:
        """True once all threads that use the table must exit."""
        return self.closed_event.is_set()

    def _is_paused(self) -> bool:
        return self.draining or self.closed or self._is_spool_full()

    def _is_spool_full(self) -> bool:
        is_full = self._spool_full()
        self._spool_was_full |= is_full
        return is_full

    def can_start_next(self) -> bool:
        """Return whether a free slot may start the first waiting job."""
        return self.queue.can_start_next() and not self._is_spool_full()

    def resume_if_spool_has_room(self) -> None:
        """Wake the report loop and the slots that a full spool has paused."""
        if self._spool_was_full and not self._spool_full():
            self._spool_was_full = False
            self.report_now()
            self.wake.slots(len(self.queue.waiting))

    def withhold_memory(self, size: int) -> None:
        """Set how many bytes of the machine's memory are unavailable to jobs."""
        has_shrunk = size < self.queue.withheld_memory
        had_workspaces = self.has_workspaces
        self.queue.withheld_memory = size
        if has_shrunk and self.queue.waiting:
            self.wake.slots(len(self.queue.waiting))
        if self.has_workspaces is not had_workspaces:
            self.report_now()

    @property
    def has_workspaces(self) -> bool:
        """True while memory is withheld, which only running workspaces do."""
        return self.queue.withheld_memory > 0

    @property
    def count(self) -> int:
        return len(self._jobs)

    def all_jobs(self) -> list[Job]:
        return list(self._jobs.values())

    def held_replicas(self) -> tuple[HeldReplica, ...]:
        """Return all replicas on this executor."""
        return tuple(
            HeldReplica(task=task, number=number, registration=job.registration, phase=job.phase)
            for (task, number), job in self._jobs.items()
        )

    def list_transfer_waits(self) -> tuple[TransferWait, ...]:
        """Return how long jobs have waited for transfers, for those that have waited noticeably."""
        now = self._clock.monotonic()
        return tuple(
            TransferWait(task=task, number=number, seconds=seconds)
            for (task, number), job in self._jobs.items()
            if (seconds := job.transfer_timer.read(now)) >= MIN_TRANSFER_WAIT_SECONDS
        )

    # -- arrival -------------------------------------------------------------------------

    def restore(self, entries: Sequence[SpoolEntry]) -> None:
        for entry in entries:
            job = self._jobs[entry.key] = Job(entry.key, entry.finished.registration)
            self.record_outcome(job, entry.finished, entry)

    def assign(self, assignments: Sequence[AssignedReplica]) -> int:
        """Queue the assignments and return how many were new. While draining, they are handed back at
        once.
        """
        new_count = sum(self._assign(assignment) for assignment in assignments)
        preempted = self.queue.borrowers_to_preempt()
        for borrower in preempted:
            borrower.cancel(StopReason.HANDED_BACK)
        if self.queue.has_backlog or (self.queue.waiting and (preempted or self._spool_was_full)):
            self.schedule_report(
                self.queue.waiting[0].since + self.demand.prefetch.prefetch_timeout
            )
        return new_count

    def _assign(self, assignment: AssignedReplica) -> bool:
        key = (assignment.task.id, assignment.number)
        if key in self._jobs:
            return False
        job = self._jobs[key] = Job(key, assignment.registration, assignment)
        if self.draining or self.closed:
            self.record_outcome(job, job.ended_unstarted(killed=False))
        else:
            job.since = self._clock.monotonic()
            self.queue.add(job)
            self._is_refill_requested = False
            self.wake.slots(1)
        return True

    def follow(self, task_ids: Collection[TaskId]) -> None:
        """Send the progress and live output of these tasks without delay from now on."""
        for job in self._jobs.values() if task_ids else ():
            if job.task_id in task_ids and not job.is_followed:
                job.is_followed = True
                job.next_output_at = 0.0

    # -- stopping ------------------------------------------------------------------------

    def cancel(self, keys: Iterable[ReplicaKey], registration: RegistrationId) -> int:
        """Stop these replicas, including any that never arrived. Return how many were newly stopped."""
        return sum(self._cancel(key, registration) for key in keys)

    def _cancel(self, key: ReplicaKey, registration: RegistrationId) -> bool:
        job = self._jobs.get(key)
        if job is None:
            job = self._jobs[key] = Job(key, registration)
        elif job.needs_upload and not job.is_cancelled:
            job.is_cancelled = True  # the uploader deletes its files and reports it
            self.wake.uploader()
            return True
        elif job.finished is not None or (job.activity and job.activity.stop_reason):
            return False
        self._stop(job, StopReason.CANCELLED)
        return True

    def _stop(self, job: Job, reason: StopReason) -> None:
        if job.activity is not None:
            for activity in (job.activity, *job.borrowers):
                activity.cancel(reason)
            return
        if job.assignment is not None:
            self.queue.withdraw(job)
            self.wake.slots(1)  # the next job may be small enough to fit
        self.record_outcome(job, job.ended_unstarted(killed=reason is StopReason.CANCELLED))
        self.report_now()

    def hand_back_stale(self) -> None:
        """Hand back jobs that exceeded the queue timeout, because other executors may be idle."""
        if not self.queue.waiting:
            return
        cutoff = self._clock.monotonic() - self.demand.prefetch.prefetch_timeout
        while self.queue.waiting and self.queue.waiting[0].since <= cutoff:
            self._stop(self.queue.waiting[0], StopReason.HANDED_BACK)

    # -- delivery ------------------------------------------------------------------------

    def record_outcome(
        self, job: Job, finished: FinishedReplica, spooled: SpoolEntry | None = None
    ) -> None:
        """Queue a job's outcome for delivery at its ``retry_at``."""
        job.finished = finished
        job.spooled = spooled
        self.outgoing[job.key] = job
        if job.needs_upload:
            now = self._clock.monotonic()
            job.transfer_timer.start(now)
            job.phase = job.unsent_phase = Phase.UPLOADING
            job.next_output_at = now + NEUTRAL_PHASE_DELAY_SECONDS
            self.wake.uploader()
        self.schedule_report(job.report_due_at)

    def schedule_report(self, at: float) -> None:
        """Wake the report loop at monotonic time ``at``, unless it wakes earlier."""
        if at < self.report_at:
            self.report_at = at
            self.wake.report_loop()

    def report_now(self) -> None:
        self.schedule_report(0.0)

    def reset_report_timer(self, at: float) -> None:
        """Record when (monotonic) the report loop will wake by itself. This wakes nobody."""
        self.report_at = at

    def suspend_report_wakeups(self) -> None:
        """Ignore ``schedule_report`` until the timer is reset."""
        self.report_at = -math.inf

    def record_request(self, count: int) -> None:
        """Record how many tasks the report in flight asks for; 0 once it has ended."""
        self._requested_count = count

    def report_new_vacancies(self) -> None:
        """Report now if more slots are vacant than the report in flight offers."""
        if self.demand.vacant_slots() > self._requested_count:
            self.report_now()

    def request_refill_if_low(self) -> None:
        """Report now if the queue runs low, but only once until the next job arrives."""
        if not self._is_refill_requested and self.demand.is_queue_low():
            self._is_refill_requested = True
            self.report_now()

    def settle(self, *keys: ReplicaKey) -> None:
        """Remove jobs whose results are stored.

        Nothing is remembered of them. ``Reporter`` ignores late responses, so a replica is assigned again
        only if the store has lost its result, as in a restore.
        """
        for key in keys:
            self.outgoing.pop(key, None)
            self._jobs.pop(key, None)
        self.resume_if_spool_has_room()
        self.wake.observers()

    # -- shutdown ------------------------------------------------------------------------

    def drain(self) -> None:
        """Stop taking work, and hand back queued jobs."""
        self.draining = True
        for job in list(self.queue.waiting):
            self._stop(job, StopReason.HANDED_BACK)

    def stop_all(self) -> None:
        """Kill all unfinished jobs at shutdown."""
        for job in (*self.queue.waiting, *self.queue.running):
            self._stop(job, StopReason.HANDED_BACK)
