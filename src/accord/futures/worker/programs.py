"""Notices that a function call uses another process, whose accesses Python cannot observe."""

from __future__ import annotations

import os
import sys
from typing import Any

_START_EVENTS = frozenset(
    {"os.fork", "os.forkpty", "os.posix_spawn", "os.system", "subprocess.Popen"}
)


class ProgramWatcher:
    """Watches the children of this process."""

    def __init__(self) -> None:
        self._is_in_use = False
        self._child_usage = _measure_children()
        sys.addaudithook(self._audit)

    def _audit(self, event: str, _: tuple[Any, ...]) -> None:
        if event in _START_EVENTS:
            self._is_in_use = True

    def collect(self) -> bool:
        """Return whether a child process has run since the last ``collect``."""
        # C code starts programs without an audit event. They are either still there, or were accounted.
        usage = _measure_children()
        has_children = _has_children()
        has_run = self._is_in_use or has_children or usage != self._child_usage

        self._is_in_use = has_children  # the next call may talk to them
        self._child_usage = usage
        return has_run


def _measure_children() -> tuple[float, ...]:
    import resource  # Windows, where the client may run, lacks it

    return resource.getrusage(resource.RUSAGE_CHILDREN)


def _has_children() -> bool:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True
