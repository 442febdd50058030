"""CPU time (user and system) per echo task, by process, measured over a batch.

Task programs are accounted through the sandbox init processes that reap them. On a shared machine, CPU
times drift less than rates, but they do drift: compare with the control.
"""

from __future__ import annotations

import os
import statistics
import sys
from collections import defaultdict
from pathlib import Path

import psutil

from accord.client import Client
from accord.executor.workers.template import WORKER_NAME_PREFIX
from benchmarks.echo import (
    ECHO_BATCH_SIZE,
    measure_batch_rate,
    measure_spawn_rate,
    run_echo,
    start_server,
)

ROUNDS = 3
SERVICES = ("judicator", "executor", "gateway")


def classify_process(process: psutil.Process) -> str:
    """Return the category under which a server process is reported."""
    if process.name().startswith(WORKER_NAME_PREFIX):
        return "workers"
    argv = process.cmdline()
    service = next((name for name in SERVICES if name in argv), None)
    if service:
        return service
    if process.name() == "uwsgi" or any("uwsgi" in word for word in argv):
        return "gateway"
    in_sandbox = (
        Path(f"/proc/{process.pid}/ns/pid").readlink() != Path("/proc/self/ns/pid").readlink()
    )
    return "inits" if in_sandbox else "others"


def cpu_seconds_by_category(boot_pid: int) -> dict[str, float]:
    totals: dict[str, float] = defaultdict(float)
    root = psutil.Process(boot_pid)
    for process in (root, *root.children(recursive=True)):
        try:
            name, times = classify_process(process), process.cpu_times()
        except (psutil.Error, OSError):  # the process has exited
            continue
        totals[name] += times.user + times.system
        if name == "inits":
            totals["programs"] += times.children_user + times.children_system
    client_times = os.times()
    totals["client"] = client_times.user + client_times.system
    return totals


def main() -> None:
    rounds: list[dict[str, float]] = []
    ratios = []
    for _ in range(int(sys.argv[1]) if len(sys.argv) > 1 else ROUNDS):
        control_rate = measure_spawn_rate()
        with start_server() as (url, _):
            boot_pid = next(
                child.pid
                for child in psutil.Process().children()
                if "accord" in " ".join(child.cmdline())
            )
            with Client(url) as client:
                run_echo(client, 0)
            measure_batch_rate(url)
            start = cpu_seconds_by_category(boot_pid)
            achieved = measure_batch_rate(url)
            cpu_seconds = {
                name: spent - start[name]
                for name, spent in cpu_seconds_by_category(boot_pid).items()
            }
        rounds.append(cpu_seconds)
        ratios.append(achieved / control_rate)
        ms_per_task = {
            name: round(1000 * spent / ECHO_BATCH_SIZE, 3) for name, spent in cpu_seconds.items()
        }
        total = 1000 * sum(cpu_seconds.values()) / ECHO_BATCH_SIZE
        print(
            f"control {control_rate:.0f}/s, {achieved:.0f} tasks/s, {total:.2f} ms a task: {ms_per_task}",
            flush=True,
        )
    print(f"median: ratio {statistics.median(ratios):.3f}")
    for name in sorted(set().union(*rounds)):
        print(
            f"  {name:10} {statistics.median(1000 * r[name] / ECHO_BATCH_SIZE for r in rounds):.3f} ms"
        )


if __name__ == "__main__":
    main()
