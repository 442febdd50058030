"""Unpacks a zipped problem package, which may come from anywhere."""

from __future__ import annotations

import shutil
import stat
import zipfile
import zlib
from pathlib import Path, PurePosixPath

MAX_UNPACKED_BYTES = 8 << 30
MAX_ENTRIES = 100_000
_MAX_LINK_BYTES = 4096
_METADATA_DIRECTORY = "__MACOSX"


def unpack_package(archive: Path, target: Path) -> Path:
    """Unpack an archive into a new directory, and return the package's root in it. Raises ValueError.

    Links are restored but not checked; nothing is written through them.
    """
    target.mkdir(parents=True)
    try:
        with zipfile.ZipFile(archive) as file:
            entries = file.infolist()
            # zipfile stops reading an entry at its declared size, so an archive cannot evade this
            # limit by declaring less than it holds.
            if len(entries) > MAX_ENTRIES or sum(e.file_size for e in entries) > MAX_UNPACKED_BYTES:
                raise ValueError(
                    f"{archive} holds more than {MAX_ENTRIES} files or {MAX_UNPACKED_BYTES >> 30} GiB. "
                    "Unpack it yourself, and pass the directory."
                )

            # Empty directories are kept only for an autograder, whose scripts may write to them. In
            # other formats, an empty directory would look like a test group or a program.
            is_autograder = any(PurePosixPath(e.filename).name == "run_autograder" for e in entries)
            # Links come last, so that no file is written through one.
            for entry in sorted(entries, key=_is_link):
                if is_autograder or not entry.filename.endswith(("/", "\\")):
                    _unpack_entry(file, entry, target)
    except (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, OSError) as error:
        raise ValueError(
            f"{archive} cannot be unpacked: {error}. Pass a problem's directory, or a zip file of it."
        ) from error

    top_level = [path for path in target.iterdir() if not path.name.startswith(".")]
    is_wrapped = len(top_level) == 1 and top_level[0].is_dir() and not top_level[0].is_symlink()
    return top_level[0] if is_wrapped and top_level[0].name not in ("data", "secret") else target


def _is_link(entry: zipfile.ZipInfo) -> bool:
    return stat.S_ISLNK(entry.external_attr >> 16)


def _unpack_entry(file: zipfile.ZipFile, entry: zipfile.ZipInfo, target: Path) -> None:
    text = entry.filename.replace("\\", "/")
    name = PurePosixPath(text)
    if _METADATA_DIRECTORY in name.parts:
        return

    path = target / name
    is_inside = not (name.is_absolute() or ".." in name.parts) and path.is_relative_to(target)
    if not is_inside or any((target / parent).is_symlink() for parent in name.parents):
        raise ValueError(
            f"{file.filename} has the entry {text}, which leaves the package. Remove it."
        )

    if text.endswith("/"):
        path.mkdir(parents=True, exist_ok=True)
        return

    path.parent.mkdir(parents=True, exist_ok=True)
    with file.open(entry) as source:
        if _is_link(entry):
            path.symlink_to(source.read(_MAX_LINK_BYTES).decode(errors="replace"))
        else:
            with path.open("wb") as copy:
                shutil.copyfileobj(source, copy)
            if (entry.external_attr >> 16) & stat.S_IXUSR:
                path.chmod(0o755)
