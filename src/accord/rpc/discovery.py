"""Find the judicators from a node, by a path, etcd or ``directory``, and connect to them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from accord.clock import SystemClock, SystemIds
from accord.config import Settings, own_judicator
from accord.core.cluster.node_identity import EXECUTOR
from accord.core.model.errors import Unavailable
from accord.ports.registry import JudicatorAddresses, Member
from accord.rpc.client import RemoteJudicator
from accord.rpc.failover import REFRESH, Choice
from accord.rpc.pool import PLAIN, Dial, secured
from accord.stores.factory import open_registry
from accord.tls.credentials import credentials_of, folder_of


class Directory:
    """See the module's docstring.

    Args:
        first: addresses that may be right, for the first question, and where none of those that were told
            since answers: they may be a name, and all judicators may have moved.
        ask: what the judicator at that address answers. Raises Unavailable, also where it has lost them.
        keep: is handed the addresses whenever they are others.
    """

    def __init__(
        self,
        first: Sequence[str],
        ask: Callable[[str], Sequence[Member]],
        keep: Callable[[Sequence[str]], None],
    ) -> None:
        self._first = tuple(first)
        self._addresses = list(first)
        self._ask = ask
        self._keep = keep
        self._lock = threading.Lock()

    def judicators(self) -> Sequence[Member]:
        """Return those that are registered, by name. Raises Unavailable."""
        failure = Unavailable(tried="there is no address")
        with self._lock:
            for address in dict.fromkeys((*self._addresses, *self._first)):
                try:
                    found = self._ask(address)
                except Unavailable as error:
                    failure = error
                    if address in self._addresses:  # the next time others come first
                        self._addresses.remove(address)
                        self._addresses.append(address)
                else:
                    if all(member.address for member in found):
                        self._take([member.address for member in found])
                        return found
                    return [msgspec.structs.replace(one, address=address) for one in found]
        raise failure

    def _take(self, found: Sequence[str]) -> None:
        if not found or set(found) == set(self._addresses):
            return
        self._keep(found)
        there = [address for address in self._addresses if address in found]
        self._addresses = there + [address for address in found if address not in there]


class KnownNodes(msgspec.Struct, frozen=True, kw_only=True):
    """Addresses, as ``host:port``."""

    judicators: tuple[str, ...] = ()
    etcd: tuple[str, ...] = ()
    """Addresses of etcd's members; none on executors."""

    @classmethod
    def read(cls, folder: Path) -> KnownNodes:
        """Return the addresses that were last kept in the folder; none where nothing can be read there."""
        try:
            return _decoder.decode((folder / _NAME).read_bytes())
        except (OSError, msgspec.DecodeError, msgspec.ValidationError):
            return cls()

    def keep(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        new = folder / f"{_NAME}.new"
        new.write_bytes(msgspec.json.encode(self))
        new.replace(folder / _NAME)


_NAME = "known_nodes.json"
_decoder = msgspec.json.Decoder(KnownNodes)


_REFRESH = 3.0
"""Seconds between two questions of an executor who the judicators are; there may be thousands of them."""


def judicators(settings: Settings) -> JudicatorAddresses:
    """Return where this node finds the judicators."""
    return _directory(settings) if settings.node.role == EXECUTOR else open_registry(settings)


def connect(settings: Settings, **options: Any) -> RemoteJudicator:
    """Return a client of the judicators. ``options`` are those of RemoteJudicator."""
    return connections(settings, 1, **options)[0]


def connections(settings: Settings, number: int, **options: Any) -> list[RemoteJudicator]:
    """Return so many clients that share no connection, and all speak to the same judicator."""
    if not settings.node.role:
        (there,) = (member.address for member in open_registry(settings).judicators())
        return [RemoteJudicator(lambda: [there], **options) for _ in range(number)]
    refresh = _REFRESH if settings.node.role == EXECUTOR else REFRESH
    known = judicators(settings)
    choice = Choice(known, settings.node.name, SystemClock(), SystemIds(), refresh=refresh)
    options = {"dial": _dial(settings), **options}
    clients = [
        RemoteJudicator(choice.addresses, failed=choice.failed, **options) for _ in range(number)
    ]

    def cut(address: str) -> None:
        for client in clients:
            client.reset(address)

    choice.moved = cut
    return clients


def connect_own(settings: Settings, **options: Any) -> RemoteJudicator:
    return connect_to(settings, own_judicator(settings), **options)


def connect_to(settings: Settings, there: str, **options: Any) -> RemoteJudicator:
    return RemoteJudicator(lambda: [there], dial=_dial(settings), **options)


def _dial(settings: Settings) -> Dial:
    credentials = credentials_of(settings)
    if credentials is None:
        return PLAIN
    return secured(credentials.client, lambda: credentials.version)


def _directory(settings: Settings) -> Directory:
    folder = folder_of(settings)
    clients: dict[str, RemoteJudicator] = {}

    def ask(there: str) -> Sequence[Member]:
        if there not in clients:
            clients[there] = connect_to(settings, there, keep=1, connect=1.0, patience=1.5)
        return clients[there].registered()

    first = settings.node.judicators + KnownNodes.read(folder).judicators
    return Directory(
        tuple(dict.fromkeys(first)), ask, lambda now: KnownNodes(judicators=tuple(now)).keep(folder)
    )
