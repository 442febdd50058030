"""The faults: what each does, to whom, what it needs, and in which order they come."""

from __future__ import annotations

import contextlib
import random  # noqa: TID251  # seeded: the same faults must come again
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext

import msgspec

from accord.apps.chaos.nodes import Machines
from accord.client import AccordClientError
from accord.clock import until

HOUR = 3600
MAJORITY, OTHERS = 3, 2
"""So many judicators go on without one, and so many executors."""
KINDS = {
    "kill": "SIGKILL to one service",
    "freeze": "SIGSTOP to one service",
    "cut": "a node that others do not reach",
    "power": "SIGKILL to every process of every node",
    "disk": "a disk that is full",
    "clock": "a clock that is an hour off",
}
"""The kinds of faults, and what they are."""


class Fault(msgspec.Struct, frozen=True, kw_only=True):
    """One way to harm a cluster."""

    kind: str
    """One of ``KINDS``."""
    what: str
    """A sentence without its end."""
    whom: Callable[[Machines, int], str]
    """Chooses the node, where there is a choice by that number."""
    harm: Callable[[Machines, str], AbstractContextManager[object]]
    """Harms that node; its exit ends the harm."""
    judicators: int = 1
    """That there must be, so that work can go on meanwhile."""
    executors: int = 1


class Means(msgspec.Struct, frozen=True, kw_only=True):
    """The means to do harm to a cluster on this machine."""

    judicators: int = MAJORITY
    executors: int = OTHERS
    missing: dict[str, str] = {}
    """The kinds of faults that cannot be played here, with the reason."""


def leading(kind: str) -> Callable[[Machines, int], str]:
    """Return the node that leads among ``judicator``, ``mongodb`` or ``etcd``."""
    return lambda machines, _: machines.leads(kind)


def an_executor(machines: Machines, pick: int) -> str:
    return machines.executors[pick % len(machines.executors)]


def a_follower(machines: Machines, _: int) -> str:
    """Return a judicator's node on which nothing leads, where there is one."""
    leaders = {machines.leads(kind) for kind in ("judicator", "mongodb", "etcd")}
    return next((n for n in machines.judicators if n not in leaders), machines.judicators[-1])


def killed(service: str) -> Callable[[Machines, str], AbstractContextManager[object]]:
    """SIGKILL; the node's Boot starts it again."""

    def harm(machines: Machines, name: str) -> AbstractContextManager[object]:
        machines.kill(name, service)
        return nullcontext()

    return harm


def frozen(service: str) -> Callable[[Machines, str], AbstractContextManager[object]]:
    """SIGSTOP; who still lives goes on when it is over."""
    return lambda machines, name: machines.frozen(name, service)


@contextlib.contextmanager
def away_beyond_its_lease(machines: Machines, name: str) -> Iterator[None]:
    """Cut an executor off until its lease ran out. Its programs end meanwhile, their results come late."""

    def lost() -> bool:
        try:
            return any(e.name == name and e.state == "lost" for e in machines.client.executors())
        except AccordClientError:
            return False

    with machines.cut(name):
        yield
        until(lost, 60.0, f"{name} is given up")


@contextlib.contextmanager
def power_cut(machines: Machines, _: str) -> Iterator[None]:
    """All processes of all nodes at once, then all start again."""
    for node in machines.cluster.nodes():
        machines.cluster.kill(node)
    with ThreadPoolExecutor(1) as threads:
        started = threads.submit(machines.start)
        yield
        started.result()


def _led(kind: str, what: str, service: str) -> Fault:
    harm = killed if kind == "kill" else frozen
    return Fault(
        kind=kind,
        what=what,
        whom=leading(service),
        harm=harm(service),
        judicators=1 if kind == "kill" else MAJORITY,
    )


FAULTS = (
    _led("kill", "the leading judicator is killed", "judicator"),
    _led("freeze", "the leading judicator hangs", "judicator"),
    _led("kill", "the primary of MongoDB is killed", "mongodb"),
    _led("freeze", "the primary of MongoDB hangs", "mongodb"),
    _led("kill", "the leader of etcd is killed", "etcd"),
    _led("freeze", "the leader of etcd hangs", "etcd"),
    Fault(kind="kill", what="an executor is killed", whom=an_executor, harm=killed("executor")),
    Fault(
        kind="freeze",
        what="an executor hangs",
        whom=an_executor,
        harm=frozen("executor"),
        executors=OTHERS,
    ),
    Fault(
        kind="kill",
        what="the gateway is killed",
        whom=lambda machines, _: machines.cluster.nodes("gateway")[0].name,
        harm=killed("gateway"),
    ),
    Fault(
        kind="cut",
        what="the primary is cut off from its peers",
        whom=leading("mongodb"),
        harm=lambda machines, name: machines.cut(name),
        judicators=MAJORITY,
    ),
    Fault(
        kind="cut",
        what="a judicator is cut off from etcd",
        whom=leading("judicator"),
        harm=lambda machines, name: machines.cut(name, etcd_only=True),
        judicators=MAJORITY,
    ),
    Fault(
        kind="cut",
        what="an executor comes back after its lease",
        whom=an_executor,
        harm=away_beyond_its_lease,
        executors=OTHERS,
    ),
    Fault(
        kind="power",
        what="all machines lose their power",
        whom=lambda *_: "all nodes",
        harm=power_cut,
    ),
    Fault(
        kind="disk",
        what="the disk of an executor is full",
        whom=lambda machines, _: machines.executors[-1],
        harm=lambda machines, name: machines.full(name),
        executors=OTHERS,
    ),
    Fault(
        kind="disk",
        what="the disk of a mongod is full",
        whom=lambda machines, _: machines.judicators[-1],
        harm=lambda machines, name: machines.full(name),
        judicators=MAJORITY,
    ),
    Fault(
        kind="clock",
        what="the clock of an executor is an hour ahead",
        whom=an_executor,
        harm=lambda machines, name: machines.clock_off(name, HOUR),
        executors=OTHERS,
    ),
    Fault(
        kind="clock",
        what="the clock of a judicator is an hour behind",
        whom=a_follower,
        harm=lambda machines, name: machines.clock_off(name, -HOUR),
        judicators=MAJORITY,
    ),
)


def left_out(means: Means, kinds: Collection[str] = tuple(KINDS)) -> dict[str, str]:
    """Return the faults of those kinds that cannot be played, each with the reason.

    >>> left_out(Means(judicators=1, missing={"disk": "small disks need root"}), ["kill", "disk"])
    {'the disk of an executor is full': 'small disks need root', 'the disk of a mongod is full': \
'small disks need root'}
    >>> left_out(Means(executors=1), ["freeze"])
    {'an executor hangs': 'it needs 2 executors, so that work can go on'}
    """
    found = {}
    for fault in (fault for fault in FAULTS if fault.kind in kinds):
        if fault.kind in means.missing:
            found[fault.what] = means.missing[fault.kind]
        elif fault.judicators > means.judicators:
            found[fault.what] = f"it needs {fault.judicators} judicators, so that work can go on"
        elif fault.executors > means.executors:
            found[fault.what] = f"it needs {fault.executors} executors, so that work can go on"
    return found


def order(faults: Sequence[Fault], seed: int) -> Iterator[tuple[Fault, int]]:
    """Yield faults without end, each with a number that chooses whom it meets. A seed fixes the order."""
    chance = random.Random(seed)  # noqa: S311  # nothing is kept secret by it
    while True:
        for fault in chance.sample(faults, len(faults)):
            yield fault, chance.randrange(1 << 16)
