"""Unpacks an untrusted zip archive inside the sandbox.

``zipfile`` loads the whole central directory before any limit can be applied. This reader accepts only
stored or deflated regular files and directories, and checks every length. Format: APPNOTE.TXT 6.3.10,
sections 4.3 and 4.5.3.
"""

from __future__ import annotations

import os
import stat
import struct
import zlib

from accord.sandbox.guest.safe_paths import BadPath, SafeDirectory, split_path

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

_END_RECORD = struct.Struct("<4s4H2LH")
_ZIP64_LOCATOR = struct.Struct("<4sLQL")
_ZIP64_END_RECORD = struct.Struct("<4sQ2H2L4Q")
_CENTRAL_HEADER = struct.Struct("<4s6H3L5H2L")
_LOCAL_HEADER = struct.Struct("<4s5H3L2H")
_CHUNK_BYTES = 256 << 10
_ENCRYPTION_FLAGS = 0x1 | 0x40 | 0x2000
_UTF8_FLAG = 0x800


MAX_TEXT_BYTES = 1 << 20
"""Files larger than this are not normalized, since they are unlikely to be written by hand."""
_UTF8_BOM = b"\xef\xbb\xbf"
_OS_METADATA_NAMES = (b"__MACOSX", b".DS_Store", b"Thumbs.db", b"desktop.ini")
"""Entries that file managers add to archives."""
_MAX_NAMES_IN_ERROR = 10
_DEFAULT_MODES = (0, 0o600)
"""The modes that Windows and ``ZipFile.writestr`` record if none was chosen."""


class BadArchive(Exception):
    """The archive cannot be unpacked. The message is written for the user who submitted it."""


class MissingProgramFile(Exception):
    """The archive lacks the program's source file. The message lists the files that it does contain."""


class UnpackLimits:
    """Limits on an archive's unpacked size in bytes, number of entries and directory depth."""

    def __init__(self, max_bytes: int, max_entries: int, max_depth: int) -> None:
        self.max_bytes = max_bytes
        self.max_entries = max_entries
        self.max_depth = max_depth


class ExpectedFiles:
    """What a program's archive must contain: ``file``, or if that is empty, any file with one of
    ``suffixes``.

    If both are empty, nothing is required.
    """

    def __init__(self, file: bytes, suffixes: tuple[bytes, ...]) -> None:
        self.file = file
        self.suffixes = suffixes

    def find_wrapper_dir(self, paths: list[list[bytes]]) -> list[bytes]:
        """Return the single top-level directory to strip, as a path of 0 or 1 components. Raises
        MissingProgramFile.
        """
        if not self.suffixes:
            return []
        files = [path for path in paths if path[0] not in _OS_METADATA_NAMES]
        matches_at_root = self._is_satisfied_by(files)
        if matches_at_root and self.file:
            return []
        has_single_top_dir = len({path[0] for path in files}) == 1 and all(
            len(path) > 1 for path in files
        )
        if has_single_top_dir and self._is_satisfied_by([path[1:] for path in files]):
            return files[0][:1]
        if matches_at_root:
            return []
        raise MissingProgramFile(
            b", ".join(map(b"/".join, files[:_MAX_NAMES_IN_ERROR])).decode("utf-8", "replace")
        )

    def _is_satisfied_by(self, paths: list[list[bytes]]) -> bool:
        if self.file:
            return self.file.split(b"/") in paths
        return any(path[-1].endswith(self.suffixes) for path in paths)


class _Entry:
    def __init__(self, name: bytes, parts: list[bytes], fields: tuple[int, ...]) -> None:
        self.raw_name = name
        self.parts = parts
        (
            self.flags,
            self.method,
            self.crc,
            self.compressed_size,
            self.size,
            self.offset,
            self.mode,
        ) = fields
        self.is_dir = name.endswith((b"/", b"\\")) or stat.S_ISDIR(self.mode)

    @property
    def quoted_name(self) -> str:
        return repr(self.raw_name.decode("utf-8", "replace"))


def normalize_text(data: bytes) -> bytes:
    """Strip the byte order mark and convert CRLF to LF. Binary data is returned unchanged."""
    if b"\0" in data:
        return data
    return data[data.startswith(_UTF8_BOM) and len(_UTF8_BOM) :].replace(b"\r\n", b"\n")


def normalize_if_source(data: bytes, name: bytes, suffixes: tuple[bytes, ...]) -> bytes:
    """Normalize a file if it is a source file or script of at most ``MAX_TEXT_BYTES``."""
    is_source = name.endswith(suffixes) or data.startswith((b"#!", _UTF8_BOM + b"#!"))
    return normalize_text(data) if is_source and len(data) <= MAX_TEXT_BYTES else data


def looks_executable(data: bytes) -> bool:
    """Return whether the data starts with a shebang or an ELF header."""
    return data.startswith((b"#!", b"\x7fELF"))


def unpack(
    fd: int, into: SafeDirectory, limits: UnpackLimits, program: ExpectedFiles | None = None
) -> None:
    """Unpack the archive at a seekable descriptor. Raises BadArchive, MissingProgramFile or OSError."""
    archive_size = unclaimed_bytes = os.fstat(fd).st_size
    wrapper_dir = (
        program.find_wrapper_dir(
            [e.parts for e in _read_entries(fd, archive_size, limits) if not e.is_dir]
        )
        if program
        else []
    )

    remaining_bytes = limits.max_bytes
    seen: set[tuple[bytes, ...]] = set()
    directories: set[tuple[bytes, ...]] = set()
    for entry in _read_entries(fd, archive_size, limits):
        if wrapper_dir and entry.parts[:1] == wrapper_dir:
            del entry.parts[:1]
        if not entry.parts or entry.parts[0] == _OS_METADATA_NAMES[0]:
            continue

        if tuple(entry.parts) in seen:
            raise BadArchive(f"it contains {entry.quoted_name} twice")
        seen.add(tuple(entry.parts))

        unclaimed_bytes -= entry.compressed_size
        # Reject a zip bomb with overlapping entries, of which a megabyte could take hours to unpack.
        if unclaimed_bytes < 0 and entry.compressed_size <= archive_size:
            raise BadArchive("its entries overlap")
        _count_parent_dirs(entry, directories, limits)

        try:
            if entry.is_dir:
                os.close(into.make_dirs(entry.parts))
                continue
            remaining_bytes -= entry.size
            if remaining_bytes < 0:
                raise BadArchive(
                    f"it unpacks to more than the {limits.max_bytes} bytes that the setting "
                    "sandbox.max_archive_bytes allows"
                )
            _extract(fd, archive_size, entry, into, program)
        except BadPath as error:
            raise BadArchive(f"its entry {entry.quoted_name} cannot be created: {error}") from error


def _count_parent_dirs(
    entry: _Entry, directories: set[tuple[bytes, ...]], limits: UnpackLimits
) -> None:
    """Limit the implicitly created parent directories, which cost as much as files."""
    parent = tuple(entry.parts[:-1])
    while parent and parent not in directories:
        directories.add(parent)
        parent = parent[:-1]
    if len(directories) > limits.max_entries:
        raise BadArchive(f"it contains more than {limits.max_entries} directories")


def _read_entries(fd: int, archive_size: int, limits: UnpackLimits) -> Iterator[_Entry]:
    offset, length, count = _find_central_directory(fd, archive_size)
    if count > limits.max_entries:
        raise BadArchive(f"it contains {count} entries, {limits.max_entries} are allowed")
    end = offset + length
    seen = 0
    start = offset
    while offset < end:
        if seen == limits.max_entries:
            raise BadArchive(
                f"it contains more than the {limits.max_entries} entries that are allowed"
            )
        entry, offset = _read_entry(fd, offset, end, limits)
        if entry.offset >= start:
            raise BadArchive(f"its entry {entry.quoted_name} lies outside the archive")
        seen += 1
        yield entry
    if seen != count:
        raise BadArchive(f"it says that it contains {count} entries, but lists {seen}")


def _find_central_directory(fd: int, archive_size: int) -> tuple[int, int, int]:
    """Return the central directory's (offset, length, declared number of entries)."""
    # The end record may be followed by a comment of up to 65,535 bytes.
    tail_offset = max(0, archive_size - _END_RECORD.size - 0xFFFF)
    tail = _read_at(fd, tail_offset, archive_size - tail_offset)
    index = tail.rfind(b"PK\5\6")
    if index < 0 or len(tail) - index < _END_RECORD.size:
        raise BadArchive("it is not a zip archive, or it is truncated")

    end_offset = tail_offset + index
    _, disk, start_disk, count_on_disk, count, length, offset, comment_size = (
        _END_RECORD.unpack_from(tail, index)
    )
    if index + _END_RECORD.size + comment_size > len(tail):
        raise BadArchive("it is truncated")

    if count == 0xFFFF or length == 0xFFFFFFFF or offset == 0xFFFFFFFF:
        end_offset, disk, start_disk, count_on_disk, count, length, offset = _read_zip64_end_record(
            fd, end_offset
        )

    if disk or start_disk or count_on_disk != count:
        raise BadArchive("it is a multi-part archive")
    if offset + length > end_offset:
        raise BadArchive("its central directory lies outside the archive")
    if offset + length < end_offset:
        raise BadArchive("there are bytes before its beginning or after its central directory")
    return offset, length, count


def _read_zip64_end_record(fd: int, end_offset: int) -> tuple[int, ...]:
    locator_offset = end_offset - _ZIP64_LOCATOR.size
    if locator_offset < 0:
        raise BadArchive("it is truncated")
    magic, _, offset, _ = _ZIP64_LOCATOR.unpack(_read_at(fd, locator_offset, _ZIP64_LOCATOR.size))
    if magic != b"PK\6\7" or offset + _ZIP64_END_RECORD.size > locator_offset:
        raise BadArchive("its zip64 end record is not where it should be")
    fields = _ZIP64_END_RECORD.unpack(_read_at(fd, offset, _ZIP64_END_RECORD.size))
    if fields[0] != b"PK\6\6":
        raise BadArchive("its zip64 end record is not where it should be")
    return (offset, *fields[4:])


def _read_entry(fd: int, position: int, end: int, limits: UnpackLimits) -> tuple[_Entry, int]:
    if end - position < _CENTRAL_HEADER.size:
        raise BadArchive("its central directory is truncated")
    fields = _CENTRAL_HEADER.unpack(_read_at(fd, position, _CENTRAL_HEADER.size))
    magic, _, _, flags, method, _, _, crc, compressed_size, size = fields[:10]
    name_size, extra_size, comment_size, disk, _, attributes, offset = fields[10:]
    next_position = position + _CENTRAL_HEADER.size + name_size + extra_size + comment_size
    if magic != b"PK\1\2" or next_position > end:
        raise BadArchive("its central directory is damaged")
    raw = _read_at(fd, position + _CENTRAL_HEADER.size, name_size + extra_size)
    name = raw[:name_size]
    extra = raw[name_size:]
    size, compressed_size, offset, disk = _apply_zip64_extra(
        extra, size, compressed_size, offset, disk
    )
    mode = attributes >> 16
    parts = _parse_entry_name(name, flags, limits)
    entry = _Entry(name, parts, (flags, method, crc, compressed_size, size, offset, mode))
    _check_supported(entry, disk)
    return entry, next_position


def _apply_zip64_extra(
    extra: bytes, size: int, compressed_size: int, offset: int, disk: int
) -> tuple[int, ...]:
    """Return (size, compressed size, offset, disk), taking overflowed values from the zip64 extra field."""
    values = [size, compressed_size, offset]
    overflow_marker = 0xFFFFFFFF
    position = 0
    while position + 4 <= len(extra):
        tag, length = struct.unpack_from("<2H", extra, position)
        position += 4
        if tag == 1:
            field = extra[position : position + length]
            used = 0
            for index, value in enumerate(values):
                if value == overflow_marker:
                    if used + 8 > len(field):
                        raise BadArchive("a zip64 field is truncated")
                    (values[index],) = struct.unpack_from("<Q", field, used)
                    used += 8
            if disk == 0xFFFF and used + 4 <= len(field):
                (disk,) = struct.unpack_from("<L", field, used)
        position += length
    return (*values, disk)


def _parse_entry_name(raw: bytes, flags: int, limits: UnpackLimits) -> list[bytes]:
    quoted_name = repr(raw.decode("utf-8", "replace"))
    try:
        text = raw.decode("utf-8")
    except UnicodeDecodeError:
        if flags & _UTF8_FLAG:
            raise BadArchive(f"the name {quoted_name} is not UTF-8, though it says so") from None
        text = raw.decode("cp437")
    text = text.replace("\\", "/")  # some Windows tools use backslashes as separators
    if text == "./":
        return []
    try:
        parts = split_path(text.rstrip("/").encode())
    except BadPath as error:
        raise BadArchive(f"its entry {quoted_name} {error}") from error
    if len(parts) > limits.max_depth:
        raise BadArchive(
            f"its entry {quoted_name} is more than {limits.max_depth} directories deep"
        )
    return parts


def _check_supported(entry: _Entry, disk: int) -> None:
    file_type = stat.S_IFMT(entry.mode)
    if file_type == stat.S_IFLNK:
        raise BadArchive(
            f"its entry {entry.quoted_name} is a symbolic link; only files and directories are allowed"
        )
    if file_type not in (0, stat.S_IFREG, stat.S_IFDIR):
        raise BadArchive(
            f"its entry {entry.quoted_name} is a device; only files and directories are allowed"
        )
    if entry.flags & _ENCRYPTION_FLAGS:
        raise BadArchive(f"its entry {entry.quoted_name} is encrypted")
    if entry.method not in (0, 8):
        raise BadArchive(
            f"its entry {entry.quoted_name} uses compression method {entry.method}; use store or "
            "deflate"
        )
    if disk:
        raise BadArchive("it is a multi-part archive")


def _extract(
    fd: int, archive_size: int, entry: _Entry, into: SafeDirectory, program: ExpectedFiles | None
) -> None:
    chunks = _read_verified(fd, archive_size, entry)
    if program and entry.size <= MAX_TEXT_BYTES:
        chunks = iter([normalize_if_source(b"".join(chunks), entry.parts[-1], program.suffixes)])
    mode = stat.S_IMODE(entry.mode)
    target_fd = into.create_file(entry.parts, 0o755 if mode & 0o111 else 0o644)
    try:
        first = next(chunks, b"")
        if mode in _DEFAULT_MODES and looks_executable(first):
            os.fchmod(target_fd, 0o755)
        _write_all(target_fd, first)
        for chunk in chunks:
            _write_all(target_fd, chunk)
    finally:
        os.close(target_fd)


def _read_verified(fd: int, archive_size: int, entry: _Entry) -> Iterator[bytes]:
    """Yield an entry's content. Raises BadArchive if its size or CRC differs from the declared one."""
    total = 0
    crc = 0
    for chunk in _decompress(fd, _find_data_offset(fd, archive_size, entry), entry):
        total += len(chunk)
        if total > entry.size:
            raise BadArchive(f"its entry {entry.quoted_name} is larger than it says")
        crc = zlib.crc32(chunk, crc)
        yield chunk
    if total != entry.size:
        raise BadArchive(f"its entry {entry.quoted_name} is smaller than it says")
    if crc != entry.crc:
        raise BadArchive(f"its entry {entry.quoted_name} is damaged (its checksum differs)")


def _find_data_offset(fd: int, archive_size: int, entry: _Entry) -> int:
    """Return the offset of an entry's data, after checking its local header against the central directory."""
    header = _read_at(fd, entry.offset, _LOCAL_HEADER.size)
    if len(header) < _LOCAL_HEADER.size:
        raise BadArchive(f"its entry {entry.quoted_name} lies outside the archive")
    magic, _, flags, method, _, _, _, _, _, name_size, extra_size = _LOCAL_HEADER.unpack(header)
    name = _read_at(fd, entry.offset + _LOCAL_HEADER.size, name_size)
    if (
        magic != b"PK\3\4"
        or name != entry.raw_name
        or method != entry.method
        or flags & _ENCRYPTION_FLAGS
    ):
        raise BadArchive(f"its entry {entry.quoted_name} has headers that do not match")
    start = entry.offset + _LOCAL_HEADER.size + name_size + extra_size
    if start + entry.compressed_size > archive_size:
        raise BadArchive(f"its entry {entry.quoted_name} is truncated")
    if entry.method == 0 and entry.compressed_size != entry.size:
        raise BadArchive(f"its entry {entry.quoted_name} has inconsistent sizes")
    return int(start)


def _decompress(fd: int, offset: int, entry: _Entry) -> Iterator[bytes]:
    end = offset + entry.compressed_size
    if entry.method == 0:
        while offset < end:
            chunk = _read_at(fd, offset, min(_CHUNK_BYTES, end - offset))
            offset += len(chunk)
            yield chunk
        return

    # A negative window size selects raw deflate, without a zlib header.
    inflater = zlib.decompressobj(-15)
    try:
        while not inflater.eof:
            compressed = inflater.unconsumed_tail or _read_at(
                fd, offset, min(_CHUNK_BYTES, end - offset)
            )
            if not inflater.unconsumed_tail:
                offset += len(compressed)

            chunk = inflater.decompress(compressed, _CHUNK_BYTES)
            if not chunk and not compressed:
                raise BadArchive(f"its entry {entry.quoted_name} is truncated")
            yield chunk
    except zlib.error as error:
        raise BadArchive(f"its entry {entry.quoted_name} is damaged ({error})") from error


def _read_at(fd: int, offset: int, size: int) -> bytes:
    if size <= 0:
        return b""
    return os.pread(fd, size, offset)


def _write_all(fd: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(fd, view) :]
