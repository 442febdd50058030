"""Decide whether a starting etcd member bootstraps a cluster, joins one, or waits.

Each judicator node runs one etcd member. Its process supervisor, ``accord.boot``, probes the other nodes
and passes their responses to these functions.

Nodes that start together must never form two clusters. A node that does not respond may already have one,
so silence is never taken as "no cluster".
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping, Sequence

import msgspec


class EtcdMember(msgspec.Struct, frozen=True, kw_only=True):
    """A member of the etcd cluster."""

    id: int
    name: str
    """The member's name. Empty until a member that was added later has started for the first time."""
    peers: tuple[str, ...]
    """The member's peer URLs."""
    clients: tuple[str, ...]
    """The member's client URLs. Empty until it has started in a working cluster."""
    learner: bool
    """True if the member has no vote yet."""


class InitialMember(msgspec.Struct, frozen=True, kw_only=True):
    """A node that may bootstrap a cluster, alone or with others."""

    name: str
    peer: str
    """The node's peer URL."""


class NoCluster(msgspec.Struct, frozen=True, kw_only=True):
    """A probe response: the node is up, but has no cluster."""

    initial_member: InitialMember
    instance: str = ""
    """An identifier that distinguishes processes at the same address."""


class EtcdCluster(msgspec.Struct, frozen=True, kw_only=True):
    """A probe response: the members of the node's cluster."""

    id: str
    members: tuple[EtcdMember, ...]

    @property
    def formed(self) -> bool:
        """True if the cluster has ever worked. Until then, its members are only planned."""
        return any(member.clients for member in self.members)


type ProbeResponse = NoCluster | EtcdCluster | None
"""A node's response when it is asked about its cluster. None if the node did not respond."""


class Bootstrap(msgspec.Struct, frozen=True, kw_only=True):
    """The decision to bootstrap a cluster with these members. Every member makes the same decision."""

    initial_members: tuple[InitialMember, ...]
    already_started: bool = False
    """True if another of the initial members has already started the cluster."""


class Join(msgspec.Struct, frozen=True, kw_only=True):
    """The decision to join an existing cluster."""

    cluster: EtcdCluster


class Wait(msgspec.Struct, frozen=True, kw_only=True):
    """The decision to wait, and to probe the other nodes again later."""

    reason: str
    """A human-readable explanation of why the node waits."""


type BootstrapDecision = Bootstrap | Join | Wait


def decide_by_join(responses: Mapping[str, ProbeResponse]) -> Join | Wait:
    """Decide whether to join or wait, for a node that was given addresses to join.

    Such a node never bootstraps a cluster.
    """
    formed = _working_cluster(responses)
    if formed is not None:
        return Join(cluster=formed)
    return Wait(reason=f"none of {', '.join(responses) or 'the others'} has a working cluster")


def decide_by_members(
    initial_members: Sequence[InitialMember], responses: Mapping[str, ProbeResponse]
) -> BootstrapDecision:
    """Decide whether to bootstrap, join or wait, for a node that was given all ``initial_members``,
    including itself.

    Two clusters cannot form, because each would need a majority of the same list. The node
    bootstraps only once a majority is up. Otherwise a node that has lost its data could bootstrap
    again while the existing cluster is down.
    """
    formed = _working_cluster(responses)
    if formed is not None:
        return Join(cluster=formed)
    for address, response in responses.items():
        if isinstance(response, EtcdCluster) and not _has_same_peers(response, initial_members):
            return Wait(
                reason=f"{address} has different initial members; the list must be the same"
            )
    reachable = 1 + sum(response is not None for response in responses.values())
    if reachable < majority(len(initial_members)):
        return Wait(
            reason=f"{reachable} of {len(initial_members)} initial members are up, which is not a majority"
        )
    return Bootstrap(initial_members=tuple(initial_members))


def decide_by_discovery(
    me: InitialMember, address: str, responses: Mapping[str, ProbeResponse], initial_size: int = 0
) -> BootstrapDecision:
    """Decide whether to bootstrap, join or wait, for a node that discovers the others' addresses by name.

    The lowest address bootstraps once all others have responded that they have no cluster, which is
    also their promise not to bootstrap one. The cluster starts with ``initial_size`` members if
    that is set. Otherwise it starts with one member, and the others join it.
    """
    formed = _working_cluster(responses)
    if formed is not None:
        return Join(cluster=formed)
    for response in responses.values():
        if isinstance(response, EtcdCluster):
            return _decide_for_forming_cluster(me, response)

    if 1 + len(responses) < initial_size:
        return Wait(reason=f"{1 + len(responses)} of {initial_size} initial judicators are up")
    silent = [other for other, response in responses.items() if response is None]
    if silent:
        return Wait(reason=f"no response from {', '.join(silent)}, where there may be a cluster")

    order = sort_addresses([address, *responses])
    if order[0] != address:
        return Wait(reason=f"{order[0]} has the lowest address and bootstraps the cluster")

    candidates = {
        a: response.initial_member
        for a, response in responses.items()
        if isinstance(response, NoCluster)
    }
    chosen = order[: max(1, initial_size)]
    return Bootstrap(initial_members=tuple({**candidates, address: me}[a] for a in chosen))


def _decide_for_forming_cluster(me: InitialMember, forming: EtcdCluster) -> BootstrapDecision:
    """Decide what this node does after another node has bootstrapped a cluster that does not work yet."""
    initial_members = tuple(InitialMember(name=m.name, peer=m.peers[0]) for m in forming.members)
    if me in initial_members:
        return Bootstrap(initial_members=initial_members, already_started=True)
    return Wait(reason="the initial judicators are bootstrapping the cluster")


def _working_cluster(responses: Mapping[str, ProbeResponse]) -> EtcdCluster | None:
    """Return the working cluster, if any; the largest if there are several."""
    clusters = [
        response
        for response in responses.values()
        if isinstance(response, EtcdCluster) and response.formed
    ]
    return max(clusters, key=lambda cluster: (len(cluster.members), cluster.id), default=None)


def _has_same_peers(cluster: EtcdCluster, initial_members: Sequence[InitialMember]) -> bool:
    peers = sorted(peer for member in cluster.members for peer in member.peers)
    return peers == sorted(initial_member.peer for initial_member in initial_members)


def sort_addresses(addresses: Sequence[str]) -> list[str]:
    """Sort and deduplicate IP addresses, in an order that is the same on every node.

    >>> sort_addresses(["10.0.0.10", "fd00::1", "10.0.0.9"])
    ['10.0.0.9', '10.0.0.10', 'fd00::1']
    """

    def sort_key(address: str) -> tuple[int, int]:
        parsed = ipaddress.ip_address(address)
        return parsed.version, int(parsed)

    return sorted(set(addresses), key=sort_key)


def majority(voters: int) -> int:
    """Return the number of voters that make a majority.

    >>> [majority(n) for n in (1, 2, 3, 4, 5)]
    [1, 2, 2, 3, 3]
    """
    return voters // 2 + 1


def format_initial_cluster(me: InitialMember, members: Sequence[EtcdMember]) -> str:
    """Return etcd's ``--initial-cluster`` value for a joining node.

    Unnamed members are named by their id, because etcd treats entries with the same name as one member.

    >>> joiner = EtcdMember(id=10, name="", peers=("http://b:2380",), clients=(), learner=True)
    >>> format_initial_cluster(InitialMember(name="b", peer="http://b:2380"), [joiner])
    'b=http://b:2380'
    """
    return ",".join(
        f"{me.name if me.peer in member.peers else member.name or f'{member.id:x}'}={peer}"
        for member in members
        for peer in member.peers
    )
