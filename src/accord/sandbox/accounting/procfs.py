"""Accounting without cgroups: samples /proc every few milliseconds.

Memory is the sum of the processes' resident memory, excluding files. If that exceeds the limit, it is
measured again with shared pages counted once (PSS).
"""

from __future__ import annotations

import contextlib
import math
import mmap
import os
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from accord.core.model.limits import Limits
from accord.sandbox.accounting.base import Account, Meter, UsageSample, UsageTotal, WriteCounter
from accord.sandbox.guest.process_tree import descendants
from accord.sandbox.uids import act_as_owner
from accord.system.cgroups import read_available_memory

_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
_PRIVATE_MEMORY_FIELDS = ("RssAnon", "VmSwap", "VmPTE")
_PAUSE_TIMEOUT_SECONDS = 0.25
"""How long to wait for a sandbox's processes to stop. A process that waits in vfork() never stops,
and a hostile one can resume itself with a timer.
"""
_PAUSE_POLL_SECONDS = 0.0005
_LOW_MEMORY_BYTES = 384 << 20
"""With less available memory than this, a program must not go on allocating while its PSS is read."""
_HALTED_STATES = frozenset("TtZX")
_VMSTAT_PATH = Path("/proc/vmstat")


class ProcAccounting:
    """Accounting that samples /proc."""

    level = "bwrap+poll"
    counts_all_memory = False

    def __init__(self, fallback_reason: str) -> None:
        self.fallback_reason = fallback_reason

    def create_account(self, name: str, init_pid: int) -> Account:  # noqa: ARG002 - protocol
        return _ProcAccount(init_pid)

    def remove_stale(self) -> None:
        """Do nothing: sandboxes die with the process that started them."""

    def close(self) -> None:
        """Do nothing: there is nothing to remove."""


class _ProcAccount:
    def __init__(self, init_pid: int) -> None:
        self._init_pid = self._root_pid = init_pid
        self._write_counter = WriteCounter(init_pid)

    def create_meter(self, limits: Limits) -> Meter:
        self._write_counter.reset()
        return _ProcMeter(limits, self._root_pid, self._write_counter)

    def set_parent(self, pid: int | None) -> None:
        self._root_pid = pid or self._init_pid
        self._write_counter.close()
        self._write_counter = WriteCounter(self._root_pid)

    def evict_page_cache(self) -> None:
        """Do nothing: without a cgroup, the kernel does not record which cached pages a sandbox has read."""

    def close(self) -> None:
        self._write_counter.close()


class _ProcMeter:
    def __init__(self, limits: Limits, init_pid: int, write_counter: WriteCounter) -> None:
        self._limits = limits
        self._init_pid = init_pid
        self._reaped_cpu_before = self._reaped_cpu()
        self._oom_kills_before = count_oom_kills()
        self._write_counter = write_counter
        self._balancer = CpuBalancer()
        self._peak_memory = 0
        self._last_rss = 0
        self._peak_threads = 0
        self._cpu_by_process: dict[tuple[int, int], float] = {}
        """CPU seconds at the last sample, by (pid, start time)."""
        self._sampled_cpu = 0.0
        """Total CPU seconds observed by the samples."""

    def is_idle(self) -> bool:
        """Return False: only a sample can tell."""
        return False

    def sample(self, file_bytes: int, shm_bytes: int) -> UsageSample:
        # User and system time are each rounded down to ticks, so the difference can be two too high.
        cpu = max(0.0, self._reaped_cpu() - self._reaped_cpu_before - 2 / _TICKS_PER_SECOND)

        threads = 0
        pids = list(descendants(self._init_pid))
        self._balancer.rebalance_if_grown(pids)
        cpu_by_process: dict[tuple[int, int], float] = {}
        for pid in pids:
            stats = _read_process_stats(pid)
            if stats is not None:
                cpu += stats.own_cpu + stats.reaped_cpu
                threads += stats.threads
                cpu_by_process[pid, stats.start_time] = stats.own_cpu
        self._sampled_cpu += sum(
            seconds - self._cpu_by_process.get(process, 0.0)
            for process, seconds in cpu_by_process.items()
        )
        self._cpu_by_process = cpu_by_process

        memory = self._measure_memory(pids, file_bytes, shm_bytes)
        if threads > 1:
            self._balancer.rebalance(pids)

        self._peak_memory = max(self._peak_memory, memory.total)
        self._peak_threads = max(self._peak_threads, threads)
        return UsageSample(
            cpu=max(cpu, self._sampled_cpu),
            memory=memory.total,
            shared_memory=memory.shared,
            processes=threads,
        )

    def _measure_memory(self, pids: Sequence[int], file_bytes: int, shm_bytes: int) -> _Memory:
        """Like ``measure_memory``. Processes that could use up the executor's memory are paused meanwhile."""
        rss = _total_memory(pids, _read_rss, file_bytes, shm_bytes)
        growth = rss.total - self._last_rss
        self._last_rss = rss.total
        if rss.total <= self._limits.memory:
            return rss
        must_pause = len(pids) > 1 and growth > 0 and read_available_memory() < _LOW_MEMORY_BYTES
        with pause_descendants(self._init_pid) if must_pause else contextlib.nullcontext():
            return _total_memory(pids, _read_pss, file_bytes, shm_bytes)

    def finish(self) -> UsageTotal:
        return UsageTotal(
            cpu=None,
            sampled_cpu=self._sampled_cpu,
            peak_memory=self._peak_memory,
            processes=self._peak_threads,
            out_of_memory=False,
            saw_oom_kill=count_oom_kills() > self._oom_kills_before,
            hit_process_limit=self._peak_threads >= self._limits.processes,
            written_bytes=self._write_counter.total(),
        )

    def _reaped_cpu(self) -> float:
        fields = _read_stat(self._init_pid)
        # These fields are cutime and cstime in proc(5).
        return (int(fields[13]) + int(fields[14])) / _TICKS_PER_SECOND if fields else 0.0


def count_oom_kills() -> int:
    """Return how many processes of this machine the kernel has killed for lack of memory; 0 if unknown."""
    try:
        text = _VMSTAT_PATH.read_bytes()
    except OSError:
        return 0
    return int(text.partition(b"\noom_kill ")[2].partition(b"\n")[0] or 0)


@contextlib.contextmanager
def pause_descendants(init_pid: int) -> Iterator[bool]:
    """Stop all descendants of the init within the block. Those that were already stopped stay stopped.

    Yield whether all have stopped in time. One in a long system call may not have.
    """
    paused: dict[int, None] = {}
    deadline = time.monotonic() + _PAUSE_TIMEOUT_SECONDS  # noqa: TID251 - waits for the kernel
    try:
        # Parents stop first and resume last, so that none of them finds a child stopped.
        while running := [pid for pid in descendants(init_pid) if not _is_halted(pid)]:
            for pid in running:
                paused[pid] = None
                _send_signal(pid, signal.SIGSTOP)
            if time.monotonic() > deadline:  # noqa: TID251 - waits for the kernel
                break
            time.sleep(_PAUSE_POLL_SECONDS)  # noqa: TID251 - waits for the kernel
        yield not running
    finally:
        for pid in reversed(paused):
            _send_signal(pid, signal.SIGCONT)


def kill_descendants(init_pid: int) -> None:
    """Kill all descendants of the init, without waiting until it gets a CPU to do that."""
    for pid in list(descendants(init_pid)):
        _send_signal(pid, signal.SIGKILL)


def _is_halted(pid: int) -> bool:
    """Return whether every thread of a process is stopped or has exited."""
    try:
        threads = [_read_stat(int(task.name)) for task in Path(f"/proc/{pid}/task").iterdir()]
    except OSError:  # the process has exited
        return True
    return all(not fields or fields[0] in _HALTED_STATES for fields in threads)


def _send_signal(pid: int, signum: signal.Signals) -> None:
    # The process may have exited or, in an unconfined sandbox, executed a setuid program.
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.kill(pid, signum)


def _read_stat(pid: int) -> list[str] | None:
    """Return the fields of /proc/PID/stat after the name (index 0 is the state), or None if it has exited."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text(errors="replace")
    except OSError:
        return None
    return text.rpartition(")")[2].split()


class _ProcessStats(msgspec.Struct, frozen=True):
    own_cpu: float
    reaped_cpu: float
    """CPU seconds of the children that the process has reaped."""
    threads: int
    start_time: int


def _read_process_stats(pid: int) -> _ProcessStats | None:
    fields = _read_stat(pid)
    if fields is None:
        return None
    user, system, *reaped = map(int, fields[11:15])
    return _ProcessStats(
        (user + system) / _TICKS_PER_SECOND,
        sum(reaped) / _TICKS_PER_SECOND,
        int(fields[17]),
        int(fields[19]),
    )


def measure_memory(pids: Sequence[int], max_bytes: int, file_bytes: int, shm_bytes: int) -> int:
    """Return the processes' memory in bytes. Up to ``max_bytes``, shared pages may count repeatedly."""
    memory = _total_memory(pids, _read_rss, file_bytes, shm_bytes).total
    if memory > max_bytes:
        # RSS overcounts shared pages. PSS is slower to read, so use it only to confirm.
        return _total_memory(pids, _read_pss, file_bytes, shm_bytes).total
    return memory


def measure_cpu_seconds(pids: Iterable[int]) -> float:
    """Return the CPU time of the processes and of the children that they have reaped."""
    return sum(
        stats.own_cpu + stats.reaped_cpu for stats in map(_read_process_stats, pids) if stats
    )


class _Memory(NamedTuple):
    """In bytes, like ``memory`` and ``shared_memory`` of a ``UsageSample``."""

    total: int
    shared: int


def _total_memory(
    pids: Iterable[int],
    read_memory: Callable[[int], tuple[int, int]],
    file_bytes: int,
    shm_bytes: int,
) -> _Memory:
    """Return the processes' memory, including ``shm_bytes`` in /dev/shm but not other mapped files."""
    usages = [read_memory(pid) for pid in pids]
    mapped = sum(shared_mapped for _, shared_mapped in usages)
    shared = max(0, mapped - file_bytes - shm_bytes)
    return _Memory(sum(private for private, _ in usages) + shm_bytes + shared, shared)


def _read_rss(pid: int) -> tuple[int, int]:
    """Return a process's (private, mapped shared) memory in bytes."""
    sizes = _read_memory_fields(f"/proc/{pid}/status")
    if "RssAnon" not in sizes:  # gVisor reports only the total
        return sizes.get("VmRSS", 0), 0
    return sum(sizes.get(name, 0) for name in _PRIVATE_MEMORY_FIELDS), sizes.get("RssShmem", 0)


def _read_pss(pid: int) -> tuple[int, int]:
    """Return a process's (private, shared) memory in bytes, with shared pages divided among the
    processes that map them.
    """
    with act_as_owner(pid):
        rollup = _read_memory_fields(f"/proc/{pid}/smaps_rollup")
    if "Pss_Anon" not in rollup:  # the process is not dumpable, or has exited
        return _read_rss(pid)
    status = _read_memory_fields(f"/proc/{pid}/status")
    private = rollup["Pss_Anon"] + sum(status.get(name, 0) for name in _PRIVATE_MEMORY_FIELDS[1:])
    return private, rollup["Pss_Shmem"]


def _read_memory_fields(path: str) -> dict[str, int]:
    """Return the sizes in a /proc file, in bytes by name; empty if it cannot be read."""
    try:
        lines = Path(path).read_text(errors="replace").splitlines()
    except OSError:
        return {}
    return {
        line[: line.index(":")]: int(line.split()[-2]) * 1024
        for line in lines
        if line.endswith(" kB") and not line.startswith("Name:")  # set by the program
    }


_WEIGHT_RATIO_PER_NICE = 1.25
"""Each nice level divides a thread's scheduler weight by this factor."""
_MAX_NICE = 19
_SAMPLES_PER_REBALANCE = 5
"""Threads are reniced only once per this many samples, because that costs more than a sample."""


class CpuBalancer:
    """Renices a command's running threads, so that together they get the CPU share of one."""

    def __init__(self) -> None:
        self._samples = 0
        self._balanced_processes = 1
        self._applied_nice: dict[tuple[Callable[[int, int], None], int], int] = {}

    def rebalance(self, pids: Sequence[int]) -> None:
        self._samples += 1
        if not self._samples % _SAMPLES_PER_REBALANCE:
            self._rebalance_now(pids)

    def rebalance_if_grown(self, pids: Sequence[int]) -> None:
        """Rebalance at once after a burst of forks, which would otherwise keep the sampler from its CPU."""
        if len(pids) > 2 * self._balanced_processes + 2:
            self._rebalance_now(pids)

    def _rebalance_now(self, pids: Sequence[int]) -> None:
        self._balanced_processes = len(pids)
        session_by_thread = dict(thread for pid in pids for thread in _running_threads(pid))
        self._renice_all(_renice_thread, {tid: tid for tid in session_by_thread})
        self._renice_all(
            _renice_autogroup, {session: tid for tid, session in session_by_thread.items()}
        )

    def _renice_all(
        self, set_nice: Callable[[int, int], None], tid_by_key: Mapping[int, int]
    ) -> None:
        nice = fair_niceness(len(tid_by_key))
        for key, tid in tid_by_key.items():
            if self._applied_nice.get((set_nice, key), 0) < nice:
                try:
                    with act_as_owner(tid):
                        set_nice(tid, nice)
                except OSError:
                    # The process has exited, or the kernel rate-limited us; retry next time.
                    continue
                self._applied_nice[set_nice, key] = nice


def fair_niceness(threads: int) -> int:
    """Return the nice value at which this many threads together weigh as much as one."""
    return min(_MAX_NICE, round(math.log(max(1, threads), _WEIGHT_RATIO_PER_NICE)))


def _renice_thread(tid: int, nice: int) -> None:
    os.setpriority(os.PRIO_PROCESS, tid, nice)


def _renice_autogroup(tid: int, nice: int) -> None:
    path = Path(f"/proc/{tid}/autogroup")
    if path.exists():
        path.write_text(str(nice))


def _running_threads(pid: int) -> Iterator[tuple[int, int]]:
    """Yield (thread id, session id) for each runnable thread."""
    try:
        for task in Path(f"/proc/{pid}/task").iterdir():
            fields = (task / "stat").read_text(errors="replace").rpartition(")")[2].split()
            if fields[0] == "R":
                yield int(task.name), int(fields[3])
    except OSError:  # the process has exited
        return


class CpuAllocator:
    """Distributes this machine's CPUs among the running commands, also those of forked processes.

    Each of up to ``processes`` processes marks the CPUs that it uses in its own column of a shared table.
    There is no lock between them, which a process could hold when it is killed.
    """

    def __init__(self, processes: int = 1) -> None:
        self._lock = threading.Lock()
        allowed = os.sched_getaffinity(0)
        # Rotate by pid, so that executors on the same machine start with different CPUs.
        self._cpus = sorted(allowed, key=lambda cpu: (cpu + os.getpid()) % len(allowed))
        self._rows = {cpu: number * processes for number, cpu in enumerate(self._cpus)}
        self._row_length = processes
        self._commands = mmap.mmap(-1, len(allowed) * processes)
        """One byte for each CPU and process: the number of its commands on that CPU."""
        self._column = 0

    def select_process(self, number: int) -> None:
        """Act as process ``number`` from now on, and clear the CPUs that an earlier process with this
        number had marked.
        """
        self._column = number
        for row in self._rows.values():
            self._commands[row + number] = 0
        # Processes that choose at the same moment then choose different CPUs.
        start = number * max(1, len(self._cpus) // self._row_length) % len(self._cpus)
        self._cpus = self._cpus[start:] + self._cpus[:start]

    def acquire(self, init_pid: int, count: int, current: Sequence[int] = ()) -> list[int]:
        """Pin the init, and so its future children, to ``count`` CPUs (0: all), and return them.

        The least loaded CPUs are chosen. Ties go to the ``current`` ones, to which it is pinned already.
        """
        with self._lock:
            if count and len(current) == count and not any(map(self._load, current)):
                chosen = list(current)
            else:
                chosen = sorted(dict.fromkeys((*current, *self._cpus)), key=self._load)
                chosen = chosen[: count or None]
            self._add(chosen, 1)
        if chosen != list(current):
            _set_affinity(init_pid, chosen)
        return chosen

    def release(self, cpus: Sequence[int]) -> None:
        with self._lock:
            self._add(cpus, -1)

    def _load(self, cpu: int) -> int:
        """Return the commands of this process on a CPU, plus the other processes that use it."""
        row = self._commands[self._rows[cpu] : self._rows[cpu] + self._row_length]
        return len(row) - row.count(0) + max(0, row[self._column] - 1)

    def _add(self, cpus: Sequence[int], change: int) -> None:
        for cpu in cpus:
            index = self._rows[cpu] + self._column
            self._commands[index] = min(255, max(0, self._commands[index] + change))


def _set_affinity(init_pid: int, cpus: list[int]) -> None:
    # If the init has exited, the next request to it reports that. If the machine forbids pinning, programs
    # use all CPUs, and their limits still hold.
    with act_as_owner(init_pid), contextlib.suppress(OSError):
        try:
            os.sched_setaffinity(init_pid, cpus)
        except OSError:  # the executor may have lost these CPUs since it started
            os.sched_setaffinity(init_pid, os.sched_getaffinity(0))
