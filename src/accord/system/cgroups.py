"""Reads the limits that this process's cgroup and its ancestors impose, in cgroup v2 and v1."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath

from accord.system import proc_self

_MEMINFO_PATH = Path("/proc/meminfo")


def read_memory_limits() -> Iterator[int]:
    """Yield the memory limits, in bytes, of this process's cgroup and its ancestors."""
    return (limit for _, limit in _list_memory_limits())


def _list_memory_limits() -> Iterator[tuple[Path, int]]:
    for cgroup in _list_own_cgroups("memory"):
        for name in ("memory.max", "memory.limit_in_bytes"):
            if (value := read_if_exists(cgroup / name)).isdigit():
                yield cgroup, int(value)


def read_cpu_quotas() -> Iterator[float]:
    """Yield the CPU quotas, in CPUs, of this process's cgroup and its ancestors."""
    for cgroup in _list_own_cgroups("cpu"):
        quota, period = read_if_exists(cgroup / "cpu.max").split() or (
            read_if_exists(cgroup / name) for name in ("cpu.cfs_quota_us", "cpu.cfs_period_us")
        )
        if quota.isdigit():  # "max" or -1 if there is none
            yield int(quota) / int(period)


def read_available_memory() -> int:
    """Return the bytes that can be allocated until the machine or one of this process's cgroups runs out."""
    machine = _read_counters(_MEMINFO_PATH)
    available = [machine.get("MemAvailable:", machine["MemTotal:"]) << 10]
    for cgroup, limit in _list_memory_limits():
        if limit < machine["MemTotal:"] << 10:
            used = read_if_exists(cgroup / "memory.current") or read_if_exists(
                cgroup / "memory.usage_in_bytes"
            )
            stat = _read_counters(cgroup / "memory.stat")
            # The page cache can be reclaimed. In v1, only the "total" counters include child cgroups.
            cached = sum(
                stat.get(f"total_{name}", stat.get(name, 0))
                for name in ("active_file", "inactive_file")
            )
            available.append(limit - int(used or 0) + cached)
    return min(available)


def _list_own_cgroups(controller: str) -> Iterator[Path]:
    """Yield the directories of this process's cgroup and its visible ancestors, in v2 and in v1."""
    mounts = proc_self.read_rows("mounts")
    cgroups = proc_self.read_rows("cgroup")
    for fs_type, name in (("cgroup2", ""), ("cgroup", controller)):
        if mount := find_mount(fs_type, name, mounts):
            own = find_own_cgroup(name, cgroups)
            yield from (mount / cgroup for cgroup in (own, *own.parents))


def _read_counters(path: Path) -> dict[str, int]:
    rows = map(str.split, read_if_exists(path).splitlines())
    return {row[0]: int(row[1]) for row in rows}


def read_if_exists(path: Path) -> str:
    """Return a file's stripped text, or "" if it is missing or unreadable."""
    try:
        return path.read_text().strip()
    except (FileNotFoundError, PermissionError):
        return ""


def find_mount(fs_type: str, controller: str, proc_mounts: Sequence[str]) -> Path | None:
    """Return where a cgroup hierarchy is mounted. The controller of v2 is the empty string."""
    for line in proc_mounts:
        fields = line.split(" ")
        if fields[2] == fs_type and (not controller or controller in fields[3].split(",")):
            return Path(fields[1])
    return None


def find_own_cgroup(controller: str, proc_cgroup: Sequence[str]) -> PurePosixPath:
    """Return this process's cgroup, relative to the mount. The controller of v2 is the empty string."""
    for line in proc_cgroup:
        _, controllers, path = line.split(":", 2)
        if controller in controllers.split(","):
            return PurePosixPath(path.lstrip("/"))
    return PurePosixPath()
