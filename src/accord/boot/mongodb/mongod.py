"""A direct connection to one mongod, regardless of the state of its replica set."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec
from pymongo import ReadPreference
from pymongo.errors import AutoReconnect, OperationFailure, PyMongoError

from accord.core.cluster.replica_set import ReplicaSetMember
from accord.stores.mongodb.client import REPLICA_SET_NAME, connect_to_member, reload_certificate
from accord.tls.credentials import Credentials

RECONFIG_TIMEOUT_SECONDS = 45.0
"""The timeout for changing the replica set's configuration. A reconfiguration waits for the other
members, and for 10 s if one is frozen.
"""
ELECTION_SETTINGS = {
    "electionTimeoutMillis": 2000,
    "heartbeatTimeoutSecs": 2,
    "heartbeatIntervalMillis": 500,
}
"""The replica set's election timeouts. They are shorter than MongoDB's defaults, for faster failover."""
OPLOG_TIMEOUT_PARAMETER = "oplogNetworkTimeoutBufferSeconds=1"
"""Controls how soon a member switches to another sync source when its current one hangs."""

# These are MongoDB's error codes.
_NOT_YET_INITIALIZED_CODE = 94
_INVALID_REPLICA_SET_CONFIG_CODE = 93
_SYSTEM_DATABASES = {"admin", "config", "local"}


class MemberState(enum.Enum):
    """The state of a mongod in the replica set."""

    NEW = "new"
    """The mongod has never been in a replica set."""
    REMOVED = "removed"
    MEMBER = "member"
    PRIMARY = "primary"


class MongodStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The replica set as one mongod sees it."""

    state: MemberState
    healthy: frozenset[str] = frozenset()
    """Addresses of the reachable members, including itself."""
    voter_count: int = 0
    """The number of members whose votes currently count."""
    primary: str | None = None
    """The primary's address."""

    @property
    def has_primary(self) -> bool:
        return self.primary is not None


def has_no_replica_set(address: str, credentials: Credentials | None) -> bool:
    """Return whether the mongod at ``address`` responds and is not in a replica set."""
    with connect_to_member(address, credentials) as client:
        try:
            return "setName" not in client.admin.command("hello")
        except PyMongoError:
            return False


def is_reachable(address: str, credentials: Credentials | None) -> bool:
    with connect_to_member(address, credentials) as client:
        try:
            return bool(client.admin.command("hello")["ok"])
        except PyMongoError:
            return False


class MongodClient:
    """An admin client for one mongod, authenticated with the shared key. Methods raise PyMongoError."""

    def __init__(self, address: str, key: str, credentials: Credentials | None = None) -> None:
        self.address = address
        self.credentials = credentials
        self._key = key
        self._client = connect_to_member(address, credentials, key)
        self._reconfig_client = connect_to_member(
            address, credentials, key, RECONFIG_TIMEOUT_SECONDS
        )

    def connect_to_member(self, address: str) -> MongodClient:
        return MongodClient(address, self._key, self.credentials)

    def close(self) -> None:
        self._client.close()
        self._reconfig_client.close()

    def reload_certificates(self) -> None:
        """Make mongod use the node's current certificate and revocation list for new connections."""
        if self.credentials:
            self._client.admin.command("rotateCertificates")
            reload_certificate(self._client, self.credentials)
            reload_certificate(self._reconfig_client, self.credentials)

    def is_responding(self) -> bool:
        try:
            return bool(self._client.admin.command("hello")["ok"])
        except PyMongoError:
            return False

    def status(self) -> MongodStatus:
        try:
            response = self._client.admin.command("replSetGetStatus")
        except OperationFailure as error:
            if error.code == _NOT_YET_INITIALIZED_CODE:
                return MongodStatus(state=MemberState.NEW)
            if error.code == _INVALID_REPLICA_SET_CONFIG_CODE:
                return MongodStatus(state=MemberState.REMOVED)
            raise
        return MongodStatus(
            state=MemberState.PRIMARY if response["myState"] == 1 else MemberState.MEMBER,
            healthy=frozenset(m["name"] for m in response["members"] if m["health"] == 1),
            voter_count=response["votingMembersCount"],
            primary=next((m["name"] for m in response["members"] if m["state"] == 1), None),
        )

    def members(self) -> tuple[ReplicaSetMember, ...]:
        return tuple(_member_from_document(document) for document in self._config()["members"])

    def replica_set_id(self) -> str:
        return str(self._config()["settings"]["replicaSetId"])

    def has_data(self) -> bool:
        """Return whether any non-system database exists. Assumes True if the query fails."""
        try:
            response = self._client.admin.command(
                {"listDatabases": 1, "nameOnly": True},
                read_preference=ReadPreference.SECONDARY_PREFERRED,
            )
        except PyMongoError:
            return True
        return not {database["name"] for database in response["databases"]} <= _SYSTEM_DATABASES

    def initiate(self, members: Iterable[ReplicaSetMember]) -> None:
        """Initiate a replica set. All ``members`` must be new, and this mongod must be one of them."""
        documents = [_member_to_document(member) for member in members]
        config = {"_id": REPLICA_SET_NAME, "members": documents, "settings": ELECTION_SETTINGS}
        self._reconfig_client.admin.command("replSetInitiate", config)

    def reconfigure(self, members: Sequence[ReplicaSetMember], *, force: bool = False) -> None:
        """Replace the member list. This needs a majority unless ``force`` is set."""
        config = dict(self._config())
        previous = {document["_id"]: document for document in config["members"]}
        config["members"] = [_member_to_document(m, previous.get(m.id, {})) for m in members]
        config["settings"] = {**config["settings"], **ELECTION_SETTINGS}
        config["version"] += 1
        self._reconfig_client.admin.command("replSetReconfig", config, force=force)

    def step_down(self, catch_up_seconds: int = 5) -> None:
        """Step down as primary. Fails if no secondary catches up within ``catch_up_seconds``."""
        with contextlib.suppress(AutoReconnect):  # older versions close the connection
            self._reconfig_client.admin.command(
                {
                    "replSetStepDown": catch_up_seconds + 15,
                    "secondaryCatchUpPeriodSecs": catch_up_seconds,
                }
            )

    def _config(self) -> Mapping[str, Any]:
        config: Mapping[str, Any] = self._client.admin.command("replSetGetConfig")["config"]
        return config


def _member_from_document(document: Mapping[str, Any]) -> ReplicaSetMember:
    return ReplicaSetMember(
        id=document["_id"],
        name=document.get("tags", {}).get("node", ""),
        address=document["host"],
        votes=document["votes"] > 0,
    )


def _member_to_document(
    member: ReplicaSetMember, base: Mapping[str, Any] = {}
) -> Mapping[str, Any]:
    return {
        **base,
        "_id": member.id,
        "host": member.address,
        "tags": {"node": member.name},
        "votes": int(member.votes),
        "priority": int(member.votes),  # a non-voting member cannot become primary
    }
