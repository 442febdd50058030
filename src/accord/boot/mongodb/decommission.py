"""Permanently remove this node's mongod, or a dead one, from the replica set."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

import msgspec
from pymongo.errors import PyMongoError

from accord.boot.etcd import local_client
from accord.boot.mongodb import MongodLocation
from accord.boot.mongodb.mongod import MemberState, MongodClient, is_reachable
from accord.config import Settings
from accord.core.cluster.replica_set import removal_blocker
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.stores.etcd.client import EtcdClient
from accord.stores.mongodb.client import ETCD_MEMBERS_PREFIX, load_shared_key, registered_members
from accord.system.clock import SystemClock

_REMOVAL_TIMEOUT_SECONDS = 60.0
"""The timeout for removing a member. It is long, because each reconfiguration waits for the
previous one.
"""
_POLL_SECONDS = 0.2


@contextmanager
def _connect(settings: Settings) -> Iterator[tuple[MongodLocation, MongodClient, EtcdClient]]:
    location = MongodLocation.from_settings(settings)
    with closing(local_client(settings)) as etcd:
        key = load_shared_key(etcd, settings.mongodb.key)
        with closing(MongodClient(location.local_address, key, etcd.credentials)) as mongod:
            try:
                yield location, mongod, etcd
            except PyMongoError as error:
                reason = str(error).partition(", full error")[0][:200]
                raise Unavailable(
                    f"MongoDB refused this ({reason}). Check that this node and the others run, and "
                    "try again."
                ) from error


def leave(settings: Settings) -> None:
    """Remove this node's mongod from the replica set. Does nothing if it is not a member.

    Call this while the service is running, then stop it: it rejoins when restarted. Raises Invalid if this
    is the only member, and Unavailable if the others would lose their majority.
    """
    with _connect(settings) as (location, mongod, etcd):
        if not _is_member(mongod):
            etcd.delete(ETCD_MEMBERS_PREFIX + location.name)
            return
        _check_remaining_majority(mongod, location.address)
        if mongod.status().state is MemberState.PRIMARY:
            mongod.step_down()
        etcd.delete(ETCD_MEMBERS_PREFIX + location.name, location.address.encode())
        _wait_for_removal(lambda: not _is_member(mongod), location.name)


def remove_dead_member(settings: Settings, name: str) -> None:
    """Remove the dead mongod of the node ``name``. Raises NotFound, Unavailable, Invalid if it is alive."""
    with _connect(settings) as (_, mongod, etcd):
        registrations = registered_members(etcd)
        member_addresses = {member.name: member.address for member in mongod.members()}
        address = registrations.get(name) or member_addresses.get(name)
        if address is None:
            raise NotFound(
                f"MongoDB has no member {name}. There are: {', '.join(sorted(registrations))}."
            )
        if is_reachable(address, mongod.credentials):
            raise Invalid(
                f"MongoDB of {name} still works. Run 'accord node leave' on that node instead."
            )
        _check_remaining_majority(mongod, address)
        etcd.delete(ETCD_MEMBERS_PREFIX + name)
        _wait_for_removal(lambda: all(m.address != address for m in mongod.members()), name)


def has_primary(settings: Settings) -> bool:
    """Return whether the replica set has a primary, which requires a healthy majority."""
    try:
        with _connect(settings) as (_, mongod, _):
            return mongod.status().has_primary
    except Unavailable:
        return False


def has_loaded_config(settings: Settings) -> bool:
    """Return whether this node's mongod runs and has read its replica set's configuration."""
    try:
        with _connect(settings) as (_, mongod, _):
            return bool(mongod.members())
    except Unavailable:
        return False


def force_single_member(settings: Settings) -> None:
    """Make this node's mongod the only member, with its data. Raises Unavailable."""
    with _connect(settings) as (location, mongod, etcd):
        for name in registered_members(etcd):
            if name != location.name:
                etcd.delete(ETCD_MEMBERS_PREFIX + name)
        own_entries = [m for m in mongod.members() if m.name == location.name]
        if not own_entries:
            raise Invalid(f"{location.name} is not a member of the MongoDB replica set.")
        sole_member = msgspec.structs.replace(own_entries[0], address=location.address, votes=True)
        mongod.reconfigure([sole_member], force=True)


def _is_member(mongod: MongodClient) -> bool:
    return mongod.status().state in {MemberState.MEMBER, MemberState.PRIMARY}


def _wait_for_removal(is_removed: Callable[[], bool], name: str) -> None:
    clock = SystemClock()
    never_set = threading.Event()
    deadline = clock.monotonic() + _REMOVAL_TIMEOUT_SECONDS
    while not _check_or_false(is_removed):
        if clock.monotonic() >= deadline:
            raise Unavailable(
                f"MongoDB has not removed {name} yet. It does this when the other members agree. "
                "Check that they run."
            )
        clock.wait_event(never_set, _POLL_SECONDS)


def _check_remaining_majority(mongod: MongodClient, address: str) -> None:
    members = mongod.members()
    # Probe directly: a member that just died looks healthy until it misses a heartbeat.
    reachable = frozenset(m.address for m in members if is_reachable(m.address, mongod.credentials))
    reason = removal_blocker(members, reachable, address)
    if reason is None:
        return
    if len(members) == 1:
        raise Invalid(f"This MongoDB member cannot leave. {reason}. Stop the node instead.")
    raise Unavailable(
        f"This MongoDB member cannot leave now. {reason}. Start them, or remove them."
    )


def _check_or_false(condition: Callable[[], bool]) -> bool:
    """Evaluate ``condition``, treating errors during an election or reconfiguration as False."""
    try:
        return condition()
    except PyMongoError:
        return False
