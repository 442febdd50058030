"""Starts each slot's worker by forking a zygote that has already loaded the workers' code."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from multiprocessing import reduction
from multiprocessing.connection import Connection, Pipe
from typing import Protocol

from accord.core.model.errors import SandboxError
from accord.executor.workers.messages import WorkerSetup, WorkerSockets
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system import syscalls
from accord.system.syscalls import wait_for_exit

_EXIT_TIMEOUT_SECONDS = 10.0
"""How long to wait for a worker to destroy its pooled sandboxes, and again for it to die if it has
to be killed.
"""
_ZYGOTE_TIMEOUT_SECONDS = 120.0
"""The timeout for the zygote's first response. The zygote responds within a second, but
an overloaded machine takes much longer to start it.
"""
_FORK_TIMEOUT_SECONDS = 15.0
"""The timeout for a fork, once the zygote has responded before."""
_ZYGOTE_MAIN = (
    "import gc, sys; gc.disable(); sys.path[:] = sys.argv[2:]; "
    "from accord.executor.workers.zygote import main; main(int(sys.argv[1]))"
)
"""The zygote's startup code.

It disables garbage collection, which would leave gaps in the zygote's memory pages. Each worker
would allocate in those gaps, and so get private copies of pages that could be shared.
"""


class WorkerProcess(Protocol):
    """A started worker."""

    def kill(self) -> None:
        """End the worker without waiting. Thread-safe, and harmless after ``reap``."""

    def reap(self) -> None:
        """Once the worker's connections are closed, wait until it and its sandboxes are gone. Call once."""


class WorkerLauncher(Protocol):
    """Starts the workers of one executor."""

    def warm_up(self) -> None:
        """Begin any preparation that does not need the setup. Does not block."""

    def configure(self, setup: WorkerSetup) -> None:
        """Provide the settings that all workers share. Call this once, before ``launch``."""

    def launch(self, slot: int, connections: WorkerSockets) -> WorkerProcess:
        """Start a worker, and hand it these ends of the socket pairs.

        Thread-safe. Raises SandboxError or OSError.
        """

    def close(self) -> None:
        """Kill the remaining workers. Idempotent."""


class ProcessLauncher:
    """Starts worker processes that create the same sandboxes as ``provider``."""

    def __init__(self, provider: LinuxSandboxProvider) -> None:
        self._provider = provider
        self._lock = threading.Lock()
        self._setup: WorkerSetup | None = None
        self._zygote: tuple[subprocess.Popen[bytes], Connection] | None = None
        self._closed = False
        self._timeout = _ZYGOTE_TIMEOUT_SECONDS

    def warm_up(self) -> None:
        self._connect()

    def configure(self, setup: WorkerSetup) -> None:
        self._setup = setup
        if self._zygote is not None:
            with suppress(ConnectionError):  # the first launch starts it again
                self._zygote[1].send((setup, self._provider.export_setup()))

    def launch(self, slot: int, connections: WorkerSockets) -> WorkerProcess:
        try:
            with self._lock:
                return _ForkedWorker(self._fork(slot, connections), self._provider)
        finally:
            connections.close()

    def _fork(self, slot: int, connections: WorkerSockets) -> int:
        """Return the new worker's pidfd."""
        zygote = self._connect()
        try:
            zygote.send(slot)
            for connection in connections:
                reduction.send_handle(zygote, connection.fileno(), os.getpid())
            if not zygote.poll(self._timeout):
                raise TimeoutError("it does not respond")
            self._timeout = _FORK_TIMEOUT_SECONDS
            if (reason := zygote.recv()) is None:
                pidfd = reduction.recv_handle(zygote)
                os.set_inheritable(pidfd, False)
                return pidfd
        except (EOFError, OSError) as error:
            self._stop_zygote()
            reason = f"its zygote has failed: {str(error) or 'it has exited'}"
        raise SandboxError(f"{reason.rstrip('.')}.")

    def _connect(self) -> Connection:
        """Return the connection to the zygote, which is started if it is not running."""
        if self._closed:
            raise SandboxError("The executor is stopping.")
        # The zygote sends nothing unasked, so a readable connection means that it has exited.
        if self._zygote is not None and not self._zygote[1].poll():
            return self._zygote[1]

        self._stop_zygote()
        connection, child_end = Pipe()
        with child_end:
            process = subprocess.Popen(
                [sys.executable, "-P", "-c", _ZYGOTE_MAIN, str(child_end.fileno()), *sys.path],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=(child_end.fileno(),),
                start_new_session=True,  # Ctrl-C drains the executor, and must not reach its workers
            )

        self._zygote = (process, connection)
        self._timeout = _ZYGOTE_TIMEOUT_SECONDS
        if self._setup is not None:
            self.configure(self._setup)
        return connection

    def _stop_zygote(self) -> None:
        if self._zygote is not None:
            (process, connection), self._zygote = self._zygote, None
            connection.close()
            process.kill()
            process.wait()

    def close(self) -> None:
        with self._lock:
            self._closed = True
            self._stop_zygote()


class _ForkedWorker:
    def __init__(self, pidfd: int, provider: LinuxSandboxProvider) -> None:
        self._pidfd: int | None = pidfd
        self._provider = provider
        self._lock = threading.Lock()

    def kill(self) -> None:
        with self._lock, suppress(ProcessLookupError):
            if self._pidfd is not None:
                syscalls.pidfd_send_signal(self._pidfd, signal.SIGKILL)

    def reap(self) -> None:
        if (pidfd := self._pidfd) is None:
            return
        if not wait_for_exit(pidfd, _EXIT_TIMEOUT_SECONDS):
            self.kill()
            wait_for_exit(pidfd, _EXIT_TIMEOUT_SECONDS)
        with self._lock:
            self._pidfd = None
            os.close(pidfd)
        self._provider.remove_stale()
