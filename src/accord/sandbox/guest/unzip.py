"""Read a zip that strangers made, inside the box.

The standard library loads the whole directory before anyone can count it. This takes stored and deflated
regular files and folders, and checks every length. Format: APPNOTE.TXT 6.3.10, sections 4.3 and 4.5.3.
"""

from __future__ import annotations

import os
import stat
import struct
import zlib

from accord.sandbox.guest.safe_paths import BadPath, Folder, parts_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

_END = struct.Struct("<4s4H2LH")
_END64_LOCATOR = struct.Struct("<4sLQL")
_END64 = struct.Struct("<4sQ2H2L4Q")
_ENTRY = struct.Struct("<4s6H3L5H2L")
_LOCAL = struct.Struct("<4s5H3L2H")
_CHUNK = 256 << 10
_ENCRYPTED = 0x1 | 0x40 | 0x2000
_UTF8 = 0x800


LARGEST_TEXT = 1 << 20
"""Bytes of a file that is taken for a text; nobody writes a larger one by hand."""
_MARK = b"\xef\xbb\xbf"
_ASIDE = (b"__MACOSX", b".DS_Store", b"Thumbs.db", b"desktop.ini")
"""The names of what file managers put beside the files of a zip."""
_NAMED = 10
"""Files that are named where one is missing."""
_NO_MODES = (0, 0o600)
"""Modes that nobody chose: those of Windows, and of Python's ``ZipFile.writestr``."""


class BadArchive(Exception):
    """The archive cannot be unpacked; the message says why, for the person who sent it."""


class Lacks(Exception):
    """The archive has no file that the program needs; the message names those that it has."""


class Caps:
    """Limits on what an archive unpacks to."""

    def __init__(self, size: int, entries: int, depth: int) -> None:
        self.size = size
        self.entries = entries
        self.depth = depth


class Program:
    """The files that are expected. ``file`` empty: any with one of ``suffixes``; both empty: none."""

    def __init__(self, file: bytes, suffixes: tuple[bytes, ...]) -> None:
        self.file = file
        self.suffixes = suffixes

    def top(self, paths: list[list[bytes]]) -> list[bytes]:
        """Return the one folder that has all files, where the program is in it. Raises Lacks."""
        if not self.suffixes:
            return []
        own = [path for path in paths if path[0] not in _ASIDE]
        here = self._within(own)
        if here and self.file:
            return []
        alone = len({path[0] for path in own}) == 1 and all(len(path) > 1 for path in own)
        if alone and self._within([path[1:] for path in own]):
            return own[0][:1]
        if here:
            return []
        raise Lacks(b", ".join(map(b"/".join, own[:_NAMED])).decode("utf-8", "replace"))

    def _within(self, paths: list[list[bytes]]) -> bool:
        if self.file:
            return self.file.split(b"/") in paths
        return any(path[-1].endswith(self.suffixes) for path in paths)


class _Entry:
    def __init__(self, name: bytes, parts: list[bytes], fields: tuple[int, ...]) -> None:
        self.raw = name
        self.parts = parts
        self.flags, self.method, self.crc, self.packed, self.size, self.offset, self.mode = fields
        self.folder = name.endswith((b"/", b"\\")) or stat.S_ISDIR(self.mode)

    @property
    def shown(self) -> str:
        return repr(self.raw.decode("utf-8", "replace"))


def plain(data: bytes) -> bytes:
    """Return a text without byte order mark, with the line ends of Unix; other bytes as they are."""
    if b"\0" in data:
        return data
    return data[data.startswith(_MARK) and len(_MARK) :].replace(b"\r\n", b"\n")


def settled(data: bytes, name: bytes, suffixes: tuple[bytes, ...]) -> bytes:
    source = name.endswith(suffixes) or data.startswith((b"#!", _MARK + b"#!"))
    return plain(data) if source and len(data) <= LARGEST_TEXT else data


def can_run(data: bytes) -> bool:
    """Return whether these are the first bytes of something that the kernel can execute."""
    return data.startswith((b"#!", b"\x7fELF"))


def unpack(fd: int, into: Folder, caps: Caps, program: Program | None = None) -> None:
    """Unpack the archive behind a seekable descriptor. Raises BadArchive, Lacks, OSError."""
    size = unread = os.fstat(fd).st_size
    top = (
        program.top([e.parts for e in _entries(fd, size, caps) if not e.folder]) if program else []
    )
    left = caps.size
    seen: set[tuple[bytes, ...]] = set()
    folders: set[tuple[bytes, ...]] = set()
    for entry in _entries(fd, size, caps):
        if top and entry.parts[:1] == top:
            del entry.parts[:1]
        if not entry.parts or entry.parts[0] == _ASIDE[0]:
            continue
        if tuple(entry.parts) in seen:
            raise BadArchive(f"it holds {entry.shown} twice")
        seen.add(tuple(entry.parts))
        unread -= entry.packed
        if unread < 0 and entry.packed <= size:  # a megabyte would cost hours
            raise BadArchive("its entries overlap")
        _count_folders(entry, folders, caps)
        try:
            if entry.folder:
                os.close(into.make(entry.parts))
                continue
            left -= entry.size
            if left < 0:
                raise BadArchive(f"it unpacks to more than the {caps.size} bytes that are allowed")
            _extract(fd, size, entry, into, program)
        except BadPath as error:
            raise BadArchive(f"its entry {entry.shown} cannot be made: {error}") from error


def _count_folders(entry: _Entry, folders: set[tuple[bytes, ...]], caps: Caps) -> None:
    """Those on the way to an entry are made as well, and cost as much as a file."""
    above = tuple(entry.parts[:-1])
    while above and above not in folders:
        folders.add(above)
        above = above[:-1]
    if len(folders) > caps.entries:
        raise BadArchive(f"it holds more than {caps.entries} folders")


def _entries(fd: int, size: int, caps: Caps) -> Iterator[_Entry]:
    at, length, count = _directory(fd, size)
    if count > caps.entries:
        raise BadArchive(f"it holds {count} entries, {caps.entries} are allowed")
    end, seen = at + length, 0
    start = at
    while at < end:
        if seen == caps.entries:
            raise BadArchive(f"it holds more than the {caps.entries} entries that are allowed")
        entry, at = _entry(fd, at, end, caps)
        if entry.offset >= start:
            raise BadArchive(f"its entry {entry.shown} lies outside of the archive")
        seen += 1
        yield entry
    if seen != count:
        raise BadArchive(f"it says that it holds {count} entries, but lists {seen}")


def _directory(fd: int, size: int) -> tuple[int, int, int]:
    """Return where the list of entries is, how long it is, and how many entries it says there are."""
    tail_at = max(0, size - _END.size - 0xFFFF)
    tail = _read(fd, tail_at, size - tail_at)
    found = tail.rfind(b"PK\5\6")
    if found < 0 or len(tail) - found < _END.size:
        raise BadArchive("it is not a zip archive, or it is cut off")
    end_at = tail_at + found
    _, disk, first, here, count, length, at, comment = _END.unpack_from(tail, found)
    if found + _END.size + comment > len(tail):
        raise BadArchive("it is cut off")
    if count == 0xFFFF or length == 0xFFFFFFFF or at == 0xFFFFFFFF:
        end_at, disk, first, here, count, length, at = _directory64(fd, end_at)
    if disk or first or here != count:
        raise BadArchive("it is one part of several")
    if at + length > end_at:
        raise BadArchive("its list of entries lies outside of the archive")
    if at + length < end_at:
        raise BadArchive("there are bytes before its beginning or after its list of entries")
    return at, length, count


def _directory64(fd: int, end_at: int) -> tuple[int, ...]:
    at = end_at - _END64_LOCATOR.size
    if at < 0:
        raise BadArchive("it is cut off")
    magic, _, offset, _ = _END64_LOCATOR.unpack(_read(fd, at, _END64_LOCATOR.size))
    if magic != b"PK\6\7" or offset + _END64.size > at:
        raise BadArchive("its zip64 end record is not where it should be")
    fields = _END64.unpack(_read(fd, offset, _END64.size))
    if fields[0] != b"PK\6\6":
        raise BadArchive("its zip64 end record is not where it should be")
    return (offset, *fields[4:])


def _entry(fd: int, at: int, end: int, caps: Caps) -> tuple[_Entry, int]:
    if end - at < _ENTRY.size:
        raise BadArchive("its list of entries is cut off")
    fields = _ENTRY.unpack(_read(fd, at, _ENTRY.size))
    magic, _, _, flags, method, _, _, crc, packed, size = fields[:10]
    name_size, extra_size, comment_size, disk, _, attributes, offset = fields[10:]
    after = at + _ENTRY.size + name_size + extra_size + comment_size
    if magic != b"PK\1\2" or after > end:
        raise BadArchive("its list of entries is damaged")
    raw = _read(fd, at + _ENTRY.size, name_size + extra_size)
    name, extra = raw[:name_size], raw[name_size:]
    size, packed, offset, disk = _wide(extra, size, packed, offset, disk)
    mode = attributes >> 16
    parts = _name(name, flags, caps)
    entry = _Entry(name, parts, (flags, method, crc, packed, size, offset, mode))
    _refuse(entry, disk)
    return entry, after


def _wide(extra: bytes, size: int, packed: int, offset: int, disk: int) -> tuple[int, ...]:
    """Return the four numbers, with those that do not fit taken from the zip64 extra field."""
    values, wanted = [size, packed, offset], 0xFFFFFFFF
    at = 0
    while at + 4 <= len(extra):
        tag, length = struct.unpack_from("<2H", extra, at)
        at += 4
        if tag == 1:
            inner, used = extra[at : at + length], 0
            for index, value in enumerate(values):
                if value == wanted:
                    if used + 8 > len(inner):
                        raise BadArchive("a zip64 field is cut off")
                    (values[index],) = struct.unpack_from("<Q", inner, used)
                    used += 8
            if disk == 0xFFFF and used + 4 <= len(inner):
                (disk,) = struct.unpack_from("<L", inner, used)
        at += length
    return (*values, disk)


def _name(raw: bytes, flags: int, caps: Caps) -> list[bytes]:
    shown = repr(raw.decode("utf-8", "replace"))
    try:
        text = raw.decode("utf-8")
    except UnicodeDecodeError:
        if flags & _UTF8:
            raise BadArchive(f"the name {shown} is not UTF-8, though it says so") from None
        text = raw.decode("cp437")
    text = text.replace("\\", "/")  # some programs of Windows part folders so
    if text == "./":
        return []
    try:
        parts = parts_of(text.rstrip("/").encode())
    except BadPath as error:
        raise BadArchive(f"its entry {shown} {error}") from error
    if len(parts) > caps.depth:
        raise BadArchive(f"its entry {shown} is more than {caps.depth} folders deep")
    return parts


def _refuse(entry: _Entry, disk: int) -> None:
    kind = stat.S_IFMT(entry.mode)
    if kind == stat.S_IFLNK:
        raise BadArchive(f"its entry {entry.shown} is a symbolic link; only files and folders pass")
    if kind not in (0, stat.S_IFREG, stat.S_IFDIR):
        raise BadArchive(f"its entry {entry.shown} is a device; only files and folders pass")
    if entry.flags & _ENCRYPTED:
        raise BadArchive(f"its entry {entry.shown} is encrypted")
    if entry.method not in (0, 8):
        raise BadArchive(
            f"its entry {entry.shown} is packed by method {entry.method}; use store or deflate"
        )
    if disk:
        raise BadArchive("it is one part of several")


def _extract(fd: int, size: int, entry: _Entry, into: Folder, program: Program | None) -> None:
    data = _verified(fd, size, entry)
    if program and entry.size <= LARGEST_TEXT:
        data = iter([settled(b"".join(data), entry.parts[-1], program.suffixes)])
    mode = stat.S_IMODE(entry.mode)
    target = into.create(entry.parts, 0o755 if mode & 0o111 else 0o644)
    try:
        first = next(data, b"")
        if mode in _NO_MODES and can_run(first):
            os.fchmod(target, 0o755)
        write_all(target, first)
        for chunk in data:
            write_all(target, chunk)
    finally:
        os.close(target)


def _verified(fd: int, size: int, entry: _Entry) -> Iterator[bytes]:
    """Yield the content of an entry. Raises BadArchive where it is not what the archive says."""
    written, crc = 0, 0
    for chunk in _chunks(fd, _data(fd, size, entry), entry):
        written += len(chunk)
        if written > entry.size:
            raise BadArchive(f"its entry {entry.shown} is larger than it says")
        crc = zlib.crc32(chunk, crc)
        yield chunk
    if written != entry.size:
        raise BadArchive(f"its entry {entry.shown} is smaller than it says")
    if crc != entry.crc:
        raise BadArchive(f"its entry {entry.shown} is damaged (its checksum differs)")


def _data(fd: int, size: int, entry: _Entry) -> int:
    """Return where the entry's bytes begin, after comparing its local header with the list's."""
    head = _read(fd, entry.offset, _LOCAL.size)
    if len(head) < _LOCAL.size:
        raise BadArchive(f"its entry {entry.shown} lies outside of the archive")
    magic, _, flags, method, _, _, _, _, _, name_size, extra_size = _LOCAL.unpack(head)
    name = _read(fd, entry.offset + _LOCAL.size, name_size)
    if magic != b"PK\3\4" or name != entry.raw or method != entry.method or flags & _ENCRYPTED:
        raise BadArchive(f"its entry {entry.shown} is listed otherwise than it is stored")
    start = entry.offset + _LOCAL.size + name_size + extra_size
    if start + entry.packed > size:
        raise BadArchive(f"its entry {entry.shown} is cut off")
    if entry.method == 0 and entry.packed != entry.size:
        raise BadArchive(f"its entry {entry.shown} gives two sizes")
    return int(start)


def _chunks(fd: int, at: int, entry: _Entry) -> Iterator[bytes]:
    end = at + entry.packed
    if entry.method == 0:
        while at < end:
            chunk = _read(fd, at, min(_CHUNK, end - at))
            at += len(chunk)
            yield chunk
        return
    inflater = zlib.decompressobj(-15)
    try:
        while not inflater.eof:
            packed = inflater.unconsumed_tail or _read(fd, at, min(_CHUNK, end - at))
            if not inflater.unconsumed_tail:
                at += len(packed)
            chunk = inflater.decompress(packed, _CHUNK)
            if not chunk and not packed:
                raise BadArchive(f"its entry {entry.shown} is cut off")
            yield chunk
    except zlib.error as error:
        raise BadArchive(f"its entry {entry.shown} is damaged ({error})") from error


def _read(fd: int, at: int, size: int) -> bytes:
    if size <= 0:
        return b""
    return os.pread(fd, size, at)


def write_all(fd: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(fd, view) :]
