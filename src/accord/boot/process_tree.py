"""Find a node's processes. Separate from data_dir.py because psutil is slow to import."""

from __future__ import annotations

from collections.abc import Iterable

import psutil

from accord.boot.data_dir import LocalNode
from accord.ports.clock import Clock
from accord.system.clock import SystemClock
from accord.system.syscalls import THREAD_ID_ERRORS


def list_processes(node: LocalNode, service: str = "boot") -> list[psutil.Process]:
    """Return the process of a service (by default the supervisor, ``boot``), followed by its
    descendants.
    """
    identity = node.layout.pid_file(service).read_if_alive()
    if identity is None:
        return []
    try:
        root = psutil.Process(identity.pid)
        return [root, *root.children(recursive=True)]
    except psutil.NoSuchProcess:
        return []


def wait_for_processes(
    processes: Iterable[psutil.Process], timeout: float, clock: Clock = SystemClock()
) -> list[psutil.Process]:
    """Wait up to ``timeout`` seconds in total for the processes to exit, and return those that did not.

    ``psutil.wait_procs`` raises OSError if a thread has reused one of the pids.
    """
    deadline = clock.monotonic() + timeout
    survivors = []
    for process in processes:
        try:
            process.wait(max(deadline - clock.monotonic(), 0))
        except psutil.TimeoutExpired:
            if process.is_running():  # false if another process has reused the pid
                survivors.append(process)
        except OSError as error:
            if error.errno not in THREAD_ID_ERRORS:
                raise
    return survivors
