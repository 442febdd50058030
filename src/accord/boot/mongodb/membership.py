"""Join this node's mongod to the cluster's replica set, and sync the members with the registrations in
etcd.

The first primary writes the replica set's id to etcd, so the initiating node may crash at any point. A
replica set with a different id is abandoned if it is empty.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from contextlib import closing

from pymongo.errors import PyMongoError

from accord.boot.mongodb import MongodLocation
from accord.boot.mongodb.mongod import (
    MemberState,
    MongodClient,
    MongodStatus,
    has_no_replica_set,
    is_reachable,
)
from accord.config import config_error, is_loopback
from accord.core.cluster.etcd_bootstrap import majority
from accord.core.cluster.replica_set import (
    ReplicaSetMember,
    ReplicaSetView,
    StepDown,
    apply_change,
    initial_members,
    next_change,
    update_addresses,
    voters,
)
from accord.core.model.backoff import exponential_delay
from accord.core.model.errors import AccordError, Invalid, Unavailable
from accord.ports.clock import Clock
from accord.stores.etcd.client import EtcdClient
from accord.stores.mongodb.client import ETCD_MEMBERS_PREFIX, ETCD_PREFIX, parse_registered_members
from accord.system import logs

INITIATOR_KEY = ETCD_PREFIX + "initiator"
"""The etcd key that names the node that is about to initiate the replica set. It expires with its lease."""
INITIATOR_LEASE_SECONDS = 10.0

_log = logs.get_logger("mongodb")


class ReplicaSetInitiator:
    """Initiates the replica set from one node, once ``expected_members`` are up or ``timeout`` seconds
    pass.
    """

    def __init__(
        self,
        name: str,
        mongod: MongodClient,
        etcd: EtcdClient,
        clock: Clock,
        expected_members: int,
        timeout: float,
    ) -> None:
        self._name = name
        self._mongod = mongod
        self._etcd = etcd
        self._clock = clock
        self._expected_members = expected_members
        self._timeout = timeout
        self._lease: int | None = None
        self._deadline = 0.0

    def try_initiate(self, registered: Mapping[str, str]) -> None:
        """Initiate the replica set if this node holds the lease and is done waiting for the others."""
        if not self._acquire_or_renew_lease():
            return
        credentials = self._mongod.credentials
        uninitialized = {
            name: a for name, a in registered.items() if has_no_replica_set(a, credentials)
        }
        complete = len(uninitialized) == len(registered) >= self._expected_members
        if self._name not in uninitialized or not (
            complete or self._clock.monotonic() >= self._deadline
        ):
            return
        if not self._acquire_or_renew_lease():  # the lease may have expired during the probes
            return
        fields = {"action": "initiate", "nodes": sorted(uninitialized)}
        _log.info("The replica set is initiated", extra=fields)
        self._mongod.initiate(initial_members(uninitialized))

    def release_lease(self) -> None:
        """Give up the right to initiate the replica set. Call this once a replica set exists."""
        if self._lease is not None:
            self._etcd.revoke_lease(self._lease)
            self._lease = None

    def _acquire_or_renew_lease(self) -> bool:
        if self._lease is not None and self._etcd.renew_lease(self._lease):
            return True
        self._lease = None
        if self._etcd.get(INITIATOR_KEY) is not None:
            return False
        lease = self._etcd.grant_lease(INITIATOR_LEASE_SECONDS)
        if not self._etcd.create(INITIATOR_KEY, self._name.encode(), lease):
            self._etcd.revoke_lease(lease)
            return False
        self._lease = lease
        self._deadline = self._clock.monotonic() + self._timeout
        return True


REPLICA_SET_ID_KEY = ETCD_PREFIX + "set"
_IDLE_INTERVAL_SECONDS = 1.0
_BUSY_INTERVAL_SECONDS = 0.2
"""The time between reconciliation passes while the membership is changing."""
_MAX_BACKOFF_SECONDS = 8.0
_MAX_CHECKS_WITHOUT_PRIMARY = 5
"""A normal election can last this many consecutive checks."""


class ForeignReplicaSet(Unavailable):
    """This node's mongod is in an empty replica set that is not the cluster's."""


class MembershipReconciler:
    """Reconciles the replica set's members on its own thread. A fatal error is stored in ``fatal_error``."""

    def __init__(
        self,
        location: MongodLocation,
        mongod: MongodClient,
        etcd: EtcdClient,
        clock: Clock,
        initiator: ReplicaSetInitiator,
        replace_after: float,
    ) -> None:
        self._location = location
        self._mongod = mongod
        self._etcd = etcd
        self._clock = clock
        self._initiator = initiator
        self._downtime = MemberDowntimeTracker(clock, replace_after)
        self._stop = threading.Event()
        self._membership_log = logs.MembershipLog(_log, "MongoDB member", "MongoDB primary")
        self._registered = False
        self._in_cluster_set = False
        self._checks_without_primary = 0
        self.ready = threading.Event()
        """An event that is set once the cluster's replica set has this member and a primary."""
        self.fatal_error: AccordError | None = None
        self._thread = threading.Thread(target=self._run, name="membership", daemon=True)

    def start(self) -> None:
        if self._thread.ident is None:
            self._thread.start()

    def stop(self) -> None:
        """Stop the thread, without waiting for a call to a hung member."""
        self._stop.set()
        if self._thread.ident is not None:
            self._thread.join(timeout=3.0)

    def _run(self) -> None:
        failures = 0
        delay = 0.0
        while not self._clock.wait_event(self._stop, delay):
            try:
                delay = _IDLE_INTERVAL_SECONDS if self._run_pass() else _BUSY_INTERVAL_SECONDS
                failures = 0
            except (Invalid, ForeignReplicaSet) as fatal:
                self.fatal_error = fatal
                return
            except Exception as error:  # noqa: BLE001  # the loop must survive any error
                failures += 1
                delay = exponential_delay(
                    failures, initial=_BUSY_INTERVAL_SECONDS, maximum=_MAX_BACKOFF_SECONDS
                )
                _log_failure(error, failures)

    def _run_pass(self) -> bool:
        """Take the next reconciliation step. Return whether the membership has converged."""
        if not self._registered:
            self._register()
            self._registered = True

        # Log the membership before using etcd, which may have lost its majority too.
        self._log_membership()

        entries = self._etcd.list(ETCD_PREFIX)
        status = self._mongod.status()
        if status.state is MemberState.NEW:
            if REPLICA_SET_ID_KEY not in entries:
                self._initiator.try_initiate(parse_registered_members(entries))
            return False

        self._initiator.release_lease()
        if not self._is_in_cluster_set(entries, status):
            return False

        self._checks_without_primary = 0 if status.has_primary else self._checks_without_primary + 1
        if status.has_primary:
            self.ready.set()
        elif self._checks_without_primary > _MAX_CHECKS_WITHOUT_PRIMARY:
            self._repair_addresses(parse_registered_members(entries))

        if status.state is MemberState.PRIMARY:
            return self._apply_next_change(entries, status)
        self._downtime.reset()
        return True

    def _log_membership(self) -> None:
        status = self._mongod.status()
        if status.state in (MemberState.MEMBER, MemberState.PRIMARY):
            names = {member.address: member.name for member in self._mongod.members()}
            is_up = {name: address in status.healthy for address, name in names.items()}
            self._membership_log.record(is_up, names.get(status.primary or ""))

    def _register(self) -> None:
        """Register this member's address in etcd. Raises Invalid if its name or host conflicts with
        another's.
        """
        location = self._location
        others = parse_registered_members(self._etcd.list(ETCD_MEMBERS_PREFIX))
        previous_address = others.pop(location.name, location.address)
        if previous_address != location.address and self._is_name_in_use_at(previous_address):
            raise config_error(
                f"There is already a node {location.name}, with its MongoDB at {previous_address}. "
                "Give this node another name: node.name."
            )
        check_loopback_consistency(location, others)
        for name, address in others.items():
            if address == location.address:  # that node has moved and will register its new address
                self._etcd.delete(ETCD_MEMBERS_PREFIX + name, address.encode())
        self._etcd.put(ETCD_MEMBERS_PREFIX + location.name, location.address.encode())

    def _is_name_in_use_at(self, address: str) -> bool:
        """Return whether a node with this name is running at ``address``, rather than one that reused the
        address.
        """
        credentials = self._mongod.credentials
        if credentials is None:
            return is_reachable(address, credentials)
        host, _, port = address.rpartition(":")
        peer = credentials.identify_peer(host.strip("[]"), int(port))
        return peer is not None and peer.name == self._location.name

    def _is_in_cluster_set(self, entries: Mapping[str, bytes], status: MongodStatus) -> bool:
        """Return whether this member's replica set is the cluster's. If etcd names no set yet, a
        primary records its own.

        For a different set, raises ForeignReplicaSet if it is empty and Invalid if it holds data.
        """
        if self._in_cluster_set and REPLICA_SET_ID_KEY in entries:
            return True
        own_id = self._mongod.replica_set_id()
        if REPLICA_SET_ID_KEY not in entries:
            return status.state is MemberState.PRIMARY and self._publish_set_id(own_id)
        if entries[REPLICA_SET_ID_KEY] != own_id.encode():
            self._reject_foreign_set()
        self._in_cluster_set = True
        return True

    def _publish_set_id(self, own_id: str) -> bool:
        """Register the members, then record this set as the cluster's unless another already is."""
        for member in self._mongod.members():
            self._etcd.create(ETCD_MEMBERS_PREFIX + member.name, member.address.encode())
        if self._etcd.create(REPLICA_SET_ID_KEY, own_id.encode()):
            _log.info(
                "The cluster uses this replica set",
                extra={"action": "replica_set_recorded", "replica_set": own_id},
            )
        return False  # the next pass reads which set won

    def _reject_foreign_set(self) -> None:
        if self._mongod.has_data():
            raise config_error(
                f"{self._location.data_dir} has the data of another cluster. Start this node with another "
                "data directory. If you do not need that cluster any more, you can also move "
                "this directory away."
            )
        raise ForeignReplicaSet

    def _repair_addresses(self, registered: Mapping[str, str]) -> None:
        """Force new addresses into the configuration after a majority of the members has moved.

        The members then cannot find each other or vote on a change, so the one whose name sorts
        first forces the change. The voters stay the same, so this cannot create a second replica
        set.
        """
        configured = self._mongod.members()
        updated = update_addresses(configured, registered)
        if updated == configured or self._location.name not in {m.name for m in updated}:
            return
        without_primary = [m.name for m in voters(updated) if self._lacks_primary(m)]
        if len(without_primary) >= majority(len(voters(configured))) and self._location.name == min(
            without_primary
        ):
            extra = {"action": "rejoin", "members": {m.name: m.address for m in updated}}
            _log.warning("Most MongoDB members have new addresses", extra=extra)
            self._mongod.reconfigure(updated, force=True)

    def _lacks_primary(self, member: ReplicaSetMember) -> bool:
        """Return whether the member responds, has been in a replica set, and sees no primary."""
        with closing(self._mongod.connect_to_member(member.address)) as other:
            try:
                status = other.status()
            except PyMongoError:
                return False
        return status.state is not MemberState.NEW and not status.has_primary

    def _apply_next_change(self, entries: Mapping[str, bytes], status: MongodStatus) -> bool:
        """Apply the next membership change, if any. Return whether the membership has converged."""
        members = self._mongod.members()
        registrations = parse_registered_members(entries)
        credentials = self._mongod.credentials
        present = {member.address for member in members}
        view = ReplicaSetView(
            members=members,
            primary=self._location.address,
            active_voters=status.voter_count,
            healthy=status.healthy,
            dead=self._downtime.find_dead(present - status.healthy),
            registered=registrations,
            joining=frozenset(
                a
                for a in set(registrations.values()) - present
                if has_no_replica_set(a, credentials)
            ),
        )

        change = next_change(view)
        if change is None:
            return status.voter_count == sum(member.votes for member in members)

        _log.info(
            "Reconfiguring the MongoDB replica set",
            extra={"action": "members", "change": type(change).__name__, "details": change},
        )
        if isinstance(change, StepDown):
            self._mongod.step_down()
        else:
            self._mongod.reconfigure(apply_change(members, change))
        return False


class MemberDowntimeTracker:
    """Tracks how long this node has seen each member as unreachable."""

    def __init__(self, clock: Clock, limit: float) -> None:
        self._clock = clock
        self._limit = limit
        self._down_since: dict[str, float] = {}

    def find_dead(self, unreachable: set[str]) -> frozenset[str]:
        """Record the unreachable members and return those that have been down for at least the limit."""
        now = self._clock.monotonic()
        self._down_since = {address: self._down_since.get(address, now) for address in unreachable}
        return frozenset(a for a, since in self._down_since.items() if now - since >= self._limit)

    def reset(self) -> None:
        self._down_since = {}


def check_loopback_consistency(location: MongodLocation, others: Mapping[str, str]) -> None:
    """Raise Invalid if loopback and other addresses are mixed, which MongoDB does not allow in a replica
    set.
    """
    own_is_loopback = is_loopback(location.host)
    for name, address in others.items():
        host = address.rpartition(":")[0]
        if is_loopback(host) != own_is_loopback:
            raise config_error(
                f"node.host is {location.host} here and {host} on {name}. This does not work: use loopback "
                "addresses only if all nodes run on one machine. Otherwise, set node.host to the name or "
                "address at which the other machines reach this one."
            )


def _log_failure(error: Exception, failures: int) -> None:
    # An election normally ends within three attempts, so only later failures are warnings.
    log: Callable[..., None] = _log.warning if failures > 3 else _log.info
    reason = f"{type(error).__name__}: {str(error)[:300]}"
    fields = {"action": "retry", "failures": failures, "reason": reason}
    log("Cannot check the MongoDB members; will retry", extra=fields)
