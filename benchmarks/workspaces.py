"""What a workspace costs: ``python -m benchmarks.workspaces [IDLE_COUNT]``.

Run it on an idle machine: it reports median wall times, and the CPU time of all processes.
A whole task is the control.
"""

from __future__ import annotations

import statistics
import sys
import time
from collections.abc import Callable
from contextlib import suppress

import psutil

from accord.client import Client
from accord.client.workspaces import WorkspaceClient
from benchmarks.server import read_machine_cpu_seconds, start_server

REPETITIONS = 30
IDLE_SECONDS = 20.0
MEMORY_BYTES = 16 << 20


def report(name: str, work: Callable[[], object]) -> None:
    work()
    cpu, seconds = read_machine_cpu_seconds(), []
    for _ in range(REPETITIONS):
        started = time.monotonic()
        work()
        seconds.append(time.monotonic() - started)
    cpu_ms = 1000 * (read_machine_cpu_seconds() - cpu) / REPETITIONS
    print(f"{name}: {1000 * statistics.median(seconds):.0f} ms, {cpu_ms:.0f} ms of CPU", flush=True)


def read_memory_bytes() -> int:
    """Return the proportional set size of the server and its sandboxes."""
    total = 0
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            total += process.memory_full_info().pss
    return total


def measure_idle_load() -> float:
    """Return the share of a core that the machine uses while no request is sent."""
    cpu = read_machine_cpu_seconds()
    time.sleep(IDLE_SECONDS)
    return (read_machine_cpu_seconds() - cpu) / IDLE_SECONDS


def main() -> None:
    idle_count = int(sys.argv[1]) if sys.argv[1:] else 500
    with (
        start_server("--workspaces-memory-share", "0.9", "--workspaces-user-share", "1") as url,
        Client(url) as client,
    ):
        api = WorkspaceClient(client)

        def create() -> str:
            return str(api.create(memory=MEMORY_BYTES, timeout=3600).id)

        def run(workspace: str, command: str = "echo 1") -> None:
            assert api.wait(api.start(workspace, command), lambda *_: 0).exit_code == 0

        def run_task() -> None:
            assert client.run(execute="echo 1").stdout == "1\n"

        run_task()
        report("a whole task", run_task)
        memory, load, first = read_memory_bytes(), measure_idle_load(), create()
        report("create, to the end of the first command", lambda: run(create()))
        report("a command that changes nothing", lambda: run(first))
        report("a command that writes a file", lambda: run(first, "date > file"))

        def change_and_fork() -> None:
            run(first, "date > file")
            api.fork(first)

        report("a small change, and a fork", change_and_fork)
        full = api.create().id
        run(full, "seq 50000 | xargs touch")
        report("a command after 50,000 files", lambda: run(full))
        for _ in range(idle_count - len(api.list_all())):
            create()
        count = len(api.list_all())
        each_mib = (read_memory_bytes() - memory) / count / (1 << 20)
        print(
            f"{count} idle: {each_mib:.1f} MiB each, {measure_idle_load() - load:.1%} of a core more"
        )
        report("a whole task beside them", run_task)


if __name__ == "__main__":
    main()
