"""The executor's jobs: replicas that are queued, running, or finished but not yet stored.

Slots, pollers, the pusher and the uploader share the table under one lock, so every poll lists a complete
set of jobs.
"""

from __future__ import annotations

import enum
import math
import threading
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence

from prometheus_client import CollectorRegistry

from accord.core.grading.case_pack import PackReader
from accord.core.model.ids import RegistrationId, TaskId
from accord.core.model.replica import Phase
from accord.core.model.result import Result
from accord.core.scheduling.executor import PrefetchController
from accord.core.scheduling.matching import ExecutorResources, Resources
from accord.executor.spool import OutputCapture, ReplicaKey, SpoolEntry
from accord.metrics import catalog
from accord.metrics.catalog import Sample
from accord.metrics.counters import SlotMetrics
from accord.ports.clock import Clock
from accord.ports.reports import Assignment, FinishedReplica, HeldReplica
from accord.ports.sandbox import Sandbox

PHASE_DELAY_SECONDS = 0.03
"""A phase change is reported after this delay, so that a short program costs only one push."""
OUTPUT_DELAY_SECONDS = 0.03
"""Live output is buffered for this long before it is pushed."""
RESULT_DELAY_SECONDS = 0.03
"""While more jobs are queued, a result waits this long to share a push with theirs."""
NEXT_TASK_GRACE_SECONDS = 0.1
"""After a task ends, free slots wait this long for the next one before they help with another task's test
cases. Preempting a test case would cost more than the help gains.
"""
MAX_SETTLED_KEYS = 10_000
"""Settled replicas are remembered so that a late response does not run them again."""


class StopReason(enum.Enum):
    """Why a run was stopped externally."""

    CANCELLED = "cancelled"
    HANDED_BACK = "stopping"


class Job:
    """A replica on this executor. The JobTable lock guards all fields except ``stop`` and the run's own."""

    def __init__(
        self, key: ReplicaKey, registration: RegistrationId, assignment: Assignment | None = None
    ) -> None:
        self.key = key
        self.registration = registration
        self.assignment = assignment
        """None if the job was restored from the spool, or cancelled before its assignment arrived."""
        self.resources = Resources(1, 0)
        """The slots and memory that the job occupies."""
        self.since = 0.0
        """When (monotonic) the job was queued or, once it runs, entered its slot."""
        self.stop = threading.Event()
        self.stop_reason: StopReason | None = None
        self.sandboxes: list[Sandbox] = []
        """The job's open sandboxes."""
        self.pack: PackReader | None = None
        """The task's test case pack, if it has one."""
        self.phase: Phase | None = None
        self.phase_since = 0.0
        self.reported_phase: Phase | None = None
        self.streams: dict[str, OutputCapture] = {}
        self.acknowledged_bytes: dict[str, int] = {}
        """How much live output a judicator has received, by stream."""
        self.unsent_output_since: float | None = None
        """When (monotonic) the oldest unsent byte of live output arrived; None if all is sent."""
        self.next_output_at = 0.0
        """The earliest time (monotonic) for the next push of live output."""
        self.finished: FinishedReplica | None = None
        self.spooled: SpoolEntry | None = None
        self.uploaded_at: float | None = None
        self.refusals = 0
        self.retry_at = 0.0
        self.pending_cases: deque[int] = deque()
        """Indexes of the test cases that no slot has started."""
        self.case_cutoff = 0
        """Test cases from this index on are no longer needed."""
        self.running_cases: list[CaseJob] = []
        self.run_case: Callable[[CaseJob, int], bool] | None = None
        """Runs a test case on a slot, and returns whether the slot can be reused."""

    @property
    def required_assignment(self) -> Assignment:
        if self.assignment is None:
            raise ValueError("This replica was never assigned here.")
        return self.assignment

    @property
    def is_queued(self) -> bool:
        """True if the job is waiting for a slot."""
        return self.assignment is not None and self.phase is None and self.finished is None

    @property
    def needs_upload(self) -> bool:
        """True if the result's blobs must be uploaded before the result is pushed."""
        return (
            self.spooled is not None and bool(self.spooled.blob_files) and self.uploaded_at is None
        )

    @property
    def is_ready_to_push(self) -> bool:
        return self.finished is not None and not self.needs_upload


class CaseJob(Job):
    """One test case of a job, run on a slot. It stops with its parent, and can also be stopped alone.

    ``on_helper_slot`` is True if it runs on a slot other than the parent's.
    """

    def __init__(self, parent: Job, index: int, *, on_helper_slot: bool) -> None:
        super().__init__(parent.key, parent.registration, parent.assignment)
        self.parent = parent
        self.index = index
        self.on_helper_slot = on_helper_slot
        self.resources, self.pack = parent.resources, parent.pack

    def run_on_slot(self, slot: int) -> bool:
        """Run the test case. Return False if the slot must not be reused."""
        return self.parent.run_case is None or self.parent.run_case(self, slot)


class JobTable:
    """All jobs of this executor.

    There is one lock, with a condition for each kind of waiter, so that a change wakes only the threads it
    concerns: ``changed`` wakes the pollers, ``work_ready`` the slots, ``push_ready`` the pusher,
    ``upload_ready`` the uploader, and ``job_done`` those waiting for jobs to end.

    No work is requested while ``spool_full`` returns True. Jobs start in FIFO order: one that needs
    several slots or much memory blocks later ones until ``machine`` has the capacity.
    """

    def __init__(
        self,
        clock: Clock,
        slots: int,
        spool_full: Callable[[], bool] = lambda: False,
        machine: ExecutorResources | None = None,
    ) -> None:
        lock = threading.RLock()
        self.changed = threading.Condition(lock)
        self.work_ready = threading.Condition(lock)
        self.push_ready = threading.Condition(lock)
        self.upload_ready = threading.Condition(lock)
        self.job_done = threading.Condition(lock)
        self.draining = False
        self.closed_event = threading.Event()
        """Set by ``close``."""
        self.push_at = math.inf
        """When (monotonic) the waiting pusher wakes without being notified."""
        self._clock = clock
        self._spool_full = spool_full
        self._spool_was_full = False
        self._pollers_notified = False
        """True if the pollers were woken because the queue ran low, and no job has arrived since."""
        self._slots = slots
        self._machine = machine or ExecutorResources(slots, slots, 0)
        self._reserved = Resources(0, 0)
        """Resources of running and queued jobs."""
        self._in_use = Resources(0, 0)
        """Resources of running jobs."""
        self._running: set[Job] = set()
        self._helper_cases: list[CaseJob] = []
        """Test cases on otherwise idle slots. These slots count as free: a queued task preempts them."""
        self._prefetch = PrefetchController()
        self._last_finished_at = -math.inf
        self.metrics_registry = CollectorRegistry()
        self._run_metrics = SlotMetrics(self.metrics_registry)
        self._jobs: dict[ReplicaKey, Job] = {}
        self._queue: deque[Job] = deque()
        self._settled: OrderedDict[tuple[TaskId, int, RegistrationId], None] = OrderedDict()

    @property
    def closed(self) -> bool:
        """True once all threads that use the table must exit."""
        return self.closed_event.is_set()

    # -- polling -------------------------------------------------------------------------

    def vacant_slots(self) -> int:
        """Return the number of slots free for new work. A slot whose run is being killed is not free."""
        with self.changed:
            return max(0, self._free_slots())

    def tasks_to_request(self) -> int:
        """Return the number of vacant slots, plus the tasks to prefetch if runs are short."""
        with self.changed:
            return max(0, self._free_slots() + self._prefetch_count())

    def memory_to_offer(self) -> int:
        """Return the total bytes of memory available to new tasks."""
        with self.changed:
            memory_per_slot = self._machine.memory // self._machine.slots
            return max(
                0,
                self._machine.memory
                - self._reserved.memory
                + self._prefetch_count() * memory_per_slot,
            )

    def needs_work(self) -> bool:
        """Return whether a slot is free or the prefetch queue is running low."""
        with self.changed:
            return self._free_slots() > 0 or self._is_queue_low()

    def _is_queue_low(self) -> bool:
        queued = len(self._queue)
        return (
            queued <= self._prefetch.low_watermark * self._slots and queued < self._prefetch_count()
        )

    def cpu_count_for(self, job: Job) -> int:
        return self._machine.cpus_for(job.resources)

    def _free_slots(self) -> int:
        self._spool_was_full = self._spool_full()
        if self.draining or self.closed or self._spool_was_full:
            return 0
        return self._slots - self._reserved.slots

    def _prefetch_count(self) -> int:
        per_slot = self._prefetch.prefetch_per_slot
        if not per_slot or self.draining or self.closed or self._spool_was_full:
            return 0
        now, short_run_seconds = self._clock.monotonic(), self._prefetch.short_run_seconds
        # Do not prefetch for slots that are busy with a long run.
        return per_slot * (
            self._slots - sum(now - job.since > short_run_seconds for job in self._running)
        )

    def record_round_trip(self, seconds: float) -> None:
        """Record the duration of a poll, excluding the time that the judicator held it."""
        with self.changed:
            self._prefetch.record_round_trip(seconds)

    @property
    def queue_timeout(self) -> float:
        """Seconds that a prefetched task may wait for a slot."""
        return self._prefetch.prefetch_timeout

    def hand_back_stale(self) -> None:
        """Hand back jobs that exceeded the queue timeout, because other executors may be idle."""
        with self.changed:
            cutoff = self._clock.monotonic() - self._prefetch.prefetch_timeout
            for job in [job for job in self._queue if job.since <= cutoff]:
                self._stop(job, StopReason.HANDED_BACK)

    def held_replicas(self) -> tuple[HeldReplica, ...]:
        """Return all replicas on this executor, as listed in a poll."""
        with self.changed:
            return tuple(
                HeldReplica(
                    task=job.key[0],
                    number=job.key[1],
                    registration=job.registration,
                    phase=job.phase,
                )
                for job in self._jobs.values()
            )

    def assign(self, assignments: Sequence[Assignment]) -> int:
        """Queue the assignments and return how many were new. While draining, they are handed back at
        once.
        """
        with self.changed:
            new_count = sum(self._assign(assignment) for assignment in assignments)
            sandboxes = self._preempt_helper_cases()
        for sandbox in sandboxes:
            sandbox.kill()
        return new_count

    def _assign(self, assignment: Assignment) -> bool:
        key = (assignment.task.id, assignment.number)
        if key in self._jobs or (*key, assignment.registration) in self._settled:
            return False
        job = self._jobs[key] = Job(key, assignment.registration, assignment)
        if self.draining or self.closed:
            job.finished = finished_without_running(job, killed=False)
            self.push_ready.notify()
        else:
            job.since = self._clock.monotonic()
            job.resources = self._machine.required_by(assignment.task.spec)
            self._reserved = self._reserved.plus(job.resources)
            self._pollers_notified = False
            self._queue.append(job)
            self.work_ready.notify()
        return True

    def cancel(self, keys: Iterable[ReplicaKey], registration: RegistrationId) -> int:
        """Stop these replicas, including any that never arrived. Return how many were newly stopped."""
        with self.changed:
            stopped = [self._cancel(key, registration) for key in keys]
            sandboxes = [sandbox for job in stopped if job for sandbox in _sandboxes_of(job)]
        for sandbox in sandboxes:
            sandbox.kill()
        return sum(job is not None for job in stopped)

    def _cancel(self, key: ReplicaKey, registration: RegistrationId) -> Job | None:
        job = self._jobs.get(key)
        if job is None:
            if (*key, registration) in self._settled:
                return None
            job = self._jobs[key] = Job(key, registration)
        elif job.finished is not None or job.stop.is_set():
            return None
        self._stop(job, StopReason.CANCELLED)
        return job

    def _stop(self, job: Job, reason: StopReason) -> None:
        if job.stop_reason is None:
            job.stop_reason = reason
        job.pending_cases.clear()
        for job_or_case in (job, *job.running_cases):
            job_or_case.stop.set()
        if job in self._queue:
            self._queue.remove(job)
            self._reserved = self._reserved.minus(job.resources)
            self.work_ready.notify()  # the next job may be small enough to fit
        if job.phase is None:  # it never reached a slot, so there is no sandbox to clean up
            job.finished = finished_without_running(job, killed=reason is StopReason.CANCELLED)
            self.push_ready.notify()
            self.changed.notify_all()

    # -- slots ---------------------------------------------------------------------------

    def take(self) -> Job | None:
        """Block until there is a job or test case for the calling slot. Return None once the table is
        closed.
        """
        with self.changed:
            while not self._next_job_fits() and not self.closed:
                grace_left = (
                    self._last_finished_at + NEXT_TASK_GRACE_SECONDS - self._clock.monotonic()
                )
                if grace_left <= 0 and (case := self._take_helper_case()) is not None:
                    return case
                can_help = grace_left > 0 and any(job.pending_cases for job in self._running)
                self._clock.wait(self.work_ready, grace_left if can_help else None)
            if self.closed:
                return None
            job = self._queue.popleft()
            self._running.add(job)
            self._in_use = self._in_use.plus(job.resources)
            if self._next_job_fits():  # the finished job may have freed capacity for several
                self.work_ready.notify()
            self._enter_phase(job, Phase.FETCHING)
            job.since = job.phase_since
            queue_low = self._is_queue_low()
            if queue_low and not self._pollers_notified:
                self.changed.notify_all()
            self._pollers_notified = queue_low
            return job

    def _next_job_fits(self) -> bool:
        if not self._queue or not self._running:
            return bool(self._queue)
        needed = self._usage_with(self._queue[0])
        # The caller is a free slot, so single-slot jobs need no slot check.
        all_single_slot = needed.slots == len(self._running) + len(self._helper_cases) + 1
        return needed.memory <= self._machine.memory and (
            all_single_slot or needed.slots <= self._slots
        )

    # -- test cases ----------------------------------------------------------------------

    def split_into_cases(
        self, job: Job, case_count: int, run: Callable[[CaseJob, int], bool]
    ) -> None:
        """Offer the job's test cases to free slots. ``run`` runs one, and must call ``finish_case``."""
        with self.changed:
            if not job.stop.is_set():
                job.pending_cases.extend(range(case_count))
            job.case_cutoff, job.run_case = case_count, run
            self.work_ready.notify(case_count - 1)

    def next_case(self, job: Job) -> CaseJob | None:
        """Return a test case for the job's own slot, or None when all have finished.

        If none is pending, block on those that run on other slots: a preempted one must be rerun.
        """
        with self.changed:
            while not job.pending_cases and job.running_cases:
                self._clock.wait(self.job_done, None)
            return self._start_case(job, on_helper_slot=False) if job.pending_cases else None

    def cancel_cases_from(self, job: Job, index: int) -> None:
        """Drop the test cases from ``index`` on, and kill those that are running."""
        with self.changed:
            job.case_cutoff = min(job.case_cutoff, index)
            job.pending_cases = deque(pending for pending in job.pending_cases if pending < index)
            sandboxes = _stop_cases(case for case in job.running_cases if case.index >= index)
        for sandbox in sandboxes:
            sandbox.kill()

    def finish_case(self, case: CaseJob, *, done: bool, reusable: bool) -> None:
        """Record that a test case ended. Unless ``done``, requeue it if the job still needs it."""
        with self.changed:
            parent = case.parent
            parent.running_cases.remove(case)
            if not done and case.index < parent.case_cutoff and not parent.stop.is_set():
                parent.pending_cases.appendleft(case.index)
            if case.on_helper_slot:
                self._helper_cases.remove(case)
                self._slots -= not reusable
            self.work_ready.notify()
            self.job_done.notify_all()

    def _start_case(self, job: Job, *, on_helper_slot: bool) -> CaseJob:
        case = CaseJob(job, job.pending_cases.popleft(), on_helper_slot=on_helper_slot)
        job.running_cases.append(case)
        return case

    def _take_helper_case(self) -> CaseJob | None:
        """Return a test case of a running task for an idle slot, if resources allow."""
        for job in self._running:
            if job.pending_cases and not self._queue:
                needed = self._usage_with(job)
                if needed.slots <= self._slots and needed.memory <= self._machine.memory:
                    case = self._start_case(job, on_helper_slot=True)
                    self._helper_cases.append(case)
                    return case
        return None

    def _usage_with(self, *extra_jobs: Job) -> Resources:
        """Return the resources used by running jobs, helper test cases and ``extra_jobs``."""
        usage = self._in_use
        for job in (*self._helper_cases, *extra_jobs):
            usage = usage.plus(job.resources)
        return usage

    def _preempt_helper_cases(self) -> list[Sandbox]:
        """Stop enough helper test cases for the queued tasks to fit. Return the sandboxes to kill."""
        usage, stopped = self._reserved, []
        for case in self._helper_cases:  # the most recently started lose the least work
            usage = usage.plus(case.resources)
            if usage.slots > self._slots or usage.memory > self._machine.memory:
                stopped.append(case)
        return _stop_cases(stopped)

    # -- runs ----------------------------------------------------------------------------

    def attach_sandbox(self, job: Job, sandbox: Sandbox) -> None:
        """Register a run's sandbox, so that stopping the job kills its processes."""
        with self.changed:
            job.sandboxes.append(sandbox)

    def detach_sandbox(self, job: Job, sandbox: Sandbox) -> None:
        """Unregister a sandbox. Call this before closing it."""
        with self.changed:
            job.sandboxes.remove(sandbox)

    def enter_phase(self, job: Job, phase: Phase) -> None:
        with self.changed:
            self._enter_phase(job, phase)

    def _enter_phase(self, job: Job, phase: Phase) -> None:
        job.phase = phase
        job.phase_since = self._clock.monotonic()
        self._schedule_push(job.phase_since + PHASE_DELAY_SECONDS)

    def _schedule_push(self, at: float) -> None:
        """Wake the pusher at monotonic time ``at``, unless it wakes earlier anyway."""
        if at < self.push_at:
            self.push_at = at
            self.push_ready.notify()

    def notify_output(self, job: Job) -> None:
        # Already noted; a stale read only costs taking the lock.
        if job.unsent_output_since is not None:
            return
        with self.changed:
            job.unsent_output_since = self._clock.monotonic()
            self._schedule_push(
                max(job.unsent_output_since + OUTPUT_DELAY_SECONDS, job.next_output_at)
            )

    def finish(
        self,
        job: Job,
        finished: FinishedReplica,
        spooled: SpoolEntry | None,
        *,
        reusable: bool = True,
    ) -> None:
        """Record the end of a run. Its slot becomes free, or is taken out of service unless ``reusable``."""
        with self.changed:
            job.finished, job.spooled, job.pack = finished, spooled, None
            self._running.remove(job)
            self._reserved, self._in_use = (
                self._reserved.minus(job.resources),
                self._in_use.minus(job.resources),
            )
            now = self._last_finished_at = self._clock.monotonic()
            self._run_metrics.observe_run(finished.end, now - job.since)
            if isinstance(finished.end, Result):
                self._prefetch.record_run(now - job.since)
            if self._queue:  # more results will follow: batch them into one push
                job.retry_at = now + RESULT_DELAY_SECONDS
            self._slots -= not reusable
            if not reusable:  # this slot's thread exits, so another must check the queue
                self.work_ready.notify()
            if job.needs_upload:
                self.upload_ready.notify()
            else:
                self._schedule_push(job.retry_at)
            if self._free_slots() > 0:
                self.changed.notify_all()
            self.job_done.notify_all()

    @property
    def slots(self) -> int:
        return self._slots

    def samples(self) -> list[Sample]:
        """Return the Prometheus samples for slots and jobs."""
        with self.changed:
            pending, running = len(self._queue), len(self._running)
            undelivered = sum(job.finished is not None for job in self._jobs.values())
        states = {"pending": pending, "running": running, "undelivered": undelivered}
        return [
            Sample(catalog.EXECUTOR_SLOTS, self._slots),
            *(
                Sample(catalog.EXECUTOR_REPLICAS, count, (state,))
                for state, count in states.items()
            ),
        ]

    # -- delivery ------------------------------------------------------------------------

    def all_jobs(self) -> list[Job]:
        with self.changed:
            return list(self._jobs.values())

    def restore(self, entries: Sequence[SpoolEntry]) -> None:
        with self.changed:
            for entry in entries:
                job = self._jobs[entry.key] = Job(entry.key, entry.finished.registration)
                job.finished, job.spooled = entry.finished, entry

    def settle(self, *keys: ReplicaKey) -> None:
        """Remove jobs whose results are stored. Their keys are remembered for a while to prevent reruns."""
        with self.changed:
            for key in keys:
                if job := self._jobs.pop(key, None):
                    self._settled[(*key, job.registration)] = None
            while len(self._settled) > MAX_SETTLED_KEYS:
                self._settled.popitem(last=False)
            if self._spool_was_full:  # the spool may have space again
                self.changed.notify_all()
            self.job_done.notify_all()

    def wake_all(self) -> None:
        with self.changed:
            for condition in (
                self.changed,
                self.work_ready,
                self.push_ready,
                self.upload_ready,
                self.job_done,
            ):
                condition.notify_all()

    # -- shutdown ------------------------------------------------------------------------

    def drain(self) -> None:
        """Stop taking work, and hand back queued jobs."""
        with self.changed:
            self.draining = True
            for job in list(self._queue):
                self._stop(job, StopReason.HANDED_BACK)
            self.wake_all()

    def stop_all(self) -> None:
        """Kill all unfinished jobs at shutdown."""
        with self.changed:
            running = [job for job in self._jobs.values() if job.finished is None]
            for job in running:
                self._stop(job, StopReason.HANDED_BACK)
            sandboxes = [sandbox for job in running for sandbox in _sandboxes_of(job)]
        for sandbox in sandboxes:
            sandbox.kill()

    def wait_for_runs(self, timeout: float | None) -> bool:
        """Wait until no slot is busy. Return False after ``timeout`` seconds."""
        return self._wait_until(lambda: not self._running, timeout)

    def wait_for_delivery(self, timeout: float) -> bool:
        """Wait until all results are stored. Return False after ``timeout`` seconds."""
        return self._wait_until(lambda: not self._jobs, timeout)

    def close(self) -> None:
        with self.changed:
            self.closed_event.set()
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


def _sandboxes_of(job: Job) -> list[Sandbox]:
    """Return the sandboxes of a job and its running test cases."""
    return [
        sandbox for job_or_case in (job, *job.running_cases) for sandbox in job_or_case.sandboxes
    ]


def _stop_cases(cases: Iterable[CaseJob]) -> list[Sandbox]:
    """Signal the test cases to stop, and return their sandboxes."""
    stopped = list(cases)
    for case in stopped:
        case.stop.set()
    return [sandbox for case in stopped for sandbox in case.sandboxes]


def finished_without_running(job: Job, *, killed: bool) -> FinishedReplica:
    """Return the outcome of a replica that was cancelled (``killed``) or handed back before it ran."""
    task, number = job.key
    return FinishedReplica(
        task=task,
        number=number,
        registration=job.registration,
        end=None,
        killed=killed,
        started=False,
    )
