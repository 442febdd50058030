"""Reads a container image's layers before they are uploaded, to list its programs and reject bad ones.

Executors trust none of this: they check each layer again while they unpack it.
"""

from __future__ import annotations

import gzip
import hashlib
import re
import sys
import tarfile
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any, cast

from accord.client.errors import AccordClientError

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

_CHUNK_BYTES = 64 << 10
_GZIP_MAGIC = b"\x1f\x8b"
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
_WHITEOUT_PREFIX = ".wh."
_OPAQUE_MARKER = ".wh..wh..opq"
_MAX_SYMLINKS = 40
_SET_ID_BITS = 0o6000
_PYTHON_PATTERN = re.compile(r"python(3\.\d+)")

_Directory = dict[str, Any]
"""A directory's entries, by name: a directory, the target of a symbolic link, or whether a file is
executable.
"""


def open_layer(path: Path) -> IO[bytes]:
    """Open a layer for reading its tar archive, decompressed."""
    with path.open("rb") as file:
        magic = file.read(len(_ZSTD_MAGIC))
    if magic == _ZSTD_MAGIC:
        return cast("IO[bytes]", zstd.open(path))
    return cast("IO[bytes]", gzip.open(path)) if magic.startswith(_GZIP_MAGIC) else path.open("rb")


class _HashingReader:
    """Hashes a stream. Zeros follow its end, because some tools (umoci) do not pad the last block."""

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream = stream
        self._padding = bytes(2 * tarfile.BLOCKSIZE)
        self._hasher = hashlib.sha256()

    def read(self, size: int) -> bytes:
        if data := self._stream.read(size):
            self._hasher.update(data)
            return data
        data, self._padding = self._padding, b""
        return data

    def finish(self) -> str:
        while self.read(_CHUNK_BYTES):
            pass
        return f"sha256:{self._hasher.hexdigest()}"


class ImageFiles:
    """The directories, links and programs of an image, as its layers are added."""

    def __init__(self) -> None:
        self._root: _Directory = {}
        self.set_id_files: list[str] = []
        """The paths of files with a setuid or setgid bit."""

    def add_layer(self, path: Path, diff_id: str) -> None:
        """Apply the next layer. ``diff_id`` is the digest of its tar archive. Raises AccordClientError."""
        additions: list[tuple[list[str], object]] = []
        for entry in _read_entries(path, diff_id):
            parts = _check_entry(entry)
            if entry.isreg() and entry.mode & _SET_ID_BITS:
                self.set_id_files.append("/" + "/".join(parts))

            # A whiteout deletes only files of lower layers.
            if parts and parts[-1].startswith(_WHITEOUT_PREFIX):
                parent = self._resolve(parts[:-1])[0]
                if isinstance(parent, dict) and parts[-1] == _OPAQUE_MARKER:
                    parent.clear()
                elif isinstance(parent, dict):
                    parent.pop(parts[-1].removeprefix(_WHITEOUT_PREFIX), None)
            elif parts:
                node = entry.linkname if entry.issym() else bool(entry.mode & 0o100)
                additions.append((parts, {} if entry.isdir() else node))

        for parts, added in additions:
            parent = self._resolve(parts[:-1], create=True)[0]
            if not isinstance(parent, dict):
                raise _bad_layer(f"{'/'.join(parts[:-1])[:200]!r} is not a directory")
            if not (added == {} and isinstance(parent.get(parts[-1]), dict)):
                parent[parts[-1]] = added

    def list_commands(self, search_path: str) -> list[str]:
        """Return the names of the programs in the directories of a PATH."""
        return sorted({name for _, name in self._find_programs(search_path) if name.isprintable()})

    def find_python_version(self, search_path: str) -> str:
        """Return the version of ``python3``, such as 3.12, as far as file names tell it; otherwise ""."""
        programs = list(self._find_programs(search_path))
        directory = next((parts for parts, name in programs if name == "python3"), None)
        if directory is None:
            return ""
        siblings = [name for parts, name in programs if parts == directory]
        for names in ([self._resolve([*directory, "python3"])[1]], siblings):
            versions = [match[1] for name in names if (match := _PYTHON_PATTERN.fullmatch(name))]
            if len(versions) == 1:
                return versions[0]
        return ""

    def _find_programs(self, search_path: str) -> Iterator[tuple[list[str], str]]:
        for parts in (directory.split("/") for directory in search_path.split(":")):
            directory = self._resolve(parts)[0]
            for name in directory if isinstance(directory, dict) else ():
                if self._resolve([*parts, name])[0] is True:
                    yield parts, name

    def _resolve(self, parts: Sequence[str], *, create: bool = False) -> tuple[object, str]:
        """Follow a path and its links. Return what is there, or None, and its name."""
        nodes: list[Any] = [self._root]
        pending = [*reversed(parts)]
        links = 0
        name = ""
        while pending:
            name = pending.pop()
            if not isinstance(nodes[-1], dict) or links > _MAX_SYMLINKS:
                return None, name
            if name in ("", ".", ".."):
                nodes = (nodes[:-1] or nodes) if name == ".." else nodes
                continue
            node = nodes[-1].setdefault(name, {}) if create else nodes[-1].get(name)
            if isinstance(node, str):
                nodes = nodes[:1] if node.startswith("/") else nodes
                links = links + 1
                pending += reversed(node.split("/"))
            else:
                nodes.append(node)
        return nodes[-1], name


def _read_entries(path: Path, diff_id: str) -> Iterator[tarfile.TarInfo]:
    try:
        with open_layer(path) as stream:
            reader: Any = _HashingReader(stream)
            with tarfile.open(fileobj=reader, mode="r|", bufsize=_CHUNK_BYTES) as tar:
                while (entry := tar.next()) is not None:
                    cast("Any", tar).members.clear()
                    yield entry
            digest = reader.finish()
    except (tarfile.TarError, gzip.BadGzipFile, EOFError, zlib.error, zstd.ZstdError) as error:
        raise _bad_layer(f"a layer is not a tar archive, or is damaged ({error})") from error
    if digest != diff_id:
        raise _bad_layer(f"a layer has the digest {digest}, but its configuration says {diff_id}")


def _check_entry(entry: tarfile.TarInfo) -> list[str]:
    parts = [part for part in entry.name.split("/") if part not in ("", ".")]
    if ".." in parts or (entry.islnk() and ".." in entry.linkname.split("/")):
        raise _bad_layer(f"the path of {entry.name[:200]!r} contains '..'")
    if (entry.ischr() or entry.isblk()) and (len(parts) < 2 or parts[0] != "dev"):
        raise _bad_layer(f"{entry.name[:200]!r} is a device node")
    return parts


def _bad_layer(reason: str) -> AccordClientError:
    return AccordClientError(
        f"The image cannot be used: {reason}. Change that, and build it again."
    )
