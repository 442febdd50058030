"""What one short Python program costs ÷ a new Python without a sandbox: ``python -m benchmarks.single_runs``.

The programs run one after the other. Run it on an idle machine, because it counts the CPU time of all
processes.
"""

from __future__ import annotations

import statistics
import subprocess
import time
from collections.abc import Callable
from functools import partial

import urllib3

from accord.client import Client
from accord.grader import Grader
from benchmarks.server import read_machine_cpu_seconds, start_server

ROUNDS = 3
RUNS = 40
BARE = "print(int(input()) + 1)\n"
USUAL = f"import heapq\nfrom collections import Counter\nfrom typing import List\n{BARE}"
VERL_MODULES = (
    *("string", "re", "datetime", "collections", "heapq", "bisect", "copy", "math", "random"),
    *(
        "statistics",
        "itertools",
        "functools",
        "operator",
        "io",
        "sys",
        "json",
        "builtins",
        "typing",
    ),
)
WITH_VERL_IMPORTS = "".join(f"from {module} import *\n" for module in VERL_MODULES) + BARE


def run_unsandboxed(code: str) -> None:
    subprocess.run(["/usr/bin/python3", "-c", code], input=b"1", capture_output=True, check=True)


def grade(grader: Grader, code: str) -> None:
    assert grader.grade({"inputs": ["1"], "outputs": ["2"]}, code).value == 1


def post_run_code(url: str, code: str) -> None:
    body = {"language": "python", "code": code, "stdin": "1"}
    assert urllib3.request("POST", f"{url}/run_code", json=body).json()["status"] == "Success"


def run_task(client: Client, code: str) -> None:
    assert client.run(code, language="python", stdin="1").ok


def measure(run: Callable[[str], None], code: str) -> tuple[float, float]:
    """Return the milliseconds of CPU time and of wall time for each run."""
    cpu_start, wall_start = read_machine_cpu_seconds(), time.monotonic()
    for _ in range(RUNS):
        run(code)
    cpu, wall = read_machine_cpu_seconds() - cpu_start, time.monotonic() - wall_start
    return 1000 * cpu / RUNS, 1000 * wall / RUNS


def main() -> None:
    with start_server("--slots", "2", "--compat") as url, Client(url) as client:
        workloads = {
            "a reward with one input": (partial(grade, Grader(url)), USUAL),
            "/run_code with verl's imports": (partial(post_run_code, url), WITH_VERL_IMPORTS),
            "a task with imports": (partial(run_task, client), USUAL),
            "a task without imports": (partial(run_task, client), BARE),
        }
        for name, (run, code) in workloads.items():
            measure(run, code)  # warms up
            rounds = [(measure(run, code), measure(run_unsandboxed, code)) for _ in range(ROUNDS)]
            cpu, wall = (
                statistics.median(own[n] / control[n] for own, control in rounds) for n in (0, 1)
            )
            print(f"{name}: ratio of CPU times {cpu:.2f}, of wall times {wall:.2f}")


if __name__ == "__main__":
    main()
