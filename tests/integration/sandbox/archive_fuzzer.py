"""Random zip archives: mostly valid, partly corrupt, and deterministic for a seed."""

from __future__ import annotations

import struct
import zlib
from random import Random  # noqa: TID251 - seeded

EDGE_VALUES: tuple[int, ...] = (
    0,
    1,
    2,
    7,
    0xFF,
    0xFFFE,
    0xFFFF,
    0x10000,
    1 << 31,
    0xFFFFFFFE,
    0xFFFFFFFF,
    1 << 62,
)
EDGE_VALUES += ((1 << 63) - 1, 1 << 63, (1 << 64) - 1)
NAMES = (
    b"a", b"b.txt", b"d/a", b"d/e/f", b"d/", b"e/", b"./a", b"d//a", b"d/./a", b"a/b", b"A",
    b"way/in", b"way", b"file", b"../outside/x", b"d/../../outside/x", b"/outside/x", b"..", b".",
    b"", b"/", b"a\\b", b"..\\x", b"a\0b", b"\xff\xfe", "ä".encode(), b"x" * 256, b"y" * 4096,
    b"d/" * 40 + b"x", b"..../x", b"a ", b"-rf", b"con", b"\n",
)  # fmt: skip
"""``way`` and ``file`` are links that a program has planted, to a directory and a file outside."""
MODES = (0, 0o100644, 0o100755, 0o106777, 0o040755, 0o120777, 0o020666, 0o010644, 0o140644)
FLAGS = (0, 0x800, 0x1, 0x8, 0x40, 0x2000, 0xFFFF)


class _ArchiveFuzzer:
    def __init__(self, seed: int) -> None:
        self.chance = Random(seed)
        self.rate = self.chance.choice((0.0, 0.01, 0.03, 0.1, 0.4))
        self.body = b""
        self.names: list[bytes] = []

    def mutate(self, value: int, bits: int) -> int:
        """Return the value, or occasionally another that fits in ``bits``."""
        if self.chance.random() >= self.rate:
            return value
        near = value + self.chance.choice((-1, 1, -30, 30))
        return self.chance.choice((*EDGE_VALUES, near, self.chance.getrandbits(bits))) % (1 << bits)

    def usually(self, usual: int, others: tuple[int, ...]) -> int:
        return self.chance.choice(others) if self.chance.random() < self.rate else usual

    def data(self) -> bytes:
        kind = self.chance.randrange(8)
        if kind == 0:
            return b""
        if kind == 1:
            return bytes(self.chance.choice((1000, 70_000, 300_000)))
        return self.chance.randbytes(self.chance.randrange(300)) * self.chance.randrange(1, 4)

    def name(self) -> bytes:
        if self.chance.random() < 0.1 + self.rate:
            return self.chance.choice((*NAMES, *self.names))
        return b"%d/%d" % (self.chance.randrange(3), len(self.names))

    def add_entry(self) -> bytes:
        """Append an entry to the body and return its central directory record."""
        name, data = self.name(), self.data()
        self.names.append(name)
        if name.endswith(b"/"):
            data = b""

        method = self.usually(self.chance.choice((0, 8)), (0, 8, 9, 12, 99))
        deflater = zlib.compressobj(6, zlib.DEFLATED, -15)
        packed = deflater.compress(data) + deflater.flush() if method == 8 else data
        flags = self.usually(self.chance.choice((0, 0x800)), FLAGS)
        streamed = self.chance.random() < 0.2

        crc, offset = zlib.crc32(data), len(self.body)
        sizes = (crc, len(packed), len(data))
        local = (0, 0, 0) if streamed else tuple(self.mutate(n, 32) for n in sizes)
        flags |= 8 if streamed else 0  # the checksum and the sizes follow the data

        extra = self.zip64_field(len(data), len(packed)) if self.chance.random() < 0.1 else b""
        listed = self.name() if self.chance.random() < self.rate / 3 else name
        head = (20, self.mutate(flags, 16), self.mutate(method, 16), 0, 0, *local)
        lengths = self.mutate(len(listed), 16), self.mutate(len(extra), 16)
        self.body += struct.pack("<4s5H3L2H", b"PK\3\4", *head, *lengths) + listed + extra + packed

        if streamed:
            signature = self.chance.choice((b"PK\7\x08", b""))
            width = self.chance.choice(("<3L", "<L2Q"))
            self.body += signature + struct.pack(width, *(self.mutate(n, 32) for n in sizes))

        return self.directory_record(name, flags, method, sizes, offset)

    def zip64_field(self, *sizes: int) -> bytes:
        """Return a zip64 extra field with these sizes."""
        inner = b"".join(struct.pack("<Q", self.mutate(size, 64)) for size in sizes)
        if self.chance.random() < self.rate:
            inner = inner[: self.chance.randrange(len(inner))]
        return struct.pack("<2H", self.usually(1, (2, 0x7075)), self.mutate(len(inner), 16)) + inner

    def directory_record(
        self, name: bytes, flags: int, method: int, sizes: tuple[int, ...], offset: int
    ) -> bytes:
        crc, packed, size = sizes
        extra = b""
        if self.chance.random() < 0.2:
            extra = self.zip64_field(size, packed, offset)
            size = packed = offset = 0xFFFFFFFF

        mode = self.usually(self.chance.choice(MODES[:3]), MODES) << 16
        comment = b"?" * self.chance.choice((0, 0, 0, 9))

        numbers: tuple[int, ...] = (
            20,
            self.mutate(flags, 16),
            self.mutate(method, 16),
            0,
            0,
            self.mutate(crc, 32),
        )
        numbers += (self.mutate(packed, 32), self.mutate(size, 32), self.mutate(len(name), 16))
        numbers += (
            self.mutate(len(extra), 16),
            self.mutate(len(comment), 16),
            self.mutate(0, 16),
            0,
        )
        numbers += (mode, self.mutate(offset, 32))

        magic = b"PK\1\2" if self.chance.random() >= self.rate / 5 else b"PK\3\4"
        return struct.pack("<4s6H3L5H2L", magic, 788, *numbers) + name + extra + comment

    def build(self) -> bytes:
        entries = [self.add_entry() for _ in range(self.chance.randrange(8))]
        if entries and self.chance.random() < self.rate:
            entries *= self.chance.choice((2, 5))  # the same once more, or many times
        listing = b"".join(entries)
        start, count = len(self.body), len(entries)
        raw = self.body + listing
        if self.chance.random() < 0.2:
            numbers = [self.mutate(n, 64) for n in (count, count, len(listing), start)]
            disks = self.mutate(0, 32), self.mutate(0, 32)
            end = struct.pack("<4sQ2H2L4Q", b"PK\6\6", 44, 45, 45, *disks, *numbers)
            locator = struct.pack("<4sLQL", b"PK\6\7", 0, self.mutate(len(raw), 64), 1)
            raw += end + locator
            start = self.chance.choice((start, 0xFFFFFFFF))
        comment = self.chance.choice((b"", b"", b"a comment", b"PK\5\6" + bytes(30)))
        shorts = [self.mutate(n, 16) for n in (0, 0, count, count)]
        longs = [self.mutate(n, 32) for n in (len(listing), start)]
        raw += struct.pack("<4s4H2LH", b"PK\5\6", *shorts, *longs, len(comment)) + comment
        return self.corrupt(raw)

    def corrupt(self, raw: bytes) -> bytes:
        """Occasionally truncate the archive, or change, insert or delete bytes."""
        for _ in range(self.chance.randrange(4) if self.chance.random() < self.rate else 0):
            at, extra = self.chance.randrange(len(raw) + 1), self.chance.randrange(40)
            raw = (
                raw[:at] + self.chance.randbytes(self.chance.choice((0, 1, extra))) + raw[at + 1 :]
            )
        return raw if self.chance.random() >= self.rate / 4 else raw[: -self.chance.randrange(60)]


def fuzzed_archive(seed: int) -> bytes:
    """Return the archive for this seed."""
    return _ArchiveFuzzer(seed).build()
