"""Caches unpacked task environments on the executor's disk.

The cache survives restarts, and evicts the least recently used layers.

Python packages are one layer. A layer of an image may link to or delete files of those below it, so
it is keyed by its own digest and theirs, like containerd's chain IDs. Images with the same base
share its layers.

A layer is unpacked in ``staging`` and then renamed to ``layers/KEY-BYTES-IDRANDOM-INODES``, so that a
crash leaves it whole or absent. ID is the start of its archive's digest. A name is never reused, because idle
sandboxes may still mount an evicted layer.

``checksums/KEY`` holds the digest of a layer's files. A layer that no longer matches it is fetched
again.
"""

from __future__ import annotations

import hashlib
import heapq
import math
import os
import re
import shutil
import sys
import tempfile
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path

import msgspec
from cachetools import LRUCache

from accord.core.model.errors import Corrupt, NoSpace, SandboxError
from accord.core.model.images import LAYER_ID_CHARS
from accord.core.model.limits import MIB
from accord.core.model.spec import Environment
from accord.core.model.units import format_size
from accord.core.scheduling.executor import SETUP_SLOT
from accord.executor.cache.cache_disk import (
    RESERVED_INODES,
    CacheDisk,
    CachedLayer,
    Reservation,
    sum_layers,
)
from accord.executor.cache.disk import SingleFlight
from accord.executor.cache.inputs import InputFetcher
from accord.executor.cache.precompiled import mount_for
from accord.executor.cache.shared_layers import find_shared_layers, link_tree
from accord.executor.cache.shares import Claim
from accord.executor.cache.unpacked import UnpackedEnvironment
from accord.executor.cache.unpacking import (
    ARCHIVE_NAME,
    FILES_NAME,
    BadEnvironment,
    OverBudget,
    Permits,
    Unpacker,
)
from accord.executor.layer_checksums import (
    CHECKSUMS_DIR_NAME,
    METADATA_SUFFIX,
    SUSPECT_SUFFIX,
    hash_metadata,
)
from accord.executor.stopping import Stopped
from accord.ports.clock import Clock
from accord.ports.sandbox import ImageRoot, Mount, SandboxProvider
from accord.sandbox.guest.file_trees import hash_tree
from accord.sandbox.guest.unpack_layer import LayerLimits
from accord.sandbox.launch.mounts import PACKAGES_MOUNT_POINT
from accord.system import logs, syscalls
from accord.system.disk import DiskAmount, is_full_error

DEFAULT_CACHE_BYTES = 20 << 30
_DISK_SHARE = 2 / 3
"""A cache without a fixed size takes this part of the space that other files leave free."""
_GUESSED_EXPANSION = 5
"""The files of most layers take less than this multiple of their archive's size."""
_MIN_GUESSED_BYTES = 256 << 10
_MAX_GUESSED_SHARE = 0.25
"""A guess may take this part of the user's spare room. It can evict layers, and delay other pulls."""
_MAX_REMEMBERED_SIZES = 100_000
_BLOCK_BYTES = 4096
_LAYER_NAME_PATTERN = re.compile(r"(?P<key>[0-9a-f]{64})-(?P<size>\d+)-\w+(?:-(?P<inodes>\d+))?")
_USUAL_BYTES_PER_INODE = 16 << 10
"""The default of mkfs.ext4. It estimates the inodes of a layer whose name, from 0.6, does not have them."""
_LAYER_OVERHEAD = DiskAmount(inodes=3)
"""A layer's top directory, and its two checksums."""
_MIN_BUDGET_GROWTH = DiskAmount(MIB, 1000)
_MAX_DISK_RESERVE_BYTES = 1024 * MIB
_DISK_RESERVE_DIVISOR = 20
"""Unpacking leaves 1/N of the disk, up to ``_MAX_DISK_RESERVE_BYTES``, free for the results of other
tasks.
"""
_MIN_FREE_SHARE = 7 / 8
"""An unpacker stops at this part of the reserves. The rest allows for the file system's own blocks."""
_MAX_REMEMBERED_ERRORS = 1000
_RECHECK_BACKOFF_FACTOR = 100.0
"""A layer is checked at its first use, and again after this multiple of the time that the check took."""

_log = logs.get_logger("executor.environments")

_ErrorKey = tuple[str, ...]
"""The key of a remembered unpacking error: a whole environment, not one layer. Layers share their
environment's CPU time limit, so a layer that fails in one environment may work in another.
"""


def _parse_layer_name(name: str) -> tuple[str, DiskAmount] | None:
    """Return a layer's key and what it takes, or None if this is not the name of a layer."""
    if (match := _LAYER_NAME_PATTERN.fullmatch(name)) is None:
        return None
    size = int(match["size"])
    return match["key"], DiskAmount(size, int(match["inodes"] or size // _USUAL_BYTES_PER_INODE))


class LayerFiles:
    """Writes, hashes and deletes the files of layers, which all belong to one uid.

    A subclass can give them several owners.
    """

    key_prefix = ""
    """A prefix for each layer's cache key.

    A subclass changes it, so that it never reuses layers whose files have other owners.
    """

    def measure(self, unpacker: Unpacker, staging: Path, max_bytes: int) -> DiskAmount:
        """Check a layer's archive, and return roughly what its files need."""
        return unpacker.measure(staging, max_bytes)

    def unpack(
        self, unpacker: Unpacker, staging: Path, limits: LayerLimits, lower: Sequence[Path]
    ) -> DiskAmount:
        """Unpack an image's layer above the ``lower`` ones, and return what its files take."""
        return unpacker.unpack_layer(staging, limits, lower)

    def hash(self, path: Path, user: str) -> bytes:  # noqa: ARG002 - a subclass charges the user
        return hash_tree(bytes(path))

    def delete(self, path: Path) -> None:
        """Delete a tree as far as possible."""
        shutil.rmtree(path, ignore_errors=True)


class LayerSource:
    """Provides an environment's archives from the store. A subclass can read elsewhere.

    Layers are given by their index in the environment. They are charged to the claims that are given,
    which the caller releases together with the environment.
    """

    max_parallel_downloads = 1
    """Above 1, a layer that fails sets the caller's ``stop``, to end the other downloads."""

    def __init__(
        self,
        inputs: InputFetcher,
        environment: Environment,
        inode_claim: Claim | None = None,
        byte_claim: Claim | None = None,
    ) -> None:
        self._inputs = inputs
        self.environment = environment
        self.inode_claim = inode_claim
        self.byte_claim = byte_claim

    def identify(self, index: int) -> str:
        """Return a layer's part of its cache key."""
        return self.environment.layers[index].digest

    def admit(self, _stop: threading.Event, /) -> AbstractContextManager[None]:
        """Return the context in which missing layers are fetched."""
        return nullcontext()

    def download(
        self, index: int, save: Callable[[Iterator[bytes]], None], stop: threading.Event
    ) -> None:
        """Pass an archive's chunks to ``save``. Another call of that starts over."""
        save(self._inputs.download(self.environment.layers[index], stop))

    def note_ready(self, index: int) -> None:
        """Hear that a layer is in the cache."""

    def charge(self, amounts: Mapping[str, DiskAmount]) -> None:
        """Charge what some layers are about to take, by cache key. Raises NoSpace or TooLarge."""
        if self.byte_claim:
            self.byte_claim.charge({key: amount.size for key, amount in amounts.items()})
        if self.inode_claim:
            self.inode_claim.charge({key: amount.inodes for key, amount in amounts.items()})

    def count_available(self) -> DiskAmount:
        """Return how much more can be charged."""
        return DiskAmount(
            self.byte_claim.count_available() if self.byte_claim else sys.maxsize,
            self.inode_claim.count_available() if self.inode_claim else sys.maxsize,
        )


class _Acquisition(msgspec.Struct, kw_only=True, eq=False):
    """One call of ``acquire``."""

    source: LayerSource
    unpacker: Unpacker
    slot: int
    keys: list[str]
    held: dict[int, CachedLayer] = {}
    fetches: dict[int, Future[None]] = {}

    def wait_for_lower(self, index: int) -> list[CachedLayer]:
        """Return the layers below this one. Raises what has kept one of them from being fetched."""
        for lower in range(index):
            if lower in self.fetches:
                self.fetches[lower].result()
        return [self.held[lower] for lower in range(index)]


class EnvironmentCache:
    """Keeps up to ``max_bytes`` of layers, and more only while they are all in use. Thread-safe.

    With a ``max_bytes`` of 0, the size follows the disk's free space.
    ``first_uid`` is the lowest uid that sandboxes run as. Under root it decides who owns the layers.
    Layers that are already unpacked in ``toolchains_dir`` are linked instead of fetched.
    ``disk`` is that of the executor's other caches, and is shared if this one is on it too.
    """

    def __init__(
        self,
        directory: Path,
        max_bytes: int,
        provider: SandboxProvider,
        inputs: InputFetcher,
        clock: Clock,
        first_uid: int = 0,
        files: LayerFiles | None = None,
        toolchains_dir: Path | None = None,
        disk: CacheDisk | None = None,
    ) -> None:
        self.reserve_factor = 1
        """The factor by which the disk space that unpacking leaves free is multiplied."""
        self.used = DiskAmount()

        self._toolchains_dir = toolchains_dir
        self._files = files or LayerFiles()
        self._layers_dir = directory / "layers"
        self._staging_dir = directory / "staging"
        self._checksums_dir = directory / CHECKSUMS_DIR_NAME
        self._clock = clock
        self._max_bytes = max_bytes
        self._provider = provider
        self._inputs = inputs
        self._owner = first_uid + SETUP_SLOT if os.geteuid() == 0 else 0

        self._singleflight = SingleFlight(clock)
        self._unpack_permits = Permits(clock)
        self._check_permits = Permits(clock)
        """Cached layers have their own permits, so that slow archives of others cannot hold them up."""

        self._lock = threading.Lock()
        self._layers: OrderedDict[str, CachedLayer] = OrderedDict()
        """The unpacked layers by key, the most recently used last."""
        self._acquisitions: set[_Acquisition] = set()
        self._needs: LRUCache[str, DiskAmount] = LRUCache(_MAX_REMEMBERED_SIZES)
        """What fetching a layer has needed, so that one without room is not downloaded again and again."""
        self._errors: LRUCache[_ErrorKey, str] = LRUCache(_MAX_REMEMBERED_ERRORS)
        """Recent unpacking errors, which are remembered so that a batch does not fetch a bad
        archive once per task.
        """

        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.disk = disk if disk and disk.holds(directory) else CacheDisk(directory)
        self.disk.caches.append(self)
        self._restore()

    def _restore(self) -> None:
        self._files.delete(self._staging_dir)
        self._staging_dir.mkdir(mode=0o700, exist_ok=True)
        self._checksums_dir.mkdir(mode=0o700, exist_ok=True)
        self._layers_dir.mkdir(exist_ok=True)
        self._layers_dir.chmod(0o755)  # sandboxes mount it

        for path in sorted(self._layers_dir.iterdir(), key=lambda path: path.stat().st_mtime_ns):
            if parsed := _parse_layer_name(path.name):
                self._add_layer(parsed[0], CachedLayer(path, parsed[1]))
        self._evict_to_limit()

    @property
    def capacity(self) -> int:
        """The bytes that the cache may take now."""
        if self._max_bytes:
            return self._max_bytes
        other_caches_bytes = self.disk.count_used().size - self.used.size
        room = self.disk.measure_room().size - other_caches_bytes - self._reserve_bytes
        return max(0, int(_DISK_SHARE * room))

    @property
    def max_capacity(self) -> int:
        """The bytes that the cache could take if its disk had nothing else."""
        return self._max_bytes or int(_DISK_SHARE * self.disk.total.size)

    def list_layer_ids(self, max_count: int) -> list[str]:
        """Return the starts of the archives' digests, for the largest layers."""
        with self._lock:
            largest = heapq.nlargest(
                max_count, self._layers.values(), key=lambda layer: layer.amount.size
            )
        return [layer.path.name.split("-")[2][:LAYER_ID_CHARS] for layer in largest]

    def acquire(
        self,
        requested: Environment,
        slot: int,
        stop: threading.Event,
        user: str = "",
        source: LayerSource | None = None,
    ) -> UnpackedEnvironment:
        """Return an environment for a sandbox, fetching it if necessary. Call ``release`` afterwards.

        ``user`` is charged for the work. A task needs none, because its slot is charged already.

        Raises Invalid if it cannot be unpacked, NoSpace if the disk is too full, and the errors of
        ``Unpacker`` and of ``source``, which is the store by default.
        """
        mount = mount_for(self._provider, self._layers_dir, PACKAGES_MOUNT_POINT)
        cpu_seconds = requested.max_fetch_seconds / 2  # the rest is for the download
        unpacker = Unpacker(requested.name, self._provider, cpu_seconds, stop, user)
        source = source or LayerSource(self._inputs, requested)
        job = _Acquisition(
            source=source, unpacker=unpacker, slot=slot, keys=self._list_keys(source)
        )
        is_cached = all(key in self._layers for key in job.keys)

        try:
            with nullcontext() if is_cached else source.admit(stop):
                self._charge_all(job)
                self._acquisitions.add(job)
                self._hold_all(job)
            # Archives count until now, so that an image needs the same room whether or not its size is known.
            self._charge_all(job)
        except BaseException:
            self._release_layers([job.held[index].path.name for index in sorted(job.held)])
            raise
        finally:
            self._acquisitions.discard(job)

        if requested.image is None:
            return Mount(source=str(job.held[0].path), target=mount.target)
        names = tuple(job.held[index].path.name for index in sorted(job.held))
        return ImageRoot(directory=str(self._layers_dir), layers=names)

    def _list_keys(self, source: LayerSource) -> list[str]:
        keys = [self._find_base_key(source.environment)]
        for index in range(len(source.environment.layers)):
            keys.append(hashlib.sha256(f"{keys[-1]} {source.identify(index)}".encode()).hexdigest())
        return keys[1:]

    def _estimate_need(self, job: _Acquisition, index: int) -> DiskAmount:
        """Return what a layer takes. A new one needs its archive, and files of at least that size."""
        key = job.keys[index]
        archive_bytes = job.source.environment.layers[index].size
        with self._lock:
            if layer := self._layers.get(key):
                return layer.amount
            return self._needs.get(key) or DiskAmount(2 * archive_bytes) + _LAYER_OVERHEAD

    def _charge_all(self, job: _Acquisition) -> None:
        needs = {key: self._estimate_need(job, index) for index, key in enumerate(job.keys)}
        job.source.charge(needs)

    def _check_disk(self, job: _Acquisition, indexes: Sequence[int]) -> None:
        """Raise NoSpace if these layers are known not to fit, before any of them is downloaded."""
        need = sum((self._estimate_need(job, index) for index in indexes), DiskAmount())
        if (lacking := need - self._count_obtainable()).is_positive:
            raise _describe_shortage(job, lacking)

    def _hold_all(self, job: _Acquisition) -> None:
        """Download the missing layers in parallel. Each is unpacked once those below it are."""
        pending = list(range(len(job.keys)))
        is_serial = job.source.max_parallel_downloads == 1
        # Cached layers come first, so that the downloads cannot evict them.
        while pending and (is_serial or job.keys[pending[0]] in self._layers):
            self._hold_or_fetch(job, pending.pop(0))
        if pending:
            self._check_disk(job, pending)
            self._fetch_in_parallel(job, pending)

    def _fetch_in_parallel(self, job: _Acquisition, indexes: Sequence[int]) -> None:
        errors: list[BaseException] = []

        def stop_on_error(fetch: Future[None]) -> None:
            if error := fetch.exception():
                errors.append(error)
                job.unpacker.stop.set()

        with ThreadPoolExecutor(job.source.max_parallel_downloads, "layer") as pool:
            for index in indexes:
                job.fetches[index] = pool.submit(self._hold_or_fetch, job, index)
                job.fetches[index].add_done_callback(stop_on_error)
        if errors:
            raise errors[0]

    def _hold_or_fetch(self, job: _Acquisition, index: int) -> None:
        key = job.keys[index]
        job.held[index] = self._hold(key) or self._fetch_once(job, index)
        job.source.note_ready(index)

    def _find_base_key(self, requested: Environment) -> str:
        """Return the text from which the key of an environment's first layer is derived.

        It names the layers' owner, because an image's layers must all have the same. A toolchain that is
        one archive may have any, so that root's executor can share it with ``accord language install``.
        """
        image = requested.image
        is_one_archive = image is not None and image.layers == (image.manifest,)
        owner = "any" if self._owner and is_one_archive else self._owner
        return f"{self._files.key_prefix}{'image' if image else 'packages'} {owner}"

    def release(self, unpacked: UnpackedEnvironment) -> None:
        """Release what ``acquire`` returned."""
        self._release_layers(
            unpacked.layers if isinstance(unpacked, ImageRoot) else [Path(unpacked.source).name]
        )

    def _hold(self, key: str, *, unchecked: bool = False) -> CachedLayer | None:
        """Mark a layer as in use and return it, or return None if it is not cached.

        A layer that is due for a checksum check is returned only with ``unchecked``.
        """
        with self._lock:
            if (layer := self._layers.get(key)) is None:
                return None
            with suppress(OSError):  # the file exists only if a run has found the layer damaged
                (self._checksums_dir / f"{key}{SUSPECT_SUFFIX}").unlink()
                layer.trusted_until = -math.inf
            if not unchecked and self._clock.monotonic() >= layer.trusted_until:
                return None
            if not layer.users and not layer.path.exists():  # someone has cleaned up the disk
                self._remove_layer(key)
                return None
            layer.users += 1
            return layer

    def _release_layers(self, names: Sequence[str]) -> None:
        with self._lock:
            # Lower layers are marked as used last, so they are evicted after the layers that need
            # them.
            for name in reversed(names):
                key = name.partition("-")[0]
                self._layers[key].users -= 1
                self._layers.move_to_end(key)
                with suppress(OSError):  # the time only keeps the order across restarts
                    os.utime(self._layers[key].path)
        self._evict_to_limit()

    # -- fetching ------------------------------------------------------------------------

    def _fetch_once(self, job: _Acquisition, index: int) -> CachedLayer:
        """Mark a layer as in use, fetching it unless another run does so first."""
        key = job.keys[index]
        requested = job.source.environment
        # No result is shared, so runs take turns.
        with self._singleflight.join(key, job.unpacker.stop):
            layer = self._hold(key)
            if layer is None and key in self._layers:
                with self._hold_permit(self._check_permits, job, key):
                    layer = self._check_and_hold(key, job.unpacker.user)
            if layer is not None:
                return layer

            error_key = (requested.name, key, *(archive.digest for archive in requested.layers))
            with self._lock:
                message = self._errors.get(error_key)
            if message is not None:
                raise BadEnvironment(message)

            try:
                return self._link(job, index) or self._fetch(job, index)
            except BadEnvironment as error:
                with self._lock:
                    self._errors[error_key] = error.message
                raise
            except OSError as error:
                if not is_full_error(error):
                    raise
                raise NoSpace(
                    f"The executor's disk has no room for the environment {requested.name}: "
                    f"{error.strerror}. Free some, or use a smaller environment."
                ) from error

    def _hold_permit(
        self, permits: Permits, job: _Acquisition, key: str
    ) -> AbstractContextManager[None]:
        """Return a permit. A layer that another user needs must not wait behind this user's slow ones."""
        user = job.unpacker.user

        def is_shared() -> bool:
            others = (other for other in self._acquisitions.copy() if other.unpacker.user != user)
            return any(key in other.keys for other in others)

        return permits.hold(user, job.unpacker.stop, is_shared)

    def _check_and_hold(self, key: str, user: str) -> CachedLayer | None:
        """Use a layer if it is intact, and otherwise delete it. Raises Corrupt if other runs still use it."""
        if (layer := self._hold(key, unchecked=True)) is None:
            return None

        try:
            digest, trusted_until = self._hash_layer(layer.path, user)
            is_intact = (self._checksums_dir / key).read_bytes() == digest
        except (OSError, SandboxError):  # the layer or its checksum cannot be read
            is_intact = False
        except BaseException:
            self._release_layers([layer.path.name])
            raise
        if is_intact:
            layer.trusted_until = trusted_until
            return layer

        _log.warning("A layer is damaged", extra={"action": "cache_corrupt", "item": key})
        with self._lock:
            layer.users -= 1
            if layer.users:
                raise Corrupt("The executor's copy of the environment is damaged.")
        self.evict(layer)
        return None

    def _hash_layer(self, path: Path, user: str) -> tuple[bytes, float]:
        """Return the digest of a layer's files, and when (monotonic) to check it again."""
        started_at = self._clock.monotonic()
        digest = self._files.hash(path, user)
        now = self._clock.monotonic()
        return digest, now + _RECHECK_BACKOFF_FACTOR * (now - started_at)

    def _link(self, job: _Acquisition, index: int) -> CachedLayer | None:
        """Use a layer of a toolchain on this machine. Return None if none is intact and can be linked."""
        key = job.keys[index]
        shared = find_shared_layers(self._toolchains_dir, key) if self._toolchains_dir else ()
        for source, checksum in shared:
            if (parsed := _parse_layer_name(source.name)) is None:
                continue
            amount = parsed[1]
            if amount.size + sum_layers(job.wait_for_lower(index)).size > self.capacity:
                return None

            self._evict_to_limit(amount.size)
            try:
                with self._create_staging() as staging:
                    link_tree(source, staging / FILES_NAME)
                    self._write_checksums(key, checksum, hash_metadata(staging / FILES_NAME))
                    path = self._name_layer(key, amount, staging)
                    (staging / FILES_NAME).rename(path)
            except OSError as error:
                _log.info(
                    "A toolchain on this machine cannot be shared",
                    extra={"action": "layer_not_shared", "reason": str(error)},
                )
                continue

            self._add_layer(key, CachedLayer(path, amount))
            if (linked := self._check_and_hold(key, job.unpacker.user)) is not None:
                return linked
        return None

    def _name_layer(self, key: str, amount: DiskAmount, staging: Path) -> Path:
        return self._layers_dir / f"{key}-{amount.size}-{staging.name}-{amount.inodes}"

    def _write_checksums(self, key: str, digest: bytes, metadata: bytes) -> None:
        """Raises OSError. Without its checksum, a layer would later count as damaged while it is in use."""
        (self._checksums_dir / key).write_bytes(digest)
        (self._checksums_dir / f"{key}{METADATA_SUFFIX}").write_bytes(metadata)

    def _fetch(self, job: _Acquisition, index: int) -> CachedLayer:
        key = job.keys[index]
        requested = job.source.environment
        archive = requested.layers[index]
        if job.unpacker.stop.is_set():
            raise Stopped
        _log.info(
            "Fetching a layer of an environment",
            extra={
                "action": "environment_fetched",
                "environment": requested.name,
                "layer": archive.digest,
            },
        )

        with (
            self.disk.open_reservation(self) as room,
            self._create_staging(archive.digest[:LAYER_ID_CHARS]) as staging,
        ):
            self._resize(job, room, DiskAmount(archive.size))
            save = partial(self._save_archive, job, key, room, staging / ARCHIVE_NAME)
            job.source.download(index, save, job.unpacker.stop)

            lower = job.wait_for_lower(index)
            with self._hold_permit(self._unpack_permits, job, key):
                room.is_unpacking = True
                amount = self._unpack(job, lower, room, staging) + _LAYER_OVERHEAD
                self._charge(job, key, room.written + amount)
                (staging / ARCHIVE_NAME).unlink()
                room.amount = room.written = amount
                digest, trusted_until = self._hash_layer(staging / FILES_NAME, job.unpacker.user)

            syscalls.sync_file_system(str(staging))
            path = self._name_layer(key, amount, staging)
            self._write_checksums(key, digest, hash_metadata(staging / FILES_NAME))
            (staging / FILES_NAME).rename(path)

            layer = CachedLayer(path, amount, users=1, trusted_until=trusted_until)
            room.amount = room.written = DiskAmount()
            self._add_layer(key, layer)
            return layer

    def _save_archive(
        self, job: _Acquisition, key: str, room: Reservation, path: Path, chunks: Iterator[bytes]
    ) -> None:
        room.written = DiskAmount()
        with path.open("wb") as file:
            path.chmod(0o644)
            for chunk in chunks:
                size = room.written.size + len(chunk)
                if size > room.amount.size:  # the source decompresses it
                    self._reserve_budget(job, key, room, DiskAmount(size + len(chunk)))
                room.written += DiskAmount(file.write(chunk))

    def _charge(self, job: _Acquisition, key: str, need: DiskAmount) -> None:
        """Charge what a layer and its archive are known to need, and remember that."""
        with self._lock:
            self._needs[key] = need
        job.source.charge({key: need})

    def _reserve_budget(
        self,
        job: _Acquisition,
        key: str,
        room: Reservation,
        need: DiskAmount,
        margin: DiskAmount = DiskAmount(),
    ) -> DiskAmount:
        """Get room beside a layer's archive for ``need``, and for as much of ``margin`` as there is.

        Return the budget for its files. Raises NoSpace or TooLarge.
        """
        self._charge(job, key, room.written + need + _LAYER_OVERHEAD)
        self._resize(job, room, need)
        if not margin.is_positive:
            return need

        available = job.source.count_available().at_most(self._count_obtainable())
        budget = need + margin.at_most(available).at_least(DiskAmount())
        job.source.charge({key: room.written + budget + _LAYER_OVERHEAD})
        self._resize(job, room, budget)
        return budget

    def _unpack(
        self, job: _Acquisition, lower: list[CachedLayer], room: Reservation, staging: Path
    ) -> DiskAmount:
        """Unpack a downloaded archive within reserved room, and return what its files take."""
        key = job.keys[len(lower)]
        max_bytes = self.max_capacity - sum_layers(lower).size
        if job.source.environment.image is None:
            return self._unpack_packages(job, key, room, staging, max_bytes)

        def unpack(budget: DiskAmount) -> DiskAmount:
            limits = self._make_limits(max_bytes, budget)
            try:
                return self._files.unpack(job.unpacker, staging, limits, [x.path for x in lower])
            except NoSpace:
                self._files.delete(staging / FILES_NAME)
                raise

        # Measuring an archive costs half as much as unpacking it. With ample room, a guess will do.
        if guess := _guess_budget(job.source, room.written.size):
            with suppress(NoSpace):
                job.source.charge({key: room.written + guess + _LAYER_OVERHEAD})
                self._resize(job, room, guess)
                return unpack(guess)

        # The archive is measured first, so that a decompression bomb neither evicts nor writes anything.
        need = self._files.measure(job.unpacker, staging, max_bytes)
        budget = self._reserve_budget(job, key, room, need)
        while True:
            try:
                return unpack(budget)
            except OverBudget as error:  # links and whiteouts take more than can be measured
                need = need.at_least(error.needed)
            budget = self._reserve_budget(job, key, room, need, need + _MIN_BUDGET_GROWTH)

    def _unpack_packages(
        self, job: _Acquisition, key: str, room: Reservation, staging: Path, max_bytes: int
    ) -> DiskAmount:
        def unpack_beside(used: DiskAmount) -> DiskAmount:
            need = job.unpacker.measure(staging, max_bytes - used.size)
            self._reserve_budget(job, key, room, used + need)
            limits = self._make_limits(max_bytes - used.size, need)
            return used + job.unpacker.unpack_packages(staging, limits)

        amount = unpack_beside(DiskAmount())
        if job.unpacker.compile_bytecode(staging, job.slot):
            return unpack_beside(amount)
        return amount

    def _make_limits(self, max_bytes: int, budget: DiskAmount) -> LayerLimits:
        return LayerLimits(
            max_bytes,
            budget.size,
            budget.inodes,
            min_free_bytes=int(_MIN_FREE_SHARE * self._reserve_bytes),
            min_free_inodes=int(_MIN_FREE_SHARE * RESERVED_INODES),
        )

    @contextmanager
    def _create_staging(self, prefix: str = "tmp") -> Iterator[Path]:
        staging = Path(tempfile.mkdtemp(prefix=prefix, dir=self._staging_dir))
        try:
            staging.chmod(0o777)  # for the sandbox's uid. Others cannot enter the cache's directory
            yield staging
        finally:
            self._files.delete(staging)

    # -- making room ---------------------------------------------------------------------

    @property
    def _reserve_bytes(self) -> int:
        """How much of the disk unpacking leaves free."""
        reserve = min(_MAX_DISK_RESERVE_BYTES, self.disk.total.size // _DISK_RESERVE_DIVISOR)
        return self.reserve_factor * reserve

    def _measure_lacking(self) -> DiskAmount:
        return self.disk.measure_lacking(self._reserve_bytes)

    def _count_obtainable(self) -> DiskAmount:
        """Return how much more could be reserved after evicting all idle layers of the disk."""
        idle = [layer for cache in self.disk.caches for layer in cache.list_idle_layers()]
        return sum_layers(idle) - self._measure_lacking()

    def _resize(self, job: _Acquisition, room: Reservation, need: DiskAmount) -> None:
        """Make room for ``need`` beyond what has been written. Raises NoSpace."""
        self.disk.measure_room()  # afterwards, the reservation could explain what others have written
        previous = room.amount
        room.amount = room.written + need

        if self._measure_lacking().is_positive:
            # Nothing is evicted unless that is enough.
            if not (DiskAmount() - self._count_obtainable()).is_positive:
                others = [cache for cache in self.disk.caches if cache is not self]
                self.disk.evict(self._measure_lacking, [self, *others])
            if (lacking := self._measure_lacking()).is_positive:
                room.amount = previous
                raise _describe_shortage(job, lacking)

        self._evict_to_limit()

    def shrink(self, *, is_urgent: bool = False) -> None:
        """Delete idle layers until the disk has its minimum of free bytes and inodes.

        If all idle layers would not be enough, they are deleted only with ``is_urgent``.
        """
        if not (lacking := self._measure_lacking()).is_positive:
            return
        if is_urgent or not (lacking - sum_layers(self.list_idle_layers())).is_positive:
            self.disk.evict(self._measure_lacking, [self])

    def _evict_to_limit(self, incoming_bytes: int = 0) -> None:
        disk = self.disk
        max_bytes = self.capacity - disk.count_reserved(self).size - incoming_bytes
        disk.evict(lambda: DiskAmount(size=self.used.size - max_bytes), [self])

        max_inodes = disk.count_inode_capacity() - disk.count_reserved().inodes
        disk.evict(lambda: DiskAmount(inodes=disk.count_used().inodes - max_inodes), disk.caches)

    def _add_layer(self, key: str, layer: CachedLayer) -> None:
        with self._lock:
            if key in self._layers:  # an earlier process could not delete it
                self._remove_layer(key)
            self._layers[key] = layer
            self.used += layer.amount

    def _remove_layer(self, key: str) -> None:
        """Forget a layer. The caller holds the lock."""
        self.used -= self._layers.pop(key).amount

    def list_idle_layers(self) -> list[CachedLayer]:
        """Return the layers that are not in use, the least recently used first."""
        with self._lock:
            return [layer for layer in self._layers.values() if not layer.users]

    def evict(self, layer: CachedLayer) -> None:
        """Delete a layer, unless it has come into use."""
        key = layer.path.name.partition("-")[0]
        with self._lock:
            if layer.users or self._layers.get(key) is not layer:
                return
            self._remove_layer(key)
            for suffix in ("", METADATA_SUFFIX, SUSPECT_SUFFIX):
                with suppress(OSError):  # it is missing, or is replaced at the next fetch
                    (self._checksums_dir / f"{key}{suffix}").unlink()
        self._delete_layer(layer.path)

    def _delete_layer(self, path: Path) -> None:
        # The layer is renamed first, so that a crash cannot leave half a layer. If that fails, it is
        # deleted in place: it has lost its checksum, or does not match it, so it is never used again.
        with suppress(OSError):
            path = path.rename(self._staging_dir / path.name)
        self._files.delete(path)


def _guess_budget(source: LayerSource, archive_bytes: int) -> DiskAmount | None:
    """Return a budget that most layers of this size fit, or None if the user has no room to spare for it."""
    if source.byte_claim is None:
        return None
    available = source.count_available()
    size = _GUESSED_EXPANSION * archive_bytes + _MIN_GUESSED_BYTES
    if size > _MAX_GUESSED_SHARE * available.size:
        return None
    inodes = min(size // _BLOCK_BYTES, int(_MAX_GUESSED_SHARE * available.inodes))
    return DiskAmount(size, max(0, inodes))


def _describe_shortage(job: _Acquisition, lacking: DiskAmount) -> NoSpace:
    missing = format_size(lacking.size) if lacking.size > 0 else f"{lacking.inodes:,} inodes"
    return NoSpace(
        f"The executor's disk has no room for the environment {job.source.environment.name}: "
        f"it lacks {missing}. Free some, or use a smaller environment."
    )
