"""Untrusted zip archives: those that a sandbox must unpack and those that it must reject."""

from __future__ import annotations

import io
import os
import stat
import struct
import warnings
import zipfile
from collections.abc import Mapping

from accord.core.model.limits import MIB


def make_zip(entries: Mapping[str, bytes], method: int = zipfile.ZIP_DEFLATED) -> bytes:
    """Return a zip archive of these files."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", method) as archive:
        for name, data in entries.items():
            archive.writestr(name, data)
    return buffer.getvalue()


def single_entry_zip(name: str, data: bytes = b"x", mode: int = 0o100644, **fields: int) -> bytes:
    """Return a zip archive of one file. ``fields`` overwrite header fields to corrupt it."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        info = zipfile.ZipInfo(name)
        info.create_system = 3
        info.external_attr = mode << 16
        archive.writestr(info, data)
    raw = bytearray(buffer.getvalue())
    for field, value in fields.items():
        _patch(raw, field, value)
    return bytes(raw)


_LOCAL_HEADER_FIELDS = {
    "flags": (6, "H"),
    "method": (8, "H"),
    "crc": (14, "L"),
    "packed": (18, "L"),
}
_LOCAL_HEADER_FIELDS |= {"size": (22, "L")}
_CENTRAL_HEADER_FIELDS = {
    "flags": (8, "H"),
    "method": (10, "H"),
    "crc": (16, "L"),
    "packed": (20, "L"),
}
_CENTRAL_HEADER_FIELDS |= {"size": (24, "L"), "offset": (42, "L"), "disk": (34, "H")}
_END_RECORD_FIELDS = {"here": (8, "H"), "count": (10, "H"), "length": (12, "L"), "start": (16, "L")}


def _patch(raw: bytearray, field: str, value: int) -> None:
    """Set a field of the first local header, the first central header or the end record.

    A field that both headers have is set in both, unless it is prefixed with ``local_``.
    """
    local_only = field.startswith("local_")
    name = field.removeprefix("local_")
    tables = (
        (b"PK\3\4", _LOCAL_HEADER_FIELDS),
        (b"PK\1\2", {} if local_only else _CENTRAL_HEADER_FIELDS),
        (b"PK\5\6", _END_RECORD_FIELDS),
    )
    for magic, table in tables:
        if name in table:
            offset, kind = table[name]
            struct.pack_into("<" + kind, raw, raw.index(magic) + offset, value)


def two_entry_zip(first: str, second: str) -> bytes:
    """Return a zip archive of two entries, which may have the same name."""
    buffer = io.BytesIO()
    with warnings.catch_warnings(action="ignore"), zipfile.ZipFile(buffer, "w") as archive:
        for name in (first, second):
            archive.writestr(zipfile.ZipInfo(name), b"" if name.endswith("/") else b"x")
    return buffer.getvalue()


def replace_name(raw: bytes, name: bytes, replacement: bytes) -> bytes:
    """Replace every occurrence of a name with another of the same length."""
    assert len(name) == len(replacement)
    return raw.replace(name, replacement)


_LINK, _DEVICE, _FIFO = stat.S_IFLNK | 0o777, stat.S_IFCHR | 0o666, stat.S_IFIFO | 0o666


def hostile_archives() -> dict[str, tuple[bytes, str]]:
    """Map each defect to an archive that has it and a substring of the expected error."""
    good = make_zip({"a.txt": b"hello " * 100})
    return {
        "empty": (b"", "not a zip"),
        "garbage": (b"\x93NUMPY" * 1000, "not a zip"),
        "cut off": (good[:-10], "zip"),
        "list cut off": (good[: good.index(b"PK\1\2") + 20] + good[-22:], "central directory"),
        "absolute": (single_entry_zip("/etc/passwd"), "absolute"),
        "parent": (single_entry_zip("../x"), ".."),
        "parent within": (single_entry_zip("a/../../x"), ".."),
        "windows parent": (replace_name(single_entry_zip("..Xb"), b"..Xb", b"..\\b"), ".."),
        "NUL": (replace_name(single_entry_zip("aXb"), b"aXb", b"a\0b"), "NUL"),
        "no name": (replace_name(single_entry_zip("."), b"\x00\x00.", b"\x00\x00."), "name"),
        "long name": (single_entry_zip("x" * 300), "long"),
        "not UTF-8": (replace_name(single_entry_zip("ä"), "ä".encode(), b"\xff\xfe"), "UTF-8"),
        "deep": (single_entry_zip("d/" * 40 + "x"), "deep"),
        "symbolic link": (single_entry_zip("way", b"/etc/passwd", _LINK), "link"),
        "device": (single_entry_zip("null", b"", _DEVICE), "device"),
        "fifo": (single_entry_zip("pipe", b"", _FIFO), "device"),
        "encrypted": (single_entry_zip("a", flags=1), "encrypted"),
        "method": (single_entry_zip("a", method=12), "method 12"),
        "twice": (two_entry_zip("a", "a"), "twice"),
        "twice otherwise written": (two_entry_zip("a", "./a"), "twice"),
        "file as folder": (two_entry_zip("a", "a/b"), "not a directory"),
        "folder as file": (two_entry_zip("a/", "a"), "twice"),
        "says smaller": (_zip_with_false_size(b"x" * 1000, 10), "larger than it says"),
        "says larger": (_zip_with_false_size(b"x" * 1000, 100_000), "smaller than it says"),
        "stored, two sizes": (single_entry_zip("a", b"xx", size=1), "inconsistent sizes"),
        "damaged": (single_entry_zip("a", b"xx", crc=1), "checksum"),
        "deflate damaged": (_zip_with_corrupt_data(), "damaged"),
        "local header differs": (single_entry_zip("a", local_method=8), "do not match"),
        "beyond the end": (single_entry_zip("a", offset=1 << 30), "outside"),
        "packed beyond the end": (single_entry_zip("a", packed=1 << 20, size=1 << 20), "truncated"),
        "count too small": (_zip_with_false_count(2, 1), "lists"),
        "count too large": (_zip_with_false_count(2, 3), "lists"),
        "other disk": (single_entry_zip("a", here=0), "multi-part"),
        "list outside": (single_entry_zip("a", start=1 << 30), "outside"),
        "bytes before": (b"#!/bin/sh\n" + good, "before"),
        "too many entries": (make_zip({str(n): b"" for n in range(201)}), "entries"),
        "bomb": (make_zip({"zeros": bytes(33 * MIB)}), "bytes"),
        "bomb that lies": (_zip_with_false_size(bytes(33 * MIB), 1000), "larger than it says"),
        "bomb in parts": (make_zip({str(n): bytes(MIB) for n in range(34)}), "bytes"),
        "more than the disk": (make_zip({"zeros": bytes(20 * MIB)}), "disk"),
    }


def _zip_with_false_size(data: bytes, size: int) -> bytes:
    raw = bytearray(make_zip({"a": data}))
    _patch(raw, "size", size)
    return bytes(raw)


def _zip_with_corrupt_data() -> bytes:
    raw = bytearray(make_zip({"a": os.urandom(1000)}))
    raw[40:60] = b"\xff" * 20
    return bytes(raw)


def _zip_with_false_count(entries: int, claimed: int) -> bytes:
    raw = bytearray(make_zip({str(n): b"" for n in range(entries)}))
    _patch(raw, "here", claimed)
    _patch(raw, "count", claimed)
    return bytes(raw)


class Unseekable(io.RawIOBase):
    """Makes zipfile write data descriptors."""

    def __init__(self) -> None:
        self.written = bytearray()

    def writable(self) -> bool:
        return True

    def write(self, data: object) -> int:
        raw = bytes(memoryview(data))  # type: ignore[arg-type]
        self.written += raw
        return len(raw)
