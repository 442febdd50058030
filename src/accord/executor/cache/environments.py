"""Task environments: fetched and unpacked once per host, and mounted read-only in sandboxes.

The archive is untrusted, so it is unpacked in a sandbox and then copied to the executor's directory.
"""

from __future__ import annotations

import errno
import itertools
import shutil
import tempfile
import threading
from collections import Counter, OrderedDict
from functools import partial
from pathlib import Path
from typing import Protocol

from accord import logs
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.ids import Digest
from accord.core.model.limits import MIB, Limits
from accord.core.model.spec import Environment
from accord.executor.cache.disk import SingleFlight
from accord.executor.cache.inputs import InputFetcher
from accord.executor.cache.precompiled import export_files, mount_for
from accord.executor.toolchains import sandbox_env
from accord.ports.clock import Clock
from accord.ports.sandbox import Command, Mount, SandboxProvider

_MOUNT_POINT = "/env"
_MAX_ENVIRONMENT_FILES = 200_000
_ARCHIVE_ERRNOS = (errno.EINVAL, errno.ENAMETOOLONG, errno.EILSEQ)
"""Errors that the contents of an archive cause on any machine."""
_COMPILE_BYTECODE_SCRIPT = (
    "find . -name '*.pyc' | grep -q . || PATH=$PWD/.python/bin:$PATH "
    "python3 -IB -m compileall -qq -j 2 --invalidation-mode unchecked-hash ."
)
"""The mount is read-only, so Python would otherwise recompile the packages on every run."""

_log = logs.get_logger("executor.environments")


def environment_variables(mount: Mount, path: str) -> dict[str, str]:
    """Return the variables that point programs to a mounted environment. ``path`` is their usual PATH."""
    # Without the dot, a sandbox without namespaces would mistake a path under /tmp for its own /tmp.
    root = mount.target or f"/.{mount.source}"
    return {"PYTHONPATH": root, "PATH": f"{root}/.python/bin:{path}"}


class EnvironmentSource(Protocol):
    """Provides environments to runs: an ``EnvironmentCache``, possibly in another process."""

    def acquire(self, requested: Environment, slot: int, stop: threading.Event) -> Mount:
        """Return the mount for an environment. Call ``release`` afterwards."""

    def release(self, mount: Mount) -> None:
        """Release a mount returned by ``acquire``."""


class EnvironmentCache:
    """An LRU cache of unpacked environments, of up to ``max_bytes`` in total. Thread-safe."""

    def __init__(
        self,
        directory: Path,
        max_bytes: int,
        provider: SandboxProvider,
        inputs: InputFetcher,
        clock: Clock,
    ) -> None:
        self._directory = directory
        self._max_bytes = max_bytes
        self._provider = provider
        self._inputs = inputs
        self._singleflight = SingleFlight(clock)
        self._lock = threading.Lock()
        self._numbers = itertools.count()
        self._unpacked: OrderedDict[Digest, tuple[Path, int]] = OrderedDict()
        """Directory and size in bytes, most recently used last."""
        self._ref_counts: Counter[str] = Counter()
        """The number of sandboxes that mount each directory."""
        # An earlier process may have left partly unpacked environments.
        shutil.rmtree(directory, ignore_errors=True)

    def acquire(self, requested: Environment, slot: int, stop: threading.Event) -> Mount:
        """Return the mount for an environment, fetching it if necessary. Call ``release`` afterwards.

        Raises Invalid if it cannot be unpacked, SandboxError if it cannot be mounted, and the errors of
        ``InputFetcher.chunks``.
        """
        mount = mount_for(self._provider, self._directory, _MOUNT_POINT)
        if mount is None:
            raise SandboxError(
                "This executor cannot provide environments, because it cannot mount. Run it as an "
                "ordinary user, or see 'accord doctor'."
            )
        digest = requested.archive.digest
        while (path := self._acquire_if_cached(digest)) is None:
            with self._singleflight.join(digest, stop) as call:
                if call.is_leader:
                    if digest not in self._unpacked:
                        self._fetch(requested, slot, stop)
                    call.has_result = True
        return Mount(source=path, target=mount.target)

    def release(self, mount: Mount) -> None:
        """Release a mount returned by ``acquire``."""
        with self._lock:
            self._ref_counts[mount.source] -= 1

    def _acquire_if_cached(self, digest: Digest) -> str | None:
        with self._lock:
            if digest not in self._unpacked:
                return None
            self._unpacked.move_to_end(digest)
            path = str(self._unpacked[digest][0])
            self._ref_counts[path] += 1
            return path

    def _fetch(self, requested: Environment, slot: int, stop: threading.Event) -> None:
        _log.info(
            "Fetching an environment",
            extra={"action": "environment_fetched", "environment": requested.name},
        )
        # Never reuse a path: idle sandboxes may still have the deleted directory mounted.
        directory = self._directory / f"{requested.archive.digest}-{next(self._numbers)}"
        try:
            size = self._unpack(requested, directory, slot, stop)
        except BaseException:
            shutil.rmtree(directory, ignore_errors=True)
            raise
        with self._lock:
            self._unpacked[requested.archive.digest] = (directory, size)
            self._evict(requested.archive.digest)

    def _unpack(
        self, requested: Environment, directory: Path, slot: int, stop: threading.Event
    ) -> int:
        # No more than a task may request, because the archive's own Python is untrusted code.
        limits = Limits(
            wall=300.0, cpu=300.0, memory=1024 * MIB, file=self._max_bytes, disk=self._max_bytes
        )
        output = bytearray()
        self._directory.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(buffering=0, dir=self._directory) as archive:
            for chunk in self._inputs.chunks(requested.archive, stop):
                archive.write(chunk)
            archive.seek(0)
            command = partial(Command, env=sandbox_env(), limits=limits)
            unpack = command(argv=("tar", "xz"), stdin=archive.fileno())
            sandbox = self._provider.open(slot, self._max_bytes)
            try:
                result = sandbox.run(unpack, output.extend, output.extend, stop)
                if result.exit_code != 0:
                    reason = (
                        output[-500:].decode(errors="replace").strip() or f"limit {result.limit}"
                    )
                    raise Invalid(
                        f"The environment {requested.name} cannot be unpacked: {reason}",
                        field="environment",
                    )
                # Failures are harmless: uncompiled modules just import more slowly.
                sandbox.run(
                    command(argv=("bash", "-c", _COMPILE_BYTECODE_SCRIPT)),
                    output.extend,
                    output.extend,
                    stop,
                )
                return export_files(sandbox, directory, _MAX_ENVIRONMENT_FILES, self._max_bytes)
            except OSError as error:
                if error.errno not in _ARCHIVE_ERRNOS:
                    raise
                name = str(error.filename).removeprefix(f"{directory}/")[:200]
                raise Invalid(
                    f"The environment {requested.name} cannot contain {name!r}: {error.strerror}. Use only "
                    f"regular files and directories, at most {_MAX_ENVIRONMENT_FILES:,} of them.",
                    field="environment",
                ) from error
            finally:
                sandbox.close()

    def _evict(self, protected: Digest) -> None:
        """Evict unused environments until the rest fit."""
        total = sum(size for _, size in self._unpacked.values())
        for digest, (directory, size) in list(self._unpacked.items()):
            if total <= self._max_bytes:
                return
            if digest != protected and not self._ref_counts[str(directory)]:
                del self._unpacked[digest]
                total -= size
                shutil.rmtree(directory, ignore_errors=True)
