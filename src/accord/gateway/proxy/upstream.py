"""The proxy's connections to uWSGI. Each carries one request, and its name has the client's address."""

from __future__ import annotations

import itertools
import os

from gevent import socket

from accord.tls.credentials import PROXY_PEER_PREFIX

HEALTH_PATH = b"/api/v1/health"
RETRY_DELAY_SECONDS = 0.2
"""The delay between attempts to connect to the gateway, or to repeat a request."""

_connection_numbers = itertools.count()


def open_upstream(host: str) -> socket.socket:
    """Return an unconnected socket whose name tells the gateway the client's address."""
    upstream = socket.socket(socket.AF_UNIX)
    upstream.bind(PROXY_PEER_PREFIX + f"{host}/{os.getpid()}/{next(_connection_numbers)}".encode())
    return upstream
