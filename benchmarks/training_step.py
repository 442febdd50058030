"""What a training step's rewards cost: ``python -m benchmarks.training_step OTHER_PYTHON VERL_PYTHON``.

It compares this version with another one, and with verl's ``prime_code``, which has no sandbox. OTHER_PYTHON
is as in ``benchmarks.paired``. VERL_PYTHON should be the build that runs programs in sandboxes, and needs
``pip install --no-deps verl numpy``.

Each problem has ten inputs and eight distinct replies with the usual imports. Half of the replies give a
wrong answer, from one of the inputs on, and a tenth loop. All sides have the same time limit, run one reply
per core, and stop a reply at its first failure. ``prime_code`` has no memory limit. Accord's trials of new
problems are measured apart.

``--replies`` measures a model's replies instead. Each line of that file has a ``row`` with ``inputs`` and
``outputs``, and a ``reply`` with one block of code. ``prime_code`` runs them without a sandbox.

Run it on an idle machine, because it counts the CPU time of all processes.
"""

from __future__ import annotations

import argparse
import functools
import json
import os
import random
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from accord.grader import Grader
from benchmarks.jobs import read_records
from benchmarks.server import describe_ratio, read_machine_cpu_seconds, start_server

ROUNDS = 3
PROBLEMS = 10
REPLIES_PER_PROBLEM = 8
TESTS_PER_PROBLEM = 10
LIMIT_SECONDS = 5
"""The limit of ``prime_code.compute_score``."""
SLOTS = len(os.sched_getaffinity(0))
KINDS = ("right", "wrong", "looping", "wrong", *("right", "wrong") * 3)
VERSIONS = ("default", "other version")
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
PRIME_CODE = """
import importlib.util, json, multiprocessing, os, sys
from concurrent.futures import ProcessPoolExecutor
verl = importlib.util.find_spec("verl") or sys.exit("Run pip install --no-deps verl numpy")
sys.path.append(os.path.join(os.path.dirname(verl.origin), "utils", "reward_score"))
from prime_code import apps_check_correctness
multiprocessing.set_start_method("fork")
def grade(sample):
    code = sample[1].split("```python")[-1].split("```")[0]
    results, _ = apps_check_correctness(sample[0], code, timeout=int(sys.argv[2]), debug=False)
    return float(all(result is True for result in results))
with ProcessPoolExecutor(int(sys.argv[1])) as pool:
    for _, samples in map(json.loads, sys.stdin):
        print(json.dumps(list(pool.map(grade, samples))), flush=True)
"""
"""The first pass of ``compute_score``. Its second pass, for partial credit, only adds to the cost.

The rest of verl is not imported. That favors it, because PyTorch would slow down its forks.
"""
SERVE_REWARDS = "from benchmarks.training_step import serve_rewards; serve_rewards()"


class Sample(NamedTuple):
    row: dict[str, Any]
    reply: str
    kind: str | None = None
    """One of ``KINDS``. None for a model's reply, whose reward is not known."""


Side = Callable[[Sequence[Sample]], list[float]]
"""Returns the rewards."""
Timing = dict[str, float]
Workload = tuple[str, dict[str, Timing]]
"""A title with the timings by side, in which the controls follow the first."""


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
def start_sides(*argv: str) -> Iterator[dict[str, Side]]:
    """Start a command that answers as ``serve_rewards`` does. Yield a side for each of ``GRADER_OPTIONS``."""
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:

        def grade(variant: str, samples: Sequence[Sample]) -> list[float]:
            assert child.stdout is not None
            print(json.dumps([variant, samples]), file=child.stdin, flush=True)
            return list(json.loads(child.stdout.readline()))

        yield {variant: functools.partial(grade, variant) for variant in GRADER_OPTIONS}


def measure(side: Side, samples: Sequence[Sample]) -> Timing:
    """Return the seconds that a side takes and the sum of its rewards, after checking the known ones."""
    cpu, started = read_machine_cpu_seconds(), time.monotonic()
    rewards = side(samples)
    seconds = {"CPU": read_machine_cpu_seconds() - cpu, "wall": time.monotonic() - started}
    for sample, reward in zip(samples, rewards, strict=True):
        assert sample.kind is None or reward == float(sample.kind == "right"), rewards
    return {**seconds, "passed": sum(rewards)}


def remove_code(samples: Sequence[Sample]) -> list[Sample]:
    """Return samples for which Accord only tries the problems."""
    return [Sample(sample.row, "", "wrong") for sample in samples]


def compare_sides(
    sides: dict[str, Side], samples: Sequence[Sample], *names: str
) -> dict[str, Timing]:
    """Measure some sides in random order, and return their timings in the order of the names."""
    timings = {name: measure(sides[name], samples) for name in random.sample(names, len(names))}
    return {name: timings[name] for name in names}


def run_real_round(sides: dict[str, Side], samples: Sequence[Sample]) -> Iterator[Workload]:
    """Yield the workload of a model's replies."""
    compare_sides(sides, remove_code(samples), *VERSIONS)  # keeps the trials out of the timings
    yield f"{len(samples)} real replies", compare_sides(sides, samples, *VERSIONS, "prime_code")


def run_round(
    sides: dict[str, Side], seed: int, problems: int, *, is_short: bool
) -> Iterator[Workload]:
    """Yield the workloads of generated replies. A short round stops after the replies that end."""
    compare = functools.partial(compare_sides, sides)
    step = build_step(seed, problems, KINDS, uses_stdin=True)
    functions = build_step(seed, problems, ["right"], uses_stdin=False)
    ending = [sample for sample in step if sample.kind != "looping"]
    looping = [sample for sample in step if sample.kind == "looping"]
    yield f"trials of {problems} new problems", compare(remove_code(step), *VERSIONS)
    yield f"{len(ending)} replies that end", compare(ending, *VERSIONS, "prime_code")
    if is_short:
        return
    yield f"{len(looping)} replies that loop", compare(looping, *VERSIONS, "prime_code")
    for title, samples, variant in (
        (f"the whole step of {len(step)} replies", step, "time_factor=4"),
        (f"{len(functions)} right replies to function tests", functions, "partial_credit"),
    ):
        compare(remove_code(samples), variant, "default")  # keeps the trials out of the timings
        yield title, compare(samples, variant, "default")


def report(title: str, rounds: Sequence[dict[str, Timing]]) -> None:
    subject, *controls = rounds[0]
    passed = (f"{timing['passed']:.0f} with {name}" for name, timing in rounds[0].items())
    print(f"{title} (passed: {', '.join(passed)})")
    for control in controls:
        for clock in ("CPU", "wall"):
            pairs = [(timings[subject][clock], timings[control][clock]) for timings in rounds]
            print(f"  {subject} ÷ {control}: {describe_ratio(pairs, f's of {clock} time')}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("other_python", metavar="OTHER_PYTHON")
    parser.add_argument("verl_python", metavar="VERL_PYTHON")
    parser.add_argument("--replies", type=Path, metavar="FILE")
    parser.add_argument("--short", action="store_true", help="stop after the replies that end")
    parser.add_argument("--problems", type=int, default=PROBLEMS)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    options = parser.parse_args()
    records = read_records(options.replies) if options.replies else []
    real = [Sample(record["row"], record["reply"]) for record in records]
    rounds = defaultdict(list)
    with (
        start_sides(sys.executable, "-c", SERVE_REWARDS) as this,
        start_sides(options.other_python, "-c", SERVE_REWARDS) as other,
        start_sides(options.verl_python, "-c", PRIME_CODE, str(SLOTS), str(LIMIT_SECONDS)) as verl,
    ):
        sides: dict[str, Side] = {
            **this,
            "other version": other["default"],
            "prime_code": verl["default"],
        }
        for side in sides.values():  # warms up
            measure(side, build_step(0, 1, ["right"], uses_stdin=True))
        for number in range(1, options.rounds + 1):
            print(f"Round {number} of {options.rounds} ...", file=sys.stderr)
            workloads = (
                run_real_round(sides, real)
                if real
                else run_round(sides, number, options.problems, is_short=options.short)
            )
            for title, timings in workloads:
                rounds[title].append(timings)
    for title, all_timings in rounds.items():
        report(title, all_timings)


if __name__ == "__main__":
    main()
