"""Finds the judicators, by socket path, through etcd or by asking one of them, and connects to them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import msgspec

from accord.config import Settings, local_judicator_address
from accord.core.cluster.node_identity import EXECUTOR, GATEWAY
from accord.core.model.errors import NoResponse, Unavailable
from accord.ports.registry import JudicatorAddresses, RegisteredJudicator
from accord.rpc.client import RemoteJudicator
from accord.rpc.failover import REFRESH_INTERVAL_SECONDS, JudicatorSelector
from accord.rpc.pool import PLAINTEXT_DIALER, Dialer, tls_dialer
from accord.system.clock import SystemClock, SystemIds
from accord.system.disk import replace_file
from accord.tls.credentials import credentials_of, node_directory

MAX_DEPARTED_ADDRESSES = 5
"""Each may cost a connect timeout while no judicator responds."""


class JudicatorDirectory:
    """Discovers judicators by asking a known one for the list.

    It remembers the last list, and the addresses that left it most recently. A judicator leaves the
    registry while it restarts, so a list may name only dead ones.

    Args:
        seeds: addresses for the first query, and the fallback if no discovered address responds:
            they may be DNS names, and all judicators may have moved.
        saved: what was last passed to ``save``, before a restart.
        query: returns the list from the judicator at an address. Raises Unavailable if that
            judicator does not respond or cannot provide the list.
        save: called whenever the remembered addresses change. If it raises OSError, it is called
            again after the next query.
    """

    def __init__(
        self,
        seeds: Sequence[str],
        saved: KnownNodes,
        query: Callable[[str], Sequence[RegisteredJudicator]],
        save: Callable[[KnownNodes], None],
    ) -> None:
        self._seeds = tuple(seeds)
        self._addresses = list(dict.fromkeys((*seeds, *saved.judicators)))
        self._departed = saved.departed
        self._saved = saved
        self._query = query
        self._save = save
        self._lock = threading.Lock()

    def judicators(self) -> Sequence[RegisteredJudicator]:
        """Return the registered judicators, ordered by name. Raises Unavailable if none responds."""
        failure: Unavailable = NoResponse(tried="there is no address")
        with self._lock:
            for address in dict.fromkeys((*self._addresses, *self._seeds, *self._departed)):
                try:
                    members = self._query(address)
                except Unavailable as error:
                    if address not in self._departed:  # its silence would hide the real cause
                        failure = error
                    if address in self._addresses:  # try the others first next time
                        self._addresses.remove(address)
                        self._addresses.append(address)
                else:
                    if all(member.address for member in members):
                        self._update_addresses([member.address for member in members], address)
                        return members
                    return [msgspec.structs.replace(member, address=address) for member in members]
        raise failure

    def _update_addresses(self, current: Sequence[str], responder: str) -> None:
        if not current:
            return

        known = dict.fromkeys((responder, *self._addresses, *self._departed))
        departed = [address for address in known if address not in (*current, *self._seeds)]
        self._departed = tuple(departed[:MAX_DEPARTED_ADDRESSES])
        retained = [address for address in self._addresses if address in current]
        self._addresses = retained + [address for address in current if address not in retained]

        remembered = KnownNodes(judicators=tuple(current), departed=self._departed)
        if remembered != self._saved:
            with suppress(OSError):  # a full disk must not cut the node off
                self._save(remembered)
                self._saved = remembered


class KnownNodes(msgspec.Struct, frozen=True, kw_only=True):
    """The ``host:port`` addresses that a node remembers across restarts."""

    judicators: tuple[str, ...] = ()
    departed: tuple[str, ...] = ()
    """Judicators that have left the registry, the most recent first."""
    etcd: tuple[str, ...] = ()
    """Addresses of etcd's members; only on judicators."""

    @classmethod
    def read(cls, directory: Path) -> KnownNodes:
        """Return the addresses last saved in the directory; none if the file is missing or unreadable."""
        try:
            return _decoder.decode((directory / _KNOWN_NODES_FILE).read_bytes())
        except (OSError, msgspec.DecodeError, msgspec.ValidationError):
            return cls()

    def save(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        replace_file(directory / _KNOWN_NODES_FILE, msgspec.json.encode(self))


_KNOWN_NODES_FILE = "known_nodes.json"
_decoder = msgspec.json.Decoder(KnownNodes)


_EXECUTOR_REFRESH_SECONDS = 3.0
"""How often an executor refreshes its list of judicators. The interval is longer than the default,
because there may be thousands of executors.
"""


def open_judicator_discovery(settings: Settings) -> JudicatorAddresses:
    """Return this node's source of judicator addresses."""
    if settings.node.role in (EXECUTOR, GATEWAY):
        return _open_judicator_directory(settings)
    # This module is slow to import, and only a judicator node needs it.
    from accord.stores.factory import open_registry

    return open_registry(settings)


def discover_judicators(settings: Settings) -> Sequence[RegisteredJudicator]:
    """Ask for the judicators once, on an executor or a gateway. Raises Unavailable.

    It starts from the addresses that are saved now, so it suits a caller that asks rarely: before a
    node has joined there are none, and months later they may all have changed.
    """

    def query(address: str) -> Sequence[RegisteredJudicator]:
        with closing(_connect_for_discovery(settings, address)) as judicator:
            return judicator.registered_judicators()

    saved = KnownNodes.read(node_directory(settings))
    return JudicatorDirectory(settings.node.judicators, saved, query, lambda _: None).judicators()


def connect(settings: Settings, **options: Any) -> RemoteJudicator:
    """Return a judicator client. ``options`` are passed to RemoteJudicator."""
    if not settings.node.role:
        socket_address = local_judicator_address(settings)
        return RemoteJudicator.for_addresses(lambda: [socket_address], **options)

    refresh = (
        _EXECUTOR_REFRESH_SECONDS if settings.node.role == EXECUTOR else REFRESH_INTERVAL_SECONDS
    )
    source = open_judicator_discovery(settings)
    selector = JudicatorSelector(
        source, settings.node.name, SystemClock(), SystemIds(), refresh=refresh
    )

    options = {"dial": _dialer_for(settings), **options}
    client = RemoteJudicator.for_addresses(
        selector.addresses,
        on_failure=selector.record_failure,
        leader=selector.leader,
        addresses_of=selector.addresses,
        **options,
    )
    selector.on_departure = client.reset
    return client


def connect_local(settings: Settings, **options: Any) -> RemoteJudicator:
    return connect_to(settings, local_judicator_address(settings), **options)


def connect_to(settings: Settings, *addresses: str, **options: Any) -> RemoteJudicator:
    return RemoteJudicator.for_addresses(lambda: addresses, dial=_dialer_for(settings), **options)


def _dialer_for(settings: Settings) -> Dialer:
    credentials = credentials_of(settings)
    if credentials is None:
        return PLAINTEXT_DIALER
    return tls_dialer(credentials.client_context, lambda: credentials.version)


def _open_judicator_directory(settings: Settings) -> JudicatorDirectory:
    state_dir = node_directory(settings)
    clients: dict[str, RemoteJudicator] = {}

    def query(address: str) -> Sequence[RegisteredJudicator]:
        if address not in clients:
            clients[address] = _connect_for_discovery(settings, address)
        return clients[address].registered_judicators()

    saved = KnownNodes.read(state_dir)
    return JudicatorDirectory(
        settings.node.judicators, saved, query, lambda known: known.save(state_dir)
    )


def _connect_for_discovery(settings: Settings, address: str) -> RemoteJudicator:
    """Return a client with short timeouts, because the next address waits for this one."""
    return connect_to(settings, address, max_idle=1, connect_timeout=1.0, response_timeout=1.5)


def known_judicators(settings: Settings) -> list[str]:
    """Return the configured and the remembered addresses of the judicators."""
    remembered = KnownNodes.read(node_directory(settings)).judicators
    return list(dict.fromkeys(settings.node.judicators + remembered))
