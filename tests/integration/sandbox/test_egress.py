"""The proxy of a sandbox, on a real socket."""

import errno
import socket
import ssl
from contextlib import ExitStack, closing, suppress

import pytest

from accord.core.model.network import ALL_ADDRESSES, HostRules, NetworkRules
from accord.sandbox.egress import EgressProxy


def test_the_proxy_outlasts_a_shortage_of_descriptors(monkeypatch):
    listener = socket.create_server(("127.0.0.1", 0))
    address, accept = listener.getsockname(), socket.socket.accept
    errors = [OSError(errno.EMFILE, "Too many open files")]

    def fail_once(self):
        if errors and self.getsockname() == address:
            raise errors.pop()
        return accept(self)

    monkeypatch.setattr(socket.socket, "accept", fail_once)
    with (
        closing(EgressProxy(listener.detach(), HostRules([]))),
        socket.create_connection(address, timeout=30) as client,
        client.makefile("rb") as response,
    ):
        client.sendall(b"CONNECT example.org:443 HTTP/1.1\r\nHost: example.org\r\n\r\n")
        assert b"is not allowed" in response.read()


class Network:
    """A proxy that allows one port of localhost, on which the test itself accepts connections."""

    def __init__(self, stack: ExitStack, host: str = "localhost") -> None:
        self._stack = stack
        self._site = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.authority = f"{host}:{self._site.getsockname()[1]}".encode()
        listener = socket.create_server(("127.0.0.1", 0))
        self._address = listener.getsockname()
        self.proxy = EgressProxy(
            listener.detach(), HostRules([self.authority.decode(), "127.0.0.1"])
        )
        stack.callback(self.proxy.close)

    def send(self, data: bytes) -> socket.socket:
        client = self._stack.enter_context(socket.create_connection(self._address, timeout=30))
        client.sendall(data)
        return client

    def open_tunnel(self) -> socket.socket:
        client = self.send(b"CONNECT %s HTTP/1.1\r\nHost: x\r\n\r\n" % self.authority)
        assert b"200" in client.recv(100)
        return client

    def accept(self) -> socket.socket:
        return self._stack.enter_context(self._site.accept()[0])

    def deliver(self, client: socket.socket, data: bytes) -> bytes:
        """Send the client's last bytes, and return all that the site receives."""
        client.sendall(data)
        with suppress(OSError):  # the proxy has refused them already
            client.shutdown(socket.SHUT_WR)
        with self.accept().makefile("rb") as received:
            return received.read()


@pytest.fixture
def network():
    with ExitStack() as stack:
        yield Network(stack)


def make_client_hello(name: str | None) -> bytes:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=name).do_handshake()
    return outgoing.read()


@pytest.mark.parametrize("record_bytes", [7, 16000])
@pytest.mark.parametrize("name", ["localhost", "other.test", None])
def test_a_tunnel_carries_tls_only_for_its_own_host(network, name, record_bytes):
    message = make_client_hello(name)[5:]
    parts = [message[n : n + record_bytes] for n in range(0, len(message), record_bytes)]
    hello = b"".join(b"\x16\x03\x01" + len(part).to_bytes(2) + part for part in parts)
    assert network.deliver(network.open_tunnel(), hello) == (hello if name == "localhost" else b"")


@pytest.mark.parametrize("is_tunnel", [True, False])
def test_plain_http_reaches_no_other_site_at_the_address(network, is_tunnel):
    client = network.open_tunnel() if is_tunnel else network.send(b"")
    target = b"/" if is_tunnel else b"http://%s/" % network.authority
    request = b"POST %s HTTP/1.1\r\nHost: other.test\r\nContent-Length: 4\r\n\r\nbody" % target
    received = network.deliver(client, request + request)
    assert received.count(b"body") == 1
    assert b"other.test" not in received


@pytest.mark.parametrize(
    "data", [b"GET http://other.test/ HTTP/1.0\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\n", b"\x16junk"]
)
def test_a_tunnel_to_a_name_carries_nothing_else(network, data):
    assert network.deliver(network.open_tunnel(), data) == b""


def test_a_request_for_an_https_url_is_not_sent_as_plain_text(network):
    client = network.send(b"GET https://%s/ HTTP/1.1\r\nHost: x\r\n\r\n" % network.authority)
    assert b"use CONNECT" in client.recv(4096)


def test_a_tunnel_to_an_allowed_address_carries_any_protocol():
    with ExitStack() as stack:
        network = Network(stack, "127.0.0.1")
        assert network.deliver(network.open_tunnel(), b"SSH-2.0") == b"SSH-2.0"


def test_new_rules_cut_only_the_connections_that_they_deny(network):
    request = b"GET http://%s/ HTTP/1.1\r\nHost: x\r\n\r\n" % network.authority
    client = network.send(request)
    site = network.accept()
    network.proxy.restrict(NetworkRules(allow=("localhost",), deny=(ALL_ADDRESSES,)))
    site.sendall(b"a")
    assert client.recv(1) == b"a"
    network.proxy.restrict(NetworkRules(deny=("127.0.0.0/8", "::1")))
    assert client.recv(1) == b""
    assert network.send(request).recv(1) == b""
