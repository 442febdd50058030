"""The members of the cluster, their certificates, the tokens of users, and the figures of the whole."""

from __future__ import annotations

import math
import shutil
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, cast

import msgspec

from accord import __version__
from accord.clock import ask_all
from accord.core.model import ids
from accord.core.model.errors import AccordError, NotFound
from accord.core.model.ids import ExecutorName, TokenId
from accord.core.model.user import Accounts, Token, User
from accord.core.scheduling.activity import Activity
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import Queue, takes_work
from accord.judicator.context import Shared
from accord.judicator.state.election import Leadership
from accord.metrics.catalog import gathered
from accord.ports.judicator import Figures, Judicator, Pong, Server
from accord.ports.nodes import Admission, Application, Nodes
from accord.ports.registry import Member

Ask = Callable[[str, Callable[[Judicator], Any]], Any]
"""Asks another judicator, by its address, within seconds. Raises what it raises, and Unavailable."""
PATIENCE = 2.0
"""Seconds for the answer of another judicator."""
REGISTERED = 1.0
"""Seconds for which the list of judicators is told as it was last read."""
FRESH = 5.0
"""Seconds for which the numbers are told again: several may watch."""
NAMED = 20
"""Stalled executors that are named."""
SPARING = 50.0
"""For so many times the seconds that counting took: queues may be long."""
QUEUES = 500
"""Queues that are counted; see ``evaluator.Queue``."""


class Members:
    """``folder`` lies on the disk that it fills."""

    def __init__(
        self,
        shared: Shared,
        leadership: Leadership,
        statistics: Statistics,
        check_token: Callable[[Token], Token | None],
        folder: Path,
        ask: Ask | None,
        servers: Callable[[], Sequence[Server]],
        nodes: Nodes | None,
    ) -> None:
        self._store = shared.store
        self._runs = shared.runs
        self._clock = shared.clock
        self._registry = leadership.registry
        self._leadership = leadership
        self._statistics = statistics
        self._check_token = check_token
        self._me = leadership.member
        self._folder = folder
        self._ask = ask
        self._servers = servers
        self._nodes = nodes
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

    def authority(self) -> bytes:
        return self._trusted().authority()

    def certify(self, application: Application) -> Admission:
        return self._trusted().certify(application)

    def _trusted(self) -> Nodes:
        if self._nodes is None:
            raise NotFound(
                "The nodes of this platform have no certificates. Only clusters have them."
            )
        return self._nodes

    def authenticate(self, hash_: str) -> Token | None:
        token = self._store.token_by_hash(hash_)
        if token is None or not token.alive(self._store.now()):
            return None
        return self._check_token(token)

    def put_token(self, token: Token) -> None:
        ids.name(token.user, "user")
        ids.digest(token.hash)
        self._store.put_token(token, User(name=token.user, created=self._store.now()))

    def tokens(self) -> list[Token]:
        return self._store.tokens()

    def accounts(self, text: str, limit: int) -> Accounts:
        found = [one for one in self._store.users() if text.lower() in one.name.lower()]
        names, now = {one.name for one in found[:limit]}, self._store.now()
        alive = (one for one in self._store.tokens() if one.user in names and one.alive(now))
        return Accounts(
            users=tuple(found[:limit]),
            tokens=tuple(msgspec.structs.replace(one, hash="") for one in alive),
            more=len(found) > limit,
        )

    def set_quotas(self, user: User) -> None:
        ids.name(user.name, "user")
        known = (one.created for one in self._store.users() if one.name == user.name)
        user.check()
        self._store.put_user(msgspec.structs.replace(user, created=next(known, self._store.now())))

    def revoke_token(self, id_: TokenId) -> None:
        token = self._store.token_by_id(id_)
        if token is None:
            raise NotFound("There is no such token. List the users again.")
        if token.revoked is None:
            self.put_token(msgspec.structs.replace(token, revoked=self._store.now()))


class Statistics:
    """The whole in numbers."""

    def __init__(self, shared: Shared) -> None:
        self._store = shared.store
        self._executors = shared.executors
        self._clock = shared.clock
        self._lock = threading.Lock()
        self._known = Figures()
        self._until = -math.inf

    def figures(self) -> Figures:
        """As of a few seconds ago."""
        with self._lock:  # who comes meanwhile has the same answer
            began = self._clock.monotonic()
            if began >= self._until:
                self._known = self._counted()
                now = self._clock.monotonic()
                self._until = now + max(FRESH, SPARING * (now - began))
            return self._known

    def _counted(self) -> Figures:
        known = self._executors.all()
        return Figures(
            tasks={status.value: number for status, number in self._store.counts().items()},
            waiting=self._waiting(),
            executors={s.value: number for s, number in Counter(e.state for e in known).items()},
            slots=sum(e.info.slots for e in known if takes_work(e)),
            stalled=sum(map(_is_stalled, known)),
        )

    def _waiting(self) -> dict[str, int]:
        keys = list(self._store.queues())[:QUEUES]
        return gathered((Queue.parse(key).needs, self._store.queued(key)) for key in keys)

    def stalled(self) -> tuple[ExecutorName, ...]:
        """The first of those that are idle while work that they could do waits."""
        return tuple(e.name for e in self._executors.all() if _is_stalled(e))[:NAMED]


def _is_stalled(executor: Executor) -> bool:
    return executor.stalled_since > 0
