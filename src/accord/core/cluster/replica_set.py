"""Decide who is a member of the cluster's MongoDB, and who votes: one change at a time.

The primary compares its replica set with the registered nodes and asks ``next_change`` until there is none.
A silent member stays, unless its registration was removed or a new one takes its place.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec

MOST_VOTERS = 7
"""MongoDB allows no more; further members keep the data and do not vote."""
MOST_MEMBERS = 50
"""MongoDB allows no more."""


class SetMember(msgspec.Struct, frozen=True, kw_only=True):
    """A member as the replica set's configuration has it."""

    id: int
    """Tells it from all other members of the same configuration."""
    name: str
    """The node's."""
    address: str
    """``host:port``."""
    votes: bool = True
    """True if it may vote and become primary."""


class SetView(msgspec.Struct, frozen=True, kw_only=True):
    """The replica set as the primary sees it at one moment."""

    members: tuple[SetMember, ...]
    primary: str
    """Its own address."""
    voting: int
    """Voters that count already: a new one counts when it has all data."""
    healthy: frozenset[str]
    """Addresses of members that answer, its own included."""
    dead: frozenset[str] = frozenset()
    """Addresses of members that have been silent for so long that others may take their places."""
    registered: Mapping[str, str]
    """Nodes' names and the addresses at which they say that their MongoDB is."""
    joining: frozenset[str] = frozenset()
    """Registered addresses that are no members, answer, and belong to no replica set."""


class Add(msgspec.Struct, frozen=True, kw_only=True):
    """Make it a member, in the place of a dead one where ``instead_of`` names it."""

    member: SetMember
    instead_of: SetMember | None = None


class Remove(msgspec.Struct, frozen=True, kw_only=True):
    """Remove a member."""

    member: SetMember


class GiveVote(msgspec.Struct, frozen=True, kw_only=True):
    """Let a member vote, since there is room for one more."""

    member: SetMember


class Rename(msgspec.Struct, frozen=True, kw_only=True):
    """Call a member after the node that has its address now."""

    member: SetMember
    name: str


class StepDown(msgspec.Struct, frozen=True, kw_only=True):
    """Hand over: the primary itself is to be removed, which only another one can do."""


Change = Add | Remove | GiveVote | Rename | StepDown


def next_change(view: SetView) -> Change | None:
    """Return the next change; None if all is as it should be, or the last change must be waited for.

    Each change adds or takes the vote of one member that counts, and waits until the last one that
    was added counts too; only what is silent can be removed meanwhile.
    """
    settled = view.voting == len(voters(view.members))
    change = _renaming(view) or _removal(view, settled=settled)
    if change or not settled:
        return change or _dead_newcomer(view)
    return _addition(view) or _vote(view)


def apply(members: Sequence[SetMember], change: Change) -> tuple[SetMember, ...]:
    match change:
        case Add(member=member, instead_of=former):
            return (*(m for m in members if m != former), member)
        case Remove(member=member):
            return tuple(m for m in members if m != member)
        case GiveVote(member=member):
            voter = msgspec.structs.replace(member, votes=True)
            return tuple(voter if m == member else m for m in members)
        case Rename(member=member, name=name):
            renamed = msgspec.structs.replace(member, name=name)
            return tuple(renamed if m == member else m for m in members)
        case StepDown():
            return tuple(members)


def first_members(registered: Mapping[str, str]) -> tuple[SetMember, ...]:
    """Return the members with which a replica set begins.

    >>> [(m.id, m.name, m.votes) for m in first_members({"b": "b:27017", "a": "a:27017"})]
    [(0, 'a', True), (1, 'b', True)]
    """
    return tuple(
        SetMember(id=n, name=name, address=address, votes=n < MOST_VOTERS)
        for n, (name, address) in enumerate(sorted(registered.items())[:MOST_MEMBERS])
    )


def moved_to(members: Sequence[SetMember], registered: Mapping[str, str]) -> tuple[SetMember, ...]:
    """Return the members, each at the address at which its node is registered now; without those that are not
    registered any more, and whose address another node has. MongoDB wants an address to keep its id.

    >>> kept = SetMember(id=0, name="a", address="10.0.0.1:27017")
    >>> [m.address for m in moved_to([kept], {"a": "10.0.0.9:27017"})]
    ['10.0.0.9:27017']
    """
    taken = set(registered.values())
    staying = [m for m in members if m.name in registered or m.address not in taken]
    places = [registered.get(m.name, m.address) for m in staying]
    ids = {m.address: m.id for m in members}
    free = iter([m.id for m in members if m.address not in places])
    return tuple(
        msgspec.structs.replace(
            member, address=place, id=ids[place] if place in ids else next(free)
        )
        for member, place in zip(staying, places, strict=True)
    )


def voters(members: Iterable[SetMember]) -> list[SetMember]:
    return [m for m in members if m.votes]


def why_it_must_stay(
    members: Sequence[SetMember], answering: Iterable[str], address: str
) -> str | None:
    """Return the reason why the member at ``address`` cannot leave without harm; None if it can."""
    rest = [m for m in members if m.address != address]
    if len(rest) == len(members):
        return None
    if not rest:
        return "It is the only one that has the data"
    others, alive = voters(rest), set(answering)
    silent = [m.name or m.address for m in others if m.address not in alive]
    if (len(others) - len(silent)) * 2 > len(others):
        return None
    return f"Too few of the others would be left to decide: {', '.join(silent)} cannot be reached"


def _renaming(view: SetView) -> Rename | None:
    """Where nodes have taken each other's addresses, MongoDB's members are still the same addresses."""
    names = {address: name for name, address in view.registered.items()}
    for member in view.members:
        name = names.get(member.address, member.name)
        if name != member.name:
            return Rename(member=member, name=name)
    return None


def _removal(view: SetView, *, settled: bool) -> Remove | StepDown | None:
    """Of those that are not registered (any more), first of all the silent ones."""
    known = set(view.registered.values())
    gone = [m for m in view.members if m.address not in known]
    for member in sorted(gone, key=lambda m: m.address in view.healthy):
        if member.address not in view.healthy:
            return Remove(member=member)
        if not settled or why_it_must_stay(view.members, view.healthy, member.address):
            continue
        return StepDown() if member.address == view.primary else Remove(member=member)
    return None


def _dead_newcomer(view: SetView) -> Remove | None:
    """Return the removal of a new member that died before it counted, if another can take its place."""
    addition = _addition(view)
    return Remove(member=addition.instead_of) if addition and addition.instead_of else None


def _addition(view: SetView) -> Add | None:
    present = {m.address for m in view.members}
    for name, address in sorted(view.registered.items()):
        if address in present or address not in view.joining:
            continue
        former = _replaceable(view)
        remaining = [m for m in view.members if m != former]
        if len(remaining) >= MOST_MEMBERS:
            return None
        newcomer = SetMember(
            id=_free_id(view.members),
            name=name,
            address=address,
            votes=len(voters(remaining)) < MOST_VOTERS,
        )
        return Add(member=newcomer, instead_of=former)
    return None


def _free_id(members: Iterable[SetMember]) -> int:
    """Not that of the member that it replaces, for whom it would be taken."""
    taken = {m.id for m in members}
    return next(n for n in range(len(taken) + 1) if n not in taken)


def _replaceable(view: SetView) -> SetMember | None:
    """Return the dead member in whose place a new one comes, voters first."""
    dead = [m for m in view.members if m.address in view.dead]
    return max(dead, key=lambda m: m.votes, default=None)


def _vote(view: SetView) -> GiveVote | None:
    if len(voters(view.members)) >= MOST_VOTERS:
        return None
    able = (m for m in view.members if not m.votes and m.address in view.healthy)
    member = next(able, None)
    return GiveVote(member=member) if member else None
