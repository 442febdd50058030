"""The table of jobs: replicas that wait here, run, or are finished and not yet stored.

The slots, the two links and the uploader meet here, under one lock. What a poll names is always the whole.
"""

from __future__ import annotations

import enum
import math
import threading
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence

from accord.core.grading.case_pack import Pack
from accord.core.model.ids import RegistrationId, TaskId
from accord.core.model.replica import Phase
from accord.core.model.result import Result
from accord.core.scheduling.executor import Pace
from accord.core.scheduling.matching import ExecutorResources, Room
from accord.executor.spool import Capture, Key, Spooled
from accord.metrics import catalog
from accord.metrics.catalog import Sample
from accord.metrics.counters import SlotMetrics
from accord.ports.clock import Clock
from accord.ports.reports import Assignment, Finished, Held
from accord.ports.sandbox import Box

PHASE_DELAY = 0.03
"""Seconds for which a new phase waits to be told."""
OUTPUT_DELAY = 0.03
"""Seconds for which live output waits for more."""
RESULT_DELAY = 0.03
"""Seconds for which a finished result waits for others, while its slot has more to run."""
NEXT_TASK = 0.1
"""Seconds after the end of a task in which the next one may come. Until then its slot runs no case of another
task: stopping that costs more than it gains.
"""
REMEMBERED = 10_000
"""Replicas remembered after they left, so that a belated answer does not run them once more."""


class StopReason(enum.Enum):
    """The reasons to stop a run from outside."""

    CANCELLED = "cancelled"
    STOPPING = "stopping"


class Job:
    """One replica here. Its fields change under the lock of JobTable, save ``stop`` and the run's own."""

    def __init__(
        self, key: Key, registration: RegistrationId, assignment: Assignment | None = None
    ) -> None:
        self.key = key
        self.registration = registration
        self.assignment = assignment
        """The work; None for a job that was restored from the spool, or never came."""
        self.size = Room(1, 0)
        """The share of the machine that it takes."""
        self.since = 0.0
        """Time (monotonic) at which it came, or entered its slot."""
        self.stop = threading.Event()
        self.why: StopReason | None = None
        self.boxes: list[Box] = []
        """The boxes that it has now."""
        self.pack: Pack | None = None
        """The tests of its task, where they lie apart."""
        self.phase: Phase | None = None
        self.phase_since = 0.0
        self.phase_told: Phase | None = None
        self.streams: dict[str, Capture] = {}
        self.acknowledged: dict[str, int] = {}
        """Bytes of live output that a judicator has, by stream."""
        self.output_since: float | None = None
        """Time (monotonic) of the oldest byte that no push has carried; None where there is none."""
        self.output_last = 0.0
        """Not before this may the next live output be sent."""
        self.finished: Finished | None = None
        self.spooled: Spooled | None = None
        self.uploaded_at: float | None = None
        self.refusals = 0
        self.retry_at = 0.0
        self.open: deque[int] = deque()
        """The places of its cases that no slot has begun."""
        self.wanted = 0
        """The cases from this place on are not needed."""
        self.parts: list[Part] = []
        """The cases that run."""
        self.run_part: Callable[[Part, int], bool] | None = None
        """Runs a case on a slot."""

    @property
    def work(self) -> Assignment:
        if self.assignment is None:
            raise ValueError("This replica was never assigned here.")
        return self.assignment

    @property
    def waits(self) -> bool:
        """True if it still waits for a slot."""
        return self.assignment is not None and self.phase is None and self.finished is None

    @property
    def needs_upload(self) -> bool:
        """True if blobs of its result must be sent before the result."""
        return self.spooled is not None and bool(self.spooled.files) and self.uploaded_at is None

    @property
    def sendable(self) -> bool:
        """True if its end can be pushed."""
        return self.finished is not None and not self.needs_upload


class Part(Job):
    """A case of a job, which a slot runs by itself. It is stopped with the whole, and also alone. ``helps``
    is True on another slot than the job's own.
    """

    def __init__(self, whole: Job, place: int, *, helps: bool) -> None:
        super().__init__(whole.key, whole.registration, whole.assignment)
        self.whole = whole
        self.place = place
        self.helps = helps
        self.size, self.pack = whole.size, whole.pack

    def serve(self, slot: int) -> bool:
        """Run it on a slot. Return False where the slot must not be used again."""
        return self.whole.run_part is None or self.whole.run_part(self, slot)


class JobTable:
    """All jobs of this executor. One lock, with a condition for each kind of waiter, so that a
    change wakes those whom it concerns: ``changed`` the pollers, ``work`` the slots, ``outgoing`` the
    pusher, ``uploads`` the uploader, ``fewer`` whoever waits for the end. Holding any holds the lock.

    ``spool_full`` says that results could not be kept, so that no more work is asked for. What needs
    several slots, or more memory than others leave, is run once there is room on the ``machine``, and
    nothing that came later before it.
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
        self.work = threading.Condition(lock)
        self.outgoing = threading.Condition(lock)
        self.uploads = threading.Condition(lock)
        self.fewer = threading.Condition(lock)
        self.draining = False
        self.ended = threading.Event()
        """Set by ``close``."""
        self.push_at = math.inf
        """Time (monotonic) at which the waiting pusher wakes by itself."""
        self._clock = clock
        self._spool_full = spool_full
        self._was_full = False
        self._told_hungry = False
        """True if the pollers were woken for that, and nothing has come since."""
        self._slots = slots
        self._machine = machine or ExecutorResources(slots, slots, 0)
        self._taken = Room(0, 0)
        """The room that running and waiting jobs take."""
        self._busy = Room(0, 0)
        """The room that running jobs take."""
        self._running: set[Job] = set()
        self._helping: list[Part] = []
        """The cases on slots that are free otherwise. No figure counts these slots as taken: they are left
        as soon as a task waits.
        """
        self._pace = Pace()
        self._ended_at = -math.inf
        """The time at which the last task ended here."""
        self._runs = SlotMetrics()
        self._jobs: dict[Key, Job] = {}
        self._waiting: deque[Job] = deque()
        self._settled: OrderedDict[tuple[TaskId, int, RegistrationId], None] = OrderedDict()

    @property
    def closed(self) -> bool:
        """True if every thread that works on this must end."""
        return self.ended.is_set()

    # -- for the poll --------------------------------------------------------------------

    def vacant(self) -> int:
        """Return how many slots are free for new work now. A slot whose run is being killed is not free."""
        with self.changed:
            return max(0, self._room())

    def wanted(self) -> int:
        """Return how many tasks to ask for: ``vacant``, and more to follow at once where runs are short."""
        with self.changed:
            return max(0, self._room() + self._ahead())

    def memory(self) -> int:
        """Return how many bytes the new tasks may take together."""
        with self.changed:
            share = self._machine.memory // self._machine.slots
            return max(0, self._machine.memory - self._taken.memory + self._ahead() * share)

    def hungry(self) -> bool:
        """Return whether a slot is free, or may soon be without a next task."""
        with self.changed:
            return self._room() > 0 or self._runs_low()

    def _runs_low(self) -> bool:
        waiting = len(self._waiting)
        return waiting <= self._pace.low * self._slots and waiting < self._ahead()

    def processors(self, job: Job) -> int:
        return self._machine.processors(job.size)

    def _room(self) -> int:
        self._was_full = self._spool_full()
        if self.draining or self.closed or self._was_full:
            return 0
        return self._slots - self._taken.slots

    def _ahead(self) -> int:
        each = self._pace.ahead
        if not each or self.draining or self.closed or self._was_full:
            return 0
        now, short = self._clock.monotonic(), self._pace.short
        return each * (self._slots - sum(now - job.since > short for job in self._running))

    def travelled(self, seconds: float) -> None:
        """Note how many seconds a poll took, beyond those for which the judicator held it."""
        with self.changed:
            self._pace.travelled(seconds)

    @property
    def patience(self) -> float:
        """Seconds for which a task that was asked for ahead may wait for a slot."""
        return self._pace.patience

    def return_stale(self) -> None:
        """Hand back what has waited for longer: others may be idle."""
        with self.changed:
            before = self._clock.monotonic() - self._pace.patience
            for job in [job for job in self._waiting if job.since <= before]:
                self._stop(job, StopReason.STOPPING)

    def holds(self) -> tuple[Held, ...]:
        """Return every replica here, as a poll names them."""
        with self.changed:
            return tuple(
                Held(
                    task=job.key[0],
                    number=job.key[1],
                    registration=job.registration,
                    phase=job.phase,
                )
                for job in self._jobs.values()
            )

    def assign(self, assignments: Sequence[Assignment]) -> int:
        """Take new work; how much of it was new. While draining it is handed back at once."""
        with self.changed:
            new = sum(self._assign(assignment) for assignment in assignments)
            boxes = self._leave_slots()
        for box in boxes:
            box.kill()
        return new

    def _assign(self, new: Assignment) -> bool:
        key = (new.task.id, new.number)
        if key in self._jobs or (*key, new.registration) in self._settled:
            return False
        job = self._jobs[key] = Job(key, new.registration, new)
        if self.draining or self.closed:
            job.finished = without_result(job, killed=False)
            self.outgoing.notify()
        else:
            job.since = self._clock.monotonic()
            job.size = self._machine.size(new.task.spec)
            self._taken = self._taken.plus(job.size)
            self._told_hungry = False
            self._waiting.append(job)
            self.work.notify()
        return True

    def cancel(self, keys: Iterable[Key], registration: RegistrationId) -> int:
        """Stop these, also those that never came here. Return how many of them were news."""
        with self.changed:
            stopped = [self._cancel(key, registration) for key in keys]
            boxes = [box for job in stopped if job for box in _boxes(job)]
        for box in boxes:
            box.kill()
        return sum(job is not None for job in stopped)

    def _cancel(self, key: Key, registration: RegistrationId) -> Job | None:
        job = self._jobs.get(key)
        if job is None:
            if (*key, registration) in self._settled:
                return None
            job = self._jobs[key] = Job(key, registration)
        elif job.finished is not None or job.stop.is_set():
            return None
        self._stop(job, StopReason.CANCELLED)
        return job

    def _stop(self, job: Job, why: StopReason) -> None:
        if job.why is None:
            job.why = why
        job.open.clear()
        for one in (job, *job.parts):
            one.stop.set()
        if job in self._waiting:
            self._waiting.remove(job)
            self._taken = self._taken.less(job.size)
            self.work.notify()  # the next may need less
        if job.phase is None:  # no slot has it, so its box is as empty as can be
            job.finished = without_result(job, killed=why is StopReason.CANCELLED)
            self.outgoing.notify()
            self.changed.notify_all()

    # -- for the slots -------------------------------------------------------------------

    def take(self) -> Job | None:
        """Wait for work and occupy a slot with it; None when there will be no more."""
        with self.changed:
            while not self._fits_next() and not self.closed:
                soon = self._ended_at + NEXT_TASK - self._clock.monotonic()
                if soon <= 0 and (part := self._part_to_help()) is not None:
                    return part
                can_help = soon > 0 and any(job.open for job in self._running)
                self._clock.wait(self.work, soon if can_help else None)
            if self.closed:
                return None
            job = self._waiting.popleft()
            self._running.add(job)
            self._busy = self._busy.plus(job.size)
            if self._fits_next():  # what ended may have left room for several
                self.work.notify()
            self._enter(job, Phase.FETCHING)
            job.since = job.phase_since
            hungry = self._runs_low()
            if hungry and not self._told_hungry:
                self.changed.notify_all()
            self._told_hungry = hungry
            return job

    def _fits_next(self) -> bool:
        if not self._waiting or not self._running:
            return bool(self._waiting)
        busy = self._with_help(self._waiting[0])
        # who asks is a slot
        each_has_one = busy.slots == len(self._running) + len(self._helping) + 1
        return busy.memory <= self._machine.memory and (each_has_one or busy.slots <= self._slots)

    # -- for the cases of a task ---------------------------------------------------------

    def split(self, job: Job, number: int, run: Callable[[Part, int], bool]) -> None:
        """Let free slots run some of the cases of a job. ``run`` runs one, and ends with ``end_part``."""
        with self.changed:
            if not job.stop.is_set():
                job.open.extend(range(number))
            job.wanted, job.run_part = number, run
            self.work.notify(number - 1)

    def next_part(self, job: Job) -> Part | None:
        """Return a case for the job's own slot. If none is left, wait for those that run on others: one may
        have to be run again. None when all are over.
        """
        with self.changed:
            while not job.open and job.parts:
                self._clock.wait(self.fewer, None)
            return self._part(job, helps=False) if job.open else None

    def cut(self, job: Job, place: int) -> None:
        """Run no cases from that place on, and stop those that run."""
        with self.changed:
            job.wanted = min(job.wanted, place)
            job.open = deque(open_ for open_ in job.open if open_ < place)
            boxes = _stopped(part for part in job.parts if part.place >= place)
        for box in boxes:
            box.kill()

    def end_part(self, part: Part, *, done: bool, reusable: bool) -> None:
        """Note the end of a case. One that is not ``done`` is run again, unless the job is stopped or does
        not want it any more.
        """
        with self.changed:
            whole = part.whole
            whole.parts.remove(part)
            if not done and part.place < whole.wanted and not whole.stop.is_set():
                whole.open.appendleft(part.place)
            if part.helps:
                self._helping.remove(part)
                self._slots -= not reusable
            self.work.notify()
            self.fewer.notify_all()

    def _part(self, job: Job, *, helps: bool) -> Part:
        part = Part(job, job.open.popleft(), helps=helps)
        job.parts.append(part)
        return part

    def _part_to_help(self) -> Part | None:
        """Return a case of a running task for a slot that is free, if there is room for it."""
        for job in self._running:
            if job.open and not self._waiting:
                busy = self._with_help(job)
                if busy.slots <= self._slots and busy.memory <= self._machine.memory:
                    part = self._part(job, helps=True)
                    self._helping.append(part)
                    return part
        return None

    def _with_help(self, *more: Job) -> Room:
        """Return the room that is taken, with that of cases on free slots and of these jobs."""
        room = self._busy
        for job in (*self._helping, *more):
            room = room.plus(job.size)
        return room

    def _leave_slots(self) -> list[Box]:
        """Stop as many cases on free slots as waiting tasks need room. Return the boxes to be killed."""
        room, stopped = self._taken, []
        for part in self._helping:  # those that began last have least to lose
            room = room.plus(part.size)
            if room.slots > self._slots or room.memory > self._machine.memory:
                stopped.append(part)
        return _stopped(stopped)

    # -- for all runs --------------------------------------------------------------------

    def attach(self, job: Job, box: Box) -> None:
        """Note a box of a run, so that stopping the run kills what is in it."""
        with self.changed:
            job.boxes.append(box)

    def detach(self, job: Job, box: Box) -> None:
        """Forget a box of a run before it is closed."""
        with self.changed:
            job.boxes.remove(box)

    def enter(self, job: Job, phase: Phase) -> None:
        with self.changed:
            self._enter(job, phase)

    def _enter(self, job: Job, phase: Phase) -> None:
        job.phase = phase
        job.phase_since = self._clock.monotonic()
        self._due(job.phase_since + PHASE_DELAY)

    def _due(self, at: float) -> None:
        """Have the pusher look at that time, unless it does so anyway."""
        if at < self.push_at:
            self.push_at = at
            self.outgoing.notify()

    def noticed(self, job: Job) -> None:
        if job.output_since is not None:  # it is known; a stale look costs one turn of the lock
            return
        with self.changed:
            job.output_since = self._clock.monotonic()
            self._due(max(job.output_since + OUTPUT_DELAY, job.output_last))

    def finish(
        self, job: Job, finished: Finished, spooled: Spooled | None, *, reusable: bool = True
    ) -> None:
        """Note the end of a run. The slot is free again, or out of service where it is not ``reusable``."""
        with self.changed:
            job.finished, job.spooled, job.pack = finished, spooled, None
            self._running.remove(job)
            self._taken, self._busy = self._taken.less(job.size), self._busy.less(job.size)
            now = self._ended_at = self._clock.monotonic()
            self._runs.add(finished.end, now - job.since)
            if isinstance(finished.end, Result):
                self._pace.ran(now - job.since)
            if self._waiting:  # the slot has more to run: what comes of that may go along
                job.retry_at = now + RESULT_DELAY
            self._slots -= not reusable
            if not reusable:  # its thread ends, so another has to look at what waits
                self.work.notify()
            if job.needs_upload:
                self.uploads.notify()
            else:
                self._due(job.retry_at)
            if self._room() > 0:
                self.changed.notify_all()
            self.fewer.notify_all()

    @property
    def slots(self) -> int:
        return self._slots

    def samples(self) -> list[Sample]:
        """Return the figures of jobs and runs for Prometheus."""
        with self.changed:
            waiting, running = len(self._waiting), len(self._running)
            undelivered = sum(job.finished is not None for job in self._jobs.values())
        states = {"waiting": waiting, "running": running, "undelivered": undelivered}
        return [
            Sample(catalog.EXECUTOR_SLOTS, self._slots),
            *(Sample(catalog.HELD, number, (state,)) for state, number in states.items()),
            *self._runs.read(),
        ]

    # -- for whoever delivers ------------------------------------------------------------

    def all(self) -> list[Job]:
        with self.changed:
            return list(self._jobs.values())

    def restore(self, entries: Sequence[Spooled]) -> None:
        with self.changed:
            for entry in entries:
                job = self._jobs[entry.key] = Job(entry.key, entry.finished.registration)
                job.finished, job.spooled = entry.finished, entry

    def settle(self, *keys: Key) -> None:
        """Forget jobs whose ends are stored. Their keys are remembered for a while, so none is run again."""
        with self.changed:
            for key in keys:
                if job := self._jobs.pop(key, None):
                    self._settled[(*key, job.registration)] = None
            while len(self._settled) > REMEMBERED:
                self._settled.popitem(last=False)
            if self._was_full:  # then there is room for more work now
                self.changed.notify_all()
            self.fewer.notify_all()

    def notify_everyone(self) -> None:
        """Wake all threads that wait here."""
        with self.changed:
            for condition in (self.changed, self.work, self.outgoing, self.uploads, self.fewer):
                condition.notify_all()

    # -- for the end ---------------------------------------------------------------------

    def drain(self) -> None:
        """Take no more work, and hand back what waits."""
        with self.changed:
            self.draining = True
            for job in list(self._waiting):
                self._stop(job, StopReason.STOPPING)
            self.notify_everyone()

    def stop_all(self) -> None:
        """Kill what runs, because the executor ends."""
        with self.changed:
            running = [job for job in self._jobs.values() if job.finished is None]
            for job in running:
                self._stop(job, StopReason.STOPPING)
            boxes = [box for job in running for box in _boxes(job)]
        for box in boxes:
            box.kill()

    def wait_for_runs(self, timeout: float | None) -> bool:
        """Wait until no slot is busy; False where that took longer than ``timeout`` seconds."""
        return self._wait(lambda: not self._running, timeout)

    def wait_for_delivery(self, timeout: float) -> bool:
        """Wait until nothing is held; False where that took longer than ``timeout`` seconds."""
        return self._wait(lambda: not self._jobs, timeout)

    def close(self) -> None:
        with self.changed:
            self.ended.set()
            self.notify_everyone()

    def _wait(self, over: Callable[[], bool], timeout: float | None) -> bool:
        end = None if timeout is None else self._clock.monotonic() + timeout
        with self.fewer:
            while not over():
                left = None if end is None else end - self._clock.monotonic()
                if left is not None and left <= 0:
                    return False
                self._clock.wait(self.fewer, left)
        return True


def _boxes(job: Job) -> list[Box]:
    """Return the boxes of a job and of its cases."""
    return [box for one in (job, *job.parts) for box in one.boxes]


def _stopped(parts: Iterable[Part]) -> list[Box]:
    """Stop these cases, and return their boxes."""
    found = list(parts)
    for part in found:
        part.stop.set()
    return [box for part in found for box in part.boxes]


def without_result(job: Job, *, killed: bool) -> Finished:
    """Return the end of a replica of which no program ran: it was killed on request, or handed back."""
    task, number = job.key
    return Finished(
        task=task,
        number=number,
        registration=job.registration,
        end=None,
        killed=killed,
        started=False,
    )
