"""The overhead of a warm sandbox, compared with spawning the same program directly.

The two are measured in alternation, so that machine drift affects both: ``subprocess.run`` with two pipes,
then open, run and close of a sandbox that the same user had before.
"""

from __future__ import annotations

import itertools
import statistics
import subprocess
import threading
import time

from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.core.model.limits import MIB, Limits
from accord.ports.sandbox import Command
from accord.sandbox.linux import LinuxSandboxProvider

PAIRS = 1000
DISK_BYTES = 256 * MIB
ARGV = ("/bin/echo", "1")
PHASES = ("open", "run", "close")


def time_direct_spawn() -> float:
    start = time.perf_counter()
    assert subprocess.run(ARGV, capture_output=True, check=True).stdout == b"1\n"
    return time.perf_counter() - start


def time_sandboxed_run(provider: LinuxSandboxProvider, user: str) -> list[float]:
    """Return the seconds of each phase."""
    output: list[bytes] = []
    command = Command(argv=ARGV, env={"PATH": "/usr/bin:/bin"}, limits=Limits())
    timestamps = [time.perf_counter()]
    sandbox = provider.open(0, DISK_BYTES, user=user)
    timestamps.append(time.perf_counter())
    result = sandbox.run(command, output.append, output.append, threading.Event())
    timestamps.append(time.perf_counter())
    sandbox.close()
    timestamps.append(time.perf_counter())
    assert (result.exit_code, output) == (0, [b"1\n"]), result
    return [after - before for before, after in itertools.pairwise(timestamps)]


def print_timings(name: str, seconds: list[float]) -> None:
    ordered = sorted(1000 * value for value in seconds)
    p90 = ordered[int(len(ordered) * 0.9)]
    print(f"{name:24} median {statistics.median(ordered):6.2f} ms, p90 {p90:6.2f} ms")


def measure(provider: LinuxSandboxProvider, user: str, pairs: int) -> float:
    """Print the time of each phase. Return the median overhead in seconds."""
    spawns, tasks = [], []
    for _ in range(pairs):
        spawns.append(time_direct_spawn())
        tasks.append(time_sandboxed_run(provider, user))
    overheads = [sum(task) - spawn for task, spawn in zip(tasks, spawns, strict=True)]
    print_timings("bare spawn", spawns)
    for index, phase in enumerate(PHASES):
        print_timings(f"  {phase}", [task[index] for task in tasks])
    print_timings("task in a sandbox", [sum(task) for task in tasks])
    print_timings("over the bare spawn", overheads)
    return statistics.median(overheads)


def main() -> None:
    provider = LinuxSandboxProvider(SandboxSettings(), SystemClock())
    try:
        print(provider.isolation().level)
        time_sandboxed_run(provider, "ann")
        print("-- warm")
        measure(provider, "ann", PAIRS)
        print("-- fresh for each task")
        measure(provider, "", PAIRS // 20)
    finally:
        provider.close()


if __name__ == "__main__":
    main()
