"""The cgroups of long-lived containers. The kernel enforces their limits without being sampled.

Each user has one cgroup, which contains those of the user's containers. Together they therefore get the CPU
share of one task, however many they are. A second cgroup beside it unpacks the user's images.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from accord.ports.clock import Clock
from accord.sandbox.accounting.base import Accounting
from accord.sandbox.accounting.cgroup import CgroupManager, CgroupV1
from accord.sandbox.accounting.hierarchy import CgroupUnavailable, find_v1_base
from accord.system import proc_self

_CPU_PERIOD_MICROSECONDS = 100_000
_MAX_WEIGHED_TASKS = 100
"""cgroup v2 allows at most this multiple of the default weight."""


def open_container_cgroups(accounting: Accounting, clock: Clock) -> CgroupManager | None:
    """Return the hierarchies that tasks use, plus a freezer if there is one.

    None if tasks have no cgroups.
    """
    if isinstance(accounting, CgroupV1):
        mounts = proc_self.read_rows("mounts")
        with contextlib.suppress(CgroupUnavailable):  # containers then cannot be frozen
            freezer = find_v1_base("freezer", mounts, proc_self.read_rows("cgroup"))
            return CgroupManager(clock, [freezer, *accounting.bases])
    return accounting if isinstance(accounting, CgroupManager) else None


class ContainerCgroup:
    """One cgroup of version 2, or one directory in each hierarchy of version 1. Methods raise OSError."""

    def __init__(self, manager: CgroupManager, paths: Sequence[Path]) -> None:
        self._manager = manager
        self._paths = paths
        self._is_v2 = len(paths) == 1
        self._oom_event_counts: dict[int, int] = {}
        """With cgroup v1, the number of out-of-memory events read so far from each eventfd."""

    @classmethod
    def create(cls, manager: CgroupManager, name: str) -> ContainerCgroup:
        """Create a cgroup with the CPU share of one task. Raises SandboxError too."""
        return cls(manager, [group.path for group in manager.create_groups(name)])

    @classmethod
    def create_parent(cls, manager: CgroupManager, name: str) -> ContainerCgroup:
        """Create a cgroup that holds only other cgroups. Raises SandboxError too."""
        parent = cls.create(manager, name)
        parent.enable_children()
        return parent

    def enable_children(self) -> None:
        """Let this cgroup's children have limits. It can then hold no processes itself."""
        controllers = self._read("cgroup.controllers").split()
        self._write("cgroup.subtree_control", " ".join(f"+{name}" for name in controllers))

    def create_child(self, name: str) -> ContainerCgroup:
        for path in self._paths:
            (path / name).mkdir()
            (path / name).chmod(0o755)  # runtimes such as Java's read their limits from it
        return ContainerCgroup(self._manager, [path / name for path in self._paths])

    def remove(self) -> None:
        while self._oom_event_counts:
            os.close(self._oom_event_counts.popitem()[0])
        for path in self._paths:
            self._manager.remove_dir(path)

    def list_entry_files(self) -> list[Path]:
        # Unlike cgroup.procs, the file "tasks" needs no global lock, which can take 20 ms.
        name = "cgroup.procs" if self._is_v2 else "tasks"
        return [path / name for path in self._paths]

    def set_limits(self, *, memory_bytes: int, processes: int) -> None:
        self._write("pids.max", processes)
        self.limit_memory(memory_bytes)
        if not self._is_v2:
            self._write("memory.kmem.tcp.limit_in_bytes", memory_bytes)
            self._watch_oom_events()

    def limit_memory(self, memory_bytes: int) -> None:
        if self._is_v2:
            self._write("memory.max", memory_bytes)
            self._write("memory.swap.max", 0)
        else:
            self._write("memory.limit_in_bytes", memory_bytes)
            self._write("memory.memsw.limit_in_bytes", memory_bytes)

    def set_cpu_weight(self, task_count: int) -> None:
        """Give this cgroup the CPU share of this many tasks, up to ``_MAX_WEIGHED_TASKS``."""
        task_count = max(1, min(task_count, _MAX_WEIGHED_TASKS))
        self._write("cpu.weight", 100 * task_count)
        self._write("cpu.shares", 1024 * task_count)

    def limit_cpus(self, count: float) -> bool:
        """Allow as much CPU time as this many cores have, or any with 0. Return whether that works."""
        quota = round(count * _CPU_PERIOD_MICROSECONDS)
        if self._is_v2:
            self._write("cpu.max", quota or "max")
        else:
            with contextlib.suppress(OSError):  # a parent has a lower limit, which applies instead
                self._write("cpu.cfs_quota_us", quota or -1)
        return bool(self._read("cpu.max" if self._is_v2 else "cpu.cfs_quota_us"))

    def evict_page_cache(self) -> None:
        """Evict the pages that its processes have read. They must have ended."""
        self._write("memory.high" if self._is_v2 else "memory.force_empty", 0)

    @property
    def can_freeze(self) -> bool:
        return self._is_v2 or bool(self._read("freezer.state"))

    def freeze(self) -> None:
        """Start to suspend all processes. ``is_frozen`` tells when that is complete."""
        self._write("cgroup.freeze", 1)
        self._write("freezer.state", "FROZEN")

    def thaw(self) -> None:
        self._write("cgroup.freeze", 0)
        self._write("freezer.state", "THAWED")

    def is_frozen(self) -> bool:
        if self._is_v2:
            return bool(self._read_fields("cgroup.events")["frozen"])
        return self._read("freezer.state") == "FROZEN"

    def read_memory_bytes(self) -> int:
        """Return the private and shared memory in use, without the page cache."""
        fields = self._read_fields("memory.stat")
        return fields["anon" if self._is_v2 else "rss"] + fields["shmem"]

    def read_cpu_seconds(self) -> float:
        if self._is_v2:
            return self._read_fields("cpu.stat")["usage_usec"] / 1e6
        return int(self._read("cpuacct.usage")) / 1e9

    def count_processes(self) -> int:
        """Return the number of processes and threads."""
        return int(self._read("pids.current"))

    def count_oom_kills(self) -> int:
        """Return how many of its processes the kernel has killed for lack of memory."""
        return self._read_fields("memory.events" if self._is_v2 else "memory.oom_control")[
            "oom_kill"
        ]

    def count_limit_events(self) -> int:
        """Return how often this cgroup's memory limit, and not the machine's, has caused a kill."""
        if self._is_v2:
            return self._read_fields("memory.events")["oom"]
        for fd in self._oom_event_counts:
            with contextlib.suppress(BlockingIOError):  # there is no new event
                self._oom_event_counts[fd] += os.eventfd_read(fd)
        own_count, parent_count = self._oom_event_counts.values()
        return own_count - parent_count

    def _watch_oom_events(self) -> None:
        """Subscribe to the out-of-memory events of this cgroup and of its parent, with cgroup v1.

        A cgroup also receives its ancestors' events, so the parent's count must be subtracted from its
        own.
        """
        own = next(path for path in self._paths if (path / "memory.oom_control").exists())
        for path in (own, own.parent):
            fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
            self._oom_event_counts[fd] = 0
            with (path / "memory.oom_control").open() as control:
                (path / "cgroup.event_control").write_text(f"{fd} {control.fileno()}")

    def _write(self, name: str, value: object) -> None:
        """Write a control file. Nothing happens if this kernel or cgroup version lacks it."""
        for path in self._paths:
            if (path / name).exists():
                (path / name).write_text(str(value))

    def _read(self, name: str) -> str:
        """Return the text of a control file, or an empty string if no hierarchy has it."""
        for path in self._paths:
            with contextlib.suppress(FileNotFoundError):  # it belongs to another hierarchy
                return (path / name).read_text().strip()
        return ""

    def _read_fields(self, name: str) -> dict[str, int]:
        return {key: int(value) for key, value in map(str.split, self._read(name).splitlines())}


@contextlib.contextmanager
def open_entry_files(cgroup: ContainerCgroup | None) -> Iterator[list[int]]:
    """Yield the descriptors to which a single-threaded process writes "0" to join a cgroup."""
    with contextlib.ExitStack() as stack:
        paths = cgroup.list_entry_files() if cgroup else []
        yield [stack.enter_context(path.open("wb", buffering=0)).fileno() for path in paths]
