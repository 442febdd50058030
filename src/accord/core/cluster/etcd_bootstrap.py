"""Decide how a judicator's etcd finds its cluster: begin one, join one, or wait.

Two that start together must never make two clusters. Silence is no answer: who does not speak may have one.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping, Sequence
from typing import TypeAlias

import msgspec


class EtcdMember(msgspec.Struct, frozen=True, kw_only=True):
    """A member of the etcd cluster."""

    id: int
    name: str
    """Empty until a member that was added later has started for the first time."""
    peers: tuple[str, ...]
    """URLs by which members reach it."""
    clients: tuple[str, ...]
    """URLs by which clients do; none until it has started in a cluster that works."""
    learner: bool
    """True if it has no vote yet."""


class InitialMember(msgspec.Struct, frozen=True, kw_only=True):
    """A node that may begin a cluster, alone or with others."""

    name: str
    peer: str
    """The URL by which other members will reach it."""


class NoCluster(msgspec.Struct, frozen=True, kw_only=True):
    """An answer: alive, no cluster."""

    initial_member: InitialMember
    instance: str = ""
    """Tells one process from another at the same address."""


class EtcdCluster(msgspec.Struct, frozen=True, kw_only=True):
    """An answer: these are the members of my cluster."""

    id: str
    members: tuple[EtcdMember, ...]

    @property
    def formed(self) -> bool:
        """True if it ever worked. Until then its members are only meant to be that."""
        return any(member.clients for member in self.members)


Answer: TypeAlias = NoCluster | EtcdCluster | None
"""The answer of an address; None: there was none."""


class Begin(msgspec.Struct, frozen=True, kw_only=True):
    """Begin a cluster of these, each of which does the same."""

    initial_members: tuple[InitialMember, ...]
    follows: bool = False
    """True if another of them has begun already."""


class Join(msgspec.Struct, frozen=True, kw_only=True):
    """Become a member of this cluster."""

    cluster: EtcdCluster


class Wait(msgspec.Struct, frozen=True, kw_only=True):
    """Ask again."""

    why: str
    """For a person who wonders."""


Step: TypeAlias = Begin | Join | Wait


def decide_by_join(heard: Mapping[str, Answer]) -> Join | Wait:
    """For a node that was told whom to join. It never begins a cluster."""
    formed = _formed(heard)
    if formed is not None:
        return Join(cluster=formed)
    return Wait(why=f"none of {', '.join(heard) or 'the others'} has a cluster that works")


def decide_by_members(
    initial_members: Sequence[InitialMember], heard: Mapping[str, Answer]
) -> Step:
    """For a node that was told all ``initial_members``, itself among them.

    Their list is the cluster's identity, and it works only once most of them are there: so two
    cannot arise. That most have answered before makes sure that this node has not merely lost its
    data while the others are away.
    """
    formed = _formed(heard)
    if formed is not None:
        return Join(cluster=formed)
    for address, answer in heard.items():
        if isinstance(answer, EtcdCluster) and not _same(answer, initial_members):
            return Wait(why=f"{address} was told other first members; the list must be the same")
    there = 1 + sum(answer is not None for answer in heard.values())
    if there < majority(len(initial_members)):
        return Wait(
            why=f"{there} of {len(initial_members)} first members are there, which is no majority"
        )
    return Begin(initial_members=tuple(initial_members))


def decide_by_discovery(
    me: InitialMember, address: str, heard: Mapping[str, Answer], initial_size: int = 0
) -> Step:
    """For a node that finds the others' addresses under a name. ``heard`` has what each answered.

    The lowest address begins once every other has answered that it waits, which is also its promise
    not to begin one itself: alone, so that the others join it; where ``initial_size`` is known, with
    that many.
    """
    formed = _formed(heard)
    if formed is not None:
        return Join(cluster=formed)
    for answer in heard.values():
        if isinstance(answer, EtcdCluster):
            return _follow(me, answer)
    if 1 + len(heard) < initial_size:
        return Wait(why=f"{1 + len(heard)} of {initial_size} first judicators are there")
    silent = [other for other, answer in heard.items() if answer is None]
    if silent:
        return Wait(why=f"no answer from {', '.join(silent)}, where there may be a cluster")
    order = by_address([address, *heard])
    if order[0] != address:
        return Wait(why=f"{order[0]} has the lowest address and begins the cluster")
    waiting = {
        a: answer.initial_member for a, answer in heard.items() if isinstance(answer, NoCluster)
    }
    first = order[: max(1, initial_size)]
    return Begin(initial_members=tuple({**waiting, address: me}[a] for a in first))


def _follow(me: InitialMember, begun: EtcdCluster) -> Step:
    """Another has begun a cluster, which does not work yet."""
    initial_members = tuple(InitialMember(name=m.name, peer=m.peers[0]) for m in begun.members)
    if me in initial_members:
        return Begin(initial_members=initial_members, follows=True)
    return Wait(why="the first judicators begin their cluster")


def _formed(heard: Mapping[str, Answer]) -> EtcdCluster | None:
    """Return the cluster that works; the largest, should there be several."""
    found = [a for a in heard.values() if isinstance(a, EtcdCluster) and a.formed]
    return max(found, key=lambda cluster: (len(cluster.members), cluster.id), default=None)


def _same(cluster: EtcdCluster, initial_members: Sequence[InitialMember]) -> bool:
    peers = sorted(peer for member in cluster.members for peer in member.peers)
    return peers == sorted(initial_member.peer for initial_member in initial_members)


def by_address(addresses: Sequence[str]) -> list[str]:
    """IP addresses in an order that is the same for everybody.

    >>> by_address(["10.0.0.10", "fd00::1", "10.0.0.9"])
    ['10.0.0.9', '10.0.0.10', 'fd00::1']
    """

    def place(address: str) -> tuple[int, int]:
        parsed = ipaddress.ip_address(address)
        return parsed.version, int(parsed)

    return sorted(set(addresses), key=place)


def majority(voters: int) -> int:
    """Return the number of voters that make a majority.

    >>> [majority(n) for n in (1, 2, 3, 4, 5)]
    [1, 2, 2, 3, 3]
    """
    return voters // 2 + 1


def initial_cluster(me: InitialMember, members: Sequence[EtcdMember]) -> str:
    """Return the members as etcd wants them from one that joins. Those without a name get one of their own,
    since etcd takes members of one name for one member.

    >>> joiner = EtcdMember(id=10, name="", peers=("http://b:2380",), clients=(), learner=True)
    >>> initial_cluster(InitialMember(name="b", peer="http://b:2380"), [joiner])
    'b=http://b:2380'
    """
    return ",".join(
        f"{me.name if me.peer in member.peers else member.name or f'{member.id:x}'}={peer}"
        for member in members
        for peer in member.peers
    )
