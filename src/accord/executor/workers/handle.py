"""The object through which the executor controls one worker process."""

from __future__ import annotations

import os
import select
import socket
import struct
import threading
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from typing import Any

from accord.executor.workers.launcher import WorkerLauncher
from accord.executor.workers.messages import (
    Borrow,
    GiveBack,
    Interrupt,
    Loan,
    StopIdlePrograms,
    WorkerSockets,
)

STOP_TIMEOUT_SECONDS = 75.0
"""A worker is killed if it takes longer than this to end a stopped run. Its own timeout for
emptying a sandbox is shorter.
"""
RESPONSE_TIMEOUT_SECONDS = 15
"""A worker counts as hung if it leaves a ping or a message unanswered for this long."""
_PING_INTERVAL_MS = 2000
_PING = Borrow(sequence=-1, slots=0)
"""A request that only checks that the worker responds. No work item has this sequence number, so the
worker hands out no test cases.
"""


class WorkerHandle:
    """Starts a worker. Raises SandboxError or OSError. Only its slot's thread may use ``work``."""

    def __init__(self, launcher: WorkerLauncher, slot: int) -> None:
        ours, theirs = zip(*(Pipe() for _ in WorkerSockets._fields), strict=True)
        self._connections = WorkerSockets(*ours)
        try:
            self._process = launcher.launch(slot, WorkerSockets(*theirs))
        except BaseException:
            self._connections.close()
            raise
        os.set_blocking(self._connections.interrupts.fileno(), False)
        self.work = self._connections.work
        for connection in (self.work, self._connections.loans):
            _set_timeouts(connection)
        self._work_poll = select.poll()
        self._work_poll.register(self.work, select.POLLIN)
        self._is_hung = False
        self.sequence = 0
        """The sequence number of the worker's current or last work item."""
        self._interrupt_lock = threading.Lock()
        self._loan_lock = threading.Lock()
        self._deadline: threading.Timer | None = None

    def receive(self) -> Any:
        """Return the next message on ``work``. Raises EOFError or OSError if the worker dies or hangs."""
        while not self._work_poll.poll(_PING_INTERVAL_MS):
            self.request_loan(_PING)
            if self._is_hung:
                raise TimeoutError("it does not respond")
        return self.work.recv()

    def interrupt(self, message: Interrupt) -> None:
        """Send an interrupt for the current work. Never blocks."""
        with self._interrupt_lock:
            try:
                self._connections.interrupts.send(message)
            except OSError:  # the worker is dead, or has not read its interrupts for a long time
                self._process.kill()
            if message.reason is not None:
                self._start_deadline()

    def _start_deadline(self) -> None:
        if self._deadline is None:
            self._deadline = threading.Timer(STOP_TIMEOUT_SECONDS, self._process.kill)
            self._deadline.daemon = True
            self._deadline.start()

    def end_work(self) -> None:
        """Record that the current work item is over. No interrupt may be sent until the next item starts."""
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def stop_idle_programs(self) -> bool:
        """Kill the program that the last work left alive. Return False if that cannot be confirmed."""
        with suppress(EOFError, OSError):
            self.work.send(StopIdlePrograms())
            self._start_deadline()
            is_stopped = bool(self.receive().value)
            self.end_work()
            return is_stopped
        return False

    def request_loan(self, request: Borrow | GiveBack) -> Loan:
        """Ask this worker for test cases to run on another slot, or return their results.

        A dead worker yields an empty ``Loan``, and its own slot reports the failure.
        """
        with self._loan_lock, suppress(EOFError, OSError):
            try:
                # A late response would be mistaken for the response to this request.
                if not self._is_hung:
                    self._connections.loans.send(request)
                    loan: Loan = self._connections.loans.recv()
                    return loan
            except BlockingIOError:
                self._is_hung = True
                self._process.kill()
        return Loan()

    def close(self, *, kill: bool = False) -> None:
        """End the worker, and wait until its sandboxes are gone. Without ``kill``, it must be idle."""
        self.end_work()
        if kill:
            self._process.kill()
        with self._interrupt_lock, self._loan_lock:
            self._connections.close()
        self._process.reap()


def _set_timeouts(connection: Connection) -> None:
    """Make reads and writes raise BlockingIOError if the worker hangs. They restart after a SIGSTOP."""
    timeout = struct.pack("ll", RESPONSE_TIMEOUT_SECONDS, 0)
    with socket.socket(fileno=os.dup(connection.fileno())) as end:
        end.setblocking(True)
        for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
            end.setsockopt(socket.SOL_SOCKET, option, timeout)
