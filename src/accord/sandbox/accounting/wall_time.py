"""Measures a command's wall time as it would be on an idle machine, with or without cgroups.

The kernel reports how long each thread ran and waited for a CPU (``/proc/PID/schedstat``), which is
sampled here. A thread is *active* while it runs, or waits for a CPU, a kernel lock or a disk. The
*charged* time, which counts against the limit, is the time in which no thread was active, plus the
CPU time divided by the number of CPUs that the command wanted. For example, a program that computes
for 1 s, sleeps for 2 s and waits 5 s for a CPU is charged 3 s. The other 5 s are the *deduction*.

A command's threads also compete with each other, which must not extend its limit. So the deduction
is at most the time that other programs demonstrably took, and never includes a proven sleep.

``leader`` is Linux's thread group leader. The *partner* is the command at the other end of the pipes in an
interactive test case. Thread states are the letters of /proc: R is running or waiting for a CPU, D is
blocked in the kernel, T is stopped, and Z and X have exited.
"""

from __future__ import annotations

import math
import os
import select
import threading
import time
from collections.abc import Iterable, Sequence

import msgspec

from accord.sandbox.accounting import threads
from accord.sandbox.accounting.sleeps import SleepTracker
from accord.sandbox.accounting.threads import ThreadSample
from accord.system.linux_constants import CLOCK_BOOTTIME

_MIN_INTERVAL_SECONDS = 0.02
_MAX_INTERVAL_SECONDS = 0.25
_SAMPLES_PER_REMAINING_TIME = 20
"""Samples get more frequent as the limit nears, so that runs far from it cost almost nothing."""
_LATE_SAMPLE_SECONDS = 0.05
_MISSING_PROGRAM_SECONDS = 1.0
"""If the init is seen asleep and without a child for this long, it hangs, and time is charged again."""
_HOST_WAIT_ID = 0
"""The pseudo thread id under which a wait for the executor is counted as active time."""
_KERNEL_WAIT_ID = -1
"""The pseudo thread id under which a wait for a kernel lock is counted as active time."""
STARVATION_WINDOW_SECONDS = 30.0
MIN_PROGRESS = 0.005
"""A command is starved if its charged wall time grows by less than this fraction of the real time
in one measuring window.
"""


class _Thread(msgspec.Struct):
    """The counters of one thread that carry over from one sample to the next."""

    ran: float = 0.0
    reported: float = 0.0
    """The seconds of running and waiting that the kernel reported at the last sample."""
    active: float = 0.0
    """The seconds of running and waiting that have been accounted for."""
    max_unreported_wait: float = 0.0
    """The longest wait for a CPU that the kernel may not have reported yet. It is positive if the
    thread was runnable at the last sample.
    """
    follows_sleep: bool = False
    """True if the command slept just before the thread's unreported wait. Otherwise, any
    overestimate of that wait was time spent waiting for a kernel lock.
    """
    was_alone: bool = False
    """True if no other thread was active in the last interval."""

    def advance(self, reported: float, interval: float) -> float:
        """Return the thread's active seconds in this interval; negative if the last estimate was
        too high.
        """
        # If other threads were active too, overestimating this thread's wait did not lower the
        # charge, so there is nothing to correct.
        if not self.was_alone:
            self.active = min(self.active, self.reported)
        seconds = min(interval, reported + self.max_unreported_wait - self.active)
        self.active = self.active + seconds if self.max_unreported_wait else reported
        self.reported = reported
        return seconds if self.follows_sleep else max(0.0, seconds)


class WallMeter:
    """Measures one command, from just before the init is asked to start it. Times are in seconds."""

    def __init__(self, init_pid: int, cpus: Sequence[int], limit: float) -> None:
        self._init_pid = init_pid
        self._cpus = cpus
        self._limit = limit

        self._started_at = self._sampled_at = threads.read_clock()
        self._interval = self._plan_interval(0.0)
        self._threads: dict[int, _Thread] = {}
        self._pidfd = -1
        self._leader = 0
        """The program's pid, once a sample has seen it."""
        self._missing_at: float | None = None
        """When a sample last found no program."""
        self._missing_seconds = 0.0

        self._is_single_threaded = True
        self._charged = 0.0
        self._cpu = 0.0
        self._partner_cpu = 0.0
        self._proven_wait = 0.0
        """The longest that one thread waited, beyond what the command's other threads can have caused."""
        self._baseline: tuple[float, float, dict[int, float]] | None = None
        """The time, the command's CPU time and each CPU's idle time at the first sample."""
        self._window_start = (self._started_at, 0.0)
        self._settled = (0.0, self._started_at)
        """The charged time and the real time at which the limit was set."""

        self._sleeps = SleepTracker(threads.read_timeout)
        self._was_active = True
        """True if a thread was runnable or blocked in the kernel at the last sample, or before any."""
        self._was_busy = False
        """True if the command's threads were active for most of the last interval."""

        self._blocked_by_host = False
        self._partner: WallMeter | None = None
        self._partner_pipe = -1
        self._pairing_key: frozenset[int] | None = None
        self._has_ended = False
        self._killed_at = math.inf

        self.last_charged = 0.0
        """The charged wall time as of the last sample."""
        self.was_stopped = False
        """True if a sample saw the init or one of its processes stopped by a signal."""
        self.is_starved = False
        """True if other programs leave the command almost no CPU time."""
        self.is_undecidable = False
        """True after ``finish`` if the samples prove neither that the command exceeded the limit
        nor the opposite.
        """

    @property
    def elapsed(self) -> float:
        """The real time since the command was started."""
        return threads.read_clock() - self._started_at

    @property
    def max_charged(self) -> float:
        """The charged time if all the time since the last sample counts."""
        return self.last_charged + threads.read_clock() - self._sampled_at

    @property
    def seconds_until_due(self) -> float:
        """The time until ``sample_if_due`` takes a sample; negative if one is overdue."""
        return self._sampled_at + self._interval - threads.read_clock()

    def pair(self, pipes: tuple[int, int] | None) -> None:
        """Pair this command with the one at the other end of its pipes, whose waits delay it too.

        That ends its previous pairing. Call it with None at the command's end.
        """
        if pipes is None and self._pairing_key is None:
            return
        key = pipes and frozenset(os.fstat(fd).st_ino for fd in pipes)
        with _pairing_lock:
            _meter_by_pipes.pop(self._pairing_key, None)
            self._pairing_key = key
            self._partner = None
            self._has_ended = pipes is None
            if pipes is None:
                return
            self._partner_pipe = pipes[0]
            if (partner := _meter_by_pipes.setdefault(key, self)) is not self:
                self._partner = partner
                partner._partner = self

    def note_started(self, pidfd: int) -> None:
        """Record which process is the program. Other children of the init may still be exiting."""
        self._pidfd = pidfd

    def note_killed(self) -> None:
        """Stop counting wall time: how long a killed program takes to exit depends on the machine alone."""
        self._killed_at = min(self._killed_at, threads.read_clock())

    def note_blocked_by_host(self) -> None:
        """Record that the program had to wait until this process served one of its pipes."""
        self._blocked_by_host = True

    def request_sample(self) -> None:
        """Make the next sample due at once."""
        self._interval = 0.0

    def set_limit(self, limit: float) -> None:
        """Set a new limit for the total time. The time that was charged so far is no longer in doubt."""
        self._limit = limit
        self._settled = self.last_charged, self._sampled_at
        self._interval = self._plan_interval(self.last_charged)

    def sample_if_due(self, cpu: float) -> float | None:
        """Return the time charged so far, or None if no sample was taken.

        ``cpu`` is the command's CPU time.
        """
        if self.seconds_until_due > 0:
            return None
        init = threads.read_thread(self._init_pid, self._init_pid)
        if init is None or not threads.can_list_children(self._init_pid):
            self.last_charged = self.elapsed  # this kernel does not report waits for a CPU
            return self.last_charged

        # Read the clock first, so that no sample is older than ``now`` if this process is preempted.
        now = threads.read_clock()
        processes = threads.read_tree(self._init_pid)
        samples = {tid: item for tree in processes.values() for tid, item in tree.items()}
        self.was_stopped |= any(thread.state == b"T" for thread in (init, *samples.values()))

        leader = self._leader or threads.read_pid(self._pidfd)
        if all(thread.state in b"ZX" for thread in processes.get(leader, {}).values()):
            # The program has not started or has exited. In both cases the init knows when.
            is_alive = any(thread.state not in b"ZX" for thread in samples.values())
            if is_alive or init.is_active or self._missing_at is None:
                self._missing_seconds = 0.0
            else:  # during a longer gap, the program may have run and the init responded
                self._missing_seconds += min(now - self._missing_at, _MAX_INTERVAL_SECONDS)
            self._missing_at = now
            if self._missing_seconds < _MISSING_PROGRAM_SECONDS:
                self._check_progress(now)
                return None
        elif not self._leader:
            self._leader = leader
            self._missing_at = None
            # The program may have started after the last sample. Charge nothing before its start.
            age = time.clock_gettime(CLOCK_BOOTTIME) - processes[leader][leader].born_at
            self._started_at = self._sampled_at = min(
                now, max(self._sampled_at, threads.read_clock() - age)
            )

        main = threads.find_jvm_main_thread(leader, processes.get(leader, {})) or leader
        self._account(samples, main, cpu, now)
        self._check_progress(now)
        charged = self.last_charged = self._limit_deduction(now)
        self._interval = self._plan_interval(charged)
        return charged

    def finish(self, started_at: float, ended_at: float, leader_active: float, cpu: float) -> float:
        """Return the final charged time, and set ``is_undecidable``.

        ``started_at`` and ``ended_at`` are the init's timestamps. ``leader_active`` is the total
        time that the leader ran or waited for a CPU, and ``cpu`` is the command's total CPU time.
        """
        was_sampled = bool(self._leader)
        if not was_sampled:
            self._started_at = self._sampled_at = max(
                self._started_at, min(started_at, threads.read_clock())
            )
        ended_at = max(self._sampled_at, min(ended_at, self._killed_at, threads.read_clock()))

        # Charge the interval between the last sample and the exit.
        interval = ended_at - self._sampled_at
        leader = self._threads.pop(self._leader, None) or _Thread()
        leader.max_unreported_wait = 0.0
        was_late = interval > self._interval + _LATE_SAMPLE_SECONDS
        activity = [leader.advance(leader_active, interval)] if leader_active else []
        activity += [interval for thread in self._threads.values() if self._exited_busy(thread)]
        if self._partner or self._blocked_by_host:
            activity.append(interval)
        if was_sampled and self._was_active and interval < _MAX_INTERVAL_SECONDS:
            activity.append(_count_inactive_seconds(activity, interval))

        computed = (cpu - self._cpu) / len(self._cpus)
        certain = self._charged + computed
        self._sleeps.finish(ended_at, computed, self._charge(interval, activity, cpu - self._cpu))
        self._cpu = cpu
        self._proven_wait = max(self._proven_wait, leader_active - cpu)
        charged = self._limit_deduction(ended_at)

        # The charge is an estimate, so bound it from both sides. It is too high if, since the last
        # sample, other threads waited for a CPU or the main thread waited for a kernel lock.
        saw_all_threads = was_sampled and self._is_single_threaded
        may_have_waited = was_late and not saw_all_threads
        if self._proven_wait > charged:  # the machine is busy
            may_have_waited |= self._was_active or not saw_all_threads
        min_wall = max(certain, self._sleeps.min_wall) if may_have_waited else charged
        elapsed = ended_at - self._started_at

        # The charge is too low if a thread slept where no sample saw it.
        unseen = max(self._sleeps.max_unseen_sleep, interval if was_sampled else 0.0)
        if self._is_single_threaded:  # the only thread's totals are known
            unseen = min(unseen, elapsed - leader_active)
        settled, settled_at = self._settled
        possible = min(elapsed, settled + ended_at - settled_at)
        max_wall = max(charged, min(max(self._sleeps.max_wall, unseen), possible))

        self.is_undecidable = min_wall < self._limit <= max_wall
        return charged

    def _account(self, own: dict[int, ThreadSample], main: int, cpu: float, now: float) -> None:
        """Estimate each thread's active time since the previous sample, and charge that interval.

        ``own`` has the command's threads by id, ``main`` is the id of its main thread, and ``cpu``
        is its total CPU time.
        """
        since, self._sampled_at = self._sampled_at, now
        interval = now - since
        samples = {**self._read_partner(), **own}
        self._is_single_threaded &= len(samples) <= 1

        previous, self._threads = self._threads, {}
        activity: dict[int, float] = {}
        partner_cpu = 0.0
        for tid, sample in samples.items():
            known = previous.pop(tid, None)
            thread = self._threads[tid] = known or _Thread()
            # A partner's thread that is older than this command has run for others before.
            if tid not in own and (known or sample.ran <= now - self._started_at):
                partner_cpu += min(interval, sample.ran - thread.ran)

            # The kernel reports a wait only when it ends. Assume that a runnable thread has waited
            # for the whole interval; a later sample corrects that.
            still_waiting = thread.max_unreported_wait if sample.ran == thread.ran else 0.0
            thread.max_unreported_wait = still_waiting + interval if sample.state == b"R" else 0.0
            thread.ran = sample.ran
            activity[tid] = thread.advance(sample.ran + sample.waited, interval)
            if not still_waiting:
                thread.follows_sleep = not self._was_active

            if sample.state == b"D":
                activity[tid] = interval
            if sample.is_ignored:
                activity[tid] = 0.0
                thread.max_unreported_wait = 0.0
                thread.active = sample.ran + sample.waited
            # A thread of the interaction partner may have run before it was first sampled.
            if known is None:
                thread.active = max(thread.active, sample.ran + sample.waited)

        activity |= {tid: interval for tid, gone in previous.items() if self._exited_busy(gone)}
        if self._blocked_by_host or self._awaits_end_of_input():
            activity[_HOST_WAIT_ID] = interval
            self._blocked_by_host = False

        active_count = sum(seconds > 0 for seconds in activity.values())
        for tid, thread in self._threads.items():
            thread.was_alone = active_count == 1 and activity[tid] > 0

        is_active = any(sample.is_active and not sample.is_ignored for sample in samples.values())
        # The command was active at both samples, so count any gap between them as a wait for a
        # kernel lock.
        if is_active and self._was_active:
            activity[_KERNEL_WAIT_ID] = _count_inactive_seconds(activity.values(), interval)
        self._was_active = is_active

        charge = self._charge(interval, list(activity.values()), cpu - self._cpu + partner_cpu)
        self._sleeps.add_sample(samples, main, since, now, charge)
        self._cpu = cpu
        self._partner_cpu += partner_cpu

        for sample in own.values():
            caused_by_itself = max(0.0, cpu - sample.ran) / len(self._cpus)
            self._proven_wait = max(self._proven_wait, sample.waited - caused_by_itself)
        self._baseline = self._baseline or (now, cpu, threads.read_idle_seconds())

    def _exited_busy(self, thread: _Thread) -> bool:
        """Return whether a thread that has exited probably waited for a CPU. Its counters are gone."""
        return self._was_busy or thread.max_unreported_wait > 0

    def _charge(self, interval: float, activity: Sequence[float], cpu: float) -> float:
        """Charge an interval in which threads were active for these times, and used ``cpu`` together.

        Returns the charge, without corrections for earlier intervals.
        """
        # A negative time corrects a wait that was overestimated earlier, and so raises the charge.
        refund = sum(seconds for seconds in activity if seconds < 0)
        # The CPU time includes processes that no sample saw.
        total = max(sum(activity) - refund, cpu)
        parallelism = min(len(self._cpus), max(1.0, total / interval)) if interval > 0 else 1
        self._was_busy = total > interval / 2
        charge = max(0.0, interval - total) + cpu / parallelism
        self._charged += charge - refund
        return charge

    def _limit_deduction(self, now: float) -> float:
        """Return the charged time, raised so that neither sleeps nor self-inflicted waits are
        deducted.
        """
        elapsed = now - self._started_at
        deduction = max(0.0, elapsed - max(self._charged, self._sleeps.min_wall))
        if deduction > self._proven_wait:
            deduction = min(deduction, self._max_deduction())
        return elapsed - deduction

    def _max_deduction(self) -> float:
        """Return how long other programs kept the command's CPUs busy.

        Under a CPU quota, threads wait while CPUs are idle, so a wait that is proven counts too.
        """
        if self._baseline is None:
            return math.inf
        since, cpu_before, idle_before = self._baseline
        cpus = {*self._cpus, *(self._partner._cpus if self._partner else ())}
        idle_now = threads.read_idle_seconds()
        idle = sum(idle_now.get(cpu, 0.0) - idle_before.get(cpu, 0.0) for cpu in cpus)
        own = self._cpu - cpu_before + self._partner_cpu
        others = max(0.0, len(cpus) * (threads.read_clock() - since) - idle - own) / len(self._cpus)
        return max(self._proven_wait, since - self._started_at + others)

    def _read_partner(self) -> dict[int, ThreadSample]:
        """Return the threads of the partner and its init by id; empty without a running partner."""
        if self._partner is None or self._partner._has_ended:
            return {}
        init_pid = self._partner._init_pid
        samples = {
            tid: item for tree in threads.read_tree(init_pid).values() for tid, item in tree.items()
        }
        # The partner's init starts the partner, and reports its exit.
        init = threads.read_thread(init_pid, init_pid)
        return {**samples, init_pid: init} if init else samples

    def _awaits_end_of_input(self) -> bool:
        """Return whether the partner has ended, but this process has not closed its end of the pipe yet."""
        if self._partner is None or not self._partner._has_ended:
            return False
        poll = select.poll()
        poll.register(self._partner_pipe, select.POLLHUP)
        return not poll.poll(0)

    def _check_progress(self, now: float) -> None:
        """At the end of each measuring window, set ``is_starved`` if almost no time was charged."""
        since, charged_before = self._window_start
        if now - since >= STARVATION_WINDOW_SECONDS:
            charged = self._limit_deduction(self._sampled_at)
            self.is_starved |= charged - charged_before < (now - since) * MIN_PROGRESS
            self._window_start = (now, charged)

    def _plan_interval(self, charged: float) -> float:
        interval = (self._limit - charged) / _SAMPLES_PER_REMAINING_TIME
        return min(_MAX_INTERVAL_SECONDS, max(_MIN_INTERVAL_SECONDS, interval))


_meter_by_pipes: dict[frozenset[int] | None, WallMeter] = {}
_pairing_lock = threading.Lock()


def _count_inactive_seconds(activity: Iterable[float], interval: float) -> float:
    return max(0.0, interval - sum(seconds for seconds in activity if seconds > 0))
