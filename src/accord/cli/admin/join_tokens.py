"""Join tokens and certificates of nodes, kept in the data directory of a judicator."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import psutil

from accord.boot.data_dir import Layout, make_private
from accord.cli.connection import load_settings, opened_store
from accord.cli.errors import USAGE, CliError
from accord.cli.output import print_found, print_json
from accord.clock import SystemClock, SystemIds
from accord.config import Settings, address, load, network_address
from accord.core.cluster import join_token
from accord.core.cluster.join_token import JoinToken
from accord.core.cluster.node_identity import EXECUTOR, GATEWAY, PUBLIC, ROLES
from accord.core.model import ids
from accord.core.model.errors import Invalid, Unavailable
from accord.rpc.discovery import KnownNodes, judicators
from accord.stores.nodes import KeptEntries, NodeRecords, find
from accord.tls.authority import authority_in
from accord.tls.credentials import Credentials, folder_of

_HOUR = 3600.0
_DAY = 86400.0
_MOST = 4
"""Addresses in a token: each that is wrong costs the new machine two seconds."""
_LASTING = 3650 * 86400.0


def _settings(config: Path | None, data: Path | None) -> Settings:
    """Return the settings with which the judicator there runs, or those given if it never ran."""
    settings = load_settings(config, data, {})
    written = Layout(Path(settings.data)).config("judicator")
    return load(written, {}, {}) if written.exists() else settings


@contextmanager
def _roll(config: Path | None, data: Path | None) -> Iterator[NodeRecords]:
    settings = _settings(config, data)
    if settings.judicator.join:
        with opened_store(config, data) as store:
            kept = KeptEntries(store, SystemClock())
            yield NodeRecords(kept, authority_in(folder_of(settings)), SystemClock())
        return
    if settings.node.role != "judicator":
        raise CliError(
            f"No other machine can join the platform in {settings.data}. Start it with accord up --join, or "
            "name another directory with --data."
        )
    from accord.boot.etcd import client
    from accord.stores.etcd.client import EtcdEntries

    with closing(client(settings)) as etcd:
        entries = EtcdEntries(etcd, SystemClock())
        yield NodeRecords(entries, authority_in(folder_of(settings)), SystemClock())


def print_token(
    role: str,
    ttl: float | None,
    config: Path | None,
    data: Path | None,
    *,
    owner: str = "",
    reusable: bool,
    json: bool,
) -> None:
    """Print a token by which a node of that role joins, or any executor of that ``owner``. This needs the
    authority, but no running cluster.
    """
    if role not in ROLES:
        raise CliError(f"A node is a {', '.join(ROLES[:-1])} or {ROLES[-1]}, not {role!r}.")
    settings = _settings(config, data)
    if not (settings.node.role or Credentials(folder_of(settings)).authority_key.exists()):
        raise CliError(
            f"No other machine can join the platform in {settings.data}. Start it with accord up --join, or "
            "name another directory with --data. For a new cluster, run accord cluster init."
        )
    there = _judicators(settings)
    if owner:
        if role != EXECUTOR:
            raise CliError("Machines of others can only be executors.", USAGE)
        ids.name(owner, "public")
        token = _new(PUBLIC, ttl or 30 * _DAY, there, reusable=True, owner=owner)
    else:
        token = _new(role, ttl or _HOUR, there, reusable=reusable)
    text = authority_in(folder_of(settings)).invite(token)
    make_private(Path(settings.data))
    if json:
        print_json({"id": token.name, "role": role, "expires": token.expires, "token": text})
    else:
        print(text)


def token_of_machine(settings: Settings) -> str:
    """Return a token with which any machine can join ``accord up`` for a day."""
    token = _new(EXECUTOR, _DAY, _judicators(settings), reusable=True)
    return authority_in(folder_of(settings)).invite(token)


def write_tokens(authority: Path, folder: Path) -> None:
    """Write files with tokens for nodes that start by themselves and know where the judicators are."""
    folder.mkdir(parents=True, exist_ok=True)
    for role in (EXECUTOR, GATEWAY):
        path = folder / role
        if not path.exists():
            token = authority_in(authority).invite(_new(role, _LASTING, (), reusable=True))
            Credentials(folder).install({path: f"{token}\n".encode()})


def _new(
    role: str, ttl: float, judicators: tuple[str, ...], *, reusable: bool, owner: str = ""
) -> JoinToken:
    return JoinToken(
        id=bytes.fromhex(SystemIds().token()[0]),
        role=role,
        expires=int(SystemClock().now() + ttl),
        judicators=judicators,
        reusable=reusable,
        owner=owner,
    )


def _judicators(settings: Settings) -> tuple[str, ...]:
    """Return the addresses that a new node asks: those registered, or else this one; none if it never ran."""
    if not settings.node.role:
        return _of_machine(settings) if settings.judicator.join else ()
    try:
        found = tuple(member.address for member in judicators(settings).judicators())
    except Unavailable:
        found = KnownNodes.read(folder_of(settings)).judicators
    return found or (f"{settings.node.host}:{settings.judicator.port}",)


def _of_machine(settings: Settings) -> tuple[str, ...]:
    """Return the addresses of this machine in its networks, that of the way out first."""
    own = settings.node.host or settings.judicator.host
    if own != "0.0.0.0":  # noqa: S104  # compared, not bound
        return (address(own, settings.judicator.port),)
    cards = psutil.net_if_addrs().values()
    found = [one.address for card in cards for one in card if one.family == socket.AF_INET]
    others = [host for host in found if not host.startswith(("127.", "169.254."))]
    hosts = dict.fromkeys(filter(None, (network_address(), *others)))
    return tuple(address(host, settings.judicator.port) for host in [*hosts][:_MOST])


def revoke_token(text: str, config: Path | None, data: Path | None) -> None:
    """Revoke a join token."""
    token = join_token.read(text)
    if token.expires <= SystemClock().now():
        raise Invalid(f"The join token {token.name} has expired already.")
    with _roll(config, data) as roll:
        roll.end(token)
    print(
        f"{token.name} revoked. Nodes that joined with it stay in the cluster. To see them: accord node list"
    )


def print_nodes(config: Path | None, data: Path | None, *, json: bool) -> None:
    now = SystemClock().now()
    with _roll(config, data) as roll:
        found = [(one, max(g.until for g in one.given)) for one in roll.nodes() if one.given]
    raw = [
        {"name": n.name, "role": n.role, "owner": n.owner, "expires": until} for n, until in found
    ]
    rows = [
        (
            n.name,
            f"{n.role} of {n.owner}" if n.owner else n.role,
            f"valid for {(until - now) / 86400:.0f} more days",
        )
        for n, until in found
    ]
    print_found(raw, ("name", "role", "certificate"), rows, json=json)


def revoke_node(name: str, config: Path | None, data: Path | None) -> None:
    """Remove the access of a node, and print the tokens by which it could come back."""
    with _roll(config, data) as roll:
        peer = find(roll, name)
        tokens = roll.revoke(peer)
    print(
        f"The {peer.role} {peer.name} has no access any more. It can join again with a new token."
    )
    authority = authority_in(folder_of(_settings(config, data)))
    for token in tokens:
        print(
            f"So does the reusable token {token.name}, by which it joined. To end that one: "
            f"accord token revoke {authority.invite(token)}"
        )
