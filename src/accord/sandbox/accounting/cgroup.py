"""Accounting with cgroups: the kernel counts the memory, processes and CPU time of a whole process tree.

With v2, each command gets a new cgroup. With v1, moving a process can take 20 ms, so the init stays in the
sandbox's cgroups and usage is the difference between counter readings. The hard memory limit includes the
disk limit, because tmpfs files count as memory.
"""

from __future__ import annotations

import itertools
import os
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB, Limits
from accord.ports.clock import Clock
from accord.sandbox.accounting.base import Account, Meter, UsageSample, UsageTotal, WriteCounter

CGROUP_PREFIX = "accord-"
_MEMORY_SLACK_BYTES = 64 * MIB
"""Headroom for files that exceed the disk limit before the next sample notices."""
_UNLIMITED = 1 << 62
_MAX_CONTROL_FILE_BYTES = 16 << 10
_INIT_PROCESSES = 1
"""With v1, the init is in the cgroup and counts too."""
_IDLE_INIT_CPU_SECONDS = 0.0003
"""An init that used less CPU time than this between two commands still has the same memory usage."""
_DEFAULT_CPU_SHARES, _DEFAULT_CPU_WEIGHT = "1024", "100"
"""The kernel's defaults (v1, v2). Set explicitly, so that all sandboxes weigh the same whatever the parent
has.
"""
_MAX_REMOVE_ATTEMPTS = 100
_REMOVE_RETRY_SECONDS = 0.005
_V1_CONTROLLERS = ("memory", "pids", "cpuacct")
_CPU_CONTROLLER = "cpu"
"""Divides CPU time evenly between cgroups, however many processes each has."""


class CgroupUnavailable(Exception):
    """This cgroup version cannot be used on this machine. The message gives the reason."""


class _Cgroup:
    """Creates a cgroup directory, and keeps its control files open between samples."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._fds: dict[str, int] = {}
        path.mkdir()

    def write(self, name: str, value: str) -> None:
        (self.path / name).write_text(value)

    def reset(self, name: str) -> None:
        os.pwrite(self._cached_fd(name, os.O_RDWR), b"0", 0)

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

    def __init__(self, clock: Clock, bases: Sequence[Path], owner: str) -> None:
        self._clock = clock
        self._bases = bases
        self._owner = owner
        self._retry_condition = threading.Condition()
        for group in self._stale_groups():
            _kill_all(group)
            self._remove_dir(group)

    def _stale_groups(self) -> Iterator[Path]:
        for base in self._bases:
            for group in base.glob(f"{CGROUP_PREFIX}{_pid_namespace()}-*-*-*"):
                pid, started = group.name.split("-")[2:4]
                # Comparing start times also detects a reused pid.
                if process_start_time(int(pid) if pid.isdigit() else 0) != started:
                    yield group

    def create_groups(self, name: str) -> list[_Cgroup]:
        created: list[_Cgroup] = []
        try:
            for base in self._bases:
                created.append(_Cgroup(base / f"{CGROUP_PREFIX}{self._owner}-{name}"))
        except OSError as error:
            self.remove_groups(created)
            raise SandboxError(f"Cannot create a cgroup: {error.strerror}.") from error
        return created

    def remove_groups(self, groups: Sequence[_Cgroup]) -> None:
        """Remove the cgroups, retrying briefly: the kernel may take a moment to see them as empty."""
        for group in groups:
            group.close()
            self._remove_dir(group.path)

    def _remove_dir(self, path: Path) -> None:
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

    def __init__(self, clock: Clock, proc_mounts: str, proc_cgroup: str) -> None:
        bases = [
            _find_v1_base(controller, proc_mounts, proc_cgroup) for controller in _V1_CONTROLLERS
        ]
        try:
            cpu_base = _find_v1_base(_CPU_CONTROLLER, proc_mounts, proc_cgroup)
        except CgroupUnavailable as error:
            self.fallback_reason += f"; slots may get different shares of the CPU, because {error}"
        else:
            if not cpu_base.samefile(bases[-1]):  # usually co-mounted with cpuacct
                bases.append(cpu_base)
        super().__init__(clock, bases, unique_process_name())

    def create_account(self, name: str, init_pid: int) -> Account:
        return _V1Account(self, self.create_groups(name), init_pid)


class _V1Account:
    """Also acts as each command's meter. The cgroups contain the init, and are reused between commands."""

    needs_attach = False

    def __init__(self, manager: CgroupManager, groups: list[_Cgroup], init_pid: int) -> None:
        self._manager = manager
        self._groups = groups
        self._memory, self._pids, self._cpu, *_ = groups
        self._memory_limit = self._process_limit = _UNLIMITED
        self._write_counter = WriteCounter(init_pid)
        self._peak_memory = self._peak_processes = 0
        """The highest values sampled during the current command."""
        self._cpu_now = self._cpu_before = self._anon_before = 0
        self._oom_kills_before = self._refused_forks_before = self._pids_peak_before = 0
        """The counters after the last command. They cannot change between commands: an init that is killed
        or cannot fork runs no more.
        """
        try:
            self._memory.write_if_exists("memory.swappiness", "0")
            groups[-1].write_if_exists("cpu.shares", _DEFAULT_CPU_SHARES)
            _add_process(groups, init_pid)
        except (OSError, SandboxError) as error:
            self._write_counter.close()
            manager.remove_groups(groups)
            reason = error.message if isinstance(error, SandboxError) else error.strerror
            raise SandboxError(f"Cannot set up a cgroup: {reason}.") from error

    def create_meter(self, limits: Limits) -> Meter:
        try:
            self._set_memory_limit(limits.memory + limits.disk + _MEMORY_SLACK_BYTES)
            if self._process_limit != limits.processes:
                self._pids.write("pids.max", str(limits.processes + _INIT_PROCESSES))
                self._process_limit = limits.processes
            self._memory.reset("memory.max_usage_in_bytes")
        except OSError as error:
            raise SandboxError(f"Cannot set up a cgroup: {error.strerror}.") from error
        self._write_counter.reset()
        self._peak_memory, self._peak_processes = 0, _INIT_PROCESSES
        if self._read_cpu_seconds() > _IDLE_INIT_CPU_SECONDS:
            self._anon_before = self._read_memory()[0]
            self._pids_peak_before = self._pids.read_int("pids.peak")
        self._cpu_before = self._cpu_now
        return self

    def _set_memory_limit(self, limit: int) -> None:
        if limit == self._memory_limit:
            return
        writes = [self._memory.write, self._memory.write_if_exists]
        names = ["memory.limit_in_bytes", "memory.memsw.limit_in_bytes"]
        steps = list(zip(writes, names, strict=True))
        for write, name in steps if limit < self._memory_limit else reversed(steps):
            write(name, str(limit))  # order matters: the limit must never exceed the memsw limit
        self._memory_limit = limit

    def attach(self, pid: int) -> None:
        """Do nothing: the program inherits the init's cgroups."""

    def sample(self, file_bytes: int, shm_bytes: int) -> UsageSample:  # noqa: ARG002
        anonymous, shmem = self._read_memory()
        memory = _billable_memory(max(0, anonymous - self._anon_before), shmem, file_bytes)
        self._peak_memory = max(self._peak_memory, memory)
        processes = self._pids.read_int("pids.current")
        self._peak_processes = max(self._peak_processes, processes)
        return UsageSample(
            cpu=self._read_cpu_seconds(),
            memory=memory,
            processes=processes - _INIT_PROCESSES,
            out_of_memory=self._read_oom_kills() > self._oom_kills_before,
        )

    def finish(self) -> UsageTotal:
        residual = self._memory.read_int("memory.usage_in_bytes")
        peak = self._memory.read_int("memory.max_usage_in_bytes")
        oom_kills, pids_peak, refused = (
            self._read_oom_kills(),
            self._pids.read_int("pids.peak"),
            self._refused_forks_before,
        )
        # It reached the limit, or there is no pids.peak.
        if not 0 < pids_peak <= self._process_limit:
            refused = self._pids.read_field("pids.events", "max")
        # Memory still charged after the exit (files, cache, the init) was not the program's.
        total = UsageTotal(
            cpu=self._read_cpu_seconds(),
            peak_memory=max(self._peak_memory, peak - residual),
            processes=max(
                1,
                (pids_peak if pids_peak > self._pids_peak_before else self._peak_processes)
                - _INIT_PROCESSES,
            ),
            out_of_memory=oom_kills > self._oom_kills_before,
            hit_process_limit=refused > self._refused_forks_before,
            written_bytes=self._write_counter.total(),
        )
        self._oom_kills_before, self._pids_peak_before, self._refused_forks_before = (
            oom_kills,
            pids_peak,
            refused,
        )
        self._cpu_before = self._cpu_now
        return total

    def _read_cpu_seconds(self) -> float:
        self._cpu_now = self._cpu.read_int("cpuacct.usage")
        return (self._cpu_now - self._cpu_before) / 1e9

    def _read_memory(self) -> tuple[int, ...]:
        """Return (anonymous bytes, tmpfs and shared memory bytes)."""
        return self._memory.read_fields("memory.stat", "rss", "shmem")

    def _read_oom_kills(self) -> int:
        return self._memory.read_field("memory.oom_control", "oom_kill")

    def close(self) -> None:
        self._write_counter.close()
        groups, self._groups = self._groups, []
        self._manager.remove_groups(groups)


class CgroupV2(CgroupManager):
    """cgroup v2: a single hierarchy, used as root or in a delegated subtree."""

    level = "bwrap+cgv2"

    def __init__(self, clock: Clock, base: Path) -> None:
        base = _prepare_v2_base(base)
        super().__init__(clock, [base], unique_process_name())

    def create_account(self, name: str, init_pid: int) -> Account:
        return _V2Account(self, name, init_pid)


class _V2Account:
    needs_attach = True

    def __init__(self, manager: CgroupManager, name: str, init_pid: int) -> None:
        self._manager = manager
        self._name = name
        self._command_ids = itertools.count()
        self._write_counter = WriteCounter(init_pid)

    def create_meter(self, limits: Limits) -> Meter:
        groups = self._manager.create_groups(f"{self._name}-{next(self._command_ids)}")
        self._write_counter.reset()
        return _V2Meter(self._manager, groups, limits, self._write_counter)

    def close(self) -> None:
        """Close the write counter. Each meter has already removed its cgroup."""
        self._write_counter.close()


class _V2Meter:
    def __init__(
        self,
        manager: CgroupManager,
        groups: list[_Cgroup],
        limits: Limits,
        write_counter: WriteCounter,
    ) -> None:
        self._manager = manager
        self._write_counter = write_counter
        self._groups = groups
        self._group = groups[0]
        self._peak_memory = 0
        try:
            self._group.write("memory.max", str(limits.memory + limits.disk + _MEMORY_SLACK_BYTES))
            self._group.write_if_exists("memory.swap.max", "0")
            self._group.write("memory.oom.group", "1")
            self._group.write("pids.max", str(limits.processes))
            self._group.write_if_exists("cpu.weight", _DEFAULT_CPU_WEIGHT)
        except OSError as error:
            manager.remove_groups(groups)
            raise SandboxError(f"Cannot set up a cgroup: {error.strerror}.") from error

    def attach(self, pid: int) -> None:
        _add_process(self._groups, pid)

    def sample(self, file_bytes: int, shm_bytes: int) -> UsageSample:  # noqa: ARG002
        anonymous, shmem = self._group.read_fields("memory.stat", "anon", "shmem")
        memory = _billable_memory(anonymous, shmem, file_bytes)
        self._peak_memory = max(self._peak_memory, memory)
        return UsageSample(
            cpu=self._group.read_field("cpu.stat", "usage_usec") / 1e6,
            memory=memory,
            processes=self._group.read_int("pids.current"),
            out_of_memory=self._was_oom_killed(),
        )

    def _was_oom_killed(self) -> bool:
        return self._group.read_field("memory.events", "oom_kill") > 0

    def finish(self) -> UsageTotal:
        residual = self._group.read_int("memory.current")
        peak = self._group.read_int("memory.peak")
        # Memory still charged after the exit (files, cache) was not the program's.
        total = UsageTotal(
            cpu=self._group.read_field("cpu.stat", "usage_usec") / 1e6,
            peak_memory=max(self._peak_memory, peak - residual),
            processes=self._group.read_int("pids.peak"),
            out_of_memory=self._was_oom_killed(),
            hit_process_limit=self._group.read_field("pids.events", "max") > 0,
            written_bytes=self._write_counter.total(),
        )
        self._manager.remove_groups(self._groups)
        return total


def _billable_memory(anonymous: int, shmem: int, file_bytes: int) -> int:
    """Return anonymous memory plus shared memory, excluding the sandbox's tmpfs files."""
    return anonymous + max(0, shmem - file_bytes)


def _add_process(groups: Sequence[_Cgroup], pid: int) -> None:
    try:
        for group in groups:
            group.write("cgroup.procs", str(pid))
    except OSError as error:
        raise SandboxError(f"Cannot move a process into its cgroup: {error.strerror}.") from error


# -- discovery -------------------------------------------------------------------------------


def open_v1(clock: Clock) -> CgroupV1:
    """Set up cgroup v1 accounting. Raises CgroupUnavailable."""
    return CgroupV1(
        clock, Path("/proc/self/mounts").read_text(), Path("/proc/self/cgroup").read_text()
    )


def open_v2(clock: Clock) -> CgroupV2:
    """Set up cgroup v2 accounting. Raises CgroupUnavailable."""
    mount = _find_mount("cgroup2", "", Path("/proc/self/mounts").read_text())
    own_cgroup = _find_own_cgroup("", Path("/proc/self/cgroup").read_text())
    if mount is None or own_cgroup is None:
        raise CgroupUnavailable("cgroup v2 is not mounted")
    return CgroupV2(clock, mount / own_cgroup.lstrip("/"))


def _find_v1_base(controller: str, proc_mounts: str, proc_cgroup: str) -> Path:
    """Return this process's cgroup for the controller if it is writable, otherwise the root cgroup."""
    mount = _find_mount("cgroup", controller, proc_mounts)
    if mount is None:
        raise CgroupUnavailable(f"the cgroup v1 controller {controller} is not mounted")
    for base in (mount / (_find_own_cgroup(controller, proc_cgroup) or "").lstrip("/"), mount):
        if _can_create_cgroup(base):
            return base
    raise CgroupUnavailable(f"this user cannot create cgroups in {mount}")


def _prepare_v2_base(own_cgroup: Path) -> Path:
    """Return the parent for new cgroups, after enabling its controllers."""
    base = own_cgroup.parent if own_cgroup.name == f"{CGROUP_PREFIX}main" else own_cgroup
    try:
        available = (base / "cgroup.controllers").read_text().split()
        missing = {"memory", "pids"} - set(available)
        if missing:
            names = " and ".join(sorted(missing))
            raise CgroupUnavailable(f"cgroup v2 has no {names} controller here")
        if not _can_create_cgroup(base):
            raise CgroupUnavailable(
                f"this user cannot create cgroups in {base}; start with 'systemd-run --user --scope "
                "-p Delegate=yes', or as root"
            )
        is_root = not (base / "cgroup.type").exists()
        if not is_root:
            # Except for the root, a cgroup with enabled controllers cannot contain processes.
            _move_processes_to_leaf(base)
        cpu_controller = f" +{_CPU_CONTROLLER}" if _CPU_CONTROLLER in available else ""
        (base / "cgroup.subtree_control").write_text(f"+memory +pids{cpu_controller}")
    except OSError as error:
        raise CgroupUnavailable(f"the cgroup {base} cannot be used: {error.strerror}") from error
    return base


def _move_processes_to_leaf(base: Path) -> None:
    leaf = base / f"{CGROUP_PREFIX}main"
    leaf.mkdir(exist_ok=True)
    for pid in (base / "cgroup.procs").read_text().split():
        try:
            (leaf / "cgroup.procs").write_text(pid)
        except ProcessLookupError:
            continue


def _can_create_cgroup(base: Path) -> bool:
    probe = base / f"{CGROUP_PREFIX}{unique_process_name()}-probe"
    try:
        probe.mkdir()
        probe.rmdir()
    except OSError:
        return False
    return True


def _find_mount(fs_type: str, controller: str, proc_mounts: str) -> Path | None:
    for line in proc_mounts.splitlines():
        fields = line.split(" ")
        if fields[2] == fs_type and (not controller or controller in fields[3].split(",")):
            return Path(fields[1])
    return None


def _find_own_cgroup(controller: str, proc_cgroup: str) -> str | None:
    for line in proc_cgroup.splitlines():
        _, controllers, path = line.split(":", 2)
        if controller in controllers.split(","):
            return path
    return None


def unique_process_name() -> str:
    """Return ``namespace-pid-starttime``, which identifies this process even if its pid is reused."""
    return f"{_pid_namespace()}-{os.getpid()}-{process_start_time(os.getpid())}"


def _pid_namespace() -> int:
    return Path("/proc/self/ns/pid").stat().st_ino


def process_start_time(pid: int) -> str | None:
    """Return a process's start time in ticks since boot, or None if it does not exist."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return None
    return text.rpartition(")")[2].split()[19]


def _kill_all(group: Path) -> None:
    """Kill every process in the cgroup; atomically if the kernel has ``cgroup.kill`` (v2)."""
    try:
        if (group / "cgroup.kill").exists():
            (group / "cgroup.kill").write_text("1")
            return
        for pid in (group / "cgroup.procs").read_text().split():
            os.kill(int(pid), 9)
    except OSError:  # the cgroup or a process has disappeared
        return
