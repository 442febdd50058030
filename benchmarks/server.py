"""What the benchmarks share: a temporary server, and the CPU time of everything that they start."""

from __future__ import annotations

import ctypes
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import psutil

_PR_SET_CHILD_SUBREAPER = 36


@contextmanager
def start_server(*options: str, data: str | None = None) -> Iterator[str]:
    """Start a temporary server, and yield its URL."""
    with tempfile.TemporaryDirectory() as temp_dir:
        argv = [sys.executable, "-m", "accord", "up", "--json", "--port", "0"]
        argv += ["--data", data or temp_dir, *options]
        with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout is not None
                yield json.loads(process.stdout.readline())["url"]
            finally:
                process.terminate()


def adopt_orphans() -> None:
    """Make ``read_cpu_seconds`` count the processes whose parent has ended, too."""
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def read_machine_cpu_seconds() -> float:
    """Return how long all CPUs have been busy, with any process or in the kernel."""
    times = psutil.cpu_times()
    return times.user + times.nice + times.system + times.irq + times.softirq


def read_cpu_seconds() -> float:
    """Return the CPU time of this process and its descendants.

    It omits processes that nobody has waited for, such as those of a sandbox that was destroyed.
    """
    total = 0.0
    root = psutil.Process()
    for process in (root, *root.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total
