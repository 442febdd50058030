"""The faults of a simulation. Each function starts one, and schedules its end."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from accord.core.model.errors import Unavailable
from accord.core.model.ids import BatchId
from accord.judicator.loop.election import ANNOUNCEMENT_TTL_SECONDS
from tests.support.simulation.cluster import Cluster
from tests.support.simulation.judicator import JudicatorProcess

MAX_FAULT_SECONDS = 20.0
MAX_COMMIT_DELAY_SECONDS = 3.0
Commit = Callable[[], list[BatchId]]


def _draw_duration(cluster: Cluster) -> float:
    return MAX_FAULT_SECONDS * cluster.world.jitter() ** 2


def _pick_judicator(cluster: Cluster) -> JudicatorProcess:
    """Return any judicator, but usually the leader."""
    if cluster.leader and cluster.world.happens(0.7):
        return cluster.leader
    return cluster.world.random.choice([*cluster.judicators.values()])


def _set_for_a_while(cluster: Cluster, target: object, name: str, value: object) -> float:
    """Change an attribute, unless another fault already has. Return the seconds until it is restored."""
    seconds = _draw_duration(cluster)
    if (previous := getattr(target, name)) != value:
        setattr(target, name, value)
        cluster.world.call_later(seconds, lambda: setattr(target, name, previous))
    return seconds


# -- judicators --------------------------------------------------------------------------


def _restart_later(cluster: Cluster, process: JudicatorProcess) -> None:
    def restart() -> None:
        if process.is_alive:
            cluster.world.call_later(0.1, restart)
        elif cluster.judicators[process.name] is process:
            cluster.record_fault(0)
            cluster.start_judicator(process.name)

    seconds = _draw_duration(cluster)
    cluster.has_lost_judicator = True
    cluster.record_fault(seconds)
    cluster.world.call_later(seconds, restart)


def crash_judicator(cluster: Cluster) -> None:
    process = _pick_judicator(cluster)
    process.crash()
    _restart_later(cluster, process)


def stop_judicator(cluster: Cluster) -> None:
    process = _pick_judicator(cluster)
    _restart_later(cluster, process)
    process.stop()


def cut_off_judicator(cluster: Cluster) -> None:
    """The judicator loses the store, but its clients still reach it."""
    process = _pick_judicator(cluster)
    cluster.record_fault(_set_for_a_while(cluster, process, "reaches_store", False))


def stop_store(cluster: Cluster) -> None:
    for process in cluster.judicators.values():
        cluster.record_fault(_set_for_a_while(cluster, process, "reaches_store", False))


def stop_registry(cluster: Cluster) -> None:
    """No slot may stay idle because of this."""
    if cluster.world.happens(0.5):
        _set_for_a_while(cluster, cluster.servers, "is_registry_down", True)
    else:
        _set_for_a_while(cluster, _pick_judicator(cluster), "reaches_registry", False)


def depose_leader(cluster: Cluster) -> None:
    """For a while, leaders lose the fence without knowing it, just as they are asked for a promise."""
    cluster.record_fault(_set_for_a_while(cluster, cluster.servers, "deposal_rate", 0.3))


# -- commits -----------------------------------------------------------------------------


def _break_next_commit(
    fault: Callable[[Cluster, JudicatorProcess, Commit], list[BatchId]],
) -> Callable[[Cluster], None]:
    def arm(cluster: Cluster) -> None:
        if leader := cluster.leader:
            leader.commit_fault = partial(fault, cluster, leader)
            leader.spares_empty_commits = cluster.world.happens(0.8)

    return arm


@_break_next_commit
def fail_commit(cluster: Cluster, _leader: JudicatorProcess, commit: Commit) -> list[BatchId]:
    """The commit is not stored, or is stored although the leader is told that it has failed."""
    cluster.record_fault(0)
    if cluster.world.happens(0.5):
        commit()
    raise Unavailable


@_break_next_commit
def delay_commit(cluster: Cluster, _leader: JudicatorProcess, commit: Commit) -> list[BatchId]:
    """The commit is stored after the leader has given up, so its next reads do not show it yet."""
    cluster.record_fault(0)
    cluster.store.commit_late(commit, MAX_COMMIT_DELAY_SECONDS * cluster.world.jitter())
    raise Unavailable


@_break_next_commit
def crash_in_commit(cluster: Cluster, leader: JudicatorProcess, commit: Commit) -> list[BatchId]:
    if cluster.world.happens(2 / 3):
        cluster.store.commit_late(commit, cluster.world.jitter() ** 3)
    leader.crash()
    _restart_later(cluster, leader)
    raise Unavailable


@_break_next_commit
def hang_in_commit(cluster: Cluster, leader: JudicatorProcess, commit: Commit) -> list[BatchId]:
    """The leader freezes just before or after a commit, and goes on when it may have been replaced."""
    due_batches = commit() if cluster.world.happens(0.5) else None
    seconds = _draw_duration(cluster)
    if seconds > ANNOUNCEMENT_TTL_SECONDS:
        cluster.world.call_later(ANNOUNCEMENT_TTL_SECONDS, leader.fail_open_calls)
    leader.hang(seconds)
    cluster.record_fault(0)
    return commit() if due_batches is None else due_batches


# -- executors and users -----------------------------------------------------------------


def crash_executor(cluster: Cluster) -> None:
    machine = cluster.world.random.choice([*cluster.machines.values()])
    seconds = _draw_duration(cluster)
    machine.faulty_until = max(machine.faulty_until, cluster.world.time + seconds)
    machine.process.crash()
    cluster.world.call_later(seconds, machine.restart)


def disturb_executor(cluster: Cluster) -> None:
    """Its messages are lost, late or repeated: some of them, or all."""
    machine = cluster.world.random.choice([*cluster.machines.values()])
    if not machine.client.fault_rate:
        rate = cluster.world.random.choice((0.1, 0.3, 1.0))
        seconds = _set_for_a_while(cluster, machine.client, "fault_rate", rate)
        machine.faulty_until = max(machine.faulty_until, cluster.world.time + seconds)
        if cluster.world.happens(0.5):
            machine.process.disconnect()


def disturb_user(cluster: Cluster) -> None:
    _set_for_a_while(cluster, cluster.world.random.choice(cluster.users).client, "fault_rate", 0.3)


FAULTS: tuple[Callable[[Cluster], None], ...] = (
    crash_judicator,
    stop_judicator,
    cut_off_judicator,
    stop_store,
    stop_registry,
    depose_leader,
    fail_commit,
    delay_commit,
    crash_in_commit,
    hang_in_commit,
    crash_executor,
    disturb_executor,
    disturb_user,
)
