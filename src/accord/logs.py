"""Structured logging: one JSON object per line, with a constant message, an ``action`` and IDs as fields.

User code, tokens and program output must never be logged.
"""

from __future__ import annotations

import json
import logging
import sys
from logging.handlers import RotatingFileHandler
from pathlib import Path

_MAX_LOG_FILE_BYTES = 16 << 20
_LOG_BACKUP_COUNT = 3

_STANDARD_RECORD_FIELDS = frozenset(vars(logging.makeLogRecord({}))) | {
    "message",
    "asctime",
    "taskName",
}
_encode = json.JSONEncoder(default=str, ensure_ascii=False).encode


class JsonLinesFormatter(logging.Formatter):
    """Formats a record as one JSON object, including the fields passed in ``extra``."""

    def __init__(self, service: str) -> None:
        super().__init__()
        self._service = service

    def format(self, record: logging.LogRecord) -> str:
        """Return the line without a trailing newline."""
        line: dict[str, object] = {
            "time": round(record.created, 6),
            "level": record.levelname.lower(),
            "service": self._service,
            "logger": record.name,
            "message": record.getMessage(),
        }
        line.update({k: v for k, v in vars(record).items() if k not in _STANDARD_RECORD_FIELDS})
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        return _encode(line)


def get_logger(name: str) -> logging.Logger:
    return logging.getLogger(f"accord.{name}")


def configure(service: str, level: str = "info", file: Path | None = None) -> None:
    """Send this process's logs as JSON lines to stderr, or to a rotating file."""
    handler: logging.Handler = logging.StreamHandler(sys.stderr)
    if file is not None:
        handler = RotatingFileHandler(
            file, maxBytes=_MAX_LOG_FILE_BYTES, backupCount=_LOG_BACKUP_COUNT, encoding="utf-8"
        )
    handler.setFormatter(JsonLinesFormatter(service))
    _replace_handlers(handler)
    # These fields are never logged. The logging HOWTO recommends this to avoid collecting them.
    logging.logThreads = logging.logProcesses = logging.logMultiprocessing = False
    logging._srcfile = None
    # Debug output from libraries may contain user code.
    logging.getLogger().setLevel(max(logging.INFO, logging.getLevelNamesMapping()[level.upper()]))
    logging.getLogger("accord").setLevel(level.upper())


def silence() -> None:
    """Discard all logs, so that library messages do not appear in CLI output."""
    _replace_handlers(logging.NullHandler())


def _replace_handlers(handler: logging.Handler) -> None:
    root = logging.getLogger()
    old_handlers, root.handlers[:] = root.handlers[:], [handler]
    for old_handler in old_handlers:
        old_handler.close()
