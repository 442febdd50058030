"""The room on the disk that an executor's environment caches share, and what is evicted when it is short.

Each cache has its own limit in bytes. The inodes have one limit for all caches, and one share for each user.
"""

from __future__ import annotations

import math
import os
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

import msgspec

from accord.executor.cache.shares import InodeShares
from accord.system.disk import DiskAmount

RESERVED_INODES = 4000
"""Layers leave this many inodes free: twice as many as a ``DiskBudget`` wants before it evicts a sandbox."""
_INODE_SHARE = 0.8
"""All layers take at most this part of the inodes that other files leave free."""
_UNLIMITED_INODES = sys.maxsize // 4


class CachedLayer(msgspec.Struct, eq=False):
    """An unpacked layer."""

    path: Path
    amount: DiskAmount
    users: int = 0
    trusted_until: float = -math.inf
    """When (monotonic) the layer's files must be checked again."""


class LayerCache(Protocol):
    """What a ``CacheDisk`` needs from each of its caches. Thread-safe."""

    @property
    def used(self) -> DiskAmount:
        """What all its layers take."""

    def list_idle_layers(self) -> list[CachedLayer]:
        """Return the layers that are not in use, the least recently used first."""

    def evict(self, layer: CachedLayer) -> None:
        """Delete a layer, unless it has come into use."""


class Reservation(msgspec.Struct, eq=False):
    """The room for a layer that is being fetched, including its archive."""

    cache: LayerCache
    amount: DiskAmount = DiskAmount()
    written: DiskAmount = DiskAmount()
    """The part of ``amount`` that is known to be on the disk already."""
    is_unpacking: bool = False
    """True while an unknown part of the rest is on the disk too."""


class CacheDisk:
    """The file system of ``directory``. Thread-safe. Methods raise OSError."""

    def __init__(self, directory: Path) -> None:
        self.caches: list[LayerCache] = []
        self._directory = directory
        self._lock = threading.Lock()
        self._reservations: list[Reservation] = []
        self._room = DiskAmount()

        status = os.statvfs(directory)
        self.total = DiskAmount(
            status.f_blocks * status.f_frsize, status.f_files or _UNLIMITED_INODES
        )
        self.inode_shares = InodeShares(
            self.count_inode_capacity, int(_INODE_SHARE * self.total.inodes)
        )

    def holds(self, path: Path) -> bool:
        return path.stat().st_dev == self._directory.stat().st_dev

    def count_used(self) -> DiskAmount:
        """Return what the layers of all caches take."""
        return sum((cache.used for cache in self.caches), DiskAmount())

    def count_reserved(self, cache: LayerCache | None = None) -> DiskAmount:
        """Return the room for the layers that one cache, or any, is fetching."""
        with self._lock:
            reserved = [r.amount for r in self._reservations if cache in (None, r.cache)]
        return sum(reserved, DiskAmount())

    def measure_room(self) -> DiskAmount:
        """Return what would be free if the disk had no layers, neither whole nor partial."""
        with self._lock:
            status = os.statvfs(self._directory)
            free_inodes = status.f_favail if status.f_files else _UNLIMITED_INODES  # as on Btrfs
            low = DiskAmount(status.f_bavail * status.f_frsize, free_inodes) + self.count_used()
            unknown = DiskAmount()
            for reservation in self._reservations:
                low += reservation.written
                if reservation.is_unpacking:
                    unknown += reservation.amount - reservation.written

            # An unpacker's files must not count twice: as reserved, and as missing from the free space.
            # So the last result stands for as long as the unpackers can explain the difference.
            self._room = self._room.at_least(low).at_most(low + unknown)
            return self._room

    def count_inode_capacity(self) -> int:
        """Return how many inodes the layers of all caches may take now."""
        return max(0, int(_INODE_SHARE * (self.measure_room().inodes - RESERVED_INODES)))

    def measure_lacking(self, reserve_bytes: int) -> DiskAmount:
        """Return by how much the layers and reservations exceed the disk. A part that fits is negative."""
        reserve = DiskAmount(reserve_bytes, RESERVED_INODES)
        return self.count_used() + self.count_reserved() + reserve - self.measure_room()

    @contextmanager
    def open_reservation(self, cache: LayerCache) -> Iterator[Reservation]:
        """Yield an empty reservation, which counts until the end of the block."""
        reservation = Reservation(cache)
        with self._lock:
            self._reservations.append(reservation)
        try:
            yield reservation
        finally:
            with self._lock:
                self._reservations.remove(reservation)

    def evict(self, count_excess: Callable[[], DiskAmount], caches: Sequence[LayerCache]) -> None:
        """Delete idle layers of these caches until nothing is in excess, or none is left."""
        while (excess := count_excess()).is_positive:
            idle = [(cache, layers) for cache in caches if (layers := cache.list_idle_layers())]
            if not idle:
                return

            if excess.size > 0:
                cache, layers = idle[0]
                cache.evict(layers[0])
            else:
                # Large layers with few files would free next to nothing, and be costly to fetch again.
                idle = [
                    (cache, [*filter(self._is_dense, layers)] or layers) for cache, layers in idle
                ]
                cache, layers = max(idle, key=lambda item: sum_layers(item[1]).inodes)
                cache.evict(layers[0])

    def _is_dense(self, layer: CachedLayer) -> bool:
        """Return whether a layer takes a larger part of the disk's inodes than of its bytes."""
        return layer.amount.inodes * self.total.size >= layer.amount.size * self.total.inodes


def sum_layers(layers: Sequence[CachedLayer]) -> DiskAmount:
    return sum((layer.amount for layer in layers), DiskAmount())
