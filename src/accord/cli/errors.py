"""Error handling for commands: each failure becomes an exit code and one line on stderr."""

from __future__ import annotations

import io
import os
import re
import signal
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

from accord.cli.output import escape_unprintable

EXIT_FAILURE = 1
EXIT_USAGE = 2
EXIT_UNAVAILABLE = 69
"""The exit code for an unavailable service: EX_UNAVAILABLE in sysexits.h."""
EXIT_INTERRUPTED = 128 + signal.SIGINT
EXIT_BROKEN_PIPE = 141
"""The exit code after a broken pipe: 128 + SIGPIPE, which Windows does not define."""

_DOUBLED_FULL_STOP_PATTERN = re.compile(r"(?<=[A-Za-z)])\.\.(?= |$)")
"""Matches the two periods that arise when a sentence ends by quoting another error's message."""


class CliError(Exception):
    """A command failed. The message tells the user what to do next."""

    def __init__(self, message: str, exit_code: int = EXIT_FAILURE) -> None:
        super().__init__(message)
        self.exit_code = exit_code


def print_error(message: str) -> None:
    """Print one line to stderr. The message may quote untrusted names."""
    line = _DOUBLED_FULL_STOP_PATTERN.sub(".", " ".join(message.split()))
    print(f"accord: {escape_unprintable(line)}", file=sys.stderr)


def run_with_error_handling(command: Callable[[], int]) -> int:
    """Run a command and return its exit code. Errors become one line on stderr."""
    _prepare_standard_streams()
    try:
        # Treat these signals like Ctrl-C, so that commands clean up and cancel their tasks.
        signal.signal(signal.SIGTERM, _raise_keyboard_interrupt)
        # nohup ignores SIGHUP, so that a long command outlives its terminal.
        if sys.platform != "win32" and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
            signal.signal(signal.SIGHUP, _raise_keyboard_interrupt)
        code = command()
        sys.stdout.flush()
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except BrokenPipeError:  # the reader has exited, as in `accord list | head`
        _discard_stdout()
        return EXIT_BROKEN_PIPE
    except Exception as error:  # noqa: BLE001  # top-level error handler
        return report_error(error)
    return code


def _prepare_standard_streams() -> None:
    """Open /dev/null for each closed standard stream, so that no other file gets its descriptor.

    Also make stdout and stderr escape characters that their encoding cannot represent.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            devnull = Path(os.devnull).open(mode, encoding="utf-8")  # noqa: SIM115  # stays open
            setattr(sys, name, devnull)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def _raise_keyboard_interrupt(*_: object) -> NoReturn:
    raise KeyboardInterrupt


def _discard_stdout() -> None:
    """Redirect stdout to /dev/null, so that the flush at exit does not raise again."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def report_error(error: Exception) -> int:
    """Print the error as one line on stderr, and a line for each of its notes. Return the exit code."""
    from accord.boot.errors import BootError
    from accord.client import (
        AccordClientError,
        Unauthenticated,
        Unavailable,
        Unreachable,
        Unschedulable,
    )
    from accord.client.files.text import BadText
    from accord.core.model.errors import AccordError

    if isinstance(error, Unauthenticated):
        print_error(
            f"{error.message} Use --token or ACCORD_TOKEN. With single sign-on, run: accord user login"
        )
        return EXIT_FAILURE

    if isinstance(error, Unschedulable):
        print_error(
            f"{error.message} It stays queued in case such an executor joins. "
            f"To cancel it: accord cancel {error.document['id']}"
        )
        return EXIT_UNAVAILABLE

    if isinstance(error, AccordClientError):
        print_error(error.message)
        return EXIT_UNAVAILABLE if isinstance(error, Unreachable | Unavailable) else EXIT_FAILURE

    if isinstance(error, AccordError | BadText | BootError | CliError):
        print_error(error.message if isinstance(error, AccordError) else str(error))
        for note in getattr(error, "__notes__", ()):
            print(f"  {escape_unprintable(' '.join(note.split()))}", file=sys.stderr)
        return error.exit_code if isinstance(error, CliError) else EXIT_FAILURE

    if isinstance(error, UnicodeDecodeError | UnicodeEncodeError):
        excerpt = error.object[error.start : error.end]  # the text around it may be secret
        print_error(
            f"{excerpt!r} is not valid {error.encoding}. Use UTF-8 for arguments and text files."
        )
        return EXIT_FAILURE

    if isinstance(error, OSError):
        print_error(_describe_os_error(error))
        try:
            sys.stdout.flush()
        except OSError:  # writing the output is what failed
            _discard_stdout()
        return EXIT_FAILURE

    if isinstance(error, MemoryError):
        print_error(
            "This command ran out of memory. Give it smaller files, or more memory (see ulimit -v)."
        )
        return EXIT_FAILURE

    print_error(
        f"Unexpected {type(error).__name__}: {str(error).rstrip('.')}. "
        f"The details are in {_save_traceback(error)}"
    )
    return EXIT_FAILURE


def _describe_os_error(error: OSError) -> str:
    reason = error.strerror or str(error)
    if isinstance(error, TimeoutError) and not reason:
        return "The operation timed out. Try again."
    if not error.filename:
        return reason or type(error).__name__
    if isinstance(error, PermissionError):
        return f"{error.filename}: {reason}. Run this as the user who owns it, or as root."
    return f"{error.filename}: {reason}"


def _save_traceback(error: Exception) -> Path:
    state_dir = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state")
    path = state_dir / "accord" / "cli.log"
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.parent.chmod(0o700)  # the traceback may contain secrets
        path.write_text("".join(traceback.format_exception(error)), encoding="utf-8")
    except OSError:
        return Path("no file, because it cannot be written") / path.name
    return path
