"""What a reward costs, and in which process: ``python -m benchmarks.grader``.

It grades right replies to ten assertions, in a batch and with single calls from 32 threads, and right replies
to 100 inputs. Each problem has eight replies, and is tried in a warm-up round. The controls run the same
programs without a sandbox: a new Python for the assertions, and a fork of a warm Python for each input.

With ``--samples``, it grades a model's replies. The controls run those without a sandbox too.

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
from benchmarks.jobs import PYTHON, read_records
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
for row, source in json.load(sys.stdin):
    for text, expected in zip(row["inputs"], row["outputs"]):
        read, write = os.pipe()
        if not (pid := os.fork()):
            sys.stdin, sys.stdout = io.StringIO(text), open(write, "w")
            exec(source, {"__name__": "__main__"})
            sys.stdout.flush()
            os._exit(0)
        os.close(write)
        with open(read, "rb", buffering=0) as output:
            assert output.readall().split() == expected.encode().split()
        assert os.waitpid(pid, 0)[1] == 0
"""
COMPARISONS = (
    ("everything", "ten assertions", "a new Python"),
    ("everything", "100 inputs", "a bare fork for each"),
    ("judicator", "100 inputs", "ten assertions"),
    *((part, "single calls", "ten assertions") for part in (FRONT, "client", *SERVICES, "wall")),
)
"""A meter, a workload, and its control."""

Row = dict[str, Any]
Samples = Sequence[tuple[Row, str]]
"""Each reply's problem and its code."""


def build_assertions(number: int) -> Row:
    """Return a problem with ten assertions."""
    tests = [f"assert total([{number}, {n}, 3]) == {number + n + 3}" for n in range(10)]
    return {"tests": tests, "solution": FUNCTION}


def build_inputs(number: int) -> Row:
    """Return a problem with 100 inputs."""
    return {
        "inputs": [f"{number} {n} 3\n" for n in range(100)],
        "outputs": [f"{number + n + 3}\n" for n in range(100)],
    }


def generate_samples(replies: int) -> tuple[Samples, Samples]:
    """Return this many replies to assertions, and fewer to inputs."""
    numbers = [n // REPLIES_PER_PROBLEM for n in range(replies)]
    fewer = numbers[: max(1, replies // REPLIES_PER_LONG_REPLY)]
    return (
        [(build_assertions(number), FUNCTION) for number in numbers],
        [(build_inputs(number), PROGRAM) for number in fewer],
    )


def read_samples(path: Path) -> tuple[Samples, Samples]:
    """Return a file's replies to assertions, and those to inputs."""
    samples = [(record["row"], record["code"]) for record in read_records(path)]
    return (
        [(row, code) for row, code in samples if "tests" in row],
        [(row, code) for row, code in samples if "inputs" in row],
    )


def grade(call: Callable[[list[Row], list[str]], Iterable[Reward]], samples: Samples) -> None:
    """Grade replies that differ in a comment, so that each of them runs."""
    rows = [row for row, _ in samples]
    replies = [f"```python\n{code}# {uuid.uuid4()}\n```" for _, code in samples]
    assert [reward.value for reward in call(rows, replies)] == [1] * len(rows)


def start_new_pythons(samples: Samples) -> None:
    """Run each reply with its assertions in a new Python."""
    for row, code in samples:
        source = code + "\n".join(row["tests"])
        subprocess.run([PYTHON, "-I", "-c", source], capture_output=True, check=True)


def fork_each_input(samples: Samples) -> None:
    """Run each input in a fork of a Python that has the usual imports."""
    argv = [PYTHON, "-I", "-S", "-c", FORK_EACH_INPUT]
    subprocess.run(argv, input=json.dumps(samples), text=True, check=True)


def measure(data: Path, work: Callable[[Samples], None], samples: Samples) -> dict[str, float]:
    """Return the milliseconds per reward by meter: wall time, and the CPU time of each part."""
    meters: dict[str, Callable[[], float]] = {
        **{service: partial(read_service_cpu_seconds, data, service) for service in SERVICES},
        "everything": read_machine_cpu_seconds,
        "client": time.process_time,
        "wall": time.monotonic,
    }
    before = {name: read() for name, read in meters.items()}
    work(samples)
    # In reverse, so that the cost of reading the services' meters does not count for the client.
    ms = {name: 1000 * (meters[name]() - before[name]) / len(samples) for name in reversed(meters)}
    return {**ms, FRONT: sum(ms[part] for part in ("client", *SERVICES))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--replies", type=int, default=REPLIES, help="to ten assertions")
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument(
        "--samples",
        type=Path,
        metavar="FILE",
        help="JSON lines with a row and the code of a right reply, which ends with a line break. "
        "A row has ten assertions as tests, or 100 inputs and outputs",
    )
    options = parser.parse_args()
    assertions, inputs = (
        read_samples(options.samples) if options.samples else generate_samples(options.replies)
    )

    with (
        tempfile.TemporaryDirectory() as data,
        start_server(data=data) as url,
        ThreadPoolExecutor(THREADS) as pool,
    ):
        grader = Grader(url)
        workloads: dict[str, tuple[Callable[[Samples], None], Samples]] = {
            "a new Python": (start_new_pythons, assertions[::4]),
            "ten assertions": (partial(grade, grader.grade_batch), assertions),
            "single calls": (partial(grade, partial(pool.map, grader.grade)), assertions),
            "100 inputs": (partial(grade, grader.grade_batch), inputs),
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
