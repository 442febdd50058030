"""The proxy's connections to uWSGI. Each carries one request, and its name describes the client."""

from __future__ import annotations

from gevent import socket

from accord.gateway.client_info import ClientInfo

HEALTH_PATH = b"/api/v1/health"
RETRY_DELAY_SECONDS = 0.2
"""The delay between attempts to connect to the gateway, or to repeat a request."""


def open_upstream(client: ClientInfo) -> socket.socket:
    """Return an unconnected socket whose name tells the gateway who the client is."""
    upstream = socket.socket(socket.AF_UNIX)
    upstream.bind(client.make_socket_name())
    return upstream
