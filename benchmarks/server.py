"""What the benchmarks share: a temporary server, meters of CPU time, and how to report a ratio."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import psutil
from tests.support.running_server import offer_own_python

from accord.boot.data_dir import DataLayout


def private_env(directory: str) -> dict[str, str]:
    """Return the environment for a server that the user's other commands must not find."""
    return {**os.environ, "XDG_STATE_HOME": directory}


@contextmanager
def start_server(*options: str, data: str | None = None) -> Iterator[str]:
    """Start a temporary server, and yield its URL."""
    with tempfile.TemporaryDirectory() as temp_dir:
        argv = [sys.executable, "-m", "accord", "up", "--json", "--port", "0"]
        argv += ["--data", data or temp_dir, *options]
        env = private_env(temp_dir) | offer_own_python()
        with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env=env) as process:
            try:
                assert process.stdout is not None
                yield json.loads(process.stdout.readline())["url"]
            finally:
                process.terminate()


def read_process_cpu_seconds(pid: int) -> float:
    """Return a process's CPU time from its clock, because ``/proc`` rounds it to 10 ms."""
    return time.clock_gettime(~pid << 3 | 2)  # the ID that clock_getcpuclockid(3) returns


def read_service_cpu_seconds(data: Path, *services: str) -> float:
    """Return the CPU time of a server's services, with their child processes."""
    processes = []
    for service in services:
        identity = DataLayout(data).pid_file(service).read_if_alive()
        assert identity, service
        parent = psutil.Process(identity.pid)
        processes += [parent, *parent.children(recursive=True)]
    return sum(read_process_cpu_seconds(process.pid) for process in processes)


def read_machine_cpu_seconds() -> float:
    """Return how long all CPUs have been busy, with any process or in the kernel.

    The machine must otherwise be idle. A sum over the benchmark's own processes would not need that,
    but it omits processes that nobody has waited for, such as those of a destroyed sandbox.
    """
    times = psutil.cpu_times()
    return times.user + times.nice + times.system + times.irq + times.softirq


def describe_ratio(pairs: Sequence[Sequence[float]], unit: str) -> str:
    """Describe the medians of each round's figure and control, and the median and range of their ratios."""
    own, control = map(statistics.median, zip(*pairs, strict=True))
    ratios = [first / second for first, second in pairs]
    return (
        f"{own:.2f} {unit} against {control:.2f}, "
        f"ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    )
