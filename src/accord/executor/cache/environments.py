"""Caches unpacked task environments on the executor's disk.

The cache survives restarts, and evicts the least recently used layers.

Python packages are one layer. A layer of an image may link to or delete files of those below it, so
it is keyed by its own digest and theirs, like containerd's chain IDs. Images with the same base
share its layers.

A layer is unpacked in ``staging`` and then renamed to ``layers/KEY-BYTES-IDRANDOM``, so that a crash
leaves it whole or absent. ID is the start of its archive's digest. A name is never reused, because idle
sandboxes may still mount an evicted layer.

``checksums/KEY`` holds the digest of a layer's files. A layer that no longer matches it is fetched
again.
"""

from __future__ import annotations

import errno
import hashlib
import heapq
import math
import os
import re
import shutil
import tempfile
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Protocol

import msgspec
from cachetools import LRUCache

from accord.core.model.errors import Corrupt, NoSpace, SandboxError
from accord.core.model.images import LAYER_ID_CHARS
from accord.core.model.limits import MIB
from accord.core.model.spec import Environment
from accord.core.model.units import format_size
from accord.core.scheduling.executor import SETUP_SLOT
from accord.executor.cache.disk import SingleFlight
from accord.executor.cache.inputs import InputFetcher
from accord.executor.cache.precompiled import mount_for
from accord.executor.cache.shared_layers import find_shared_layers, link_tree
from accord.executor.cache.unpacking import (
    ARCHIVE_NAME,
    FILES_NAME,
    BadEnvironment,
    DiskNeed,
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
from accord.sandbox.launch.mounts import PACKAGES_MOUNT_POINT
from accord.system import logs, syscalls
from accord.system.disk import is_full_error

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
_LAYER_NAME_PATTERN = re.compile(r"(?P<key>[0-9a-f]{64})-(?P<size>\d+)-\w+")
_MAX_DISK_RESERVE_BYTES = 1024 * MIB
_DISK_RESERVE_DIVISOR = 20
"""Unpacking leaves 1/N of the disk, up to ``_MAX_DISK_RESERVE_BYTES``, free for the results of other
tasks.
"""
_RESERVED_INODES = 1000
_MAX_REMEMBERED_ERRORS = 1000
_RECHECK_BACKOFF_FACTOR = 100.0
"""A layer is checked at its first use, and again after this multiple of the time that the check took."""

_log = logs.get_logger("executor.environments")

UnpackedEnvironment = Mount | ImageRoot
"""A mount of Python packages, or an image."""
_ErrorKey = tuple[str, ...]
"""The key of a remembered unpacking error: a whole environment, not one layer. Layers share their
environment's CPU time limit, so a layer that fails in one environment may work in another.
"""


class EnvironmentSource(Protocol):
    """Provides environments to runs: an ``EnvironmentCache``, possibly in another process."""

    def acquire(
        self, requested: Environment, slot: int, stop: threading.Event
    ) -> UnpackedEnvironment:
        """Return an environment for a sandbox. Call ``release`` afterwards."""

    def release(self, unpacked: UnpackedEnvironment) -> None:
        """Release what ``acquire`` returned."""


class _Layer(msgspec.Struct):
    path: Path
    size: int
    """The size of the layer's files in bytes."""
    users: int = 0
    trusted_until: float = -math.inf
    """When (monotonic) the layer's files must be checked again."""


def read_layer_size(name: str) -> int:
    """Return the size in bytes of one of an ``ImageRoot``'s layers, which is part of its name."""
    return int(name.split("-")[1])


class LayerFiles:
    """Writes, hashes and deletes the files of layers, which all belong to one uid.

    A subclass can give them several owners.
    """

    reserve_factor = 1
    """The factor by which the disk space that unpacking leaves free is multiplied."""
    key_prefix = ""
    """A prefix for each layer's cache key.

    A subclass changes it, so that it never reuses layers whose files have other owners.
    """

    def measure(self, unpacker: Unpacker, staging: Path, max_bytes: int) -> DiskNeed:
        """Check a layer's archive, and return roughly what its files need."""
        return unpacker.measure(staging, max_bytes)

    def unpack(
        self,
        unpacker: Unpacker,
        staging: Path,
        max_bytes: int,
        lower: Sequence[Path],
        free_bytes: int,
    ) -> int:
        """Unpack an image's layer above the ``lower`` ones, and return its size in bytes."""
        return unpacker.unpack_layer(staging, max_bytes, lower, free_bytes).size

    def hash(self, path: Path, user: str) -> bytes:  # noqa: ARG002 - a subclass charges the user
        return hash_tree(bytes(path))

    def delete(self, path: Path) -> None:
        """Delete a tree as far as possible."""
        shutil.rmtree(path, ignore_errors=True)


class LayerSource:
    """Provides an environment's archives from the store. A subclass can read elsewhere, and bound the room.

    Layers are given by their index in the environment.
    """

    max_parallel_downloads = 1
    """Above 1, a layer that fails sets the caller's ``stop``, to end the other downloads."""

    def __init__(self, inputs: InputFetcher, environment: Environment) -> None:
        self._inputs = inputs
        self.environment = environment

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

    def charge(self, sizes: Mapping[str, int]) -> None:
        """Hear how many bytes some layers are about to take, by cache key, and raise if they may not."""

    def count_spare_bytes(self) -> int | None:
        """Return how many more bytes can be charged, or None if nothing is counted."""
        return None


class _Acquisition(msgspec.Struct, kw_only=True, eq=False):
    """One call of ``acquire``."""

    source: LayerSource
    unpacker: Unpacker
    slot: int
    keys: list[str]
    held: dict[int, _Layer] = {}
    fetches: dict[int, Future[None]] = {}

    def wait_for_lower(self, index: int) -> list[_Layer]:
        """Return the layers below this one. Raises what has kept one of them from being fetched."""
        for lower in range(index):
            if lower in self.fetches:
                self.fetches[lower].result()
        return [self.held[lower] for lower in range(index)]


class _Reservation(msgspec.Struct, eq=False):
    """The disk space of a layer that is being fetched, including its archive."""

    size: int = 0
    inodes: int = 1
    written: int = 0
    """The part of ``size`` that is known to be on the disk already."""


class EnvironmentCache:
    """Keeps up to ``max_bytes`` of layers, and more only while they are all in use. Thread-safe.

    With a ``max_bytes`` of 0, the size follows the disk's free space.
    ``first_uid`` is the lowest uid that sandboxes run as. Under root it decides who owns the layers.
    Layers that are already unpacked in ``toolchains_dir`` are linked instead of fetched.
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
    ) -> None:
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
        self._layers: OrderedDict[str, _Layer] = OrderedDict()
        """The unpacked layers by key, the most recently used last."""
        self._reservations: list[_Reservation] = []
        self._acquisitions: set[_Acquisition] = set()
        self._needs: LRUCache[str, DiskNeed] = LRUCache(_MAX_REMEMBERED_SIZES)
        """What fetching a layer has needed, so that one without room is not downloaded again and again."""
        self._errors: LRUCache[_ErrorKey, str] = LRUCache(_MAX_REMEMBERED_ERRORS)
        """Recent unpacking errors, which are remembered so that a batch does not fetch a bad
        archive once per task.
        """
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._restore()

    def _restore(self) -> None:
        self._files.delete(self._staging_dir)
        self._staging_dir.mkdir(mode=0o700, exist_ok=True)
        self._checksums_dir.mkdir(mode=0o700, exist_ok=True)
        self._layers_dir.mkdir(exist_ok=True)
        self._layers_dir.chmod(0o755)  # sandboxes mount it
        for path in sorted(self._layers_dir.iterdir(), key=lambda path: path.stat().st_mtime_ns):
            if (match := _LAYER_NAME_PATTERN.fullmatch(path.name)) is not None:
                self._layers[match["key"]] = _Layer(path, int(match["size"]))
        self._evict_to_limit()

    @property
    def capacity(self) -> int:
        """The bytes that the cache may take now."""
        if self._max_bytes:
            return self._max_bytes
        with self._lock:
            written = sum(reservation.written for reservation in self._reservations)
        disk = shutil.disk_usage(self._layers_dir)
        spare = disk.free - self._count_reserved_bytes(disk.total)
        return max(0, int(_DISK_SHARE * (spare + self._count_bytes() + written)))

    @property
    def max_capacity(self) -> int:
        """The bytes that the cache could take if its disk had nothing else."""
        return self._max_bytes or int(_DISK_SHARE * shutil.disk_usage(self._layers_dir).total)

    def list_layer_ids(self, max_count: int) -> list[str]:
        """Return the starts of the archives' digests, for the largest layers."""
        with self._lock:
            largest = heapq.nlargest(max_count, self._layers.values(), key=lambda layer: layer.size)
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

    def _estimate_need(self, job: _Acquisition, index: int) -> DiskNeed:
        """Return what a layer takes. A new one needs its archive, and files of at least that size."""
        key = job.keys[index]
        with self._lock:
            if layer := self._layers.get(key):
                return DiskNeed(layer.size)
            return self._needs.get(key) or DiskNeed(2 * job.source.environment.layers[index].size)

    def _charge_all(self, job: _Acquisition) -> None:
        sizes = {key: self._estimate_need(job, index).size for index, key in enumerate(job.keys)}
        job.source.charge(sizes)

    def _check_disk(self, job: _Acquisition, indexes: Sequence[int]) -> None:
        """Raise NoSpace if these layers are known not to fit, before any of them is downloaded."""
        needs = [self._estimate_need(job, index) for index in indexes]
        size = sum(need.size for need in needs)
        inodes = sum(need.inodes for need in needs)
        if (lacking := self._measure_lacking_bytes(size, inodes) - self._count_idle_bytes()) > 0:
            raise NoSpace(f"The executor's disk lacks {format_size(lacking)} for the image.")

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

    def _hold(self, key: str, *, unchecked: bool = False) -> _Layer | None:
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
                del self._layers[key]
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

    def _fetch_once(self, job: _Acquisition, index: int) -> _Layer:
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

    def _check_and_hold(self, key: str, user: str) -> _Layer | None:
        """Use a layer if it is intact, and otherwise delete it. Raises Corrupt if other runs still use it."""
        if (layer := self._hold(key, unchecked=True)) is None:
            return None

        # A layer counts as damaged if it cannot be read, or lacks its checksum.
        with suppress(OSError, SandboxError):
            digest, trusted_until = self._hash_layer(layer.path, user)
            if (self._checksums_dir / key).read_bytes() == digest:
                layer.trusted_until = trusted_until
                return layer

        _log.warning("A layer is damaged", extra={"action": "cache_corrupt", "item": key})
        with self._lock:
            layer.users -= 1
            if layer.users:
                raise Corrupt("The executor's copy of the environment is damaged.")
            del self._layers[key]
        self._delete_layer(layer.path)
        return None

    def _hash_layer(self, path: Path, user: str) -> tuple[bytes, float]:
        """Return the digest of a layer's files, and when (monotonic) to check it again."""
        started_at = self._clock.monotonic()
        digest = self._files.hash(path, user)
        now = self._clock.monotonic()
        return digest, now + _RECHECK_BACKOFF_FACTOR * (now - started_at)

    def _link(self, job: _Acquisition, index: int) -> _Layer | None:
        """Use a layer of a toolchain on this machine. Return None if none is intact and can be linked."""
        key = job.keys[index]
        shared = find_shared_layers(self._toolchains_dir, key) if self._toolchains_dir else ()
        for source, checksum in shared:
            size = read_layer_size(source.name)
            if size + sum(layer.size for layer in job.wait_for_lower(index)) > self.capacity:
                return None
            self._evict_to_limit(size)
            try:
                with self._create_staging() as staging:
                    link_tree(source, staging / FILES_NAME)
                    self._write_checksums(key, checksum, hash_metadata(staging / FILES_NAME))
                    path = self._layers_dir / f"{key}-{size}-{staging.name}"
                    (staging / FILES_NAME).rename(path)
            except OSError as error:
                _log.info(
                    "A toolchain on this machine cannot be shared",
                    extra={"action": "layer_not_shared", "reason": str(error)},
                )
                continue
            with self._lock:
                self._layers[key] = _Layer(path, size)
            if (linked := self._check_and_hold(key, job.unpacker.user)) is not None:
                return linked
        return None

    def _write_checksums(self, key: str, digest: bytes, metadata: bytes) -> None:
        """Raises OSError. Without its checksum, a layer would later count as damaged while it is in use."""
        (self._checksums_dir / key).write_bytes(digest)
        (self._checksums_dir / f"{key}{METADATA_SUFFIX}").write_bytes(metadata)

    def _fetch(self, job: _Acquisition, index: int) -> _Layer:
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
            self._reserve(DiskNeed(archive.size)) as room,
            self._create_staging(archive.digest[:LAYER_ID_CHARS]) as staging,
        ):
            save = partial(self._save_archive, job, key, room, staging / ARCHIVE_NAME)
            job.source.download(index, save, job.unpacker.stop)
            lower = job.wait_for_lower(index)
            with self._hold_permit(self._unpack_permits, job, key):
                size = self._unpack(job, lower, room, staging)
                (staging / ARCHIVE_NAME).unlink()
                job.source.charge({key: room.written + size})
                room.size = room.written = size
                digest, trusted_until = self._hash_layer(staging / FILES_NAME, job.unpacker.user)
            syscalls.sync_file_system(str(staging))
            path = self._layers_dir / f"{key}-{size}-{staging.name}"
            self._write_checksums(key, digest, hash_metadata(staging / FILES_NAME))
            (staging / FILES_NAME).rename(path)
            layer = _Layer(path, size, users=1, trusted_until=trusted_until)
            with self._lock:
                self._layers[key] = layer
                room.size = room.written = 0
            return layer

    def _save_archive(
        self, job: _Acquisition, key: str, room: _Reservation, path: Path, chunks: Iterator[bytes]
    ) -> None:
        room.written = 0
        with path.open("wb") as file:
            path.chmod(0o644)
            for chunk in chunks:
                if (size := room.written + len(chunk)) > room.size:  # the source decompresses it
                    self._charge_need(job, key, room, DiskNeed(2 * size - room.written))
                room.written += file.write(chunk)

    def _charge_need(self, job: _Acquisition, key: str, room: _Reservation, need: DiskNeed) -> None:
        """Get room for ``need`` beside a layer's archive, and remember that the layer takes both."""
        with self._lock:
            self._needs[key] = DiskNeed(room.written + need.size, need.inodes)
        job.source.charge({key: room.written + need.size})
        self._resize(room, need)

    def _unpack(
        self, job: _Acquisition, lower: list[_Layer], room: _Reservation, staging: Path
    ) -> int:
        """Unpack a downloaded archive within reserved room, and return the size of its files."""
        key = job.keys[len(lower)]
        unpacker = job.unpacker
        is_image = job.source.environment.image is not None
        max_bytes = self.max_capacity - sum(layer.size for layer in lower)
        unpack = partial(
            self._files.unpack, unpacker, staging, max_bytes, [layer.path for layer in lower]
        )
        # Measuring an archive costs half as much as unpacking it. With ample room, a guess will do.
        guess = _GUESSED_EXPANSION * room.written + _MIN_GUESSED_BYTES
        if is_image and guess <= _MAX_GUESSED_SHARE * (job.source.count_spare_bytes() or 0):
            try:
                job.source.charge({key: room.written + guess})
                self._resize(room, DiskNeed(guess, guess // _BLOCK_BYTES))
                return unpack(guess)
            except (NoSpace, OSError):
                self._files.delete(staging / FILES_NAME)
        # The archive is measured first, so that a decompression bomb neither evicts nor writes anything.
        need = self._files.measure(unpacker, staging, max_bytes)
        self._charge_need(job, key, room, need)
        if not is_image:
            return self._unpack_packages(staging, max_bytes, unpacker, job.slot)
        if job.source.count_spare_bytes() is None:
            return unpack(need.size + max(0, -self._measure_lacking_bytes()))
        while True:  # links can make it take more than was measured, and that must be charged too
            try:
                return unpack(need.size)
            except NoSpace:
                self._files.delete(staging / FILES_NAME)
            need = DiskNeed(need.size + max(need.size // 2, MIB), need.inodes)
            self._charge_need(job, key, room, need)

    def _unpack_packages(self, staging: Path, max_bytes: int, unpacker: Unpacker, slot: int) -> int:
        size = unpacker.unpack_packages(staging, max_bytes).size
        if unpacker.compile_bytecode(staging, slot):
            with self._reserve(unpacker.measure(staging, max_bytes - size)):
                size += unpacker.unpack_packages(staging, max_bytes - size).size
        return size

    @contextmanager
    def _create_staging(self, prefix: str = "tmp") -> Iterator[Path]:
        staging = Path(tempfile.mkdtemp(prefix=prefix, dir=self._staging_dir))
        try:
            staging.chmod(0o777)  # for the sandbox's uid. Others cannot enter the cache's directory
            yield staging
        finally:
            self._files.delete(staging)

    # -- making room ---------------------------------------------------------------------

    @contextmanager
    def _reserve(self, need: DiskNeed) -> Iterator[_Reservation]:
        """Reserve disk space for the duration of a ``with`` block. Raises OSError if there is none."""
        reservation = _Reservation()
        with self._lock:
            self._reservations.append(reservation)
        try:
            self._resize(reservation, need)
            yield reservation
        finally:
            with self._lock:
                self._reservations.remove(reservation)

    def _resize(self, reservation: _Reservation, need: DiskNeed) -> None:
        """Make room for ``need`` beyond what has been written. Raises OSError if there is none."""
        reservation.size = reservation.written + need.size
        reservation.inodes = need.inodes
        if lacking := self.shrink():
            reservation.size = reservation.written
            reservation.inodes = 1
            raise OSError(errno.ENOSPC, f"it lacks {format_size(lacking)}")
        self._evict_to_limit()

    def _count_reserved_bytes(self, disk_bytes: int) -> int:
        """Return how much of a disk unpacking leaves free."""
        return self._files.reserve_factor * min(
            _MAX_DISK_RESERVE_BYTES, disk_bytes // _DISK_RESERVE_DIVISOR
        )

    def _count_idle_bytes(self) -> int:
        with self._lock:
            return sum(layer.size for layer in self._layers.values() if not layer.users)

    def _measure_lacking_bytes(self, extra_bytes: int = 0, extra_inodes: int = 0) -> int:
        """Return by how many bytes the reservations exceed the free space; negative if they fit.

        A missing inode counts as one block.
        """
        disk = os.statvfs(self._layers_dir)
        reserve = self._count_reserved_bytes(disk.f_blocks * disk.f_frsize)
        with self._lock:
            size = extra_bytes + sum(need.size - need.written for need in self._reservations)
            inodes = extra_inodes + sum(need.inodes for need in self._reservations)
        free_inodes = disk.f_favail if disk.f_files else disk.f_blocks  # Btrfs has no limit
        lacking_inodes = inodes + self._files.reserve_factor * _RESERVED_INODES - free_inodes
        return max(size + reserve - disk.f_bavail * disk.f_frsize, lacking_inodes * disk.f_frsize)

    def shrink(self, extra_bytes: int = 0, *, is_urgent: bool = False) -> int:
        """Delete idle layers until the disk has its minimum free space, plus ``extra_bytes``.

        Return the bytes that are still lacking. If all idle layers would not be enough, they are deleted
        only with ``is_urgent``.
        """
        while (lacking := self._measure_lacking_bytes(extra_bytes)) > 0:
            if (self._count_idle_bytes() < lacking and not is_urgent) or not self._evict_oldest():
                return lacking
        return 0

    def _evict_to_limit(self, incoming_bytes: int = 0) -> None:
        with self._lock:
            incoming_bytes += sum(reservation.size for reservation in self._reservations)
        capacity = self.capacity
        while self._count_bytes() + incoming_bytes > capacity and self._evict_oldest():
            pass

    def _count_bytes(self) -> int:
        with self._lock:
            return sum(layer.size for layer in self._layers.values())

    def _evict_oldest(self) -> bool:
        """Delete the least recently used layer that is not in use. Return False if there is none."""
        with self._lock:
            key = next((key for key, layer in self._layers.items() if not layer.users), None)
            if key is None:
                return False
            path = self._layers.pop(key).path
            for suffix in ("", METADATA_SUFFIX, SUSPECT_SUFFIX):
                with suppress(OSError):  # it is missing, or is replaced at the next fetch
                    (self._checksums_dir / f"{key}{suffix}").unlink()
        self._delete_layer(path)
        return True

    def _delete_layer(self, path: Path) -> None:
        # The layer is renamed first, so that a crash cannot leave half a layer. If that fails, it is
        # deleted in place: it has lost its checksum, or does not match it, so it is never used again.
        with suppress(OSError):
            path = path.rename(self._staging_dir / path.name)
        self._files.delete(path)
