"""The proxy of a sandbox, on a real socket."""

import errno
import queue
import select
import socket
import ssl
import struct
import threading
from contextlib import ExitStack, suppress

import pytest

from accord.core.model.network import ALL_ADDRESSES, HostRules, NetworkRules
from accord.sandbox.cpu_throttle import CpuThrottle
from accord.sandbox.egress import EgressProxy, RelayLimits
from accord.system.clock import SystemClock
from accord.system.own_ports import mark_port
from tests.support.clock import FakeClock

ALIAS = "127.0.0.2"


class Network:
    """A proxy that allows one port of localhost, on which the test itself accepts connections.

    The proxy listens on the same port of ``ALIAS``, which stands for ``host``.
    """

    def __init__(
        self, stack: ExitStack, host: str = "localhost", clock=None, max_connections: int = 64
    ) -> None:
        self._stack = stack
        self._site = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._site.settimeout(30)
        self.port = self._site.getsockname()[1]
        self.refusals: queue.SimpleQueue[str] = queue.SimpleQueue()

        class AliasProxy(EgressProxy):
            def _find_upstream(self, client):
                return self._connect(host, client.getsockname()[1])

        self.proxy = AliasProxy(
            socket.create_server((ALIAS, self.port)).detach(),
            HostRules([f"{host}:{self.port}", "127.0.0.1"]),
            NetworkRules(),
            RelayLimits(CpuThrottle(clock or SystemClock()), max_connections),
            lambda refusal: self.refusals.put(str(refusal)),
        )
        stack.callback(self.proxy.close)

    def connect(self, buffer_bytes: int = 64 << 10) -> socket.socket:
        client = self._stack.enter_context(socket.socket())
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
        client.settimeout(30)
        client.connect((ALIAS, self.port))
        return client

    def has_waiting_connection(self, timeout_seconds: float) -> bool:
        return bool(select.select([self._site], [], [], timeout_seconds)[0])

    def accept(self) -> socket.socket:
        return self._stack.enter_context(self._site.accept()[0])

    def stop_responding(self) -> None:
        """Fill the site's backlog, so that it ignores further connections."""
        self._site.listen(0)
        self._stack.enter_context(socket.create_connection(self._site.getsockname(), timeout=30))

    def deliver(self, data: bytes) -> bytes:
        """Send all bytes of a new connection, and return all that the site receives."""
        client = self.connect()
        client.sendall(data)
        with suppress(OSError):  # the proxy has refused them already
            client.shutdown(socket.SHUT_WR)
        with self.accept().makefile("rb") as received:
            return received.read()


@pytest.fixture
def network():
    with ExitStack() as stack:
        yield Network(stack)


def test_the_proxy_outlasts_a_shortage_of_descriptors(monkeypatch):
    accept = socket.socket.accept
    errors = [OSError(errno.EMFILE, "Too many open files")]

    def fail_once(self):
        if errors and self.getsockname()[0] == ALIAS:
            raise errors.pop()
        return accept(self)

    monkeypatch.setattr(socket.socket, "accept", fail_once)
    with ExitStack() as stack:
        assert Network(stack, "127.0.0.1").deliver(b"hello") == b"hello"
    assert not errors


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
    assert network.deliver(hello) == (hello if name == "localhost" else b"")


def test_plain_http_reaches_no_other_site_at_the_address(network):
    request = b"POST / HTTP/1.1\r\nHost: other.test\r\nContent-Length: 4\r\n\r\nbody"
    received = network.deliver(request + request)
    assert received.count(b"body") == 1
    assert b"other.test" not in received


@pytest.mark.parametrize(
    "data", [b"GET http://other.test/ HTTP/1.0\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\n", b"\x16junk"]
)
def test_a_tunnel_to_a_name_carries_nothing_else(network, data):
    assert network.deliver(data) == b""


def test_a_tunnel_to_an_allowed_address_carries_any_protocol():
    with ExitStack() as stack:
        network = Network(stack, "127.0.0.1")
        assert network.deliver(b"SSH-2.0") == b"SSH-2.0"


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_an_allowed_port_is_refused_while_a_server_has_marked_it(host):
    with ExitStack() as stack:
        network = Network(stack, host)
        with mark_port(network.port):
            with suppress(ConnectionResetError):  # the refusal can arrive before connect returns
                network.connect()
            assert "belongs to Accord itself" in network.refusals.get(timeout=30)
            assert not network.has_waiting_connection(0)

        network.connect()
        assert network.has_waiting_connection(30)


def test_new_rules_cut_only_the_connections_that_they_deny(network):
    client = network.connect()
    client.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    site = network.accept()
    network.proxy.restrict(NetworkRules(allow=("localhost",), deny=(ALL_ADDRESSES,)))
    site.sendall(b"a")
    assert client.recv(1) == b"a"
    network.proxy.restrict(NetworkRules(deny=("127.0.0.0/8", "::1")))
    assert client.recv(1) == b""
    with pytest.raises(ConnectionResetError):
        network.connect().recv(1)
    assert "own rules deny" in network.refusals.get(timeout=30)


def test_a_transfer_pauses_when_it_has_used_its_cpu_time(monkeypatch):
    clock = FakeClock()
    pausing_threads: queue.SimpleQueue[threading.Thread] = queue.SimpleQueue()
    with ExitStack() as stack:
        network = Network(stack, "127.0.0.1", clock)
        client = network.connect()
        site = network.accept()
        client.sendall(b"a")
        assert site.recv(1) == b"a"

        def record_pause(stop: threading.Event, _seconds: float) -> bool:
            pausing_threads.put(threading.current_thread())
            return stop.wait()

        monkeypatch.setattr(clock, "wait_event", record_pause)
        monkeypatch.setattr("accord.sandbox.cpu_throttle.MAX_CORES", 1e-9)
        client.sendall(b"b")
        assert pausing_threads.get(timeout=30).name == "egress"


@pytest.mark.parametrize("first_byte", [b"G", b"\x16"], ids=["HTTP", "TLS"])
def test_an_unfinished_head_pauses_when_it_has_used_its_cpu_time(monkeypatch, first_byte):
    clock = FakeClock()
    pausing_threads: queue.SimpleQueue[threading.Thread] = queue.SimpleQueue()

    def record_pause(stop: threading.Event, _seconds: float) -> bool:
        pausing_threads.put(threading.current_thread())
        return stop.wait()

    monkeypatch.setattr(clock, "wait_event", record_pause)
    monkeypatch.setattr("accord.sandbox.cpu_throttle.MAX_CORES", 1e-9)
    with ExitStack() as stack:
        Network(stack, clock=clock).connect().sendall(first_byte)
        # One thread accepts connections, and the other serves this one.
        assert pausing_threads.get(timeout=10) != pausing_threads.get(timeout=10)


def test_closing_ends_a_connection_to_a_host_that_does_not_respond(monkeypatch):
    look_up = socket.getaddrinfo
    is_accepted = threading.Event()

    def note_lookup(host, *rest, **options):
        if host == "127.0.0.1":
            is_accepted.set()
        return look_up(host, *rest, **options)

    with ExitStack() as stack:
        network = Network(stack, "127.0.0.1")
        network.stop_responding()
        monkeypatch.setattr(socket, "getaddrinfo", note_lookup)
        client = network.connect()
        assert is_accepted.wait(30)
        network.proxy.close()
        client.settimeout(10)
        with pytest.raises(ConnectionResetError):
            client.recv(1)


def fill(connection: socket.socket) -> int:
    """Send until the peer has taken nothing for a moment, and return the number of bytes."""
    sent_bytes = 0
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16 << 10)
    connection.settimeout(0.3)
    with suppress(TimeoutError):
        while True:
            sent_bytes += connection.send(bytes(16 << 10))
    connection.settimeout(30)
    return sent_bytes


def count_received_bytes(connection: socket.socket) -> int:
    with connection.makefile("rb") as received:
        return len(received.read())


def test_a_connection_that_nobody_reads_holds_less_than_a_mebibyte():
    with ExitStack() as stack:
        network = Network(stack, "127.0.0.1")
        uploader, _ = network.connect(), network.accept()
        _, sender = network.connect(), network.accept()
        assert fill(uploader) < 1 << 20
        assert fill(sender) < 1 << 20


def test_the_kernel_keeps_no_data_of_a_closed_proxy():
    with ExitStack() as stack:
        network = Network(stack, "127.0.0.1", max_connections=1)
        client, site = network.connect(), network.accept()
        fill(client)
        network.proxy.close()
        poll = select.poll()
        poll.register(site, select.POLLERR)
        assert poll.poll(30_000), "the connection was not reset"


@pytest.mark.parametrize("is_reset", [False, True])
def test_an_unread_response_counts_as_a_connection_and_arrives_whole(is_reset):
    with ExitStack() as stack:
        network = Network(stack, "127.0.0.1", max_connections=1)
        client = network.connect(buffer_bytes=4096)
        with network.accept() as site:
            site.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0))
            client.sendall(b"?")
            assert site.recv(1)
            site.sendall(bytes(30_000))
        network.connect()
        assert not network.has_waiting_connection(0.3)
        assert count_received_bytes(client) == 30_000
        assert network.has_waiting_connection(30)


def test_a_download_that_the_program_abandons_frees_its_connection():
    with ExitStack() as stack:
        network = Network(stack, "127.0.0.1", max_connections=1)
        with network.connect():
            fill(network.accept())
        network.connect()
        assert network.has_waiting_connection(30)
