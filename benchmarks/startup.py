"""How long the first result takes: ``python -m benchmarks.startup [--rounds N] [--python PATH] [run|up]``.

``run`` compares ``accord run hello.py``, without a server, with ``python3 hello.py``. ``up`` starts
``accord up`` in a new data directory and waits for its URL. The first round of each has an empty cache; the
figure is the median of the others. CPU time includes every descendant, also those in sandboxes.
"""

from __future__ import annotations

import argparse
import ctypes
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

ROUNDS = 9
SANDBOX_PYTHON = "/usr/bin/python3"
"""The control. It is the interpreter that runs the program in the sandbox, too."""
PR_SET_CHILD_SUBREAPER = 36


class Cost(NamedTuple):
    """Seconds."""

    cpu: float
    wall: float

    def __str__(self) -> str:
        return f"{1000 * self.cpu:.0f} ms of CPU time, {1000 * self.wall:.0f} ms of wall time"


def reap_descendants() -> float:
    """Wait for all descendants, and return their total CPU seconds since this process started."""
    with suppress(ChildProcessError):  # none is left
        while True:
            os.wait()
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure_command(argv: Sequence[str]) -> Cost:
    cpu, started = reap_descendants(), time.monotonic()
    output = subprocess.check_output(argv, stdin=subprocess.DEVNULL)
    wall = time.monotonic() - started
    assert output == b"hello 42\n", output
    return Cost(reap_descendants() - cpu, wall)


def measure_up(python: str) -> Cost:
    with tempfile.TemporaryDirectory() as data:
        argv = [python, "-m", "accord", "up", "--json", "--port", "0", "--data", data]
        started = time.monotonic()
        with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as boot:
            try:
                assert boot.stdout
                assert boot.stdout.readline(), "accord up did not start"
                wall, cpu = time.monotonic() - started, 0.0
                for process in psutil.Process().children(recursive=True):
                    with suppress(psutil.NoSuchProcess):
                        cpu += sum(process.cpu_times()[:4])
            finally:
                boot.terminate()
        reap_descendants()
    return Cost(cpu, wall)


def report(name: str, costs: Sequence[Cost]) -> Cost:
    median = Cost(*map(statistics.median, zip(*costs[1:], strict=True)))
    print(f"{name}: {median} (first round: {costs[0]})")
    return median


def benchmark_run(python: str, rounds: int, directory: Path) -> None:
    program = directory / "hello.py"
    program.write_text('print("hello", 6 * 7)\n')
    commands = ([SANDBOX_PYTHON, str(program)], [python, "-m", "accord", "run", str(program)])
    # Alternating, so that both see the same load.
    bare, accord = zip(*([*map(measure_command, commands)] for _ in range(rounds)), strict=True)
    control = report("python3 hello.py", bare)
    ratio = report("accord run hello.py", accord).cpu / control.cpu
    print(f"{ratio:.1f} times the CPU time of the control; the target is at most 40")


def benchmark_up(python: str, rounds: int, _: Path) -> None:
    report("accord up", [measure_up(python) for _ in range(rounds)])


BENCHMARKS: dict[str, Callable[[str, int, Path], None]] = {"run": benchmark_run, "up": benchmark_up}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("only", nargs="?", choices=BENCHMARKS)
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="at least 2")
    parser.add_argument("--python", default=sys.executable, help="of another installation")
    options = parser.parse_args()
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # orphans count too
    os.environ.pop("ACCORD_URL", None)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    for name, benchmark in BENCHMARKS.items():
        if options.only in (None, name):
            with tempfile.TemporaryDirectory() as directory:
                os.environ["XDG_CACHE_HOME"] = directory
                benchmark(options.python, options.rounds, Path(directory))


if __name__ == "__main__":
    main()
