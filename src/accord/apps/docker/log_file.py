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
_RECORD_HEADER = struct.Struct("dBI")
_MAX_LINE_BYTES = 16 << 10
"""Docker splits a longer line too."""


class Record(NamedTuple):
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

    def append(self, record: Record) -> None:
        with self.path.open("ab") as file:
            file.write(
                _RECORD_HEADER.pack(record.time, record.stream, len(record.data)) + record.data
            )
        self.size += _RECORD_HEADER.size + len(record.data)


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

    def read(self) -> Iterator[Record]:
        """Yield the records that have been written so far."""
        end = self._log.size
        while self._file.tell() < end:
            time, stream, size = _RECORD_HEADER.unpack(self._file.read(_RECORD_HEADER.size))
            yield Record(time, stream, self._file.read(size))

    def close(self) -> None:
        self._file.close()


def split_lines(records: Iterable[Record]) -> Iterator[Record]:
    """Yield one record for each line, as Docker's logs have them."""
    unfinished: dict[int, Record] = {}
    for record in records:
        start = unfinished.pop(record.stream).data if record.stream in unfinished else b""
        *lines, rest = (start + record.data).split(b"\n")
        for line in lines:
            yield record._replace(data=line + b"\n")
        if len(rest) >= _MAX_LINE_BYTES:
            yield record._replace(data=rest)
        elif rest:
            unfinished[record.stream] = record._replace(data=rest)
    yield from unfinished.values()
