"""Measures a command's wall time as it would be on an idle machine, with or without cgroups.

The command is charged for the time in which none of its threads wanted a CPU, plus its CPU time divided by
the number of CPUs that it wanted. The kernel reports how long each thread ran and waited for a CPU
(``/proc/PID/schedstat``), which is sampled here.

Threads also wait for each other, and that must not buy time. So no more is deducted than other programs
demonstrably took (``WallMeter._max_deduction``).
"""

from __future__ import annotations

import contextlib
import math
import os
import select
import struct
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec

_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
_MIN_INTERVAL_SECONDS, _MAX_INTERVAL_SECONDS = 0.02, 0.25
_SAMPLES_PER_REMAINING_TIME = 20
"""Samples get more frequent as the limit nears, so that runs far from it cost almost nothing."""
_LATE_SAMPLE_SECONDS = 0.05
_MISSING_PROGRAM_SECONDS = 1.0
"""If the init has no child and is asleep for this long, it hangs, and time is charged again."""
_ACTIVE_STATES = b"RD"
"""Runnable, or waiting for a kernel lock or a disk, which other programs hold up."""
STARVATION_WINDOW_SECONDS = 30.0
MIN_PROGRESS = 0.005
"""A command is starved if it is charged less than this fraction of a whole window."""
_BACKGROUND_THREADS = frozenset(
    {
        b"C1 CompilerThre",
        b"C2 CompilerThre",
        b"Sweeper thread",
        b"VM Periodic Tas",
        b"Monitor Deflati",
    }
)
"""JVM threads that work while the main thread sleeps. On a busy machine their waits would hide that."""
_FUTEX_CALLS = (b"202", b"98")
"""On x86-64 and aarch64."""
_FUTEX_WAIT_UNTIL = b"0x89"
"""FUTEX_WAIT_BITSET_PRIVATE, whose timeout is a time of the monotonic clock, or null."""
_CLOCK_NANOSLEEP_CALLS = (b"230", b"115")
_TIMER_ABSTIME = 1
_TIMESPEC = struct.Struct("qq")


class _ThreadSample(NamedTuple):
    state: bytes
    born_at: float
    """In seconds since boot."""
    ran: float
    waited: float
    """Seconds in the run queue. The kernel adds a wait only once it is over."""
    name: bytes
    is_ignored: bool = False


class _Sleep(NamedTuple):
    """One ``sleep`` of the main thread."""

    ran: float
    """The thread's CPU time, which changes when it wakes up."""
    min_seconds: float
    earliest_end: float


class _Thread(msgspec.Struct):
    ran: float = 0.0
    reported: float = 0.0
    """The seconds of running and waiting that the kernel reported at the last sample."""
    active: float = 0.0
    """The seconds of running and waiting that have been accounted for."""
    max_unreported_wait: float = 0.0
    """Positive if it was runnable at the last sample."""
    follows_sleep: bool = False
    """True if the command slept just before that wait. Otherwise an excess was a wait for a kernel lock."""
    was_alone: bool = False
    """True if no other thread was active in the last interval."""

    def advance(self, reported: float, interval: float) -> float:
        """Return its active seconds in this interval; negative if the last estimate was too high."""
        if not self.was_alone:  # others were active anyway, so an excess must not be taken back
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
        self._started_at = self._sampled_at = _now()
        self._interval = self._plan_interval(0.0)
        self._threads: dict[int, _Thread] = {}
        self._pidfd = -1
        self._leader = 0
        """The program's pid, once a sample has seen it."""
        self._missing_since: float | None = None
        self._is_single_threaded = True
        self._charged = self._cpu = self._partner_cpu = 0.0
        self._proven_wait = 0.0
        """The longest that one thread waited, beyond what the command's other threads can have caused."""
        self._baseline: tuple[float, float, dict[int, float]] | None = None
        """The time, the command's CPU time and each CPU's idle time at the first sample."""
        self._window_start = (self._started_at, 0.0)
        self._last_sleep: _Sleep | None = None
        self._was_active = True
        """True if a thread was runnable or blocked in the kernel at the last sample, or before any."""
        self._was_busy = False
        """True if its threads were active for most of the last interval."""
        self._blocked_by_host = False
        self._partner: WallMeter | None = None
        self._partner_pipe = -1
        self._has_ended = False
        self._killed_at = math.inf
        self.last_charged = 0.0
        """What ``sample_if_due`` last returned."""
        self.is_starved = False
        """True if other programs leave it almost no CPU time."""
        self.is_undecidable = False
        """True after ``finish`` if it exceeds the limit only by time that no sample has seen."""

    @property
    def elapsed(self) -> float:
        """The real time since the command was started."""
        return _now() - self._started_at

    @property
    def seconds_until_due(self) -> float:
        """The time until ``sample_if_due`` takes a sample; negative if one is overdue."""
        return self._sampled_at + self._interval - _now()

    @contextlib.contextmanager
    def interacting(self, pipes: tuple[int, int]) -> Iterator[None]:
        """Pair this command with the one at the other end of its pipes, whose waits delay it too."""
        key = frozenset(os.fstat(fd).st_ino for fd in pipes)
        self._partner_pipe = pipes[0]
        with _pairing_lock:
            if (partner := _meter_by_pipes.setdefault(key, self)) is not self:
                self._partner, partner._partner = partner, self
        try:
            yield
        finally:
            self._has_ended = True
            with _pairing_lock:
                _meter_by_pipes.pop(key, None)

    def note_started(self, pidfd: int) -> None:
        """Record which process is the program. Other children of the init may still be exiting."""
        self._pidfd = pidfd

    def note_killed(self) -> None:
        """Stop charging: how long a killed program takes to exit depends on the machine alone."""
        self._killed_at = min(self._killed_at, _now())

    def note_blocked_by_host(self) -> None:
        """Record that the program had to wait until this process served one of its pipes."""
        self._blocked_by_host = True

    def request_sample(self) -> None:
        """Make the next sample due at once."""
        self._interval = 0.0

    def set_limit(self, limit: float) -> None:
        self._limit = limit
        self._interval = self._plan_interval(self.last_charged)

    def sample_if_due(self, cpu: float) -> float | None:
        """Return the time charged so far, or None if no sample was taken. ``cpu`` is its CPU time."""
        if self.seconds_until_due > 0:
            return None
        init = _read_thread(self._init_pid, self._init_pid)
        if init is None or _read(f"/proc/{self._init_pid}/task/{self._init_pid}/children") is None:
            self.last_charged = self.elapsed  # this kernel cannot tell
            return self.last_charged
        # Before reading: if this process is preempted, the samples must be newer than it, not older.
        now = _now()
        processes = _read_tree(self._init_pid)
        samples = {tid: item for threads in processes.values() for tid, item in threads.items()}
        leader = self._leader or _read_pid(self._pidfd)
        if all(thread.state in b"ZX" for thread in processes.get(leader, {}).values()):
            # It has not started or has exited. In both cases the init knows when.
            is_alive = any(thread.state not in b"ZX" for thread in samples.values())
            if is_alive or init.state in _ACTIVE_STATES or self._missing_since is None:
                self._missing_since = now
            if now - self._missing_since < _MISSING_PROGRAM_SECONDS:
                self._check_progress(now)
                return None
        elif not self._leader:
            self._leader, self._missing_since = leader, None
            age = time.clock_gettime(time.CLOCK_BOOTTIME) - processes[leader][leader].born_at
            self._started_at = self._sampled_at = min(now, max(self._sampled_at, _now() - age))
        if (len(samples) > 1 or self._last_sleep) and leader in processes:
            main = _find_jvm_main_thread(leader, processes[leader]) or leader
            self._track_sleep(main, samples[main], now)
        self._account(samples, cpu, now)
        self._check_progress(now)
        charged = self.last_charged = self._limit_deduction(now)
        self._interval = self._plan_interval(charged)
        return charged

    def finish(self, started_at: float, ended_at: float, leader_active: float, cpu: float) -> float:
        """Return the charged time, given the init's timestamps and the main thread's final activity."""
        was_sampled = bool(self._leader)
        if not was_sampled:
            self._started_at = self._sampled_at = max(self._started_at, min(started_at, _now()))
        ended_at = max(self._sampled_at, min(ended_at, self._killed_at, _now()))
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
        certain = self._charged + (cpu - self._cpu) / len(self._cpus)
        self._charge(interval, activity, cpu - self._cpu)
        self._cpu = cpu
        self._proven_wait = max(self._proven_wait, leader_active - cpu)
        charged = self._limit_deduction(ended_at)
        # Unseen since the last sample, other threads may have waited for a CPU, and the main one for a
        # kernel lock whose holder did.
        saw_all_threads = was_sampled and self._is_single_threaded
        may_have_waited = was_late and not saw_all_threads
        if self._proven_wait > charged:  # the machine is busy
            may_have_waited |= self._was_active or not saw_all_threads
        self.is_undecidable = may_have_waited and certain < self._limit <= charged
        if self._last_sleep and self._last_sleep.earliest_end <= ended_at:
            return max(charged, self._last_sleep.ran + self._last_sleep.min_seconds)
        return charged

    def _track_sleep(self, tid: int, main: _ThreadSample, now: float) -> None:
        """Remember the main thread's last sleep, which the waits of other threads would hide.

        It counts only if it runs to its end. Earlier sleeps may be polls for the other threads, and an idle
        machine would need fewer of those.
        """
        if self._last_sleep and self._last_sleep.ran == main.ran:
            return
        if self._last_sleep and now < self._last_sleep.earliest_end:  # a signal interrupted it
            self._last_sleep = None
        if main.state == b"S" and (request := _read_sleep_request(self._leader, tid)):
            seconds, is_absolute = request
            self._last_sleep = (
                _Sleep(main.ran, seconds - _now(), seconds)
                if is_absolute
                else _Sleep(main.ran, seconds, self._sampled_at + seconds)
            )

    def _account(self, own: dict[int, _ThreadSample], cpu: float, now: float) -> None:
        interval, self._sampled_at = now - self._sampled_at, now
        samples = {**self._read_partner(), **own}
        self._is_single_threaded &= len(samples) <= 1
        previous, self._threads = self._threads, {}
        activity: dict[int, float] = {}
        partner_cpu = 0.0
        for tid, sample in samples.items():
            known = previous.pop(tid, None)
            thread = self._threads[tid] = known or _Thread()
            if tid not in own:
                partner_cpu += min(interval, sample.ran - thread.ran)
            still_waiting = thread.max_unreported_wait if sample.ran == thread.ran else 0.0
            thread.max_unreported_wait = still_waiting + interval if sample.state == b"R" else 0.0
            thread.ran = sample.ran
            activity[tid] = thread.advance(sample.ran + sample.waited, interval)
            if not still_waiting:
                thread.follows_sleep = not self._was_active
            if sample.state == b"D":
                activity[tid] = interval
            if sample.is_ignored:
                activity[tid] = thread.max_unreported_wait = 0.0
                thread.active = sample.ran + sample.waited
            if known is None:  # a partner's thread has a history
                thread.active = max(thread.active, sample.ran + sample.waited)
        activity |= {tid: interval for tid, gone in previous.items() if self._exited_busy(gone)}
        if self._blocked_by_host or self._awaits_end_of_input():
            activity[0], self._blocked_by_host = interval, False
        active_count = sum(seconds > 0 for seconds in activity.values())
        for tid, thread in self._threads.items():
            thread.was_alone = active_count == 1 and activity[tid] > 0
        is_active = any(
            sample.state in _ACTIVE_STATES and not sample.is_ignored for sample in samples.values()
        )
        if is_active and self._was_active:  # in between, it was at most held up by a kernel lock
            activity[-1] = _count_inactive_seconds(activity.values(), interval)
        self._was_active = is_active
        self._charge(interval, list(activity.values()), cpu - self._cpu + partner_cpu)
        self._cpu = cpu
        self._partner_cpu += partner_cpu
        for sample in own.values():
            caused_by_itself = max(0.0, cpu - sample.ran) / len(self._cpus)
            self._proven_wait = max(self._proven_wait, sample.waited - caused_by_itself)
        self._baseline = self._baseline or (now, cpu, _read_idle_seconds())

    def _exited_busy(self, thread: _Thread) -> bool:
        """Return whether a thread that has exited probably waited for a CPU. Its counters are gone."""
        return self._was_busy or thread.max_unreported_wait > 0

    def _charge(self, interval: float, activity: Sequence[float], cpu: float) -> None:
        """Charge an interval in which threads were active for these times, and used ``cpu`` together."""
        refund = sum(seconds for seconds in activity if seconds < 0)
        total = max(
            sum(activity) - refund, cpu
        )  # the CPU time includes processes that no sample saw
        parallelism = min(len(self._cpus), max(1.0, total / interval)) if interval > 0 else 1
        self._was_busy = total > interval / 2
        self._charged += max(0.0, interval - total) - refund + cpu / parallelism

    def _limit_deduction(self, now: float) -> float:
        """Return the charged time, corrected for waits that other programs cannot have caused."""
        elapsed = now - self._started_at
        deduction = max(0.0, elapsed - self._charged)
        if deduction > self._proven_wait:
            deduction = min(deduction, self._max_deduction())
        return elapsed - deduction

    def _max_deduction(self) -> float:
        """Return how long other programs kept its CPUs busy.

        Under a CPU quota, threads wait while CPUs are idle, so a wait that is proven counts too.
        """
        if self._baseline is None:
            return math.inf
        since, cpu_before, idle_before = self._baseline
        cpus = {*self._cpus, *(self._partner._cpus if self._partner else ())}
        idle_now = _read_idle_seconds()
        idle = sum(idle_now.get(cpu, 0.0) - idle_before.get(cpu, 0.0) for cpu in cpus)
        own = self._cpu - cpu_before + self._partner_cpu
        others = max(0.0, len(cpus) * (_now() - since) - idle - own) / len(self._cpus)
        return max(self._proven_wait, since - self._started_at + others)

    def _read_partner(self) -> dict[int, _ThreadSample]:
        if self._partner is None or self._partner._has_ended:
            return {}
        init_pid = self._partner._init_pid
        samples = {
            tid: item for tree in _read_tree(init_pid).values() for tid, item in tree.items()
        }
        init = _read_thread(init_pid, init_pid)  # it starts the partner, and reports its exit
        return {**samples, init_pid: init} if init else samples

    def _awaits_end_of_input(self) -> bool:
        """Return whether the partner has ended, but this process has not closed its end of the pipe yet."""
        if self._partner is None or not self._partner._has_ended:
            return False
        poll = select.poll()
        poll.register(self._partner_pipe, select.POLLHUP)
        return not poll.poll(0)

    def _check_progress(self, now: float) -> None:
        since, charged_before = self._window_start
        if now - since >= STARVATION_WINDOW_SECONDS:
            charged = self._limit_deduction(self._sampled_at)
            self.is_starved |= charged - charged_before < (now - since) * MIN_PROGRESS
            self._window_start = (now, charged)

    def _plan_interval(self, charged: float) -> float:
        interval = (self._limit - charged) / _SAMPLES_PER_REMAINING_TIME
        return min(_MAX_INTERVAL_SECONDS, max(_MIN_INTERVAL_SECONDS, interval))


_meter_by_pipes: dict[frozenset[int], WallMeter] = {}
_pairing_lock = threading.Lock()


def _count_inactive_seconds(activity: Iterable[float], interval: float) -> float:
    return max(0.0, interval - sum(seconds for seconds in activity if seconds > 0))


def _now() -> float:
    return time.monotonic()  # noqa: TID251 - must be the clock of the init's timestamps


def _read(path: str) -> bytes | None:
    """Return a /proc file, or None if its process has exited. Several times faster than ``open``."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            return os.read(fd, 4096)
        finally:
            os.close(fd)
    except OSError:
        return None


def _read_pid(pidfd: int) -> int:
    """Return the pid that a pidfd refers to, or a number below 1 if there is none."""
    info = (_read(f"/proc/self/fdinfo/{pidfd}") if pidfd >= 0 else None) or b""
    return int(info.partition(b"Pid:")[2].partition(b"\n")[0] or 0)


def _read_thread(pid: int, tid: int) -> _ThreadSample | None:
    # The state comes first: a thread that is asleep by then has reported all its waits.
    stat = _read(f"/proc/{pid}/task/{tid}/stat")
    schedstat = _read(f"/proc/{pid}/task/{tid}/schedstat")
    if not stat or not schedstat:
        return None
    name, _, rest = stat.partition(b"(")[2].rpartition(b")")
    fields = rest.split()
    ran, waited, _ = schedstat.split()
    return _ThreadSample(
        fields[0], int(fields[19]) / _TICKS_PER_SECOND, int(ran) / 1e9, int(waited) / 1e9, name
    )


def _read_tree(init_pid: int) -> dict[int, dict[int, _ThreadSample]]:
    """Return the threads of the init's descendants, by pid and thread id."""
    processes: dict[int, dict[int, _ThreadSample]] = {}
    pending = _read_children(init_pid, init_pid)
    for pid in pending:
        try:
            tids = [int(name) for name in os.listdir(f"/proc/{pid}/task")]  # noqa: PTH208 - faster
        except OSError:  # it has exited
            continue
        threads = {tid: sample for tid in tids if (sample := _read_thread(pid, tid))}
        for tid in tids:
            children = _read_children(pid, tid)
            pending += children
            if children and tid in threads and threads[tid].state == b"D":  # vfork can last forever
                threads[tid] = threads[tid]._replace(state=b"S")
        if pid in threads:
            processes[pid] = _ignore_background_threads(pid, threads)
    return processes


def _ignore_background_threads(
    pid: int, threads: dict[int, _ThreadSample]
) -> dict[int, _ThreadSample]:
    """Mark a JVM's background threads as ignored if its main thread sleeps."""
    main = _find_jvm_main_thread(pid, threads)
    if not main or not _read_sleep_request(pid, main):
        return threads
    return {
        tid: thread._replace(is_ignored=thread.name in _BACKGROUND_THREADS)
        for tid, thread in threads.items()
    }


def _find_jvm_main_thread(pid: int, threads: dict[int, _ThreadSample]) -> int | None:
    """Return the thread that runs a JVM's ``main``: the launcher's first, which keeps the process's name."""
    if not any(thread.name in _BACKGROUND_THREADS for thread in threads.values()):
        return None
    name = threads[pid].name
    return next((tid for tid, item in threads.items() if tid != pid and item.name == name), None)


def _read_sleep_request(pid: int, tid: int) -> tuple[float, bool] | None:
    """Return the seconds that a thread sleeps, and whether they are a time of the monotonic clock. None if
    it does not sleep, or may not be inspected.

    The first thread sleeps in ``clock_nanosleep``. Any other is a JVM's, which sleeps on a futex.
    """
    call = (_read(f"/proc/{pid}/task/{tid}/syscall") or b"").split()
    if len(call) > 4 and call[0] in _CLOCK_NANOSLEEP_CALLS:
        clock, flags, address = (int(word, 16) for word in call[1:4])
    elif tid != pid and len(call) > 4 and call[0] in _FUTEX_CALLS and call[2] == _FUTEX_WAIT_UNTIL:
        clock, flags, address = time.CLOCK_MONOTONIC, _TIMER_ABSTIME, int(call[4], 16)
    else:
        return None
    is_absolute = bool(flags & _TIMER_ABSTIME)
    if is_absolute and clock != time.CLOCK_MONOTONIC:
        return None
    try:
        with open(f"/proc/{pid}/mem", "rb", 0) as memory:  # noqa: PTH123 - faster
            seconds, nanos = _TIMESPEC.unpack(os.pread(memory.fileno(), _TIMESPEC.size, address))
    except (OSError, OverflowError, struct.error):
        return None
    return seconds + nanos / 1e9, is_absolute


def _read_children(pid: int, tid: int) -> list[int]:
    return [int(word) for word in (_read(f"/proc/{pid}/task/{tid}/children") or b"").split()]


def _read_idle_seconds() -> dict[int, float]:
    """Return how long each CPU has been idle since boot."""
    with open("/proc/stat", "rb") as file:  # noqa: PTH123 - faster
        rows = [line.split() for line in file if line.startswith(b"cpu")][1:]
    return {int(row[0][3:]): (int(row[4]) + int(row[5])) / _TICKS_PER_SECOND for row in rows}
