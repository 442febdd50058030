"""The end of a command that fails: an exit code, and one line on stderr that says what to do."""

from __future__ import annotations

import io
import os
import signal
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

FAILED = 1
USAGE = 2
UNREACHABLE = 69
"""As sysexits.h: a service is not available."""
INTERRUPTED = 128 + signal.SIGINT


class CliError(Exception):
    """A command cannot do what it was asked to; the message says what to do."""

    def __init__(self, message: str, exit_code: int = FAILED) -> None:
        super().__init__(message)
        self.exit_code = exit_code


def complain(message: str) -> None:
    """Print one line to stderr."""
    print(f"accord: {' '.join(message.split())}", file=sys.stderr)


def guarded(command: Callable[[], int]) -> int:
    """Run a command and return its exit code. Errors become one line on stderr."""
    _fill_streams()
    try:
        signal.signal(signal.SIGTERM, _interrupt)
        signal.signal(signal.SIGHUP, _interrupt)
        code = command()
        sys.stdout.flush()
    except KeyboardInterrupt:
        return INTERRUPTED
    except BrokenPipeError:  # whoever read our output has seen enough
        _forget_stdout()
        return 128 + signal.SIGPIPE
    except Exception as error:  # noqa: BLE001  # the one place where every fault becomes a line
        return report(error)
    return code


def _fill_streams() -> None:
    """Open standard streams that our caller closed, before another file takes their place.

    Characters that the caller's encoding lacks are written as escapes.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            taken = Path(os.devnull).open(mode, encoding="utf-8")  # noqa: SIM115  # stays open
            setattr(sys, name, taken)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def _interrupt(*_: object) -> NoReturn:
    raise KeyboardInterrupt


def _forget_stdout() -> None:
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def report(error: Exception) -> int:
    """Print in one line what went wrong, and return the exit code."""
    from accord.boot.supervisor import BootError
    from accord.client import AccordClientError, Unauthenticated, Unavailable, Unreachable
    from accord.core.model.errors import AccordError

    if isinstance(error, Unauthenticated):
        complain("This platform needs a valid token. Use --token or ACCORD_TOKEN.")
        return FAILED
    if isinstance(error, AccordClientError):
        complain(error.message)
        return UNREACHABLE if isinstance(error, Unreachable | Unavailable) else FAILED
    if isinstance(error, AccordError | BootError | CliError):
        complain(str(error))
        return error.exit_code if isinstance(error, CliError) else FAILED
    if isinstance(error, PermissionError) and error.filename:
        complain(
            f"{error.filename}: {error.strerror}. Run this as the user who owns it, or as root."
        )
        return FAILED
    if isinstance(error, OSError) and error.strerror:
        complain(f"{error.filename}: {error.strerror}" if error.filename else error.strerror)
        return FAILED
    complain(f"Unexpected {type(error).__name__}: {error}. The details are in {_keep(error)}")
    return FAILED


def _keep(error: Exception) -> Path:
    from accord.boot.data_dir import make_private

    state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state")
    path = state / "accord" / "cli.log"
    try:
        make_private(path.parent)  # an error may quote what the command was given
        path.write_text("".join(traceback.format_exception(error)), encoding="utf-8")
    except OSError:
        return Path("no file, because it cannot be written") / path.name
    return path
