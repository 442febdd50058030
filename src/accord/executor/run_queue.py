"""Which jobs wait and which run, and how much more work the executor should ask for. Not thread-safe."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from accord.core.scheduling.executor import PrefetchController
from accord.core.scheduling.matching import ExecutorResources, Resources
from accord.executor.job import Job, SlotActivity
from accord.ports.clock import Clock


class RunQueue:
    """Accounts for slots, memory and disk space.

    Jobs start in FIFO order: one that needs several slots or much memory blocks later ones until the
    machine has the capacity.
    """

    def __init__(self, machine: ExecutorResources) -> None:
        self.machine = machine
        self.slots = machine.slots
        """The number of usable slots, excluding those that are out of service."""
        self.waiting: deque[Job] = deque()
        self.running: dict[Job, None] = {}
        """The running jobs, in the order in which they started."""
        self.reserved = Resources(0, 0)
        """Resources of running and waiting jobs."""
        self.withheld_memory = 0
        """The bytes of memory that other features, such as workspaces, have reserved. Jobs cannot use
        them.
        """
        self._in_use = Resources(0, 0)
        """Resources of running jobs and borrowers."""
        self._borrowers: list[SlotActivity] = []
        """The activities that help other jobs with test cases. They use otherwise idle slots, which
        count as free: a waiting job preempts them.
        """

    @property
    def memory(self) -> int:
        """The bytes of memory that jobs share."""
        return self.machine.memory - self.withheld_memory

    @property
    def has_backlog(self) -> bool:
        """True if a job has to wait for others to end."""
        return bool(self.waiting) and not self._fits(self.reserved)

    def add(self, job: Job) -> None:
        job.resources = self.machine.required_by(job.required_assignment.task.spec)
        self.reserved = self.reserved.plus(job.resources)
        self.waiting.append(job)

    def withdraw(self, job: Job) -> None:
        """Remove a job that has not started."""
        self.waiting.remove(job)
        self.reserved = self.reserved.minus(job.resources)

    def can_start_next(self) -> bool:
        """Return whether a free slot may start the first waiting job."""
        if not self.waiting or not self.running:
            return bool(self.waiting)
        needed = self._in_use.plus(self.waiting[0].resources)
        if self.waiting[0].resources.disk and needed.disk > (self.machine.disk or 0):
            return False
        # The caller is a free slot, so single-slot jobs need no slot check.
        all_single_slot = needed.slots == len(self.running) + len(self._borrowers) + 1
        return needed.memory <= self.memory and (all_single_slot or needed.slots <= self.slots)

    def start_next(self) -> SlotActivity:
        job = self.waiting.popleft()
        self.running[job] = None
        self._in_use = self._in_use.plus(job.resources)
        job.activity = SlotActivity(job)
        return job.activity

    def can_borrow(self, job: Job) -> bool:
        """Return whether a free slot may run test cases of a running job."""
        return not self.waiting and self.has_room_for(job)

    def has_room_for(self, job: Job) -> bool:
        """Return whether a job like this one would fit beside the running ones."""
        return self._fits(self._in_use.plus(job.resources))

    def start_borrower(self, job: Job) -> SlotActivity:
        borrower = SlotActivity(job)
        job.borrowers.append(borrower)
        self._borrowers.append(borrower)
        self._in_use = self._in_use.plus(job.resources)
        return borrower

    def finish(self, activity: SlotActivity, *, reusable: bool) -> None:
        """Free an activity's resources. Its slot goes out of service unless it is ``reusable``."""
        job = activity.job
        self._in_use = self._in_use.minus(job.resources)
        if not reusable:
            self.slots -= 1
        if activity.is_borrower:
            job.borrowers.remove(activity)
            self._borrowers.remove(activity)
        else:
            del self.running[job]
            job.activity = None
            self.reserved = self.reserved.minus(job.resources)

    def borrowers_to_preempt(self) -> list[SlotActivity]:
        """Return the borrowers that must stop for the waiting jobs to fit."""
        usage = self.reserved
        surplus = []
        # The oldest borrowers are kept, because stopping the newest ones loses the least work.
        for borrower in self._borrowers:
            usage = usage.plus(borrower.job.resources)
            if not self._fits(usage):
                surplus.append(borrower)
        return surplus

    def _fits(self, usage: Resources) -> bool:
        return Resources(self.slots, self.memory, self.machine.disk or 0).can_fit(usage)


class Demand:
    """Computes how much work to request from the judicator: none while ``is_paused`` returns True."""

    def __init__(self, queue: RunQueue, clock: Clock, is_paused: Callable[[], bool]) -> None:
        self._queue = queue
        self._clock = clock
        self._is_paused = is_paused
        self.prefetch = PrefetchController()

    def vacant_slots(self) -> int:
        """Return the number of slots free for new work. A slot whose run is being killed is not free."""
        return max(0, self._free_slots())

    def tasks_to_request(self) -> int:
        """Return the number of vacant slots, plus the tasks to prefetch if runs are short."""
        return max(0, self._free_slots() + self._prefetch_count())

    def memory_to_offer(self) -> int:
        """Return the total bytes of memory available to new tasks."""
        machine = self._queue.machine
        prefetch_bytes = self._prefetch_count() * (machine.memory // machine.slots)
        return max(0, self._queue.memory - self._queue.reserved.memory + prefetch_bytes)

    def needs_work(self) -> bool:
        """Return whether a slot is free or the prefetch queue is running low."""
        return self._free_slots() > 0 or self.is_queue_low()

    def is_queue_low(self) -> bool:
        waiting = len(self._queue.waiting)
        low_watermark = self.prefetch.low_watermark * self._queue.slots
        return waiting <= low_watermark and waiting < self._prefetch_count()

    def _free_slots(self) -> int:
        return 0 if self._is_paused() else self._queue.slots - self._queue.reserved.slots

    def _prefetch_count(self) -> int:
        per_slot = self.prefetch.prefetch_per_slot
        if not per_slot or self._is_paused():
            return 0
        # Do not prefetch for slots that are busy with a long run.
        slots = self._queue.slots
        cutoff = self._clock.monotonic() - self.prefetch.short_run_seconds
        for job in self._queue.running:
            if job.since >= cutoff:
                break
            slots -= 1
        return per_slot * slots
