"""Structured logging: one JSON object per line, with a constant message, an ``action`` and IDs as fields.

User code, tokens and program output must never be logged.
"""

from __future__ import annotations

import json
import logging
import os
import sys
import threading
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from accord.core.model.errors import Unavailable

_MAX_LOG_FILE_BYTES = 16 << 20
_LOG_BACKUP_COUNT = 3

_STANDARD_RECORD_FIELDS = frozenset(vars(logging.makeLogRecord({}))) | {
    "message",
    "asctime",
    "taskName",
}
_encode = json.JSONEncoder(default=str, ensure_ascii=False).encode


def format_log_time(seconds: float) -> str:
    """Format seconds since the epoch as RFC 3339 in UTC.

    >>> format_log_time(1_700_000_000.25)
    '2023-11-14T22:13:20.250000Z'
    """
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="microseconds")[:-6] + "Z"


class JsonLinesFormatter(logging.Formatter):
    """Formats a record as one JSON object, including the fields passed in ``extra``."""

    def __init__(self, service: str) -> None:
        super().__init__()
        self._service = service

    def format(self, record: logging.LogRecord) -> str:
        """Return the line without a trailing newline."""
        line: dict[str, object] = {
            "time": format_log_time(record.created),
            "level": record.levelname.lower(),
            "service": self._service,
            "logger": record.name,
            "message": record.getMessage(),
        }
        line.update({k: v for k, v in vars(record).items() if k not in _STANDARD_RECORD_FIELDS})
        error = record.exc_info[1] if record.exc_info else None
        # This is an outage, not a bug, so a traceback would only be noise.
        if isinstance(error, Unavailable):
            line["error"] = error.message
        elif record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        return _encode(line)


class MembershipLog:
    """Logs one line when a member of a group is lost or returns, and when the group's leader
    changes.

    A member that has never been up is not reported as lost, which keeps the log quiet at startup. A
    member's return is logged as a warning, like its loss, so that any log level shows both or
    neither.
    """

    def __init__(self, log: logging.Logger, member_title: str, leader_title: str) -> None:
        self._log = log
        self._member_title = member_title
        self._leader_title = leader_title
        self._is_up: dict[str, bool] = {}
        self._leader: str | None = None
        self._has_had_leader = False

    def record(self, is_up: Mapping[str, bool], leader: str | None) -> None:
        """Take the current state of each member, by name. Members that are not listed have been removed."""
        previous = self._is_up
        self._is_up = {name: up for name, up in is_up.items() if up or name in previous}
        for name, up in sorted(self._is_up.items()):
            if up != previous.get(name, up):
                change = "back" if up else "down"
                action = "member_returned" if up else "member_lost"
                extra = {"action": action, "member": name}
                self._log.warning("%s %s is %s", self._member_title, name, change, extra=extra)
        self._record_leader(leader)

    def _record_leader(self, leader: str | None) -> None:
        previous, self._leader = self._leader, leader
        if leader == previous:
            return
        if leader is None:
            extra = {"action": "leader_lost", "previous": previous}
            self._log.warning("There is no %s", self._leader_title, extra=extra)
            return
        level = logging.WARNING if self._has_had_leader else logging.INFO
        self._has_had_leader = True
        extra = {"action": "leader_changed", "member": leader, "previous": previous}
        self._log.log(level, "The %s is now %s", self._leader_title, leader, extra=extra)


def get_logger(name: str) -> logging.Logger:
    return logging.getLogger(f"accord.{name}")


def configure(
    service: str, level: str = "info", file: Path | None = None, *, also_stdout: bool = False
) -> None:
    """Send this process's logs as JSON lines to stderr, or to a rotating file."""
    handler: logging.Handler = logging.StreamHandler(sys.stderr)
    if file is not None:
        from logging.handlers import RotatingFileHandler  # slow to import for a command

        handler = RotatingFileHandler(
            file, maxBytes=_MAX_LOG_FILE_BYTES, backupCount=_LOG_BACKUP_COUNT, encoding="utf-8"
        )
    handlers = [handler, logging.StreamHandler(sys.stdout)] if also_stdout else [handler]
    for each in handlers:
        each.setFormatter(JsonLinesFormatter(service))
    _replace_handlers(*handlers)
    # These fields are never logged. The logging HOWTO recommends this to avoid collecting them.
    logging.logThreads = False
    logging.logProcesses = False
    logging.logMultiprocessing = False
    logging._srcfile = None
    # Debug output from libraries may contain user code.
    logging.getLogger().setLevel(max(logging.INFO, logging.getLevelNamesMapping()[level.upper()]))
    logging.getLogger("accord").setLevel(level.upper())


def copy_to_stdout(line: bytes) -> None:
    """Write a line of another process's log to stdout. Lines of different threads do not mix."""
    with suppress(OSError):  # the reader is gone, but the service and its log file go on
        sys.stdout.buffer.write(line + b"\n")
        sys.stdout.buffer.flush()


EXIT_THREAD_FAILED = 70
"""The exit code after an uncaught error in a thread: EX_SOFTWARE in sysexits.h."""


def exit_on_thread_error(failure: threading.ExceptHookArgs) -> None:
    """A ``threading.excepthook`` that ends the process, so that it is restarted with all its threads.

    It is the last resort. A loop that expects errors handles them itself.
    """
    if not isinstance(failure.exc_value, Exception):  # SystemExit, or a greenlet killed at shutdown
        return
    try:
        get_logger("threads").critical(
            "A thread failed, so the process exits",
            extra={"action": "thread_died", "loop": failure.thread and failure.thread.name},
            exc_info=failure.exc_value,
        )
    finally:
        os._exit(EXIT_THREAD_FAILED)


def silence() -> None:
    """Discard all logs, so that library messages do not appear in CLI output."""
    _replace_handlers(logging.NullHandler())


def _replace_handlers(*handlers: logging.Handler) -> None:
    root = logging.getLogger()
    old_handlers, root.handlers[:] = root.handlers[:], handlers
    for old_handler in old_handlers:
        old_handler.close()
