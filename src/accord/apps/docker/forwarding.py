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
from accord.apps.docker.gateway import Send
from accord.apps.docker.host_ports import HostPorts
from accord.apps.docker.recovery import Recovery
from accord.apps.docker.workspace import Loss, Process
from accord.client import AccordClientError, Conflict
from accord.client.workspace_model import Output, SandboxEnded, WorkspaceLost
from accord.client.workspaces import WorkspaceClient
from accord.system.tunnel import Tunnel

_DRAIN_TIMEOUT_SECONDS = 10.0


class Forwarder:
    """Serves the tunnel of each sandbox that a container has in turn. Thread-safe.

    Args:
        is_running: tells whether the container's programs still count.
        on_delay: as in ``OpenCalls``. An agent in the background uses the route without any open call.
    """

    def __init__(
        self,
        recovery: Recovery,
        ports: HostPorts,
        is_running: Callable[[], bool],
        on_delay: Callable[[str, float], None],
    ) -> None:
        self._make_end = functools.partial(_TunnelEnd, recovery, ports, is_running, on_delay)
        self._lock = threading.Lock()
        self._end: _TunnelEnd | None = None

    @property
    def has_senders(self) -> bool:
        """Whether more of the container's data may be on its way."""
        return self._end is not None and self._end.tunnel.has_senders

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

    def drain(self) -> None:
        """End the connections of processes that have been killed, once their last bytes have arrived.

        As in Docker, a server that does not read them in time misses them.
        """
        if end := self._end:
            end.tunnel.drain(_DRAIN_TIMEOUT_SECONDS)


class _TunnelEnd:
    """This machine's end of one sandbox's tunnel. It serves from its creation until the sandbox ends."""

    def __init__(
        self,
        recovery: Recovery,
        ports: HostPorts,
        is_running: Callable[[], bool],
        on_delay: Callable[[str, float], None],
        process: Process,
        offset: int,
    ) -> None:
        self._recovery = recovery
        self._workspace = recovery.workspace
        self._ports = ports
        self._is_running = is_running
        self._on_delay = on_delay
        self._restart_count = process.restart_count

        self.remote = dataclasses.replace(process.remote, id=process.remote.tunnel)
        self.offset = offset
        self.is_closed = False
        self.tunnel = Tunnel(self._send)
        self._workspace.start_thread(self._receive)

    def _receive(self) -> None:
        def read(client: WorkspaceClient) -> Output:
            return client.read(self.remote, self.offset)

        try:
            while output := self._call(read, is_read=True):
                for chunk in output.chunks:
                    self.tunnel.receive(chunk.data, self._open)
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
            self.tunnel.answer(number, connection if is_wanted else None)

    def _send(self, frames: bytes) -> None:
        self._call(lambda client: client.write(self.remote, frames), is_read=False)

    def _call[T](self, send: Send[T], *, is_read: bool) -> T | None:
        """Return a request's result, or None once the tunnel has ended."""
        if self.is_closed:
            return None
        try:
            return self._call_timed(send, is_read=is_read)
        # The thread that follows the container's command records a loss, and knows who has caused it.
        except (DaemonError, WorkspaceLost):
            self._close()
        except (SandboxEnded, Conflict) as error:  # it has moved, or has been paused
            if self.tunnel.has_senders:
                self._lose(error)
            self._close()
        except AccordClientError as error:
            self._lose(error)
            self._close()
        return None

    def _call_timed[T](self, send: Send[T], *, is_read: bool) -> T:
        """Send a request, and record a delay if an outage has held up any frame."""
        workspace = self._workspace
        outage_count = workspace.outages.count
        sent_at = workspace.clock.monotonic()
        result = workspace.call_unjudged(send, is_read=is_read)

        has_frames = not isinstance(result, Output) or bool(result.chunks)
        if has_frames and workspace.outages.count > outage_count:
            seconds = workspace.clock.monotonic() - sent_at
            self._on_delay("a connection to a forwarded port", seconds)
        return result

    def _lose(self, error: AccordClientError) -> None:
        if self._is_running():
            self._workspace.lose(Loss(f"Its route to this machine was cut. {error.message}"))

    def _close(self) -> None:
        self.is_closed = True
        self.tunnel.close()
