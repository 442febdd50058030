"""The helpers that copy files into and out of a workspace as tar archives, by the rules of ``docker cp``.

They need no ``tar`` in the image.
"""

from __future__ import annotations

import errno
import json
import os
import stat
import tarfile

from accord.sandbox.guest.container.accounts import UnixAccount
from accord.sandbox.guest.container.layers import create_entry
from accord.sandbox.guest.unpack_layer import SPARE_ID, restore_attributes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


def pack_archive(path: str, has_content: bool) -> None:
    """Print a line of JSON about a path, and then an archive of it under its last component."""
    status = os.lstat(path)
    name = os.path.basename(path.rstrip("/")) or "/"
    root = "." if name in ("/", "..") else name
    description = {
        "name": name,
        "size": status.st_size,
        "mode": status.st_mode,
        "modified_at": status.st_mtime,
        "link_target": os.path.realpath(path) if stat.S_ISLNK(status.st_mode) else "",
    }
    # Looking up the names of owners would load the image's libraries. This process is only a fork.
    vars(tarfile).update(pwd=None, grp=None)
    with open(1, "wb") as output:
        output.write(json.dumps(description).encode() + b"\n")
        if has_content:
            with tarfile.open(fileobj=output, mode="w|", format=tarfile.GNU_FORMAT) as tar:
                tar.add(path, root, filter=_skip_kernel_files(path, root))


def _skip_kernel_files(path: str, root: str) -> Callable[[tarfile.TarInfo], tarfile.TarInfo | None]:
    """Return a filter that, as in Docker, leaves /dev, /proc and /sys empty in a copy of all files."""
    is_everything = os.path.realpath(path) == "/"
    prefixes = tuple(f"{root}/{name}/" for name in ("dev", "proc", "sys"))
    return lambda entry: None if is_everything and entry.name.startswith(prefixes) else entry


def unpack_archive(directory: str, owner: str, keeps_types: bool) -> None:
    """Extract standard input into a directory. Files get the archive's numeric owners, or ``owner``."""
    os.chdir(directory)
    directory = os.getcwd()
    account = UnixAccount(owner) if owner else None

    subdirectories = []
    try:
        with open(0, "rb") as source, tarfile.open(fileobj=source, mode="r|") as tar:
            stream: Any = tar.fileobj
            for entry in tar:
                path = _join_inside(directory, entry.name)
                if path == directory:
                    continue

                _check_entry(path, entry, keeps_types)
                entry.uid = account.uid if account else min(entry.uid, SPARE_ID)
                entry.gid = account.gid if account else min(entry.gid, SPARE_ID)
                if entry.islnk():
                    entry.linkname = _join_inside(directory, entry.linkname).lstrip("/")

                create_entry(path, entry, stream)
                if entry.isdir():
                    subdirectories.append((path, entry))
    except tarfile.TarError as error:
        raise OSError(errno.EINVAL, f"The archive is damaged: {error}") from error

    for path, entry in subdirectories:  # creating their entries has changed their times
        restore_attributes(path, entry)


def _join_inside(directory: str, name: str) -> str:
    path = os.path.normpath(os.path.join(directory, name.lstrip("/")))
    if os.path.commonpath([directory, path]) != directory:
        raise OSError(errno.EINVAL, "An entry of the archive is outside its directory", name)
    return path


def _check_entry(path: str, entry: tarfile.TarInfo, keeps_types: bool) -> None:
    if entry.ischr() or entry.isblk():
        raise OSError(errno.EPERM, "A workspace cannot have device files", path)
    if (
        keeps_types
        and os.path.lexists(path)
        and stat.S_ISDIR(os.lstat(path).st_mode) != entry.isdir()
    ):
        raise OSError(errno.EEXIST, "A file and a directory cannot replace each other", path)
