"""Handle SIGTERM, SIGINT and SIGHUP outside the signal handler.

A Python handler runs between any two lines of the main thread, possibly while it holds a lock that the
callback needs, and not at all while that thread is blocked on a lock. So the interpreter writes the signal
number to a pipe, and a separate thread reads it and runs the callback.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any, Self

SHUTDOWN_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class ShutdownSignalHandler:
    """Calls ``on_first`` for the first signal and ``on_repeat`` for later ones. Enter it from the main
    thread.
    """

    def __init__(
        self, on_first: Callable[[], None], on_repeat: Callable[[], None] = lambda: None
    ) -> None:
        self._on_first = on_first
        self._on_repeat = on_repeat
        self._first_signal: int | None = None
        self._previous_handlers: dict[signal.Signals, Any] = {}

    @property
    def is_planned_stop(self) -> bool:
        """True if the first signal was SIGTERM. Someone who presses Ctrl-C does not want to wait."""
        return self._first_signal == signal.SIGTERM

    def __enter__(self) -> Self:
        self._reader, self._writer = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(self._writer, False)
        self._previous_wakeup_fd = signal.set_wakeup_fd(self._writer)
        thread = threading.Thread(target=self._listen, name="signals", daemon=True)
        thread.start()
        for signum in SHUTDOWN_SIGNALS:
            self._previous_handlers[signum] = signal.signal(signum, _ignore)
        return self

    def __exit__(self, *_: object) -> None:
        for signum, handler in self._previous_handlers.items():
            signal.signal(signum, handler)
        signal.set_wakeup_fd(self._previous_wakeup_fd)
        os.close(self._writer)

    def _listen(self) -> None:
        while signum := os.read(self._reader, 1):
            if signum[0] not in SHUTDOWN_SIGNALS:  # handled elsewhere
                continue
            if self._first_signal is None:
                self._first_signal = signum[0]
                self._on_first()
            else:
                self._on_repeat()
        os.close(self._reader)


def _ignore(_number: int, _frame: FrameType | None) -> None:
    """Do nothing. Only signals that have a Python handler are written to the wakeup pipe."""
