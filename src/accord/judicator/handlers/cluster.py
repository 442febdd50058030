"""The status of the judicators and the servers below them, and the certificates of nodes."""

from __future__ import annotations

import math
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, cast

import msgspec

from accord import __version__
from accord.clock import ask_all
from accord.core.model.errors import AccordError, NotFound
from accord.core.scheduling.activity import Activity
from accord.judicator.context import Shared
from accord.judicator.handlers.statistics import Statistics
from accord.judicator.state.election import Leadership
from accord.ports.judicator import ClusterCalls, Judicator, Pong, Server
from accord.ports.nodes import Admission, Application, Nodes
from accord.ports.registry import Member

Ask = Callable[[str, Callable[[Judicator], Any]], Any]
"""Asks another judicator, by its address, within seconds. Raises what it raises, and Unavailable."""
PATIENCE = 2.0
"""Seconds for the answer of another judicator."""
REGISTERED = 1.0
"""Seconds for which the list of judicators is told as it was last read."""
_NO_CERTIFICATES = "The nodes of this platform have no certificates. Only clusters have them."


class Members(ClusterCalls):
    """``folder`` lies on the disk that it fills."""

    def __init__(
        self,
        shared: Shared,
        leadership: Leadership,
        statistics: Statistics,
        folder: Path,
        ask: Ask | None,
        servers: Callable[[], Sequence[Server]],
    ) -> None:
        self._store = shared.store
        self._runs = shared.runs
        self._clock = shared.clock
        self._registry = leadership.registry
        self._leadership = leadership
        self._statistics = statistics
        self._me = leadership.member
        self._folder = folder
        self._ask = ask
        self._servers = servers
        self._registered: tuple[float, list[Member]] = (-math.inf, [])

    def ping(self) -> Pong:
        self._store.next_due()
        return self._pong()

    def _pong(self) -> Pong:
        term, now = self._leadership.term, self._store.now()
        size, _, free = shutil.disk_usage(self._folder)
        return Pong(
            name=self._me.name,
            version=__version__,
            now=now,
            leader=term is not None,
            address=self._me.address,
            term=term,
            offset=self._clock.now() - now,
            stalled=self._statistics.stalled(),
            disk_free=free,
            disk_size=size,
        )

    def judicators(self) -> list[Pong]:
        """See the port. Those that hang cost two seconds."""
        members = self._registry.judicators()
        told = ask_all(self._pong_of, members, PATIENCE)
        return [
            pong or self._silent(member, f"It did not answer within {PATIENCE:g} s.")
            for member, pong in zip(members, told, strict=True)
        ]

    def _pong_of(self, member: Member) -> Pong:
        if member.name == self._me.name or self._ask is None:
            return self._pong()
        try:
            return cast(Pong, self._ask(member.address, lambda other: other.ping()))
        except AccordError as error:
            return self._silent(member, error.message)

    def _silent(self, member: Member, trouble: str) -> Pong:
        return Pong(
            name=member.name,
            version="",
            now=self._store.now(),
            leader=member.name == self._registry.leader(),
            address=member.address,
            trouble=trouble,
        )

    def activity(self, everywhere: bool) -> Activity:  # noqa: FBT001  # as the port has it
        now = self._store.now()
        self._runs.check(self._store, now)
        own = self._runs.read(now)
        if not everywhere or self._ask is None:
            return own
        others = [m for m in self._registry.judicators() if m.name != self._me.name]
        seen = (own, *ask_all(self._activity_of, others, PATIENCE))
        return Activity(
            now=own.now,
            runs=tuple(run for one in seen if one for run in one.runs),
            sums=tuple(sum_ for one in seen if one for sum_ in one.sums),
        )

    def _activity_of(self, member: Member) -> Activity | None:
        """Return None where it does not answer: the list of judicators tells of it."""
        ask = self._ask
        try:
            return ask(member.address, lambda other: other.activity(False)) if ask else None
        except AccordError:
            return None

    def registered(self) -> list[Member]:
        since, found = self._registered
        now = self._clock.monotonic()
        if now - since >= REGISTERED:
            found = [
                # others cannot reach the socket of one machine: they are to come where they came now
                msgspec.structs.replace(one, address="") if one.address.startswith("/") else one
                for one in self._registry.judicators()
            ]
            self._registered = now, found
        return found

    def servers(self) -> list[Server]:
        return list(self._servers())


class NoAuthority(Nodes):
    """Handles requests for certificates on a platform that issues none."""

    def authority(self) -> bytes:
        raise NotFound(_NO_CERTIFICATES)

    def certify(self, application: Application) -> Admission:  # noqa: ARG002  # as the port has it
        raise NotFound(_NO_CERTIFICATES)
