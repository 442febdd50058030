"""Reads from /proc what a sandbox's threads are doing. Times are in seconds.

wall_time.py and sleeps.py use these samples to tell a program's own waits from waits for a busy
CPU.
"""

from __future__ import annotations

import os
import struct
import time

import msgspec

from accord.sandbox.uids import act_as_owner
from accord.system.syscall_numbers import SYSCALL_NUMBERS

_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
JVM_BACKGROUND_THREADS = frozenset(
    {
        b"C1 CompilerThre",
        b"C2 CompilerThre",
        b"Sweeper thread",
        b"VM Periodic Tas",
        b"Monitor Deflati",
    }
)
"""The names of JVM threads that work while the main thread sleeps. On a busy machine their waits
for a CPU would hide that sleep.
"""
_TIMED_CALLS = {
    "nanosleep": (0, "timespec"),
    "clock_nanosleep": (2, "timespec"),
    "futex": (3, "timespec"),
    "poll": (2, "milliseconds"),
    "ppoll": (2, "timespec"),
    "select": (4, "timeval"),
    "pselect6": (4, "timespec"),
    "epoll_wait": (3, "milliseconds"),
    "epoll_pwait": (3, "milliseconds"),
    "epoll_pwait2": (3, "timespec"),
}
"""The position and the type of each system call's timeout argument."""
_CALLS_BY_NUMBER = {
    b"%d" % SYSCALL_NUMBERS[name]: name for name in _TIMED_CALLS if name in SYSCALL_NUMBERS
}
_TIMER_ABSTIME = 1
_FUTEX_WAIT = 0
_FUTEX_COMMAND_MASK = 0x7F
_FUTEX_CLOCK_REALTIME = 0x100
_SECONDS_AND_FRACTION = struct.Struct("qq")


class ThreadSample(msgspec.Struct, frozen=True):
    """One thread, as the scheduler saw it no later than ``read_at``."""

    pid: int
    tid: int
    name: bytes
    state: bytes
    born_at: float
    """When the thread started, in seconds since boot."""
    ran: float
    """The seconds that the thread has spent on a CPU."""
    waited: float
    """The seconds that the thread has spent in the run queue. The kernel adds a wait only once it
    is over.
    """
    slice_count: int
    """How often the thread has got a CPU."""
    read_at: float
    is_ignored: bool = False
    """True for a JVM's background thread whose activity does not count as the program's."""

    @property
    def is_active(self) -> bool:
        """True if the thread is runnable, or waits for a kernel lock or a disk, which other
        programs hold up.
        """
        return self.state in b"RD"


class Timeout(msgspec.Struct, frozen=True):
    """The timeout of the system call in which a thread is blocked."""

    seconds: float
    is_absolute: bool = False
    """True if ``seconds`` is a time of the monotonic clock."""
    is_sleep: bool = False
    """True if only a signal can end the call sooner."""


def read_clock() -> float:
    """Return the time of the monotonic clock."""
    return time.monotonic()  # noqa: TID251 - must be the clock of the init's timestamps


def can_list_children(pid: int) -> bool:
    """Return whether the kernel has what ``read_tree`` needs (CONFIG_PROC_CHILDREN)."""
    return _read(f"/proc/{pid}/task/{pid}/children") is not None


def read_pid(pidfd: int) -> int:
    """Return the pid that a pidfd refers to, or a number below 1 if there is none."""
    info = (_read(f"/proc/self/fdinfo/{pidfd}") if pidfd >= 0 else None) or b""
    return int(info.partition(b"Pid:")[2].partition(b"\n")[0] or 0)


def read_thread(pid: int, tid: int) -> ThreadSample | None:
    """Return a sample of one thread, or None if the thread has exited, or the kernel has no schedstat."""
    # The state is read first: a thread that is asleep by then has reported all its waits.
    stat = _read(f"/proc/{pid}/task/{tid}/stat")
    schedstat = _read(f"/proc/{pid}/task/{tid}/schedstat")
    if not stat or not schedstat:
        return None
    name, _, rest = stat.partition(b"(")[2].rpartition(b")")
    fields = rest.split()
    born_at = int(fields[19]) / _TICKS_PER_SECOND
    ran, waited, slice_count = map(int, schedstat.split())
    return ThreadSample(
        pid, tid, name, fields[0], born_at, ran / 1e9, waited / 1e9, slice_count, read_clock()
    )


def read_own_active_seconds() -> float:
    """Return how long the calling thread has run or waited for a CPU; 0 if the kernel has no schedstat."""
    return sum(map(int, (_read("/proc/thread-self/schedstat") or b"").split()[:2])) / 1e9


def read_tree(init_pid: int) -> dict[int, dict[int, ThreadSample]]:
    """Return the threads of all descendants of the sandbox's first process, by pid and thread id."""
    processes: dict[int, dict[int, ThreadSample]] = {}
    pending = _read_children(init_pid, init_pid)
    for pid in pending:
        try:
            tids = [int(name) for name in os.listdir(f"/proc/{pid}/task")]  # noqa: PTH208 - faster
        except OSError:  # the process has exited
            continue
        threads = {tid: sample for tid in tids if (sample := read_thread(pid, tid))}
        for tid in tids:
            children = _read_children(pid, tid)
            pending += children
            if children and tid in threads and threads[tid].state == b"D":  # vfork can last forever
                threads[tid] = msgspec.structs.replace(threads[tid], state=b"S")
        if pid in threads:
            processes[pid] = _ignore_background_threads(pid, threads)
    return processes


def find_jvm_main_thread(pid: int, threads: dict[int, ThreadSample]) -> int | None:
    """Return the thread that runs a JVM's ``main``: the launcher's first, which keeps the process's name."""
    if not any(thread.name in JVM_BACKGROUND_THREADS for thread in threads.values()):
        return None
    name = threads[pid].name
    return next((tid for tid, item in threads.items() if tid != pid and item.name == name), None)


def read_timeout(thread: ThreadSample) -> Timeout | None:
    """Return the timeout of the system call in which a thread is blocked.

    Return None if the thread waits without a timeout, has run since the sample, or may not be
    inspected.
    """
    if thread.state != b"S":
        return None
    with act_as_owner(thread.pid):
        call = _read(f"/proc/{thread.pid}/task/{thread.tid}/syscall") or b"running"
        number, *words = call.split()
        if number not in _CALLS_BY_NUMBER:
            return None
        timeout = _decode_timeout(thread.pid, _CALLS_BY_NUMBER[number], [int(w, 16) for w in words])
    again = timeout and read_thread(thread.pid, thread.tid)
    return timeout if again and again.slice_count == thread.slice_count else None


def read_idle_seconds() -> dict[int, float]:
    """Return how long each CPU has been idle since boot."""
    with open("/proc/stat", "rb") as file:  # noqa: PTH123 - faster
        rows = [line.split() for line in file if line.startswith(b"cpu")][1:]
    return {int(row[0][3:]): (int(row[4]) + int(row[5])) / _TICKS_PER_SECOND for row in rows}


def _decode_timeout(pid: int, call: str, arguments: list[int]) -> Timeout | None:
    position, kind = _TIMED_CALLS[call]
    if kind == "milliseconds":  # a C int; negative means none
        milliseconds = arguments[position] & 0xFFFF_FFFF
        return Timeout(milliseconds / 1e3) if milliseconds < 1 << 31 else None

    clock = None
    if call == "clock_nanosleep" and arguments[1] & _TIMER_ABSTIME:
        clock = arguments[0]
    elif call == "futex" and arguments[1] & _FUTEX_COMMAND_MASK != _FUTEX_WAIT:
        is_realtime = arguments[1] & _FUTEX_CLOCK_REALTIME
        clock = time.CLOCK_REALTIME if is_realtime else time.CLOCK_MONOTONIC
    if not arguments[position] or clock not in (None, time.CLOCK_MONOTONIC, time.CLOCK_REALTIME):
        return None

    try:
        with open(f"/proc/{pid}/mem", "rb", 0) as memory:  # noqa: PTH123 - faster
            data = os.pread(memory.fileno(), _SECONDS_AND_FRACTION.size, arguments[position])
        whole, fraction = _SECONDS_AND_FRACTION.unpack(data)
    except (OSError, OverflowError, struct.error):
        return None

    seconds = whole + fraction / (1e6 if kind == "timeval" else 1e9)
    if clock == time.CLOCK_REALTIME:
        seconds += read_clock() - time.clock_gettime(clock)
    return Timeout(seconds, is_absolute=clock is not None, is_sleep=call.endswith("nanosleep"))


def _ignore_background_threads(
    pid: int, threads: dict[int, ThreadSample]
) -> dict[int, ThreadSample]:
    """Mark a JVM's background threads as ignored if its main thread sleeps."""
    main = find_jvm_main_thread(pid, threads)
    if not main or not read_timeout(threads[main]):
        return threads
    return {
        tid: msgspec.structs.replace(thread, is_ignored=thread.name in JVM_BACKGROUND_THREADS)
        for tid, thread in threads.items()
    }


def _read_children(pid: int, tid: int) -> list[int]:
    return [int(word) for word in (_read(f"/proc/{pid}/task/{tid}/children") or b"").split()]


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
