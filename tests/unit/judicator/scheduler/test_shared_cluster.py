"""What users are promised who share executors, on virtual time."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.model.limits import MIB
from accord.core.model.policy import Policy
from accord.core.model.spec import Requires
from tests.support.builders import an_executor
from tests.support.shared_cluster import Cluster, Run

GIB = 1024 * MIB


def some(count: int = 1, **about: Any) -> list[Any]:
    """Executors of 4 cores, 4 slots and 8 GiB."""
    fields = {"slots": 4, "cores": 4, "memory": 8 * GIB, **about}
    return [an_executor(f"e{n}", **fields) for n in range(count)]


def of(runs: list[Run], user: str) -> list[Run]:
    return [run for run in runs if run.user == user]


def test_thousands_of_tasks_delay_anothers_first_by_one_round_at_most() -> None:
    cluster = Cluster(some())
    cluster.submit("alice", 2000)
    for number in range(5):
        cluster.submit(f"user{number}", 300, at=10.5)
    cluster.submit("bob", at=30.2)
    runs = cluster.run(until=60.0)
    before = [r for r in runs if 30.2 < r.began <= of(runs, "bob")[0].began and r.user != "bob"]
    assert len(before) <= 6
    assert of(runs, "bob")[0].waited <= 1.0


def test_whoever_used_much_before_waits_for_one_round_at_most() -> None:
    cluster = Cluster(some())
    cluster.submit("bob", 400)
    cluster.submit("alice", 2000, at=100.0)
    cluster.submit("bob", at=110.5)
    (last,) = [run for run in of(cluster.run(until=130.0), "bob") if run.added]
    assert last.waited <= 2.0


@pytest.mark.parametrize("slots", [1, 4])
def test_users_who_wait_get_equal_parts_however_long_their_runs_are(slots: int) -> None:
    cluster = Cluster(some(slots=slots))
    cluster.submit("short", 4000, seconds=1.0)
    cluster.submit("long", 400, seconds=20.0)
    cluster.run(until=1000.0)
    had = cluster.had(200.0, 1000.0)
    assert had["short"] / had["long"] == pytest.approx(1.0, abs=0.1)


def test_users_get_parts_by_their_weights() -> None:
    cluster = Cluster(some(2), weights={"heavy": 3.0})
    for user in ("heavy", "light"):
        cluster.submit(user, 2000)
    cluster.run(until=200.0)
    had = cluster.had(0.0, 200.0)
    assert had["heavy"] / had["light"] == pytest.approx(3.0, rel=0.05)


def test_a_higher_priority_goes_first_and_the_lower_is_not_forgotten() -> None:
    cluster = Cluster(some(), policy=Policy(overtaken_for=60.0))
    cluster.submit("low", 50, priority=-1)
    cluster.submit("high", 2000, priority=1)
    runs = cluster.run(until=200.0)
    early = [run for run in runs if run.began < 60.0]
    assert {run.user for run in early} == {"high"}
    low = of(runs, "low")
    assert len(low) / len([run for run in runs if run.began >= 60.0]) == pytest.approx(
        0.05, rel=0.2
    )


def test_an_executor_never_runs_more_than_fits() -> None:
    cluster = Cluster(some(2))
    shapes = [Requires(), Requires(cpus=2), Requires(memory=5 * GIB), Requires(cpus=3, memory=GIB)]
    for number, requires in enumerate(shapes):
        for user in ("alice", "bob"):
            cluster.submit(user, 100, seconds=1.0 + number, requires=requires, at=float(number))
    runs = cluster.run(until=2000.0)
    assert len(runs) == 800
    for moment in {run.began for run in runs}:
        for name in ("e0", "e1"):
            there = [r for r in runs if r.executor == name and r.began <= moment < r.ended]
            assert sum(run.size.slots for run in there) <= 4
            assert sum(run.size.memory for run in there) <= 8 * GIB


def test_a_task_that_needs_a_whole_executor_is_not_starved_by_small_ones() -> None:
    cluster = Cluster(some(2))
    cluster.submit("alice", 2000, seconds=1.3)
    cluster.submit("alice", 2000, seconds=0.7)
    cluster.submit("bob", 3, at=5.1, seconds=2.0, requires=Requires(cpus=4))
    runs = cluster.run(until=60.0)
    assert [run.waited < 20.0 for run in of(runs, "bob")] == [True] * 3
    assert of(runs, "bob")[0].waited <= 1.3
    assert cluster.utilisation(5.0, 25.0) > 0.85  # the other executor goes on meanwhile


def test_beside_what_is_oldest_first_nobody_waits_for_the_crowd_and_more_is_in_use() -> None:
    waits, used = {}, {}
    for by_age in (False, True):
        cluster = Cluster(some(4), by_age=by_age)
        cluster.submit("alice", 1500, seconds=2.0)
        cluster.submit("alice", 100, seconds=3.0, requires=Requires(cpus=3), at=0.5)
        cluster.submit("alice", 1500, seconds=2.0, at=0.6)
        cluster.submit("bob", 20, at=30.5)
        runs = cluster.run(until=1000.0)
        waits[by_age] = max(run.waited for run in of(runs, "bob"))
        used[by_age] = cluster.utilisation(0.0, 300.0)
    assert waits[False] < 10.0 < waits[True]
    assert used[False] >= used[True]
