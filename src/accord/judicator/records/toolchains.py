"""Store the installed toolchains, and choose those of new tasks.

A problem or batch pins the toolchain that it first gets for a language, so that all its later tasks use
the same one.

The installations are one key-value entry that references blobs. Tasks reference those blobs too, so removing
a toolchain does not affect the tasks that already have it. ``core.scheduling.toolchains`` has the rules.
"""

from __future__ import annotations

import functools
import math
import threading
from collections.abc import Callable, Collection

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.installations import Installations
from accord.core.model.result import ToolchainInfo
from accord.core.model.serialization import Decoder, encode
from accord.core.model.spec import Spec
from accord.core.model.task import NewTask
from accord.core.model.user import NO_USER
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.toolchains import Pins, ToolchainChooser
from accord.judicator.records.executors import ExecutorCache
from accord.judicator.records.pools import PoolRegistry
from accord.judicator.records.versioned import cas_attempts, update_value
from accord.ports.clock import Clock
from accord.ports.store import KeyValue, KeyValueStore, ValueReferences

INSTALLATIONS_KEY = "toolchains"
_PINS_KEY_PREFIX = "toolchain-pins/"
"""A problem's pins are stored under this prefix, followed by its name."""
_MAX_INSTALLATIONS_BYTES = 512 << 10
"""The record of all installations has room for about 200 toolchains."""
_CACHE_TTL_SECONDS = 1.0
"""How long the installations are cached, and so how long other nodes may take to notice a new toolchain."""

_decode_installations = functools.lru_cache(1)(Decoder(Installations))
_decode_pins = Decoder(dict[str, ToolchainInfo])


class ToolchainRegistry:
    """Stores the installations, and gives new tasks their toolchains. Thread-safe."""

    def __init__(
        self,
        store: KeyValueStore,
        executors: ExecutorCache,
        pools: PoolRegistry,
        clock: Clock,
        min_isolation: str,
    ) -> None:
        self._store = store
        self._executors = executors
        self._pools = pools
        self._clock = clock
        self._min_isolation = min_isolation
        self._lock = threading.Lock()
        self._cached = Installations()
        self._cached_at = -math.inf

    def read(self) -> Installations:
        """Return the current installations from the store."""
        with self._lock:  # a slow read must not replace the result of a later one
            self._cached = _parse(self._store.get_value(INSTALLATIONS_KEY))
            self._cached_at = self._clock.monotonic()
            return self._cached

    def update(self, change: Callable[[Installations], Installations]) -> None:
        """Replace the installations atomically. Raises Invalid if they become too many."""

        def apply(stored: bytes | None) -> tuple[bytes, None]:
            document = encode(change(_parse(stored)))
            if len(document) > _MAX_INSTALLATIONS_BYTES:
                raise Invalid("There are too many toolchains. Run: accord language delete NAME")
            return document, None

        update_value(self._store, INSTALLATIONS_KEY, apply, subject="list of toolchains")
        self.read()

    def create_chooser(self, pool: str | None = None) -> ToolchainChooser:
        """Return a chooser for the present toolchains, and for all executors or those that serve ``pool``."""
        if self._clock.monotonic() - self._cached_at >= _CACHE_TTL_SECONDS:
            self.read()
        return ToolchainChooser(
            self._cached.toolchains, self._list_executors, self._min_isolation, pool
        )

    def _list_executors(self) -> list[Executor]:
        self._executors.refresh_if_stale()
        return self._executors.all()

    def bind(self, new_task: NewTask, batch_pins: Pins | None = None) -> NewTask:
        """Return the task with its toolchains. A problem's pins take precedence over ``batch_pins``.

        Raises Invalid if a language is unknown, or a pinned toolchain has been removed.
        """
        pool = self._pools.read_cached().find_task_pool(self._pools.add_courses(new_task))
        try:
            spec = self._bind_spec(new_task.spec, pool, batch_pins)
        except Invalid:  # another judicator may have installed the toolchain a moment ago
            self.read()
            spec = self._bind_spec(new_task.spec, pool, batch_pins)
        return new_task if spec is new_task.spec else msgspec.structs.replace(new_task, spec=spec)

    def _bind_spec(self, spec: Spec, pool: str, batch_pins: Pins | None) -> Spec:
        chooser = self.create_chooser(pool)
        if not spec.problem:
            return chooser.bind(spec, batch_pins)
        key = _PINS_KEY_PREFIX + spec.problem.name
        for _ in cas_attempts("problem"):
            stored = self._store.get_value(key)
            pins = _decode_pins(stored) if stored else {}
            pin_count = len(pins)
            bound = chooser.bind(spec, pins)
            if len(pins) == pin_count or self._store.compare_and_swap(key, encode(pins), stored):
                break
        return bound

    def read_pins(self, problem: str) -> dict[str, ToolchainInfo]:
        """Return the toolchains that a problem has pinned, keyed by ``LANGUAGE`` or
        ``LANGUAGE@VERSION``.
        """
        stored = self._store.get_value(_PINS_KEY_PREFIX + problem)
        return _decode_pins(stored) if stored else {}

    def delete_pins(self, problem: str, keys: Collection[str]) -> None:
        """Delete a problem's pins with these keys, so that its next submission chooses those
        toolchains again.
        """

        def delete(stored: bytes | None) -> tuple[bytes | None, None]:
            pins = _decode_pins(stored) if stored else {}
            remaining = {key: pinned for key, pinned in pins.items() if key not in keys}
            return encode(remaining) if remaining else None, None

        if keys:
            update_value(self._store, _PINS_KEY_PREFIX + problem, delete, subject="problem")


def _parse(stored: bytes | None) -> Installations:
    return _decode_installations(stored) if stored else Installations()


def read_toolchain_references(pair: KeyValue) -> ValueReferences:
    """Return the blobs of all installed toolchains."""
    digests = [
        layer.digest for toolchain in _parse(pair.value).toolchains for layer in toolchain.layers
    ]
    return ValueReferences(NO_USER, digests, "an installed toolchain")
