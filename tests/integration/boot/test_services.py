"""Boot's health check of a gateway, against a real port."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.unit.boot.test_services import main_service


@pytest.fixture
def port() -> Iterator[int]:
    """The port of a fake gateway whose API requests hang, as if waiting for a judicator."""
    over = threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path.startswith("/api"):
                over.wait(30)
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            """Suppress logging."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.05,))
    thread.start()
    yield server.server_address[1]
    over.set()
    server.shutdown()
    thread.join()
    server.server_close()


def test_gateway_is_healthy_while_judicators_are_unreachable(tmp_path, port):
    service = main_service(tmp_path, "gateway", port=port)
    assert service.healthy
    assert service.healthy()
