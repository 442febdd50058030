"""Control groups: memory, processes and CPU time of a whole process tree, counted by the kernel.

In version 2 each command gets a fresh one. In version 1, where a move may take 20 ms, the init of a box
lives in the box's groups, and counters are read by difference. The hard memory limit leaves room for the
files of the box, which are memory too.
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
from accord.sandbox.accounting.base import Account, Meter, UsageSample, UsageTotal, WrittenBytes

PREFIX = "accord-"
_SLACK = 64 * MIB
"""Bytes by which files of the box may be over the disk limit before a sample sees it."""
_UNLIMITED = 1 << 62
_LARGEST_FILE = 16 << 10
_INIT = 1
"""The init itself, which version 1 counts as well."""
_IDLE_INIT = 0.0003
"""Seconds of CPU time. An init that used less between two commands has the same memory as before."""
_EVEN_V1, _EVEN_V2 = "1024", "100"
"""The kernel's own values for a group; said, so that all boxes weigh alike whatever the one above has."""
_REMOVE_TRIES = 100
_REMOVE_PAUSE = 0.005
_V1 = ("memory", "pids", "cpuacct")
_SHARE = "cpu"
"""The controller that divides the processors evenly between groups, however many processes each has."""


class Unusable(Exception):
    """This kind of control groups cannot be used here; the message says why."""


class _Group:
    """A directory of a cgroup file system, with its files kept open between samples."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._open: dict[str, int] = {}
        path.mkdir()

    def write(self, name: str, value: str) -> None:
        (self.path / name).write_text(value)

    def reset(self, name: str) -> None:
        os.pwrite(self._opened(name, os.O_RDWR), b"0", 0)

    def write_if_there(self, name: str, value: str) -> None:
        """Write a file that kernels without swap, or of another age, do not have."""
        if (self.path / name).exists():
            self.write(name, value)

    def _opened(self, name: str, flags: int) -> int:
        fd = self._open.get(name)
        if fd is None:
            fd = self._open[name] = os.open(self.path / name, flags | os.O_CLOEXEC)
        return fd

    def _read(self, name: str) -> bytes:
        return os.pread(self._open.get(name) or self._opened(name, os.O_RDONLY), _LARGEST_FILE, 0)

    def number(self, name: str, missing: int = 0) -> int:
        """Return the number in a file; ``missing`` where this kernel has no such file."""
        try:
            return int(self._read(name))
        except (FileNotFoundError, ValueError):
            return missing

    def field(self, name: str, key: str) -> int:
        """Return one number of a file of keys and numbers; 0 where there is none."""
        try:
            return _value(b"\n" + self._read(name), key)
        except FileNotFoundError:
            return 0

    def fields(self, name: str, *keys: str) -> tuple[int, ...]:
        """Return some numbers of a file of keys and numbers; 0 for those that are not in it."""
        text = b"\n" + self._read(name)
        return tuple(_value(text, key) for key in keys)

    def close(self) -> None:
        for fd in self._open.values():
            os.close(fd)
        self._open.clear()


def _value(text: bytes, key: str) -> int:
    return int(text.partition(b"\n%s " % key.encode())[2].partition(b"\n")[0] or 0)


class Cgroups:
    """The common part of v1 and v2: makes groups, and removes them, also those that a dead executor left."""

    level = ""
    why = ""
    counts_all_memory = True

    def __init__(self, clock: Clock, bases: Sequence[Path], owner: str) -> None:
        self._clock = clock
        self._bases = bases
        self._owner = owner
        self._pause = threading.Condition()
        for group in self._leftovers():
            _end_all(group)
            self._remove(group)

    def _leftovers(self) -> Iterator[Path]:
        for base in self._bases:
            for group in base.glob(f"{PREFIX}{_pid_namespace()}-*-*-*"):
                pid, started = group.name.split("-")[2:4]
                if start_time(int(pid) if pid.isdigit() else 0) != started:
                    yield group

    def groups(self, name: str) -> list[_Group]:
        made: list[_Group] = []
        try:
            for base in self._bases:
                made.append(_Group(base / f"{PREFIX}{self._owner}-{name}"))
        except OSError as error:
            self.remove(made)
            raise SandboxError(f"Cannot make a control group: {error.strerror}.") from error
        return made

    def remove(self, groups: Sequence[_Group]) -> None:
        """Remove them; the kernel may need a moment to see that they are empty."""
        for group in groups:
            group.close()
            self._remove(group.path)

    def _remove(self, path: Path) -> None:
        for _ in range(_REMOVE_TRIES):
            try:
                path.rmdir()
            except FileNotFoundError:
                return
            except OSError:
                with self._pause:
                    self._clock.wait(self._pause, _REMOVE_PAUSE)
            else:
                return
        # It stays until the next start, which looks for such.

    def close(self) -> None:
        """Accounts remove their own."""


class CgroupV1(Cgroups):
    """Version 1: one hierarchy for each of memory, pids and cpuacct, and for cpu where that is apart."""

    level = "bwrap+cgv1"
    why = "this machine uses version 1 of control groups"

    def __init__(self, clock: Clock, mounts: str, own: str) -> None:
        bases = [_v1_base(controller, mounts, own) for controller in _V1]
        try:
            share = _v1_base(_SHARE, mounts, own)
        except Unusable as error:
            self.why += f"; slots may get different shares of the CPU, because {error}"
        else:
            if not share.samefile(bases[-1]):  # most machines mount the two as one
                bases.append(share)
        super().__init__(clock, bases, owner_name())

    def account(self, name: str, init: int) -> Account:
        return _V1Account(self, self.groups(name), init)


class _V1Account:
    """Also the meter of each command. The groups were used before, and the init is in them too."""

    attaches = False

    def __init__(self, home: Cgroups, groups: list[_Group], init: int) -> None:
        self._home = home
        self._groups = groups
        self._memory, self._pids, self._cpu, *_ = groups
        self._hard = self._allowed = _UNLIMITED
        self._written = WrittenBytes(init)
        self._peak = self._most = 0
        """The most memory and processes that samples of this command saw."""
        self._cpu_now = self._cpu_before = self._held_before = 0
        self._kills_before = self._refused_before = self._most_before = 0
        """As the last command left them. An init that is killed or cannot fork has no next one."""
        try:
            self._memory.write_if_there("memory.swappiness", "0")
            groups[-1].write_if_there("cpu.shares", _EVEN_V1)
            _attach(groups, init)
        except (OSError, SandboxError) as error:
            self._written.close()
            home.remove(groups)
            why = error.message if isinstance(error, SandboxError) else error.strerror
            raise SandboxError(f"Cannot set up a control group: {why}.") from error

    def meter(self, limits: Limits) -> Meter:
        try:
            self._limit_memory(limits.memory + limits.disk + _SLACK)
            if self._allowed != limits.processes:
                self._pids.write("pids.max", str(limits.processes + _INIT))
                self._allowed = limits.processes
            self._memory.reset("memory.max_usage_in_bytes")
        except OSError as error:
            raise SandboxError(f"Cannot set up a control group: {error.strerror}.") from error
        self._written.begin()
        self._peak, self._most = 0, _INIT
        if self._used() > _IDLE_INIT:
            self._held_before = self._held()[0]
            self._most_before = self._pids.number("pids.peak")
        self._cpu_before = self._cpu_now
        return self

    def _limit_memory(self, hard: int) -> None:
        if hard == self._hard:
            return
        writes = [self._memory.write, self._memory.write_if_there]
        names = ["memory.limit_in_bytes", "memory.memsw.limit_in_bytes"]
        steps = list(zip(writes, names, strict=True))
        for write, name in steps if hard < self._hard else reversed(steps):
            write(name, str(hard))  # the one without swap is never to be above the one with
        self._hard = hard

    def attach(self, pid: int) -> None:
        """Do nothing: the program is in the group of the init, its parent."""

    def sample(self, files: int, shared: int) -> UsageSample:  # noqa: ARG002 - shmem has it
        anonymous, shmem = self._held()
        memory = _charged(max(0, anonymous - self._held_before), shmem, files)
        self._peak = max(self._peak, memory)
        count = self._pids.number("pids.current")
        self._most = max(self._most, count)
        return UsageSample(
            cpu=self._used(),
            memory=memory,
            processes=count - _INIT,
            out_of_memory=self._kills() > self._kills_before,
        )

    def finish(self) -> UsageTotal:
        left = self._memory.number("memory.usage_in_bytes")
        peak = self._memory.number("memory.max_usage_in_bytes")
        kills, most, refused = self._kills(), self._pids.number("pids.peak"), self._refused_before
        if not 0 < most <= self._allowed:  # it reached the limit, or the kernel does not tell
            refused = self._pids.field("pids.events", "max")
        total = UsageTotal(
            cpu=self._used(),
            peak_memory=max(self._peak, peak - left),
            processes=max(1, (most if most > self._most_before else self._most) - _INIT),
            out_of_memory=kills > self._kills_before,
            refused_forks=refused > self._refused_before,
            written=self._written.bytes(),
        )
        self._kills_before, self._most_before, self._refused_before = kills, most, refused
        self._cpu_before = self._cpu_now
        return total

    def _used(self) -> float:
        self._cpu_now = self._cpu.number("cpuacct.usage")
        return (self._cpu_now - self._cpu_before) / 1e9

    def _held(self) -> tuple[int, ...]:
        """Return the bytes of anonymous memory, and those of files in memory."""
        return self._memory.fields("memory.stat", "rss", "shmem")

    def _kills(self) -> int:
        return self._memory.field("memory.oom_control", "oom_kill")

    def close(self) -> None:
        self._written.close()
        groups, self._groups = self._groups, []
        self._home.remove(groups)


class CgroupV2(Cgroups):
    """Version 2: one hierarchy, as root or in a delegated subtree."""

    level = "bwrap+cgv2"

    def __init__(self, clock: Clock, base: Path) -> None:
        base = _v2_base(base)
        super().__init__(clock, [base], owner_name())

    def account(self, name: str, init: int) -> Account:
        return _V2Account(self, name, init)


class _V2Account:
    attaches = True

    def __init__(self, home: Cgroups, name: str, init: int) -> None:
        self._home = home
        self._name = name
        self._commands = itertools.count()
        self._written = WrittenBytes(init)

    def meter(self, limits: Limits) -> Meter:
        groups = self._home.groups(f"{self._name}-{next(self._commands)}")
        self._written.begin()
        return _V2Meter(self._home, groups, limits, self._written)

    def close(self) -> None:
        """Each command's group went with its meter."""
        self._written.close()


class _V2Meter:
    def __init__(
        self, home: Cgroups, groups: list[_Group], limits: Limits, written: WrittenBytes
    ) -> None:
        self._home = home
        self._written = written
        self._groups = groups
        self._group = groups[0]
        self._peak = 0
        try:
            self._group.write("memory.max", str(limits.memory + limits.disk + _SLACK))
            self._group.write_if_there("memory.swap.max", "0")
            self._group.write("memory.oom.group", "1")
            self._group.write("pids.max", str(limits.processes))
            self._group.write_if_there("cpu.weight", _EVEN_V2)
        except OSError as error:
            home.remove(groups)
            raise SandboxError(f"Cannot set up a control group: {error.strerror}.") from error

    def attach(self, pid: int) -> None:
        _attach(self._groups, pid)

    def sample(self, files: int, shared: int) -> UsageSample:  # noqa: ARG002 - shmem has it
        anonymous, shmem = self._group.fields("memory.stat", "anon", "shmem")
        memory = _charged(anonymous, shmem, files)
        self._peak = max(self._peak, memory)
        return UsageSample(
            cpu=self._group.field("cpu.stat", "usage_usec") / 1e6,
            memory=memory,
            processes=self._group.number("pids.current"),
            out_of_memory=self._killed(),
        )

    def _killed(self) -> bool:
        return self._group.field("memory.events", "oom_kill") > 0

    def finish(self) -> UsageTotal:
        left = self._group.number("memory.current")
        most = self._group.number("memory.peak")
        total = UsageTotal(
            cpu=self._group.field("cpu.stat", "usage_usec") / 1e6,
            peak_memory=max(self._peak, most - left),
            processes=self._group.number("pids.peak"),
            out_of_memory=self._killed(),
            refused_forks=self._group.field("pids.events", "max") > 0,
            written=self._written.bytes(),
        )
        self._home.remove(self._groups)
        return total


def _charged(anonymous: int, shared: int, files: int) -> int:
    """Return anonymous memory, and shared memory that is not a file of the box."""
    return anonymous + max(0, shared - files)


def _attach(groups: Sequence[_Group], pid: int) -> None:
    try:
        for group in groups:
            group.write("cgroup.procs", str(pid))
    except OSError as error:
        raise SandboxError(f"Cannot put a process into its group: {error.strerror}.") from error


# -- where they are --------------------------------------------------------------------------


def open_v1(clock: Clock) -> CgroupV1:
    """Version 1 on this machine. Raises Unusable."""
    return CgroupV1(
        clock, Path("/proc/self/mounts").read_text(), Path("/proc/self/cgroup").read_text()
    )


def open_v2(clock: Clock) -> CgroupV2:
    """Version 2 on this machine. Raises Unusable."""
    mount = _mounted("cgroup2", "", Path("/proc/self/mounts").read_text())
    own = _own_group("", Path("/proc/self/cgroup").read_text())
    if mount is None or own is None:
        raise Unusable("control groups of version 2 are not mounted")
    return CgroupV2(clock, mount / own.lstrip("/"))


def _v1_base(controller: str, mounts: str, own: str) -> Path:
    """Our own group of that controller, else the topmost: the first in which we may make one."""
    mount = _mounted("cgroup", controller, mounts)
    if mount is None:
        raise Unusable(f"the controller {controller} of version 1 is not mounted")
    for base in (mount / (_own_group(controller, own) or "").lstrip("/"), mount):
        if _writable(base):
            return base
    raise Unusable(f"no control group of {mount} may be made by this user")


def _v2_base(own: Path) -> Path:
    """Return the group under which we make ours, with its controllers switched on."""
    base = own.parent if own.name == f"{PREFIX}main" else own
    try:
        offered = (base / "cgroup.controllers").read_text().split()
        missing = {"memory", "pids"} - set(offered)
        if missing:
            names = " and ".join(sorted(missing))
            raise Unusable(f"version 2 of control groups has no controller {names} here")
        if not _writable(base):
            raise Unusable(
                f"no control group of {base} may be made by this user; start with "
                "'systemd-run --user --scope -p Delegate=yes', or as root"
            )
        is_root = not (base / "cgroup.type").exists()
        if not is_root:
            _move_down(base)
        share = f" +{_SHARE}" if _SHARE in offered else ""
        (base / "cgroup.subtree_control").write_text(f"+memory +pids{share}")
    except OSError as error:
        raise Unusable(f"the control group {base} cannot be used: {error.strerror}") from error
    return base


def _move_down(base: Path) -> None:
    main = base / f"{PREFIX}main"
    main.mkdir(exist_ok=True)
    for pid in (base / "cgroup.procs").read_text().split():
        try:
            (main / "cgroup.procs").write_text(pid)
        except ProcessLookupError:
            continue


def _writable(base: Path) -> bool:
    probe = base / f"{PREFIX}{owner_name()}-probe"
    try:
        probe.mkdir()
        probe.rmdir()
    except OSError:
        return False
    return True


def _mounted(kind: str, controller: str, mounts: str) -> Path | None:
    for line in mounts.splitlines():
        fields = line.split(" ")
        if fields[2] == kind and (not controller or controller in fields[3].split(",")):
            return Path(fields[1])
    return None


def _own_group(controller: str, own: str) -> str | None:
    for line in own.splitlines():
        _, controllers, path = line.split(":", 2)
        if controller in controllers.split(","):
            return path
    return None


def owner_name() -> str:
    """Return a name for this process that no other has: pid namespace, pid and start time."""
    return f"{_pid_namespace()}-{os.getpid()}-{start_time(os.getpid())}"


def _pid_namespace() -> int:
    return Path("/proc/self/ns/pid").stat().st_ino


def start_time(pid: int) -> str | None:
    """Return when a process started, in ticks since boot; None where there is none."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return None
    return text.rpartition(")")[2].split()[19]


def _end_all(group: Path) -> None:
    """Kill what is in it: in version 2 at once, be it as many as it may."""
    try:
        if (group / "cgroup.kill").exists():
            (group / "cgroup.kill").write_text("1")
            return
        for pid in (group / "cgroup.procs").read_text().split():
            os.kill(int(pid), 9)
    except OSError:  # it, or one of its processes, has gone meanwhile
        return
