"""A file of fixed-size records, whose space is reused. A record that is all zeros is free."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from pathlib import Path


class RecordFile:
    """Opens the file on first use. Call ``load`` first if it may exist. Not thread-safe.

    Nothing is synced, and a crash can tear a record, so each needs its own checksum.
    """

    def __init__(self, path: Path, record_bytes: int) -> None:
        self._path = path
        self._record_bytes = record_bytes
        self._fd: int | None = None
        self._used_bytes: dict[int, int] = {}
        """By record number."""
        self._free_numbers: list[int] = []

    def load(self) -> dict[int, bytes]:
        """Return the records by number. They may be padded with zeros. Raises OSError."""
        try:
            with self._path.open("rb") as file:
                chunks = list(iter(partial(file.read, self._record_bytes), b""))
        except FileNotFoundError:
            return {}
        records = {number: data for number, data in enumerate(chunks) if data.strip(b"\0")}
        self._used_bytes = {number: len(data) for number, data in records.items()}
        self._free_numbers = [number for number in range(len(chunks)) if number not in records]
        return records

    def add(self, data: bytes) -> int:
        """Write at most ``record_bytes``, and return the record's number. Raises OSError."""
        number = self._free_numbers.pop() if self._free_numbers else len(self._used_bytes)
        self._used_bytes[number] = len(data)
        try:
            self._write(number, data)
        except OSError:
            self.remove(number)
            raise
        return number

    def remove(self, number: int) -> None:
        """Free a record and erase it. If the disk fails, a later ``load`` may still return it."""
        self._free_numbers.append(number)
        with suppress(OSError):
            self._write(number, bytes(self._used_bytes.pop(number)))

    def close(self) -> None:
        """Close the file, and delete it if all records are free. Idempotent."""
        fd, self._fd = self._fd, None
        with suppress(OSError):  # a failing disk must not interrupt a shutdown
            if fd is not None:
                os.close(fd)
            if self._free_numbers and not self._used_bytes:
                self._free_numbers.clear()
                self._path.unlink()

    def _write(self, number: int, data: bytes) -> None:
        if self._fd is None:
            self._fd = os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600)
        written = 0
        while written < len(data):
            written += os.pwrite(self._fd, data[written:], number * self._record_bytes + written)
