"""The executor's jobs: replicas that are queued, running, or finished but not yet stored.

The table knows which jobs exist. ``run_queue`` accounts for their resources, ``slots.dispatcher`` gives
them to slots, and ``report_loop`` delivers their outcomes. They share the table's lock, so a report can list
a complete set of jobs. Nothing that grows with the number of test cases happens under it.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager

from cachetools import LRUCache

from accord.core.model.ids import RegistrationId, TaskId
from accord.core.model.replica import Phase
from accord.core.scheduling.matching import ExecutorResources
from accord.executor.job import NEUTRAL_PHASE_DELAY_SECONDS, Job
from accord.executor.run.context import StopReason
from accord.executor.run_queue import Demand, RunQueue
from accord.executor.spool import ReplicaKey, SpoolEntry
from accord.ports.clock import Clock
from accord.ports.reports import AssignedReplica, FinishedReplica, HeldReplica, TransferWait

MAX_SETTLED_KEYS = 10_000
"""How many delivered replicas are remembered, so that a late response does not run them again."""
MIN_TRANSFER_WAIT_SECONDS = 1.0
"""A job that has waited less than this for transfers needs no later deadline."""


class IdleSlots:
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

    def wake(self, count: int = 1) -> None:
        for _ in range(min(count, len(self._waiters))):
            self._waiters.popitem()[0].notify()


class JobTable:
    """All jobs of this executor.

    Its lock has a condition for each kind of waiter, so that a change wakes only the threads it concerns:
    ``report_due`` wakes the report loop, ``idle_slots`` the slots, ``upload_ready`` the uploader, and
    ``job_done`` those waiting for jobs to end or for the registration. Hold it to use ``queue``, ``demand``,
    ``outgoing`` or a job.

    No work is requested or started while ``spool_full`` returns True.
    """

    def __init__(
        self,
        clock: Clock,
        machine: ExecutorResources,
        spool_full: Callable[[], bool] = lambda: False,
    ) -> None:
        self.lock = lock = threading.RLock()
        self.idle_slots = IdleSlots(lock, clock)
        self.report_due = threading.Condition(lock)
        self.upload_ready = threading.Condition(lock)
        self.job_done = threading.Condition(lock)
        self.draining = False
        self.closed_event = threading.Event()
        """An event that is set when the table is closed."""
        self.report_at = math.inf
        """When (monotonic) the report loop wakes without being notified."""
        self.is_refill_requested = False
        """True if the report loop was woken because the queue ran low, and no job has arrived since."""
        self.requested_count = 0
        """The number of tasks that the latest report asks for; 0 if it is no longer in flight."""
        self.queue = RunQueue(machine)
        self.demand = Demand(self.queue, clock, self._is_paused)
        self.outgoing: dict[ReplicaKey, Job] = {}
        """The jobs that may have something to report, so that a report need not look at the others."""
        self._clock = clock
        self._spool_full = spool_full
        self._spool_was_full = False
        self._jobs: dict[ReplicaKey, Job] = {}
        self._settled: LRUCache[tuple[TaskId, int, RegistrationId], None] = LRUCache(
            MAX_SETTLED_KEYS
        )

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
        """Return whether a free slot may start the first waiting job. Requires the lock."""
        return self.queue.can_start_next() and not self._is_spool_full()

    def resume_if_spool_has_room(self) -> None:
        """Wake the report loop and the slots that a full spool has paused."""
        with self.lock:
            if self._spool_was_full and not self._spool_full():
                self._spool_was_full = False
                self.schedule_report(0.0)
                self.idle_slots.wake(len(self.queue.waiting))

    def withhold_memory(self, size: int) -> None:
        """Set how many bytes of the machine's memory are unavailable to jobs."""
        with self.lock:
            has_shrunk = size < self.queue.withheld_memory
            had_workspaces = self.has_workspaces
            self.queue.withheld_memory = size
            if has_shrunk and self.queue.waiting:
                self.idle_slots.wake(len(self.queue.waiting))
            if self.has_workspaces is not had_workspaces:
                self.schedule_report(0.0)

    @property
    def has_workspaces(self) -> bool:
        """True while memory is withheld, which only running workspaces do."""
        return self.queue.withheld_memory > 0

    @property
    def count(self) -> int:
        return len(self._jobs)

    def all_jobs(self) -> list[Job]:
        with self.lock:
            return list(self._jobs.values())

    def held_replicas(self) -> tuple[HeldReplica, ...]:
        """Return all replicas on this executor."""
        with self.lock:
            return tuple(
                HeldReplica(
                    task=task, number=number, registration=job.registration, phase=job.phase
                )
                for (task, number), job in self._jobs.items()
            )

    @contextmanager
    def time_transfer(self, job: Job) -> Iterator[None]:
        """Count the time in this context as a job's wait for a transfer."""
        with self.lock:
            job.transfer_timer.start(self._clock.monotonic())
        try:
            yield
        finally:
            with self.lock:
                job.transfer_timer.stop(self._clock.monotonic())

    def list_transfer_waits(self) -> tuple[TransferWait, ...]:
        """Return how long jobs have waited for transfers, for those that have waited noticeably."""
        with self.lock:
            now = self._clock.monotonic()
            return tuple(
                TransferWait(task=task, number=number, seconds=seconds)
                for (task, number), job in self._jobs.items()
                if (seconds := job.transfer_timer.read(now)) >= MIN_TRANSFER_WAIT_SECONDS
            )

    # -- arrival -------------------------------------------------------------------------

    def restore(self, entries: Sequence[SpoolEntry]) -> None:
        with self.lock:
            for entry in entries:
                job = self._jobs[entry.key] = Job(entry.key, entry.finished.registration)
                self.record_outcome(job, entry.finished, entry)

    def assign(self, assignments: Sequence[AssignedReplica]) -> int:
        """Queue the assignments and return how many were new. While draining, they are handed back at
        once.
        """
        with self.lock:
            new_count = sum(self._assign(assignment) for assignment in assignments)
            preempted = self.queue.borrowers_to_preempt()
            for borrower in preempted:
                borrower.cancel(StopReason.HANDED_BACK)
            if self.queue.has_backlog or (
                self.queue.waiting and (preempted or self._spool_was_full)
            ):
                self.schedule_report(
                    self.queue.waiting[0].since + self.demand.prefetch.prefetch_timeout
                )
        return new_count

    def _assign(self, assignment: AssignedReplica) -> bool:
        key = (assignment.task.id, assignment.number)
        if key in self._jobs or (*key, assignment.registration) in self._settled:
            return False
        job = self._jobs[key] = Job(key, assignment.registration, assignment)
        if self.draining or self.closed:
            self.record_outcome(job, job.ended_unstarted(killed=False))
        else:
            job.since = self._clock.monotonic()
            self.queue.add(job)
            self.is_refill_requested = False
            self.idle_slots.wake()
        return True

    def follow(self, task_ids: Collection[TaskId]) -> None:
        """Send the progress and live output of these tasks without delay from now on."""
        with self.lock:
            for job in self._jobs.values() if task_ids else ():
                if job.key[0] in task_ids and not job.is_followed:
                    job.is_followed = True
                    job.next_output_at = 0.0

    # -- stopping ------------------------------------------------------------------------

    def cancel(self, keys: Iterable[ReplicaKey], registration: RegistrationId) -> int:
        """Stop these replicas, including any that never arrived. Return how many were newly stopped."""
        with self.lock:
            return sum(self._cancel(key, registration) for key in keys)

    def _cancel(self, key: ReplicaKey, registration: RegistrationId) -> bool:
        job = self._jobs.get(key)
        if job is None:
            if (*key, registration) in self._settled:
                return False
            job = self._jobs[key] = Job(key, registration)
        elif job.needs_upload and not job.is_cancelled:
            job.is_cancelled = True  # the uploader deletes its files and reports it
            self.upload_ready.notify()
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
            self.idle_slots.wake()  # the next job may be small enough to fit
        self.record_outcome(job, job.ended_unstarted(killed=reason is StopReason.CANCELLED))
        self.schedule_report(0.0)

    def hand_back_stale(self) -> None:
        """Hand back jobs that exceeded the queue timeout, because other executors may be idle."""
        with self.lock:
            if not self.queue.waiting:
                return
            cutoff = self._clock.monotonic() - self.demand.prefetch.prefetch_timeout
            while self.queue.waiting and self.queue.waiting[0].since <= cutoff:
                self._stop(self.queue.waiting[0], StopReason.HANDED_BACK)

    # -- delivery ------------------------------------------------------------------------

    def record_outcome(
        self, job: Job, finished: FinishedReplica, spooled: SpoolEntry | None = None
    ) -> None:
        """Queue a job's outcome for delivery at its ``retry_at``. Requires the lock."""
        job.finished = finished
        job.spooled = spooled
        self.outgoing[job.key] = job
        if job.needs_upload:
            now = self._clock.monotonic()
            job.transfer_timer.start(now)
            job.phase = job.unsent_phase = Phase.UPLOADING
            job.next_output_at = now + NEUTRAL_PHASE_DELAY_SECONDS
            self.upload_ready.notify()
        self.schedule_report(job.report_due_at)

    def schedule_report(self, at: float) -> None:
        """Wake the report loop at monotonic time ``at``, unless it wakes earlier. Requires the lock."""
        if at < self.report_at:
            self.report_at = at
            self.report_due.notify()

    def settle(self, *keys: ReplicaKey) -> None:
        """Remove jobs whose results are stored. Their keys are remembered for a while to prevent reruns."""
        with self.lock:
            for key in keys:
                self.outgoing.pop(key, None)
                if job := self._jobs.pop(key, None):
                    self._settled[(*key, job.registration)] = None
            self.resume_if_spool_has_room()
            self.job_done.notify_all()

    # -- shutdown ------------------------------------------------------------------------

    def wake_all(self) -> None:
        with self.lock:
            for condition in (self.report_due, self.upload_ready, self.job_done):
                condition.notify_all()

    def drain(self) -> None:
        """Stop taking work, and hand back queued jobs."""
        with self.lock:
            self.draining = True
            for job in list(self.queue.waiting):
                self._stop(job, StopReason.HANDED_BACK)
            self.wake_all()

    def stop_all(self) -> None:
        """Kill all unfinished jobs at shutdown."""
        with self.lock:
            for job in (*self.queue.waiting, *self.queue.running):
                self._stop(job, StopReason.HANDED_BACK)

    def wait_for_runs(self, timeout: float | None) -> bool:
        """Wait until no slot is busy. Return False after ``timeout`` seconds."""
        return self._wait_until(lambda: not self.queue.running, timeout)

    def wait_for_delivery(self, timeout: float) -> bool:
        """Wait until all results are stored. Return False after ``timeout`` seconds."""
        return self._wait_until(lambda: not self._jobs, timeout)

    def close(self) -> None:
        with self.lock:
            self.closed_event.set()
            self.idle_slots.wake(len(self.idle_slots))
            self.wake_all()

    def _wait_until(self, predicate: Callable[[], bool], timeout: float | None) -> bool:
        deadline = None if timeout is None else self._clock.monotonic() + timeout
        with self.job_done:
            while not predicate():
                remaining = None if deadline is None else deadline - self._clock.monotonic()
                if remaining is not None and remaining <= 0:
                    return False
                self._clock.wait(self.job_done, remaining)
        return True
