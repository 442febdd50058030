"""The client of the cluster's MongoDB: one replica set, of which every judicator runs a member.

What is acknowledged is in the journals of a majority. Every wait ends well before an executor's lease does.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from pymongo import MongoClient, ReadPreference
from pymongo.errors import PyMongoError

from accord.config import misconfigured
from accord.core.model.errors import Unavailable
from accord.stores.etcd.client import Etcd
from accord.tls.credentials import Credentials

REPLICA_SET = "accord"
"""The name of the replica set."""

PROMPT = 2.0
"""Seconds for what a sound member answers at once."""

Client = MongoClient[dict[str, Any]]


def connect(
    addresses: Sequence[str],
    key: str,
    replica_set: str = REPLICA_SET,
    credentials: Credentials | None = None,
) -> Client:
    """Return a client of the replica set that the members at these addresses (``host:port``) belong to; one
    that answers is enough, it names the others. ``key`` is the text of the members' key file; empty where
    they have none. ``credentials`` are this node's; without them it speaks in plain text.

    Returns at once and connects by itself. One client serves all threads of a process.
    """
    return MongoClient(
        list(addresses),
        replicaSet=replica_set,
        appname="accord",
        w="majority",
        journal=True,
        readConcernLevel="majority",
        retryWrites=True,
        retryReads=True,
        serverSelectionTimeoutMS=5000,
        connectTimeoutMS=2000,
        socketTimeoutMS=4000,
        heartbeatFrequencyMS=1000,  # with connectTimeoutMS, how soon a frozen member is noticed
        **login(key),
        **secured(credentials),
    )


def connect_to(
    address: str, credentials: Credentials | None, key: str = "", patience: float = PROMPT
) -> Client:
    """Return a client of that member alone; without the ``key`` it can only be asked how it is."""
    milliseconds = int(min(patience, PROMPT) * 1000)
    return MongoClient(
        address,
        directConnection=True,
        serverSelectionTimeoutMS=milliseconds,
        connectTimeoutMS=milliseconds,
        socketTimeoutMS=int(patience * 1000),
        retryReads=False,
        retryWrites=False,
        **login(key),
        **secured(credentials),
    )


def secured(credentials: Credentials | None) -> dict[str, Any]:
    if credentials is None:
        return {}
    return {
        "tls": True,
        "tlsCertificateKeyFile": str(credentials.node),
        "tlsCAFile": str(credentials.inner),
    }


def renew(client: Client, credentials: Credentials) -> None:
    """Have a client show the node's present certificate in new connections: it has read the file once."""
    context = client.options.pool_options._ssl_context  # there is no public way
    if context is not None:
        context.load_cert_chain(str(credentials.node))


def login(key: str) -> dict[str, Any]:
    """As the members log in to each other, so no password has to be kept anywhere."""
    if not key:
        return {}
    return {
        "username": "__system",
        "password": "".join(key.split()),  # as mongod reads the file
        "authSource": "local",
        "authMechanism": "SCRAM-SHA-256",
    }


PREFIX = "accord/mongodb/"
REGISTERED = PREFIX + "members/"
"""Below it, by the node's name, ``host:port``; removed when the node leaves for good."""
KEY = PREFIX + "key"
"""The key file's text that all members share, if the settings name no file."""

_KEY_TEXT = re.compile(r"[A-Za-z0-9+/=]{6,1024}")
_STATES = {
    0: "starting",
    1: "primary",
    2: "secondary",
    3: "recovering",
    5: "copying the data",
    9: "rolling back",
    10: "removed",
}
_PATIENCE = 1.0
"""Seconds for what a single member is asked."""


class MongoMember(msgspec.Struct, frozen=True, kw_only=True):
    """One member, for a person who wants to know how it is."""

    name: str
    """The node's."""
    address: str
    state: str
    """``primary``, ``secondary``, ``copying the data``, ``unreachable`` and the like."""
    voting: bool
    lag: float | None
    """Seconds by which its data are older than the primary's; None: unknown."""
    version: str
    """MongoDB's; empty: unknown."""


def registered(etcd: Etcd) -> dict[str, str]:
    """Nodes' names and the addresses (``host:port``) of their MongoDB. Raises Unavailable."""
    return registered_in(etcd.list(REGISTERED))


def registered_in(found: Mapping[str, bytes]) -> dict[str, str]:
    """Return the same from what was read already, among other keys."""
    return {
        key.removeprefix(REGISTERED): value.decode()
        for key, value in found.items()
        if key.startswith(REGISTERED)
    }


def shared_key(etcd: Etcd, file: str) -> str:
    """Return the text with which members and clients log in. Raises Invalid, Unavailable."""
    if file:
        return _read_key(file)
    found = etcd.get(KEY)
    if found is None:
        raise Unavailable("MongoDB's members have no key yet. The first of them makes it.")
    return found.decode()


def _read_key(file: str) -> str:
    try:
        text = "".join(Path(file).read_text(encoding="utf-8").split())
    except (OSError, UnicodeDecodeError) as error:
        raise misconfigured(f"mongodb.key: {file} cannot be read.") from error
    if not _KEY_TEXT.fullmatch(text):
        raise misconfigured(
            f"mongodb.key: {file} must hold 6 to 1024 letters, digits, + or /. "
            f"Make one with: openssl rand -base64 48 > {file}"
        )
    return text


def members_of(client: Client, credentials: Credentials | None = None) -> Sequence[MongoMember]:
    """Return all members of the replica set, asked one by one. Raises Unavailable where none answers."""
    try:
        admin, any_one = client.admin, ReadPreference.PRIMARY_PREFERRED
        config = admin.command("replSetGetConfig", read_preference=any_one)["config"]
        status = admin.command("replSetGetStatus", read_preference=any_one)["members"]
    except PyMongoError as error:
        raise Unavailable("No member of MongoDB answers.") from error
    states = {one["name"]: one for one in status}
    known = config["members"]
    leading = [m["host"] for m in known if states.get(m["host"], {}).get("state") == 1]
    # before the others, since what they have copied by then cannot be newer
    ask = partial(_ask, credentials)
    newest = ask(leading[0]).get("written") if leading else None
    reachable = [m["host"] for m in known if states.get(m["host"], {}).get("health") == 1]
    with ThreadPoolExecutor(max_workers=len(known)) as pool:
        answers = dict(zip(reachable, pool.map(ask, reachable), strict=True))
    return [
        _member(member, states.get(member["host"], {}), answers.get(member["host"], {}), newest)
        for member in known
    ]


def _ask(credentials: Credentials | None, address: str) -> Mapping[str, Any]:
    """Return its version and the time of its last write; nothing where it does not answer."""
    with connect_to(address, credentials, patience=_PATIENCE) as one:
        try:
            told = one.admin.command("hello")
            version = one.admin.command("buildInfo")["version"]
        except PyMongoError:
            return {}
    return {"version": version, "written": told.get("lastWrite", {}).get("lastWriteDate")}


def _member(
    member: Mapping[str, Any], status: Mapping[str, Any], answer: Mapping[str, Any], newest: Any
) -> MongoMember:
    written = answer.get("written")
    known = newest is not None and written is not None
    state = _STATES.get(status.get("state", -1), "unreachable")
    return MongoMember(
        name=member.get("tags", {}).get("node", ""),
        address=member["host"],
        state=state if answer else "unreachable",
        voting=member.get("votes", 1) > 0,
        lag=max(0.0, (newest - written).total_seconds()) if known else None,
        version=answer.get("version", ""),
    )
