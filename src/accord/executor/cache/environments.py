"""Caches unpacked task environments on the executor's disk.

The cache survives restarts, and evicts the least recently used layers.

Python packages are one layer. A layer of an image may link to or delete files of those below it, so
it is keyed by its own digest and theirs, like containerd's chain IDs. Images with the same base
share its layers.

A layer is unpacked in ``staging`` and then renamed to ``layers/KEY-BYTES-RANDOM``, so that a crash leaves
it whole or absent. A name is never reused, because idle sandboxes may still mount an evicted layer.

``checksums/KEY`` holds the digest of a layer's files. A layer that no longer matches it is fetched
again.
"""

from __future__ import annotations

import errno
import hashlib
import math
import os
import re
import shutil
import tempfile
import threading
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

import msgspec
from cachetools import LRUCache

from accord.core.model.errors import Corrupt, Invalid, NoSpace
from accord.core.model.limits import MIB
from accord.core.model.result import Content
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
    DiskNeed,
    Unpacker,
    UnpackPermits,
)
from accord.executor.layer_checksums import (
    CHECKSUMS_DIR_NAME,
    METADATA_SUFFIX,
    SUSPECT_SUFFIX,
    hash_metadata,
)
from accord.ports.clock import Clock
from accord.ports.sandbox import ImageRoot, Mount, SandboxProvider
from accord.sandbox.guest.file_trees import hash_tree
from accord.sandbox.launch.mounts import PACKAGES_MOUNT_POINT
from accord.system import logs, syscalls
from accord.system.disk import is_full_error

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


class EnvironmentCache:
    """Keeps up to ``max_bytes`` of layers, and more only while they are all in use. Thread-safe.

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
        self._unpack_permits = UnpackPermits(clock)
        self._check_permits = UnpackPermits(clock)
        """Cached layers have their own permits, so that slow archives of others cannot hold them up."""
        self._lock = threading.Lock()
        self._layers: OrderedDict[str, _Layer] = OrderedDict()
        """The unpacked layers by key, the most recently used last."""
        self._reservations: list[DiskNeed] = []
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

    def acquire(
        self, requested: Environment, slot: int, stop: threading.Event, user: str = ""
    ) -> UnpackedEnvironment:
        """Return an environment for a sandbox, fetching it if necessary. Call ``release`` afterwards.

        ``user`` is charged for the work. A task needs none, because its slot is charged already.

        Raises Invalid if it cannot be unpacked, NoSpace if the disk is too full, and the errors of
        ``Unpacker`` and ``InputFetcher.chunks``.
        """
        mount = mount_for(self._provider, self._layers_dir, PACKAGES_MOUNT_POINT)
        cpu_seconds = requested.max_fetch_seconds / 2  # the rest is for the download
        unpacker = Unpacker(requested.name, self._provider, cpu_seconds, stop, user)
        layers: list[_Layer] = []
        key = self._find_base_key(requested)
        try:
            for archive in requested.layers:
                key = hashlib.sha256(f"{key} {archive.digest}".encode()).hexdigest()
                layers.append(
                    self._hold(key) or self._fetch_once(key, requested, layers, unpacker, slot)
                )
        except BaseException:
            self._release_layers([layer.path.name for layer in layers])
            raise
        if requested.image is None:
            return Mount(source=str(layers[0].path), target=mount.target)
        names = tuple(layer.path.name for layer in layers)
        return ImageRoot(directory=str(self._layers_dir), layers=names)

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
                with suppress(FileNotFoundError):  # someone may have cleaned up the disk
                    os.utime(self._layers[key].path)  # keeps the order across restarts
        self._evict_to_limit()

    # -- fetching ------------------------------------------------------------------------

    def _fetch_once(
        self, key: str, requested: Environment, lower: list[_Layer], unpacker: Unpacker, slot: int
    ) -> _Layer:
        """Mark the layer above ``lower`` as in use, fetching it unless another run does so first."""
        with self._lock:
            permits = self._check_permits if key in self._layers else self._unpack_permits
        with (
            permits.hold(unpacker.user, unpacker.stop),
            self._singleflight.join(key, unpacker.stop),  # no result is shared, so runs take turns
        ):
            if (layer := self._hold(key) or self._check_and_hold(key, unpacker.user)) is not None:
                return layer
            error_key = (requested.name, key, *(archive.digest for archive in requested.layers))
            with self._lock:
                message = self._errors.get(error_key)
            if message is not None:
                raise Invalid(message, field="environment")
            try:
                linked = self._link(key, lower, unpacker.user)
                return linked or self._fetch(key, requested, lower, unpacker, slot)
            except Invalid as error:
                self._remember_error(error_key, error.message)
                raise
            except OSError as error:
                if not is_full_error(error):
                    raise
                raise NoSpace(
                    f"The executor's disk has no room for the environment {requested.name}: "
                    f"{error.strerror}. Free some, or use a smaller environment."
                ) from error

    def _check_and_hold(self, key: str, user: str) -> _Layer | None:
        """Use a layer if it is intact, and otherwise delete it. Raises Corrupt if other runs still use it."""
        if (layer := self._hold(key, unchecked=True)) is None:
            return None
        digest, trusted_until = self._hash_layer(layer.path, user)
        with suppress(OSError):  # a layer without its checksum counts as damaged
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

    def _remember_error(self, key: _ErrorKey, message: str) -> None:
        with self._lock:
            self._errors[key] = message

    def _link(self, key: str, lower: list[_Layer], user: str) -> _Layer | None:
        """Use a layer of a toolchain on this machine. Return None if none is intact and can be linked."""
        shared = find_shared_layers(self._toolchains_dir, key) if self._toolchains_dir else ()
        for source, checksum in shared:
            size = read_layer_size(source.name)
            if size + sum(layer.size for layer in lower) > self._max_bytes:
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
            if (linked := self._check_and_hold(key, user)) is not None:
                return linked
        return None

    def _write_checksums(self, key: str, digest: bytes, metadata: bytes) -> None:
        # Without its checksum, the layer fails its next check and is fetched again.
        with suppress(OSError):
            (self._checksums_dir / key).write_bytes(digest)
            (self._checksums_dir / f"{key}{METADATA_SUFFIX}").write_bytes(metadata)

    def _fetch(
        self, key: str, requested: Environment, lower: list[_Layer], unpacker: Unpacker, slot: int
    ) -> _Layer:
        archive = requested.layers[len(lower)]
        _log.info(
            "Fetching a layer of an environment",
            extra={
                "action": "environment_fetched",
                "environment": requested.name,
                "layer": archive.digest,
            },
        )
        max_bytes = self._max_bytes - sum(layer.size for layer in lower)
        with self._create_staging() as staging:
            self._download(archive, staging / ARCHIVE_NAME, unpacker.stop)
            # The archive is measured first, so that a decompression bomb neither evicts nor writes
            # anything.
            need = self._files.measure(unpacker, staging, max_bytes)
            self._evict_to_limit(need.size)
            with self._reserve(need):
                if requested.image is None:
                    size = self._unpack_packages(staging, max_bytes, unpacker, slot)
                else:
                    lower_dirs = [layer.path for layer in lower]
                    free_bytes = need.size + max(0, -self._measure_lacking_bytes())
                    size = self._files.unpack(unpacker, staging, max_bytes, lower_dirs, free_bytes)
            (staging / ARCHIVE_NAME).unlink()
            syscalls.sync_file_system(str(staging))
            path = self._layers_dir / f"{key}-{size}-{staging.name}"
            (staging / FILES_NAME).rename(path)
            layer = _Layer(path, size, users=1)
            metadata = hash_metadata(path)
            digest, layer.trusted_until = self._hash_layer(path, unpacker.user)
            self._write_checksums(key, digest, metadata)
            with self._lock:
                self._layers[key] = layer
            return layer

    def _unpack_packages(self, staging: Path, max_bytes: int, unpacker: Unpacker, slot: int) -> int:
        size = unpacker.unpack_packages(staging, max_bytes).size
        if unpacker.compile_bytecode(staging, slot):
            with self._reserve(unpacker.measure(staging, max_bytes - size)):
                size += unpacker.unpack_packages(staging, max_bytes - size).size
        return size

    def _download(self, archive: Content, path: Path, stop: threading.Event) -> None:
        with self._reserve(DiskNeed(archive.size)), path.open("wb") as file:
            path.chmod(0o644)
            file.writelines(self._inputs.download(archive, stop))

    @contextmanager
    def _create_staging(self) -> Iterator[Path]:
        staging = Path(tempfile.mkdtemp(dir=self._staging_dir))
        try:
            staging.chmod(0o777)  # for the sandbox's uid. Others cannot enter the cache's directory
            yield staging
        finally:
            self._files.delete(staging)

    # -- making room ---------------------------------------------------------------------

    @contextmanager
    def _reserve(self, need: DiskNeed) -> Iterator[None]:
        """Reserve disk space for the duration of a ``with`` block. Raises OSError if there is none."""
        with self._lock:
            self._reservations.append(need)
        try:
            while (lacking := self._measure_lacking_bytes()) > 0:
                with self._lock:
                    idle = sum(layer.size for layer in self._layers.values() if not layer.users)
                if idle < lacking or not self._evict_oldest():
                    raise OSError(errno.ENOSPC, f"it lacks {format_size(lacking)}")
            yield
        finally:
            with self._lock:
                self._reservations.remove(need)

    def _measure_lacking_bytes(self) -> int:
        """Return by how many bytes the reservations exceed the free space; negative if they fit.

        A missing inode counts as one block.
        """
        disk = os.statvfs(self._layers_dir)
        reserve = self._files.reserve_factor * min(
            _MAX_DISK_RESERVE_BYTES, disk.f_blocks * disk.f_frsize // _DISK_RESERVE_DIVISOR
        )
        with self._lock:
            size = sum(need.size for need in self._reservations)
            inodes = sum(need.inodes for need in self._reservations)
        free_inodes = disk.f_favail if disk.f_files else disk.f_blocks  # Btrfs has no limit
        lacking_inodes = inodes + _RESERVED_INODES - free_inodes
        return max(size + reserve - disk.f_bavail * disk.f_frsize, lacking_inodes * disk.f_frsize)

    def shrink(self, extra_bytes: int = 0) -> None:
        """Delete idle layers if that restores the disk's minimum free space, plus ``extra_bytes``."""
        # OSError means that deleting all idle layers would not be enough.
        with suppress(OSError), self._reserve(DiskNeed(extra_bytes)):
            pass

    def _evict_to_limit(self, incoming_bytes: int = 0) -> None:
        while self._count_bytes() + incoming_bytes > self._max_bytes and self._evict_oldest():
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
                (self._checksums_dir / f"{key}{suffix}").unlink(missing_ok=True)
        self._delete_layer(path)
        return True

    def _delete_layer(self, path: Path) -> None:
        with suppress(FileNotFoundError):  # someone may have cleaned up the disk
            # The layer is renamed first, so that a crash cannot leave half a layer.
            self._files.delete(path.rename(self._staging_dir / path.name))
