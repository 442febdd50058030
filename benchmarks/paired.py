"""The cost of users' jobs here ÷ in another version: ``python -m benchmarks.paired OTHER_PYTHON [JOB ...]``.

OTHER_PYTHON is the interpreter of an environment with the other version, such as ``../old/.venv/bin/python``.
A shared machine's speed drifts within seconds, by more than most changes gain or lose. So both servers stay
up, and take short turns in random order. Each is measured with its own version of the client.

A JOB may also be a file of HumanEval's or MBPP's problems, whose solutions ``accord eval`` judges.

Run it on an idle machine, because it counts the CPU time of all processes.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.jobs import JOBS, evaluate
from benchmarks.server import describe_ratio, read_machine_cpu_seconds, start_server

TURNS = 9


def serve_turns() -> None:
    """Start a server, and print the CPU and wall seconds of each job that is named on stdin."""
    os.environ.pop("ACCORD_URL", None)
    with start_server("--compat") as url:
        for line in sys.stdin:
            cpu, started = read_machine_cpu_seconds(), time.monotonic()
            if job := JOBS.get(line.strip()):
                job.run(url, job.count)
            else:
                evaluate(url, Path(line.strip()))
            wall = time.monotonic() - started
            print(json.dumps({"CPU": read_machine_cpu_seconds() - cpu, "wall": wall}), flush=True)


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
        seconds = [(pair[this][clock], pair[other][clock]) for pair in pairs]
        print(f"{job}: {describe_ratio(seconds, f's of {clock} time')}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("other_python", metavar="OTHER_PYTHON")
    parser.add_argument("jobs", nargs="*", metavar="JOB", help=", ".join(JOBS))
    parser.add_argument("--turns", type=int, default=TURNS, help="of each version, for each job")
    options = parser.parse_args()
    if unknown := {job for job in options.jobs if not Path(job).is_file()} - JOBS.keys():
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
