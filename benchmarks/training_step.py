"""What a training step's rewards cost: ``python -m benchmarks.training_step OTHER_PYTHON``.

It compares this version with another one, and with verl's ``prime_code``, which has no sandbox. OTHER_PYTHON
is as in ``benchmarks.paired``. verl must be installed here: ``pip install --no-deps verl numpy``.

Each problem has ten inputs and eight distinct replies with the usual imports. Half of the replies give a
wrong answer, from one of the inputs on, and a tenth loop. All sides have the same time limit, run one reply
per core, and stop a reply at its first failure. ``prime_code`` has no memory limit. Accord's trials of new
problems are measured apart.

Run it on an idle machine, because it counts the CPU time of all processes.
"""

from __future__ import annotations

import argparse
import functools
import importlib.util
import json
import os
import random
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from accord.grader import Grader
from benchmarks.server import read_machine_cpu_seconds, start_server

ROUNDS = 3
PROBLEMS = 10
REPLIES_PER_PROBLEM = 8
TESTS_PER_PROBLEM = 10
LIMIT_SECONDS = 5
"""The limit of ``prime_code.compute_score``."""
SLOTS = len(os.sched_getaffinity(0))
KINDS = ("right", "wrong", "looping", "wrong", *("right", "wrong") * 3)
GRADER_OPTIONS: dict[str, dict[str, Any]] = {
    "default": {},
    "time_factor=4": {"time_factor": 4},
    "partial_credit": {"partial_credit": True},
}
FUNCTION = """\
import heapq
import sys
from collections import Counter, defaultdict
from functools import lru_cache
from typing import List

def total(numbers: List[int]) -> int:
    {flaw}
    return sum(heapq.nlargest(3, numbers))
"""
MAIN = "print(total(list(map(int, sys.stdin.read().split()))))\n"


class Sample(NamedTuple):
    row: dict[str, Any]
    reply: str
    kind: str


Side = Callable[[Sequence[Sample]], list[float]]
"""Returns the rewards."""
Timing = dict[str, float]


def build_row(generator: random.Random, *, uses_stdin: bool) -> dict[str, Any]:
    """Return a problem. Each input starts with its index, by which a wrong reply chooses where to fail."""
    inputs = [[n, *generator.choices(range(10**6), k=50)] for n in range(TESTS_PER_PROBLEM)]
    pairs = [(numbers, sum(sorted(numbers)[-3:])) for numbers in inputs]
    solution = FUNCTION.format(flaw="")
    if not uses_stdin:
        tests = [f"assert total({numbers}) == {answer}" for numbers, answer in pairs]
        return {"tests": tests, "solution": solution}
    return {
        "inputs": [" ".join(map(str, numbers)) + "\n" for numbers in inputs],
        "outputs": [f"{answer}\n" for _, answer in pairs],
        "solution": solution + MAIN,
    }


def build_step(seed: int, problems: int, kinds: Sequence[str], *, uses_stdin: bool) -> list[Sample]:
    generator = random.Random(seed)
    rows = [build_row(generator, uses_stdin=uses_stdin) for _ in range(problems)]
    samples = []
    for index in range(problems * REPLIES_PER_PROBLEM):
        kind = kinds[index % len(kinds)]
        flaws = {
            "right": "",
            "wrong": f"if numbers[0] >= {index // 2 % TESTS_PER_PROBLEM}: return -1",
            "looping": "while numbers: numbers.sort()",
        }
        code = FUNCTION.format(flaw=flaws[kind]) + (MAIN if uses_stdin else "")
        reply = f"```python\n{code}# reply {index}\n```"
        samples.append(Sample(rows[index // REPLIES_PER_PROBLEM], reply, kind))
    return samples


def serve_rewards() -> None:
    """Start a server, and print the rewards for each request on stdin."""
    with start_server("--slots", str(SLOTS)) as url:

        @functools.cache
        def get_grader(variant: str) -> Grader:
            return Grader(url, limits={"wall": LIMIT_SECONDS}, **GRADER_OPTIONS[variant])

        for variant, samples in map(json.loads, sys.stdin):
            rows, replies, _ = zip(*samples, strict=True)
            rewards = get_grader(variant).grade_batch(rows, replies)
            print(json.dumps([reward.value for reward in rewards]), flush=True)


@contextmanager
def start_accord(python: str) -> Iterator[dict[str, Side]]:
    """Yield a side for each of ``GRADER_OPTIONS``, with this interpreter's server and client."""
    argv = [python, "-c", "from benchmarks.training_step import serve_rewards; serve_rewards()"]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:

        def grade(variant: str, samples: Sequence[Sample]) -> list[float]:
            assert child.stdout is not None
            print(json.dumps([variant, samples]), file=child.stdin, flush=True)
            return list(json.loads(child.stdout.readline()))

        yield {variant: functools.partial(grade, variant) for variant in GRADER_OPTIONS}


@functools.cache
def import_prime_code() -> Any:
    """Import it without the rest of verl. That favors it, because PyTorch would slow down its forks."""
    verl = importlib.util.find_spec("verl")
    if verl is None or verl.origin is None:
        sys.exit("Install verl first: pip install --no-deps verl numpy")
    sys.path.append(str(Path(verl.origin).parent / "utils" / "reward_score"))
    return importlib.import_module("prime_code")


def grade_with_prime_code(sample: Sample) -> float:
    """Run the first pass of ``compute_score``. Its second pass, for partial credit, only adds to the cost."""
    code = sample.reply.removeprefix("```python").removesuffix("```")
    results, _ = import_prime_code().apps_check_correctness(
        sample.row, code, timeout=LIMIT_SECONDS, debug=False
    )
    return float(all(result is True for result in results))


def measure(side: Side, samples: Sequence[Sample]) -> Timing:
    """Return the seconds that a side takes, after checking its rewards."""
    cpu, started = read_machine_cpu_seconds(), time.monotonic()
    rewards = side(samples)
    seconds = {"CPU": read_machine_cpu_seconds() - cpu, "wall": time.monotonic() - started}
    assert rewards == [float(sample.kind == "right") for sample in samples], rewards
    return seconds


def remove_code(samples: Sequence[Sample]) -> list[Sample]:
    """Return samples for which Accord only tries the problems."""
    return [Sample(sample.row, "", "wrong") for sample in samples]


def run_round(
    sides: dict[str, Side], seed: int, problems: int
) -> Iterator[tuple[str, dict[str, Timing]]]:
    """Yield each workload's title with its timings by side, in which the controls follow the first."""

    def compare(samples: Sequence[Sample], *names: str) -> dict[str, Timing]:
        timings = {name: measure(sides[name], samples) for name in random.sample(names, len(names))}
        return {name: timings[name] for name in names}

    step = build_step(seed, problems, KINDS, uses_stdin=True)
    functions = build_step(seed, problems, ["right"], uses_stdin=False)
    ending = [sample for sample in step if sample.kind != "looping"]
    looping = [sample for sample in step if sample.kind == "looping"]
    versions = ("default", "other version")
    yield f"trials of {problems} new problems", compare(remove_code(step), *versions)
    yield f"{len(ending)} replies that end", compare(ending, *versions, "prime_code")
    yield f"{len(looping)} replies that loop", compare(looping, *versions, "prime_code")
    for title, samples, variant in (
        (f"the whole step of {len(step)} replies", step, "time_factor=4"),
        (f"{len(functions)} right replies to function tests", functions, "partial_credit"),
    ):
        compare(remove_code(samples), variant, "default")  # keeps the trials out of the timings
        yield title, compare(samples, variant, "default")


def report(title: str, rounds: Sequence[dict[str, Timing]]) -> None:
    subject, *controls = rounds[0]
    print(title)
    for control in controls:
        for clock in ("CPU", "wall"):
            pairs = [(timings[subject][clock], timings[control][clock]) for timings in rounds]
            here, there = map(statistics.median, zip(*pairs, strict=True))
            ratios = [own / other for own, other in pairs]
            print(
                f"  {subject} ÷ {control}: {here:.2f} s of {clock} time against {there:.2f}, "
                f"ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("other_python", metavar="OTHER_PYTHON")
    parser.add_argument("--problems", type=int, default=PROBLEMS)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    options = parser.parse_args()
    import_prime_code()
    rounds = defaultdict(list)
    with (
        start_accord(sys.executable) as this,
        start_accord(options.other_python) as other,
        ProcessPoolExecutor(SLOTS) as pool,
    ):
        sides: dict[str, Side] = {
            **this,
            "other version": other["default"],
            "prime_code": lambda samples: list(pool.map(grade_with_prime_code, samples)),
        }
        for side in sides.values():  # warms up
            measure(side, build_step(0, 1, ["right"], uses_stdin=True))
        for number in range(1, options.rounds + 1):
            print(f"Round {number} of {options.rounds} ...", file=sys.stderr)
            for title, timings in run_round(sides, number, options.problems):
                rounds[title].append(timings)
    for title, all_timings in rounds.items():
        report(title, all_timings)


if __name__ == "__main__":
    main()
