"""Archives and paths are validated on upload, and unsafe ones are rejected."""

from __future__ import annotations

import io
import itertools
import stat
import struct
import zipfile

import pytest

from accord.config import SandboxSettings
from accord.core.lifecycle.admission import check_path, check_paths
from accord.core.model.errors import Invalid
from accord.gateway.api.intake.contents import check_zip

LIMITS = SandboxSettings(max_archive_bytes=10_000, max_archive_entries=50)


def make_zip(files: dict[str, bytes], **info: int) -> bytes:
    target = io.BytesIO()
    with zipfile.ZipFile(target, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in files.items():
            entry = zipfile.ZipInfo(name)
            entry.compress_type = zipfile.ZIP_DEFLATED
            for field, value in info.items():
                setattr(entry, field, value)
            archive.writestr(entry, data)
    return target.getvalue()


def check(data: bytes) -> None:
    check_zip(io.BytesIO(data), LIMITS, "source")


def zip_with_raw_name(old: bytes, new: bytes) -> bytes:
    assert len(old) == len(new)
    return make_zip({old.decode(): b"x"}).replace(old, new)


def test_valid_archive_is_accepted_and_rewound() -> None:
    stream = io.BytesIO(make_zip({"main.c": b"int main;", "lib/": b"", "lib/é.c": b""}))
    check_zip(stream, LIMITS, "source")
    assert stream.tell() == 0


VALID_ZIP = make_zip({"a.txt": b"hello" * 100, "b.txt": b"x"})
END_RECORD_OFFSET = VALID_ZIP.rfind(b"PK\x05\x06")


def patch_end_record(offset: int, struct_format: str, value: int) -> bytes:
    data = bytearray(VALID_ZIP)
    struct.pack_into(struct_format, data, END_RECORD_OFFSET + offset, value)
    return bytes(data)


def patch_directory_entry(offset: int, value: int) -> bytes:
    """The archive with one byte of its first directory entry changed."""
    data = bytearray(VALID_ZIP)
    data[VALID_ZIP.find(b"PK\x01\x02") + offset] = value
    return bytes(data)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"PK",
        b"PK\x03\x04" + b"\x00" * 40,
        b"this is no archive",
        VALID_ZIP[: END_RECORD_OFFSET - 5],
        VALID_ZIP[:-3],
        VALID_ZIP[:20],
        patch_end_record(12, "<L", 0xFFFFFFFF),
        patch_end_record(12, "<L", 9 << 20),
        patch_end_record(16, "<L", 0xFFFFFFF0),
        patch_end_record(10, "<H", 60_000),
        VALID_ZIP[:END_RECORD_OFFSET]
        + b"PK\x06\x07"
        + b"\x00" * 16
        + VALID_ZIP[END_RECORD_OFFSET:],
        make_zip({f"{n}": b"" for n in range(51)}),
        make_zip({"bomb": b"\x00" * 20_000}),
        make_zip({"/etc/passwd": b"x"}),
        make_zip({"../up": b"x"}),
        make_zip({"a/../../up": b"x"}),
        make_zip({"a\\..\\up": b"x"}),
        make_zip({"./../a": b"x"}),
        make_zip({"a//b": b"x"}),
        make_zip({"a" * 300: b"x"}),
        make_zip({"a": b"x", "a/b": b"y"}),
        make_zip({"line\nbreak": b"x"}),
        make_zip({"d/" * 32 + "x": b"x"}),
        make_zip({"a": b"x", "a/": b""}),
        b"#!/bin/sh\n" + VALID_ZIP,
        VALID_ZIP + VALID_ZIP,
        patch_end_record(10, "<H", 1),
        patch_directory_entry(45, 0x01),
        make_zip({"link": b"/etc/passwd"}, external_attr=(stat.S_IFLNK | 0o777) << 16),
        make_zip({"device": b""}, external_attr=(stat.S_IFCHR | 0o666) << 16),
        zip_with_raw_name(b"main.c_x", b"main\x00c_x"),
        patch_directory_entry(6, 0xFF),
        patch_directory_entry(8, 0x01),
        patch_directory_entry(10, 99),
    ],
    ids=map(str, itertools.count()),
)
def test_an_unsafe_or_malformed_archive_is_refused(data: bytes) -> None:
    with pytest.raises(Invalid) as caught:
        check(data)
    assert caught.value.fields["field"] == "source"
    assert len(caught.value.message) < 400


def test_zip64_directory_is_not_followed() -> None:
    """A valid zip64 archive is rejected: its second end record could claim a directory of any size."""
    length, offset = struct.unpack_from("<LL", VALID_ZIP, END_RECORD_OFFSET + 12)
    record = struct.pack("<4sQ2H2L4Q", b"PK\x06\x06", 44, 45, 45, 0, 0, 2, 2, length, offset)
    locator = struct.pack("<4sLQL", b"PK\x06\x07", 0, END_RECORD_OFFSET, 1)
    data = VALID_ZIP[:END_RECORD_OFFSET] + record + locator + VALID_ZIP[END_RECORD_OFFSET:]
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        assert archive.namelist() == ["a.txt", "b.txt"]
    with pytest.raises(Invalid, match="zip64"):
        check(data)


def test_two_entries_of_one_name_are_refused() -> None:
    with pytest.raises(Invalid, match="the same name"):
        check(make_zip({"aaaa": b"1", "bbbb": b"2"}).replace(b"bbbb", b"aaaa"))


def test_flipping_any_byte_never_crashes_the_check() -> None:
    data = make_zip({"main.c": b"int main;", "data/é": b"1"})
    for at in range(len(data)):
        for value in (0x00, 0xFF, data[at] ^ 0x80):
            broken = data[:at] + bytes([value]) + data[at + 1 :]
            try:
                check(broken)
            except Invalid:
                continue


def test_windows_separators_and_leading_dots_are_normalized() -> None:
    data = make_zip({"./": b"", "./a.py": b"x", "lib\\": b"", "lib\\b.py": b"y"})
    assert check_zip(io.BytesIO(data), LIMITS, "source") == ["a.py", "lib/b.py"]


@pytest.mark.parametrize("path", ["", "/", "a/", "..", ".", "a/./b", "\x00", "a\x7f", "é" * 128])
def test_a_bad_path_is_refused(path: str) -> None:
    with pytest.raises(Invalid):
        check_path(path, "source")


def test_path_that_is_both_file_and_directory_is_rejected() -> None:
    with pytest.raises(Invalid, match="both a file and a directory"):
        check_paths(["lib", "lib/a.c"], "source")
