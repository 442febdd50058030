"""Accounting with cgroups: the kernel counts the memory, processes and CPU time of a whole process tree.

Each sandbox has its own cgroup. Moving a process can take 20 ms, so only the init is moved, once, and a
command's usage is the difference between counter readings. The hard memory limit includes the disk limit,
because tmpfs files count as memory; samples enforce the exact limit. hierarchy.py finds the parent cgroup.
"""

from __future__ import annotations

import abc
import contextlib
import os
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB, Limits
from accord.ports.clock import Clock
from accord.sandbox.accounting.base import Account, Meter, UsageSample, UsageTotal, WriteCounter
from accord.sandbox.accounting.hierarchy import (
    CGROUP_PREFIX,
    CgroupUnavailable,
    acquire_v2_base,
    find_v1_base,
    pid_namespace,
    process_start_time,
    unique_process_name,
)
from accord.system import proc_self

_MEMORY_SLACK_BYTES = 64 * MIB
"""Headroom for files that exceed the disk limit before the next sample notices."""
_UNLIMITED = 1 << 62
_MAX_CONTROL_FILE_BYTES = 16 << 10
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_HUGE_PAGE_BYTES = _PAGE_BYTES // 8 * _PAGE_BYTES
_IDLE_INIT_CPU_SECONDS = 0.0003
"""An init that used less CPU time than this between two commands still has the same memory usage."""
_DEFAULT_CPU_SHARES = "1024"
_DEFAULT_CPU_WEIGHT = "100"
"""The kernel's default CPU weights for cgroup v1 and v2. They are set explicitly, so that all
sandboxes weigh the same whatever the parent has.
"""
_MAX_REMOVE_ATTEMPTS = 100
_REMOVE_RETRY_SECONDS = 0.005
_V1_CONTROLLERS = ("memory", "pids", "cpuacct")
_CPU_CONTROLLER = "cpu"
"""The cgroup controller that divides CPU time evenly between cgroups, however many processes each has."""


class _Cgroup:
    """Creates a cgroup directory, and keeps its control files open between samples."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._fds: dict[str, int] = {}
        path.mkdir()

    def write(self, name: str, value: str) -> None:
        (self.path / name).write_text(value)

    def reset(self, name: str) -> None:
        """Reset a peak counter. It must not have been read before the first reset."""
        os.pwrite(self._cached_fd(name, os.O_RDWR), b"0", 0)

    def reclaim(self, size: int) -> None:
        """Reclaim up to ``size`` bytes (v2). Raises FileNotFoundError before Linux 5.19."""
        with contextlib.suppress(BlockingIOError):  # there was less to reclaim
            os.write(self._cached_fd("memory.reclaim", os.O_WRONLY), b"%d" % size)

    def write_if_exists(self, name: str, value: str) -> None:
        """Write a control file that some kernels lack (no swap, or another version)."""
        if (self.path / name).exists():
            self.write(name, value)

    def _cached_fd(self, name: str, flags: int) -> int:
        fd = self._fds.get(name)
        if fd is None:
            fd = self._fds[name] = os.open(self.path / name, flags | os.O_CLOEXEC)
        return fd

    def _read(self, name: str) -> bytes:
        return os.pread(
            self._fds.get(name) or self._cached_fd(name, os.O_RDONLY), _MAX_CONTROL_FILE_BYTES, 0
        )

    def read_int(self, name: str, default: int = 0) -> int:
        """Return the integer in a control file, or ``default`` if this kernel lacks the file."""
        try:
            return int(self._read(name))
        except (FileNotFoundError, ValueError):
            return default

    def read_field(self, name: str, key: str) -> int:
        """Return one value of a flat-keyed control file; 0 if the key or the file is missing."""
        try:
            return _parse_field(b"\n" + self._read(name), key)
        except FileNotFoundError:
            return 0

    def read_fields(self, name: str, *keys: str) -> tuple[int, ...]:
        """Return several values of a flat-keyed control file; 0 for a missing key."""
        text = b"\n" + self._read(name)
        return tuple(_parse_field(text, key) for key in keys)

    def close(self) -> None:
        for fd in self._fds.values():
            os.close(fd)
        self._fds.clear()


def _parse_field(text: bytes, key: str) -> int:
    return int(text.partition(b"\n%s " % key.encode())[2].partition(b"\n")[0] or 0)


class CgroupManager:
    """The base of v1 and v2 accounting. Creates and removes cgroups, including those left by a dead
    executor.
    """

    level = ""
    fallback_reason = ""
    counts_all_memory = True

    def __init__(self, clock: Clock, bases: Sequence[Path]) -> None:
        self._clock = clock
        self.bases = bases
        self._retry_condition = threading.Condition()
        self.remove_stale()

    def remove_stale(self) -> None:
        for group in self._stale_groups():
            # The cgroups of containers are nested. The walk skips those that another slot has just removed.
            for directory, _, _ in os.walk(group, topdown=False):
                path = Path(directory)
                _kill_all(path)
                self.remove_dir(path)

    def _stale_groups(self) -> Iterator[Path]:
        for base in self.bases:
            for group in base.glob(f"{CGROUP_PREFIX}{pid_namespace()}-*-*-*"):
                pid, started = group.name.split("-")[2:4]
                # Comparing start times also detects a reused pid.
                if process_start_time(int(pid) if pid.isdigit() else 0) != started:
                    yield group

    def create_groups(self, name: str) -> list[_Cgroup]:
        created: list[_Cgroup] = []
        owner = unique_process_name()  # not cached: slot workers inherit this object
        try:
            for base in self.bases:
                created.append(_Cgroup(base / f"{CGROUP_PREFIX}{owner}-{name}"))
        except OSError as error:
            self.remove_groups(created)
            raise SandboxError(f"Cannot create a cgroup: {error.strerror}.") from error
        return created

    def remove_groups(self, groups: Sequence[_Cgroup]) -> None:
        """Remove the cgroups, retrying briefly: the kernel may take a moment to see them as empty."""
        for group in groups:
            group.close()
            self.remove_dir(group.path)

    def remove_dir(self, path: Path) -> None:
        for _ in range(_MAX_REMOVE_ATTEMPTS):
            try:
                path.rmdir()
            except FileNotFoundError:
                return
            except OSError:
                with self._retry_condition:
                    self._clock.wait(self._retry_condition, _REMOVE_RETRY_SECONDS)
            else:
                return
        # Give up. The next executor to start removes stale cgroups.

    def close(self) -> None:
        """Do nothing: each account removes its own cgroups."""


class CgroupV1(CgroupManager):
    """cgroup v1: one hierarchy each for memory, pids and cpuacct, plus cpu if it is mounted separately."""

    level = "bwrap+cgv1"
    fallback_reason = "this machine uses cgroup v1"

    def __init__(
        self, clock: Clock, proc_mounts: Sequence[str], proc_cgroup: Sequence[str]
    ) -> None:
        bases = [
            find_v1_base(controller, proc_mounts, proc_cgroup) for controller in _V1_CONTROLLERS
        ]
        try:
            cpu_base = find_v1_base(_CPU_CONTROLLER, proc_mounts, proc_cgroup)
        except CgroupUnavailable as error:
            self.fallback_reason += f"; slots may get different shares of the CPU, because {error}"
        else:
            if not cpu_base.samefile(bases[-1]):  # usually co-mounted with cpuacct
                bases.append(cpu_base)
        super().__init__(clock, bases)

    def create_account(self, name: str, init_pid: int) -> Account:
        return _V1Account(self, self.create_groups(name), init_pid)


class CgroupV2(CgroupManager):
    """cgroup v2: a single hierarchy, of which ``base`` is delegated to this process."""

    level = "bwrap+cgv2"

    def __init__(self, clock: Clock, base: Path) -> None:
        if _CPU_CONTROLLER not in (base / "cgroup.subtree_control").read_text().split():
            self.fallback_reason = (
                "slots may get different shares of the CPU, because cgroup v2 has no cpu "
                "controller here"
            )
        super().__init__(clock, [base])

    def create_account(self, name: str, init_pid: int) -> Account:
        return _V2Account(self, self.create_groups(name), init_pid)


class _CgroupAccount(abc.ABC):
    """Measures one sandbox through its cgroups, and also acts as each command's meter.

    The cgroups contain the init, and are reused between commands.
    """

    def __init__(self, manager: CgroupManager, groups: list[_Cgroup], init_pid: int) -> None:
        self._manager = manager
        self._groups = groups
        # With v2, all three are the same cgroup.
        self._memory, self._pids, self._cpu = (groups * 3)[:3]
        self._memory_limit = self._hard_memory_limit = _UNLIMITED
        self._init_pid = init_pid
        self._write_counter = WriteCounter(init_pid)
        self._own_processes = 1
        """The init, and a prepared parent if there is one. They are in the cgroup too."""
        self._max_pids = _UNLIMITED
        self._is_baseline_stale = False
        self._peak_memory = 0
        self._peak_processes = 0
        """The highest memory use and process count sampled during the current command."""
        self._cpu_now = 0.0
        self._cpu_before = 0.0
        self._memory_before = 0
        self._oom_kills_before = 0
        self._refused_forks_before = 0
        self._pids_peak_before = 0
        """The cgroup's counters of OOM kills, refused forks and peak processes after the last command.

        They are the baseline for the next command. They need not be read again before it, because
        only the init runs in between, and the sandbox ends if the init is killed or cannot fork.
        """
        try:
            self._configure()
            for group in groups:
                group.write("cgroup.procs", str(init_pid))
        except OSError as error:
            self.close()
            raise SandboxError(f"Cannot set up a cgroup: {error.strerror}.") from error

    def create_meter(self, limits: Limits) -> Meter:
        hard_limit = limits.memory + limits.disk + _MEMORY_SLACK_BYTES
        try:
            if self._hard_memory_limit != hard_limit:
                self._set_hard_memory_limit(hard_limit)
                self._hard_memory_limit = hard_limit
            if self._max_pids != (max_pids := limits.processes + self._own_processes):
                self._pids.write("pids.max", str(max_pids))
                self._max_pids = max_pids
            self._reset_peak_memory()
        except OSError as error:
            raise SandboxError(f"Cannot set up a cgroup: {error.strerror}.") from error

        self._write_counter.reset()
        self._memory_limit = limits.memory
        self._peak_memory = 0
        self._peak_processes = self._own_processes

        if self._read_cpu_seconds() > _IDLE_INIT_CPU_SECONDS or self._is_baseline_stale:
            self._is_baseline_stale = False
            self._memory_before = self._read_memory()[0]
            self._pids_peak_before = self._pids.read_int("pids.peak")
        self._cpu_before = self._cpu_now
        return self

    def set_parent(self, pid: int | None) -> None:
        self._write_counter.close()
        self._write_counter = WriteCounter(pid or self._init_pid)
        self._own_processes = 2 if pid else 1
        self._is_baseline_stale = True

    def is_idle(self) -> bool:
        return self._read_total_cpu_seconds() == self._cpu_now

    def sample(self, file_bytes: int, shm_bytes: int) -> UsageSample:  # noqa: ARG002
        cpu = self._read_cpu_seconds()  # read first, so that ``is_idle`` misses no later change
        private, shmem = self._read_memory()
        shared = max(0, shmem - file_bytes)
        memory = self._add_kernel_memory(max(0, private - self._memory_before) + shared)
        self._peak_memory = max(self._peak_memory, memory)

        # The kernel counts a fork before it refuses it, so the counter can briefly exceed the limit.
        processes = min(self._pids.read_int("pids.current"), self._max_pids)
        self._peak_processes = max(self._peak_processes, processes)
        return UsageSample(
            cpu=cpu,
            memory=memory,
            shared_memory=shared,
            processes=processes - self._own_processes,
            out_of_memory=self._read_oom_kills() > self._oom_kills_before,
        )

    def finish(self) -> UsageTotal:
        oom_kills = self._read_oom_kills()
        pids_peak = self._pids.read_int("pids.peak")
        refused = self._refused_forks_before
        # Count refused forks only if the command reached the limit, or the kernel has no pids.peak.
        if not 0 < pids_peak < self._max_pids:
            refused = self._pids.read_field("pids.events", "max")

        peak_memory, max_peak_memory = self._read_peak_memory()
        total = UsageTotal(
            cpu=self._read_cpu_seconds(),
            peak_memory=max(self._peak_memory, peak_memory),
            max_peak_memory=max_peak_memory,
            processes=max(
                1,
                (pids_peak if pids_peak > self._pids_peak_before else self._peak_processes)
                - self._own_processes,
            ),
            out_of_memory=oom_kills > self._oom_kills_before,
            hit_process_limit=refused > self._refused_forks_before,
            written_bytes=self._write_counter.total(),
        )

        self._oom_kills_before = oom_kills
        self._pids_peak_before = pids_peak
        self._refused_forks_before = refused
        self._cpu_before = self._cpu_now

        if total.out_of_memory and not (
            self._reached_hard_memory_limit() or self._peak_memory > self._memory_limit
        ):
            raise SandboxError(
                "The executor's machine or cgroup ran out of memory, and the kernel killed a program that "
                "was within its limit. Give the executor more memory or fewer slots."
            )
        return total

    def close(self) -> None:
        self._write_counter.close()
        groups, self._groups = self._groups, []
        self._manager.remove_groups(groups)

    def _read_cpu_seconds(self) -> float:
        self._cpu_now = self._read_total_cpu_seconds()
        return self._cpu_now - self._cpu_before

    def _add_kernel_memory(self, memory: int) -> int:
        """Add the kernel memory that ``_read_memory`` leaves out, which by default is none."""
        return memory

    @abc.abstractmethod
    def evict_page_cache(self) -> None: ...

    @abc.abstractmethod
    def _configure(self) -> None:
        """Write the settings that are the same for every command."""

    @abc.abstractmethod
    def _set_hard_memory_limit(self, limit: int) -> None: ...

    @abc.abstractmethod
    def _reached_hard_memory_limit(self) -> bool:
        """Return whether this cgroup's own limit caused the command's OOM kill. Called once per kill."""

    @abc.abstractmethod
    def _reset_peak_memory(self) -> None: ...

    @abc.abstractmethod
    def _read_peak_memory(self) -> tuple[int, int]:
        """Return the peak memory and an upper bound on it (0 if none is needed), in bytes, from the
        kernel's counters alone.

        Memory still charged after the exit (files, cache, the init) was not the program's.
        """

    @abc.abstractmethod
    def _read_memory(self) -> tuple[int, ...]:
        """Return (private bytes that cannot be reclaimed, tmpfs and shared memory bytes)."""

    @abc.abstractmethod
    def _read_total_cpu_seconds(self) -> float: ...

    @abc.abstractmethod
    def _read_oom_kills(self) -> int: ...


class _V1Account(_CgroupAccount):
    def evict_page_cache(self) -> None:
        self._memory.write("memory.force_empty", "0")

    def _configure(self) -> None:
        self._memory.write_if_exists("memory.swappiness", "0")
        # TCP and UDP buffers are counted only once a limit is set.
        self._memory.write_if_exists("memory.kmem.tcp.limit_in_bytes", "-1")
        self._groups[-1].write_if_exists("cpu.shares", _DEFAULT_CPU_SHARES)

    def _set_hard_memory_limit(self, limit: int) -> None:
        writes = [self._memory.write, self._memory.write_if_exists]
        names = ["memory.limit_in_bytes", "memory.memsw.limit_in_bytes"]
        steps = list(zip(writes, names, strict=True))
        for write, name in steps if limit < self._hard_memory_limit else reversed(steps):
            write(name, str(limit))  # order matters: the limit must never exceed the memsw limit

    def _reached_hard_memory_limit(self) -> bool:
        # Allow a margin, because the allocation that failed is not included in the peak.
        return self._memory.read_int("memory.max_usage_in_bytes") > self._hard_memory_limit - MIB

    def _reset_peak_memory(self) -> None:
        self._memory.reset("memory.max_usage_in_bytes")

    def _read_peak_memory(self) -> tuple[int, int]:
        residual = self._memory.read_int("memory.usage_in_bytes")
        return self._memory.read_int("memory.max_usage_in_bytes") - residual, 0

    def _read_memory(self) -> tuple[int, ...]:
        return self._memory.read_fields("memory.stat", "rss", "shmem")

    def _add_kernel_memory(self, memory: int) -> int:
        """Add the buffers of sockets, and other kernel memory if that decides the verdict. cgroup v1
        counts the kernel's caches as kernel memory, so they are dropped first.
        """
        memory += self._memory.read_int("memory.kmem.tcp.usage_in_bytes")
        if memory > self._memory_limit or memory + self._read_kernel_memory() <= self._memory_limit:
            return memory
        self.evict_page_cache()
        return memory + self._read_kernel_memory()

    def _read_kernel_memory(self) -> int:
        return self._memory.read_int("memory.kmem.usage_in_bytes")

    def _read_total_cpu_seconds(self) -> float:
        return self._cpu.read_int("cpuacct.usage") / 1e9

    def _read_oom_kills(self) -> int:
        return self._memory.read_field("memory.oom_control", "oom_kill")


class _V2Account(_CgroupAccount):
    _can_reset_peak = True
    _peak_before = 0
    _touched_before = 0
    _own_ooms_before = 0

    def evict_page_cache(self) -> None:
        try:
            self._memory.reclaim(self._memory.read_int("memory.current"))
        except FileNotFoundError:
            try:
                self._memory.write("memory.high", "0")  # unlike memory.max, it kills nothing
            finally:
                self._memory.write("memory.high", "max")

    def _configure(self) -> None:
        self._memory.write_if_exists("memory.swap.max", "0")
        self._cpu.write_if_exists("cpu.weight", _DEFAULT_CPU_WEIGHT)
        try:
            self._memory.reset("memory.peak")
        except OSError:  # read-only before Linux 6.12, and missing before 5.19
            self._can_reset_peak = False

    def _set_hard_memory_limit(self, limit: int) -> None:
        self._memory.write("memory.max", str(limit))

    def _reached_hard_memory_limit(self) -> bool:
        # "oom" is counted in the cgroup whose limit was reached, "oom_kill" in the victim's.
        before = self._own_ooms_before
        self._own_ooms_before = self._memory.read_field("memory.events", "oom")
        return self._own_ooms_before > before

    def _reset_peak_memory(self) -> None:
        if self._can_reset_peak:
            self._memory.reset("memory.peak")
        else:
            self._peak_before = self._memory.read_int("memory.peak")
            self._touched_before = self._read_touched_bytes()

    def _read_peak_memory(self) -> tuple[int, int]:
        peak = self._memory.read_int("memory.peak")
        if peak > self._peak_before:
            return peak - self._memory.read_int("memory.current"), 0
        # The peak counter cannot be reset, and still shows an earlier command's peak. The pages
        # that this command faulted in are an upper bound for its own.
        return 0, self._read_touched_bytes() - self._touched_before

    def _read_touched_bytes(self) -> int:
        """Return the size of all pages that have ever been faulted in."""
        faults, huge_faults = self._memory.read_fields("memory.stat", "pgfault", "thp_fault_alloc")
        return faults * _PAGE_BYTES + huge_faults * _HUGE_PAGE_BYTES

    def _read_memory(self) -> tuple[int, ...]:
        anon, file, shmem, sock, kernel, caches = self._memory.read_fields(
            "memory.stat", "anon", "file", "shmem", "sock", "kernel", "slab_reclaimable"
        )
        # Pipes and Unix sockets are in "kernel", which is missing before Linux 5.18.
        kernel = kernel or self._memory.read_int("memory.current") - anon - file - sock
        return anon + sock + max(0, kernel - caches), shmem

    def _read_total_cpu_seconds(self) -> float:
        return self._cpu.read_field("cpu.stat", "usage_usec") / 1e6

    def _read_oom_kills(self) -> int:
        return self._memory.read_field("memory.events", "oom_kill")


def open_v1(clock: Clock) -> CgroupV1:
    """Set up cgroup v1 accounting. Raises CgroupUnavailable."""
    return CgroupV1(clock, proc_self.read_rows("mounts"), proc_self.read_rows("cgroup"))


def open_v2(clock: Clock) -> CgroupV2:
    """Set up cgroup v2 accounting, which may move this process to a new scope. Raises CgroupUnavailable."""
    return CgroupV2(clock, acquire_v2_base(clock))


def _kill_all(group: Path) -> None:
    """Kill every process in the cgroup; atomically if the kernel has ``cgroup.kill`` (v2)."""
    try:
        if (group / "cgroup.kill").exists():
            (group / "cgroup.kill").write_text("1")
            return
        for pid in (group / "cgroup.procs").read_text().split():
            os.kill(int(pid), 9)
        if (group / "freezer.state").exists():  # with v1, a frozen process cannot die
            (group / "freezer.state").write_text("THAWED")
    except OSError:  # the cgroup or a process has disappeared
        return
