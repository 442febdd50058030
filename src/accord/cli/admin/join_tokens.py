"""Creates and revokes join tokens, and lists and revokes nodes, for the administration commands.

These functions need the cluster's certificate authority, which is in the data directory of a judicator.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import psutil

from accord.boot.data_dir import DataLayout, make_private_dir
from accord.cli.connection import load_settings, open_server_store
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.output import print_json, print_json_or_table
from accord.config import Settings, format_address, load, outbound_ip_address
from accord.core.cluster import join_token
from accord.core.cluster.join_token import JoinToken
from accord.core.cluster.node_identity import (
    EXECUTOR,
    GATEWAY,
    PUBLIC_ROLE,
    ROLES,
    validate_pool_name,
)
from accord.core.model import ids
from accord.core.model.errors import Invalid, Unavailable
from accord.rpc.discovery import KnownNodes, open_judicator_discovery
from accord.stores.nodes import CertifiedNode, NodeRecords, StoreExpiringMap, find_node
from accord.system.clock import SystemClock, SystemIds
from accord.tls.authority import load_authority
from accord.tls.credentials import Credentials, node_directory

_HOUR_SECONDS = 3600.0
_DAY_SECONDS = 86400.0
_MAX_TOKEN_ADDRESSES = 4
"""The most judicator addresses in a join token. Each unreachable address delays the joining machine
by two seconds.
"""
_LONG_LIVED_TTL_SECONDS = 3650 * 86400.0


def _load_judicator_settings(config: Path | None, data: Path | None) -> Settings:
    """Return the settings that the judicator last ran with, or the configured ones if it never ran."""
    settings = load_settings(config, data, {})
    judicator_config = DataLayout(Path(settings.data)).config_file("judicator")
    return load(judicator_config, {}, {}) if judicator_config.exists() else settings


@contextmanager
def _open_node_records(config: Path | None, data: Path | None) -> Iterator[NodeRecords]:
    settings = _load_judicator_settings(config, data)
    if settings.judicator.join:
        with open_server_store(config, data) as store:
            stored_entries = StoreExpiringMap(store, SystemClock())
            yield NodeRecords(
                stored_entries, load_authority(node_directory(settings)), SystemClock()
            )
        return
    if settings.node.role != "judicator":
        raise CliError(
            f"No other machine can join the server in {settings.data}. Start it with accord up --join, or "
            "name another directory with --data."
        )
    from accord.boot.etcd import local_client
    from accord.stores.etcd.client import EtcdExpiringMap

    with closing(local_client(settings)) as etcd:
        entries = EtcdExpiringMap(etcd, SystemClock())
        yield NodeRecords(entries, load_authority(node_directory(settings)), SystemClock())


def print_join_token(
    role: str,
    ttl: float | None,
    config: Path | None,
    data: Path | None,
    *,
    owner: str = "",
    pool: str | None = None,
    reusable: bool,
    json: bool,
) -> None:
    """Print a join token for a node of ``role``, or for an executor of ``owner`` or in ``pool``.

    Needs the certificate authority, but not a running cluster.
    """
    if role not in ROLES:
        raise CliError(f"A node is a {', '.join(ROLES[:-1])} or {ROLES[-1]}, not {role!r}.")
    if pool is not None:
        if role != EXECUTOR or owner:
            raise CliError(
                "Only your own executors can be in a pool. Use --pool with --node executor.",
                EXIT_USAGE,
            )
        validate_pool_name(pool)

    settings = _load_judicator_settings(config, data)
    if not (settings.node.role or Credentials(node_directory(settings)).ca_key.exists()):
        raise CliError(
            f"No other machine can join the server in {settings.data}. Start it with accord up --join, or "
            "name another directory with --data. For a new cluster, run accord cluster init."
        )

    addresses = _judicator_addresses(settings)
    if owner:
        if role != EXECUTOR:
            raise CliError("Machines of others can only be executors.", EXIT_USAGE)
        ids.validate_name(owner, "public")
        token = _new_join_token(
            PUBLIC_ROLE, ttl or 30 * _DAY_SECONDS, addresses, reusable=reusable, owner=owner
        )
    else:
        token = _new_join_token(
            role, ttl or _HOUR_SECONDS, addresses, reusable=reusable, pool=pool or ""
        )
    text = load_authority(node_directory(settings)).sign_join_token(token)
    make_private_dir(Path(settings.data))

    if json:
        print_json(
            {
                "id": token.name,
                "role": role,
                "pool": token.pool,
                "expires": token.expires,
                "token": text,
            }
        )
    else:
        print(text)


def create_executor_join_token(
    settings: Settings, ttl: float = _DAY_SECONDS, pool: str = ""
) -> str:
    """Return a token that lets one executor join the judicator with these settings for ``ttl`` seconds."""
    token = _new_join_token(
        EXECUTOR, ttl, _judicator_addresses(settings), reusable=False, pool=pool
    )
    return load_authority(node_directory(settings)).sign_join_token(token)


def write_token_files(authority_dir: Path, directory: Path, pools: Sequence[str] = ()) -> None:
    """Write long-lived token files for unattended nodes that already know the judicators' addresses.

    The files are ``gateway``, ``executor``, and ``executor-POOL`` for each pool. Existing ones are kept.
    """
    directory.mkdir(parents=True, exist_ok=True)
    for role, pool in ((GATEWAY, ""), *((EXECUTOR, pool) for pool in ("", *pools))):
        path = directory / (f"{role}-{pool}" if pool else role)
        if not path.exists():
            token = load_authority(authority_dir).sign_join_token(
                _new_join_token(role, _LONG_LIVED_TTL_SECONDS, (), reusable=True, pool=pool)
            )
            Credentials(directory).install({path: f"{token}\n".encode()})


def _new_join_token(
    role: str,
    ttl: float,
    judicators: tuple[str, ...],
    *,
    reusable: bool,
    owner: str = "",
    pool: str = "",
) -> JoinToken:
    return JoinToken(
        id=bytes.fromhex(SystemIds().new_token()[0]),
        role=role,
        expires=int(SystemClock().now() + ttl),
        judicators=judicators,
        reusable=reusable,
        owner=owner,
        pool=pool,
    )


def _judicator_addresses(settings: Settings) -> tuple[str, ...]:
    """Return the addresses for a new node to contact: the registered judicators, or else this one.

    Empty if the judicator never ran.
    """
    if not settings.node.role:
        return _local_addresses(settings) if settings.judicator.join else ()
    try:
        addresses = tuple(
            member.address for member in open_judicator_discovery(settings).judicators()
        )
    except Unavailable:
        addresses = KnownNodes.read(node_directory(settings)).judicators
    return addresses or (format_address(settings.node.host, settings.judicator.port),)


def _local_addresses(settings: Settings) -> tuple[str, ...]:
    """Return this machine's network addresses, the default route's first."""
    configured_host = settings.node.host or settings.judicator.host
    if configured_host not in ("0.0.0.0", "::"):  # noqa: S104  # compared, not bound
        return (format_address(configured_host, settings.judicator.port),)
    interfaces = psutil.net_if_addrs().values()
    ipv4_hosts = [
        entry.address
        for interface in interfaces
        for entry in interface
        if entry.family == socket.AF_INET
    ]
    routable = [host for host in ipv4_hosts if not host.startswith(("127.", "169.254."))]
    ipv6_host = outbound_ip_address(ipv6=True) if configured_host == "::" else ""
    hosts = dict.fromkeys(filter(None, (outbound_ip_address(), *routable, ipv6_host)))
    return tuple(
        format_address(host, settings.judicator.port) for host in [*hosts][:_MAX_TOKEN_ADDRESSES]
    )


def revoke_join_token(text: str, config: Path | None, data: Path | None) -> None:
    """Revoke a join token."""
    token = join_token.decode_unverified(text)
    if token.expires <= SystemClock().now():
        raise Invalid(f"The join token {token.name} has expired already.")
    with _open_node_records(config, data) as records:
        records.revoke_token(token)
    print(
        f"{token.name} revoked. Nodes that joined with it stay in the cluster. To see them: accord node list"
    )


def print_nodes(config: Path | None, data: Path | None, *, json: bool) -> None:
    now = SystemClock().now()
    with _open_node_records(config, data) as records:
        nodes = [
            (node, max(certificate.expires_at for certificate in node.certificates))
            for node in records.nodes()
            if node.certificates
        ]

    documents = [
        {
            "name": node.name,
            "role": node.role,
            "owner": node.owner,
            "pool": node.pool,
            "expires": until,
        }
        for node, until in nodes
    ]
    rows = [
        (
            node.name,
            _describe_role(node),
            f"valid for {(until - now) / 86400:.0f} more days",
        )
        for node, until in nodes
    ]
    print_json_or_table(documents, ("name", "role", "certificate"), rows, json=json)


def _describe_role(node: CertifiedNode) -> str:
    if node.pool:
        return f"{node.role} in pool {node.pool}"
    return f"{node.role} of {node.owner}" if node.owner else node.role


def revoke_node(name: str, config: Path | None, data: Path | None) -> None:
    """Revoke a node's access, and print the reusable tokens that would let it rejoin."""
    with _open_node_records(config, data) as records:
        peer = find_node(records, name)
        tokens = records.revoke(peer)
    print(
        f"The {peer.role} {peer.name} has no access any more. It can join again with a new token."
    )
    authority = load_authority(node_directory(_load_judicator_settings(config, data)))
    for token in tokens:
        print(
            f"It can also rejoin with the reusable token {token.name}. To revoke that token: accord "
            f"token revoke {authority.sign_join_token(token)}"
        )
