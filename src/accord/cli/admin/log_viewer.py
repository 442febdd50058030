"""Shows the logs of nodes as one timeline, for ``accord node logs`` and ``accord cluster logs``."""

from __future__ import annotations

import itertools
import json
import logging
import os
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
from typer import Option

from accord.cli.errors import CliError
from accord.cli.output import escape_unprintable
from accord.system.clock import SystemClock

LevelName = Literal["debug", "info", "warning", "error"]
Level = Annotated[LevelName, Option(help="Show only lines of this level or a higher one.")]
Services = Annotated[
    list[str] | None,
    Option(
        "--service",
        metavar="NAME",
        help="Show only this service, such as boot or mongodb. May be repeated.",
        show_default=False,
    ),
]
Lines = Annotated[int, Option("--lines", "-n", min=0, help="Show this many of the last lines.")]
Follow = Annotated[bool, Option("--follow", "-f", help="Show new lines until Ctrl-C.")]
JsonLines = Annotated[bool, Option("--json", help="Print one JSON object per line.")]
DEFAULT_LINES = 100

_POLL_INTERVAL_SECONDS = 0.3
_LEVEL_NUMBERS = logging.getLevelNamesMapping()
_FIELDS_WITH_OWN_COLUMN = frozenset(
    {"time", "level", "service", "logger", "message", "raw", "action", "exception"}
)
_UNKNOWN_TIME = datetime(1970, 1, 2, tzinfo=UTC)


class LogEntry(msgspec.Struct, frozen=True, kw_only=True):
    """One line of a log."""

    time: datetime
    level: str
    """The log level, in upper case."""
    source: str
    """The service, after the node's name if several nodes are shown."""
    fields: dict[str, Any]


def parse_entry(line: bytes, source: str) -> LogEntry:
    """Parse a line. One that is not JSON, such as the last before a power failure, is kept as text."""
    try:
        fields = json.loads(line)
        time = datetime.fromisoformat(fields["time"]).astimezone(UTC)
    except (ValueError, TypeError, KeyError):
        fields = {"raw": line.decode(errors="replace").strip()}
        time = _UNKNOWN_TIME
    level = str(fields.get("level", "info")).upper()
    return LogEntry(time=time, level=level, source=source, fields=fields)


def format_entry(entry: LogEntry, source_width: int) -> str:
    """Return the text for people, with the local time. A traceback follows on indented lines."""
    fields = entry.fields
    time = entry.time.astimezone().replace(tzinfo=None).isoformat(" ", "milliseconds")
    message = ": ".join(str(fields[name]) for name in ("message", "raw") if name in fields)
    details = [
        f"{name}={_format_value(value)}"
        for name, value in fields.items()
        if name not in _FIELDS_WITH_OWN_COLUMN and value not in (None, "", {})
    ]
    first = f"{time} {entry.level:7} {entry.source:{source_width}} {message}  {' '.join(details)}"
    traceback = [f"    {line}" for line in str(fields.get("exception", "")).splitlines()]
    return "\n".join(escape_unprintable(line.rstrip()) for line in (first, *traceback))


def _format_value(value: object) -> str:
    is_word = isinstance(value, str) and " " not in value
    return str(value) if is_word else json.dumps(value, ensure_ascii=False)


class LogReader:
    """Reads one service's log, across rotations."""

    def __init__(self, path: Path, source: str, min_level: LevelName) -> None:
        self._path = path
        self._source = source
        self._min_level = _LEVEL_NUMBERS[min_level.upper()]
        self._file = path.open("rb")
        self._partial_line = b""

    def close(self) -> None:
        self._file.close()

    def read_last(self, count: int) -> list[LogEntry]:
        """Return the last ``count`` entries, oldest first. Call this before ``read_new``."""
        current = self._read_lines()
        lines = itertools.chain(reversed(current), self._read_rotated_backward())
        return list(itertools.islice(self._parse(lines), count))[::-1]

    def read_new(self) -> list[LogEntry]:
        """Return the entries written since the previous call."""
        try:
            was_rotated = self._path.stat().st_ino != os.fstat(self._file.fileno()).st_ino
        except FileNotFoundError:  # the log is being rotated right now
            was_rotated = False
        lines = self._read_lines()
        if was_rotated:
            self._file.close()
            self._file = self._path.open("rb")
            lines += self._read_lines()
        return list(self._parse(lines))

    def _read_lines(self) -> list[bytes]:
        *lines, self._partial_line = (self._partial_line + self._file.read()).split(b"\n")
        return lines

    def _read_rotated_backward(self) -> Iterator[bytes]:
        for number in itertools.count(1):
            try:
                yield from reversed(Path(f"{self._path}.{number}").read_bytes().splitlines())
            except FileNotFoundError:
                return

    def _parse(self, lines: Iterable[bytes]) -> Iterator[LogEntry]:
        entries = (parse_entry(line, self._source) for line in lines if line)
        return (e for e in entries if _LEVEL_NUMBERS.get(e.level, logging.INFO) >= self._min_level)


def print_logs(
    directories: Mapping[str, Path],
    services: Sequence[str],
    level: LevelName,
    count: int,
    *,
    follow: bool,
    as_json: bool,
) -> None:
    """Print the last ``count`` lines of the logs in ``directories``, which are keyed by node name.

    Raises CliError if there are no logs, or none of a requested service.
    """
    _check_services(directories, services)
    readers: dict[str, LogReader] = {}
    with ExitStack() as cleanup:

        def open_new_logs() -> None:
            for source, path in _list_logs(directories).items():
                if source not in readers and (not services or path.stem in services):
                    readers[source] = cleanup.enter_context(closing(LogReader(path, source, level)))

        def print_entries(entries: Iterable[LogEntry]) -> None:
            width = max(map(len, readers))
            for entry in entries:
                document = {**entry.fields, "source": entry.source}
                print(json.dumps(document) if as_json else format_entry(entry, width))
            sys.stdout.flush()

        open_new_logs()
        entries = _merge(reader.read_last(count) for reader in readers.values())
        print_entries(entries[max(0, len(entries) - count) :])
        while follow:
            SystemClock().sleep(_POLL_INTERVAL_SECONDS)
            open_new_logs()
            print_entries(_merge(reader.read_new() for reader in readers.values()))


def _merge(logs: Iterable[list[LogEntry]]) -> list[LogEntry]:
    return sorted(itertools.chain.from_iterable(logs), key=lambda entry: entry.time)


def _list_logs(directories: Mapping[str, Path]) -> dict[str, Path]:
    """Return the current log files, by ``LogEntry.source``."""
    return {
        f"{node}/{path.stem}" if len(directories) > 1 else path.stem: path
        for node, directory in directories.items()
        if directory.exists()
        for path in sorted(directory.iterdir())
        if path.suffix == ".log"
    }


def _check_services(directories: Mapping[str, Path], services: Sequence[str]) -> None:
    available = sorted({path.stem for path in _list_logs(directories).values()})
    if not available:
        raise CliError(
            f"There are no logs in {', '.join(map(str, directories.values()))}. Start the node, or "
            "specify another directory."
        )
    for service in services:
        if service not in available:
            raise CliError(f"There is no log of {service!r}. Choose from: {', '.join(available)}.")
