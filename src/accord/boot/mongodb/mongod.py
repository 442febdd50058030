"""One mongod, asked directly: whatever the others do, it is this one that answers."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec
from pymongo import ReadPreference
from pymongo.errors import AutoReconnect, OperationFailure, PyMongoError

from accord.core.cluster.replica_set import SetMember
from accord.stores.mongodb.client import REPLICA_SET, connect_to, renew
from accord.tls.credentials import Credentials

PATIENT = 45.0
"""Seconds for a change of the members: it waits for others, for 10 s where one is frozen."""
TIMES = {
    "electionTimeoutMillis": 2000,
    "heartbeatTimeoutSecs": 2,
    "heartbeatIntervalMillis": 500,
}
"""They decide how soon another primary is elected; MongoDB's own are 10 s each."""
SWITCH = "oplogNetworkTimeoutBufferSeconds=1"
"""A parameter of mongod: how soon a member copies from another one when the one that it copied from hangs."""

_NO_SET_YET, _REMOVED = 94, 93  # MongoDB's codes
_NO_DATA = {"admin", "config", "local"}


class MemberState(enum.Enum):
    """The state of a mongod in the replica set."""

    NEW = "new"
    """It was never in one."""
    REMOVED = "removed"
    MEMBER = "member"
    PRIMARY = "primary"


class MongodStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The replica set as one mongod sees it."""

    standing: MemberState
    healthy: frozenset[str] = frozenset()
    """Addresses of the members that it can reach, and its own."""
    voting: int = 0
    """Voters that count."""
    has_primary: bool = False


def belongs_to_none(address: str, credentials: Credentials | None) -> bool:
    """Return whether the mongod there answers, and says that it is in no replica set."""
    with connect_to(address, credentials) as client:
        try:
            return "setName" not in client.admin.command("hello")
        except PyMongoError:
            return False


def answers(address: str, credentials: Credentials | None) -> bool:
    with connect_to(address, credentials) as client:
        try:
            return bool(client.admin.command("hello")["ok"])
        except PyMongoError:
            return False


class Mongod:
    """A mongod with a key file. Its calls raise PyMongoError."""

    def __init__(self, address: str, key: str, credentials: Credentials | None = None) -> None:
        self.address = address
        self.credentials = credentials
        self._key = key
        self._prompt = connect_to(address, credentials, key)
        self._patient = connect_to(address, credentials, key, PATIENT)

    def at(self, address: str) -> Mongod:
        return Mongod(address, self._key, self.credentials)

    def close(self) -> None:
        self._prompt.close()
        self._patient.close()

    def renew(self) -> None:
        """Have mongod use the node's present certificate and revocation list for new connections."""
        if self.credentials:
            self._prompt.admin.command("rotateCertificates")
            renew(self._prompt, self.credentials)
            renew(self._patient, self.credentials)

    def answers(self) -> bool:
        try:
            return bool(self._prompt.admin.command("hello")["ok"])
        except PyMongoError:
            return False

    def status(self) -> MongodStatus:
        try:
            found = self._prompt.admin.command("replSetGetStatus")
        except OperationFailure as error:
            if error.code == _NO_SET_YET:
                return MongodStatus(standing=MemberState.NEW)
            if error.code == _REMOVED:
                return MongodStatus(standing=MemberState.REMOVED)
            raise
        return MongodStatus(
            standing=MemberState.PRIMARY if found["myState"] == 1 else MemberState.MEMBER,
            healthy=frozenset(m["name"] for m in found["members"] if m["health"] == 1),
            voting=found["votingMembersCount"],
            has_primary=any(m["state"] == 1 for m in found["members"]),
        )

    def members(self) -> tuple[SetMember, ...]:
        return tuple(_read(document) for document in self._config()["members"])

    def set_id(self) -> str:
        return str(self._config()["settings"]["replicaSetId"])

    def has_data(self) -> bool:
        """Return whether anything but MongoDB's own is stored here. True where it does not say."""
        try:
            found = self._prompt.admin.command(
                {"listDatabases": 1, "nameOnly": True},
                read_preference=ReadPreference.SECONDARY_PREFERRED,
            )
        except PyMongoError:
            return True
        return not {one["name"] for one in found["databases"]} <= _NO_DATA

    def initiate(self, members: Iterable[SetMember]) -> None:
        """Begin a replica set of these members, all of them new and this one among them."""
        documents = [_written(member) for member in members]
        asked = {"_id": REPLICA_SET, "members": documents, "settings": TIMES}
        self._patient.admin.command("replSetInitiate", asked)

    def change_to(self, members: Sequence[SetMember], *, force: bool = False) -> None:
        """Make these the members, with the others' consent; ``force`` is for where the others are gone."""
        config = dict(self._config())
        former = {document["_id"]: document for document in config["members"]}
        config["members"] = [_written(m, former.get(m.id, {})) for m in members]
        config["settings"] = {**config["settings"], **TIMES}
        config["version"] += 1
        self._patient.admin.command("replSetReconfig", config, force=force)

    def step_down(self, catch_up: int = 5) -> None:
        """Have another member take over within ``catch_up`` seconds. Fails where none can."""
        with contextlib.suppress(AutoReconnect):  # older ones close the connection
            self._patient.admin.command(
                {"replSetStepDown": catch_up + 15, "secondaryCatchUpPeriodSecs": catch_up}
            )

    def _config(self) -> Mapping[str, Any]:
        config: Mapping[str, Any] = self._prompt.admin.command("replSetGetConfig")["config"]
        return config


def _read(document: Mapping[str, Any]) -> SetMember:
    return SetMember(
        id=document["_id"],
        name=document.get("tags", {}).get("node", ""),
        address=document["host"],
        votes=document["votes"] > 0,
    )


def _written(member: SetMember, former: Mapping[str, Any] = {}) -> Mapping[str, Any]:  # read only
    return {
        **former,
        "_id": member.id,
        "host": member.address,
        "tags": {"node": member.name},
        "votes": int(member.votes),
        "priority": int(member.votes),  # who does not vote cannot become primary either
    }
