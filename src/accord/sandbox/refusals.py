"""Tells a user why their program could not reach a host. The program itself sees only an error code."""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from typing import Any

from accord.ports.sandbox import CommandResult, LapStarter, OutputSink

_MAX_REFUSALS = 10


class RefusalLog:
    """The first few distinct refusals of a ``Router``. Any thread may add to it, and one may read it."""

    def __init__(self) -> None:
        self._reasons: dict[str, None] = {}
        self._taken_count = 0

    def add(self, refusal: Exception) -> None:
        if len(self._reasons) < _MAX_REFUSALS:
            self._reasons[str(refusal)] = None

    def take_lines(self) -> bytes:
        """Return a line for each refusal that has not been returned yet."""
        reasons = [*self._reasons][self._taken_count :]
        self._taken_count += len(reasons)
        return "".join(f"Accord: a connection was refused. {text}\n" for text in reasons).encode()

    def clear(self) -> None:
        self._reasons = {}
        self._taken_count = 0


class RefusalWriter:
    """Adds the refusals of one command to its stderr, between the program's lines. Thread-safe."""

    def __init__(self, refusals: RefusalLog, stderr: OutputSink) -> None:
        refusals.clear()
        self._refusals = refusals
        self._stderr = stderr
        self._lock = threading.Lock()
        self._is_at_line_start = True

    def write(self, data: bytes, *, may_insert: bool = True) -> None:
        """Pass on the program's output. A refusal precedes the error message that it causes."""
        with self._lock:
            # Inside a line, it could split a character, or a secret that would then not be masked.
            lines = self._refusals.take_lines() if may_insert and self._is_at_line_start else b""
            self._stderr(lines + data)
            self._is_at_line_start = data.endswith(b"\n")

    def finish_task(self) -> None:
        """Write the remaining refusals, and start afresh."""
        with self._lock:
            if lines := self._refusals.take_lines():
                self._stderr(lines if self._is_at_line_start else b"\n" + lines)
            self._refusals.clear()
            self._is_at_line_start = True

    def watch_laps(self, on_running: Callable[[LapStarter], None], start_lap: LapStarter) -> None:
        """Call a command's ``on_running``, so that each task of a warm worker gets its own refusals."""
        on_running(partial(self._start_lap, start_lap))

    def _start_lap(self, start_lap: LapStarter, *args: Any, **options: Any) -> CommandResult | None:
        usage = start_lap(*args, **options)
        if usage is not None:  # otherwise the command has ended
            self.finish_task()
        return usage
