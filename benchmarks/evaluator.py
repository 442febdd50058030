"""The cost and fairness of scheduling: ``python -m benchmarks.evaluator [WAITING ...]``.

Prints three tables. First, matching and scoring time per task, with 1,000 executors and 100 requirement
classes. Second, the time of a claim on the embedded store, from reading the queues to the durable write,
by the number of pending tasks of 100 users. Third, a shared cluster simulated in virtual time, with fair
share and with FIFO.

Times are CPU time, so other load matters little. ``--cluster`` measures only claims, on MongoDB, and needs
a quiet machine.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import msgspec
from rich.console import Console
from rich.table import Table
from tests.support.builders import make_executor
from tests.support.memory.store import MemoryStore
from tests.support.mongodb_server import replica_set
from tests.support.samples import running, task
from tests.support.shared_cluster import Cluster

from accord.clock import SystemClock, SystemIds
from accord.core.model.ids import TaskId, UserName
from accord.core.model.limits import MIB
from accord.core.model.policy import Policy
from accord.core.model.spec import Requirements
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import Queue, free_resources
from accord.judicator.scheduler.evaluator import Evaluator
from accord.ports.store import Store
from accord.stores.mongodb.store import MongoStore
from accord.stores.sqlite import SqliteStore

EXECUTORS = 1000
REQUIREMENT_CLASSES = 100
USERS = 100
ROUNDS = 5
CLAIMS = 200
GIB = 1024 * MIB
Timer = Callable[[], float]


class CachedQueuesStore(MemoryStore):
    """A store with precomputed queues, so that only the evaluator is measured."""

    def __init__(self, tasks: list[Task]) -> None:
        super().__init__(SystemClock())
        self.add(tasks)
        self._cached_queues = super().queues()

    def queues(self) -> dict[str, TaskId]:
        """Return the queues as they were at construction."""
        return self._cached_queues


def make_executors(count: int) -> list[Executor]:
    """Return executors that satisfy every requirement class."""
    tags = tuple(f"t{n}" for n in range(REQUIREMENT_CLASSES))
    fields = {"slots": 4, "cores": 4, "memory": 8 * GIB, "tags": tags}
    return [make_executor(f"e{n}", **fields) for n in range(count)]


def make_tagged_task(number: int, **changes: object) -> Task:
    """Return a task in one of the requirement classes."""
    base = task(number, **changes)
    requires = Requirements(tags=(f"t{number % REQUIREMENT_CLASSES}",))
    return msgspec.structs.replace(base, spec=msgspec.structs.replace(base.spec, requires=requires))


def time_matching(users: int) -> tuple[float, float]:
    """Return microseconds per task, for an executor's first poll and for later polls."""
    tasks = [
        make_tagged_task(n, user=UserName(f"u{n % users}")) for n in range(REQUIREMENT_CLASSES)
    ]
    evaluator = Evaluator(CachedQueuesStore(tasks), Policy(), "bwrap+poll")
    pollers = make_executors(EXECUTORS)
    micros = []
    for _ in range(2):
        start = time.thread_time()
        for executor in pollers:
            now = time.time()
            resources = free_resources(executor.info, 1, None)
            evaluator.shares.sync_held_runs(executor.name, (), now)
            (turn,) = evaluator.plan_turns(
                executor.name, evaluator.pending_work(executor, now), resources, now
            )
            user = Queue.parse(turn.queues[0]).user
            evaluator.shares.record_started(executor.name, [((tasks[0].id, 0), user, 1)], now)
            assert turn.number == 1
        micros.append(1e6 * (time.thread_time() - start) / len(pollers))
    return micros[0], micros[1]


def fill_store(store: Store, count: int) -> None:
    """Add pending tasks, spread over all users."""
    ids, now = SystemIds(), time.time()
    for offset in range(0, count, 1000):
        store.add(
            [
                task(
                    id=ids.new_task_id(now),
                    add_time=now,
                    transition_time=now + 1e6,
                    user=UserName(f"u{n % USERS}"),
                )
                for n in range(offset, min(offset + 1000, count))
            ]
        )


def time_claims(store: Store, free_slots: int, timer: Timer) -> float:
    """Return microseconds per claimed task, for an executor with this many free slots."""
    evaluator, executor = Evaluator(store, Policy(), "bwrap+poll"), make_executors(1)[0]
    resources = free_resources(executor.info, free_slots, None)
    done, start = 0, timer()
    for _ in range(CLAIMS // free_slots):
        now = store.now()
        evaluator.shares.sync_held_runs(executor.name, (), now)
        for turn in evaluator.plan_turns(
            executor.name, evaluator.pending_work(executor, now), resources, now
        ):
            claimable = store.claimable_tasks(turn.queues, turn.number)
            applied = store.apply(
                [msgspec.structs.replace(t, replicas=(running(),)) for t in claimable]
            )
            evaluator.shares.record_started(
                executor.name, [((t.id, 0), t.user, 1) for t in claimable], now
            )
            done += sum(applied)
    return 1e6 * (timer() - start) / done


@contextmanager
def open_sqlite_stores(
    lengths: Sequence[int], parent_dir: str | None
) -> Iterator[dict[int, Store]]:
    """Yield one SQLite store per queue length."""
    with tempfile.TemporaryDirectory(prefix="accord-bench-", dir=parent_dir) as directory:
        yield {n: SqliteStore(Path(directory) / f"{n}.db", SystemClock()) for n in lengths}


@contextmanager
def open_mongodb_stores(
    lengths: Sequence[int], parent_dir: str | None
) -> Iterator[dict[int, Store]]:
    """Yield one database per queue length, all on one three-member replica set."""
    with replica_set(Path(parent_dir) if parent_dir else None) as servers:
        yield {n: MongoStore(servers.client, SystemClock(), database=f"n{n}") for n in lengths}


def time_claims_by_queue_length(
    stores_context: AbstractContextManager[dict[int, Store]], timer: Timer
) -> dict[int, list[float]]:
    """Return median claim times for 1 and 4 free slots, by queue length. Rounds are interleaved."""
    with stores_context as stores:
        for length, store in stores.items():
            fill_store(store, length)
        samples: dict[int, list[list[float]]] = {n: [] for n in stores}
        for _ in range(ROUNDS):
            for length, store in stores.items():
                samples[length].append([time_claims(store, n, timer) for n in (1, 4)])
                fill_store(store, 2 * CLAIMS)
        for store in stores.values():
            store.close()
    return {n: [statistics.median(c) for c in zip(*r, strict=True)] for n, r in samples.items()}


def claims_table(store: str, micros_by_length: dict[int, list[float]]) -> Table:
    """Tabulate claim times by queue length, with the ratio of the longest queue to the shortest."""
    table = Table(f"a claim on {store}, µs a task", "1 slot free", "4 slots free")
    for length, values in micros_by_length.items():
        table.add_row(f"{length:,} pending", *[f"{value:.0f}" for value in values])
    shortest, longest = (
        micros_by_length[min(micros_by_length)],
        micros_by_length[max(micros_by_length)],
    )
    table.add_row("ratio", *[f"{b / a:.2f}" for a, b in zip(shortest, longest, strict=True)])
    return table


def simulate_shared_cluster(*, by_age: bool) -> dict[str, str]:
    """Simulate ten minutes of 8 executors with 4 slots each."""
    cluster = Cluster(make_executors(8), by_age=by_age, weights={"weighty": 2.0})
    cluster.submit("crowd", 8000, seconds=3.0)
    cluster.submit("crowd", 300, seconds=5.0, requires=Requirements(cpus=3), at=1.0)
    cluster.submit("crowd", 8000, seconds=3.0, at=2.0)
    cluster.submit("weighty", 3000, seconds=3.0, at=60.0)
    cluster.submit("single", 1, at=120.5)
    cluster.submit(
        "large", 20, seconds=10.0, requires=Requirements(cpus=4, memory=6 * GIB), at=120.0
    )
    runs = cluster.run(until=600.0)

    def first_wait(user: str) -> str:
        waited = [run.waited for run in runs if run.user == user]
        return f"{waited[0]:.1f} s" if waited else "over 480 s"

    usage = cluster.slot_seconds(60.0, 120.0)
    return {
        "share of crowd and of weighty (weight 2)": " and ".join(
            f"{usage.get(user, 0.0) / sum(usage.values()):.0%}" for user in ("crowd", "weighty")
        ),
        "first task of weighty, after 16,300 others": first_wait("weighty"),
        "the one task of single": first_wait("single"),
        "first of 20 tasks that need a whole executor": first_wait("large"),
        "slots in use": f"{cluster.utilization(0.0, 600.0):.1%}",
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("waiting", nargs="*", type=int, default=[1_000, 1_000_000])
    parser.add_argument("--where", help="a directory on the disk to measure")
    parser.add_argument(
        "--cluster", action="store_true", help="only claims, on MongoDB, in wall time"
    )
    options = parser.parse_args()
    console = Console()
    if options.cluster:
        stores_context = open_mongodb_stores(options.waiting, options.where)
        console.print(
            claims_table("MongoDB", time_claims_by_queue_length(stores_context, time.perf_counter))
        )
        return

    table = Table("matching and scoring, µs a task", "first time", "from then on")
    for users in (1, USERS):
        rounds = [time_matching(users) for _ in range(ROUNDS)]
        medians = [statistics.median(column) for column in zip(*rounds, strict=True)]
        table.add_row(f"{users} user(s)", *[f"{value:.0f}" for value in medians])
    console.print(table)

    stores_context = open_sqlite_stores(options.waiting, options.where)
    console.print(
        claims_table(
            "the embedded store", time_claims_by_queue_length(stores_context, time.process_time)
        )
    )

    table = Table("8 executors, 3 users and a crowd", "shared", "by age")
    columns = [simulate_shared_cluster(by_age=by_age) for by_age in (False, True)]
    for name in columns[0]:
        table.add_row(name, *[column[name] for column in columns])
    console.print(table)


if __name__ == "__main__":
    main()
