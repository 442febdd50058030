"""What a large database adds to a reward: ``python -m benchmarks.databases``.

It grades right replies that look up one record, in SQL and in Python. Consecutive rows have different
databases. The control has the same rows with small ones. A warm-up round uploads the files.

Run it on an idle machine, because it counts the CPU time of all processes.
"""

from __future__ import annotations

import argparse
import sqlite3
import tempfile
import uuid
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

from accord.grader import Grader
from benchmarks.server import describe_ratio, read_machine_cpu_seconds, start_server

DATABASES = 3
REPLIES = 240
RECORD_BYTES = 1000
SMALL_RECORDS = 10
QUERY = "SELECT length(payload) FROM records WHERE id = 7"
FUNCTION = f"""import sqlite3
def measure():
    return sqlite3.connect("db").execute("{QUERY}").fetchone()[0]"""

Row = dict[str, Any]


def create_database(path: Path, records: int) -> None:
    with closing(sqlite3.connect(path)) as database:
        database.executescript(f"""
            CREATE TABLE records (id INTEGER PRIMARY KEY, payload BLOB);
            WITH RECURSIVE ids (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids LIMIT {records})
            INSERT INTO records SELECT id, randomblob({RECORD_BYTES}) FROM ids;
        """)


def build_sql_row(name: str) -> Row:
    return {
        "language": "sql",
        "database": name,
        "tests": [{"input": "", "output": [[RECORD_BYTES]]}],
    }


def build_python_row(name: str) -> Row:
    return {"files": {"db": {"path": name}}, "tests": [f"assert measure() == {RECORD_BYTES}"]}


WORKLOADS: dict[str, tuple[Callable[[str], Row], str]] = {
    "an SQL query": (build_sql_row, f"{QUERY} -- "),
    "a Python function": (build_python_row, f"{FUNCTION}  # "),
}
"""How to build a row, and a right reply that ends in a comment."""


def measure_ms(grader: Grader, workload: str, size: str) -> float:
    """Return the machine's CPU milliseconds per reward."""
    build_row, code = WORKLOADS[workload]
    rows = [build_row(f"{size}-{n % DATABASES}") | {"id": n} for n in range(REPLIES)]
    replies = [f"{code}{uuid.uuid4()}" for _ in rows]

    before = read_machine_cpu_seconds()
    assert [reward.value for reward in grader.grade_batch(rows, replies)] == [1] * REPLIES
    return 1000 * (read_machine_cpu_seconds() - before) / REPLIES


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--megabytes", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    records_by_size = {"large": options.megabytes * 10**6 // RECORD_BYTES, "small": SMALL_RECORDS}

    with tempfile.TemporaryDirectory() as directory, start_server() as url:
        for size, records in records_by_size.items():
            for number in range(DATABASES):
                create_database(Path(directory, f"{size}-{number}"), records)

        grader = Grader(url, files=directory)
        for workload in WORKLOADS:
            _, *pairs = (
                (measure_ms(grader, workload, "large"), measure_ms(grader, workload, "small"))
                for _ in range(1 + options.rounds)
            )
            print(f"{workload}, large ÷ small: {describe_ratio(pairs, 'ms')}")


if __name__ == "__main__":
    main()
