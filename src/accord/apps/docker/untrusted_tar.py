"""Rewrites a container's tar archive, so that a client that extracts it stays in its directory.

Tar parsers disagree about extensions and malformed headers. So only the subset of GNU's format that
``pack_archive`` writes is accepted, and no header is passed on: each is built again from its checked fields.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import sqlite3
import sys
import tarfile
import unicodedata
from collections.abc import Generator, Iterable, Iterator

from accord.apps.docker.errors import DaemonError, UnsafeArchive

_BLOCK_BYTES = tarfile.BLOCKSIZE
_TYPE_OFFSET = 156
_CHUNK_BYTES = 128 << 10
_MAX_NAME_BYTES = 8 << 10
_ENCODING = ("utf-8", "surrogateescape")
_ALLOWED_TYPES = (
    tarfile.REGTYPE,
    tarfile.DIRTYPE,
    tarfile.SYMTYPE,
    tarfile.LNKTYPE,
    tarfile.FIFOTYPE,
)


def rewrite_archive(
    chunks: Iterable[bytes],
    root: str,
    *,
    is_directory: bool,
    new_root: str | None = None,
    ignores_case: bool = sys.platform == "darwin",
) -> Generator[bytes]:
    """Yield the chunks of an archive that has only ``root`` and what is below it.

    ``new_root`` replaces ``root`` in all names. ``ignores_case`` describes this machine's file system.
    Raises UnsafeArchive, OSError, or the errors of ``chunks``. What was yielded by then is no valid archive.
    """
    source = _Source(chunks)
    tree = _Tree(root, is_directory=is_directory, ignores_case=ignores_case)
    with contextlib.closing(tree):
        while True:
            is_first = tree.is_empty
            try:
                entry = _read_checked_entry(source, tree)
            except (DaemonError, OSError):
                # GNU tar and Python take an archive that stops between two entries for complete, and a
                # shell's pipeline hides the failed transfer. So stop in the middle of a long name.
                yield tarfile.TarInfo("x" * _BLOCK_BYTES).tobuf(tarfile.GNU_FORMAT)[:_BLOCK_BYTES]
                raise
            if entry is None:
                break

            header = _encode_header(entry, root, root if new_root is None else new_root)
            yield _hide_magic(header) if is_first else header
            yield from source.stream(entry.size)

    yield bytes(2 * _BLOCK_BYTES)


def is_normal_path(path: str) -> bool:
    """Return whether a path is relative, and has its shortest spelling.

    >>> [is_normal_path(path) for path in ("a/b", "/a", "a//b", "./a", "a/../b", "")]
    [True, False, False, False, False, False]
    """
    return "\0" not in path and {"", ".", ".."}.isdisjoint(path.split("/"))


class _Source:
    """Reads whole blocks. Raises UnsafeArchive if they end too early."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = filter(None, chunks)
        self._current = io.BytesIO()

    def read(self, size: int) -> bytes:
        parts = []
        while size:
            if part := self._current.read(size):
                parts.append(part)
                size -= len(part)
            elif chunk := next(self._chunks, b""):
                self._current = io.BytesIO(chunk)
            else:
                raise UnsafeArchive("it is cut off")
        return b"".join(parts)

    def stream(self, size: int) -> Iterator[bytes]:
        """Yield an entry's content, with the padding that fills its last block."""
        padded_size = size + -size % _BLOCK_BYTES
        for offset in range(0, padded_size, _CHUNK_BYTES):
            chunk = self.read(min(_CHUNK_BYTES, padded_size - offset))
            yield chunk[: size - offset].ljust(len(chunk), b"\0")

    def read_trailer(self) -> None:
        """Read to the end, where the chunks raise an error if the helper has failed."""
        if self._current.read().strip(b"\0") or any(c.strip(b"\0") for c in self._chunks):
            raise UnsafeArchive("it has data after its end")


class _Tree:
    """The entries so far. Each is new, and is in an earlier directory, so none is written through a link.

    A container can have millions of files. A temporary database moves them to disk beyond 2 MB.
    """

    def __init__(self, root: str, *, is_directory: bool, ignores_case: bool) -> None:
        self._root = root
        self._is_directory = is_directory
        self._ignores_case = ignores_case
        self.is_empty = True
        self._database = sqlite3.connect("")
        self._execute("CREATE TABLE entries (key BLOB PRIMARY KEY, type BLOB) WITHOUT ROWID")

    def close(self) -> None:
        self._database.close()

    def add(self, entry: tarfile.TarInfo) -> None:
        """Record an entry. Raises UnsafeArchive if a client must not extract it."""
        if fault := self._find_fault(entry):
            raise UnsafeArchive(f"its entry {entry.name[:200]!r} {fault}")
        self._execute("INSERT INTO entries VALUES (?, ?)", self._hash(entry.name), entry.type)
        self.is_empty = False

    def _find_fault(self, entry: tarfile.TarInfo) -> str | None:
        if entry.type not in _ALLOWED_TYPES:
            return "is a device, or has an unknown type"
        if entry.size < 0 or (entry.size and not entry.isreg()):
            return "has a wrong size"

        if self.is_empty:
            # The docker command decides by the status where it extracts.
            if entry.name != self._root or entry.isdir() != self._is_directory:
                return "is not what was requested"
        elif not self._is_below_root(entry.name):
            return "is outside the requested path"
        elif self._find_type(entry.name.rpartition("/")[0]) != tarfile.DIRTYPE:
            return "is not in an earlier directory"
        elif self._find_type(entry.name):
            return "would replace an earlier one"

        # Through a hard link to a symbolic link, Python's tarfile changes the mode of that link's target.
        if entry.islnk() and not (
            self._is_below_root(entry.linkname)
            and self._find_type(entry.linkname) == tarfile.REGTYPE
        ):
            return "is a hard link, but not to an earlier regular file"
        if entry.issym() and not entry.linkname:
            return "is a link without a target"
        return None

    def _is_below_root(self, name: str) -> bool:
        first, _, rest = name.partition("/")
        return first == self._root and is_normal_path(rest)

    def _find_type(self, name: str) -> bytes | None:
        row = self._execute("SELECT type FROM entries WHERE key = ?", self._hash(name)).fetchone()
        return row[0] if row else None

    def _hash(self, name: str) -> bytes:
        if self._ignores_case:
            name = unicodedata.normalize("NFD", unicodedata.normalize("NFD", name).casefold())
        return hashlib.sha256(name.encode(*_ENCODING)).digest()

    def _execute(self, statement: str, *parameters: bytes) -> sqlite3.Cursor:
        try:
            return self._database.execute(statement, parameters)
        except sqlite3.OperationalError as error:  # such as a full disk
            raise OSError(str(error)) from error


def _read_checked_entry(source: _Source, tree: _Tree) -> tarfile.TarInfo | None:
    """Return the next entry, or None once the archive has ended successfully."""
    long_names: dict[bytes, str] = {}
    while (block := source.read(_BLOCK_BYTES)).strip(b"\0"):
        try:
            entry = tarfile.TarInfo.frombuf(block, *_ENCODING)
        except tarfile.HeaderError as error:
            raise UnsafeArchive("a header is damaged") from error

        if entry.type in (tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK):
            if not 0 < entry.size <= _MAX_NAME_BYTES:
                raise UnsafeArchive("a name is too long")
            name = b"".join(source.stream(entry.size)).partition(b"\0")[0]
            long_names[entry.type] = name.decode(*_ENCODING)
            continue

        entry.name = long_names.get(tarfile.GNUTYPE_LONGNAME, entry.name)
        entry.linkname = long_names.get(tarfile.GNUTYPE_LONGLINK, entry.linkname)
        if entry.isdir():
            entry.name = entry.name.removesuffix("/")
        tree.add(entry)
        return entry

    source.read_trailer()
    if long_names or tree.is_empty:
        raise UnsafeArchive("it is cut off")
    return None


def _hide_magic(header: bytes) -> bytes:
    """Return an archive's first header in a form that starts with no byte that a container has chosen.

    Clients detect compression by the first bytes, which are a name. With the magic number of a skippable
    zstd frame as a file's name, the docker command would extract that file's unchecked content.
    """
    if header[_TYPE_OFFSET : _TYPE_OFFSET + 1] in (
        tarfile.GNUTYPE_LONGNAME,
        tarfile.GNUTYPE_LONGLINK,
    ):
        return header

    name = header[: tarfile.LENGTH_NAME].rstrip(b"\0") + b"\0"
    long_name = tarfile.TarInfo("././@LongLink")
    long_name.type = tarfile.GNUTYPE_LONGNAME
    long_name.size = len(name)
    return long_name.tobuf(tarfile.GNU_FORMAT) + name.ljust(_BLOCK_BYTES, b"\0") + header


def _encode_header(entry: tarfile.TarInfo, root: str, new_root: str) -> bytes:
    header = tarfile.TarInfo(new_root + entry.name.removeprefix(root))
    header.type = entry.type
    header.size = entry.size
    header.mode = entry.mode
    header.uid = entry.uid
    header.gid = entry.gid
    header.mtime = entry.mtime

    if entry.issym():
        header.linkname = entry.linkname
    elif entry.islnk():
        header.linkname = new_root + entry.linkname.removeprefix(root)
    return header.tobuf(tarfile.GNU_FORMAT, *_ENCODING)
