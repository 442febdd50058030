"""The HTTP server and client of ``benchmarks.forwarding``. It runs on a container's Python too.

``python3 - [HOST PORT]`` prints its measurements as JSON. Without arguments, it starts its own server.
"""

from __future__ import annotations

import json
import multiprocessing
import statistics
import sys
import time
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

REQUESTS = 100
SMALL_BYTES = 1000
LARGE_BYTES = 64 << 20


class Handler(BaseHTTPRequestHandler):
    """Replies with as many bytes as the path says."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True  # as in uvicorn and aiohttp

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        size = int(self.path[1:])
        self.send_response(200)
        self.send_header("Content-Length", str(size))
        self.end_headers()
        self.wfile.write(bytes(size))

    def log_request(self, code="-", size="-"):
        """Printing would take longer than the request."""


def create_server() -> ThreadingHTTPServer:
    return ThreadingHTTPServer(("127.0.0.1", 0), Handler)


def time_request(connection: HTTPConnection, response_bytes: int = SMALL_BYTES) -> float:
    """Return the seconds of a request, which include connecting if the connection is closed."""
    started_at = time.monotonic()
    connection.request("POST", f"/{response_bytes}", bytes(SMALL_BYTES))
    assert len(connection.getresponse().read()) == response_bytes
    return time.monotonic() - started_at


def measure(host: str, port: int) -> dict[str, float]:
    with closing(HTTPConnection(host, port)) as connection:
        time_request(connection)
        kept_alive = [time_request(connection) for _ in range(REQUESTS)]
        large_seconds = time_request(connection, LARGE_BYTES)

        reconnected = []
        for _ in range(REQUESTS):
            connection.close()
            reconnected.append(time_request(connection))

    return {
        "kept_alive_ms": 1000 * statistics.median(kept_alive),
        "new_connection_ms": 1000 * statistics.median(reconnected),
        "mib_per_second": (LARGE_BYTES >> 20) / large_seconds,
    }


def main() -> None:
    if sys.argv[1:]:
        host, port = sys.argv[1], int(sys.argv[2])
    else:
        server = create_server()
        host, port = "127.0.0.1", server.server_port
        multiprocessing.get_context("fork").Process(
            target=server.serve_forever, daemon=True
        ).start()
    print(json.dumps(measure(host, port)))


if __name__ == "__main__":
    main()
