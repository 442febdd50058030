"""The proxy retries requests whose clients would count an HTTP failure as a wrong answer."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import gevent
import pytest
from gevent.event import Event

from accord.apps.compat.proxy_paths import SANDBOXFUSION_PATHS
from accord.config import GatewaySettings, Settings
from accord.gateway import proxy
from accord.tls.credentials import GATEWAY_SOCKET_NAME

REQUEST = b"POST /run_code HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}"


def make_response(status: int, body: bytes = b"{}") -> bytes:
    return b"HTTP/1.1 %d x\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)


class Gateway:
    """Sends one scripted response per connection."""

    def __init__(self) -> None:
        self.requests: list[bytes] = []
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(GATEWAY_SOCKET_NAME)
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._responses: list[bytes] = []

    def respond_with(self, *responses: bytes) -> None:
        self._responses = list(responses)
        self._listener.listen()
        self._thread.start()

    def _run(self) -> None:
        for response in self._responses:
            connection, _ = self._listener.accept()
            with connection:
                self.requests.append(connection.recv(1000))
                connection.sendall(response)

    def close(self) -> None:
        self._listener.close()


@pytest.fixture
def gateway(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Gateway]:
    """A gateway that does not listen yet."""
    monkeypatch.chdir(tmp_path)
    running = Gateway()
    yield running
    running.close()


@pytest.fixture
def compat_proxy() -> proxy.Proxy:
    return proxy.Proxy(
        Settings(gateway=GatewaySettings(compat_apis=("sandboxfusion",))), SANDBOXFUSION_PATHS
    )


def test_proxy_retries_until_it_gets_a_complete_result(
    gateway: Gateway, compat_proxy: proxy.Proxy
) -> None:
    result = make_response(200, b'{"status": "Success"}')
    gateway.respond_with(b"", make_response(503), make_response(429), result[:-5], result)
    assert compat_proxy.fetch_response(REQUEST, 60.0, print) == result
    assert gateway.requests == [REQUEST] * 5


def test_client_error_is_returned_without_retry(
    gateway: Gateway, compat_proxy: proxy.Proxy
) -> None:
    gateway.respond_with(make_response(422))
    assert compat_proxy.fetch_response(REQUEST, 60.0, print) == make_response(422)


def test_last_client_attempt_is_held_until_it_succeeds(
    gateway: Gateway, compat_proxy: proxy.Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy, "_KEEPALIVE_INTERVAL_SECONDS", 0.01)
    for _ in range(2):
        assert compat_proxy.fetch_response(REQUEST, 0.01, print).startswith(b"HTTP/1.1 504 ")
    heartbeats: list[bytes] = []

    def send_heartbeat(heartbeat: bytes) -> None:
        if not heartbeats:
            gateway.respond_with(make_response(200))
        heartbeats.append(heartbeat)

    assert compat_proxy.fetch_response(REQUEST, 0.01, send_heartbeat) == make_response(200)
    assert set(heartbeats) == {b"HTTP/1.1 100 Continue\r\n\r\n"}


def test_buffering_of_anonymous_requests_is_limited(
    compat_proxy: proxy.Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy, "_MAX_TOTAL_BUFFERED_BYTES", 1)
    with socket.socket() as client:
        # goes on to the gateway, which wants a token
        assert compat_proxy._serve_with_retries(client, "stranger", REQUEST) == REQUEST


def test_slow_reader_loses_only_its_own_oldest_connections() -> None:
    slow = proxy.SlowClientBudget(35 << 20)

    def wait(host: str) -> None:
        with slow.wait_for_client(host, None, 10 << 20):
            Event().wait()

    waiting = [gevent.spawn(wait, host) for host in ("ann", "eve", "eve", "eve", "bob")]
    gevent.joinall(waiting, timeout=30, count=2)
    assert [greenlet.dead for greenlet in waiting] == [False, True, True, False, False]
    gevent.killall(waiting)
