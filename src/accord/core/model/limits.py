"""The limits of a step. Nothing is ever unlimited: every limit has a default and a cap."""

from __future__ import annotations

from typing import Annotated

import msgspec

from accord.core.model.serialization import bound, bounds_of

MIB = 1 << 20


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """The bounds of one step. Times in seconds, sizes in bytes, the rest counts."""

    wall: Annotated[float, bound(minimum=0.01)] = 60.0
    """Time in seconds, from the start of the program."""
    cpu: Annotated[float, bound(minimum=0.01)] = 30.0
    """CPU time of all processes together, in seconds."""
    memory: Annotated[int, bound(minimum=4 * MIB)] = 512 * MIB
    """Memory of all processes together, in bytes."""
    processes: Annotated[int, bound(minimum=1)] = 128
    """Processes and threads at the same time."""
    output: Annotated[int, bound(minimum=0)] = 8 * MIB
    """Bytes of stdout and stderr together."""
    file: Annotated[int, bound(minimum=0)] = 64 * MIB
    """The largest file that the program can write, in bytes."""
    disk: Annotated[int, bound(minimum=4096)] = 256 * MIB
    """Bytes in the work directory and /tmp together."""
    open_files: Annotated[int, bound(minimum=8)] = 256
    """Open file descriptors of one process."""


EXECUTE_DEFAULTS = Limits()
COMPILE_DEFAULTS = Limits(wall=60.0, cpu=60.0, memory=2048 * MIB)
CAPS = Limits(
    wall=3600.0,
    cpu=3600.0,
    memory=8192 * MIB,
    processes=512,
    output=64 * MIB,
    file=1024 * MIB,
    disk=2048 * MIB,
    open_files=4096,
)
"""The highest limits that are allowed where the configuration says nothing else."""

FLOORS = Limits(**{name: words["minimum"] for name, words in bounds_of(Limits).items()})
"""Below these no program starts at all; smaller values are refused instead of failing later."""
