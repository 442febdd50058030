"""A crash at any write leaves the outcome unchanged.

Each scenario runs once uninterrupted, then once per write with a crash just before or just after it:
either the decision is not stored, or it is stored and nobody is notified.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from accord.core.lifecycle.events import CancelRequested
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.ids import TaskId
from accord.core.model.replica import Stage
from accord.core.model.spec import ProgramComparator, Spec
from tests.support.builders import make_spec, make_step
from tests.unit.core.lifecycle.cluster import AFTER, BEFORE, Cluster, Host

Scenario = Callable[[Cluster], None]


def one_success(cluster: Cluster) -> None:
    cluster.submit(make_spec())


def fault_first(cluster: Cluster) -> None:
    task_id = cluster.submit(make_spec())
    run_replica(cluster, 0, task_id, "internal_fail")
    cluster.now += 1.5


def executor_vanishes(cluster: Cluster) -> None:
    task_id = cluster.submit(make_spec())
    cluster.claim(cluster.hosts[0], task_id)
    cluster.vanish(cluster.hosts[0])
    cluster.expire(cluster.hosts[0])


def result_comes_late(cluster: Cluster) -> None:
    task_id = cluster.submit(make_spec(delay_bound=10.0))
    cluster.claim(cluster.hosts[0], task_id)
    cluster.now += 11
    cluster.sweep()
    for host, key in cluster.runs():
        cluster.end(host, key, "result")
    for host, message in cluster.messages():
        cluster.deliver(host, message)


def bad_input(cluster: Cluster) -> None:
    task_id = cluster.submit(make_spec())
    run_replica(cluster, 0, task_id, "bad_input")


def two_that_agree(cluster: Cluster) -> None:
    cluster.submit(make_spec(min_quorum=2, target_replicas=2))


def two_that_differ_and_a_third(cluster: Cluster) -> None:
    task_id = cluster.submit(quorum_of_two())
    for host, stdout in enumerate((b"a", b"b", b"a")):
        run_replica(cluster, host, task_id, "result", stdout)


def none_that_agree(cluster: Cluster) -> None:
    task_id = cluster.submit(quorum_of_two(max_success_replicas=2))
    for host, stdout in enumerate((b"a", b"b", b"c")):
        run_replica(cluster, host, task_id, "result", stdout)


def straggler_after_the_end(cluster: Cluster) -> None:
    """Its result is on its way when the others agree."""
    task_id = cluster.submit(quorum_of_two(target_replicas=3))
    late = cluster.hosts[2]
    claim_with_retries(cluster, late, task_id)
    for host in (0, 1):
        run_replica(cluster, host, task_id, "result")
    for key in list(late.runs):
        cluster.end(late, key, "result", b"b")


def settled_by_a_comparison_run(cluster: Cluster) -> None:
    """The comparator program considers b and c equal."""
    task_id = cluster.submit(quorum_of_two(comparator=PROGRAM_COMPARATOR))
    for host, stdout in enumerate((b"b", b"c")):
        run_replica(cluster, host, task_id, "result", stdout)
    run_comparison(cluster, 2, task_id, "answer")


def comparison_run_fails_once(cluster: Cluster) -> None:
    task_id = cluster.submit(quorum_of_two(comparator=PROGRAM_COMPARATOR))
    for host, stdout in enumerate((b"b", b"c")):
        run_replica(cluster, host, task_id, "result", stdout)
    run_comparison(cluster, 2, task_id, "fail")
    cluster.now += 10


def comparison_run_is_lost(cluster: Cluster) -> None:
    task_id = cluster.submit(quorum_of_two(comparator=PROGRAM_COMPARATOR))
    for host, stdout in enumerate((b"b", b"c")):
        run_replica(cluster, host, task_id, "result", stdout)
    cluster.claim_comparison(cluster.hosts[2], task_id)
    cluster.vanish(cluster.hosts[2])
    cluster.expire(cluster.hosts[2])


def cancelled_during_comparison(cluster: Cluster) -> None:
    task_id = cluster.submit(quorum_of_two(comparator=PROGRAM_COMPARATOR))
    for host, stdout in enumerate((b"b", b"c")):
        run_replica(cluster, host, task_id, "result", stdout)
    cluster.claim_comparison(cluster.hosts[2], task_id)
    for _ in range(3):
        cluster.step(task_id, CancelRequested())


def adaptive_on_a_trusted_executor(cluster: Cluster) -> None:
    task_id = cluster.submit(quorum_of_two(adaptive=True))
    run_replica(cluster, 0, task_id, "result")


def adaptive_on_an_untrusted_executor(cluster: Cluster) -> None:
    task_id = cluster.submit(quorum_of_two(adaptive=True))
    run_replica(cluster, 1, task_id, "result")


def homogeneous_redundancy(cluster: Cluster) -> None:
    task_id = cluster.submit(quorum_of_two(homogeneous="os"))
    run_replica(cluster, 0, task_id, "result")


PROGRAM_COMPARATOR = ProgramComparator(execute=make_step())


def quorum_of_two(**policy: Any) -> Spec:
    return make_spec(**{"min_quorum": 2, "target_replicas": 2, **policy})


def claim_with_retries(cluster: Cluster, host: Host, task_id: TaskId) -> None:
    """Claim until the host has a run, or there is nothing to claim."""
    for _ in range(4):
        cluster.claim(host, task_id)
        cluster.poll(host)  # resends a claim whose response was lost
        if host.runs:
            return


def run_replica(
    cluster: Cluster, host: int, task_id: TaskId, ending: str, stdout: bytes = b"a"
) -> None:
    """Run one replica on a host, repeating each step until it is acknowledged."""
    chosen = cluster.hosts[host]
    claim_with_retries(cluster, chosen, task_id)
    for key in list(chosen.runs):
        cluster.end(chosen, key, ending, stdout)
    while chosen.spool:
        cluster.deliver(chosen, chosen.spool[0])


def run_comparison(cluster: Cluster, host: int, task_id: TaskId, ending: str) -> None:
    chosen = cluster.hosts[host]
    for _ in range(4):
        if task_id not in chosen.comparisons:
            cluster.claim_comparison(chosen, task_id)
            cluster.poll(chosen)
    if task_id in chosen.comparisons:
        cluster.end_comparison(chosen, task_id, ending)
    while chosen.spool:
        cluster.deliver(chosen, chosen.spool[0])


def cancelled_while_it_runs(cluster: Cluster) -> None:
    task_id = cluster.submit(make_spec())
    cluster.claim(cluster.hosts[0], task_id)
    for _ in range(3):  # a user who gets no response repeats it
        cluster.step(task_id, CancelRequested())


EXPECTED_STATUS: dict[Scenario, Status] = {
    one_success: Status.SUCCESS,
    fault_first: Status.SUCCESS,
    executor_vanishes: Status.SUCCESS,
    result_comes_late: Status.SUCCESS,
    bad_input: Status.FAILED,
    cancelled_while_it_runs: Status.CANCELLED,
    two_that_agree: Status.SUCCESS,
    two_that_differ_and_a_third: Status.SUCCESS,
    none_that_agree: Status.FAILED,
    straggler_after_the_end: Status.SUCCESS,
    settled_by_a_comparison_run: Status.SUCCESS,
    comparison_run_fails_once: Status.SUCCESS,
    comparison_run_is_lost: Status.SUCCESS,
    cancelled_during_comparison: Status.CANCELLED,
    adaptive_on_a_trusted_executor: Status.SUCCESS,
    adaptive_on_an_untrusted_executor: Status.SUCCESS,
    homogeneous_redundancy: Status.SUCCESS,
}


def run_scenario(scenario: Scenario, crash_at: int, crash: str) -> Cluster:
    """Run the scenario until its tasks end, then let the retention period pass."""
    cluster = Cluster(hosts=3, crash_at=crash_at, crash=crash)
    scenario(cluster)
    cluster.heal()
    for _ in range(3):
        cluster.now += cluster.policy.delete_delay
        cluster.sweep()
    return cluster


def final_states(cluster: Cluster) -> list[tuple[Status, set[Stage]]]:
    """Return each task's status and the deletion states of the outputs that it has not accepted."""
    return [
        (
            status_of(task),
            {r.file_delete_state for r in task.replicas if r.result and r.number != task.canonical},
        )
        for task in cluster.store.values()
    ]


@pytest.mark.parametrize("crash", [BEFORE, AFTER])
@pytest.mark.parametrize("story", EXPECTED_STATUS, ids=lambda story: story.__name__)
def test_crash_at_any_write_does_not_change_the_outcome(story: Scenario, crash: str) -> None:
    writes = run_scenario(story, -1, "").writes
    assert writes >= 2
    for k in range(1, writes + 1):
        cluster = run_scenario(story, k, crash)
        [(status, stages)] = final_states(cluster)
        assert status == EXPECTED_STATUS[story], f"interrupted {crash} {k}"
        assert stages <= {Stage.DONE}, f"interrupted {crash} {k}"
