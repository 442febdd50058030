"""Slot workers as threads of the test's process, so that they can share its scripted sandboxes."""

from __future__ import annotations

import os
import socket
import threading
from contextlib import suppress

from accord.executor.workers.messages import WorkerSetup, WorkerSockets
from accord.executor.workers.worker import Worker
from accord.ports.clock import Clock, IdGenerator
from accord.sandbox.container.provider import ContainerProvider


class ThreadWorker:
    """A worker in a thread. Killing it breaks its connections, as the death of a process does."""

    def __init__(self, launcher: ThreadLauncher, slot: int, connections: WorkerSockets) -> None:
        self.slot = slot
        self._connections = connections
        self._lock = threading.Lock()
        parts = (launcher.setup, launcher.provider, launcher.clock, launcher.ids)
        worker = Worker(slot, connections, *parts, self.kill)
        self._thread = threading.Thread(target=worker.run, daemon=True)
        self._thread.start()

    def join(self) -> None:
        """Wait until it has exited."""
        self._thread.join(30)
        assert not self._thread.is_alive()

    def kill(self) -> None:
        with self._lock, suppress(OSError):  # it has been reaped
            for connection in self._connections:
                with socket.socket(fileno=os.dup(connection.fileno())) as end:
                    end.shutdown(socket.SHUT_RDWR)

    def reap(self) -> None:
        self._thread.join(1.0)  # it may wait for test cases that it has lent
        if not self._thread.is_alive():
            with self._lock:
                self._connections.close()


class ThreadLauncher:
    """Starts thread workers that share one provider."""

    setup: WorkerSetup
    launch_fails: Exception | None = None

    def __init__(self, provider: ContainerProvider, clock: Clock, ids: IdGenerator) -> None:
        self.provider = provider
        self.clock = clock
        self.ids = ids
        self.workers: list[ThreadWorker] = []
        """All that were ever started."""

    def warm_up(self) -> None:
        """Do nothing."""

    def configure(self, setup: WorkerSetup) -> None:
        self.setup = setup

    def launch(self, slot: int, connections: WorkerSockets) -> ThreadWorker:
        if self.launch_fails is not None:
            raise self.launch_fails
        worker = ThreadWorker(self, slot, connections)
        self.workers.append(worker)
        return worker

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()
