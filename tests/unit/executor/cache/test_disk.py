"""The disk cache: size limit, integrity checks, restarts and single-flight fetches."""

from __future__ import annotations

import hashlib
import os
import threading
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from accord.executor.cache.disk import (
    INPUT_PREFIX,
    LARGE_ITEM_BYTES,
    CacheIndex,
    DiskCache,
    SingleFlight,
    read_fd_chunks,
)
from accord.executor.stopping import Stopped
from tests.support.clock import FakeClock

HEADER_BYTES = 32


def name(number: int) -> str:
    return f"blob-{number:064x}"


def read(cache: DiskCache, item: str) -> bytes | None:
    fd = cache.open(item)
    if fd is None:
        return None
    try:
        return b"".join(read_fd_chunks(fd))
    finally:
        os.close(fd)


class OwnCache(DiskCache):
    """A cache whose ledger the test can read."""

    def __init__(self, root, max_bytes: int) -> None:
        self.index = CacheIndex(root, max_bytes)
        super().__init__(root, max_bytes, self.index)


def disk_usage(root) -> int:
    return sum(path.stat().st_size for path in root.iterdir())


def test_added_item_is_read_back(tmp_path):
    cache = OwnCache(tmp_path / "cache", 10_000)
    assert cache.add(name(1), iter([b"ab", b"c"]))
    assert read(cache, name(1)) == b"abc"
    assert read(cache, name(2)) is None
    assert cache.index.size == disk_usage(tmp_path / "cache") == 3 + HEADER_BYTES


def test_least_recently_used_item_is_evicted(tmp_path):
    cache = OwnCache(tmp_path / "cache", 1000)
    for number in range(5):
        assert cache.add(name(number), iter([bytes(160)]))
    assert read(cache, name(0)) is not None
    assert cache.add(name(5), iter([bytes(160)]))
    assert read(cache, name(1)) is None
    assert read(cache, name(0)) is not None
    assert cache.index.size == disk_usage(tmp_path / "cache") <= 1000


def test_small_items_cannot_take_all_inodes(tmp_path, monkeypatch):
    status = SimpleNamespace(
        f_frsize=1, f_blocks=1 << 40, f_bavail=1 << 40, f_files=80, f_favail=9999
    )
    monkeypatch.setattr(os, "statvfs", lambda _: status)
    cache = OwnCache(tmp_path / "cache", 1 << 20)

    for number in range(20):
        assert cache.add(name(number), iter([b"small"]))

    assert len(list((tmp_path / "cache").iterdir())) <= 10


def test_size_limit_holds_during_concurrent_adds(tmp_path):
    root = tmp_path / "cache"
    cache = OwnCache(root, 1000)
    cache.add(name(0), iter([bytes(200)]))

    def growing() -> Iterator[bytes]:
        for _ in range(4):
            yield bytes(50)
            assert disk_usage(root) <= 1000
        for number in range(3, 6):
            assert cache.add(name(number), iter([bytes(200)]))
            assert cache.index.size <= 1000

    assert cache.add(name(1), growing())
    assert read(cache, name(1)) == bytes(200)
    assert cache.index.size == disk_usage(root) <= 1000


def test_oversized_item_is_not_cached(tmp_path):
    cache = OwnCache(tmp_path / "cache", 1000)
    assert cache.max_item_bytes == 250 - HEADER_BYTES
    assert not cache.add(name(1), iter([bytes(cache.max_item_bytes + 1)]))
    assert cache.add(name(1), iter([bytes(cache.max_item_bytes)]))
    assert disk_usage(tmp_path / "cache") == 250


def test_a_cache_of_no_bytes_keeps_nothing(tmp_path):
    cache = OwnCache(tmp_path / "cache", 0)
    assert cache.max_item_bytes == 0
    assert not cache.add(name(1), iter([b"x"]))
    assert disk_usage(tmp_path / "cache") == 0


def test_lru_order_survives_a_restart(tmp_path):
    root = tmp_path / "cache"
    cache = OwnCache(root, 1000)
    for number in range(5):
        cache.add(name(number), iter([bytes(160)]))
        os.utime(root / name(number), ns=(number, number))
    read(cache, name(0))
    (root / "7.new").write_bytes(b"torn")
    reopened = OwnCache(root, 1000)
    assert not (root / "7.new").exists()
    assert reopened.index.size == cache.index.size
    reopened.add(name(9), iter([bytes(160)]))
    assert [read(reopened, name(n)) is None for n in range(5)] == [False, True, False, False, False]
    assert OwnCache(root, 500).index.size <= 500


@pytest.mark.parametrize("damage", [b"", b"short", b"x" * (3 + HEADER_BYTES)])
def test_a_damaged_item_is_dropped_and_never_given_out(tmp_path, damage):
    root = tmp_path / "cache"
    OwnCache(root, 1000).add(name(1), iter([b"abc"]))
    (root / name(1)).write_bytes(damage)
    cache = OwnCache(root, 1000)
    assert read(cache, name(1)) is None
    assert not (root / name(1)).exists()
    assert cache.index.size == 0
    cache.add(name(2), iter([b"abc"]))
    (root / name(2)).unlink()
    assert read(cache, name(2)) is None


def test_large_item_is_verified_again_after_a_change_or_a_restart(tmp_path):
    root, data = tmp_path / "cache", bytes(LARGE_ITEM_BYTES)
    cache = OwnCache(root, 5 * LARGE_ITEM_BYTES)
    right = INPUT_PREFIX + hashlib.sha256(data).hexdigest()
    wrong = INPUT_PREFIX + 64 * "0"  # only hashing it would show that
    cache.add(right, iter([data]))
    cache.add(wrong, iter([data]))
    assert read(cache, wrong) == data
    restarted = OwnCache(root, 5 * LARGE_ITEM_BYTES)
    assert (read(restarted, right), read(restarted, wrong)) == (data, None)
    verified_at = (root / right).stat().st_mtime_ns
    (root / right).chmod(0o600)
    with (root / right).open("r+b", buffering=0) as file:
        while os.fstat(file.fileno()).st_mtime_ns == verified_at:  # its clock is coarse
            file.write(b"x")
    assert read(restarted, right) is None


def test_a_linked_input_outlives_its_item_but_not_a_restart(tmp_path):
    cache = OwnCache(tmp_path, 1000)
    item = INPUT_PREFIX + hashlib.sha256(b"abc").hexdigest()
    cache.add(item, iter([b"abc"]))
    path = cache.make_directory("links") / "file"
    assert cache.link(item, path)
    assert path.samefile(tmp_path / item)

    cache.drop(item)
    assert path.read_bytes() == b"abc"
    assert not cache.link(item, path.with_name("other"))
    OwnCache(tmp_path, 1000)
    assert not path.exists()


def test_failed_add_leaves_no_file(tmp_path):
    cache = OwnCache(tmp_path / "cache", 1000)

    def failing() -> Iterator[bytes]:
        yield b"some"
        raise LookupError

    with pytest.raises(LookupError):
        cache.add(name(1), failing())
    assert (cache.index.size, disk_usage(tmp_path / "cache")) == (0, 0)


def test_open_item_stays_readable_after_drop(tmp_path):
    cache = OwnCache(tmp_path / "cache", 1000)
    cache.add(name(1), iter([b"abc"]))
    fd = cache.open(name(1))
    assert fd is not None
    cache.drop(name(1))
    assert b"".join(read_fd_chunks(fd)) == b"abc"
    os.close(fd)


# -- single flight-----------------------------------------------------------------------


def start_followers(
    flights: SingleFlight, clock: FakeClock, count: int
) -> tuple[list[object], list[threading.Thread]]:
    outcomes: list[object] = []

    def follow() -> None:
        with flights.join("a", threading.Event()) as flight:
            outcomes.append((flight.is_first, flight.has_result))
            if flight.is_first:
                flight.has_result = True

    threads = [threading.Thread(target=follow) for _ in range(count)]
    for thread in threads:
        thread.start()
    clock.wait_for_waiters(count)
    return outcomes, threads


@pytest.mark.parametrize("done", [True, False])
def test_the_others_wait_for_the_first(done):
    clock = FakeClock()
    flights = SingleFlight(clock)
    with flights.join("a", threading.Event()) as flight:
        assert flight.is_first
        outcomes, threads = start_followers(flights, clock, 3)
        flight.has_result = done
    for thread in threads:
        thread.join()
    assert outcomes == [(False, done)] * 3


def test_follower_takes_over_if_the_first_fails():
    clock = FakeClock()
    flights = SingleFlight(clock)
    threads: list[threading.Thread] = []
    outcomes: list[object] = []

    def lead() -> None:
        nonlocal outcomes, threads
        with flights.join("a", threading.Event()):
            outcomes, threads = start_followers(flights, clock, 3)
            raise LookupError

    with pytest.raises(LookupError):
        lead()
    for thread in threads:
        thread.join()
    assert outcomes.count((True, None)) >= 1
    assert set(outcomes) <= {(True, None), (False, True)}


def test_follower_can_be_stopped():
    clock = FakeClock()
    flights = SingleFlight(clock)
    stop = threading.Event()
    stopped = threading.Event()

    def follow() -> None:
        try:
            with flights.join("a", stop):
                pass
        except Stopped:
            stopped.set()

    with flights.join("a", threading.Event()):
        thread = threading.Thread(target=follow)
        thread.start()
        clock.wait_for_waiters(1)
        stop.set()
        clock.advance(0.1)
        thread.join()
    assert stopped.is_set()
