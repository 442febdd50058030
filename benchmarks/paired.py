"""The ``echo`` benchmark of this Accord ÷ that of another: ``python -m benchmarks.paired OTHER_PYTHON``.

OTHER_PYTHON is the interpreter of an environment with the other version, such as ``../old/.venv/bin/python``.
A shared machine's speed drifts within seconds, by more than most changes gain or lose. So both servers stay
up, and take short turns in random order. Each is measured with its own version of the client.
"""

from __future__ import annotations

import argparse
import random
import statistics
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from typing import NamedTuple

from benchmarks import echo

ROUNDS = 3


class Workload(NamedTuple):
    """One turn, and how many of them each side gets in a round."""

    measure_ms_per_task: Callable[[str], float]
    turns: int


WORKLOADS = {
    "one task": Workload(lambda url: statistics.median(echo.measure_latencies_ms(url, 5)), 150),
    "16 clients": Workload(lambda url: 1000 / echo.measure_client_rate(url, 100), 20),
    "a batch": Workload(lambda url: 1000 / echo.measure_batch_rate(url, 500), 20),
}


def serve_turns() -> None:
    """Start a server, and print the measurement of each workload that is named on stdin."""
    with echo.start_server() as (url, _):
        for line in sys.stdin:
            print(WORKLOADS[line.strip()].measure_ms_per_task(url), flush=True)


def take_turn(side: subprocess.Popen[str], workload: str) -> float:
    assert side.stdin is not None
    assert side.stdout is not None
    print(workload, file=side.stdin, flush=True)
    return float(side.stdout.readline())


def measure_round(other_python: str) -> dict[str, float]:
    """Return each workload's median ratio of this version's time to the other's."""
    argv = ["-c", "from benchmarks.paired import serve_turns; serve_turns()"]
    ratios = {}
    with ExitStack() as stack:
        this, other = sides = [
            stack.enter_context(
                subprocess.Popen(
                    [python, *argv], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
                )
            )
            for python in (sys.executable, other_python)
        ]
        for workload in WORKLOADS:
            _, *pairs = (  # the first one warms up
                {side: take_turn(side, workload) for side in random.sample(sides, 2)}
                for _ in range(1 + WORKLOADS[workload].turns)
            )
            ratios[workload] = statistics.median(pair[this] / pair[other] for pair in pairs)
            this_ms, other_ms = (statistics.median(pair[side] for pair in pairs) for side in sides)
            print(
                f"  {workload}: {this_ms:.2f} ms per task against {other_ms:.2f}, "
                f"ratio {ratios[workload]:.3f}",
                flush=True,
            )
    return ratios


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("other_python", metavar="OTHER_PYTHON")
    other_python = parser.parse_args().other_python
    rounds = []
    for number in range(ROUNDS):
        print(f"round {number + 1}:")
        rounds.append(measure_round(other_python))
    print("time of this version ÷ the other's, median of the rounds:")
    for workload in WORKLOADS:
        print(f"  {workload}: {statistics.median(ratios[workload] for ratios in rounds):.3f}")


if __name__ == "__main__":
    main()
