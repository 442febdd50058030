"""What workers share through the executor's process: the caches' bookkeeping and the judicator's data.

``SharedCalls`` serves the calls in a slot's thread. The other classes stand in for it in a worker. A task
whose inputs and compiler output are cached makes no call.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from multiprocessing import reduction
from multiprocessing.connection import Connection
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
from cachetools import LRUCache

from accord.core.model.errors import SandboxError
from accord.core.model.ids import Digest, TaskId
from accord.core.model.result import Content
from accord.core.model.spec import Environment, Spec
from accord.core.scheduling.executor import SETUP_SLOT
from accord.core.scheduling.matching import blob_contents
from accord.executor.cache.disk import CacheLedger, CallGroup, SharedCall
from accord.executor.cache.environments import EnvironmentCache, LayerSource
from accord.executor.cache.inputs import BlobSource, InputFetcher, LiveInputFeeder
from accord.executor.cache.precompiled import LibraryCache, LibraryRequest
from accord.executor.cache.shares import Claim
from accord.executor.cache.unpacked import UnpackedEnvironment
from accord.executor.toolchains import Toolchains
from accord.executor.workers.messages import SharedCallReply, SharedCallRequest
from accord.ports.clock import Clock
from accord.ports.sandbox import ImageRoot
from accord.sandbox.container.provider import ContainerProvider

if TYPE_CHECKING:  # slow to import, and only autograders need them
    from accord.executor.containers import Containers
    from accord.sandbox.container.id_ranges import IdRange
    from accord.sandbox.container.runtime import Runtime

_MAX_VERIFIED_ITEMS = 4096
FETCHING_CALLS = ("acquire_environment", "acquire_container_image", "cache_input", "read_blob")
"""The calls that may take minutes, because they download or unpack files."""


class SharedParts(msgspec.Struct, frozen=True):
    """The components that exist once, in the executor's process."""

    blobs: BlobSource
    inputs: InputFetcher
    live_input: LiveInputFeeder
    ledger: CacheLedger
    calls: CallGroup
    libraries: LibraryCache
    environments: EnvironmentCache
    toolchains: Toolchains
    containers: Containers | None = None


class SharedCalls:
    """Serves the calls of one work item.

    ``close`` releases all that it holds, even if its worker has died.
    """

    def __init__(
        self,
        parts: SharedParts,
        spec: Spec,
        user: str,
        connection: Connection,
        stop: threading.Event,
        wait_for_privacy: Callable[[], bool],
    ) -> None:
        self.wait_for_privacy = wait_for_privacy
        self._parts = parts
        self._spec = spec
        self._user = user
        self._connection = connection
        self._stop = stop
        self._held = ExitStack()
        self._environments = ExitStack()
        self._led_calls: dict[str, tuple[ExitStack, SharedCall]] = {}
        self._temp_names: set[str] = set()

    def serve(self, call: SharedCallRequest) -> None:
        """Make a call and send its reply. Raises OSError if the worker is gone."""
        try:
            reply = SharedCallReply(getattr(self, call.method)(*call.args))
        except Exception as error:  # noqa: BLE001 - it is raised in the worker
            cause = error.__cause__
            reply = SharedCallReply(
                error=error, cause=cause if isinstance(cause, OSError) else None
            )
        self._connection.send(reply)
        if call.method == "open_live_input" and reply.error is None:
            reduction.send_handle(self._connection, reply.value, os.getpid())

    def close(self, sandbox_lifetime: ExitStack) -> None:
        """Release everything. Environments are released with ``sandbox_lifetime``, which may be longer."""
        sandbox_lifetime.push(self._environments)
        for temp_name in self._temp_names:
            self._parts.ledger.abort(temp_name)
        self._held.close()

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        return self._parts.blobs.read_blob(digest, offset, size)

    def cache_input(self, content: Content) -> None:
        self._parts.inputs.cache_blobs(content, _list_later_inputs(self._spec, content), self._stop)

    def open_live_input(self, task: TaskId) -> int:
        return self._held.enter_context(self._parts.live_input.open(task))

    def reserve(self, temp_name: str, size: int) -> bool:
        self._temp_names.add(temp_name)
        return self._parts.ledger.reserve(temp_name, size)

    def commit(self, temp_name: str, name: str) -> None:
        self._parts.ledger.commit(temp_name, name)
        self._temp_names.discard(temp_name)

    def abort(self, temp_name: str) -> None:
        self._parts.ledger.abort(temp_name)

    def drop(self, name: str) -> None:
        self._parts.ledger.drop(name)

    def mark_verified(self, name: str, modified_ns: int) -> None:
        self._parts.ledger.mark_verified(name, modified_ns)

    def is_verified(self, name: str, modified_ns: int) -> bool:
        return self._parts.ledger.is_verified(name, modified_ns)

    def join(self, name: str) -> tuple[bool, bool | None]:
        """Return whether the worker must do the shared work itself and, if not, whether the run
        that did it got a result.
        """
        with ExitStack() as stack:
            call = stack.enter_context(self._parts.calls.join(name, self._stop))
            if call.is_first:
                self._led_calls[name] = self._held.enter_context(stack.pop_all()), call
            return call.is_first, call.has_result

    def leave(self, name: str, has_result: bool | None) -> None:  # noqa: FBT001 - a remote call
        stack, call = self._led_calls.pop(name)
        call.has_result = has_result
        stack.close()

    def list_host_versions(self) -> Mapping[str, str]:
        return self._parts.toolchains.versions

    def request_library(self, request: LibraryRequest) -> None:
        self._parts.libraries.request_build(request, self._stop)

    def acquire_environment(self, requested: Environment, slot: int) -> UnpackedEnvironment:
        return self._hold(self._parts.environments, requested, slot)

    def acquire_container_image(
        self, requested: Environment, user: str
    ) -> tuple[UnpackedEnvironment, IdRange, Path]:
        """Return an image, the ids that own it, and a directory for the files of containers."""
        if (containers := self._parts.containers) is None:
            raise SandboxError("The executor can run no containers. See its log for the reason.")
        image = self._hold(containers.images, requested, SETUP_SLOT, user)
        return image, containers.runtime.ids, containers.runtime.directory

    def _hold(
        self, cache: EnvironmentCache, requested: Environment, slot: int, cpu_payer: str = ""
    ) -> UnpackedEnvironment:
        """Acquire an environment within the user's share of the inodes, until ``close``."""
        claim = Claim(cache.disk.inode_shares, self._user)
        self._environments.callback(claim.release)

        source = LayerSource(self._parts.inputs, requested, claim)
        unpacked = cache.acquire(requested, slot, self._stop, cpu_payer, source)
        self._environments.callback(cache.release, unpacked)
        return unpacked


def _list_later_inputs(spec: Spec, current: Content) -> list[Content]:
    """Return a task's other input blobs, starting with those that follow ``current``."""
    environments = [spec.environment, *(t.environment for t in spec.installed_toolchains)]
    layers = {layer.digest for e in environments if e for layer in e.contents}
    inputs = [content for content in blob_contents(spec) if content.digest not in layers]
    index = inputs.index(current) if current in inputs else -1
    return inputs[index + 1 :] + inputs[: max(index, 0)]


class ExecutorLink:
    """A worker's ``work`` connection, and its stand-in for the ``SharedParts``. Thread-safe.

    Methods raise OSError or EOFError if the executor is gone. They ignore ``stop``, because the
    executor knows when it has stopped a work item.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._send_lock = threading.Lock()
        self._call_lock = threading.RLock()
        self._used_items: dict[str, None] = {}
        self._verified_items: LRUCache[tuple[str, int], bool] = LRUCache(_MAX_VERIFIED_ITEMS)

    def send(self, message: object) -> None:
        with self._send_lock:
            self._connection.send(message)

    def _call(self, method: str, *args: Any) -> Any:
        with self._call_lock:
            self.send(SharedCallRequest(method, args))
            reply: SharedCallReply = self._connection.recv()
        if reply.error is not None:
            raise reply.error from reply.cause
        return reply.value

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        data: bytes = self._call("read_blob", digest, offset, size)
        return data

    def cache_input(self, content: Content) -> None:
        self._call("cache_input", content)

    @contextmanager
    def open_live_input(self, task: TaskId) -> Iterator[int]:
        with self._call_lock:
            self._call("open_live_input", task)
            fd = reduction.recv_handle(self._connection)
        os.set_inheritable(fd, False)
        try:
            yield fd
        finally:
            os.close(fd)

    def wait_for_privacy(self) -> bool:
        return bool(self._call("wait_for_privacy"))

    def touch(self, name: str) -> None:
        self._used_items[name] = None

    def pop_used_items(self) -> tuple[str, ...]:
        """Return the cache items that were read since the last call."""
        names, self._used_items = self._used_items, {}
        return tuple(names)

    def reserve(self, temp_name: str, size: int) -> bool:
        return bool(self._call("reserve", temp_name, size))

    def commit(self, temp_name: str, name: str) -> None:
        self._call("commit", temp_name, name)

    def abort(self, temp_name: str) -> None:
        self._call("abort", temp_name)

    def drop(self, name: str) -> None:
        self._call("drop", name)

    def mark_verified(self, name: str, modified_ns: int) -> None:
        self._call("mark_verified", name, modified_ns)

    def is_verified(self, name: str, modified_ns: int) -> bool:
        # Asking takes a noticeable part of a short task, and a positive answer does not change.
        key = name, modified_ns
        with self._call_lock:
            if not self._verified_items.get(key):
                self._verified_items[key] = self._call("is_verified", name, modified_ns)
            return self._verified_items[key]

    @contextmanager
    def join(self, name: str, stop: threading.Event) -> Iterator[SharedCall]:  # noqa: ARG002 - see the class
        is_first, has_result = self._call("join", name)
        call = SharedCall(is_first=is_first)
        call.has_result = has_result
        try:
            yield call
        finally:
            if is_first:
                self._call("leave", name, call.has_result)

    def list_host_versions(self) -> Mapping[str, str]:
        """Return the executor's current ``Toolchains.versions``."""
        versions: Mapping[str, str] = self._call("list_host_versions")
        return versions

    def request_library(self, request: LibraryRequest, stop: threading.Event) -> None:  # noqa: ARG002 - see the class
        self._call("request_library", request)

    def acquire(
        self,
        requested: Environment,
        slot: int,
        stop: threading.Event,  # noqa: ARG002 - see the class
    ) -> UnpackedEnvironment:
        unpacked: UnpackedEnvironment = self._call("acquire_environment", requested, slot)
        return unpacked

    def release(self, unpacked: UnpackedEnvironment) -> None:
        """Do nothing: the executor releases environments when their sandboxes are gone."""

    def acquire_container_image(
        self, requested: Environment, user: str
    ) -> tuple[ImageRoot, IdRange, Path]:
        image, ids, directory = self._call("acquire_container_image", requested, user)
        return image, ids, directory


class SlotContainers:
    """A worker's ``ContainerSource``. The worker starts its containers itself, so that they die with it."""

    def __init__(
        self, slot: int, link: ExecutorLink, provider: ContainerProvider, clock: Clock
    ) -> None:
        self._slot = slot
        self._link = link
        self._provider = provider
        self._clock = clock
        self._runtime: Runtime | None = None

    def acquire(self, requested: Environment, user: str) -> tuple[Runtime, ImageRoot]:
        from accord.executor.containers import create_runtime  # slow to import, and rarely needed

        image, ids, directory = self._link.acquire_container_image(requested, user)
        if self._runtime is None:
            own_directory = directory / f"slot-{self._slot}"
            self._runtime = create_runtime(self._provider, ids, own_directory, self._clock)
        return self._runtime, image

    def close(self) -> None:
        if self._runtime is not None:
            self._runtime.close()
