"""Manage a node's etcd member: run it, check its health, and remove it or a dead member from the
cluster.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import closing, suppress

from accord.boot.child_server import ServerExecutable
from accord.boot.etcd.discovery import (
    ESTABLISHED_KEY,
    PROBE_INTERVAL_SECONDS,
    Resolver,
    find_location,
    resolve_host,
)
from accord.boot.etcd.paths import EtcdLocation, voter_addresses
from accord.boot.etcd.service import MemberService
from accord.config import Settings
from accord.core.cluster import etcd_bootstrap
from accord.core.cluster.etcd_bootstrap import EtcdMember
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.programs.locate import ETCD, find_program
from accord.stores.etcd.client import GRPC_UNAVAILABLE, EtcdClient, EtcdRefused
from accord.system import logs
from accord.system.clock import SystemClock

_log = logs.get_logger("etcd")


def run(settings: Settings, stop: threading.Event, resolver: Resolver = resolve_host) -> None:
    """Run this node's etcd until ``stop`` is set. Raises Invalid for bad settings, Unavailable if etcd
    fails.
    """
    clock = SystemClock()
    find_program(ETCD, settings.etcd.program)  # fail early, before waiting for DNS
    while not stop.is_set():
        location = find_location(settings, resolver)
        if location is not None:
            program = ServerExecutable(ETCD, settings.etcd.program, location.directory)
            MemberService(program, location, settings.etcd, resolver, clock, stop).run()
            return
        clock.wait_event(stop, PROBE_INTERVAL_SECONDS)


def advertised_host(settings: Settings, resolver: Resolver = resolve_host) -> str | None:
    """Return the host by which other nodes reach this one, or None if ``etcd.discover`` does not list it
    yet.
    """
    location = find_location(settings, resolver)
    return location.host if location else None


def local_client(settings: Settings) -> EtcdClient:
    """Return a client for this node's etcd."""
    return EtcdLocation.from_settings(settings).connect()


def is_ready(settings: Settings) -> bool:
    etcd = local_client(settings)
    try:
        return etcd.get(ESTABLISHED_KEY) is not None
    except Unavailable:
        return False
    finally:
        etcd.close()


def lacks_leader(settings: Settings) -> bool:
    """Return whether this node's etcd responds, but no majority has elected a leader."""
    with closing(local_client(settings)) as etcd, suppress(Unavailable):
        return not etcd.status().leader
    return False


REMOVAL_TIMEOUT_SECONDS = 15.0
"""How long the removal of a member is retried. etcd rejects it for 5 s after a membership change."""


def leave(settings: Settings) -> None:
    """Remove this node's etcd from its cluster. Does nothing if it is not a member.

    The service may be running or stopped; it then idles until the node restarts. Raises Invalid if this is
    the only member, and Unavailable if the others would lose quorum.
    """
    location = find_location(settings, resolve_host) or EtcdLocation.from_settings(settings)
    members = _fetch_members(location)
    own_member = next((m for m in members if location.peer_url in m.peers), None)
    if own_member is None:
        return
    others = [m for m in members if m.id != own_member.id]
    _check_remaining_quorum(location, others)
    location.leave_marker.touch()
    try:
        _transfer_leadership(location, own_member, others)
        _remove_with_retries(location, own_member, others)
    except BaseException:
        location.leave_marker.unlink(missing_ok=True)
        raise


def remove_dead_member(settings: Settings, name: str) -> None:
    """Remove the dead member ``name``. Raises NotFound, Unavailable, Invalid if it is alive."""
    location = EtcdLocation.from_settings(settings)
    members = _fetch_members(location)
    dead = next((m for m in members if m.name == name), None)
    if dead is None:
        names = ", ".join(sorted(m.name for m in members))
        raise NotFound(f"etcd has no member {name}. There are: {names}.")
    if _has_leader(location, dead):
        raise Invalid(f"{name} still works. Run 'accord node leave' on that node instead.")
    others = [m for m in members if m.id != dead.id]
    _check_remaining_quorum(location, others)
    _remove_with_retries(location, dead, others)


def force_single_member(settings: Settings) -> None:
    """Make this node's etcd the only member at its next start. Raises Invalid if the cluster is healthy."""
    location = find_location(settings, resolve_host) or EtcdLocation.from_settings(settings)
    if not location.has_data:
        raise Invalid("The etcd of this node has no data. Run the command on another judicator.")
    for member in location.load_members():
        if member.name != location.name and _has_leader(location, member):  # so there is a quorum
            raise Invalid(
                f"The cluster works, but the etcd of this node does not ({member.name} says so). Restart "
                "this node, or see its log."
            )
    location.force_new_cluster_marker.touch()


def _fetch_members(location: EtcdLocation) -> Sequence[EtcdMember]:
    saved = location.load_members()
    for etcd in location.connect_each([location.local_address, *voter_addresses(saved)]):
        with suppress(Unavailable):
            return etcd.members()
    if saved:
        raise Unavailable("No etcd member responds. Start them.")
    return ()


def _check_remaining_quorum(location: EtcdLocation, others: Sequence[EtcdMember]) -> None:
    voters = [m for m in others if not m.learner]
    if not voters:
        raise Invalid(
            "This is the only judicator of the cluster. It cannot leave. Stop it instead."
        )
    healthy = sum(_has_leader(location, m) for m in voters)
    if healthy < etcd_bootstrap.majority(len(voters)):
        raise Unavailable(
            f"Only {healthy} of the {len(voters)} other judicators have a working etcd. The cluster needs "
            "more than half. Start them first."
        )


def _has_leader(location: EtcdLocation, member: EtcdMember) -> bool:
    for etcd in location.connect_each(voter_addresses([member])):
        with suppress(Unavailable):
            return etcd.status().leader != 0
    return False


def _transfer_leadership(
    location: EtcdLocation, own_member: EtcdMember, others: Sequence[EtcdMember]
) -> None:
    """If this member is the leader, transfer leadership first to avoid an election."""
    etcd = location.connect()
    try:
        if etcd.status().leader == own_member.id:
            etcd.transfer_leadership(
                next(m.id for m in others if not m.learner and _has_leader(location, m))
            )
    except Unavailable as error:
        extra = {"action": "handover_failed", "reason": error.message}
        _log.info("The other members must elect a leader", extra=extra)
    finally:
        etcd.close()


def _remove_with_retries(
    location: EtcdLocation, member: EtcdMember, others: Sequence[EtcdMember]
) -> None:
    clock = SystemClock()
    deadline = clock.monotonic() + REMOVAL_TIMEOUT_SECONDS
    while True:
        try:
            _remove_once(location, member, others)
        except Unavailable as error:
            is_permanent = isinstance(error, EtcdRefused) and error.grpc_code != GRPC_UNAVAILABLE
            if is_permanent or clock.monotonic() >= deadline:
                raise
            clock.sleep(0.5)
        else:
            _log.info("A member was removed", extra={"action": "removed", "member": member.name})
            return


def _remove_once(location: EtcdLocation, member: EtcdMember, others: Sequence[EtcdMember]) -> None:
    """Remove the member through the first other member that responds."""
    failure = Unavailable("No other etcd member responds.")
    for etcd in location.connect_each(voter_addresses(others)):
        try:
            return etcd.remove_member(member.id)
        except EtcdRefused:
            raise
        except Unavailable as error:
            failure = error
    raise failure
