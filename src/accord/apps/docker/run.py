"""Runs the user's command beside the daemon, and ends both together."""

from __future__ import annotations

import contextlib
import functools
import os
import resource
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from pathlib import Path

from accord.apps.docker.cleanup import clean_up_if_killed
from accord.apps.docker.config import Options
from accord.apps.docker.endpoints import dispatch
from accord.apps.docker.engine import Engine
from accord.apps.docker.gateway import Gateway
from accord.apps.docker.server import Server
from accord.cli.errors import EXIT_UNAVAILABLE, CliError
from accord.cli.output import escape_unprintable
from accord.client import Client
from accord.client.transport import new_idempotency_key
from accord.client.workspaces import WorkspaceClient
from accord.system.clock import SystemClock

_OTHER_ENGINE_VARIABLES = ("DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH")
_MAX_TEMP_DIR_BYTES = 60
"""The path of a Unix socket has at most 104 bytes on some systems."""
_FORWARDED_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_KILL_DELAY_SECONDS = 10.0
_SHUTDOWN_POLL_SECONDS = 0.1


def run_command(argv: Sequence[str], client: Client, token: str | None, options: Options) -> int:
    """Return the command's exit code, or EXIT_UNAVAILABLE if a container was lost."""
    workspaces = WorkspaceClient(client)
    workspaces.list_all()  # a wrong token fails here, and not in the harness's log
    run_id = new_idempotency_key()
    gateway = Gateway(workspaces, run_id, SystemClock())
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(_make_private_directory()))
        engine = Engine(gateway, options, directory, _report)
        socket_path = directory / "docker.sock"
        server = stack.enter_context(
            Server(
                socket_path,
                functools.partial(dispatch, engine),
                engine.record_failure,
                gateway.clock,
            )
        )
        command = _start(argv, socket_path)
        stack.enter_context(clean_up_if_killed(client.url, token, run_id, directory, command.pid))
        _raise_file_limit()
        threading.Thread(
            target=server.serve_forever, args=(_SHUTDOWN_POLL_SECONDS,), daemon=True
        ).start()
        stack.callback(server.shutdown)
        exit_code = _wait(command)
        has_all_results = engine.close()
        gateway.delete_all_workspaces()
    return exit_code if has_all_results else EXIT_UNAVAILABLE


def _report(line: str) -> None:
    sys.stderr.write(f"accord docker: {escape_unprintable(line)}\n")


def _make_private_directory() -> tempfile.TemporaryDirectory[str]:
    is_short = len(tempfile.gettempdirb()) <= _MAX_TEMP_DIR_BYTES
    parent = None if is_short else "/tmp"  # noqa: S108 - the new directory is private
    return tempfile.TemporaryDirectory(
        prefix="accord-docker-", dir=parent, ignore_cleanup_errors=True
    )


def _start(argv: Sequence[str], socket_path: Path) -> subprocess.Popen[bytes]:
    env = {name: value for name, value in os.environ.items() if name not in _OTHER_ENGINE_VARIABLES}
    try:
        return subprocess.Popen(
            argv, env={**env, "DOCKER_HOST": f"unix://{socket_path}"}, close_fds=False
        )
    except OSError as error:
        raise CliError(
            f"Cannot run {argv[0]}: {error.strerror}. Install it, or check PATH."
        ) from error


def _raise_file_limit() -> None:
    """Each container takes several sockets."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError, OSError):  # macOS refuses its own hard limit
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


def _wait(command: subprocess.Popen[bytes]) -> int:
    """Pass signals on to the command until it ends, and return its exit code as a shell would."""

    def forward(number: int, _frame: object) -> None:
        if number != signal.SIGINT:
            command.send_signal(number)
            killer = threading.Timer(_KILL_DELAY_SECONDS, command.kill)
            killer.daemon = True
            killer.start()
        elif not _is_in_foreground():  # or else the terminal has sent it to both
            command.send_signal(number)

    numbers = [
        number for number in _FORWARDED_SIGNALS if signal.getsignal(number) != signal.SIG_IGN
    ]
    for number in numbers:
        signal.signal(number, forward)
    status = command.wait()
    for number in numbers:  # the user need not wait for the removal, which ``cleanup`` can finish
        signal.signal(number, signal.SIG_DFL)
    return status if status >= 0 else 128 - status


def _is_in_foreground() -> bool:
    try:
        with Path("/dev/tty").open("rb") as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False
