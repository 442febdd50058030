"""The etcd of a node: ``run`` is the main of its service; the rest is what other parts need to know of it."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import suppress

from accord import logs
from accord.boot.child_server import ETCD, KeptServer, find_program
from accord.boot.etcd.discovery import ESTABLISHED, ROUND, Resolve, find_location, resolve
from accord.boot.etcd.paths import MEMBER_ROLE, EtcdLocation, clients_of
from accord.boot.etcd.service import GatewayService, MemberService
from accord.clock import SystemClock
from accord.config import Settings
from accord.core.cluster import etcd_bootstrap
from accord.core.cluster.etcd_bootstrap import EtcdMember
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.stores.etcd.client import UNAVAILABLE, Etcd, EtcdRefused

_log = logs.get("etcd")


def run(settings: Settings, stop: threading.Event, resolved: Resolve = resolve) -> None:
    """Run this node's etcd until ``stop``. Raises Invalid for wrong settings, Unavailable."""
    clock = SystemClock()
    find_program(ETCD, settings.etcd.program)  # before it waits for a name
    service = MemberService if settings.node.role == MEMBER_ROLE else GatewayService
    while not stop.is_set():
        location = find_location(settings, resolved)
        if location is not None:
            program = KeptServer(ETCD, settings.etcd.program, location.folder)
            service(program, location, settings.etcd, resolved, clock, stop).run()
            return
        clock.wait_event(stop, ROUND)


def host(settings: Settings, resolved: Resolve = resolve) -> str | None:
    """Return the host by which others reach this node; None where only ``etcd.discover`` can tell."""
    location = find_location(settings, resolved)
    return location.host if location else None


def client(settings: Settings) -> Etcd:
    """By which the programs of this node speak to etcd."""
    return EtcdLocation.of(settings).etcd()


def ready(settings: Settings) -> bool:
    etcd = client(settings)
    try:
        return etcd.get(ESTABLISHED) is not None
    except Unavailable:
        return False
    finally:
        etcd.close()


PATIENCE = 15.0
"""Seconds for which a removal is repeated: etcd refuses it for 5 s after members changed."""


def leave(settings: Settings) -> None:
    """Take this node's etcd out of its cluster for good; nothing to do where it is no member. Its service
    then rests until the node is started again.

    To be called while the service runs, or after it. Raises Invalid where it is the only member,
    Unavailable where the others could not go on without it.
    """
    if settings.node.role != MEMBER_ROLE:
        return
    location = find_location(settings, resolve) or EtcdLocation.of(settings)
    members = _ask(location)
    mine = next((m for m in members if location.peer in m.peers), None)
    if mine is None:
        return
    others = [m for m in members if m.id != mine.id]
    _check_others(location, others)
    location.left.touch()
    try:
        _hand_over(location, mine, others)
        _remove(location, mine, others)
    except BaseException:
        location.left.unlink(missing_ok=True)
        raise


def remove(settings: Settings, name: str) -> None:
    """Remove the dead member ``name``. Raises NotFound, Unavailable, Invalid if it is alive."""
    location = EtcdLocation.of(settings)
    members = _ask(location)
    gone = next((m for m in members if m.name == name), None)
    if gone is None:
        known = ", ".join(sorted(m.name for m in members))
        raise NotFound(f"etcd has no member {name}. There are: {known}.")
    if _works(location, gone):
        raise Invalid(f"{name} still works. Run 'accord leave' on that node instead.")
    others = [m for m in members if m.id != gone.id]
    _check_others(location, others)
    _remove(location, gone, others)


def forget_others(settings: Settings) -> None:
    """Make this node's etcd the only member at its next start. Raises Invalid where the others work."""
    location = find_location(settings, resolve) or EtcdLocation.of(settings)
    if not location.has_data:
        raise Invalid("The etcd of this node has no data. Run the command on another judicator.")
    for member in location.remembered():
        if member.name != location.name and _works(location, member):  # then a majority does
            raise Invalid(
                f"The cluster works, but the etcd of this node does not ({member.name} says so). Restart "
                "this node, or see its log."
            )
    location.alone.touch()


def _ask(location: EtcdLocation) -> Sequence[EtcdMember]:
    known = location.remembered()
    for etcd in location.etcds([location.local, *clients_of(known)]):
        with suppress(Unavailable):
            return etcd.members()
    if known:
        raise Unavailable("No member of the etcd cluster answers. Start them.")
    return ()


def _check_others(location: EtcdLocation, others: Sequence[EtcdMember]) -> None:
    voters = [m for m in others if not m.learner]
    if not voters:
        raise Invalid(
            "This is the only judicator of the cluster. It cannot leave. Stop it instead."
        )
    working = sum(_works(location, m) for m in voters)
    if working < etcd_bootstrap.majority(len(voters)):
        raise Unavailable(
            f"Only {working} of the {len(voters)} other judicators have a working etcd. The cluster needs "
            "more than half. Start them first."
        )


def _works(location: EtcdLocation, member: EtcdMember) -> bool:
    for etcd in location.etcds(clients_of([member])):
        with suppress(Unavailable):
            return etcd.status().leader != 0
    return False


def _hand_over(location: EtcdLocation, mine: EtcdMember, others: Sequence[EtcdMember]) -> None:
    """A leader names its successor first, which spares the others an election."""
    etcd = location.etcd()
    try:
        if etcd.status().leader == mine.id:
            etcd.hand_over(next(m.id for m in others if not m.learner and _works(location, m)))
    except Unavailable as error:
        extra = {"action": "not_handed_over", "why": error.message}
        _log.info("The other members must elect a leader", extra=extra)
    finally:
        etcd.close()


def _remove(location: EtcdLocation, member: EtcdMember, others: Sequence[EtcdMember]) -> None:
    clock = SystemClock()
    until = clock.monotonic() + PATIENCE
    while True:
        try:
            _remove_once(location, member, others)
        except Unavailable as error:
            final = isinstance(error, EtcdRefused) and error.grpc != UNAVAILABLE
            if final or clock.monotonic() >= until:
                raise
            clock.wait_event(threading.Event(), 0.5)
        else:
            _log.info("A member was removed", extra={"action": "removed", "member": member.name})
            return


def _remove_once(location: EtcdLocation, member: EtcdMember, others: Sequence[EtcdMember]) -> None:
    """Through the first of the others that answers."""
    failure = Unavailable("None of the other members of etcd answers.")
    for etcd in location.etcds(clients_of(others)):
        try:
            return etcd.remove(member.id)
        except EtcdRefused:
            raise
        except Unavailable as error:
            failure = error
    raise failure
