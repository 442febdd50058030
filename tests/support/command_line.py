"""Running the CLI against a real server."""

from __future__ import annotations

import contextlib
import io
import logging
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import pytest

from accord.cli.errors import run_with_error_handling
from accord.entrypoints import cli
from tests.support.running_server import GatewayClient, clean_env


def accord(
    server: GatewayClient | None,
    *argv: str,
    stdin: bytes = b"",
    cwd: Path | None = None,
    **env: str,
) -> subprocess.CompletedProcess[bytes]:
    """Run a command in this process, which avoids the interpreter's startup time.

    Use ``start_accord`` if signals, pipes or child processes matter.
    """
    with (
        tempfile.TemporaryFile() as stdin_file,
        tempfile.TemporaryFile() as out,
        tempfile.TemporaryFile() as err,
    ):
        stdin_file.write(stdin)
        stdin_file.seek(0)

        with _redirect(stdin_file, out, err), pytest.MonkeyPatch.context() as patch:
            for name in [name for name in os.environ if name.startswith("ACCORD_")]:
                patch.delenv(name)
            for name, value in _make_env(server, env).items():
                patch.setenv(name, value)
            patch.chdir(cwd or Path.cwd())
            patch.setattr(sys, "argv", ["accord", *argv])

            # A command changes the signal handlers and the logging of its process.
            patch.setattr("signal.signal", lambda *_: None)
            patch.setattr(logging.getLogger(), "handlers", [])

            with _restore_log_levels():
                code = run_with_error_handling(cli.run)

        out.seek(0)
        err.seek(0)
        return subprocess.CompletedProcess(argv, code, out.read(), err.read())


def start_accord(server: GatewayClient | None, *argv: str, **env: str) -> subprocess.Popen[bytes]:
    """Start a command as a process whose three streams are pipes."""
    return subprocess.Popen(
        [sys.executable, "-m", "accord", *argv],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=_make_env(server, env),
    )


def run_accord(
    server: GatewayClient | None, *argv: str, stdin: bytes = b"", **env: str
) -> subprocess.CompletedProcess[bytes]:
    """Run a command in a subprocess and wait for it."""
    command = [sys.executable, "-m", "accord", *argv]
    return subprocess.run(
        command, input=stdin, capture_output=True, timeout=100, env=_make_env(server, env)
    )


def _make_env(server: GatewayClient | None, extra: dict[str, str]) -> dict[str, str]:
    return clean_env(**({"ACCORD_URL": server.url} if server else {}) | extra)


@contextlib.contextmanager
def _restore_log_levels() -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for logger in (logging.getLogger(), logging.getLogger("accord")):
            stack.callback(logger.setLevel, logger.level)
        yield


@contextlib.contextmanager
def _redirect(*files: IO[bytes]) -> Iterator[None]:
    """Put files in place of stdin, stdout and stderr, also as descriptors, which children inherit."""
    with contextlib.ExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        for fd, (name, file) in enumerate(zip(("stdin", "stdout", "stderr"), files, strict=True)):
            saved = os.dup(fd)
            stack.callback(os.close, saved)
            stack.callback(os.dup2, saved, fd)
            os.dup2(file.fileno(), fd)
            binary = os.fdopen(fd, "wb" if fd else "rb", closefd=False)
            text = io.TextIOWrapper(binary, encoding="utf-8", line_buffering=True)
            patch.setattr(sys, name, stack.enter_context(text))
        yield
