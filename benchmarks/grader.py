"""What a reward costs, and in which process: ``python -m benchmarks.grader``.

It grades right replies to ten assertions, in a batch and with single calls from 32 threads, and right replies
to 100 inputs. Each problem has eight replies, and is tried in a warm-up round. The controls run the same
programs without a sandbox: a new Python for the assertions, and a fork of a warm Python for each input.

Run it on an idle machine, because it counts the CPU time of all processes.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from accord.grader import Grader, Reward
from benchmarks.jobs import PYTHON
from benchmarks.server import (
    describe_ratio,
    read_machine_cpu_seconds,
    read_service_cpu_seconds,
    start_server,
)

ROUNDS = 3
THREADS = 32
REPLIES = 256
REPLIES_PER_PROBLEM = 8
REPLIES_PER_LONG_REPLY = 16
"""There are this many times fewer replies to 100 inputs, so that each workload takes about as long."""
SERVICES = ("gateway", "judicator")
FRONT = "client, gateway and judicator"
FUNCTION = "from typing import List\ndef total(xs: List[int]) -> int:\n    return sum(xs)\n"
PROGRAM = """import sys
from collections import Counter
print(sum(map(int, sys.stdin.read().split())))
"""
FORK_EACH_INPUT = """
import collections, io, json, os, sys, typing
source, rows = json.load(sys.stdin)
for row in rows:
    for text, expected in zip(row["inputs"], row["outputs"]):
        read, write = os.pipe()
        if not (pid := os.fork()):
            sys.stdin, sys.stdout = io.StringIO(text), open(write, "w")
            exec(source, {"__name__": "__main__"})
            sys.stdout.flush()
            os._exit(0)
        os.close(write)
        assert os.read(read, 999) == expected.encode()
        os.close(read)
        assert os.waitpid(pid, 0)[1] == 0
"""
COMPARISONS = (
    ("everything", "ten assertions", "a new Python"),
    ("everything", "100 inputs", "a bare fork for each"),
    ("judicator", "100 inputs", "ten assertions"),
    *((part, "single calls", "ten assertions") for part in (FRONT, "client", *SERVICES, "wall")),
)
"""A meter, a workload, and its control."""

Rows = Sequence[dict[str, Any]]
"""The problem of each reply."""


def build_assertions(number: int) -> dict[str, Any]:
    """Return a problem with ten assertions."""
    tests = [f"assert total([{number}, {n}, 3]) == {number + n + 3}" for n in range(10)]
    return {"tests": tests, "solution": FUNCTION}


def build_inputs(number: int) -> dict[str, Any]:
    """Return a problem with 100 inputs."""
    return {
        "inputs": [f"{number} {n} 3\n" for n in range(100)],
        "outputs": [f"{number + n + 3}\n" for n in range(100)],
    }


def grade(call: Callable[[Rows, list[str]], Iterable[Reward]], code: str, rows: Rows) -> None:
    """Grade replies that differ in a comment, so that each of them runs."""
    replies = [f"```python\n{code}# {uuid.uuid4()}\n```" for _ in rows]
    assert [reward.value for reward in call(rows, replies)] == [1] * len(rows)


def start_new_pythons(rows: Rows) -> None:
    """Run each reply with its assertions in a new Python."""
    for row in rows:
        source = FUNCTION + "\n".join(row["tests"])
        subprocess.run([PYTHON, "-I", "-c", source], capture_output=True, check=True)


def fork_each_input(rows: Rows) -> None:
    """Run each input in a fork of a Python that has the reply's imports."""
    argv = [PYTHON, "-I", "-S", "-c", FORK_EACH_INPUT]
    subprocess.run(argv, input=json.dumps([PROGRAM, rows]), text=True, check=True)


def measure(data: Path, work: Callable[[Rows], None], rows: Rows) -> dict[str, float]:
    """Return the milliseconds per reward by meter: wall time, and the CPU time of each part."""
    meters: dict[str, Callable[[], float]] = {
        **{service: partial(read_service_cpu_seconds, data, service) for service in SERVICES},
        "everything": read_machine_cpu_seconds,
        "client": time.process_time,
        "wall": time.monotonic,
    }
    before = {name: read() for name, read in meters.items()}
    work(rows)
    # In reverse, so that the cost of reading the services' meters does not count for the client.
    ms = {name: 1000 * (meters[name]() - before[name]) / len(rows) for name in reversed(meters)}
    return {**ms, FRONT: sum(ms[part] for part in ("client", *SERVICES))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--replies", type=int, default=REPLIES, help="to ten assertions")
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    options = parser.parse_args()
    numbers = [n // REPLIES_PER_PROBLEM for n in range(options.replies)]
    assertions = list(map(build_assertions, numbers))
    inputs = list(map(build_inputs, numbers[: max(1, len(numbers) // REPLIES_PER_LONG_REPLY)]))
    with (
        tempfile.TemporaryDirectory() as data,
        start_server(data=data) as url,
        ThreadPoolExecutor(THREADS) as pool,
    ):
        grader = Grader(url)
        workloads: dict[str, tuple[Callable[[Rows], None], Rows]] = {
            "a new Python": (start_new_pythons, assertions[::4]),
            "ten assertions": (partial(grade, grader.grade_batch, FUNCTION), assertions),
            "single calls": (partial(grade, partial(pool.map, grader.grade), FUNCTION), assertions),
            "100 inputs": (partial(grade, grader.grade_batch, PROGRAM), inputs),
            "a bare fork for each": (fork_each_input, inputs),
        }
        _, *rounds = (  # the first one warms up
            {name: measure(Path(data), *workload) for name, workload in workloads.items()}
            for _ in range(1 + options.rounds)
        )
    for meter, workload, control in COMPARISONS:
        pairs = [(costs[workload][meter], costs[control][meter]) for costs in rounds]
        print(f"{workload} ÷ {control}, {meter}: {describe_ratio(pairs, 'ms')}")


if __name__ == "__main__":
    main()
