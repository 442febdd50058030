"""Derives the number of a gateway's processes and streams from the machine's size."""

from __future__ import annotations

import functools
import os
import sys

from accord.system.cgroups import read_memory_limits

_CORES_PER_GATEWAY_PROCESS = 4
_MEMORY_PER_GATEWAY_PROCESS_BYTES = 512 << 20
_MAX_DEFAULT_GATEWAY_PROCESSES = 8
"""The most gateway processes that start by default.

More would not help: a request costs the judicator over an eighth of the CPU time that it costs a
gateway, so eight gateway processes saturate it.
"""
_STREAM_DESCRIPTOR_SHARE = 0.8
_DESCRIPTORS_PER_STREAM = 2
_STREAM_MEMORY_SHARE = 0.25
_MEMORY_PER_STREAM_BYTES = 256 << 10
_MAX_STREAMS_PER_PROCESS = 15_000
"""Their calls share a connection to a judicator, and must stay below ``rpc.server.MAX_OPEN_CALLS``."""


def default_gateway_processes(cores: int, memory_limit: int = sys.maxsize) -> int:
    """Return the number of gateway processes for a machine. ``memory_limit`` is in bytes.

    >>> [default_gateway_processes(cores) for cores in (2, 8, 16, 64)]
    [1, 2, 4, 8]
    >>> default_gateway_processes(64, 1 << 30)
    2
    """
    by_memory = memory_limit // _MEMORY_PER_GATEWAY_PROCESS_BYTES
    return max(
        1, min(cores // _CORES_PER_GATEWAY_PROCESS, by_memory, _MAX_DEFAULT_GATEWAY_PROCESSES)
    )


def count_streams_per_process(descriptor_limit: int, memory: int, processes: int) -> int:
    """Return how many streams each process of a gateway serves. ``memory`` is the machine's, in bytes.

    The processes divide the descriptors too, because all streams pass through one proxy.

    >>> count_streams_per_process(20_000, 24 << 30, 1), count_streams_per_process(1 << 19, 1 << 30, 2)
    (8000, 512)
    """
    by_descriptors = _STREAM_DESCRIPTOR_SHARE * descriptor_limit / _DESCRIPTORS_PER_STREAM
    by_memory = _STREAM_MEMORY_SHARE * memory / _MEMORY_PER_STREAM_BYTES
    return min(int(min(by_descriptors, by_memory)) // processes, _MAX_STREAMS_PER_PROCESS)


def count_processes_here() -> int:
    """Return the default number of gateway processes on this machine."""
    return default_gateway_processes(_usable_cores(), _cgroup_memory_limit())


def count_streams_here(processes: int) -> int:
    """Return how many streams each of this many gateway processes serves on this machine."""
    return count_streams_per_process(*_measure_stream_resources(), processes)


@functools.cache
def _measure_stream_resources() -> tuple[int, int]:
    """Return the hard limit on a process's file descriptors, and the bytes of memory that it may use."""
    import resource  # Windows lacks it, and its clients import this module

    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return resource.getrlimit(resource.RLIMIT_NOFILE)[1], min(memory, _cgroup_memory_limit())


def _usable_cores() -> int:
    return len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1


@functools.cache
def _cgroup_memory_limit() -> int:
    """Return the lowest memory limit of this process's cgroups in bytes, or else a huge number."""
    return min(read_memory_limits(), default=sys.maxsize)
