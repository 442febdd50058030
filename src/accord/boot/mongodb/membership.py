"""Have this node's mongod belong to the cluster's one replica set, and that follow the registrations.

The first primary writes the id of the replica set into etcd, so whoever initiates may die at any moment. A
replica set of another id gives way.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from contextlib import closing

from pymongo.errors import PyMongoError

from accord import logs
from accord.boot.mongodb import MongodLocation
from accord.boot.mongodb.mongod import MemberState, Mongod, MongodStatus, answers, belongs_to_none
from accord.boot.service_monitor import backoff
from accord.config import is_loopback, misconfigured
from accord.core.cluster.etcd_bootstrap import majority
from accord.core.cluster.replica_set import (
    SetMember,
    SetView,
    StepDown,
    apply,
    first_members,
    moved_to,
    next_change,
    voters,
)
from accord.core.model.errors import AccordError, Invalid, Unavailable
from accord.ports.clock import Clock
from accord.stores.etcd.client import Etcd
from accord.stores.mongodb.client import PREFIX, REGISTERED, registered_in

INITIATOR = PREFIX + "initiator"
"""The key that names the node which is about to initiate the replica set. It ends with its lease."""
LEASE = 10.0

_log = logs.get("mongodb")


class Initiation:
    """The initiation of the replica set by one node, when ``expected`` are there or ``patience`` is over."""

    def __init__(
        self, name: str, node: Mongod, etcd: Etcd, clock: Clock, expected: int, patience: float
    ) -> None:
        self._name = name
        self._node = node
        self._etcd = etcd
        self._clock = clock
        self._expected = expected
        self._patience = patience
        self._lease: int | None = None
        self._until = 0.0

    def go_on(self, registered: Mapping[str, str]) -> None:
        """Initiate the replica set, if that is this node's to do and the others are there."""
        if not self._is_mine():
            return
        credentials = self._node.credentials
        new = {name: a for name, a in registered.items() if belongs_to_none(a, credentials)}
        complete = len(new) == len(registered) >= self._expected
        if self._name not in new or not (complete or self._clock.monotonic() >= self._until):
            return
        if not self._is_mine():  # asking took its time
            return
        fields = {"action": "initiate", "nodes": sorted(new)}
        _log.info("The replica set is initiated", extra=fields)
        self._node.initiate(first_members(new))

    def over(self) -> None:
        """There is a replica set; nothing is left to do."""
        if self._lease is not None:
            self._etcd.revoke(self._lease)
            self._lease = None

    def _is_mine(self) -> bool:
        if self._lease is not None and self._etcd.keep(self._lease):
            return True
        self._lease = None
        if self._etcd.get(INITIATOR) is not None:
            return False
        lease = self._etcd.grant(LEASE)
        if not self._etcd.create(INITIATOR, self._name.encode(), lease):
            self._etcd.revoke(lease)
            return False
        self._lease = lease
        self._until = self._clock.monotonic() + self._patience
        return True


SET = PREFIX + "set"
"""The id of the cluster's replica set."""
_CALM = 1.0
"""Seconds between two looks where nothing changes."""
_BUSY = 0.2
"""Seconds between two looks while something does."""
_LONGEST_PAUSE = 8.0
_ELECTION = 5
"""So many looks in a row find no primary while the members elect one."""


class ForeignReplicaSet(Unavailable):
    """This node's MongoDB belongs to a replica set that is not the cluster's, and is empty."""


class Membership:
    """Watches over the membership, on its own thread. ``fault`` is what it cannot go on with."""

    def __init__(
        self,
        location: MongodLocation,
        node: Mongod,
        etcd: Etcd,
        clock: Clock,
        initiation: Initiation,
        replace_after: float,
    ) -> None:
        self._location = location
        self._node = node
        self._etcd = etcd
        self._clock = clock
        self._initiation = initiation
        self._silence = SilentMembers(clock, replace_after)
        self._stop = threading.Event()
        self._registered = False
        self._own_set = False
        self._without_primary = 0
        self.ready = threading.Event()
        """Set once the cluster's replica set has this member and a primary."""
        self.fault: AccordError | None = None
        self._thread = threading.Thread(target=self._run, name="membership", daemon=True)

    def start(self) -> None:
        if self._thread.ident is None:
            self._thread.start()

    def stop(self) -> None:
        """End; what a hanging member is being asked is not waited for."""
        self._stop.set()
        if self._thread.ident is not None:
            self._thread.join(timeout=3.0)

    def _run(self) -> None:
        failures, pause = 0, 0.0
        while not self._clock.wait_event(self._stop, pause):
            try:
                pause = _CALM if self._look() else _BUSY
                failures = 0
            except (Invalid, ForeignReplicaSet) as fault:
                self.fault = fault
                return
            except Exception as error:  # noqa: BLE001  # else nobody would see to it any more
                failures += 1
                pause = backoff(failures, first=_BUSY, most=_LONGEST_PAUSE)
                _tell_failure(error, failures)

    def _look(self) -> bool:
        """See how things stand and do what is next; whether all is as it should be."""
        if not self._registered:
            self._register()
            self._registered = True
        found = self._etcd.list(PREFIX)
        status = self._node.status()
        if status.standing is MemberState.NEW:
            if SET not in found:
                self._initiation.go_on(registered_in(found))
            return False
        self._initiation.over()
        if not self._belongs(found, status):
            return False
        self._without_primary = 0 if status.has_primary else self._without_primary + 1
        if status.has_primary:
            self.ready.set()
        elif self._without_primary > _ELECTION:
            self._reunite(registered_in(found))
        if status.standing is MemberState.PRIMARY:
            return self._reconcile(found, status)
        self._silence.forget()
        return True

    def _register(self) -> None:
        """Say where this member is. Raises Invalid where it cannot be one."""
        location = self._location
        others = registered_in(self._etcd.list(REGISTERED))
        former = others.pop(location.name, location.address)
        if former != location.address and self._is_taken(former):
            raise misconfigured(
                f"There is already a node {location.name}, with its MongoDB at {former}. "
                "Give this node another name: node.name."
            )
        check_host(location, others)
        for name, address in others.items():
            if (
                address == location.address
            ):  # that node was here before, and will say where it is now
                self._etcd.delete(REGISTERED + name, address.encode())
        self._etcd.put(REGISTERED + location.name, location.address.encode())

    def _is_taken(self, former: str) -> bool:
        """Return whether another node of this name works there, and not one that has taken the address."""
        credentials = self._node.credentials
        if credentials is None:
            return answers(former, credentials)
        host, _, port = former.rpartition(":")
        found = credentials.node_at(host.strip("[]"), int(port))
        return found is not None and found.name == self._location.name

    def _belongs(self, found: Mapping[str, bytes], status: MongodStatus) -> bool:
        """Return whether this member's replica set is the cluster's. The first primary's becomes it.

        Raises Foreign where it is another and empty, Invalid where that one holds data.
        """
        if self._own_set and SET in found:
            return True
        own = self._node.set_id()
        if SET not in found:
            return status.standing is MemberState.PRIMARY and self._declare(own)
        if found[SET] != own.encode():
            self._give_way()
        self._own_set = True
        return True

    def _declare(self, own: str) -> bool:
        """Make this the cluster's replica set, unless another is. Its members are registered before."""
        for member in self._node.members():
            self._etcd.create(REGISTERED + member.name, member.address.encode())
        if self._etcd.create(SET, own.encode()):
            _log.info("The cluster uses this replica set", extra={"action": "declared", "set": own})
        return False  # the next look finds what is there now

    def _give_way(self) -> None:
        if self._node.has_data():
            raise misconfigured(
                f"{self._location.data} has the data of another cluster. Start this node with another "
                "data directory. If you do not need that cluster any more, you can also move "
                "this directory away."
            )
        raise ForeignReplicaSet

    def _reunite(self, registered: Mapping[str, str]) -> None:
        """Where most members have moved, none finds the others by the addresses in the configuration, and no
        vote can change these. So the first of them writes down where all are now. The same members vote as
        before, so there can be no second replica set.
        """
        there = self._node.members()
        now = moved_to(there, registered)
        if now == there or self._location.name not in {m.name for m in now}:
            return
        waiting = [m.name for m in voters(now) if self._lacks_primary(m)]
        if len(waiting) >= majority(len(voters(there))) and self._location.name == min(waiting):
            extra = {"action": "reunite", "members": {m.name: m.address for m in now}}
            _log.warning("Most members of MongoDB have new addresses", extra=extra)
            self._node.change_to(now, force=True)

    def _lacks_primary(self, member: SetMember) -> bool:
        """Return whether it answers, has been a member, and knows no primary."""
        with closing(self._node.at(member.address)) as other:
            try:
                status = other.status()
            except PyMongoError:
                return False
        return status.standing is not MemberState.NEW and not status.has_primary

    def _reconcile(self, found: Mapping[str, bytes], status: MongodStatus) -> bool:
        """Make the next change of the members, if there is one; whether there is none."""
        members, known = self._node.members(), registered_in(found)
        credentials = self._node.credentials
        present = {member.address for member in members}
        view = SetView(
            members=members,
            primary=self._location.address,
            voting=status.voting,
            healthy=status.healthy,
            dead=self._silence.longest(present - status.healthy),
            registered=known,
            joining=frozenset(
                a for a in set(known.values()) - present if belongs_to_none(a, credentials)
            ),
        )
        change = next_change(view)
        if change is None:
            return status.voting == sum(member.votes for member in members)
        _log.info(
            "The members of MongoDB change",
            extra={"action": "members", "change": type(change).__name__, "details": change},
        )
        if isinstance(change, StepDown):
            self._node.step_down()
        else:
            self._node.change_to(apply(members, change))
        return False


class SilentMembers:
    """Since when members have been silent, as far as this node knows."""

    def __init__(self, clock: Clock, limit: float) -> None:
        self._clock = clock
        self._limit = limit
        self._since: dict[str, float] = {}

    def longest(self, silent: set[str]) -> frozenset[str]:
        """Return those of the silent that have been so for longer than the limit."""
        now = self._clock.monotonic()
        self._since = {address: self._since.get(address, now) for address in silent}
        return frozenset(a for a, since in self._since.items() if now - since >= self._limit)

    def forget(self) -> None:
        self._since = {}


def check_host(location: MongodLocation, others: Mapping[str, str]) -> None:
    """MongoDB takes no members by loopback addresses beside others, which could not reach them."""
    own = is_loopback(location.host)
    for name, address in others.items():
        host = address.rpartition(":")[0]
        if is_loopback(host) != own:
            raise misconfigured(
                f"node.host is {location.host} here and {host} on {name}. This does not work: use loopback "
                "addresses only if all nodes run on one machine. Otherwise, set node.host to the name or "
                "address at which the other machines reach this one."
            )


def _tell_failure(error: Exception, failures: int) -> None:
    tell: Callable[..., None] = _log.warning if failures > 3 else _log.info  # elections end by then
    reason = f"{type(error).__name__}: {str(error)[:300]}"
    fields = {"action": "retry", "failures": failures, "reason": reason}
    tell("Cannot check the members of MongoDB. Trying again", extra=fields)
