"""Precompiled libraries: work that is the same for every program, such as a standard library.

They are built once per host and mounted read-only in every sandbox. Without them, compiling is only
slower.
"""

from __future__ import annotations

import errno
import functools
import hashlib
import itertools
import os
import re
import shutil
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path

import msgspec

from accord.core.model.errors import SandboxError
from accord.core.model.languages import HELPER_DIR, CommandLine, Preset
from accord.core.model.limits import MIB, Limits
from accord.core.model.spec import WEAK_ISOLATION_NOTICES
from accord.core.scheduling.executor import SETUP_SLOT
from accord.executor.cache.disk import SingleFlight
from accord.executor.toolchain_health import read_support_file
from accord.executor.toolchains import SandboxSetup, sandbox_env
from accord.ports.clock import Clock
from accord.ports.sandbox import Command, Mount, OutputFile, Sandbox, SandboxProvider
from accord.sandbox.guest.unzip import looks_executable
from accord.system import disk, logs
from accord.system.clock import call_in_thread

MOUNT_POINT = "/libraries"
"""Where sandboxes see the libraries, if the sandbox can remap paths. The real directory may be
under /tmp, where a mount would keep the sandbox from being cleaned and reused.
"""
HEADER_LIST_FILE = "headers"
"""The file that lists a library's headers, its compiler and its own files. The library is rebuilt
if any of them changes.
"""
_MAX_LIBRARY_FILES = 20_000
_MAX_LIBRARY_BYTES = 1024 * MIB
_MAX_LIBRARIES = 8
"""The maximum number of cached libraries. The least recently used library is evicted first."""
_MIN_IDLE_SECONDS = 3600.0
"""The minimum idle time before a library may be evicted for one that programs can do without.

Otherwise a user who cycles through libraries could keep a CPU busy with rebuilding them.
"""
_BUILD_LIMITS = Limits(
    wall=600.0,
    cpu=1200.0,
    memory=2048 * MIB,
    processes=256,
    file=256 * MIB,
    disk=_MAX_LIBRARY_BYTES,
    open_files=1024,
)
_FIXED_MTIME = 1_000_000_000
"""The modification time of all library files, because Java's class archive records the mtime of its
jar file.
"""

_log = logs.get_logger("executor.libraries")


class LibraryRequest(msgspec.Struct, frozen=True):
    """A library that is missing or out of date."""

    name: str
    preset: Preset
    flags: list[str]
    toolchain: SandboxSetup


class LibraryCache:
    """The precompiled libraries of this host. Thread-safe.

    ``remote_build`` replaces ``request_build`` if another process builds the libraries.
    """

    def __init__(
        self,
        directory: Path,
        provider: SandboxProvider,
        clock: Clock,
        remote_build: Callable[[LibraryRequest, threading.Event], None] | None = None,
    ) -> None:
        self._request_build = remote_build or self.request_build
        self._directory = directory
        self._provider = provider
        self._clock = clock
        self._singleflight = SingleFlight(clock)
        self._build_lock = threading.Lock()
        self._request_counts: Counter[str] = Counter()
        self._failed: set[str] = set()

    @functools.cached_property
    def mounts(self) -> tuple[Mount, ...]:
        """The library mount for every sandbox; empty if programs could not read it with their uid."""
        mount = mount_for(self._provider, self._directory, MOUNT_POINT)
        if not mount.target and self._provider.switches_uid:
            return ()
        self._directory.mkdir(parents=True, exist_ok=True)
        self._directory.chmod(0o755)
        return (mount,)

    def get_or_build(
        self,
        preset: Preset,
        command: CommandLine,
        toolchain: SandboxSetup,
        version: str,
        stop: threading.Event,
    ) -> str | None:
        """Return the library's path in the sandbox, or None if there is none or it is not built yet.

        Raises Stopped if ``stop`` is set while waiting for a build.
        """
        library = preset.library
        command_line = command if isinstance(command, str) else " ".join(command)
        if (
            library is None
            or not re.search(library.command_pattern, command_line)
            or not self.mounts
        ):
            return None

        matches = re.findall(library.flags_pattern, command_line) if library.flags_pattern else []
        flags = sorted({flag[:2]: flag for flag in matches}.values())
        key = msgspec.json.encode(
            (
                version,
                toolchain.env,
                [mount.target or mount.source for mount in toolchain.mounts],
                library,
                flags,
                preset.helper_file and read_support_file(preset.helper_file),
            )
        )
        directory = self._directory / hashlib.sha256(key).hexdigest()

        if not _is_up_to_date(directory):
            self._request_build(LibraryRequest(directory.name, preset, flags, toolchain), stop)
            if not _is_up_to_date(directory):
                return None
        # An empty directory means that the build succeeded, but had nothing to precompile.
        if not any(directory.iterdir()):
            return None

        # Eviction reads the modification time as the time of the last use.
        os.utime(directory, (self._clock.now(),) * 2)
        (mount,) = self.mounts
        return f"{mount.target or mount.source}/{directory.name}"

    def request_build(self, request: LibraryRequest, stop: threading.Event) -> None:
        """Build a library now, or in the background if programs can do without it. Raises Stopped."""
        library = request.preset.library
        if library is None or request.name in self._failed:
            return
        self._request_counts[request.name] += 1
        if library.wait_for_build:
            self._build_once(request, stop, is_required=True)
        elif self._request_counts[request.name] == 2:
            # Build at the second request, because precompiling does not pay off for one program.
            build = functools.partial(
                self._build_once, request, threading.Event(), is_required=False
            )
            call_in_thread(build, "library").add_done_callback(_log_build_error)

    def _build_once(
        self, request: LibraryRequest, stop: threading.Event, *, is_required: bool
    ) -> None:
        directory = self._directory / request.name
        with self._singleflight.join(request.name, stop) as call:
            if call.is_first:
                with self._build_lock:
                    if not _is_up_to_date(directory) and (is_required or not self._is_full()):
                        self._build(
                            directory, request.preset, request.flags, request.toolchain, stop
                        )
                self._request_counts.pop(request.name, None)
                call.has_result = True

    def _is_full(self) -> bool:
        """Return whether the cache is at its limit and every library was used recently."""
        last_used = [path.stat().st_mtime for path in self._directory.iterdir()]
        return (
            len(last_used) >= _MAX_LIBRARIES
            and min(last_used) > self._clock.now() - _MIN_IDLE_SECONDS
        )

    def _build(
        self,
        directory: Path,
        preset: Preset,
        flags: list[str],
        toolchain: SandboxSetup,
        stop: threading.Event,
    ) -> None:
        _log.info(
            "Precompiling a library",
            extra={"action": "library_build_started", "library": directory.name},
        )

        output = bytearray()
        env = sandbox_env(toolchain.env, {"HOME": "/tmp"})  # noqa: S108 - in the sandbox
        script = preset.library.build_script if preset.library else ""
        command = Command(
            argv=("bash", "-c", script, "make", *flags), env=env, limits=_BUILD_LIMITS
        )

        staging = directory.with_suffix(".new")
        for leftover in (staging, directory):
            shutil.rmtree(leftover, ignore_errors=True)

        try:
            sandbox = self._provider.open(SETUP_SLOT, _BUILD_LIMITS.disk, toolchain.mounts)
            try:
                if preset.helper_file:
                    sandbox.write(
                        f"{HELPER_DIR}/{preset.helper_file}",
                        [read_support_file(preset.helper_file)],
                    )
                result = sandbox.run(command, output.extend, output.extend, stop)
                if result.exit_code == 0:
                    export_files(sandbox, staging, _MAX_LIBRARY_FILES, _MAX_LIBRARY_BYTES)
                    _finalize_library(staging)
                    staging.rename(directory)
                    self._evict()
                    return
            finally:
                sandbox.close()
        except (OSError, SandboxError) as error:
            output.extend(str(error).encode())
            shutil.rmtree(staging, ignore_errors=True)
            if disk.is_full_error(error):  # a full disk is temporary, so a later run tries again
                return

        if not stop.is_set():  # after a stop, the next run retries
            self._failed.add(directory.name)
            reason = output[-1000:].decode(errors="replace")
            _log.warning(
                "A library could not be precompiled; each program will compile it",
                extra={"action": "library_failed", "reason": reason},
            )

    def _evict(self) -> None:
        by_last_use = sorted(self._directory.iterdir(), key=lambda path: path.stat().st_mtime)
        for path in by_last_use[:-_MAX_LIBRARIES]:
            shutil.rmtree(path, ignore_errors=True)


def _log_build_error(build: Future[None]) -> None:
    if error := build.exception():  # programs compile without the library
        _log.warning("A library's build failed", extra={"action": "library_failed"}, exc_info=error)


def mount_for(provider: SandboxProvider, directory: Path, target: str) -> Mount:
    """Return a mount of an executor directory at ``target``, or at its own path without namespaces."""
    has_namespaces = provider.isolation().level not in WEAK_ISOLATION_NOTICES
    return Mount(source=str(directory), target=target if has_namespaces else "")


def _is_up_to_date(directory: Path) -> bool:
    """Return whether the library exists and its headers are unchanged."""
    if not directory.exists():
        return False
    try:
        lines = (directory / HEADER_LIST_FILE).read_text().splitlines()
    except FileNotFoundError:
        return directory.exists()
    return all(line == _file_fingerprint(directory, line.rsplit(" ", 2)[0]) for line in lines)


def _finalize_library(directory: Path) -> None:
    """Give all files a fixed mtime, and record their fingerprints and those of the headers."""
    listing = directory / HEADER_LIST_FILE
    paths = listing.read_text().split() if listing.exists() else []
    for path in directory.rglob("*"):
        os.utime(path, (_FIXED_MTIME, _FIXED_MTIME))
        if path != listing and path.is_file():
            paths.append(str(path.relative_to(directory)))
    if paths:
        listing.write_text("\n".join(_file_fingerprint(directory, path) for path in paths))
        listing.chmod(0o644)


def _file_fingerprint(directory: Path, path: str) -> str:
    """Return a file's path, size and mtime as one line. A relative path starts at ``directory``."""
    try:
        stat = os.stat(os.path.join(directory, path))  # noqa: PTH116, PTH118 - hundreds of calls per compile; pathlib is slower
    except OSError:
        return f"{path} none none"
    return f"{path} {stat.st_size} {stat.st_mtime_ns}"


def export_files(sandbox: Sandbox, directory: Path, max_files: int, max_bytes: int) -> int:
    """Copy all files of a sandbox to a world-readable directory, regardless of the umask.

    Return their size in bytes. Raises OSError if a file cannot be collected (EINVAL) or written.
    """
    directory.mkdir(parents=True)
    total = 0
    for item in sandbox.collect(("**",), max_files, max_bytes):
        if not isinstance(item, OutputFile):
            raise OSError(errno.EINVAL, "Not a regular file, or over the limits", item.path)
        target = directory / item.path
        target.parent.mkdir(parents=True, exist_ok=True)
        with target.open("wb") as file:
            first_chunk = next(item.chunks, b"")
            file.writelines(disk.while_room(target, itertools.chain([first_chunk], item.chunks)))
            total += file.tell()
        target.chmod(0o755 if looks_executable(first_chunk) else 0o644)
    for path in (directory, *filter(Path.is_dir, directory.rglob("*"))):
        path.chmod(0o755)
    return total
