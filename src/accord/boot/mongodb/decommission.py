"""Take a member out of the replica set for good: this node's own, or a dead one."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

import msgspec
from pymongo.errors import PyMongoError

from accord.boot.etcd import client
from accord.boot.mongodb import MongodLocation
from accord.boot.mongodb.mongod import MemberState, Mongod, answers
from accord.clock import SystemClock
from accord.config import Settings
from accord.core.cluster.replica_set import why_it_must_stay
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.stores.etcd.client import Etcd
from accord.stores.mongodb.client import REGISTERED, registered, shared_key

_PATIENCE = 60.0
"""Seconds for the primary to remove a member; each change waits for the one before."""
_POLL = 0.2


@contextmanager
def _connected(settings: Settings) -> Iterator[tuple[MongodLocation, Mongod, Etcd]]:
    location = MongodLocation.of(settings)
    with closing(client(settings)) as etcd:
        key = shared_key(etcd, settings.mongodb.key)
        with closing(Mongod(location.local, key, etcd.credentials)) as node:
            try:
                yield location, node, etcd
            except PyMongoError as error:
                reason = str(error).partition(", full error")[0][:200]
                raise Unavailable(
                    f"MongoDB refused this ({reason}). Check that this node and the others run, and "
                    "try again."
                ) from error


def leave(settings: Settings) -> None:
    """Take this node's mongod out of the replica set for good; nothing where it is no member.

    To be called while its service runs, which is to be stopped then: it joins when it is started again.
    Raises Invalid where it is the only member, Unavailable where the others could not go on without it.
    """
    with _connected(settings) as (own, node, etcd):
        if not _is_member(node):
            etcd.delete(REGISTERED + own.name)
            return
        _check_rest(node, own.address)
        if node.status().standing is MemberState.PRIMARY:
            node.step_down()
        etcd.delete(REGISTERED + own.name, own.address.encode())
        _wait(lambda: not _is_member(node), own.name)


def remove(settings: Settings, name: str) -> None:
    """Remove the dead mongod of the node ``name``. Raises NotFound, Unavailable, Invalid if it is alive."""
    with _connected(settings) as (_, node, etcd):
        known = registered(etcd)
        there = {member.name: member.address for member in node.members()}
        address = known.get(name) or there.get(name)
        if address is None:
            raise NotFound(f"MongoDB has no member {name}. There are: {', '.join(sorted(known))}.")
        if answers(address, node.credentials):
            raise Invalid(
                f"MongoDB of {name} still works. Run 'accord leave' on that node instead."
            )
        _check_rest(node, address)
        etcd.delete(REGISTERED + name)
        _wait(lambda: all(m.address != address for m in node.members()), name)


def has_primary(settings: Settings) -> bool:
    """Return whether a majority of the members works, so that there is a primary."""
    try:
        with _connected(settings) as (_, node, _):
            return node.status().has_primary
    except Unavailable:
        return False


def forget_others(settings: Settings) -> None:
    """Make this node's mongod the only member, with its data. Raises Unavailable."""
    with _connected(settings) as (location, node, etcd):
        for name in registered(etcd):
            if name != location.name:
                etcd.delete(REGISTERED + name)
        own = [m for m in node.members() if m.name == location.name]
        if not own:
            raise Invalid(f"{location.name} is not a member of MongoDB's replica set.")
        here = msgspec.structs.replace(own[0], address=location.address, votes=True)
        node.change_to([here], force=True)


def _is_member(node: Mongod) -> bool:
    return node.status().standing in {MemberState.MEMBER, MemberState.PRIMARY}


def _wait(gone: Callable[[], bool], name: str) -> None:
    clock, never = SystemClock(), threading.Event()
    until = clock.monotonic() + _PATIENCE
    while not _holds(gone):
        if clock.monotonic() >= until:
            raise Unavailable(
                f"MongoDB has not removed {name} yet. It does this when the other members agree. "
                "Check that they run."
            )
        clock.wait_event(never, _POLL)


def _check_rest(node: Mongod, address: str) -> None:
    members = node.members()
    # asked now: a member that has just died is healthy to the others until a heartbeat is missed
    answering = frozenset(m.address for m in members if answers(m.address, node.credentials))
    why = why_it_must_stay(members, answering, address)
    if why is None:
        return
    if len(members) == 1:
        raise Invalid(f"This member of MongoDB cannot leave. {why}. Stop the node instead.")
    raise Unavailable(
        f"This member of MongoDB cannot leave now. {why}. Start them, or remove them."
    )


def _holds(condition: Callable[[], bool]) -> bool:
    """False also where the members are busy with an election or a change."""
    try:
        return condition()
    except PyMongoError:
        return False
