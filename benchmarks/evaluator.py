"""Whose turn it is, and what that costs: ``python -m benchmarks.evaluator [WAITING ...]``.

Three tables. What matching and scoring take for one task, where a thousand executors ask and tasks of a
hundred requirement classes wait. What a claim takes on the embedded store, from the question what
waits to the durable claim, by the number of tasks that wait, of a hundred users. And a cluster that
three users share, on virtual time, beside the same one that goes by age alone. Times are processor
time, so that other work on the machine counts little. With ``--cluster`` it measures claims on MongoDB
alone, which needs a quiet machine.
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
from tests.support.builders import an_executor
from tests.support.memory.store import MemoryStore
from tests.support.samples import running, task
from tests.support.servers import replica_set
from tests.support.shared_cluster import Cluster

from accord.clock import SystemClock, SystemIds
from accord.core.model.ids import TaskId, UserName
from accord.core.model.limits import MIB
from accord.core.model.policy import Policy
from accord.core.model.spec import Requires
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import Queue, room_of
from accord.judicator.scheduler.evaluator import Evaluator
from accord.ports.store import Store
from accord.stores.mongodb.store import MongoStore
from accord.stores.sqlite import SqliteStore

EXECUTORS = 1000
CLASSES = 100
USERS = 100
ROUNDS = 5
CLAIMS = 200
GIB = 1024 * MIB
Watch = Callable[[], float]


class Known(MemoryStore):
    """A store that knows at once what waits, so that only the evaluator is measured."""

    def __init__(self, tasks: list[Task]) -> None:
        super().__init__(SystemClock())
        self.add(tasks)
        self._known = super().queues()

    def queues(self) -> dict[str, TaskId]:
        """What was waiting at the beginning."""
        return self._known


def executors(count: int) -> list[Executor]:
    """Each can do all of the classes."""
    tags = tuple(f"t{n}" for n in range(CLASSES))
    about = {"slots": 4, "cores": 4, "memory": 8 * GIB, "tags": tags}
    return [an_executor(f"e{n}", **about) for n in range(count)]


def tagged(number: int, **changes: object) -> Task:
    """A task of one of the classes."""
    made = task(number, **changes)
    requires = Requires(tags=(f"t{number % CLASSES}",))
    return msgspec.structs.replace(made, spec=msgspec.structs.replace(made.spec, requires=requires))


def matching(users: int) -> tuple[float, float]:
    """Microseconds for one task: when an executor asks for the first time, and from then on."""
    tasks = [tagged(n, user=UserName(f"u{n % users}")) for n in range(CLASSES)]
    evaluator = Evaluator(Known(tasks), Policy(), "bwrap+poll")
    asking = executors(EXECUTORS)
    found = []
    for _ in range(2):
        began = time.thread_time()
        for executor in asking:
            now = time.time()
            room = room_of(executor.info, 1, None)
            evaluator.shares.settle(executor.name, (), now)
            (turn,) = evaluator.turns(executor.name, evaluator.waiting(executor, now), room, now)
            user = Queue.parse(turn.queues[0]).user
            evaluator.shares.began(executor.name, [((tasks[0].id, 0), user, 1)], now)
            assert turn.number == 1
        found.append(1e6 * (time.thread_time() - began) / len(asking))
    return found[0], found[1]


def fill(store: Store, count: int) -> None:
    """Tasks of a hundred users."""
    ids, now = SystemIds(), time.time()
    for at in range(0, count, 1000):
        store.add(
            [
                task(
                    id=ids.task(now),
                    add_time=now,
                    transition_time=now + 1e6,
                    user=UserName(f"u{n % USERS}"),
                )
                for n in range(at, min(at + 1000, count))
            ]
        )


def claims(store: Store, vacant: int, watch: Watch) -> float:
    """Microseconds of one task that is claimed, where an executor has so many slots free."""
    evaluator, executor = Evaluator(store, Policy(), "bwrap+poll"), executors(1)[0]
    room = room_of(executor.info, vacant, None)
    done, began = 0, watch()
    for _ in range(CLAIMS // vacant):
        now = store.now()
        evaluator.shares.settle(executor.name, (), now)
        for turn in evaluator.turns(executor.name, evaluator.waiting(executor, now), room, now):
            found = store.claimable(turn.queues, turn.number)
            won = store.apply([msgspec.structs.replace(t, replicas=(running(),)) for t in found])
            evaluator.shares.began(executor.name, [((t.id, 0), t.user, 1) for t in found], now)
            done += sum(won)
    return 1e6 * (watch() - began) / done


@contextmanager
def embedded(lengths: Sequence[int], where: str | None) -> Iterator[dict[int, Store]]:
    """A SQLite store for each length."""
    with tempfile.TemporaryDirectory(prefix="accord-bench-", dir=where) as folder:
        yield {n: SqliteStore(Path(folder) / f"{n}.db", SystemClock()) for n in lengths}


@contextmanager
def clustered(lengths: Sequence[int], where: str | None) -> Iterator[dict[int, Store]]:
    """A database for each length, all on one replica set of three."""
    with replica_set(Path(where) if where else None) as servers:
        yield {n: MongoStore(servers.client, SystemClock(), database=f"n{n}") for n in lengths}


def claims_by_length(
    opened: AbstractContextManager[dict[int, Store]], watch: Watch
) -> dict[int, list[float]]:
    """The medians of claims for 1 and for 4 slots, by how many tasks wait; taken in turns."""
    with opened as stores:
        for length, store in stores.items():
            fill(store, length)
        found: dict[int, list[list[float]]] = {n: [] for n in stores}
        for _ in range(ROUNDS):
            for length, store in stores.items():
                found[length].append([claims(store, n, watch) for n in (1, 4)])
                fill(store, 2 * CLAIMS)
        for store in stores.values():
            store.close()
    return {n: [statistics.median(c) for c in zip(*r, strict=True)] for n, r in found.items()}


def table_of(store: str, found: dict[int, list[float]]) -> Table:
    """Claims by how many tasks wait, and how the most compares with the least."""
    table = Table(f"a claim on {store}, µs a task", "1 slot free", "4 slots free")
    for length, values in found.items():
        table.add_row(f"{length:,} waiting", *[f"{value:.0f}" for value in values])
    least, most = found[min(found)], found[max(found)]
    table.add_row("ratio", *[f"{b / a:.2f}" for a, b in zip(least, most, strict=True)])
    return table


def shared(*, by_age: bool) -> dict[str, str]:
    """Ten minutes of 8 executors with 4 slots each."""
    cluster = Cluster(executors(8), by_age=by_age, weights={"weighty": 2.0})
    cluster.submit("crowd", 8000, seconds=3.0)
    cluster.submit("crowd", 300, seconds=5.0, requires=Requires(cpus=3), at=1.0)
    cluster.submit("crowd", 8000, seconds=3.0, at=2.0)
    cluster.submit("weighty", 3000, seconds=3.0, at=60.0)
    cluster.submit("single", 1, at=120.5)
    cluster.submit("large", 20, seconds=10.0, requires=Requires(cpus=4, memory=6 * GIB), at=120.0)
    runs = cluster.run(until=600.0)

    def first(user: str) -> str:
        waited = [run.waited for run in runs if run.user == user]
        return f"{waited[0]:.1f} s" if waited else "over 480 s"

    had = cluster.had(60.0, 120.0)
    return {
        "share of crowd and of weighty (weight 2)": " and ".join(
            f"{had.get(user, 0.0) / sum(had.values()):.0%}" for user in ("crowd", "weighty")
        ),
        "first task of weighty, after 16,300 others": first("weighty"),
        "the one task of single": first("single"),
        "first of 20 tasks that need a whole executor": first("large"),
        "slots in use": f"{cluster.utilisation(0.0, 600.0):.1%}",
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("waiting", nargs="*", type=int, default=[1_000, 1_000_000])
    parser.add_argument("--where", help="a directory on the disk to measure")
    parser.add_argument(
        "--cluster", action="store_true", help="only claims, on MongoDB, in time by the clock"
    )
    options = parser.parse_args()
    console = Console()
    if options.cluster:
        opened = clustered(options.waiting, options.where)
        console.print(table_of("MongoDB", claims_by_length(opened, time.perf_counter)))
        return

    table = Table("matching and scoring, µs a task", "first time", "from then on")
    for users in (1, USERS):
        rounds = [matching(users) for _ in range(ROUNDS)]
        medians = [statistics.median(column) for column in zip(*rounds, strict=True)]
        table.add_row(f"{users} user(s)", *[f"{value:.0f}" for value in medians])
    console.print(table)

    opened = embedded(options.waiting, options.where)
    console.print(table_of("the embedded store", claims_by_length(opened, time.process_time)))

    table = Table("8 executors, 3 users and a crowd", "shared", "by age")
    columns = [shared(by_age=by_age) for by_age in (False, True)]
    for name in columns[0]:
        table.add_row(name, *[column[name] for column in columns])
    console.print(table)


if __name__ == "__main__":
    main()
