"""Store performance: ``python -m benchmarks.store [--mongodb] [WAITING ...]``.

Measures the embedded store or, with ``--mongodb``, a local three-member replica set.

For each number of pending tasks, prints the durable rates of claims (find, then apply), results and
inserts in tasks per second, from threads of one process as in a judicator. Also prints query latencies in
milliseconds. The control is the rate of small synced writes to the same disk.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec
from rich.console import Console
from rich.table import Table
from tests.support import mongodb_server
from tests.support.samples import ended, running, task

from accord.clock import SystemClock, SystemIds
from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.model.ids import ExecutorName
from accord.core.model.task import NEVER, Task
from accord.ports.store import Store
from accord.stores.mongodb.store import MongoStore
from accord.stores.sqlite import SqliteStore

ROUNDS = 3
MAX_SAMPLE_TASKS = 4_000
"""Each rate is measured on this many tasks, or on a quarter of the pending tasks if that is fewer."""


class StoreBenchmark:
    """The measurements on one store."""

    def __init__(self, store: Store, threads: int, batch: int, sample: int) -> None:
        self.store = store
        self.sample = sample
        self.threads = threads
        self.batch = batch
        self.ids = SystemIds()

    def make_tasks(self, count: int) -> list[Task]:
        now = time.time()
        return [
            task(
                id=self.ids.new_task_id(now),
                add_time=now,
                transition_time=now + 1e6,
                name=f"task {n}",
            )
            for n in range(count)
        ]

    def fill(self, count: int) -> float:
        """Add tasks from one thread, 1,000 per call. Return tasks per second."""
        start = time.perf_counter()
        for offset in range(0, count, 1000):
            self.store.add(self.make_tasks(min(1000, count - offset)))
        return count / (time.perf_counter() - start)

    def measure_rate(self, work: Callable[[], int], total: int) -> float:
        """Call ``work`` from all threads until its return values add up to ``total``. Return the rate."""
        done, lock = 0, threading.Lock()

        def loop() -> None:
            nonlocal done
            while done < total:
                count = work()
                with lock:
                    done += count

        start = time.perf_counter()
        threads = [threading.Thread(target=loop) for _ in range(self.threads)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        return done / (time.perf_counter() - start)

    def measure_claims(self) -> tuple[float, list[Task]]:
        """Return claims per second and the claimed tasks.

        Like the judicator, it hands out candidates under a lock, so that threads skip each other's tasks.
        """
        queues = self.store.queues()
        won: list[Task] = []
        lock = threading.Lock()
        in_progress: set[str] = set()

        def claim() -> int:
            with lock:
                candidates = self.store.claimable_tasks(queues, self.batch, [*in_progress])  # type: ignore[list-item]  # ids
                in_progress.update(t.id for t in candidates)
            replica = running("e1")
            claimed = [msgspec.structs.replace(t, replicas=(replica,)) for t in candidates]
            applied = self.store.apply(claimed)
            with lock:
                in_progress.difference_update(t.id for t in candidates)
                won.extend(t for t, ok in zip(claimed, applied, strict=True) if ok)
            return sum(applied)

        return self.measure_rate(claim, self.sample), won

    def measure_results(self, claimed: Sequence[Task]) -> float:
        replica = ended()
        done = [
            msgspec.structs.replace(
                t, version=t.version + 1, replicas=(replica,), canonical=0, transition_time=NEVER
            )
            for t in claimed
        ]
        chunks = self.split_into_chunks(done)
        lock = threading.Lock()

        def report() -> int:
            with lock:
                chunk = next(chunks, None)
            return sum(self.store.apply(chunk)) if chunk else 1

        return self.measure_rate(report, len(done))

    def measure_inserts(self) -> float:
        chunks = self.split_into_chunks(self.make_tasks(self.sample))
        lock = threading.Lock()

        def add() -> int:
            with lock:
                chunk = next(chunks, None)
            return len(self.store.add(chunk)) if chunk else 1

        return self.measure_rate(add, self.sample)

    def split_into_chunks(self, tasks: list[Task]) -> Iterator[list[Task]]:
        return (tasks[offset : offset + self.batch] for offset in range(0, len(tasks), self.batch))

    def measure_queries(self) -> dict[str, float]:
        """Return the median latency of each query, in milliseconds."""
        store, now = self.store, time.time()
        queues = store.queues()
        task_id = store.search(TaskQuery(limit=1)).items[0].id
        calls: dict[str, Callable[[], object]] = {
            "queues": store.queues,
            "claimable(1)": lambda: store.claimable_tasks(queues, 1),
            "claimable(100)": lambda: store.claimable_tasks(queues, 100),
            "due": lambda: store.due_tasks(now, 100),
            "next_due": store.next_due_time,
            "held_by": lambda: store.tasks_held_by(ExecutorName("e2")),
            "counts": store.counts,
            "list, newest": lambda: store.search(TaskQuery()),
            "list, by status": lambda: store.search(TaskQuery(status=(Status.PENDING,))),
            "list, by name": lambda: store.search(TaskQuery(search="task 77")),
            "list, by an unknown name": lambda: store.search(TaskQuery(search="nowhere")),
            "get": lambda: store.get([task_id]),
        }
        return {name: self.median_call_ms(call) for name, call in calls.items()}

    @staticmethod
    def median_call_ms(call: Callable[[], object]) -> float:
        times = []
        for _ in range(5):
            start = time.perf_counter()
            call()
            times.append(time.perf_counter() - start)
        return statistics.median(times) * 1000


def measure_sync_rate(directory: Path) -> float:
    """Return synced 4 KiB appends per second."""
    with (directory / "control").open("wb", buffering=0) as file:
        start = time.perf_counter()
        for _ in range(200):
            file.write(b"x" * 4096)
            os.fdatasync(file.fileno())
        return 200 / (time.perf_counter() - start)


@contextmanager
def open_store(parent_dir: str | None, *, mongodb: bool) -> Iterator[tuple[Store, Path]]:
    """Yield a new store and its directory."""
    with tempfile.TemporaryDirectory(prefix="accord-bench-", dir=parent_dir) as name:
        directory = Path(name)
        if not mongodb:
            store: Store = SqliteStore(directory / "accord.db", SystemClock())
            yield store, directory
            store.close()
            return
        with mongodb_server.replica_set(directory) as replica_set:
            store = MongoStore(replica_set.client, SystemClock())
            yield store, directory
            store.close()


def measure(pending_count: int, options: argparse.Namespace) -> dict[str, float]:
    with open_store(options.where, mongodb=options.mongodb) as (store, directory):
        sample = min(MAX_SAMPLE_TASKS, pending_count // (ROUNDS + 1))
        bench = StoreBenchmark(store, options.threads, options.batch, sample)
        figures = {
            "control, syncs/s": measure_sync_rate(directory),
            "fill, tasks/s": bench.fill(pending_count),
        }
        rounds = [bench.measure_claims() for _ in range(ROUNDS)]
        figures["claims/s"] = statistics.median(rate for rate, _ in rounds)
        figures["results/s"] = statistics.median(bench.measure_results(won) for _, won in rounds)
        figures["adds/s"] = bench.measure_inserts()
        figures |= {f"{name}, ms": value for name, value in bench.measure_queries().items()}
        return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("waiting", nargs="*", type=int, default=[20_000, 100_000])
    parser.add_argument("--threads", type=int, default=4)
    parser.add_argument("--batch", type=int, default=20, help="tasks per call")
    parser.add_argument("--where", help="a directory on the disk to measure")
    parser.add_argument("--mongodb", action="store_true", help="measure the store of a cluster")
    options = parser.parse_args()
    columns = [measure(n, options) for n in options.waiting]
    table = Table("", *[f"{n:,} pending" for n in options.waiting])
    for name in columns[0]:
        table.add_row(name, *[f"{column[name]:,.1f}" for column in columns])
    Console().print(table)


if __name__ == "__main__":
    main()
