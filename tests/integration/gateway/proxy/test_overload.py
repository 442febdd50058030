"""More clients than the proxy has descriptors for."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack

from gevent import socket

from tests.integration.gateway.proxy.peers import (
    TIMEOUT_SECONDS,
    Gateway,
    begin_response,
    make_response,
    read_until,
)

MAX_OPEN_FILES = 256
CLIENT_COUNT = 200
SLOW_RESPONSE_COUNT = 90
"""Nearly as many requests as the proxy forwards at once."""
RUN_PROXY = f"""
import resource
import gevent
from accord.config import GatewaySettings, Settings
from accord.gateway.proxy.server import Proxy

resource.setrlimit(resource.RLIMIT_NOFILE, ({MAX_OPEN_FILES}, {MAX_OPEN_FILES}))
server = Proxy(Settings(gateway=GatewaySettings(port=0)), ())._listen("127.0.0.1")
print(server.server_port, flush=True)
gevent.wait()
"""


def test_clients_beyond_the_limit_on_open_files_wait(gateway: Gateway) -> None:
    gateway.listener.listen()
    gateway.listener.settimeout(TIMEOUT_SECONDS)
    with ExitStack() as stack:
        proxy = stack.enter_context(
            subprocess.Popen([sys.executable, "-c", RUN_PROXY], stdout=subprocess.PIPE)
        )
        stack.callback(proxy.kill)
        assert proxy.stdout
        address = "127.0.0.1", int(proxy.stdout.readline())

        clients = []
        for _ in range(CLIENT_COUNT):
            client = stack.enter_context(socket.create_connection(address, TIMEOUT_SECONDS))
            client.sendall(b"GET /a HTTP/1.1\r\nHost: lab\r\nConnection: close\r\n\r\n")
            clients.append(client)

        held = [gateway.accept() for _ in range(SLOW_RESPONSE_COUNT)]
        for _ in clients:
            with held.pop() if held else gateway.accept() as connection:
                read_until(connection, b"\r\n\r\n")
                connection.sendall(make_response(200))

        for client in clients:
            with begin_response(client) as response:
                assert response.status == 200
