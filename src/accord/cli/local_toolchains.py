"""The toolchains that the current user has installed on this machine.

``accord run`` uses them without a server, and a standalone server imports them when it starts. Each is one
directory with its archives and their unpacked files. It is built under another name and then renamed, so an
interrupted installation is never visible.

A server on the same file system shares both through hard links: see ``share_archives``, and
``executor/cache/shared_layers.py``.
"""

from __future__ import annotations

import glob
import hashlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from accord.cli.connection import print_progress
from accord.cli.errors import CliError
from accord.core.model.ids import Digest
from accord.core.model.installations import Installation, Installations
from accord.core.model.languages import Preset
from accord.core.model.user import LOCAL_USER
from accord.system.clock import SystemIds
from accord.system.locks import FileLock
from accord.system.user_data import find_toolchains_dir

if TYPE_CHECKING:
    from accord.ports.judicator import Judicator
    from accord.ports.sandbox import ImageRoot

_RECORD_FILE = "installation.json"
_STAGING_PREFIX = ".partial-"
_CHUNK_BYTES = 1 << 20


class LocalToolchain(msgspec.Struct, frozen=True, kw_only=True):
    """An installation in a directory of this machine."""

    directory: str
    installation: Installation
    layer_names: tuple[str, ...] = ()
    """The unpacked layers in the subdirectory ``layers``, the lowest first."""
    installed_at: float = 0.0
    """The time in seconds since the epoch."""

    @property
    def unpacked(self) -> ImageRoot:
        from accord.ports.sandbox import ImageRoot

        return ImageRoot(directory=f"{self.directory}/layers", layers=self.layer_names)

    def has_archives(self) -> bool:
        layers = self.installation.toolchain.layers
        return all(self.blob_path(layer.digest).is_file() for layer in layers)

    def is_intact(self) -> bool:
        """Return whether the archives exist and the unpacked files are unchanged."""
        from accord.executor.layer_checksums import verify_layers

        return self.has_archives() and verify_layers(self.unpacked)

    def describe_damage(self) -> str:
        """Return the message for a toolchain that is not intact."""
        name = self.installation.toolchain.name
        return (
            f"Files of the toolchain {name} in {self.directory} were deleted or changed. Install it "
            f"again, with the same options as before: accord language install {name}"
        )

    def blob_path(self, digest: Digest) -> Path:
        return Path(self.directory, "blobs", digest)

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        with self.blob_path(digest).open("rb") as file:
            file.seek(offset)
            return file.read(size)


def list_local() -> list[LocalToolchain]:
    """Return the user's toolchains, the newest first. Raises CliError if one is damaged."""
    toolchains = []
    # Unlike Path.glob, this skips hidden directories, and a home that the user cannot read.
    for name in glob.glob(f"*/{_RECORD_FILE}", root_dir=find_toolchains_dir()):  # noqa: PTH207
        path = find_toolchains_dir() / name
        try:
            stored = msgspec.json.decode(path.read_bytes(), type=LocalToolchain)
        except msgspec.MsgspecError as error:
            raise CliError(
                f"The toolchain in {path.parent} is damaged. Delete that directory, and run accord "
                "language install again."
            ) from error
        toolchains.append(msgspec.structs.replace(stored, directory=str(path.parent)))
    return sorted(toolchains, key=lambda toolchain: toolchain.installed_at, reverse=True)


def to_installations(toolchains: Iterable[LocalToolchain]) -> Installations:
    return Installations(tuple(toolchain.installation for toolchain in toolchains))


def list_local_presets() -> Mapping[str, Preset]:
    """Return the built-in languages and those that the user has added, by name."""
    return to_installations(list_local()).presets


@contextmanager
def open_staging() -> Iterator[Path]:
    """Wait for other installations, delete what interrupted ones left, and yield an empty directory."""
    find_toolchains_dir().mkdir(mode=0o700, parents=True, exist_ok=True)
    lock = FileLock(find_toolchains_dir() / ".lock")
    if lock.is_held():
        print_progress("Waiting for another installation to end")

    with lock:
        for leftover in find_toolchains_dir().glob(f"{_STAGING_PREFIX}*"):
            shutil.rmtree(leftover, ignore_errors=True)
        with tempfile.TemporaryDirectory(
            prefix=_STAGING_PREFIX, dir=find_toolchains_dir(), ignore_cleanup_errors=True
        ) as staging:
            yield Path(staging)


def keep_local(built: LocalToolchain) -> None:
    """Move a toolchain from within ``open_staging`` to its final place. It replaces an identical one."""
    from accord.system.disk import open_replacement

    toolchain = built.installation.toolchain
    source = Path(built.directory)
    target = find_toolchains_dir() / f"{toolchain.name}-{toolchain.digest}"
    with open_replacement(source / _RECORD_FILE) as file:
        file.write(msgspec.json.encode(built))
    if target.exists():
        target.rename(source.with_name("replaced"))
    source.rename(target)


def remove_local(reference: str) -> bool:
    """Delete the toolchains with this name or ``LANGUAGE@DIGEST``. Return whether there were any."""
    matches = [local for local in list_local() if to_installations([local]).find(reference)]
    for local in matches:
        with open_staging() as staging:
            Path(local.directory).rename(staging / "removed")
    return bool(matches)


def share_archives(data_dir: Path) -> None:
    """Replace the toolchains' archives with hard links to a server's copies, where that is possible."""
    from accord.stores.factory import find_local_blob

    for local in list_local():
        for layer in local.installation.toolchain.layers:
            archive = local.blob_path(layer.digest)
            blob = find_local_blob(data_dir, layer.digest)
            # The server may lack the blob, or keep it in S3 or on another file system.
            with suppress(OSError):
                if archive.stat().st_nlink == 1:
                    _replace_with_link(archive, blob)


def _replace_with_link(archive: Path, blob: Path) -> None:
    """Replace an archive, whose name is its digest, unless the blob differs. Raises OSError."""
    link = archive.with_suffix(".link")
    try:
        os.link(blob, link, follow_symlinks=False)
        # Under root, the blob belongs to a less privileged user.
        if link.is_symlink() or not link.is_file():
            return
        with link.open("rb") as file:
            if hashlib.file_digest(file, "sha256").hexdigest() == archive.name:
                link.replace(archive)
    finally:
        link.unlink(missing_ok=True)


def import_into_server(judicator: Judicator, report: Callable[[str], None]) -> None:
    """Give a server the toolchains that it lacks, except those removed from it since their installation.

    Raises AccordError, CliError or OSError.
    """
    for local in reversed(list_local()):
        on_server = judicator.list_toolchains()
        if on_server.removed_at.get(local.installation.toolchain.digest, 0.0) > local.installed_at:
            continue
        if local.installation not in on_server.all:
            if not local.has_archives():
                report(f"Warning: a toolchain was not imported. {local.describe_damage()}")
                continue
            report(f"Importing the toolchain {local.installation.toolchain.name}")
            for layer in local.installation.toolchain.layers:
                upload = f"user/{LOCAL_USER}/{SystemIds().random_string()}"
                for offset in range(0, layer.size, _CHUNK_BYTES):
                    chunk = local.read_blob(layer.digest, offset, _CHUNK_BYTES)
                    judicator.write_blob(upload, offset, chunk)
                judicator.commit_blob(upload, LOCAL_USER, layer.digest)
            judicator.put_toolchain(LOCAL_USER, local.installation)
