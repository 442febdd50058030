"""The catalog of faults, their prerequisites, and their seeded random order."""

from __future__ import annotations

import contextlib
import random  # noqa: TID251  # a seed must reproduce the faults
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from functools import partial

import msgspec

from accord.client import AccordClientError
from accord.system.clock import SystemClock, poll_until
from tests.support.chaos.blobs import check_damaged_input
from tests.support.chaos.nodes import RECOVERY_TIMEOUT_SECONDS, ChaosCluster

HOUR_SECONDS = 3600
OUTAGE_SECONDS = 6.0
"""The length of a fault that no node works around. Longer than the workload's time limits."""
MIN_HA_JUDICATORS, MIN_HA_EXECUTORS = 3, 2
"""The smallest numbers of judicators and executors that tolerate the loss of one."""
FAULT_KINDS = {
    "kill": "SIGKILL to one service",
    "freeze": "SIGSTOP to one service",
    "pause": "SIGSTOP to every process of a node",
    "oom": "SIGKILL to the programs in the sandboxes",
    "toolchain": "a compiler that is broken",
    "blob": "a stored file that is damaged",
    "partition": "a network partition",
    "power": "SIGKILL to every process of every node",
    "disk": "a disk that is full",
    "clock": "a clock that jumps by an hour",
}
"""A description of each fault kind."""


class Fault(msgspec.Struct, frozen=True, kw_only=True):
    """A fault that can be injected into a cluster."""

    kind: str
    """One of ``KINDS``."""
    description: str
    """A sentence without final punctuation."""
    choose_target: Callable[[ChaosCluster, int], str]
    """Returns the target node's name. The integer selects among several candidates."""
    inject: Callable[[ChaosCluster, str], AbstractContextManager[object]]
    """Returns a context manager that keeps the fault active on the node."""
    min_judicators: int = 1
    """The number needed for the cluster to keep working during the fault."""
    min_executors: int = 1
    standalone: bool | None = False
    """True if it is only for a standalone server, False if only for a cluster, None if for both."""


class ChaosCapabilities(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster size and host features, which determine the possible faults."""

    judicators: int = MIN_HA_JUDICATORS
    executors: int = MIN_HA_EXECUTORS
    standalone: bool = False
    unsupported: dict[str, str] = {}
    """The fault kinds that this machine does not support, with the reason."""


def target_leader(kind: str) -> Callable[[ChaosCluster, int], str]:
    """Return a target chooser for the leader of ``judicator``, ``mongodb`` or ``etcd``."""
    return lambda machines, _: machines.wait_for_leader(kind)


def target_executor(machines: ChaosCluster, pick: int) -> str:
    return machines.executors[pick % len(machines.executors)]


Injector = Callable[[ChaosCluster, str], AbstractContextManager[object]]


def once(action: Callable[[ChaosCluster, str], object]) -> Injector:
    """Return an injector for a fault that needs no undoing."""
    return lambda machines, name: nullcontext(action(machines, name))


def briefly(inject: Injector) -> Injector:
    """Return an injector that ends the fault after ``OUTAGE_SECONDS``. The recovery is timed from then."""

    def hold(machines: ChaosCluster, name: str) -> None:
        with inject(machines, name):
            SystemClock().sleep(OUTAGE_SECONDS)

    return once(hold)


def kill_injector(service: str) -> Injector:
    """Return an injector that sends SIGKILL to a service. The node's Boot restarts it."""
    return once(lambda machines, name: machines.kill(name, service))


def freeze_injector(service: str) -> Injector:
    """Return an injector that suspends a service with SIGSTOP, and resumes it afterwards."""
    return lambda machines, name: machines.freeze(name, service)


@contextlib.contextmanager
def partition_past_lease(
    machines: ChaosCluster, name: str, *, one_way: bool = False
) -> Iterator[None]:
    """Partition an executor until its lease expires, so that its results arrive late."""

    def is_lost() -> bool:
        try:
            return any(e.name == name and e.state == "lost" for e in machines.client.executors())
        except AccordClientError:
            return False

    with machines.partition(name, one_way=one_way):
        yield
        poll_until(is_lost, 60.0, f"{name} is given up")


@contextlib.contextmanager
def isolate_leader(machines: ChaosCluster, name: str, *, one_way: bool = False) -> Iterator[None]:
    """Cut the leader off until another one is elected. Gateways can still reach it."""
    with machines.partition(name, executors=True, one_way=one_way):
        yield
        poll_until(
            lambda: machines.wait_for_leader("judicator") != name,
            RECOVERY_TIMEOUT_SECONDS,
            "another judicator leads",
        )


def damage_input(machines: ChaosCluster, name: str) -> None:
    check_damaged_input(machines.client, partial(machines.damage_blob, name))


@contextlib.contextmanager
def cut_power(machines: ChaosCluster, _: str) -> Iterator[None]:
    """Kill every process of every node, then restart the cluster."""
    for node in machines.cluster.nodes():
        machines.cluster.kill(node)
    with ThreadPoolExecutor(1) as threads:
        started = threads.submit(machines.start)
        yield
        started.result()


def _leader_fault(kind: str, description: str, service: str) -> Fault:
    injector = kill_injector if kind == "kill" else freeze_injector
    return Fault(
        kind=kind,
        description=description,
        choose_target=target_leader(service),
        inject=injector(service),
        min_judicators=1 if kind == "kill" else MIN_HA_JUDICATORS,
        standalone=None if (kind, service) == ("kill", "judicator") else False,
    )


FAULTS = (
    _leader_fault("kill", "the leading judicator is killed", "judicator"),
    _leader_fault("freeze", "the leading judicator hangs", "judicator"),
    _leader_fault("kill", "the primary of MongoDB is killed", "mongodb"),
    _leader_fault("freeze", "the primary of MongoDB hangs", "mongodb"),
    _leader_fault("kill", "the leader of etcd is killed", "etcd"),
    _leader_fault("freeze", "the leader of etcd hangs", "etcd"),
    Fault(
        kind="kill",
        description="an executor is killed",
        choose_target=target_executor,
        inject=kill_injector("executor"),
        standalone=None,
    ),
    Fault(
        kind="freeze",
        description="an executor hangs",
        choose_target=target_executor,
        inject=freeze_injector("executor"),
        min_executors=MIN_HA_EXECUTORS,
    ),
    Fault(
        kind="kill",
        description="the gateway is killed",
        choose_target=lambda machines, _: machines.cluster.nodes("gateway")[0].name,
        inject=kill_injector("gateway"),
        standalone=None,
    ),
    Fault(
        kind="freeze",
        description="a slot worker hangs",
        choose_target=target_executor,
        inject=once(ChaosCluster.hang_worker),
        standalone=None,
    ),
    Fault(
        kind="pause",
        description="a machine that runs programs is paused",
        choose_target=target_executor,
        inject=briefly(freeze_injector("boot")),
        standalone=None,
    ),
    Fault(
        kind="oom",
        description="running programs are killed from outside",
        choose_target=target_executor,
        inject=once(ChaosCluster.kill_programs),
        standalone=None,
    ),
    Fault(
        kind="toolchain",
        description="the C compiler of an executor is missing",
        choose_target=target_executor,
        inject=briefly(ChaosCluster.remove_compiler),
        standalone=None,
    ),
    Fault(
        kind="blob",
        description="a stored input is damaged, and uploaded again",
        choose_target=target_leader("judicator"),
        inject=once(damage_input),
        standalone=None,
    ),
    Fault(
        kind="partition",
        description="the primary is cut off from its peers",
        choose_target=target_leader("mongodb"),
        inject=lambda machines, name: machines.partition(name),
        min_judicators=MIN_HA_JUDICATORS,
    ),
    Fault(
        kind="partition",
        description="a judicator is cut off from etcd",
        choose_target=target_leader("judicator"),
        inject=lambda machines, name: machines.partition(name, etcd_only=True),
        min_judicators=MIN_HA_JUDICATORS,
    ),
    Fault(
        kind="partition",
        description="an executor comes back after its lease",
        choose_target=target_executor,
        inject=partition_past_lease,
        min_executors=MIN_HA_EXECUTORS,
    ),
    Fault(
        kind="partition",
        description="an executor can send but not receive",
        choose_target=target_executor,
        inject=partial(partition_past_lease, one_way=True),
        min_executors=MIN_HA_EXECUTORS,
    ),
    Fault(
        kind="partition",
        description="the leading judicator is isolated",
        choose_target=target_leader("judicator"),
        inject=isolate_leader,
        min_judicators=MIN_HA_JUDICATORS,
    ),
    Fault(
        kind="partition",
        description="the leading judicator can send but not receive",
        choose_target=target_leader("judicator"),
        inject=partial(isolate_leader, one_way=True),
        min_judicators=MIN_HA_JUDICATORS,
    ),
    Fault(
        kind="power",
        description="all machines lose their power",
        choose_target=lambda *_: "all nodes",
        inject=cut_power,
        standalone=None,
    ),
    Fault(
        kind="disk",
        description="the server's disks are full",
        choose_target=target_executor,
        inject=briefly(ChaosCluster.fill_disk),
        standalone=True,
    ),
    Fault(
        kind="disk",
        description="the disk of an executor is full",
        choose_target=lambda machines, _: machines.executors[-1],
        inject=lambda machines, name: machines.fill_disk(name),
        min_executors=MIN_HA_EXECUTORS,
    ),
    Fault(
        kind="disk",
        description="the disk of a mongod is full",
        choose_target=lambda machines, _: machines.judicators[-1],
        inject=lambda machines, name: machines.fill_disk(name),
        min_judicators=MIN_HA_JUDICATORS,
    ),
    *(
        Fault(
            kind="clock",
            description=f"the clock of {subject} jumps an hour {direction}, and back",
            choose_target=target,
            inject=briefly(partial(ChaosCluster.skew_clock, offset_seconds=sign * HOUR_SECONDS)),
            standalone=standalone,
        )
        for subject, direction, sign, target, standalone in (
            ("an executor", "ahead", 1, target_executor, False),
            ("the leading judicator", "behind", -1, target_leader("judicator"), False),
            ("the server", "ahead", 1, target_executor, True),
        )
    ),
)


def faults_for(*, standalone: bool) -> list[Fault]:
    """Return the faults of a standalone server, or those of a cluster."""
    return [fault for fault in FAULTS if fault.standalone in (None, standalone)]


def skipped_faults(
    capabilities: ChaosCapabilities, kinds: Collection[str] = tuple(FAULT_KINDS)
) -> dict[str, str]:
    """Return the reason for each fault of these kinds that cannot be injected, by description.

    >>> capabilities = ChaosCapabilities(judicators=1, unsupported={"disk": "needs root"})
    >>> skipped_faults(capabilities, ["kill", "disk"])
    {'the disk of an executor is full': 'needs root', 'the disk of a mongod is full': 'needs root'}
    """
    reasons = {}
    for fault in (f for f in faults_for(standalone=capabilities.standalone) if f.kind in kinds):
        if fault.kind in capabilities.unsupported:
            reasons[fault.description] = capabilities.unsupported[fault.kind]
        elif fault.min_judicators > capabilities.judicators:
            reasons[fault.description] = (
                f"it needs {fault.min_judicators} judicators, so that work can go on"
            )
        elif fault.min_executors > capabilities.executors:
            reasons[fault.description] = (
                f"it needs {fault.min_executors} executors, so that work can go on"
            )
    return reasons


def shuffle_forever(faults: Sequence[Fault], seed: int) -> Iterator[tuple[Fault, int]]:
    """Yield faults in shuffled rounds, each with a number that selects its target. ``seed`` fixes the
    order.
    """
    rng = random.Random(seed)  # not used for security
    while True:
        for fault in rng.sample(faults, len(faults)):
            yield fault, rng.randrange(1 << 16)
