"""The cost of users' jobs here ÷ in another version: ``python -m benchmarks.paired OTHER_PYTHON [JOB ...]``.

OTHER_PYTHON is the interpreter of an environment with the other version, such as ``../old/.venv/bin/python``.
A shared machine's speed drifts within seconds, by more than most changes gain or lose. So both servers stay
up, and take short turns in random order. Each is measured with its own version of the client.

CPU time includes the client, the server and the sandboxes. Wall time means little unless the machine is idle.
"""

from __future__ import annotations

import argparse
import ctypes
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil

from accord.futures import Executor
from benchmarks import compat_apis, echo, judging

PR_SET_CHILD_SUBREAPER = 36
TURNS = 9


def judge_batch(url: str) -> None:
    """Judge 60 different Python programs, with ten test cases each."""
    workload = judging.WORKLOADS["python"]
    judging.measure_batch_rate(url, workload, judging.unique_sources(workload, uuid.uuid4().hex))


def send_run_code_requests(url: str) -> None:
    """Send 100 programs from 16 clients."""
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda number: compat_apis.run_code(url, f"print({number})"), range(100)))


def sweep_function(url: str) -> None:
    """Call a function that takes about a millisecond 1,000 times."""
    with Executor(url=url, environment=None, project=False) as pool:
        list(pool.map(sum, map(range, range(50_000, 51_000))))


def run_without_server(_url: str) -> None:
    """Run ``accord run hello.py`` in a new process."""
    with tempfile.TemporaryDirectory() as directory:
        program = Path(directory, "hello.py")
        program.write_text("print(6 * 7)\n")
        argv = [sys.executable, "-m", "accord", "run", str(program)]
        assert subprocess.check_output(argv, stdin=subprocess.DEVNULL) == b"42\n"


JOBS: dict[str, Callable[[str], None]] = {
    "batch": judge_batch,
    "run_code": send_run_code_requests,
    "sweep": sweep_function,
    "run": run_without_server,
}


def read_cpu_seconds() -> float:
    """Return the CPU time of this process and all of its descendants, dead or alive."""
    total = 0.0
    for process in (psutil.Process(), *psutil.Process().children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total


def serve_turns() -> None:
    """Start a server, and print the CPU and wall seconds of each job that is named on stdin."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # orphans count too
    os.environ.pop("ACCORD_URL", None)
    with echo.start_server(compat_apis.COMPAT_API_OPTION) as (url, _):
        for line in sys.stdin:
            cpu, started = read_cpu_seconds(), time.monotonic()
            JOBS[line.strip()](url)
            wall = time.monotonic() - started
            print(json.dumps({"CPU": read_cpu_seconds() - cpu, "wall": wall}), flush=True)


def take_turn(side: subprocess.Popen[str], job: str) -> dict[str, float]:
    assert side.stdin is not None
    assert side.stdout is not None
    print(job, file=side.stdin, flush=True)
    seconds: dict[str, float] = json.loads(side.stdout.readline())
    return seconds


def compare(
    this: subprocess.Popen[str], other: subprocess.Popen[str], job: str, turns: int
) -> None:
    _, *pairs = (  # the first one warms up
        {side: take_turn(side, job) for side in random.sample([this, other], 2)}
        for _ in range(1 + turns)
    )
    for clock in ("CPU", "wall"):
        ratios = [pair[this][clock] / pair[other][clock] for pair in pairs]
        here, there = (
            statistics.median(pair[side][clock] for pair in pairs) for side in (this, other)
        )
        print(
            f"{job}: {here:.2f} s of {clock} time against {there:.2f}, "
            f"ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})",
            flush=True,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("other_python", metavar="OTHER_PYTHON")
    parser.add_argument("jobs", nargs="*", metavar="JOB", help=", ".join(JOBS))
    parser.add_argument("--turns", type=int, default=TURNS, help="of each version, for each job")
    options = parser.parse_args()
    if unknown := set(options.jobs) - JOBS.keys():
        parser.error(f"There is no job {min(unknown)}. Choose from {', '.join(JOBS)}.")
    argv = ["-c", "from benchmarks.paired import serve_turns; serve_turns()"]
    with ExitStack() as stack:
        this, other = (
            stack.enter_context(
                subprocess.Popen(
                    [python, *argv], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
                )
            )
            for python in (sys.executable, options.other_python)
        )
        for job in options.jobs or JOBS:
            compare(this, other, job, options.turns)


if __name__ == "__main__":
    main()
