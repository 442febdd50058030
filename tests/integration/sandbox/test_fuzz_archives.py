"""Whatever a zip holds, it is unpacked or refused with a reason: within its caps, soon, and nothing
outside of its folder is touched.
"""

from __future__ import annotations

import io
import os
import shutil
import stat
import struct
import time
import tracemalloc
import zipfile
import zlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.sandbox.guest import unzip
from accord.sandbox.guest.safe_paths import Folder
from accord.sandbox.guest.unzip import BadArchive, Caps
from tests.integration.sandbox.wild_archives import wild_archive

CAPS = Caps(size=256 << 10, entries=12, depth=6)
LONG = 10.0
"""CPU seconds that no archive of these sizes takes."""


class Place:
    """A folder to unpack in, with links that lead out, and what lies outside."""

    def __init__(self, top: Path) -> None:
        self.top = top
        self.outside = top / "outside"
        self.outside.mkdir()
        (self.outside / "secret").write_text("as it was")
        (self.outside / "x").write_text("as it was")
        self.into = top / "into"

    def made(self) -> None:
        shutil.rmtree(self.into, ignore_errors=True)
        self.into.mkdir()
        (self.into / "way").symlink_to(self.outside)
        (self.into / "file").symlink_to(self.outside / "secret")

    def unpack(self, raw: bytes, caps: Caps = CAPS) -> str:
        """Why it was refused; empty where it was unpacked."""
        fd = os.memfd_create("archive")
        folder = os.open(self.into, os.O_RDONLY)
        try:
            os.write(fd, raw)
            unzip.unpack(fd, Folder(folder), caps)
        except BadArchive as error:
            return str(error)
        finally:
            os.close(fd)
            os.close(folder)
        return ""

    def check(self, caps: Caps = CAPS) -> None:
        """Nothing outside was touched, and inside there is no more than is allowed."""
        assert {p.name: p.read_text() for p in self.outside.iterdir()} == {
            "secret": "as it was",
            "x": "as it was",
        }
        assert sorted(p.name for p in self.top.iterdir()) == ["into", "outside"]
        found = [p for p in self.into.rglob("*") if p.name not in ("way", "file")]
        about = [p.lstat() for p in found]
        assert len(found) <= 2 * caps.entries
        assert sum(a.st_size for a in about if stat.S_ISREG(a.st_mode)) <= caps.size
        assert all(stat.S_IFMT(a.st_mode) in (stat.S_IFREG, stat.S_IFDIR) for a in about)
        assert all(stat.S_IMODE(a.st_mode) in (0o644, 0o755) for a in about)
        assert all(len(p.relative_to(self.into).parts) <= caps.depth for p in found)


@pytest.fixture
def place(tmp_path: Path) -> Iterator[Place]:
    before = os.umask(0o022)
    yield Place(tmp_path)
    os.umask(before)


def contents(raw: bytes) -> dict[str, bytes]:
    """What the standard library reads of it; nothing where that is of another opinion."""
    try:
        with zipfile.ZipFile(io.BytesIO(raw)) as there:
            files = [i for i in there.infolist() if not i.is_dir()]
            return {i.filename: there.read(i) for i in files if i.filename.isascii()}  # else: DOS
    except (zipfile.BadZipFile, zlib.error, ValueError, NotImplementedError, RuntimeError, OSError,
            EOFError, struct.error, OverflowError):  # fmt: skip
        return {}


def try_seeds(place: Place, seeds: range) -> dict[str, int]:
    """Unpack the archive of each seed; how many were taken and refused."""
    ended = {"taken": 0, "refused": 0}
    for seed in seeds:
        place.made()
        raw = wild_archive(seed)
        began = time.process_time()
        try:
            refused = place.unpack(raw)
            place.check()
        except Exception as error:
            raise AssertionError(f"the archive of seed {seed}") from error
        assert time.process_time() - began < LONG, seed
        ended["refused" if refused else "taken"] += 1
        for name, data in {} if refused else contents(raw).items():
            path = place.into / name.replace("\\", "/")
            odd = path.is_symlink() or path.is_dir()
            assert odd or path.read_bytes() == data, (seed, name)
    return ended


def test_any_archive_is_unpacked_or_refused(place):
    ended = try_seeds(place, range(500))
    assert min(ended.values()) > 60, ended


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_very_many_archives_are_unpacked_or_refused(place):
    first = int(os.environ.get("ACCORD_SOAK_SEED", "1000"))
    ended = try_seeds(place, range(first, first + 200_000))
    assert min(ended.values()) > 10_000, ended


# -- small archives that cost much -----------------------------------------------------------


def sharing(data: bytes, method: int, count: int, size: int = 0) -> bytes:
    """An archive of many entries that all have the same packed bytes: each local header hides the
    ones after it in its extra field.
    """
    width = 30 + 4
    body, listing = b"", b""
    for n in range(count):
        name, skipped = b"%04d" % n, width * (count - n - 1)
        about = (0, len(data), size)
        body += struct.pack("<4s5H3L2H", b"PK\3\4", 20, 0, method, 0, 0, *about, 4, skipped) + name
        listing += struct.pack(
            "<4s6H3L5H2L", b"PK\1\2", 20, 20, 0, method, 0, 0, *about, 4, 0, 0, 0, 0, 0, n * width
        ) + name  # fmt: skip
    start = len(body) + len(data)
    end = struct.pack("<4s4H2LH", b"PK\5\6", 0, 0, count, count, len(listing), start, 0)
    return body + data + listing + end


def test_entries_that_share_their_bytes_are_refused_before_they_cost_anything(place):
    """A megabyte of empty blocks, which unpack to nothing, a thousand times over."""
    place.made()
    blocks = b"\0\0\0\xff\xff" * 200_000 + b"\1\0\0\xff\xff"
    began = time.process_time()
    assert "overlap" in place.unpack(sharing(blocks, 8, 1000), Caps(1 << 30, 20_000, 32))
    assert time.process_time() - began < 1.0


def test_folders_that_no_entry_names_are_counted_too(place):
    place.made()
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as made:
        for n in range(12):
            made.writestr("/".join([str(n), *"abcd", "x"]), b"")
    assert "folders" in place.unpack(buffer.getvalue())
    place.check()


def test_memory_does_not_grow_with_what_is_unpacked(place):
    place.made()
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as made:
        made.writestr("zeros", bytes(24 << 20))
    tracemalloc.start()
    try:
        assert place.unpack(buffer.getvalue(), Caps(128 << 20, 10, 2)) == ""
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()
