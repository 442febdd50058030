"""Tells a slow start from a stalled one, and finds the cause of a failed start in a service's output."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from accord.ports.clock import Clock

MIN_PROGRESS_CPU_SECONDS = 0.1
"""Less CPU time than this is not progress, because the timers of a hung process also use some."""
RECENT_OUTPUT_LINES = 100
"""The number of lines at the end of a service's output in which the cause of a failure is sought."""
_QUOTED_LINES = 3
_MAX_CAUSE_CHARS = 1000
_TRACEBACK_HEADER = "Traceback (most recent call last):"


class ProgressMonitor:
    """Observes a starting process and its descendants.

    They make progress while they use CPU time, or wait for a CPU or a disk. Elapsed time alone says nothing
    about them: a busy machine can stretch a start from two seconds to minutes.
    """

    def __init__(self, pid: int, clock: Clock) -> None:
        self._pid = pid
        self._clock = clock
        self._last_progress_at = clock.monotonic()
        self._cpu_seconds_at_last_progress = 0.0

    def measure_stall(self) -> float:
        """Sample the processes, and return the seconds since a sample last showed progress."""
        cpu_seconds, is_busy = _sample_process_tree(self._pid)
        now = self._clock.monotonic()
        # The total falls when a descendant leaves the tree, which is progress too.
        change = abs(cpu_seconds - self._cpu_seconds_at_last_progress)
        if is_busy or change >= MIN_PROGRESS_CPU_SECONDS:
            self._last_progress_at = now
            self._cpu_seconds_at_last_progress = cpu_seconds
        return now - self._last_progress_at


def _sample_process_tree(pid: int) -> tuple[float, bool]:
    """Return the CPU seconds of a process and its descendants, and whether any wants a CPU or a disk."""
    import psutil  # slow to import, and a quick ``accord up`` never gets here

    try:
        root = psutil.Process(pid)
        processes = [root, *root.children(recursive=True)]
    except psutil.NoSuchProcess:
        return 0.0, False
    cpu_seconds = 0.0
    is_busy = False
    for process in processes:
        with contextlib.suppress(psutil.Error):  # the process has just exited
            times = process.cpu_times()
            cpu_seconds += times.user + times.system + times.children_user + times.children_system
            if process.status() in (psutil.STATUS_RUNNING, psutil.STATUS_DISK_SLEEP):
                is_busy = True
    return cpu_seconds, is_busy


def find_failure_cause(log_lines: Iterable[bytes], *, has_exited: bool = True) -> str:
    """Return one line that explains why a service fails, or an empty string if its output has no hint.

    ``log_lines`` are the last lines of its log, oldest first. The cause is the last error or
    uncaught exception. If there is none, it is the last warnings and, if the service has exited,
    the last unstructured lines. The unstructured lines of a running service are usually just a
    banner.
    """
    error = ""
    hints: list[str] = []
    is_in_traceback = False
    for entry in map(_parse_log_line, log_lines):
        level = entry.get("level")
        raw = str(entry.get("raw", ""))
        if level in ("error", "critical"):
            error = _describe_entry(entry)
        elif level == "warning":
            hints.append(_describe_entry(entry))
        elif raw == _TRACEBACK_HEADER:
            is_in_traceback = True
        elif raw and not raw.startswith(" "):  # indented lines are stack frames
            if has_exited:
                hints.append(raw)
            if is_in_traceback:
                error = raw
            is_in_traceback = False

    cause = error or "; ".join(dict.fromkeys(hints[-_QUOTED_LINES:]))
    return " ".join(cause.split())[:_MAX_CAUSE_CHARS].rstrip(".")


def read_failure_cause(log_file: Path) -> str:
    """Return one line from the end of a log file that explains why its service failed.

    Return an empty string if it is unreadable.
    """
    try:
        return find_failure_cause(log_file.read_bytes().splitlines()[-RECENT_OUTPUT_LINES:])
    except OSError:
        return ""


def _parse_log_line(line: bytes) -> Mapping[str, Any]:
    try:
        entry = json.loads(line)
    except ValueError:
        entry = None
    return entry if isinstance(entry, dict) else {"raw": line.decode(errors="replace")}


def _describe_entry(entry: Mapping[str, Any]) -> str:
    exception = str(entry.get("exception", "")).rpartition("\n")[2]
    parts = [entry.get(name) for name in ("message", "reason", "error", "raw")]
    return ": ".join(str(part) for part in (*parts, exception) if part)
