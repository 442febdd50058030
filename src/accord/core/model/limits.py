"""The limits of a task's compile or execute step. Nothing is ever unlimited: every limit has a
default and a cap.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Annotated, Any

import msgspec

from accord.core.model.serialization import constraint, constraints_of
from accord.core.model.units import format_rough_duration, format_size

MIB = 1 << 20
MAX_IN_MEMORY_DISK_BYTES = 256 * MIB
"""With a higher ``disk`` limit, the working directory is on the executor's disk instead of in memory."""


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """The resource limits of one step. Times are in seconds, sizes in bytes."""

    wall: Annotated[float, constraint(minimum=0.01)] = 60.0
    """Elapsed time in seconds, not counting time spent waiting for a CPU that others use."""
    cpu: Annotated[float, constraint(minimum=0.01)] = 30.0
    """CPU time of all processes together, in seconds."""
    memory: Annotated[int, constraint(minimum=4 * MIB, is_size=True)] = 512 * MIB
    """Memory of all processes together, in bytes."""
    processes: Annotated[int, constraint(minimum=1)] = 128
    """The maximum number of concurrent processes and threads."""
    output: Annotated[int, constraint(minimum=0)] = 8 * MIB
    """Bytes of stdout and stderr together."""
    file: Annotated[int, constraint(minimum=0)] = 64 * MIB
    """The largest file that the program can write, in bytes."""
    disk: Annotated[int, constraint(minimum=4096, is_size=True)] = 256 * MIB
    """Bytes in the working directory and /tmp together."""
    open_files: Annotated[int, constraint(minimum=8)] = 256
    """Open file descriptors of one process."""


DEFAULT_EXECUTE_LIMITS = Limits()
DEFAULT_COMPILE_LIMITS = Limits(wall=60.0, cpu=60.0, memory=2048 * MIB)
DEFAULT_MAX_LIMITS = Limits(
    wall=3600.0,
    cpu=3600.0,
    memory=8192 * MIB,
    processes=512,
    output=64 * MIB,
    file=16384 * MIB,
    disk=16384 * MIB,
    open_files=4096,
)
"""The highest limits that a task may request, unless configured otherwise."""

MIN_LIMITS = Limits(
    **{name: keywords["minimum"] for name, keywords in constraints_of(Limits).items()}
)
"""The lowest limits that a task may request. No program can start below them, so smaller values are
rejected on submission.
"""


def override_limits(
    base: Mapping[str, Any], given: Mapping[str, Any], caps: Limits, explicit: Container[str] = ()
) -> dict[str, Any]:
    """Return ``base`` with the ``given`` limits.

    If only one time limit is given, the other is adjusted to match.

    The other time limit is unchanged if ``base`` deliberately sets it lower. ``explicit`` names the
    limits of ``base`` that are not defaults. Wrong types are left for validation to reject.

    If only ``disk`` is given, the ``file`` limit is raised to match, unless ``base`` sets it
    separately.

    >>> override_limits({}, {"disk": 10**10}, DEFAULT_MAX_LIMITS)
    {'disk': 10000000000, 'file': 10000000000}
    >>> override_limits({"wall": 60, "cpu": 30}, {"wall": 3600}, DEFAULT_MAX_LIMITS)
    {'wall': 3600, 'cpu': 3600}
    >>> override_limits({"wall": 1, "cpu": 1}, {"cpu": 3}, DEFAULT_MAX_LIMITS)
    {'wall': 3, 'cpu': 3}
    >>> override_limits({"wall": 60, "cpu": 30}, {"wall": 90}, DEFAULT_MAX_LIMITS, explicit={"cpu"})
    {'wall': 90, 'cpu': 30}
    """
    limits = {**base, **given}
    file_bytes = base.get("file", DEFAULT_EXECUTE_LIMITS.file)
    may_follow = "file" not in given and file_bytes in (
        DEFAULT_EXECUTE_LIMITS.file,
        base.get("disk"),
    )
    if may_follow and type(given.get("disk")) is type(file_bytes) is int:
        limits["file"] = max(file_bytes, min(given["disk"], caps.file))
    times = [source.get(name) for source in (base, limits) for name in ("wall", "cpu")]
    if ("wall" in given) == ("cpu" in given) or not all(type(t) in (int, float) for t in times):
        return limits
    wall = base["wall"]
    cpu = base["cpu"]
    if "wall" in given and (cpu >= wall or "cpu" not in explicit):
        limits["cpu"] = max(cpu, min(given["wall"], caps.cpu))
    elif "cpu" in given and wall >= cpu:
        floor = wall if wall > cpu else MIN_LIMITS.wall
        limits["wall"] = max(floor, min(given["cpu"], caps.wall))
    return limits


def format_limit(name: str, value: float) -> str:
    """Format the value of a limit with its unit.

    >>> format_limit("memory", 512 << 20), format_limit("wall", 10.0), format_limit("processes", 64)
    ('512 MiB', '10 s', '64')
    """
    if name in ("wall", "cpu"):
        return format_rough_duration(value)
    if name in ("memory", "output", "file", "disk"):
        return format_size(value)
    return f"{value:.0f}"
