"""A readiness endpoint for orchestrators. It takes far less CPU time than ``accord node status``."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any

from accord.boot.errors import BootError
from accord.system import logs

_log = logs.get_logger("boot")


class _Server(ThreadingTCPServer):
    daemon_threads = True

    def handle_error(self, _request: object, _client_address: object) -> None:
        _log.warning("A probe was not answered", extra={"action": "probe_failed"}, exc_info=True)


class _Handler(BaseHTTPRequestHandler):
    timeout = 5.0

    def __init__(self, find_fault: Callable[[], str], *arguments: Any) -> None:
        self._find_fault = find_fault
        super().__init__(*arguments)

    def do_GET(self) -> None:  # name required by http.server
        fault = self._find_fault()
        self.send_response(HTTPStatus.SERVICE_UNAVAILABLE if fault else HTTPStatus.OK)
        self.end_headers()
        self.wfile.write(f"{fault or 'It works.'}\n".encode())

    def log_message(self, *_: object) -> None:
        """Suppress the access log."""


@contextmanager
def serve_probes(port: int, find_fault: Callable[[], str]) -> Iterator[None]:
    """Answer each GET with 503 and the text of ``find_fault``, or with 200 if that is empty.

    Raises BootError if the port cannot be bound.
    """
    is_dual_stack = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_dual_stack else socket.AF_INET
    try:
        listener = socket.create_server(("", port), family=family, dualstack_ipv6=is_dual_stack)
    except (OSError, OverflowError) as error:
        message = f"Cannot listen on port {port}: {error}. Choose another node.probe_port."
        raise BootError(message) from error
    with _Server(("", port), partial(_Handler, find_fault), bind_and_activate=False) as server:
        server.socket.close()
        server.socket = listener
        threading.Thread(target=server.serve_forever, name="probes", daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
