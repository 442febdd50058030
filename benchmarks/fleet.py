"""Many executors in one process. Their job tables and report loops are real, but their slots only wait."""

from __future__ import annotations

import heapq
import itertools
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from accord.config import Settings
from accord.core.model.replica import Phase
from accord.core.scheduling.executor import ExecutorInfo
from accord.core.scheduling.matching import ExecutorResources
from accord.executor.job import SlotActivity
from accord.executor.job_table import JobTable
from accord.executor.report_loop import (
    REPORT_THREADS,
    ReportLoop,
    ResponseHandler,
    Watchdog,
    measure_load,
)
from accord.executor.workers.messages import Progress
from accord.executor.workers.progress import progress_delay
from accord.ports.reports import FinishedReplica
from accord.rpc.discovery import connect
from accord.system.clock import SystemClock, SystemIds
from benchmarks.simulated import RESULT, describe_executor

_CLOCK, _IDS = SystemClock(), SystemIds()


class Fleet:
    """Each run takes between half and one and a half times ``run_seconds``. The threads never end."""

    def __init__(self, run_seconds: float) -> None:
        self.run_seconds = run_seconds
        self.stored_count = 0
        """The number of results that a judicator has acknowledged."""
        self.rerun_count = 0
        """The number of runs that were not the first of their task."""
        self._executors: list[_WaitingExecutor] = []
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._changed = threading.Condition()
        self._order = itertools.count()
        threading.Thread(target=self._run_timers, daemon=True).start()

    def add_executor(self, settings: Settings, name: str, slots: int) -> ExecutorInfo:
        self._executors.append(executor := _WaitingExecutor(self, settings, name, slots))
        return executor.info

    def count_running(self) -> int:
        return sum(executor.jobs.running_count for executor in self._executors)

    def record_stored(self, _key: object) -> None:
        with self._changed:
            self.stored_count += 1

    def call_later(self, seconds: float, action: Callable[[], None]) -> None:
        with self._changed:
            heapq.heappush(self._timers, (time.monotonic() + seconds, next(self._order), action))
            self._changed.notify()

    def _run_timers(self) -> None:
        while True:
            with self._changed:
                while not self._timers or self._timers[0][0] > time.monotonic():
                    self._changed.wait(
                        self._timers[0][0] - time.monotonic() if self._timers else None
                    )
                action = heapq.heappop(self._timers)[2]
            action()


class _WaitingExecutor:
    def __init__(self, fleet: Fleet, settings: Settings, name: str, slots: int) -> None:
        self.info = info = describe_executor(name, slots)
        self.jobs = JobTable(
            _CLOCK,
            ExecutorResources(slots, slots, info.memory),
            # One timer takes the place of a thread for each slot.
            wake_slots=lambda _count: fleet.call_later(0, self._fill_slots),
        )
        self._fleet = fleet
        self._slots = slots
        self._start_reporting(info, settings)

    def _start_reporting(self, info, settings: Settings) -> None:
        jobs = self.jobs
        jobs.start_reporting(info, settings.executor, _IDS.jitter, measure_load)
        handler = ResponseHandler(jobs, self._fleet.record_stored, print)
        watchdog = Watchdog(_CLOCK, settings.executor.lease, lambda: None, print)
        loop = ReportLoop(jobs, handler, connect(settings), watchdog)
        for _ in range(REPORT_THREADS):
            threading.Thread(target=loop.run, daemon=True).start()

    def _fill_slots(self) -> None:
        # Only the timers' thread starts and finishes runs, so the count cannot change meanwhile.
        while self.jobs.running_count < self._slots and (activity := self.jobs.take(timeout=0)):
            self._run(activity)

    def _run(self, activity: SlotActivity) -> None:
        earlier_runs = (
            activity.job.key[1] - activity.job.required_assignment.task.replicas[0].handbacks
        )
        if earlier_runs > 0:
            self._fleet.rerun_count += 1
        seconds = self._fleet.run_seconds * (0.5 + _IDS.jitter())
        if seconds > (delay := progress_delay(activity.job.required_assignment.task)):
            progress = Progress(Phase.RUNNING, {}, offers_cases=False)
            record = partial(self.jobs.record_progress, activity.job, progress, Path())
            self._fleet.call_later(delay, record)
        self._fleet.call_later(seconds, partial(self._finish, activity))

    def _finish(self, activity: SlotActivity) -> None:
        (task, number), registration = activity.job.key, activity.job.registration
        finished = FinishedReplica(task=task, number=number, registration=registration, end=RESULT)
        self.jobs.finish(activity, finished)
        self._fill_slots()
