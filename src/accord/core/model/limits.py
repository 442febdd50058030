"""The limits of a step. Nothing is ever unlimited: every limit has a default and a cap."""

from __future__ import annotations

from typing import Annotated

import msgspec

from accord.core.model.serialization import constraint, constraints_of

MIB = 1 << 20


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """The resource limits of one step. Times are in seconds, sizes in bytes."""

    wall: Annotated[float, constraint(minimum=0.01)] = 60.0
    """Wall-clock time in seconds, from the start of the program."""
    cpu: Annotated[float, constraint(minimum=0.01)] = 30.0
    """CPU time of all processes together, in seconds."""
    memory: Annotated[int, constraint(minimum=4 * MIB)] = 512 * MIB
    """Memory of all processes together, in bytes."""
    processes: Annotated[int, constraint(minimum=1)] = 128
    """The maximum number of concurrent processes and threads."""
    output: Annotated[int, constraint(minimum=0)] = 8 * MIB
    """Bytes of stdout and stderr together."""
    file: Annotated[int, constraint(minimum=0)] = 64 * MIB
    """The largest file that the program can write, in bytes."""
    disk: Annotated[int, constraint(minimum=4096)] = 256 * MIB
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
    file=1024 * MIB,
    disk=2048 * MIB,
    open_files=4096,
)
"""The highest limits that a task may request, unless configured otherwise."""

MIN_LIMITS = Limits(
    **{name: keywords["minimum"] for name, keywords in constraints_of(Limits).items()}
)
"""No program can start below these, so smaller values are rejected on submission."""
