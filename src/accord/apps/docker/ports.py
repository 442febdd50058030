"""Publishes a TCP port of a container on the client's loopback address."""

from __future__ import annotations

import contextlib
import functools
import socket
import threading
from collections.abc import Callable, Iterator

from accord.apps.docker.config import LISTEN_BACKLOG, PublishedPort
from accord.apps.docker.errors import DaemonError
from accord.apps.docker.host_ports import HostPorts
from accord.apps.docker.outages import OpenCalls
from accord.apps.docker.recovery import JournaledProcess, Recovery
from accord.apps.docker.workspace import FIRST_OUTPUT_SECONDS, MAX_INPUT_BYTES

_MAX_FIRST_BYTES = 3000
_FIRST_BYTE_TIMEOUT_SECONDS = 0.05
_NEXT_BYTE_TIMEOUT_SECONDS = 0.002
MAX_CONNECTIONS = 64
"""Further connections wait. Each takes one of the 128 commands that a workspace can run."""


class PortPublisher:
    """Listens from its creation until ``close``. Raises DaemonError if the port is taken."""

    def __init__(
        self,
        wanted: PublishedPort,
        recovery: Recovery,
        calls: OpenCalls,
        host_ports: HostPorts,
        is_running: Callable[[], bool],
    ) -> None:
        self._recovery = recovery
        self._calls = calls
        self._is_running = is_running
        self._is_closed = False
        self._permits = threading.Semaphore(MAX_CONNECTIONS)

        with contextlib.ExitStack() as stack:
            self._listener = stack.enter_context(socket.socket())
            self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                self._listener.bind((wanted.host_address, wanted.host_port))
                self.published = wanted._replace(host_port=self._listener.getsockname()[1])
                stack.enter_context(host_ports.protect(self.published.host_port))
                self._listener.listen(LISTEN_BACKLOG)
            except OSError as error:
                raise DaemonError(
                    f"Bind for {wanted.host_address}:{wanted.host_port} failed: {error.strerror}"
                ) from error

            recovery.workspace.start_thread(self._accept)
            self._resources = stack.pop_all()

    def close(self) -> None:
        self._is_closed = True
        _shut_down(self._listener)
        self._listener.close()  # before its protection ends
        self._resources.close()

    def _accept(self) -> None:
        while not self._is_closed:
            try:
                connection, _ = self._listener.accept()
            except OSError as error:
                if not (self._is_closed or isinstance(error, ConnectionAbortedError)):
                    raise
            else:
                self._recovery.workspace.start_thread(functools.partial(self._serve, connection))

    def _serve(self, connection: socket.socket) -> None:
        # As with Docker, the client of a port that does not respond only sees its connection close.
        with self._permits, connection, contextlib.suppress(DaemonError, OSError):
            if self._is_running():
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._relay(connection)

    def _relay(self, connection: socket.socket) -> None:
        # SWE-ReX gives its health check 150 ms, so a small request must take only one round trip.
        first = _receive_first(connection)
        wait = FIRST_OUTPUT_SECONDS if 0 < len(first) < _MAX_FIRST_BYTES else 0
        workspace = self._recovery.workspace
        port = self.published.port
        call = self._calls.open(f"a connection to port {port}")

        try:
            process = JournaledProcess(
                self._recovery,
                call,
                lambda client: client.connect(workspace.id, port, first, wait=wait),
                obstacle="came through a published port",
            )
            workspace.start_thread(lambda: process.feed(_receive(connection)))
            for stream, data in process.read():
                if self._calls.is_delayed(call):  # any chunk may complete a response
                    self._calls.close(call)
                    call = self._calls.open(call.description)
                if stream == "stdout":
                    connection.sendall(data)
        except OSError:  # the client has gone
            process.abandon()
        finally:
            self._calls.close(call)
            _shut_down(connection)


def _receive_first(connection: socket.socket) -> bytes:
    data = b""
    connection.settimeout(_FIRST_BYTE_TIMEOUT_SECONDS)
    with contextlib.suppress(TimeoutError):  # the client waits for a response
        while len(data) < _MAX_FIRST_BYTES and (
            chunk := connection.recv(_MAX_FIRST_BYTES - len(data))
        ):
            data += chunk
            connection.settimeout(_NEXT_BYTE_TIMEOUT_SECONDS)
    connection.settimeout(None)
    return data


def _receive(connection: socket.socket) -> Iterator[bytes]:
    with contextlib.suppress(OSError):  # a reset ends the input too
        while chunk := connection.recv(MAX_INPUT_BYTES):
            yield chunk


def _shut_down(connection: socket.socket) -> None:
    """Wake the threads that wait for a socket, which closing it does not."""
    with contextlib.suppress(OSError):  # it is not connected any more
        connection.shutdown(socket.SHUT_RDWR)
