"""Fairness guarantees for users who share executors, in simulated time."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.model.limits import MIB
from accord.core.model.policy import Policy
from accord.core.model.spec import Requirements
from tests.support.builders import make_executor
from tests.support.shared_cluster import Cluster, Run

GIB = 1024 * MIB


def executors(count: int = 1, **overrides: Any) -> list[Any]:
    """Executors of 4 cores, 4 slots and 8 GiB."""
    fields = {"slots": 4, "cores": 4, "memory": 8 * GIB, **overrides}
    return [make_executor(f"e{n}", **fields) for n in range(count)]


def runs_of(runs: list[Run], user: str) -> list[Run]:
    return [run for run in runs if run.user == user]


def test_thousands_of_tasks_delay_anothers_first_by_one_round_at_most() -> None:
    cluster = Cluster(executors())
    cluster.submit("alice", 2000)
    for number in range(5):
        cluster.submit(f"user{number}", 300, at=10.5)
    cluster.submit("bob", at=30.2)
    runs = cluster.run(until=60.0)
    before = [
        r for r in runs if 30.2 < r.began <= runs_of(runs, "bob")[0].began and r.user != "bob"
    ]
    assert len(before) <= 6
    assert runs_of(runs, "bob")[0].waited <= 1.0


def test_heavy_past_user_waits_at_most_one_round() -> None:
    cluster = Cluster(executors())
    cluster.submit("bob", 400)
    cluster.submit("alice", 2000, at=100.0)
    cluster.submit("bob", at=110.5)
    (last,) = [run for run in runs_of(cluster.run(until=130.0), "bob") if run.added]
    assert last.waited <= 2.0


@pytest.mark.parametrize("slots", [1, 4])
def test_users_get_equal_shares_regardless_of_run_length(slots: int) -> None:
    cluster = Cluster(executors(slots=slots))
    cluster.submit("short", 4000, seconds=1.0)
    cluster.submit("long", 400, seconds=20.0)
    cluster.run(until=1000.0)
    usage = cluster.slot_seconds(200.0, 1000.0)
    assert usage["short"] / usage["long"] == pytest.approx(1.0, abs=0.1)


def test_shares_follow_weights() -> None:
    cluster = Cluster(executors(2), weights={"heavy": 3.0})
    for user in ("heavy", "light"):
        cluster.submit(user, 2000)
    cluster.run(until=200.0)
    usage = cluster.slot_seconds(0.0, 200.0)
    assert usage["heavy"] / usage["light"] == pytest.approx(3.0, rel=0.05)


def test_a_higher_priority_goes_first_and_the_lower_is_not_forgotten() -> None:
    cluster = Cluster(executors(), policy=Policy(anti_starvation_after=60.0))
    cluster.submit("low", 50, priority=-1)
    cluster.submit("high", 2000, priority=1)
    runs = cluster.run(until=200.0)
    early = [run for run in runs if run.began < 60.0]
    assert {run.user for run in early} == {"high"}
    low = runs_of(runs, "low")
    assert len(low) / len([run for run in runs if run.began >= 60.0]) == pytest.approx(
        0.05, rel=0.2
    )


def test_an_executor_never_runs_more_than_fits() -> None:
    cluster = Cluster(executors(2))
    shapes = [
        Requirements(),
        Requirements(cpus=2),
        Requirements(memory=5 * GIB),
        Requirements(cpus=3, memory=GIB),
    ]
    for number, requires in enumerate(shapes):
        for user in ("alice", "bob"):
            cluster.submit(user, 100, seconds=1.0 + number, requires=requires, at=float(number))
    runs = cluster.run(until=2000.0)
    assert len(runs) == 800
    for moment in {run.began for run in runs}:
        for name in ("e0", "e1"):
            running = [r for r in runs if r.executor == name and r.began <= moment < r.ended]
            assert sum(run.size.slots for run in running) <= 4
            assert sum(run.size.memory for run in running) <= 8 * GIB


def test_a_task_that_needs_a_whole_executor_is_not_starved_by_small_ones() -> None:
    cluster = Cluster(executors(2))
    cluster.submit("alice", 2000, seconds=1.3)
    cluster.submit("alice", 2000, seconds=0.7)
    cluster.submit("bob", 3, at=5.1, seconds=2.0, requires=Requirements(cpus=4))
    runs = cluster.run(until=60.0)
    assert [run.waited < 20.0 for run in runs_of(runs, "bob")] == [True] * 3
    assert runs_of(runs, "bob")[0].waited <= 1.3
    assert cluster.utilization(5.0, 25.0) > 0.85  # the other executor goes on meanwhile


def test_fair_share_beats_fifo_in_wait_and_utilization() -> None:
    waits, used = {}, {}
    for by_age in (False, True):
        cluster = Cluster(executors(4), by_age=by_age)
        cluster.submit("alice", 1500, seconds=2.0)
        cluster.submit("alice", 100, seconds=3.0, requires=Requirements(cpus=3), at=0.5)
        cluster.submit("alice", 1500, seconds=2.0, at=0.6)
        cluster.submit("bob", 20, at=30.5)
        runs = cluster.run(until=1000.0)
        waits[by_age] = max(run.waited for run in runs_of(runs, "bob"))
        used[by_age] = cluster.utilization(0.0, 300.0)
    assert waits[False] < 10.0 < waits[True]
    assert used[False] >= used[True]
