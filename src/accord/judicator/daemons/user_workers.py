"""A pool of threads for slow work that periodic jobs do for users, such as calling their webhooks."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from accord.core.model.ids import UserName
from accord.ports.clock import Clock
from accord.system.clock import BackgroundLoop

_IDLE_SECONDS = 3600.0
"""An idle thread has nothing to poll, because ``submit`` wakes it."""


class _Work(NamedTuple):
    job: str
    user: UserName
    step: Callable[[], int]


class UserWorkers:
    """Runs work on a fixed number of threads, of which each job uses at most one for each user.

    If more users have work than there are threads, they take turns after each step. Thread-safe.

    Args:
        may_run: Work is dropped while this returns False. The jobs find it again in the store.
    """

    def __init__(self, thread_count: int, clock: Clock, may_run: Callable[[], bool]) -> None:
        self._may_run = may_run
        self._threads = [
            BackgroundLoop("jobs", partial(self._run_thread, number), clock)
            for number in range(thread_count)
        ]
        self._lock = threading.Lock()
        self._idle_threads = set(range(thread_count))
        self._waiting: deque[_Work] = deque()
        self._submitted: set[tuple[str, UserName]] = set()
        """The job and the user of all work that is waiting or running."""
        self._errors: dict[str, Exception] = {}
        self._is_stopped = False

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop, and wait for the steps in progress to end."""
        self._is_stopped = True
        for thread in self._threads:
            thread.stop()

    def submit(self, job: str, user: UserName, step: Callable[[], int]) -> None:
        """Call ``step``, which returns the amount of work done, until it returns 0 or raises.

        Does nothing if the job's earlier work for this user has not ended.
        """
        with self._lock:
            if (job, user) in self._submitted:
                return
            self._submitted.add((job, user))
            self._waiting.append(_Work(job, user, step))
            thread = self._threads[self._idle_threads.pop()] if self._idle_threads else None
        if thread:
            thread.wake()

    def raise_error(self, job: str) -> None:
        """Raise what a step of this job has raised since the last call, so that its runner reports it."""
        if error := self._errors.pop(job, None):
            raise error

    def run_waiting(self) -> int:
        """Run steps in the calling thread until none is waiting, and return the amount of work done."""
        total = 0
        while work := self._take():
            work_done = self._run_step(work)
            total += work_done
            with self._lock:
                if work_done:
                    self._waiting.append(work)
                else:
                    self._submitted.remove((work.job, work.user))
        return total

    def _take(self) -> _Work | None:
        with self._lock:
            return self._waiting.popleft() if self._waiting else None

    def _run_step(self, work: _Work) -> int:
        if self._is_stopped or not self._may_run():
            return 0
        try:
            return work.step()
        except Exception as error:  # noqa: BLE001  # raise_error passes it on
            self._errors[work.job] = error
            return 0

    def _run_thread(self, number: int) -> float:
        with self._lock:
            self._idle_threads.discard(number)
        self.run_waiting()
        with self._lock:
            if self._waiting:
                return 0.0
            self._idle_threads.add(number)
        return _IDLE_SECONDS
