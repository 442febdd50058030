"""The output of a container's own command, in a file on the client."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from accord.apps.docker.errors import Missing

STDOUT = 1
STDERR = 2
"""Docker's numbers of the streams. A terminal's output counts as standard output."""
_ENTRY_HEADER = struct.Struct("dBI")
_MAX_LINE_BYTES = 16 << 10
"""Docker splits a longer line too."""


class LogEntry(NamedTuple):
    """A chunk of output, with the seconds since the epoch at which it arrived."""

    time: float
    stream: int
    data: bytes


class LogFile:
    """One thread appends, and any may read up to a ``size`` that it has seen."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.size = 0
        path.touch()

    def append(self, entry: LogEntry) -> None:
        with self.path.open("ab") as file:
            file.write(_ENTRY_HEADER.pack(entry.time, entry.stream, len(entry.data)) + entry.data)
        self.size += _ENTRY_HEADER.size + len(entry.data)


class LogReader:
    """Reads a log from an offset on, even after its container has been removed."""

    def __init__(self, log: LogFile, offset: int) -> None:
        self._log = log
        try:
            self._file = log.path.open("rb")
        except FileNotFoundError as error:  # it has just been removed
            raise Missing(f"No such container: {log.path.name}") from error
        self._file.seek(offset)

    def has_more(self) -> bool:
        return self._file.tell() < self._log.size

    def read(self) -> Iterator[LogEntry]:
        """Yield the entries that have been written so far."""
        end = self._log.size
        while self._file.tell() < end:
            time, stream, size = _ENTRY_HEADER.unpack(self._file.read(_ENTRY_HEADER.size))
            yield LogEntry(time, stream, self._file.read(size))

    def close(self) -> None:
        self._file.close()


def split_lines(entries: Iterable[LogEntry]) -> Iterator[LogEntry]:
    """Yield one entry for each line, as Docker's logs have them."""
    unfinished: dict[int, LogEntry] = {}
    for entry in entries:
        start = unfinished.pop(entry.stream).data if entry.stream in unfinished else b""
        *lines, rest = (start + entry.data).split(b"\n")
        for line in lines:
            yield entry._replace(data=line + b"\n")
        if len(rest) >= _MAX_LINE_BYTES:
            yield entry._replace(data=rest)
        elif rest:
            unfinished[entry.stream] = entry._replace(data=rest)
    yield from unfinished.values()
