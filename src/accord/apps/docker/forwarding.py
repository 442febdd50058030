"""Lets a container reach the ports of this machine's loopback address that ``--forward`` names.

Its connections arrive through its workspace's tunnel. ``host_ports`` decides on each.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import threading
from collections.abc import Callable

from accord.apps.docker.errors import DaemonError
from accord.apps.docker.gateway import Gateway, Send
from accord.apps.docker.host_ports import HostPorts
from accord.apps.docker.recovery import Recovery
from accord.apps.docker.workspace import Loss, Process
from accord.client import AccordClientError, Conflict, workspace_model
from accord.client.workspace_model import SandboxEnded, WorkspaceLost
from accord.system.tunnel import Tunnel


class Forwarder:
    """Serves the tunnel of each sandbox that a container has in turn. Thread-safe.

    ``is_running`` tells whether the container's programs still count.
    """

    def __init__(
        self, gateway: Gateway, recovery: Recovery, ports: HostPorts, is_running: Callable[[], bool]
    ) -> None:
        self._make_end = functools.partial(_TunnelEnd, gateway, recovery, ports, is_running)
        self._lock = threading.Lock()
        self._end: _TunnelEnd | None = None

    def note_start(self, process: Process) -> None:
        """Serve the tunnel of a new process's sandbox, if it has one. Raises Lost."""
        generation = process.remote.generation
        with self._lock:
            old = self._end
            if not process.remote.tunnel or (old and generation < old.remote.generation):
                return
            is_same = old is not None and generation == old.remote.generation
            if old and is_same and not old.is_closed:
                return

            # A sandbox goes on after its tunnel was closed if its pause has failed.
            self._end = self._make_end(process, old.offset if old and is_same else 0)


class _TunnelEnd:
    """This machine's end of one sandbox's tunnel. It serves from its creation until the sandbox ends."""

    def __init__(
        self,
        gateway: Gateway,
        recovery: Recovery,
        ports: HostPorts,
        is_running: Callable[[], bool],
        process: Process,
        offset: int,
    ) -> None:
        self._gateway = gateway
        self._recovery = recovery
        self._workspace = recovery.workspace
        self._ports = ports
        self._is_running = is_running
        self._restart_count = process.restart_count

        self.remote: workspace_model.Process = dataclasses.replace(
            process.remote, id=process.remote.tunnel
        )
        self.offset = offset
        self.is_closed = False
        self._tunnel = Tunnel(self._send)
        self._workspace.start_thread(self._receive)

    def _receive(self) -> None:
        try:
            while output := self._call(lambda client: client.read(self.remote, self.offset)):
                for chunk in output.chunks:
                    self._tunnel.receive(chunk.data, self._open)
                self.offset = output.next_offset
        finally:
            self._close()

    def _open(self, number: int, port: int) -> None:
        self._workspace.start_thread(lambda: self._serve(number, port))

    def _serve(self, number: int, port: int) -> None:
        connection = self._ports.connect(port)
        with connection or contextlib.nullcontext():
            # This comes before its first byte. A call that a recovery has undone must not send it.
            is_wanted = connection and self._recovery.forbid_repeats(self._restart_count)
            self._tunnel.answer(number, connection if is_wanted else None)

    def _send(self, frames: bytes) -> None:
        self._call(lambda client: client.write(self.remote, frames))

    def _call[T](self, send: Send[T]) -> T | None:
        """Return a request's result, or None once the tunnel has ended."""
        if self.is_closed:
            return None
        try:
            self._workspace.check()
            return self._gateway.call(send, lambda _error: self._workspace.check())
        # The thread that follows the container's command records a loss, and knows who has caused it.
        except (DaemonError, WorkspaceLost):
            self._close()
        except (SandboxEnded, Conflict) as error:  # it has moved, or has been paused
            if self._close():
                self._lose(error)
        except AccordClientError as error:
            self._lose(error)
            self._close()
        return None

    def _lose(self, error: AccordClientError) -> None:
        if self._is_running():
            self._workspace.lose(Loss(f"Its route to this machine was cut. {error.message}"))

    def _close(self) -> bool:
        """Return whether that has cut off a connection."""
        self.is_closed = True
        return self._tunnel.close()
