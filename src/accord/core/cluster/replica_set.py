"""Decide the members and voters of the MongoDB replica set, one change at a time.

The primary compares its replica set with the registered nodes, and calls ``next_change`` until it returns
None. An unreachable member stays unless its registration is removed or a new member replaces it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec

MAX_VOTERS = 7
"""MongoDB's limit on the voting members of a replica set. Further members replicate the data but do
not vote.
"""
MAX_MEMBERS = 50
"""MongoDB's limit on the members of a replica set."""


class ReplicaSetMember(msgspec.Struct, frozen=True, kw_only=True):
    """A member in the replica set's configuration."""

    id: int
    """The member's id, which is unique within one configuration."""
    name: str
    """The name of the member's node."""
    address: str
    """The member's address, as ``host:port``."""
    votes: bool = True
    """True if the member may vote and become primary."""


class ReplicaSetView(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of the replica set, as seen by the primary."""

    members: tuple[ReplicaSetMember, ...]
    primary: str
    """The primary's own address."""
    active_voters: int
    """The number of voters that already count toward the majority. A new voter counts once it has
    all the data.
    """
    healthy: frozenset[str]
    """Addresses of the members that respond, including the primary."""
    dead: frozenset[str] = frozenset()
    """Addresses of members that have been unreachable for so long that they may be replaced."""
    registered: Mapping[str, str]
    """The MongoDB address that each node advertises, by node name."""
    joining: frozenset[str] = frozenset()
    """Registered addresses that respond and do not belong to any replica set yet."""


class AddMember(msgspec.Struct, frozen=True, kw_only=True):
    """Add a member, replacing a dead one if ``replaces`` is set."""

    member: ReplicaSetMember
    replaces: ReplicaSetMember | None = None


class RemoveMember(msgspec.Struct, frozen=True, kw_only=True):
    """Remove a member."""

    member: ReplicaSetMember


class GiveVote(msgspec.Struct, frozen=True, kw_only=True):
    """Make a member a voter, because there are fewer than the maximum."""

    member: ReplicaSetMember


class RenameMember(msgspec.Struct, frozen=True, kw_only=True):
    """Rename a member after the node that now has its address."""

    member: ReplicaSetMember
    name: str


class StepDown(msgspec.Struct, frozen=True, kw_only=True):
    """Step down: the primary itself must be removed, which only another primary can do."""


MembershipChange = AddMember | RemoveMember | GiveVote | RenameMember | StepDown


def next_change(view: ReplicaSetView) -> MembershipChange | None:
    """Return the next change, or None if none is needed or the last one has not taken effect.

    Each change adds or removes at most one active voter, and waits until the last added voter counts.
    Meanwhile, only unreachable members can be removed.
    """
    settled = view.active_voters == len(voters(view.members))
    change = _next_rename(view) or _next_removal(view, settled=settled)
    if change or not settled:
        return change or _remove_dead_newcomer(view)
    return _next_addition(view) or _next_vote(view)


def apply_change(
    members: Sequence[ReplicaSetMember], change: MembershipChange
) -> tuple[ReplicaSetMember, ...]:
    match change:
        case AddMember(member=member, replaces=replaced):
            return (*(m for m in members if m != replaced), member)
        case RemoveMember(member=member):
            return tuple(m for m in members if m != member)
        case GiveVote(member=member):
            voter = msgspec.structs.replace(member, votes=True)
            return tuple(voter if m == member else m for m in members)
        case RenameMember(member=member, name=name):
            renamed = msgspec.structs.replace(member, name=name)
            return tuple(renamed if m == member else m for m in members)
        case StepDown():
            return tuple(members)


def initial_members(registered: Mapping[str, str]) -> tuple[ReplicaSetMember, ...]:
    """Return the members of a new replica set.

    >>> [(m.id, m.name, m.votes) for m in initial_members({"b": "b:27017", "a": "a:27017"})]
    [(0, 'a', True), (1, 'b', True)]
    """
    return tuple(
        ReplicaSetMember(id=n, name=name, address=address, votes=n < MAX_VOTERS)
        for n, (name, address) in enumerate(sorted(registered.items())[:MAX_MEMBERS])
    )


def update_addresses(
    members: Sequence[ReplicaSetMember], registered: Mapping[str, str]
) -> tuple[ReplicaSetMember, ...]:
    """Return the members with the addresses that their nodes are registered at now.

    An unregistered member is dropped if another node has its address. Ids stay with their addresses, as
    MongoDB requires.

    >>> kept = ReplicaSetMember(id=0, name="a", address="10.0.0.1:27017")
    >>> [m.address for m in update_addresses([kept], {"a": "10.0.0.9:27017"})]
    ['10.0.0.9:27017']
    """
    taken = set(registered.values())
    staying = [m for m in members if m.name in registered or m.address not in taken]
    addresses = [registered.get(m.name, m.address) for m in staying]
    ids = {m.address: m.id for m in members}
    free_ids = iter([m.id for m in members if m.address not in addresses])
    return tuple(
        msgspec.structs.replace(
            member, address=address, id=ids[address] if address in ids else next(free_ids)
        )
        for member, address in zip(staying, addresses, strict=True)
    )


def voters(members: Iterable[ReplicaSetMember]) -> list[ReplicaSetMember]:
    return [m for m in members if m.votes]


def removal_blocker(
    members: Sequence[ReplicaSetMember], reachable: Iterable[str], address: str
) -> str | None:
    """Return why the member at ``address`` cannot be removed safely, or None if it can."""
    remaining = [m for m in members if m.address != address]
    if len(remaining) == len(members):
        return None
    if not remaining:
        return "It is the only one that has the data"
    others = voters(remaining)
    alive = set(reachable)
    unreachable = [m.name or m.address for m in others if m.address not in alive]
    if (len(others) - len(unreachable)) * 2 > len(others):
        return None
    return (
        f"The remaining members would have no majority: {', '.join(unreachable)} cannot be reached"
    )


def _next_rename(view: ReplicaSetView) -> RenameMember | None:
    """Return the renaming of a member whose address now belongs to another node, or None.

    MongoDB identifies members by address, so their names go stale when nodes swap addresses.
    """
    names = {address: name for name, address in view.registered.items()}
    for member in view.members:
        name = names.get(member.address, member.name)
        if name != member.name:
            return RenameMember(member=member, name=name)
    return None


def _next_removal(view: ReplicaSetView, *, settled: bool) -> RemoveMember | StepDown | None:
    """Return the change that removes an unregistered member, or None. Unreachable members go first.

    ``settled`` is true if the vote of the last added voter already counts.
    """
    registered_addresses = set(view.registered.values())
    unregistered = [m for m in view.members if m.address not in registered_addresses]
    for member in sorted(unregistered, key=lambda m: m.address in view.healthy):
        if member.address not in view.healthy:
            return RemoveMember(member=member)
        if not settled or removal_blocker(view.members, view.healthy, member.address):
            continue
        return StepDown() if member.address == view.primary else RemoveMember(member=member)
    return None


def _remove_dead_newcomer(view: ReplicaSetView) -> RemoveMember | None:
    """Return the removal of a new member that died before its vote became active, if another can
    take its place.
    """
    addition = _next_addition(view)
    return RemoveMember(member=addition.replaces) if addition and addition.replaces else None


def _next_addition(view: ReplicaSetView) -> AddMember | None:
    present = {m.address for m in view.members}
    for name, address in sorted(view.registered.items()):
        if address in present or address not in view.joining:
            continue
        replaced = _member_to_replace(view)
        remaining = [m for m in view.members if m != replaced]
        if len(remaining) >= MAX_MEMBERS:
            return None
        newcomer = ReplicaSetMember(
            id=_free_id(view.members),
            name=name,
            address=address,
            votes=len(voters(remaining)) < MAX_VOTERS,
        )
        return AddMember(member=newcomer, replaces=replaced)
    return None


def _free_id(members: Iterable[ReplicaSetMember]) -> int:
    """Return an unused id. Reusing the replaced member's id would make MongoDB confuse the two."""
    taken = {m.id for m in members}
    return next(n for n in range(len(taken) + 1) if n not in taken)


def _member_to_replace(view: ReplicaSetView) -> ReplicaSetMember | None:
    """Return a dead member for a new one to replace, preferring voters."""
    dead = [m for m in view.members if m.address in view.dead]
    return max(dead, key=lambda m: m.votes, default=None)


def _next_vote(view: ReplicaSetView) -> GiveVote | None:
    if len(voters(view.members)) >= MAX_VOTERS:
        return None
    candidates = (m for m in view.members if not m.votes and m.address in view.healthy)
    member = next(candidates, None)
    return GiveVote(member=member) if member else None
