"""One run of a service: a process in a session of its own, its output, its end.

The session keeps a terminal's Ctrl-C from it, since Boot decides in which order things stop.
"""

from __future__ import annotations

import contextlib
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

from accord.boot.pidfile import Identity, identify
from accord.ports.clock import Clock

LARGEST_LINE = 64 * 1024
_SPILT = re.compile(rb"(unable to add [A-Z0-9_]+)=")
"""uWSGI prints variables that do not fit into its packet. They may be a program or a token."""


class RotatingLog:
    """A log of bounded size: beyond ``size`` bytes it becomes ``.1``, ``.1`` becomes ``.2``."""

    def __init__(self, path: Path, size: int = 16 << 20, keep: int = 3) -> None:
        self._path = path
        self._size = size
        self._keep = keep
        self._lock = threading.Lock()
        self._file = path.open("ab", buffering=0)

    def write(self, line: bytes) -> None:
        """Append a line, given without its end."""
        with self._lock:
            if self._file.closed:
                return
            if self._file.tell() + len(line) >= self._size:
                self._rotate()
            self._file.write(line + b"\n")

    def _rotate(self) -> None:
        self._file.close()
        for number in range(self._keep - 1, 0, -1):
            older = self._numbered(number)
            if older.exists():
                older.replace(self._numbered(number + 1))
        self._path.replace(self._numbered(1))
        self._file = self._path.open("ab", buffering=0)

    def _numbered(self, number: int) -> Path:
        return self._path.with_name(f"{self._path.name}.{number}")

    def close(self) -> None:
        """Close the file; later lines are dropped. May be called twice."""
        with self._lock:
            self._file.close()


def as_json(line: bytes, service: str, now: float) -> bytes:
    """Return the line itself where it is a JSON object, else one that holds it.

    >>> as_json(b'{"message": "hello"}', "gateway", 1.0)
    b'{"message": "hello"}'
    >>> as_json(b"ERROR or not", "gateway", 1.0)
    b'{"time": 1.0, "service": "gateway", "raw": "ERROR or not"}'
    """
    if _is_json_object(line):
        return line
    text = line.decode("utf-8", errors="replace")
    return json.dumps({"time": now, "service": service, "raw": text}, ensure_ascii=False).encode()


def _is_json_object(line: bytes) -> bool:
    try:
        return line.startswith(b"{") and isinstance(json.loads(line), dict)
    except ValueError:
        return False


def withhold(line: bytes) -> bytes:
    """Return the line without what a user sent, where it holds such.

    >>> withhold(b"[WARNING] unable to add QUERY_STRING=code=print(1) to uwsgi packet")
    b'[WARNING] unable to add QUERY_STRING'
    >>> withhold(b"ready")
    b'ready'
    """
    found = _SPILT.search(line)
    return line[: found.end(1)] if found and not line.startswith(b"{") else line


def pump(stream: IO[bytes], log: RotatingLog, service: str, clock: Clock) -> None:
    """Copy what a service prints until it ends: JSON lines as they are, others wrapped."""
    withheld = False
    while line := stream.readline(LARGEST_LINE):
        ended = line.endswith(b"\n")
        if withheld:  # the rest of a line that was too long to be read at once
            withheld = not ended
            continue
        text = line.rstrip(b"\r\n")
        if text:
            kept = withhold(text)
            withheld = kept != text and not ended
            log.write(as_json(kept, service, round(clock.now(), 6)))


PARENT = "ACCORD_BOOT_PID"
"""In a child's environment: Boot's pid. The child ends itself when Boot does (see cli.serve)."""


class Process:
    """A running service. ``on_end`` is called from another thread, once."""

    def __init__(
        self, service: Service, log: RotatingLog, clock: Clock, on_end: Callable[[], None]
    ) -> None:
        self._service = service
        self._log = log
        self._clock = clock
        self._on_end = on_end
        self._ended = False
        self._popen = _spawn(service)
        self.identity = self._identify()
        self._pump = self._thread("output", self._copy)
        self._waiter = self._thread("wait", self._wait)

    def _identify(self) -> Identity:
        found = identify(self._popen.pid)
        # a child that has ended already is still a zombie of ours, so its pid is not another's
        return found or Identity(pid=self._popen.pid, start=0, boot="")

    def _thread(self, role: str, target: Callable[[], None]) -> threading.Thread:
        name = f"{self._service.name}-{role}"
        thread = threading.Thread(target=target, name=name, daemon=True)
        thread.start()
        return thread

    def _copy(self) -> None:
        if self._popen.stdout:
            with self._popen.stdout as stream:
                pump(stream, self._log, self._service.name, self._clock)

    def _wait(self) -> None:
        os.waitid(os.P_PID, self._popen.pid, os.WEXITED | os.WNOWAIT)
        self._kill_group()  # before the pid, which is the group's name, is freed
        self._popen.wait()
        self._pump.join(timeout=2.0)
        self._ended = True
        self._on_end()

    def _kill_group(self) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._popen.pid, signal.SIGKILL)

    @property
    def ended(self) -> bool:
        """True if it and its process group are gone."""
        return self._ended

    @property
    def how(self) -> str:
        """The way it ended, for a person to read."""
        code = self._popen.returncode
        if code is None:
            return "still runs"
        return f"exit code {code}" if code >= 0 else f"signal {signal.Signals(-code).name}"

    def terminate(self) -> None:
        self._signal(signal.SIGTERM)

    def kill(self) -> None:
        if not self._ended:
            self._signal(signal.SIGKILL)

    def _signal(self, number: signal.Signals) -> None:
        # the waiter alone reaps, so until it says so the pid is this process's
        if self._popen.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._popen.pid, number)

    def join(self) -> None:
        self._waiter.join()


def _spawn(service: Service) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        service.argv,
        env={**service.env, PARENT: str(os.getpid())},
        cwd=service.cwd,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
        umask=0o077,  # all that services write is the platform's alone
    )


def _nothing() -> None:
    return None


class Service(msgspec.Struct, frozen=True, kw_only=True):
    """One service of a node."""

    name: str
    argv: tuple[str, ...]
    env: Mapping[str, str]
    """The whole environment of its process."""
    cwd: Path
    ready: Callable[[], bool]
    """True if it does its work. Never raises, answers within a few seconds."""
    healthy: Callable[[], bool] | None = None
    """True if it still does, asked while it runs; None: it is enough that it lives."""
    prepare: Callable[[], None] = _nothing
    """Called before each start."""
    needs: tuple[str, ...] = ()
    """Services that must be ready before its first start."""
    start_timeout: float = 60.0
    """Seconds after which a start is given up. Infinite where it may wait for other nodes."""
    stop_timeout: float = 15.0
    """Seconds from SIGTERM to SIGKILL."""
