"""Both clients against a server that sends scripted bytes."""

from __future__ import annotations

import asyncio
import datetime
import inspect
import itertools
import os
import queue
import select
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from accord.client import AccordClientError, AsyncClient, Client, TooLarge, Unreachable
from accord.client.http import connections, transport
from accord.gateway.proxy import connections as proxy_connections

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"
CLOSE = b""
"""In place of a response: close the connection."""
Call = Callable[..., Any]


class Server:
    """Responds to each request head with the next of ``responses``. Never reads a body."""

    def __init__(self, listening: socket.socket) -> None:
        self.url = f"127.0.0.1:{listening.getsockname()[1]}"
        self.responses: list[bytes] = []
        self.heads: list[bytes] = []
        self.connections = 0
        self.tls: ssl.SSLContext | None = None
        self.closed: queue.SimpleQueue[None] = queue.SimpleQueue()
        threading.Thread(target=self._serve, args=(listening,), daemon=True).start()

    def _serve(self, listening: socket.socket) -> None:
        while True:
            try:
                connection = listening.accept()[0]
                if self.tls:
                    connection = self.tls.wrap_socket(connection, server_side=True)
            except OSError:  # the test is over, or the client rejected the certificate
                return
            self.connections += 1
            with connection, connection.makefile("rb") as file:
                while head := b"".join(itertools.takewhile(b"\r\n".__ne__, file)):
                    self.heads.append(head)
                    if self.responses:
                        connection.sendall(self.responses.pop(0))
                    if self.responses[:1] == [CLOSE]:
                        self.responses.pop(0)
                        break
            self.closed.put(None)


@pytest.fixture
def server() -> Iterator[Server]:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield Server(listening)
        listening.shutdown(socket.SHUT_RDWR)


@pytest.fixture(params=[Client, AsyncClient])
def connect(request, monkeypatch) -> Iterator[Callable[..., Call]]:
    """Create a client and return a function that calls its methods by name."""
    monkeypatch.setattr(transport, "RETRY_DELAYS_SECONDS", (0.0,))
    calls: list[Call] = []

    async def resolve(result: Any) -> Any:
        return [item async for item in result] if inspect.isasyncgen(result) else await result

    def make(*arguments: Any, **options: Any) -> Call:
        client = request.param(*arguments, **options)

        def call(name: str, *args: Any) -> Any:
            result = getattr(client, name)(*args)
            if request.param is AsyncClient:
                return runner.run(resolve(result))
            return list(result) if inspect.isgenerator(result) else result

        calls.append(call)
        return call

    with asyncio.Runner() as runner:
        yield make
        for call in calls:
            call("close")


def test_connection_is_reused_until_the_server_closes_it(server, connect, monkeypatch):
    monkeypatch.setattr(connections, "MAX_IDLE_SECONDS_WITHOUT_RETRY", 120.0)
    server.responses = [OK, OK, CLOSE, OK]
    call = connect(server.url)
    assert (call("health"), call("health"), server.connections) == ({}, {}, 1)
    server.closed.get(timeout=30)
    assert (call("health"), server.connections) == ({}, 2)  # this call is never retried


def test_a_request_that_is_not_retried_avoids_a_connection_that_may_be_closing(
    server, connect, monkeypatch
):
    monkeypatch.setattr(connections, "MAX_IDLE_SECONDS_WITHOUT_RETRY", 0.0)
    server.responses = [OK, OK]
    call = connect(server.url)
    assert (call("health"), call("health"), server.connections) == ({}, {}, 2)


def test_a_gateway_keeps_a_connection_for_as_long_as_the_client_may_use_it():
    assert connections.MAX_IDLE_SECONDS_WITHOUT_RETRY < proxy_connections.MIN_IDLE_SECONDS
    assert connections.MAX_IDLE_SECONDS < proxy_connections.IDLE_TIMEOUT_SECONDS


def test_url_path_and_credentials_are_used(server, connect):
    server.responses = [OK]
    connect(f"http://ada:a%20b@{server.url}/accord/")("health")
    assert server.heads[0].startswith(b"GET /accord/api/v1/health HTTP/1.1\r\n")
    assert b"\r\nAuthorization: Basic YWRhOmEgYg==\r\n" in server.heads[0]
    assert f"\r\nHost: {server.url}\r\n".encode() in server.heads[0]


@pytest.mark.parametrize(
    "broken",
    [
        b'\r\n{"id": "a"}\n{"id": "',
        b'Content-Length: 99\r\n\r\n{"id": "a"}\n',
        b'Transfer-Encoding: chunked\r\n\r\nc\r\n{"id": "a"}\n\r\n',
    ],
)
def test_broken_stream_resumes_after_its_last_complete_line(server, connect, broken):
    begin = b"HTTP/1.1 200 OK\r\n"
    server.responses = [begin + broken, CLOSE, begin + '\r\n{"id": "b\u2028"}\n'.encode(), CLOSE]
    assert connect(server.url)("batch_results", "B") == [{"id": "a"}, {"id": "b\u2028"}]
    assert b"?after=a " in server.heads[1]


def test_early_error_response_is_raised_while_still_sending(server, connect):
    server.responses = [b'HTTP/1.1 413 X\r\nContent-Length: 21\r\n\r\n{"code": "too_large"}', CLOSE]
    with pytest.raises(TooLarge):
        connect(server.url)("stream_batch", itertools.repeat(b" " * 100_000))


def test_error_from_task_iterator_is_not_treated_as_network_error(server, connect):
    def tasks() -> Iterator[str]:
        yield "{}"
        raise ConnectionResetError("the database")

    with pytest.raises(ConnectionResetError, match="the database"):
        connect(server.url)("stream_batch", tasks())


def test_silent_server_times_out(server, connect):
    with pytest.raises(Unreachable, match="No response"):
        connect(server.url, timeout=0.05)("health")


@pytest.mark.parametrize(
    ("url", "token"), [("ftp://lab", None), ("lab:port", None), ("", "secret\r\nHost: other")]
)
def test_invalid_url_or_token_is_rejected_without_leaking_the_token(server, connect, url, token):
    with pytest.raises(AccordClientError) as refused:
        connect(url or server.url, token)("health")
    assert not isinstance(refused.value, Unreachable)
    assert "secret" not in str(refused.value)


class Proxy:
    """Relays one connection to the server, whatever host the client asks for."""

    def __init__(self, listening: socket.socket, server: Server) -> None:
        self.url = f"127.0.0.1:{listening.getsockname()[1]}"
        self.heads: list[bytes] = []
        self._server_port = int(server.url.rpartition(":")[2])
        threading.Thread(target=self._relay, args=(listening,), daemon=True).start()

    def _relay(self, listening: socket.socket) -> None:
        with (
            suppress(OSError),  # the test is over
            listening.accept()[0] as client,
            client.makefile("rb", buffering=0) as file,
            socket.create_connection(("127.0.0.1", self._server_port)) as upstream,
        ):
            head = b"".join(itertools.takewhile(b"\r\n".__ne__, file))
            self.heads.append(head)
            if head.startswith(b"CONNECT "):
                client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            else:
                upstream.sendall(head + b"\r\n")
            peers = {client: upstream, upstream: client}
            while data := (source := select.select(list(peers), [], [])[0][0]).recv(65536):
                peers[source].sendall(data)


@pytest.fixture
def proxy(server, monkeypatch) -> Iterator[Proxy]:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield Proxy(listening, server)
        listening.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def certificate(server: Server, tmp_path: Path) -> Path:
    """Make the server use TLS as gateway.invalid, and return its self-signed certificate."""
    key, path = ec.generate_private_key(ec.SECP256R1()), tmp_path / "gateway.pem"
    name = x509.Name.from_rfc4514_string("CN=gateway.invalid")
    start, end = (datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (2020, 2120))
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, start, end)
    names = x509.SubjectAlternativeName([x509.DNSName("gateway.invalid")])
    signed = builder.add_extension(names, critical=False).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    key_pem = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    path.write_bytes(signed.public_bytes(pem) + key_pem)
    server.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.tls.load_cert_chain(path)
    return path


def test_http_proxy_forwards_the_request(server, proxy, connect, monkeypatch):
    monkeypatch.setenv("HTTP_PROXY", f"http://ada:a%20b@{proxy.url}")
    server.responses = [OK]
    assert connect("gateway.invalid:7000/accord")("health") == {}
    assert proxy.heads[0].startswith(b"GET http://gateway.invalid:7000/accord/api/v1/health ")
    assert b"\r\nHost: gateway.invalid:7000\r\n" in proxy.heads[0]
    assert b"\r\nProxy-Authorization: Basic YWRhOmEgYg==\r\n" in proxy.heads[0]


def test_https_proxy_tunnels_without_seeing_the_token(
    server, proxy, certificate, connect, monkeypatch
):
    monkeypatch.setenv("HTTPS_PROXY", proxy.url)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    server.responses = [OK, OK]
    call = connect("https://gateway.invalid", "secret")
    assert (call("health"), call("health"), server.connections) == ({}, {}, 1)
    assert proxy.heads[0].startswith(b"CONNECT gateway.invalid:443 ")
    assert b"secret" not in proxy.heads[0]
    assert server.heads[0].startswith(b"GET /api/v1/health ")
    assert b"Bearer secret" in server.heads[0]


def test_certificate_of_another_host_is_rejected(server, certificate, connect, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    with pytest.raises(Unreachable, match="certificate verify failed"):
        connect(f"https://{server.url}")("health")


@pytest.mark.parametrize(
    ("host", "no_proxy"), [("127.0.0.1", ""), ("localhost", ""), ("127.1", "other,127.1")]
)
def test_loopback_and_no_proxy_hosts_bypass_the_proxy(
    server, proxy, connect, monkeypatch, host, no_proxy
):
    # The resolver accepts the short form 127.1, but the client does not know it as loopback.
    monkeypatch.setenv("HTTP_PROXY", proxy.url)
    monkeypatch.setenv("NO_PROXY", no_proxy)
    server.responses = [OK]
    assert connect(server.url.replace("127.0.0.1", host))("health") == {}
    assert proxy.heads == []


def test_forked_child_does_not_reuse_its_parents_connection(server, monkeypatch):
    server.responses = [OK, OK]
    with Client(server.url, timeout=5) as client:
        client.health()
        monkeypatch.setattr(os, "getpid", lambda: 0)
        client.health()
    assert server.connections == 2


@pytest.mark.parametrize(
    "url", ["http://ann:hunter2@127.0.0.1:1", "ftp://ann:hunter2@lab", "ann:hunter2/@["]
)
def test_errors_leave_out_the_password(url):
    with Client(url) as client, pytest.raises(AccordClientError) as raised:
        client.health()
    assert "hunter2" not in str(raised.value)
