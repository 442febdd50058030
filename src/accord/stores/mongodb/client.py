"""Connections to the cluster's MongoDB replica set, in which every judicator node runs a member.

An acknowledged write is journaled on a majority. All timeouts are well below the time after which a
silent executor is declared lost.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pymongo
from pymongo import MongoClient, ReadPreference
from pymongo.errors import PyMongoError

from accord.config import config_error
from accord.core.model.errors import Unavailable
from accord.stores.etcd.client import EtcdClient
from accord.tls.credentials import Credentials

REPLICA_SET_NAME = "accord"

_FEATURE_VERSION_TIMEOUT_SECONDS = 600.0
DIRECT_TIMEOUT_SECONDS = 2.0
"""The timeout for commands that a healthy member responds to immediately."""

Client = MongoClient[dict[str, Any]]


def connect(
    addresses: Sequence[str],
    key: str,
    replica_set: str = REPLICA_SET_NAME,
    credentials: Credentials | None = None,
) -> Client:
    """Return a thread-safe client of the replica set. It connects in the background.

    ``addresses`` are ``host:port`` seeds, of which one must be reachable. ``key`` is the content of the
    members' key file, or empty if they have none. Without ``credentials`` the client does not use TLS.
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
        **auth_options(key),
        **tls_options(credentials),
    )


def connect_to_member(
    address: str,
    credentials: Credentials | None,
    key: str = "",
    timeout: float = DIRECT_TIMEOUT_SECONDS,
) -> Client:
    """Return a direct client of one member. Without ``key`` it can only run status commands."""
    milliseconds = int(min(timeout, DIRECT_TIMEOUT_SECONDS) * 1000)
    return MongoClient(
        address,
        directConnection=True,
        serverSelectionTimeoutMS=milliseconds,
        connectTimeoutMS=milliseconds,
        socketTimeoutMS=int(timeout * 1000),
        retryReads=False,
        retryWrites=False,
        **auth_options(key),
        **tls_options(credentials),
    )


def tls_options(credentials: Credentials | None) -> dict[str, Any]:
    if credentials is None:
        return {}
    return {
        "tls": True,
        "tlsCertificateKeyFile": str(credentials.node_pem),
        "tlsCAFile": str(credentials.nodes_ca_pem),
    }


def reload_certificate(client: Client, credentials: Credentials) -> None:
    """Make new connections use the node's current certificate. PyMongo reads the file only once."""
    context = client.options.pool_options._ssl_context  # PyMongo has no public API for this
    if context is not None:
        context.load_cert_chain(str(credentials.node_pem))


def discard_connections(client: Client) -> None:
    """Close the idle connections now, and the others when their commands end."""
    for server in list(client._topology._servers.values()):  # PyMongo has no public API for this
        server.pool.reset_without_pause()


def auth_options(key: str) -> dict[str, Any]:
    """Return options to authenticate as the members do among themselves, so no separate password is
    needed.
    """
    if not key:
        return {}
    return {
        "username": "__system",
        "password": "".join(key.split()),  # as mongod reads the file
        "authSource": "local",
        "authMechanism": "SCRAM-SHA-256",
    }


ETCD_PREFIX = "accord/mongodb/"
ETCD_MEMBERS_PREFIX = ETCD_PREFIX + "members/"
"""The etcd key prefix that maps a node's name to its member's ``host:port``. An entry is deleted
when the node leaves permanently.
"""
ETCD_KEYFILE_KEY = ETCD_PREFIX + "key"
"""The etcd key that holds the members' shared key, unless the settings name a key file."""

_KEY_PATTERN = re.compile(r"[A-Za-z0-9+/=]{6,1024}")
_MEMBER_STATE_NAMES = {
    0: "starting",
    1: "primary",
    2: "secondary",
    3: "recovering",
    5: "copying the data",
    9: "rolling back",
    10: "removed",
}
_STATUS_TIMEOUT_SECONDS = 1.0


class MongoMember(msgspec.Struct, frozen=True, kw_only=True):
    """The status of one replica set member, for display."""

    name: str
    """The node's name."""
    address: str
    state: str
    """The member's state: ``primary``, ``secondary``, ``copying the data``, ``unreachable`` and the
    like.
    """
    voting: bool
    lag: float | None
    """Replication lag in seconds, or None if unknown."""
    version: str
    """The MongoDB version, or empty if unknown."""


def registered_members(etcd: EtcdClient) -> dict[str, str]:
    """Return each node's MongoDB address (``host:port``), by node name. Raises Unavailable."""
    return parse_registered_members(etcd.list(ETCD_MEMBERS_PREFIX))


def parse_registered_members(entries: Mapping[str, bytes]) -> dict[str, str]:
    """Extract the result of ``registered_members`` from etcd entries that were already read."""
    return {
        key.removeprefix(ETCD_MEMBERS_PREFIX): value.decode()
        for key, value in entries.items()
        if key.startswith(ETCD_MEMBERS_PREFIX)
    }


def load_shared_key(etcd: EtcdClient, file: str) -> str:
    """Return the key with which members and clients authenticate. Raises Invalid or Unavailable."""
    if file:
        return _read_key(file)
    value = etcd.get(ETCD_KEYFILE_KEY)
    if value is None:
        raise Unavailable(
            "MongoDB's members have no key yet. The first member to start creates it."
        )
    return value.decode()


def _read_key(file: str) -> str:
    try:
        text = "".join(Path(file).read_text(encoding="utf-8").split())
    except (OSError, UnicodeDecodeError):
        # Neither the setting nor the error is shown: a key may have been given instead of its path.
        raise config_error(
            "mongodb.key cannot be read. Set it to the path of a readable text file with the key."
        ) from None
    if not _KEY_PATTERN.fullmatch(text):
        raise config_error(
            f"mongodb.key: {file} must hold 6 to 1024 letters, digits, + or /. "
            f"Make one with: openssl rand -base64 48 > {file}"
        )
    return text


def member_statuses(
    client: Client, key: str, credentials: Credentials | None = None
) -> Sequence[MongoMember]:
    """Return the status of every replica set member. Raises Unavailable if none responds.

    ``key`` is the content of the members' key file. It is needed because, since MongoDB 8.1, a
    member reports its version only after a login.
    """
    try:
        admin = client.admin
        preference = ReadPreference.PRIMARY_PREFERRED
        config = admin.command("replSetGetConfig", read_preference=preference)["config"]
        status = admin.command("replSetGetStatus", read_preference=preference)["members"]
    except PyMongoError as error:
        raise Unavailable("No MongoDB member responds.") from error

    states = {entry["name"]: entry for entry in status}
    configured = config["members"]
    primaries = [m["host"] for m in configured if states.get(m["host"], {}).get("state") == 1]

    # Probe the primary first, so that writes during the probes do not count as lag.
    probe = partial(_probe_member, key, credentials)
    primary_last_write = probe(primaries[0]).get("written") if primaries else None
    reachable = [m["host"] for m in configured if states.get(m["host"], {}).get("health") == 1]
    with ThreadPoolExecutor(max_workers=len(configured)) as pool:
        probes = dict(zip(reachable, pool.map(probe, reachable), strict=True))

    return [
        _describe_member(
            member,
            states.get(member["host"], {}),
            probes.get(member["host"], {}),
            primary_last_write,
        )
        for member in configured
    ]


def raise_feature_version(client: Client, members: Sequence[MongoMember]) -> str:
    """Set MongoDB's feature compatibility version to the members' release series, such as ``8.2``,
    and return that series.

    Idempotent. Raises Unavailable.
    """
    series = {".".join(member.version.split(".")[:2]) for member in members}
    if len(series) != 1 or any(member.state not in ("primary", "secondary") for member in members):
        states = "; ".join(f"{m.name} is {m.state} {m.version}".strip() for m in members)
        raise Unavailable(
            f"All MongoDB members must be healthy and run the same release series, but {states}. "
            "Upgrade or start them first."
        )
    (version,) = series
    try:
        with pymongo.timeout(_FEATURE_VERSION_TIMEOUT_SECONDS):
            client.admin.command("setFeatureCompatibilityVersion", version, confirm=True)
    except PyMongoError as error:
        raise Unavailable(f"MongoDB did not finish the upgrade: {error}. Try again.") from error
    return version


def _probe_member(key: str, credentials: Credentials | None, address: str) -> Mapping[str, Any]:
    """Return a member's version and last write time, or an empty mapping if it does not respond."""
    with connect_to_member(address, credentials, key, timeout=_STATUS_TIMEOUT_SECONDS) as client:
        try:
            hello = client.admin.command("hello")
            version = client.admin.command("buildInfo")["version"]
        except PyMongoError:
            return {}
    return {"version": version, "written": hello.get("lastWrite", {}).get("lastWriteDate")}


def _describe_member(
    member: Mapping[str, Any],
    status: Mapping[str, Any],
    probe: Mapping[str, Any],
    primary_last_write: Any,
) -> MongoMember:
    last_write = probe.get("written")
    has_lag = primary_last_write is not None and last_write is not None
    state = _MEMBER_STATE_NAMES.get(status.get("state", -1), "unreachable")
    return MongoMember(
        name=member.get("tags", {}).get("node", ""),
        address=member["host"],
        state=state if probe else "unreachable",
        voting=member.get("votes", 1) > 0,
        lag=max(0.0, (primary_last_write - last_write).total_seconds()) if has_lag else None,
        version=probe.get("version", ""),
    )
