"""Runs the daemon, beside the user's command or until it is stopped."""

from __future__ import annotations

import contextlib
import functools
import os
import queue
import resource
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO

from accord.apps.docker.cleanup import clean_up_if_killed
from accord.apps.docker.config import Options
from accord.apps.docker.endpoints import dispatch, record_own_failure
from accord.apps.docker.engine import Engine
from accord.apps.docker.errors import describe_own_failure
from accord.apps.docker.gateway import Gateway
from accord.apps.docker.host_ports import HostPorts
from accord.apps.docker.records import Recorder, Subject
from accord.apps.docker.server import Server
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.output import escape_unprintable
from accord.client import Client
from accord.client.http.transport import new_idempotency_key
from accord.client.workspaces import WorkspaceClient
from accord.system.clock import SystemClock

_OTHER_ENGINE_VARIABLES = ("DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH")
_MAX_TEMP_DIR_BYTES = 60
"""The path of a Unix socket has at most 104 bytes on some systems."""
_HANDLED_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_KILL_DELAY_SECONDS = 10.0
_SHUTDOWN_POLL_SECONDS = 0.1
_GIL_SWITCH_INTERVAL_SECONDS = 0.5
"""Each thread that waits for the GIL wakes up this often. At Python's default of 5 ms, the threads of a
thousand containers leave no CPU time for work. None of them computes for long.
"""


def run_daemon(argv: Sequence[str], client: Client, token: str | None, options: Options) -> int:
    """Serve until the command ends, or without one until a signal arrives. Return the exit code."""
    workspaces = WorkspaceClient(client)
    workspaces.list_all()  # a wrong token fails here, and not in the harness's log
    run_id = new_idempotency_key()
    clock = SystemClock()
    gateway = Gateway(workspaces, run_id, clock)
    user = _Command(argv) if argv else _OutsideClients()
    host_ports = _choose_host_ports(options, client.url)

    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(_make_private_directory()))
        socket_path = (options.socket_path or directory / "docker.sock").absolute()
        records_path = (options.records_path or Path(f"{socket_path}.jsonl")).absolute()
        records = stack.enter_context(_open_records(records_path))
        recorder = Recorder(records, clock, _report, user.end, fails_fast=options.fails_fast)
        threading.excepthook = functools.partial(_record_thread_failure, recorder)

        engine = Engine(gateway, options, directory, recorder, host_ports, _report)
        server = stack.enter_context(_listen(socket_path, engine))
        variables = {
            "DOCKER_HOST": f"unix://{socket_path}",
            "ACCORD_DOCKER_RECORDS": str(records_path),
        }
        with _handle_signals(user):
            pid = user.start(variables)
            stack.enter_context(clean_up_if_killed(client.url, token, run_id, directory, pid))
            _raise_file_limit()
            sys.setswitchinterval(_GIL_SWITCH_INTERVAL_SECONDS)
            threading.Thread(
                target=server.serve_forever, args=(_SHUTDOWN_POLL_SECONDS,), daemon=True
            ).start()
            stack.callback(server.shutdown)
            exit_code = user.wait()

        engine.close()
        gateway.delete_all_workspaces()
    return recorder.conclude(exit_code)


def _choose_host_ports(options: Options, server_url: str) -> HostPorts:
    """Raises CliError if a port that is named on its own can never be reached."""
    host_ports = HostPorts(frozenset().union(*options.forwarded_ports), server_url, _report)
    for ports in options.forwarded_ports:
        if len(ports) == 1 and host_ports.is_protected(ports[0]):
            raise CliError(
                f"Port {ports[0]} belongs to an Accord server or to a container, and cannot be forwarded.",
                EXIT_USAGE,
            )
    return host_ports


def _record_thread_failure(recorder: Recorder, failure: threading.ExceptHookArgs) -> None:
    """Record the end of a thread that belongs to no container."""
    cause = describe_own_failure(failure.exc_value or failure.exc_type())
    recorder.record_failure(Subject(), cause, "infrastructure")


def _report(line: str) -> None:
    with contextlib.suppress(OSError):  # a closed terminal must not keep a record from its file
        sys.stderr.write(f"accord docker: {escape_unprintable(line)}\n")


def _make_private_directory() -> tempfile.TemporaryDirectory[str]:
    is_short = len(tempfile.gettempdirb()) <= _MAX_TEMP_DIR_BYTES
    parent = None if is_short else "/tmp"  # noqa: S108 - the new directory is private
    return tempfile.TemporaryDirectory(
        prefix="accord-docker-", dir=parent, ignore_cleanup_errors=True
    )


def _open_records(path: Path) -> IO[bytes]:
    try:
        return path.open("ab", buffering=0)
    except OSError as error:
        raise CliError(
            f"Cannot write {path}: {error.strerror}. Choose another path for it or for the socket."
        ) from error


@contextlib.contextmanager
def _listen(path: Path, engine: Engine) -> Iterator[Server]:
    """Yield a server whose socket only this account can open."""
    _remove_stale_socket(path)

    # With a later chmod, another account could connect first.
    umask = os.umask(0o177)
    try:
        server = Server(
            path,
            functools.partial(dispatch, engine),
            functools.partial(record_own_failure, engine),
            engine.clock,
        )
    except OSError as error:
        raise CliError(
            f"Cannot listen at {path}: {error.strerror or error}. Choose another --socket."
        ) from error
    finally:
        os.umask(umask)

    with server:
        try:
            yield server
        finally:
            path.unlink(missing_ok=True)


def _remove_stale_socket(path: Path) -> None:
    """Delete what a killed run has left. Anything else at the path makes listening fail, and says why."""
    with socket.socket(socket.AF_UNIX) as probe, contextlib.suppress(OSError):
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            if path.is_socket():
                path.unlink()


def _raise_file_limit() -> None:
    """Each container takes several sockets."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError, OSError):  # macOS refuses its own hard limit
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


@contextlib.contextmanager
def _handle_signals(user: _Command | _OutsideClients) -> Iterator[None]:
    numbers = [number for number in _HANDLED_SIGNALS if signal.getsignal(number) != signal.SIG_IGN]
    for number in numbers:
        signal.signal(number, lambda received, _frame: user.end(received))
    try:
        yield
    finally:
        for number in numbers:  # nobody need wait for the removal, which ``cleanup`` can finish
            signal.signal(number, signal.SIG_DFL)


class _Command:
    """The program that uses the daemon."""

    def __init__(self, argv: Sequence[str]) -> None:
        self._argv = argv
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, variables: Mapping[str, str]) -> int:
        """Return its pid."""
        env = {
            name: value for name, value in os.environ.items() if name not in _OTHER_ENGINE_VARIABLES
        }
        try:
            self._process = subprocess.Popen(self._argv, env={**env, **variables}, close_fds=False)
        except OSError as error:
            raise CliError(
                f"Cannot run {self._argv[0]}: {error.strerror}. Install it, or check PATH."
            ) from error
        return self._process.pid

    def end(self, number: int = signal.SIGTERM) -> None:
        """Pass a signal on. It is killed if it outlasts any but SIGINT."""
        if (process := self._process) is None:
            raise KeyboardInterrupt

        if number != signal.SIGINT:
            process.send_signal(number)
            killer = threading.Timer(_KILL_DELAY_SECONDS, process.kill)
            killer.daemon = True
            try:
                killer.start()
            except RuntimeError:  # no thread can start
                process.kill()
        elif not _is_in_foreground():  # or else the terminal has sent it to both
            process.send_signal(number)

    def wait(self) -> int:
        """Return its exit code, as a shell would."""
        status = self._process.wait() if self._process else 0
        return status if status >= 0 else 128 - status


class _OutsideClients:
    """The programs that use a named socket. It has the methods of ``_Command``."""

    def __init__(self) -> None:
        self._signals: queue.SimpleQueue[int] = queue.SimpleQueue()
        """Unlike an event, it is safe in a signal handler."""

    def start(self, variables: Mapping[str, str]) -> None:
        assignments = (f"{name}={shlex.quote(value)}" for name, value in variables.items())
        sys.stdout.write(f"export {' '.join(assignments)}\n")
        sys.stdout.flush()

    def end(self, number: int = signal.SIGTERM) -> None:
        self._signals.put(number)

    def wait(self) -> int:
        self._signals.get()
        return 0


def _is_in_foreground() -> bool:
    try:
        with Path("/dev/tty").open("rb") as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False
