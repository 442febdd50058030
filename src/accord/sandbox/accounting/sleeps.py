"""Bounds a command's wall time by the timeouts that its threads wait for. Times are in seconds.

Wall time is charged as if the machine were idle, from periodic samples of the command's threads. On
a busy machine the samples are far apart, and a sleep can be mistaken for a wait for a CPU, which is
not charged. But ``sleep(2)`` takes two seconds on any machine. So this module reads the timeout of
the system call in which a thread is blocked, and counts it once it has expired.

If several threads sleep, the samples do not show whose timeout woke the command. The result is
therefore a lower and an upper bound.

Thread states are the letters of /proc: R is running or waiting for a CPU, S is asleep, and Z has
exited.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec

from accord.sandbox.accounting.threads import JVM_BACKGROUND_THREADS, ThreadSample, Timeout

_HOUSEKEEPING_THREADS = JVM_BACKGROUND_THREADS | {b"VM Thread", b"Common-Cleaner"}
"""The JVM threads whose timeouts expire all the time, but do not wake the program."""


class _Sleep(msgspec.Struct, frozen=True):
    """One wait with a timeout."""

    min_seconds: float
    max_seconds: float
    """The bounds of the timeout's length. They differ for a wait until an absolute time, because
    its start is not known exactly.
    """
    earliest_end: float
    """The earliest time at which the timeout can expire."""
    is_sleep: bool
    """True if only a signal can end the wait before its timeout."""


class _Thread(msgspec.Struct):
    """What the samples prove about one thread.

    A thread is always running, waiting for a CPU, or blocked. Its *blocked clock* is the current
    time minus its total running and waiting time, and so advances only while it is blocked. The
    blocked clock before a sleep, plus those totals during the sleep, gives the time at which the
    sleep began.
    """

    sample: ThreadSample
    min_blocked: float
    max_blocked: float
    """The bounds of the blocked clock. It is not exact, because the kernel reports a wait for a CPU
    only once that wait is over.
    """
    earliest_stop: float
    latest_stop: float
    """The earliest and latest time at which the thread can have last left a CPU, if it is asleep."""
    max_wall_at_stop: float
    """An upper bound on the command's wall time when the thread last left a CPU."""
    sleep: _Sleep | None = None
    was_inspected: bool = False

    @property
    def is_foreground(self) -> bool:
        """False for a JVM's housekeeping threads, whose timeouts do not wake the program."""
        return self.sample.name not in _HOUSEKEEPING_THREADS

    def inspect(self, read_timeout: Callable[[ThreadSample], Timeout | None]) -> None:
        """If the thread is asleep, record its timeout in ``sleep``. It is read once for each sleep."""
        if self.was_inspected or self.sample.state != b"S":
            return
        self.was_inspected = True
        if (timeout := read_timeout(self.sample)) is None:
            return

        seconds = timeout.seconds
        if timeout.is_absolute:
            self.sleep = _Sleep(
                min_seconds=seconds - self.latest_stop,
                max_seconds=seconds - self.earliest_stop,
                earliest_end=seconds,
                is_sleep=timeout.is_sleep,
            )
        else:
            self.sleep = _Sleep(
                min_seconds=seconds,
                max_seconds=seconds,
                earliest_end=self.earliest_stop + seconds,
                is_sleep=timeout.is_sleep,
            )

    def is_unchanged(self, sample: ThreadSample | None) -> bool:
        """Return whether the thread has slept, or waited for a CPU, ever since its last sample."""
        old = self.sample
        return sample is not None and (sample.state, sample.ran) == (old.state, old.ran)


class SleepTracker:
    """Tracks the sleeps of one command's threads from sample to sample."""

    def __init__(self, read_timeout: Callable[[ThreadSample], Timeout | None]) -> None:
        self._read_timeout = read_timeout
        self._threads: dict[int, _Thread] = {}
        self._main = 0

        self._seems_asleep = False
        """True if the command has not run since a sample in which at most a JVM's background
        threads were active.
        """
        self._is_asleep = False
        """True if two consecutive samples agree that no thread was active. A single sample is not
        atomic, so it can miss one thread waking another.
        """

        self._main_sleep_min_wall = 0.0
        self._main_sleep_max_wall = 0.0
        """The bounds of the wall time at the end of the main thread's last sleep, which counts even
        if other threads work meanwhile. Earlier sleeps may only be polling for those threads, and
        an idle machine would need fewer.
        """
        self._longest_sleep = 0.0
        """The longest proven sleep. It is a separate lower bound on the wall time, to which nothing
        is added, because the program may have been waiting for a background thread.
        """

        self._min_wall = 0.0
        self.max_wall = 0.0
        """An upper bound on the command's wall time, counting only the sleeps that a sample saw."""
        self.max_unseen_sleep = 0.0
        """The longest that one of the command's threads may have slept between two samples."""

    @property
    def min_wall(self) -> float:
        """A lower bound on the wall time that the command would have taken on an idle machine."""
        return max(self._min_wall, self._longest_sleep)

    def add_sample(
        self,
        samples: Mapping[int, ThreadSample],
        main: int,
        since: float,
        now: float,
        charge: float,
    ) -> None:
        """Record the threads, by id, as they were read after ``now``.

        ``main`` is the id of the main thread, ``since`` the time of the previous sample, and ``charge`` the
        wall time that is certain for the interval between them.
        """
        max_wall_before = self.max_wall
        self._min_wall += charge
        self.max_wall += charge
        self._charge_timeouts(
            samples, max((item.read_at for item in samples.values()), default=now)
        )

        previous = self._threads
        self._main = main
        self._threads = {
            tid: _update_thread(previous.get(tid), sample, since, now, max_wall_before)
            for tid, sample in samples.items()
        }

        # A thread that is new or has changed may also have slept between the two samples.
        changed = [item for tid, item in self._threads.items() if item is not previous.get(tid)]
        for thread in changed:
            if thread.is_foreground:
                self._seems_asleep = False
                known = previous.get(thread.sample.tid)
                blocked = thread.max_blocked - (known.min_blocked if known else since)
                span = thread.sample.read_at - since
                self.max_unseen_sleep = max(self.max_unseen_sleep, min(blocked, span))

        self._seems_asleep |= not any(
            sample.is_active and sample.name not in JVM_BACKGROUND_THREADS
            for sample in samples.values()
        )
        self._is_asleep = all(
            sample.is_ignored or (sample.state in b"SZ" and self._threads[tid] is previous.get(tid))
            for tid, sample in samples.items()
        )

        for tid, thread in self._threads.items():
            if tid == main or (self._seems_asleep and not thread.sample.is_ignored):
                thread.inspect(self._read_timeout)
        if main in self._threads and self._is_main_sleep(self._threads[main]):
            # A new sleep of the main thread replaces its previous one.
            self._main_sleep_min_wall = 0.0
            self._main_sleep_max_wall = 0.0

    def finish(self, ended_at: float, min_charge: float, max_charge: float) -> None:
        """Record the command's exit, and the bounds of the wall time since the last sample."""
        self._min_wall += min_charge
        self.max_wall += max_charge
        self._charge_timeouts({}, ended_at)
        self._min_wall = max(self._min_wall, self._main_sleep_min_wall)
        self.max_wall = max(self.max_wall, self._main_sleep_max_wall)

    def _charge_timeouts(self, samples: Mapping[int, ThreadSample], now: float) -> None:
        """Raise the bounds for the timeouts that have expired since the last sample."""
        sleepers = [
            (thread, thread.sleep)
            for thread in self._threads.values()
            if thread.sleep and not thread.sample.is_ignored
        ]
        for thread, sleep in sleepers:
            if thread.is_unchanged(samples.get(thread.sample.tid)) or now < sleep.earliest_end:
                continue

            if self._is_main_sleep(thread):
                ran = thread.sample.ran
                is_certain = sleep.is_sleep or not self._may_have_woken_main(samples)
                self._main_sleep_min_wall = ran + sleep.min_seconds if is_certain else 0.0
                self._main_sleep_max_wall = ran + sleep.max_seconds

            if not thread.is_foreground:
                continue
            if self._seems_asleep:
                since = max(
                    item.latest_stop for item in self._threads.values() if item.is_foreground
                )
                self._longest_sleep = max(self._longest_sleep, sleep.earliest_end - since)
                self.max_wall = max(self.max_wall, thread.max_wall_at_stop + sleep.max_seconds)
            if self._is_asleep:  # an idle machine might have reached another timeout first
                first = min(other.sample.ran + wait.min_seconds for other, wait in sleepers)
                self._min_wall = max(self._min_wall, first)

        self.max_wall = max(self.max_wall, self.min_wall)

    def _is_main_sleep(self, thread: _Thread) -> bool:
        """Return whether the main thread is in a ``sleep``.

        A JVM's main thread is not the first thread, and sleeps on a futex.
        """
        sample = thread.sample
        sleep = thread.sleep
        return (
            sleep is not None
            and sample.tid == self._main
            and (sleep.is_sleep or sample.tid != sample.pid)
        )

    def _may_have_woken_main(self, samples: Mapping[int, ThreadSample]) -> bool:
        """Return whether a working thread has run, and so may have ended the wait before its timeout."""
        return any(
            thread.sample.is_active
            and thread.is_foreground
            and not thread.is_unchanged(samples.get(tid))
            for tid, thread in self._threads.items()
        )


def _update_thread(
    known: _Thread | None, sample: ThreadSample, since: float, now: float, max_wall: float
) -> _Thread:
    """Return what is known about a thread after this sample: ``known`` itself if it is unchanged.

    ``since`` is the time of the previous sample, and ``max_wall`` the upper bound on the command's
    wall time at that sample.
    """
    reported = sample.ran + sample.waited
    if known and known.is_unchanged(sample):
        known.sample = sample
        if sample.state != b"R":
            known.min_blocked = now - reported
            known.max_blocked = sample.read_at - reported
        return known

    min_blocked = (since if sample.state == b"R" else now) - reported
    earliest_stop = since
    latest_stop = sample.read_at
    if known:
        min_blocked = max(min_blocked, known.min_blocked)
        earliest_stop = min(latest_stop, max(since, known.min_blocked + reported))
        # A runnable thread that got a CPU at most once more cannot have blocked before this sleep.
        if known.sample.state == b"R" and sample.slice_count <= known.sample.slice_count + 1:
            latest_stop = min(latest_stop, max(earliest_stop, known.max_blocked + reported))

    max_wall += sample.ran - (known.sample.ran if known else 0.0)
    return _Thread(
        sample=sample,
        min_blocked=min_blocked,
        max_blocked=sample.read_at - reported,
        earliest_stop=earliest_stop,
        latest_stop=latest_stop,
        max_wall_at_stop=max_wall,
    )
