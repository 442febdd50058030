"""What a reward costs at LiveCodeBench's sizes: ``python -m benchmarks.large_tests``.

The rows are generated. Each has 40 tests of growing size, from 10 kB to 100 MB in total. It prints the CPU
time of the client, and of the gateway, the judicator and the executor without its slots:

    first   a reply to a new row that fails its first test, so the cost is that of preparing the row
    wrong   each further such reply, whose cost should not depend on the row's size
    right   each reply that passes all tests
"""

from __future__ import annotations

import argparse
import secrets
import tempfile
import time
from pathlib import Path
from typing import Any

import psutil

from accord.boot.data_dir import DataLayout
from accord.grader import Grader
from benchmarks.server import read_service_cpu_seconds, start_server

ROW_KILOBYTES = (10, 500, 550, 5_000, 50_000, 100_000)
TEST_COUNT = 40
WRONG_REPLIES = 32
RIGHT_REPLIES = 2
WORD = "123456789 "
RIGHT_CODE = "import sys\nprint(sys.stdin.read().count(' '))"
WRONG_CODE = "print(input()[:0])"


def make_row(total_bytes: int) -> dict[str, Any]:
    """Return a row that no server knows. As in contests, a few large tests have most of the bytes."""
    weights = [number**3 for number in range(1, TEST_COUNT + 1)]
    word_counts = [total_bytes * weight // sum(weights) // len(WORD) for weight in weights]
    tests = [
        {"input": f"{secrets.token_hex(4)}\n{WORD * count}", "output": str(count)}
        for count in word_counts
    ]
    return {"tests": tests}


def read_server_seconds(data: Path) -> float:
    executor = DataLayout(data).pid_file("executor").read_if_alive()
    assert executor
    own_seconds = sum(psutil.Process(executor.pid).cpu_times()[:2])
    return own_seconds + read_service_cpu_seconds(data, "gateway", "judicator")


def measure(grader: Grader, data: Path, row: dict[str, Any], code: str, count: int) -> str:
    """Grade ``count`` replies, and return the milliseconds per reply as ``client + services``."""
    replies = [f"```python\n{code}  # {secrets.token_hex(4)}\n```" for _ in range(count)]
    client_before, server_before = time.process_time(), read_server_seconds(data)
    rewards = grader.grade_batch([row] * count, replies)
    client_seconds = time.process_time() - client_before
    server_seconds = read_server_seconds(data) - server_before

    assert all(reward.value == (code == RIGHT_CODE) for reward in rewards), rewards[0]
    return f"{1000 * client_seconds / count:6.1f} + {1000 * server_seconds / count:6.1f}"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("kilobytes", type=int, nargs="*", default=ROW_KILOBYTES, help="of each row")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as name, start_server(data=name) as url:
        grader = Grader(url)
        data = Path(name)
        measure(grader, data, make_row(0), WRONG_CODE, 2)  # starts the sandboxes

        print("CPU ms per reply, client + services")
        for kilobytes in options.kilobytes:
            row = make_row(1000 * kilobytes)
            first = measure(grader, data, row, WRONG_CODE, 1)
            wrong = measure(grader, data, row, WRONG_CODE, WRONG_REPLIES)
            right = measure(grader, data, row, RIGHT_CODE, RIGHT_REPLIES)
            print(f"{kilobytes:7,} kB: first {first}, wrong {wrong}, right {right}", flush=True)


if __name__ == "__main__":
    main()
