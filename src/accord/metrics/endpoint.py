"""``GET /metrics`` of a judicator or an executor: prometheus-client's WSGI app behind access checks."""

from __future__ import annotations

import contextlib
import socket
import socketserver
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Any
from urllib.parse import urlsplit
from wsgiref.simple_server import WSGIRequestHandler
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from prometheus_client import CollectorRegistry, ProcessCollector, make_wsgi_app
from prometheus_client.exposition import ThreadingWSGIServer
from prometheus_client.registry import Collector

from accord.config import is_loopback
from accord.core.model.errors import AccordError
from accord.core.model.user import Token, hash_token
from accord.ports.clock import Clock
from accord.system import logs
from accord.system.clock import SystemClock
from accord.system.peers import is_from_owner

CONNECTION_TIMEOUT_SECONDS = 10.0
"""The time limit for a whole scrape. It is Prometheus's default scrape timeout."""
MAX_CONNECTIONS = 16
"""The most concurrent connections. The limit keeps anonymous clients from using up the service's
threads and file descriptors.
"""
BIND_RETRY_SECONDS = 10.0
TOKEN_CACHE_TTL_SECONDS = 30.0
_IS_OWNER_KEY = "accord.is_owner"

FindToken = Callable[[str], Token | None]
"""A function that returns the valid token with this SHA-256, or None. May raise AccordError."""

_log = logs.get_logger("metrics")


@contextlib.contextmanager
def serve_metrics(
    collectors: Iterable[Collector], host: str, port: int, find_token: FindToken
) -> Iterator[None]:
    """Serve the metrics while the context is open. Port 0 disables the endpoint."""
    if not port:
        yield
        return
    endpoint = MetricsEndpoint(collectors, host, port, find_token, SystemClock())
    endpoint.start()
    try:
        yield
    finally:
        endpoint.stop()


class TokenChecker:
    """Checks bearer tokens. While tokens cannot be looked up, those that were valid before stay valid."""

    def __init__(self, find_token: FindToken, clock: Clock) -> None:
        self._find_token = find_token
        self._clock = clock
        self._valid_until: dict[str, float] = {}

    def is_valid(self, secret: str) -> bool:
        digest = hash_token(secret)
        now = self._clock.monotonic()
        if now < self._valid_until.get(digest, now):
            return True
        try:
            token = self._find_token(digest)
            is_valid = token is not None and token.can_see_machines
        except AccordError:
            is_valid = digest in self._valid_until
        if is_valid:
            self._valid_until[digest] = now + TOKEN_CACHE_TTL_SECONDS
        else:
            self._valid_until.pop(digest, None)
        return is_valid


class MetricsEndpoint:
    """Serves ``collectors`` and the process metrics.

    It requires a token, except from the server's owner if ``host`` is loopback.

    Port 0 selects a free port. If the port is in use, the service runs without the endpoint until it is
    free. ``start`` and ``stop`` are idempotent.
    """

    def __init__(
        self,
        collectors: Iterable[Collector],
        host: str,
        port: int,
        find_token: FindToken,
        clock: Clock,
    ) -> None:
        registry = CollectorRegistry()
        for collector in (*collectors, ProcessCollector(registry=None)):
            registry.register(collector)
        self._metrics_app: WSGIApplication = make_wsgi_app(registry)
        self._host = host
        self.port = port
        self._tokens = TokenChecker(find_token, clock)
        self._clock = clock
        self._stopped = threading.Event()
        self._server: _Server | None = None
        self._thread = threading.Thread(target=self._serve, name="metrics", daemon=True)

    def start(self) -> None:
        if self._thread.ident is None and not self._stopped.is_set():
            self._server = self._bind()
            self._thread.start()

    def stop(self) -> None:
        """Stop serving and release the port."""
        self._stopped.set()
        if self._server is not None:
            _shut_down(self._server.socket)  # wakes the thread
        if self._thread.is_alive():
            self._thread.join(CONNECTION_TIMEOUT_SECONDS)

    def _bind(self) -> _Server | None:
        try:
            server = _Server(self._host.strip("[]"), self.port)
        except OSError as error:
            extra = {"action": "not_listening", "host": self._host, "port": self.port}
            _log.error(
                "Cannot listen on the metrics port; retrying",
                extra=extra | {"reason": error.strerror},
            )
            return None
        server.set_app(self._handle_request)
        self.port = server.server_port
        return server

    def _serve(self) -> None:
        while self._server is None:
            self._clock.wait_event(self._stopped, BIND_RETRY_SECONDS)
            if self._stopped.is_set():
                return
            self._server = self._bind()
        with self._server as server:
            # serve_forever is not used: it polls for a stop, which would delay every shutdown.
            while not self._stopped.is_set():
                try:
                    server.process_request(*server.get_request())
                except (OSError, RuntimeError):  # stopped, or out of file descriptors or threads
                    self._clock.wait_event(self._stopped, 1.0)

    def _handle_request(
        self, environ: WSGIEnvironment, start_response: StartResponse
    ) -> Iterable[bytes]:
        rejection = self._check_access(environ)
        if rejection is None:
            return self._metrics_app(environ, start_response)
        status, message = rejection
        start_response(status, [("Content-Type", "text/plain; charset=utf-8")])
        return [f"{message}\n".encode()]

    def _check_access(self, environ: WSGIEnvironment) -> tuple[str, str] | None:
        """Return the status and message with which to reject a request, or None."""
        if environ["PATH_INFO"] != "/metrics":
            return "404 Not Found", "This port serves only /metrics."
        if is_loopback(self._host) and environ[_IS_OWNER_KEY]:
            # Defends against DNS rebinding by a web page.
            if is_loopback(urlsplit(f"//{environ.get('HTTP_HOST', '')}").hostname or ""):
                return None
            return "403 Forbidden", "Use localhost or 127.0.0.1 as the host."
        scheme, _, secret = environ.get("HTTP_AUTHORIZATION", "").partition(" ")
        if scheme.lower() == "bearer" and self._tokens.is_valid(secret.strip()):
            return None
        return (
            "401 Unauthorized",
            "A bearer token is required. Create one with: accord token create --user NAME --role reader",
        )


class _Server(ThreadingWSGIServer):
    """prometheus-client's server, with limits on the number and duration of connections."""

    def __init__(self, host: str, port: int) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._free_connections = threading.Semaphore(MAX_CONNECTIONS)
        super().__init__((host, port), _Handler)

    def server_bind(self) -> None:
        # The base class also does a reverse DNS lookup, which can stall the service's start.
        socketserver.TCPServer.server_bind(self)
        self.server_name, self.server_port = self.socket.getsockname()[:2]
        self.setup_environ()

    def process_request(self, request: Any, client_address: Any) -> None:
        if self._free_connections.acquire(blocking=False):
            super().process_request(request, client_address)
        else:
            self.shutdown_request(request)

    def finish_request(self, request: Any, client_address: Any) -> None:
        # A socket timeout would restart with every byte that a slow client sends.
        deadline = threading.Timer(CONNECTION_TIMEOUT_SECONDS, _shut_down, [request])
        deadline.start()
        try:
            with contextlib.suppress(OSError):  # the client disconnected
                super().finish_request(request, client_address)
        finally:
            deadline.cancel()
            self._free_connections.release()


class _Handler(WSGIRequestHandler):
    def get_environ(self) -> WSGIEnvironment:
        return super().get_environ() | {_IS_OWNER_KEY: is_from_owner(self.connection)}

    def log_message(self, *_: Any, **__: Any) -> None:
        """Do not write a line to standard error for each scrape."""


def _shut_down(sock: socket.socket) -> None:
    with contextlib.suppress(OSError):  # the socket is closed already
        sock.shutdown(socket.SHUT_RDWR)
