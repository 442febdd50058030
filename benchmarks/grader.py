"""What a reward costs the server in a batch ÷ in a call of its own: ``python -m benchmarks.grader``.

A training step has eight replies to each of 32 problems, with ten tests each. A quarter of the replies are
wrong. The single calls come from 32 threads. The problems are tried in a warm-up round.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from accord.grader import Grader, Reward
from benchmarks.server import read_service_cpu_seconds, start_server

ROUNDS = 3
THREADS = 32
SERVICES = ("judicator", "gateway")
PROBLEMS = [
    {
        "inputs": [f"{first + n} " * 50 for n in range(10)],
        "outputs": [str(50 * (first + n)) for n in range(10)],
    }
    for first in range(1, 33)
]
ROWS = [row for row in PROBLEMS for _ in range(8)]
EXPECTED = [float(n % 4 > 0) for n in range(len(ROWS))]
REPLIES = [
    f"```python\nprint({'sum' if value else 'max'}(map(int, input().split())))  # {n}\n```"
    for n, value in enumerate(EXPECTED)
]


def read_seconds(data: Path) -> dict[str, float]:
    """Return the wall clock, and the CPU time of each service with its child processes."""
    cpu_seconds = {service: read_service_cpu_seconds(data, service) for service in SERVICES}
    return {"wall time": time.monotonic(), **cpu_seconds}


def measure(data: Path, step: Callable[[], list[Reward]]) -> dict[str, float]:
    """Return milliseconds per reward."""
    before = read_seconds(data)
    assert [reward.value for reward in step()] == EXPECTED
    return {
        name: 1000 * (now - before[name]) / len(ROWS) for name, now in read_seconds(data).items()
    }


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as data,
        start_server(data=data) as url,
        ThreadPoolExecutor(THREADS) as pool,
    ):
        grader = Grader(url)
        grader.grade_batch(ROWS, REPLIES)
        rounds = [
            (
                measure(Path(data), lambda: grader.grade_batch(ROWS, REPLIES)),
                measure(Path(data), lambda: list(pool.map(grader.grade, ROWS, REPLIES))),
            )
            for _ in range(ROUNDS)
        ]
    for name in rounds[0][0]:
        pairs = [(batch[name], single[name]) for batch, single in rounds]
        batch_ms, single_ms = map(statistics.median, zip(*pairs, strict=True))
        ratios = [own / control for own, control in pairs]
        print(
            f"{name}: {batch_ms:.2f} ms against {single_ms:.2f}, "
            f"ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        )


if __name__ == "__main__":
    main()
