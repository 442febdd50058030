"""The two peers of the proxy in these tests."""

from __future__ import annotations

import http.client
from contextlib import ExitStack

import gevent
from gevent import socket
from gevent.queue import Queue

from accord.apps.compat.proxy_paths import SANDBOXFUSION_PATHS
from accord.config import GatewaySettings, Settings
from accord.gateway.proxy.server import Proxy
from accord.tls.credentials import GATEWAY_SOCKET_NAME

TIMEOUT_SECONDS = 30
RUN_CODE = b"POST /run_code HTTP/1.1\r\nHost: lab\r\nContent-Length: 2\r\n\r\n{}"
AUTHENTICATED = b"HTTP/1.1 200 OK\r\nAccord-User: ann\r\nContent-Length: 0\r\n\r\n"


def make_response(status: int, body: bytes = b"{}") -> bytes:
    return b"HTTP/1.1 %d x\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)


class Gateway:
    """Listens where uWSGI does. A test either accepts its connections, or scripts their responses."""

    def __init__(self) -> None:
        self.requests: list[bytes] = []
        self.responses: Queue[bytes] = Queue()
        self.listener = socket.socket(socket.AF_UNIX)
        self.listener.bind(GATEWAY_SOCKET_NAME)
        self._server = gevent.Greenlet(self._run)

    def respond_with(self, *responses: bytes) -> None:
        """Send one of the responses on each connection, and close it."""
        for response in responses:
            self.responses.put(response)
        self.listener.listen()
        self._server.start()

    def accept(self) -> socket.socket:
        self.listener.listen()
        connection, _ = self.listener.accept()
        connection.settimeout(TIMEOUT_SECONDS)
        return connection

    def _run(self) -> None:
        while True:
            connection, _ = self.listener.accept()
            with connection:
                self.requests.append(connection.recv(1000))
                if response := self.responses.get():
                    connection.sendall(response)

    def close(self) -> None:
        self._server.kill()
        self.listener.close()


class Clients:
    """Opens connections to a proxy that serves SandboxFusion's API."""

    def __init__(self) -> None:
        gateway = GatewaySettings(compat_apis=("sandboxfusion",))
        self.proxy = Proxy(Settings(gateway=gateway), SANDBOXFUSION_PATHS)
        self._stack = ExitStack()

    def send(self, request: bytes, host: str = "lab") -> socket.socket:
        """Return the client's end of a new connection, on which ``request`` was sent."""
        ours, theirs = map(self._stack.enter_context, socket.socketpair())

        def serve() -> None:
            with ours:
                self.proxy._handle_connection(ours, (host, 1))

        self._stack.callback(gevent.spawn(serve).kill)
        theirs.settimeout(TIMEOUT_SECONDS)
        theirs.sendall(request)
        return theirs

    def close(self) -> None:
        self._stack.close()


def begin_response(client: socket.socket, method: str = "GET") -> http.client.HTTPResponse:
    """Return the next response as Python's own client parses it, with its body unread."""
    response = http.client.HTTPResponse(client, method=method)
    response.begin()
    return response


def read_until(sock: socket.socket, end: bytes) -> bytes:
    received = b""
    while not received.endswith(end):
        received += sock.recv(1) or b"<closed>" + end
    return received


def read_until_closed(sock: socket.socket) -> bytes:
    return b"".join(iter(lambda: sock.recv(1 << 16), b""))
