"""One run of a service: its process, its output and its exit.

Each service runs in its own session, so that Ctrl-C reaches only Boot, which controls the shutdown order.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import re
import signal
import subprocess
import threading
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import IO

import msgspec

from accord.boot.pidfile import ProcessIdentity, identify_process
from accord.ports.clock import Clock
from accord.system import disk
from accord.system.logs import format_log_time

MAX_LINE_BYTES = 64 * 1024
_UWSGI_REQUEST_PATTERN = re.compile(
    rb"unable to add [^ =]+(?==)"
    rb"| line \d+\](?= during )"
    rb"|client disconnected\)(?= on request )"
    rb'| managing(?= "| request )'
)
"""Matches up to the point where uWSGI quotes a request, which may contain source code or a token:
in a buffer overflow, after a network error, and when it stops a busy worker.
"""


class RotatingLog:
    """A log file that rotates at ``max_bytes``: it becomes ``.1``, ``.1`` becomes ``.2``, and so on.

    Lines that cannot be written are dropped, and the next successful write reports how many.
    """

    def __init__(self, path: Path, max_bytes: int = 16 << 20, backup_count: int = 3) -> None:
        self._path = path
        self._max_bytes = max_bytes
        self._backup_count = backup_count
        self._lock = threading.Lock()
        self._file = path.open("ab", buffering=0)
        self._is_closed = False
        self._is_torn = False
        self._dropped_count = 0

    def write(self, line: bytes) -> None:
        """Append a line. The newline is added here. Never raises OSError."""
        with self._lock:
            if self._is_closed:
                return
            try:
                if self._dropped_count:
                    self._append(_describe_gap(line, self._dropped_count))
                    self._dropped_count = 0
                self._append(line)
            except OSError:
                self._dropped_count += 1

    def _append(self, line: bytes) -> None:
        if not self._file.closed and self._file.tell() + len(line) >= self._max_bytes:
            self._rotate()
        if self._file.closed:
            self._file = self._path.open("ab", buffering=0)
        data = line + b"\n"
        if self._is_torn:
            data = b"\n" + data
        space = disk.measure(self._file.fileno())
        # Only free bytes are checked, not free inodes, because appending creates no file.
        if space.free < space.floor:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._is_torn = self._file.write(data) < len(data)

    def _rotate(self) -> None:
        self._file.close()
        for number in range(self._backup_count - 1, 0, -1):
            older = self._backup_path(number)
            if older.exists():
                older.replace(self._backup_path(number + 1))
        self._path.replace(self._backup_path(1))

    def _backup_path(self, number: int) -> Path:
        return self._path.with_name(f"{self._path.name}.{number}")

    def close(self) -> None:
        """Close the file; later lines are dropped. Idempotent."""
        with self._lock:
            self._is_closed = True
            self._file.close()


def _describe_gap(next_line: bytes, count: int) -> bytes:
    entry = json.loads(next_line) if _is_json_object(next_line) else {}
    message = "Log lines were dropped, because the disk was full or failed"
    fields = {"level": "warning", "message": message, "action": "lines_dropped", "lines": count}
    return json.dumps(
        {"time": entry.get("time"), "service": entry.get("service"), **fields}
    ).encode()


def to_json_line(line: bytes, service: str, now: float) -> bytes:
    """Return the line unchanged if it is a JSON object, otherwise wrap it in one.

    >>> to_json_line(b'{"message": "hello"}', "gateway", 1.0)
    b'{"message": "hello"}'
    >>> to_json_line(b"ERROR or not", "gateway", 1.0)
    b'{"time": "1970-01-01T00:00:01.000000Z", "service": "gateway", "raw": "ERROR or not"}'
    """
    if _is_json_object(line):
        return line
    text = line.decode("utf-8", errors="replace")
    return json.dumps(
        {"time": format_log_time(now), "service": service, "raw": text}, ensure_ascii=False
    ).encode()


def _is_json_object(line: bytes) -> bool:
    try:
        return line.startswith(b"{") and isinstance(json.loads(line), dict)
    except ValueError:
        return False


def redact_line(line: bytes) -> bytes:
    """Remove user data from a message of uWSGI. Other lines are returned unchanged.

    >>> redact_line(b"[WARNING] unable to add QUERY_STRING=code=print(1) to uwsgi packet")
    b'[WARNING] unable to add QUERY_STRING'
    >>> redact_line(b"write(): Broken pipe [core/writer.c line 306] during GET /execute?code=1 (::1)")
    b'write(): Broken pipe [core/writer.c line 306]'
    >>> redact_line(b'worker 1 (pid: 7) core 0 is managing "GET /execute?code=1" for ::1')
    b'worker 1 (pid: 7) core 0 is managing'
    >>> redact_line(b"ready")
    b'ready'
    """
    match = None if line.startswith(b"{") else _UWSGI_REQUEST_PATTERN.search(line)
    return line[: match.end()] if match else line


def copy_output(
    stream: IO[bytes], write: Callable[[bytes], None], service: str, clock: Clock
) -> None:
    """Pass a service's output to ``write`` until EOF, redacted and as JSON lines."""
    skip_rest = False
    while line := stream.readline(MAX_LINE_BYTES):
        is_complete = line.endswith(b"\n")
        if skip_rest:  # the rest of a redacted line longer than one read
            skip_rest = not is_complete
            continue
        text = line.rstrip(b"\r\n")
        if text:
            redacted = redact_line(text)
            skip_rest = redacted != text and not is_complete
            write(to_json_line(redacted, service, clock.now()))


BOOT_PID_ENV_VAR = "ACCORD_BOOT_PID"
"""The environment variable that passes Boot's pid to a child, which exits when Boot does (see
``entrypoints.serve``).
"""


DRAIN_SIGNAL = signal.SIGUSR2
"""Tells a service to finish its requests and then exit. SIGTERM cannot mean that: the kernel sends it when
Boot dies, and then the services on which those requests wait stop too.
"""


class ServiceProcess:
    """A running service. Other threads call ``log`` with each line of its output, and ``on_exit`` once."""

    def __init__(
        self,
        service: ServiceSpec,
        log: Callable[[bytes], None],
        clock: Clock,
        on_exit: Callable[[], None],
    ) -> None:
        self._service = service
        self._log = log
        self._clock = clock
        self._on_exit = on_exit
        self._has_exited = False
        self._popen = _spawn(service)
        self.identity = self._identify()
        self._output_thread = self._start_thread("output", self._copy_output)
        self._waiter = self._start_thread("wait", self._reap)

    def _identify(self) -> ProcessIdentity:
        identity = identify_process(self._popen.pid)
        # A child that has already exited is still our zombie, so its pid cannot have been reused.
        return identity or ProcessIdentity(pid=self._popen.pid, start=0, boot="")

    def _start_thread(self, role: str, target: Callable[[], None]) -> threading.Thread:
        name = f"{self._service.name}-{role}"
        thread = threading.Thread(target=target, name=name, daemon=True)
        thread.start()
        return thread

    def _copy_output(self) -> None:
        if self._popen.stdout:
            with self._popen.stdout as stream:
                copy_output(stream, self._log, self._service.name, self._clock)

    def _reap(self) -> None:
        os.waitid(os.P_PID, self._popen.pid, os.WEXITED | os.WNOWAIT)
        self._kill_group()  # before reaping frees the pid, which is also the group id
        self._popen.wait()
        self._output_thread.join(timeout=2.0)
        self._has_exited = True
        self._on_exit()

    def _kill_group(self) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._popen.pid, signal.SIGKILL)

    @property
    def has_exited(self) -> bool:
        """True once the process and its process group are gone."""
        return self._has_exited

    @property
    def exit_description(self) -> str:
        """The exit code or signal, in human-readable form."""
        code = self._popen.returncode
        if code is None:
            return "still running"
        if code >= 0:
            return f"exit code {code}"
        try:
            return f"signal {signal.Signals(-code).name}"
        except ValueError:  # real-time signals have no name
            return f"signal {-code}"

    def kill(self) -> None:
        if not self._has_exited:
            self.send_signal(signal.SIGKILL)

    def send_signal(self, signum: signal.Signals) -> None:
        # Only the waiter thread reaps, so the pid is valid until it sets the return code.
        if self._popen.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._popen.pid, signum)

    def join(self) -> None:
        self._waiter.join()


def _spawn(service: ServiceSpec) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        service.argv,
        env={**service.env, BOOT_PID_ENV_VAR: str(os.getpid())},
        cwd=service.cwd,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
        umask=0o077,  # everything that services write is private
    )


def _noop() -> None:
    return None


class ServiceSpec(msgspec.Struct, frozen=True, kw_only=True):
    """How to start, probe and stop one service of a node."""

    name: str
    argv: tuple[str, ...]
    env: Mapping[str, str]
    """The complete environment of the process."""
    cwd: Path
    ready: Callable[[], bool]
    """Readiness probe. Never raises, and returns within a few seconds."""
    healthy: Callable[[], bool] | None = None
    """Liveness probe. If None, the service is healthy as long as its process runs."""
    prepare: Callable[[], None] = _noop
    """Called before each start."""
    depends_on: tuple[str, ...] = ()
    """Services that must be ready before this service's first start."""
    failure_action: str = ""
    """If the ``action`` field of a log line has this value, the service is running but cannot do
    its work. Boot then shows the operator the reason from that line.
    """
    stall_timeout: float = 60.0
    """Seconds without progress after which a start is aborted. Infinite if it may wait for other nodes."""
    stop_timeout: float = 15.0
    """Seconds from SIGTERM to SIGKILL."""
    urgent_signal: signal.Signals = signal.SIGTERM
    """The signal for a stop that is not planned, as after Ctrl-C."""
    drain_timeout: float = 0.0
    """Seconds from ``DRAIN_SIGNAL`` to SIGKILL in a planned stop. If 0, the service gets SIGTERM instead."""
    before_drain: Callable[[], None] = _noop
    """Called before ``DRAIN_SIGNAL`` is sent. Never raises."""
