"""A real judicator as a simulated process: its threads are events, and its store and registry can fail."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, NoReturn, cast
from unittest import mock

from msgspec.structs import replace

from accord.config import JudicatorSettings
from accord.core.model.errors import AccordError, Unavailable
from accord.core.model.ids import BatchId, Digest, UserName
from accord.judicator.service import JudicatorService
from accord.ports.blobs import BlobStore
from accord.ports.registry import Registry
from accord.ports.store import Store, Writes
from accord.system.clock import BackgroundLoop
from tests.support.memory.registry import MemoryRegistry
from tests.support.simulation.blobs import GRACE_SECONDS, CheckedBlobs
from tests.support.simulation.store import CheckedStore
from tests.support.simulation.world import Timer, World

RETRY_SECONDS = 0.3
STORE_BUSY_SECONDS = 0.01
CommitFault = Callable[[Callable[[], list[BatchId]]], list[BatchId]]
"""Replaces one commit. It gets the function that would perform it."""


class Servers:
    """What all judicators share."""

    def __init__(self, world: World, spool: Path, commit_seconds: float, lease: float) -> None:
        self.world = world
        self.spool = spool
        self.commit_seconds = commit_seconds
        self.lease = lease
        self.blobs = CheckedBlobs(world)
        self.store = CheckedStore(world, self.blobs)
        self.registry = MemoryRegistry(world)
        self.is_registry_down = False
        self.deposal_rate = 0.0
        """The probability that the fence is freed just before a call that needs it."""
        self.interrupt_collector: Callable[[Collection[Digest]], None] = lambda _: None
        """Called between two steps of the blob collector, with the blobs that it is deciding on."""


class _Link:
    """Passes calls on to a server. ``check`` runs before each, and may raise."""

    def __init__(self, server: object, check: Callable[[], None]) -> None:
        self._server = server
        self._check = check

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(self._server, name)

        def call(*arguments: Any, **keywords: Any) -> Any:
            self._check()
            return method(*arguments, **keywords)

        setattr(self, name, call)
        return call


class JudicatorProcess:
    """One judicator, from its start until it stops or crashes."""

    def __init__(self, name: str, servers: Servers) -> None:
        self.name = name
        self.is_alive = True
        self.is_hung = False
        self.reaches_store = True
        self.reaches_registry = True
        self.commit_fault: CommitFault | None = None
        self.spares_empty_commits = False
        """Whether ``commit_fault`` waits for a commit that changes something."""
        self.is_committing = False
        self.open_calls: dict[Callable[[AccordError], None], None] = {}
        """For each call that it has not answered, the function that fails it."""

        self._servers = servers
        self._world = world = servers.world
        self._postponed: list[Callable[[], object]] = []

        store = _Link(servers.store, self._check_store)
        vars(store).update(now=world.now, commit=self._commit, find_referrers=self._find_referrers)
        blobs = _Link(servers.blobs, self._check_store)
        vars(blobs).update(has_outage=servers.blobs.has_outage, remove=self._remove_blobs)

        self.service = JudicatorService(
            store=cast(Store, store),
            blobs=cast(BlobStore, blobs),
            registry=cast(Registry, _Link(servers.registry, self._check_registry)),
            clock=world,
            ids=world,
            spool=servers.spool,
            settings=JudicatorSettings(name=name, lease=servers.lease, blob_grace=GRACE_SECONDS),
            connect_peer=_refuse_connection,
        )
        self.loop = self.service.context.loop

    @property
    def holds_fence(self) -> bool:
        return self._servers.store.read_fence().holder == self.name

    def risk_deposal(self) -> None:
        """Perhaps lose the fence, and go on without knowing it."""
        if self._world.happens(self._servers.deposal_rate) and self.holds_fence:
            fence = self._servers.store.read_fence()
            self._servers.store.replace_fence(replace(fence, token="", holder=""), fence)

    def start(self) -> None:
        with mock.patch.object(
            BackgroundLoop, "start", lambda loop: _Thread(loop, self, self._world)
        ):
            self.service.start()

    def stop(self) -> None:
        """Stop as planned, as soon as no commit is in progress."""
        if self.is_committing or self.is_hung:
            self._world.call_later(STORE_BUSY_SECONDS, self.stop)
        elif self.is_alive:
            self.service.stop()
            self.crash()

    def crash(self) -> None:
        self.is_alive = False
        self.fail_open_calls()

    def fail_open_calls(self) -> None:
        for fail in [*self.open_calls]:
            fail(Unavailable())

    def hang(self, seconds: float) -> None:
        """Do nothing for a while, in the middle of whatever has called this."""
        self.is_hung = True
        outer_hang = self._world.hung_until == math.inf
        self._world.hung_until = math.inf
        self._world.run(seconds)
        self._world.hung_until = math.inf if outer_hang else self._world.time
        self.is_hung = False
        postponed, self._postponed = self._postponed, []
        for action in postponed:
            self._world.call_later(0, lambda action=action: self.execute(action))  # type: ignore[misc]  # a default binds it

    def execute(self, action: Callable[[], object]) -> None:
        """Run an action in this process, when it can."""
        if self.is_hung:
            self._postponed.append(action)
        elif self.is_alive:
            action()

    def upload(self, owner: str, data: bytes, user: UserName | None = None) -> None:
        """Store a blob as a client does. Raises Unavailable."""
        self._check_store()
        name = f"{owner}/{self._world.random_string()}"
        self.service.write_blob(name, 0, data)
        digest, _ = self.service.commit_blob(name, user or "")
        self._servers.blobs.record_lookup(digest, user)

    def _check_store(self) -> None:
        if not (self.is_alive and self.reaches_store):
            raise Unavailable

    def _check_registry(self) -> None:
        if self._servers.is_registry_down or not (self.is_alive and self.reaches_registry):
            raise Unavailable

    def _find_referrers(self, digests: Collection[Digest]) -> dict[Digest, set[UserName]]:
        self._check_store()
        referrers = self._servers.store.find_referrers(digests)
        self._servers.interrupt_collector(digests)
        return referrers

    def _remove_blobs(self, digests: Collection[Digest], written_before: float) -> set[Digest]:
        self._servers.interrupt_collector(digests)
        self._check_store()
        removed = self._servers.blobs.remove(digests, written_before)
        self._servers.interrupt_collector(removed)
        return removed

    def _commit(self, token: str, writes: Writes) -> list[BatchId]:
        self._check_store()
        fault = None
        if self.commit_fault and not (self.spares_empty_commits and writes == Writes()):
            fault, self.commit_fault = self.commit_fault, None
        self.is_committing = True
        try:
            self._world.run(self._servers.commit_seconds * self._world.jitter())
            self._check_store()
            if fault:
                return fault(lambda: self._servers.store.commit(token, writes))
            return self._servers.store.commit(token, writes)
        finally:
            self.is_committing = False


def _refuse_connection(address: str) -> NoReturn:
    raise Unavailable  # the simulated network forwards calls itself


class _Thread:
    """Takes the place of a ``BackgroundLoop``'s thread."""

    def __init__(self, loop: BackgroundLoop, process: JudicatorProcess, world: World) -> None:
        self._loop = loop
        self._process = process
        self._timer = Timer(world, lambda: process.execute(self._step))
        self._is_running = False
        self._is_woken = False
        vars(loop)["wake"] = self._wake
        self._timer.set(0)

    def _wake(self) -> None:
        self._is_woken = True
        self._timer.set(0)

    def _step(self) -> None:
        if self._is_running or self._loop._stopped:
            return
        if self._process.is_committing and self._loop.name == "jobs":
            # A job waits for the loop, which cannot go on before this call has returned.
            self._timer.set(STORE_BUSY_SECONDS)
            return
        self._is_running, self._is_woken = True, False
        try:
            seconds = self._loop._step()
        except AccordError:
            seconds = RETRY_SECONDS
        self._is_running = False
        self._timer.set(0 if self._is_woken else seconds)
