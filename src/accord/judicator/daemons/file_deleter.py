"""The file deleter: removes blobs that no task, environment or app refers to."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable

from accord.core.model.ids import Digest
from accord.judicator.handlers.environments import environment_blobs
from accord.judicator.state.storage_quota import SPARING
from accord.ports.blobs import Blobs
from accord.ports.clock import Clock
from accord.ports.store import Store

SWEEP = 5.0
"""Seconds between two sweeps of blobs."""


class SweepBlobs:
    """Removes blobs that nothing refers to after the grace, and the files of purged tasks within seconds."""

    name = "sweep_blobs"

    def __init__(
        self,
        store: Store,
        blobs: Blobs,
        clock: Clock,
        grace: float,
        roots: Callable[[], Iterable[Digest]],
    ) -> None:
        self.every = SWEEP
        self._longest = max(60.0, grace / 12)
        self._store = store
        self._blobs = blobs
        self._clock = clock
        self._grace = grace
        self._roots = roots

    def run(self, now: float) -> int:
        """Sweep once. One pass does it all, so it answers 0: nothing is left for the next."""
        began = self._clock.monotonic()
        named = itertools.chain(self._roots(), environment_blobs(self._store))
        marked = itertools.chain(named, self._store.blob_digests())
        self._blobs.sweep(marked, now, self._grace)
        took = self._clock.monotonic() - began
        self.every = min(max(SWEEP, SPARING * took), self._longest)
        return 0
