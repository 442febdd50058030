"""Programs judged per second, with ten test cases each: ``python -m benchmarks.judging [LANGUAGE ...]``.

Each program has a unique comment, so each is compiled, like real submissions. They are submitted by 16
clients one at a time, then as a batch with inline test cases, then as a batch against a problem. The
control, in the same round, is two threads that compile and run them with ``subprocess.run``, unsandboxed.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from accord.client import Client, spec
from benchmarks.echo import start_server

ROUNDS = 3
CLIENTS = 16
CASE_COUNT = 10

PYTHON_SOURCE = """import sys
numbers = [int(word) for word in sys.stdin.read().split()[1:]]
best = here = numbers[0]
for number in numbers[1:]:
    here = max(number, here + number)
    best = max(best, here)
print(best)
"""
NUMPY_SOURCE = """import sys
import numpy
numbers = numpy.array(sys.stdin.read().split()[1:], dtype=int)
sums = numpy.concatenate([[0], numpy.cumsum(numbers)])
print((sums[1:] - numpy.minimum.accumulate(sums)[:-1]).max())
"""
CPP_SOURCE = """#include <bits/stdc++.h>
using namespace std;
int main() {
  int n; cin >> n; vector<long long> a(n); for (auto& x : a) cin >> x;
  long long best = a[0], here = a[0];
  for (int i = 1; i < n; ++i) { here = max(a[i], here + a[i]); best = max(best, here); }
  cout << best << endl;
}
"""
JAVA_SOURCE = """import java.util.*;
public class Main {
  public static void main(String[] args) {
    Scanner in = new Scanner(System.in);
    int n = in.nextInt(); long best = Long.MIN_VALUE, here = 0;
    for (int i = 0; i < n; i++) {
      long x = in.nextLong(); here = Math.max(x, here + x); best = Math.max(best, here);
    }
    System.out.println(best);
  }
}
"""


@dataclass(frozen=True)
class Workload:
    """A program, and the commands with which the control compiles and runs it."""

    language: str
    source: str
    comment_prefix: str
    file: str
    compile: tuple[str, ...]
    run: tuple[str, ...]
    count: int
    """Programs in a round."""


SYSTEM_PYTHON = "/usr/bin/python3"
WORKLOADS = {
    "python": Workload("python", PYTHON_SOURCE, "#", "main.py", (), (SYSTEM_PYTHON, "main.py"), 60),
    "numpy": Workload("python", NUMPY_SOURCE, "#", "main.py", (), (SYSTEM_PYTHON, "main.py"), 20),
    "cpp": Workload(
        "cpp",
        CPP_SOURCE,
        "//",
        "main.cpp",
        ("g++", "-O2", "-o", "main", "main.cpp"),
        ("./main",),
        24,
    ),
    "java": Workload(
        "java", JAVA_SOURCE, "//", "Main.java", ("javac", "Main.java"), ("java", "Main"), 8
    ),
}


def make_cases() -> list[tuple[str, str]]:
    """Return inputs and expected outputs for the maximum subarray problem."""
    cases = []
    for test in range(CASE_COUNT):
        numbers = [(n * 7919 + test * 104729) % 2001 - 1000 for n in range(1, 200 * (test + 1))]
        best = current = numbers[0]
        for number in numbers[1:]:
            current = max(number, current + number)
            best = max(best, current)
        cases.append((f"{len(numbers)}\n{' '.join(map(str, numbers))}\n", f"{best}\n"))
    return cases


def unique_sources(workload: Workload, salt: str) -> list[str]:
    return [
        f"{workload.source}{workload.comment_prefix} {salt} {number}\n"
        for number in range(workload.count)
    ]


def judge_unsandboxed(workload: Workload, source: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        (Path(directory) / workload.file).write_text(source)
        if workload.compile:
            subprocess.run(workload.compile, cwd=directory, check=True)
        for stdin, expected in make_cases():
            process = subprocess.run(
                workload.run, cwd=directory, input=stdin, capture_output=True, text=True, check=True
            )
            assert process.stdout == expected, process


def measure_rate(judge: Callable[[str], None], programs: list[str], threads: int) -> float:
    """Return programs per second."""
    with ThreadPoolExecutor(threads) as pool:
        start = time.perf_counter()
        list(pool.map(judge, programs))
        return len(programs) / (time.perf_counter() - start)


def make_task_spec(workload: Workload, source: str) -> dict[str, Any]:
    cases = [{"stdin": stdin, "expected": expected} for stdin, expected in make_cases()]
    return spec(language=workload.language, source=source, cases=cases)


def measure_client_rate(url: str, workload: Workload, programs: list[str]) -> float:
    with Client(url) as client:

        def judge(source: str) -> None:
            task = client.wait(client.submit(**make_task_spec(workload, source)).id, timeout=600)
            assert task.verdict == "ok", task.raw

        return measure_rate(judge, programs, CLIENTS)


def measure_batch_rate(url: str, workload: Workload, programs: list[str]) -> float:
    with Client(url) as client:
        specs = [make_task_spec(workload, source) for source in programs]
        start = time.perf_counter()
        batch = client.wait_batch(client.create_batch(tasks=specs).id, timeout=600)
        elapsed = time.perf_counter() - start
    assert batch.counts["success"] == len(programs), batch
    return len(programs) / elapsed


def measure_problem_rate(url: str, workload: Workload, programs: list[str]) -> float:
    """Return programs per second for a batch submitted to a problem that holds the test cases."""
    with Client(url) as client:
        cases = [{"stdin": stdin, "expected": expected} for stdin, expected in make_cases()]
        client.put_problem("neighbours", {"groups": [{"cases": cases}]})
        specs = [{"language": workload.language, "source": source} for source in programs]
        start = time.perf_counter()
        batch = client.wait_batch(client.submit_all_to("neighbours", specs).id, timeout=600)
        elapsed = time.perf_counter() - start
    assert batch.counts["success"] == len(programs), batch
    return len(programs) / elapsed


def has_numpy() -> bool:
    """Return whether the Python used in sandboxes has numpy."""
    process = subprocess.run(
        [SYSTEM_PYTHON, "-c", "import numpy"], capture_output=True, check=False
    )
    return process.returncode == 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("kinds", nargs="*", metavar="LANGUAGE", help=", ".join(WORKLOADS))
    options = parser.parse_args()
    for name in options.kinds or WORKLOADS:
        workload = WORKLOADS[name]
        if name == "numpy" and not has_numpy():
            print("numpy: skipped, because this machine's Python has none (Debian: python3-numpy)")
            continue
        client_ratios, batch_ratios, problem_ratios = [], [], []
        for number in range(options.rounds):
            control = measure_rate(
                partial(judge_unsandboxed, workload), unique_sources(workload, "bare"), 2
            )
            with start_server() as (url, _):
                # Warm up the sandboxes.
                measure_client_rate(url, workload, unique_sources(workload, "first")[:2])
                clients = measure_client_rate(url, workload, unique_sources(workload, "clients"))
                batch = measure_batch_rate(url, workload, unique_sources(workload, "batch"))
                problem = measure_problem_rate(url, workload, unique_sources(workload, "problem"))
            client_ratios.append(clients / control)
            batch_ratios.append(batch / control)
            problem_ratios.append(problem / batch)
            print(
                f"{name}, round {number + 1}: control {control:.2f}/s, "
                f"{CLIENTS} clients {clients:.2f}/s (ratio {client_ratios[-1]:.2f}), "
                f"a batch {batch:.2f}/s (ratio {batch_ratios[-1]:.2f}), "
                f"by a problem {problem:.2f}/s ({problem_ratios[-1]:.2f} of the batch)",
                flush=True,
            )
        print(
            f"{name}, median: {CLIENTS} clients {statistics.median(client_ratios):.2f}, "
            f"a batch {statistics.median(batch_ratios):.2f}, "
            f"by a problem {statistics.median(problem_ratios):.2f} of the batch"
        )


if __name__ == "__main__":
    main()
