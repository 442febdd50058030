"""The loop that runs periodic jobs, and two helpers for jobs: ``FailureBackoff`` and ``UptimeTracker``."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable, Sequence
from typing import Protocol

from cachetools import LRUCache

from accord.core.model.backoff import exponential_delay
from accord.ports.clock import Clock
from accord.ports.store import Store
from accord.system import logs
from accord.system.clock import MAX_LOOP_BACKOFF_SECONDS, BackgroundLoop

INITIAL_BACKOFF_SECONDS = 1.0
MAX_JOB_BACKOFF_SECONDS = 300.0
MAX_BACKOFF_ENTRIES = 10_000
"""The most keys that a backoff tracks. Beyond this, the oldest entries are dropped, and so retried
at once.
"""


_log = logs.get_logger("jobs")


class PeriodicJob(Protocol):
    """A job that a ``JobRunner`` runs repeatedly."""

    name: str
    interval_seconds: float
    """The time between passes that found no work. 0 means every iteration of the runner."""

    def run(self, now: float) -> int:
        """Do what is due at ``now``, and return the amount of work done. If it is not 0, another pass
        follows at once.
        """


class JobCounters:
    """The counters and the schedule of one job."""

    def __init__(self) -> None:
        self.passes = 0
        self.work_done = 0
        self.failures = 0
        self.consecutive_failures = 0
        self.last_error: tuple[type[Exception], str] = (Exception, "")
        """The type and message of the last failure. The exception itself is not kept, because its
        traceback would keep the job's data in memory.
        """
        self.next_run_at = 0.0
        """When the job runs next, by the monotonic clock."""


class JobRunner:
    """Runs jobs in turn every ``interval`` seconds, while ``may_run`` returns True.

    With ``wake_when_task_due`` it wakes earlier if a task's deadline or retry delay ends before
    then.
    """

    def __init__(
        self,
        jobs: Sequence[PeriodicJob],
        store: Store,
        clock: Clock,
        may_run: Callable[[], bool],
        interval: float,
        *,
        wake_when_task_due: bool = False,
    ) -> None:
        self.counters = {job.name: JobCounters() for job in jobs}
        self._jobs = tuple(jobs)
        self._store = store
        self._clock = clock
        self._may_run = may_run
        self._interval = interval
        self._wake_when_task_due = wake_when_task_due
        self._loop = BackgroundLoop("jobs", self.step, clock)

    def start(self) -> None:
        self._loop.start()

    def stop(self) -> None:
        """Stop, and wait for the pass in progress to end."""
        self._loop.stop()

    def failing_jobs(self) -> dict[str, tuple[type[Exception], str]]:
        """Return the last error of each job that keeps failing, by name."""
        counters = self.counters.items() if self._may_run() else ()
        return {name: job.last_error for name, job in counters if job.consecutive_failures > 1}

    def kick(self) -> None:
        self._loop.wake()

    def step(self) -> float:
        """Run each job that is due once, and return the seconds until the next step."""
        if not self._may_run():
            return self._interval
        work_counts = [self._run_job(job) for job in self._jobs if self._may_run()]
        return 0.0 if any(work_counts) else self._idle_seconds()

    def _run_job(self, job: PeriodicJob) -> int:
        counters = self.counters[job.name]
        started_at = self._clock.monotonic()
        if started_at < counters.next_run_at:
            return 0
        counters.passes += 1
        try:
            work_done = job.run(self._store.now())
        except Exception as error:  # noqa: BLE001  # one job's failure must not stop the others
            self._record_failure(job, counters, error)
            return 0
        counters.consecutive_failures = 0
        counters.work_done += work_done
        counters.next_run_at = started_at + (0.0 if work_done else job.interval_seconds)
        return work_done

    def _record_failure(self, job: PeriodicJob, counters: JobCounters, error: Exception) -> None:
        counters.failures += 1
        counters.consecutive_failures += 1
        counters.last_error = type(error), str(error)
        delay = exponential_delay(
            counters.consecutive_failures, self._interval, MAX_LOOP_BACKOFF_SECONDS
        )
        counters.next_run_at = self._clock.monotonic() + delay
        extra = {"action": "job_failed", "job": job.name, "retry_delay": delay}
        _log.warning("A periodic job failed and will be retried", extra=extra, exc_info=error)

    def _idle_seconds(self) -> float:
        """Return the seconds until the next task is due, but at most one interval."""
        due_at = self._store.next_due_time() if self._wake_when_task_due else None
        remaining = self._interval if due_at is None else due_at - self._store.now()
        return min(max(remaining, self._interval / 100), self._interval)


class FailureBackoff[K: Hashable]:
    """Exponential back-off per key, so that an item that keeps failing does not delay the others.

    Thread-safe.
    """

    def __init__(self, max_delay: float = MAX_JOB_BACKOFF_SECONDS) -> None:
        self._max_delay = max_delay
        self._lock = threading.Lock()
        self._failures: LRUCache[K, tuple[int, float]] = LRUCache(MAX_BACKOFF_ENTRIES)
        """By key: the number of consecutive failures, and the time of the next attempt."""

    def attempt(
        self,
        key: K,
        now: float,
        work: Callable[[], int],
        on_failure: Callable[[Exception, float], None],
    ) -> int:
        """Call ``work`` and return its result. Return 0 if it raises or the key is backing off.

        ``on_failure`` gets the exception and the seconds until the next attempt.
        """
        if self.is_backing_off(key, now):
            return 0
        try:
            result = work()
        except Exception as error:  # noqa: BLE001  # one item's failure must not stop the others
            on_failure(error, self._record_failure(key, now))
            return 0
        with self._lock:
            self._failures.pop(key, None)
        return result

    def is_backing_off(self, key: K, now: float) -> bool:
        with self._lock:
            return now < self._failures.get(key, (0, 0.0))[1]

    def _record_failure(self, key: K, now: float) -> float:
        with self._lock:
            count = self._failures.get(key, (0, 0.0))[0] + 1
            delay = exponential_delay(count, INITIAL_BACKOFF_SECONDS, self._max_delay)
            self._failures[key] = (count, now + delay)
        return delay


class UptimeTracker:
    """Tracks when the last judicator outage ended, as seen by a periodic job.

    Executors must not be blamed for being unable to report. A late pass indicates an outage of the store,
    the leader, the process or its host. So the uptime restarts at the first pass, and after a gap of more
    than ``max_gap`` seconds between two passes.

    >>> uptime = UptimeTracker(max_gap=7.5)
    >>> [uptime.record_pass(now) for now in (100.0, 101.0, 200.0, 201.0)]
    [100.0, 100.0, 200.0, 200.0]
    """

    def __init__(self, max_gap: float) -> None:
        self._max_gap = max_gap
        self._up_since = 0.0
        self._last_pass_at: float | None = None

    def record_pass(self, now: float) -> float:
        """Record a successful pass, and return the time at which the current uptime began."""
        if self._last_pass_at is None or now - self._last_pass_at > self._max_gap:
            self._up_since = now
        self._last_pass_at = now
        return self._up_since
