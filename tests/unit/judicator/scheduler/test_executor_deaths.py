"""A task that kills executors is told apart from its neighbours, and from planned stops."""

from __future__ import annotations

import pytest

from tests.unit.judicator.stories.cluster import Cluster


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path)
    play(cluster, "executor e1", "submit killer")
    return cluster


def play(cluster: Cluster, *commands: str) -> list[str]:
    """Run the commands of a story, and return the assignments."""
    lines = [line for command in commands for line in cluster.execute(command)]
    return [line.removeprefix("assigned: ") for line in lines if line.startswith("assigned: ")]


POLL = "poll e1 vacant=40"  # more than its slots, as when it prefetches
RESTART = ("restart e1", "poll e1", "wait 10 e1")
VANISH = ("wait 40", *RESTART)


@pytest.mark.parametrize("death", [RESTART, VANISH])
def test_the_killer_ends_and_its_neighbour_succeeds(cluster, death):
    play(cluster, "submit neighbour")
    assert play(cluster, POLL, *death) == ["killer/0 neighbour/0"]
    assert play(cluster, POLL, *death) == ["killer/1 neighbour/1"]
    assert play(cluster, POLL, POLL, *death) == ["killer/2"]
    assert play(cluster, POLL, POLL, *death) == ["killer/3"]
    assert cluster.status("killer") == "failed (kills_executors)"
    assert play(cluster, POLL, "finish e1 neighbour ok", "push e1") == ["neighbour/2"]
    assert cluster.status("neighbour") == "success"
    assert not any(record.failures for record in cluster.world.executor("e1").reputations)


def test_a_busy_executor_takes_nothing_else_until_the_suspect_has_run(cluster):
    play(cluster, POLL, *RESTART, POLL, "restart e1", "poll e1", "submit long")
    assert play(cluster, POLL, "wait 10 e1", "submit later", POLL) == ["long/0"]
    assert "must run alone" in cluster.execute("explain killer")[0]
    assert play(cluster, "finish e1 long ok", "push e1", POLL, POLL) == ["killer/2"]
    assert play(cluster, "finish e1 killer ok", "push e1", POLL) == ["later/0"]


@pytest.mark.parametrize("death", [RESTART, VANISH])
def test_executors_that_die_while_draining_do_not_count(cluster, death):
    for _ in range(5):
        assert play(cluster, "wait 30 e1", POLL, "poll e1 draining", *death)
    assert cluster.status("killer") == "retrying"


def test_executors_that_were_only_cut_off_do_not_count(cluster):
    for _ in range(5):
        assert play(cluster, "wait 30 e1", POLL, "wait 40", "hello e1", "kill e1 killer", "push e1")
    assert cluster.status("killer") == "retrying"


def test_a_task_that_has_never_run_alone_is_not_blamed(tmp_path):
    cluster = Cluster(tmp_path)
    play(cluster, "executor e1", "submit impatient max_lost_replicas=1")
    assert play(cluster, POLL, *RESTART, POLL, *RESTART) == ["impatient/0", "impatient/1"]
    assert cluster.status("impatient") == "retrying"
