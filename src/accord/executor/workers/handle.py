"""The executor's end of a slot worker."""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from multiprocessing.connection import Pipe

from accord.executor.workers.launcher import WorkerLauncher
from accord.executor.workers.messages import (
    Borrow,
    Connections,
    GiveBack,
    Interrupt,
    Loan,
    StopWarmWorker,
    receive,
    send,
)

STOP_TIMEOUT_SECONDS = 75.0
"""A worker that has not ended a stopped work by then is killed. It gives up on a sandbox sooner."""


class WorkerHandle:
    """Starts a worker. Raises SandboxError or OSError. Only its slot's thread may use ``work``."""

    def __init__(self, launcher: WorkerLauncher, slot: int) -> None:
        ours, theirs = zip(*(Pipe() for _ in Connections._fields), strict=True)
        self._connections = Connections(*ours)
        try:
            self._process = launcher.launch(slot, Connections(*theirs))
        except BaseException:
            self._connections.close()
            raise
        os.set_blocking(self._connections.interrupts.fileno(), False)
        self.work = self._connections.work
        self.sequence = 0
        """Of the current or last work."""
        self._interrupt_lock = threading.Lock()
        self._loan_lock = threading.Lock()
        self._deadline: threading.Timer | None = None

    def interrupt(self, message: Interrupt) -> None:
        """Send an interrupt for the current work. Never blocks."""
        with self._interrupt_lock:
            try:
                self._connections.interrupts.send(message)
            except OSError:  # it is dead, or has not read its interrupts for a long time
                self._process.kill()
            if message.reason is not None and self._deadline is None:
                self._deadline = threading.Timer(STOP_TIMEOUT_SECONDS, self._process.kill)
                self._deadline.daemon = True
                self._deadline.start()

    def end_work(self) -> None:
        """Note that the work is over. No interrupt may follow until the next one."""
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def stop_warm_worker(self) -> bool:
        """Kill the program that the last work left alive. Return False if that cannot be confirmed."""
        with suppress(EOFError, OSError):
            send(self.work, StopWarmWorker())
            return self.work.poll(STOP_TIMEOUT_SECONDS) and bool(receive(self.work).value)
        return False

    def request_loan(self, request: Borrow | GiveBack) -> Loan:
        """Borrow or return test cases. A dead worker has none; its own slot reports the failure."""
        with self._loan_lock, suppress(EOFError, OSError):
            self._connections.loans.send(request)
            loan: Loan = self._connections.loans.recv()
            return loan
        return Loan()

    def close(self, *, kill: bool = False) -> None:
        """End the worker, and wait until its sandboxes are gone. Without ``kill``, it must be idle."""
        self.end_work()
        if kill:
            self._process.kill()
        with self._interrupt_lock, self._loan_lock:
            self._connections.close()
        self._process.reap()
