"""The room that environment caches share, and which layers a shortage evicts."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from accord.executor.cache.cache_disk import CacheDisk, CachedLayer, sum_layers
from accord.system.disk import DiskAmount


class Cache:
    """Holds layers by name, the least recently used first."""

    def __init__(self, **amounts):
        self.layers = [CachedLayer(Path(name), amount) for name, amount in amounts.items()]

    @property
    def used(self):
        return sum_layers(self.layers)

    def list_idle_layers(self):
        return [layer for layer in self.layers if not layer.users]

    def evict(self, layer):
        self.layers.remove(layer)

    def list_names(self):
        return [layer.path.name for layer in self.layers]


@pytest.fixture
def status(monkeypatch):
    """The state of a disk with a million bytes and 50,000 inodes."""
    created = SimpleNamespace(
        f_frsize=1, f_blocks=1_000_000, f_bavail=1_000_000, f_files=50_000, f_favail=50_000
    )
    monkeypatch.setattr(os, "statvfs", lambda _: created)
    return created


@pytest.fixture
def disk(status, tmp_path):
    return CacheDisk(tmp_path)


def test_a_shortage_of_inodes_spares_large_layers_with_few_files(disk):
    images = Cache(weights=DiskAmount(500_000, 10))
    packages = Cache(old=DiskAmount(400_000, 5), modules=DiskAmount(1000, 30_000))
    disk.caches += [images, packages]

    disk.evict(lambda: DiskAmount(inodes=disk.count_used().inodes - 20_000), disk.caches)

    assert (images.list_names(), packages.list_names()) == (["weights"], ["old"])


def test_a_shortage_of_bytes_evicts_the_least_recently_used_layer(disk):
    cache = Cache(old=DiskAmount(1000, 10), new=DiskAmount(1000, 30_000))
    disk.evict(lambda: DiskAmount(size=cache.used.size - 1500), [cache])
    assert cache.list_names() == ["new"]


def test_the_files_of_an_unpacker_do_not_count_twice(disk, status):
    with disk.open_reservation(Cache()) as reservation:
        disk.measure_room()
        reservation.amount = DiskAmount(inodes=30_000)
        reservation.is_unpacking = True

        status.f_favail -= 29_000
        assert not disk.measure_lacking(0).is_positive

        status.f_favail -= 18_000  # more than the unpacker can have written
        assert disk.measure_lacking(0).inodes == 1000
