"""Brings the images of workspaces into the executor's cache, from their registries and from the store.

A pull has its own thread. A user's workspaces with the same image share it, and it outlives them for a while,
so that a client whose request has timed out finds it advanced.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Hashable, Iterator
from concurrent import futures
from functools import partial
from pathlib import Path

from accord.apps.workspaces.executor.resolutions import ResolutionCache
from accord.apps.workspaces.executor.resolver import Resolver
from accord.apps.workspaces.executor.shares import ImageShares
from accord.apps.workspaces.images.credentials import read_logins
from accord.apps.workspaces.images.registry import Repository
from accord.apps.workspaces.model import Workspace
from accord.apps.workspaces.protocol import NoRoom, Resolve
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.core.model.errors import NoSpace
from accord.core.model.result import Content
from accord.core.model.spec import Environment, Image
from accord.core.model.units import format_size
from accord.core.scheduling.executor import SETUP_SLOT
from accord.executor.cache.environments import EnvironmentCache, LayerSource
from accord.executor.cache.inputs import InputFetcher
from accord.executor.cache.shares import Claim
from accord.executor.cache.unpacked import UnpackedEnvironment
from accord.executor.cache.unpacking import Permits
from accord.executor.stopping import Stopped
from accord.ports.clock import Clock
from accord.system.clock import call_in_thread

_MAX_PULLS = 32
_MAX_PULLS_PER_USER = 8
_UNWANTED_TTL_SECONDS = 90.0
"""A pull goes on for this long without a workspace. Harbor waits up to 30 s between its requests."""
_POLL_SECONDS = 0.1


class _Progress:
    """Observes the downloads of one image, until ``stop`` is set."""

    def __init__(self, clock: Clock, stop: threading.Event) -> None:
        self._clock = clock
        self.stop = stop
        self.received: dict[Content, int] = {}
        self.retry_reason = ""

    def note_received(self, layer: Content, size: int) -> None:
        self.received[layer] = size
        self.retry_reason = ""
        if self.stop.is_set():
            raise Stopped

    def wait(self, seconds: float, reason: str) -> None:
        self.retry_reason = reason
        if self._clock.wait_event(self.stop, seconds):
            raise Stopped


class _Pull(LayerSource):
    """One user's claim on an environment's layers, from the first download until its workspaces end."""

    max_parallel_downloads = 3  # as in Docker and containerd

    def __init__(
        self,
        puller: Puller,
        cache: EnvironmentCache,
        environment: Environment,
        workspace: Workspace,
    ) -> None:
        self._claims = [
            Claim(shares, workspace.user, puller.settings.user_share)
            for shares in (cache.disk.inode_shares, puller.shares)
        ]
        super().__init__(puller.inputs, environment, *self._claims)
        self._cache = cache
        self._puller = puller
        self._user = workspace.user
        self._pool = workspace.pool
        image = environment.image
        self._pulled_count = image.pulled_count if image else 0
        self._repository = image and image.repository and puller.open_repository(image.repository)
        self._is_queued = False
        self.progress = _Progress(puller.clock, threading.Event())
        self.future: futures.Future[UnpackedEnvironment] = futures.Future()
        self.resources = contextlib.ExitStack()
        self.holder_count = 0
        self.wanted_at = puller.clock.monotonic()

    def identify(self, index: int) -> str:
        # Anyone can write any digest into a manifest. So a cached layer is found only by those who would
        # have downloaded it with the same permissions, and never in place of a layer of the store.
        if self._repository and index < self._pulled_count:
            layer = self.environment.layers[index]
            return repr((self._pool, self._repository.account, layer.digest, layer.size))
        return super().identify(index)

    @contextlib.contextmanager
    def admit(self, stop: threading.Event) -> Iterator[None]:
        self._is_queued = True
        with self._puller.get_permits(self._repository.account if self._repository else "").hold(
            self._user, stop
        ):
            self._is_queued = False
            yield

    def download(
        self, index: int, save: Callable[[Iterator[bytes]], None], stop: threading.Event
    ) -> None:
        layer = self.environment.layers[index]
        image = self.environment.image
        if image and self._repository and index < self._pulled_count:
            self._repository.download(image, layer, save, self.progress)
        else:
            super().download(index, lambda chunks: save(self._count(layer, chunks)), stop)

    def _count(self, layer: Content, chunks: Iterator[bytes]) -> Iterator[bytes]:
        size = 0
        for chunk in chunks:
            self.progress.note_received(layer, size := size + len(chunk))
            yield chunk

    def note_ready(self, index: int) -> None:
        layer = self.environment.layers[index]
        self.progress.received[layer] = layer.size

    def acquire(self) -> UnpackedEnvironment:
        for claim in self._claims:
            self.resources.callback(claim.release)
        try:
            unpacked = self._cache.acquire(
                self.environment, SETUP_SLOT + 1, self.progress.stop, self._user, self
            )
        except NoSpace as error:
            raise NoRoom(error.message) from error
        except Stopped as error:
            raise NoRoom(
                "The pull was cancelled: the executor is stopping, or short of disk space."
            ) from error
        self.resources.callback(self._cache.release, unpacked)
        return unpacked

    def describe(self, others: list[_Pull]) -> str:
        """Return a sentence about the progress. ``others`` may be downloading some of its layers."""
        name = self.environment.name
        if self._is_queued:
            return f"Waiting for other pulls to finish before pulling {name}."
        sources = [self, *(other for other in others if other._user == self._user)]
        layers = set(self.environment.layers)
        total = sum(layer.size for layer in layers)
        done = sum(
            max(pull.progress.received.get(layer, 0) for pull in sources) for layer in layers
        )
        if done == total:
            return f"Unpacking {name}."
        reason = self.progress.retry_reason
        retry = f" Retrying, because {reason}." if reason else ""
        return f"Pulling {name}: {format_size(done)} of {format_size(total)}.{retry}"


class Puller:
    """The pulls of one executor. Thread-safe.

    With a ``data_directory``, resolved references outlast a restart.
    """

    def __init__(
        self,
        settings: WorkspaceSettings,
        shares: ImageShares,
        inputs: InputFetcher,
        clock: Clock,
        data_directory: str | None = None,
    ) -> None:
        self.settings = settings
        self.shares = shares
        self.inputs = inputs
        self.clock = clock
        self._permits: dict[str, Permits] = {}
        self._lock = threading.RLock()
        self._pulls: dict[Hashable, _Pull] = {}
        """The pulls that have not finished."""

        directory = (
            None if data_directory is None else Path(data_directory, "executor", "references")
        )
        self._resolver = Resolver(ResolutionCache(directory), clock)

    def get_permits(self, account: str) -> Permits:
        """Return the permits for one registry, or for the store, so that an outage holds up no other."""
        return self._permits.setdefault(
            account, Permits(self.clock, _MAX_PULLS, _MAX_PULLS_PER_USER)
        )

    def open_repository(self, name: str) -> Repository:
        """Return a client. The credentials are read each time, because many registries rotate them."""
        logins = read_logins(self.settings.registry_credentials)
        return Repository(name, self.settings.registries, logins, self.clock)

    def resolve(self, operation: Resolve, architecture: str) -> Image:
        """Return the image that a reference stands for. Raises NotFound, Invalid or PullFailed."""
        reference = operation.reference
        repository = self.open_repository(reference.repository)
        return self._resolver.resolve(
            repository, reference.version, architecture, skips_cache=operation.skips_cache
        )

    @contextlib.contextmanager
    def hold(
        self,
        cache: EnvironmentCache,
        environment: Environment,
        workspace: Workspace,
        on_wait: Callable[[Callable[[], str]], None],
    ) -> Iterator[UnpackedEnvironment]:
        """Keep an environment in the cache during the block, after pulling it if necessary.

        ``on_wait`` is called often with a function that describes the progress, and raises to stop waiting.
        Raises NoRoom, PullFailed, and the errors of ``EnvironmentCache.acquire``.
        """
        new = _Pull(self, cache, environment, workspace)
        key = workspace.user, environment.name, *map(new.identify, range(len(environment.layers)))
        with self._lock:
            pull = self._pulls.get(key, new)
            pull.holder_count += 1
            if pull is new:
                pull.holder_count += 1  # for its thread
                pull.future = call_in_thread(partial(self._run, key, pull), "pull")
                self._pulls[key] = pull
        try:
            while not futures.wait([pull.future], _POLL_SECONDS).done:
                pull.wanted_at = self.clock.monotonic()
                on_wait(lambda: pull.describe(self._list_pulls()))
            yield pull.future.result()
        finally:
            self._drop(pull)

    def _run(self, key: Hashable, pull: _Pull) -> UnpackedEnvironment:
        try:
            return pull.acquire()
        finally:
            with self._lock:
                del self._pulls[key]
            self._drop(pull)

    def _drop(self, pull: _Pull) -> None:
        with self._lock:
            pull.holder_count -= 1
            is_last = not pull.holder_count
        if is_last:
            pull.resources.close()

    def _list_pulls(self) -> list[_Pull]:
        with self._lock:
            return [*self._pulls.values()]

    def list_pending_layers(self) -> list[Content]:
        """Return the layers of the pulls that have not finished."""
        return [layer for pull in self._list_pulls() for layer in pull.environment.layers]

    def cancel_unwanted(self) -> None:
        for pull in self._list_pulls():
            if self.clock.monotonic() > pull.wanted_at + _UNWANTED_TTL_SECONDS:
                pull.progress.stop.set()

    def cancel_all(self) -> None:
        for pull in self._list_pulls():
            pull.progress.stop.set()
