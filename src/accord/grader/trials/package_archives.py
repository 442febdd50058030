"""Builds the archive of an environment with the packages that the grader provides."""

from __future__ import annotations

import contextlib
import gzip
import io
import sys
import tarfile
import tempfile
from collections.abc import Iterable, Mapping
from importlib import metadata
from pathlib import Path
from typing import IO

from accord.client import AccordClientError
from accord.client.environments import PythonTarget, install_packages
from accord.grader.tasks.packages import NUMPY, SORTED_CONTAINERS
from accord.system import user_cache
from accord.system.clock import SystemClock

_CACHE_SECTION = "packages"
_FAILURE_KIND = "failure"
_INSTALL_TIMEOUT_SECONDS = 600.0


class CannotProvide(Exception):
    """A package cannot be provided. The message says why, as a sentence."""


def pack_sorted_containers() -> bytes:
    """Return the copy that is installed with Accord, which suits any Python. Raises CannotProvide."""
    try:
        files = metadata.files(SORTED_CONTAINERS) or ()
    except metadata.PackageNotFoundError as error:
        raise CannotProvide("It is not installed on this machine.") from error
    return _pack({file.as_posix(): Path(file.locate()) for file in files if file.suffix == ".py"})


def fetch_numpy(target: PythonTarget) -> bytes:
    """Return NumPy for a server's Python. Raises CannotProvide.

    One process of this user downloads it into the cache, and the others wait for that.
    """
    if sys.platform == "win32":  # it has no cache, but the server keeps the environment
        return _download_numpy(target)

    key = (NUMPY, target)
    started_at = SystemClock().now()
    with user_cache.lock(NUMPY, key, _CACHE_SECTION):
        if archive := user_cache.read(NUMPY, key, _CACHE_SECTION):
            return archive

        # Offline, each process would otherwise wait for the timeouts of all that came before it.
        failed_at = user_cache.read(_FAILURE_KIND, key, _CACHE_SECTION)
        if failed_at and started_at <= float(failed_at) <= SystemClock().now():
            raise CannotProvide("Another process has just failed to install it.")

        try:
            archive = _download_numpy(target)
        except CannotProvide:
            user_cache.write(_FAILURE_KIND, key, b"%f" % SystemClock().now(), _CACHE_SECTION)
            raise
        user_cache.write(NUMPY, key, archive, _CACHE_SECTION)
        return archive


def _download_numpy(target: PythonTarget) -> bytes:
    try:
        with tempfile.TemporaryDirectory(prefix="accord-numpy-") as temp_dir:
            root = Path(temp_dir)
            install_packages(["--quiet", NUMPY], root, target, timeout=_INSTALL_TIMEOUT_SECONDS)

            # The scripts in bin name this machine's Python. Each executor compiles the bytecode.
            paths = (path for path in root.glob(f"{NUMPY}*/**/*") if path.suffix != ".pyc")
            return _pack({p.relative_to(root).as_posix(): p for p in paths if p.is_file()})
    except (AccordClientError, OSError) as error:
        raise CannotProvide(str(error)) from error


def _pack(files: Mapping[str, Path]) -> bytes:
    """Return files, given by their names, as a .tar.gz that depends only on their contents."""
    buffer = io.BytesIO()
    with contextlib.ExitStack() as stack:
        archive = _open_for_writing(buffer, stack)
        for name, path in sorted(files.items()):
            content = path.read_bytes()
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def merge_archives(parts: Iterable[IO[bytes]], output: IO[bytes]) -> None:
    """Write the entries of several tar archives as one .tar.gz. Raises CannotProvide."""
    try:
        with contextlib.ExitStack() as stack:
            merged = _open_for_writing(output, stack)
            for part in parts:
                archive = stack.enter_context(tarfile.open(fileobj=part))
                for entry in archive:
                    if not _is_package_bytecode(entry.name):
                        merged.addfile(entry, archive.extractfile(entry) if entry.isreg() else None)
    except (tarfile.TarError, EOFError, OSError) as error:
        raise CannotProvide(f"The environment's archive could not be written: {error}.") from error


def _is_package_bytecode(name: str) -> bool:
    """Executors compile an environment's packages only if none of them has bytecode, so that must go."""
    parts = name.removeprefix("./").split("/")
    return "__pycache__" in parts and parts[0] != ".python"


def _open_for_writing(file: IO[bytes], stack: contextlib.ExitStack) -> tarfile.TarFile:
    compressed = stack.enter_context(gzip.GzipFile("", "wb", 1, file, mtime=0))
    return stack.enter_context(tarfile.open(fileobj=compressed, mode="w"))
