"""The proxy keeps connections open, and no request or response can pass for another one."""

from __future__ import annotations

import errno
import http.client

import gevent
import pytest
from gevent import socket
from gevent.event import Event
from gevent.server import StreamServer

from accord.gateway.proxy import connections, server
from accord.gateway.proxy.connections import KeepAlive, SlowClientBudget
from accord.gateway.proxy.messages import END_OF_HEAD, LAST_CHUNK, parse_request
from accord.gateway.proxy.reader import MAX_HEAD_BYTES
from tests.integration.gateway.proxy.peers import (
    AUTHENTICATED,
    RUN_CODE,
    Clients,
    Gateway,
    begin_response,
    make_response,
    read_until,
    read_until_closed,
)

GET = b"GET /a HTTP/1.1\r\nHost: lab\r\n\r\n"
POST = b"POST /a HTTP/1.1\r\nHost: lab\r\n"
CHUNKED_POST = POST + b"Transfer-Encoding: chunked\r\n\r\n"
SMUGGLED = b"DELETE /smuggled HTTP/1.1\r\nHost: lab\r\n\r\n"
CHUNKED_HEAD = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def is_kept(client: socket.socket) -> bool:
    """Read a response, and return whether it leaves the connection open."""
    with begin_response(client) as response:
        response.read()
        return not response.will_close


@pytest.mark.parametrize(
    ("method", "response", "body"),
    [
        ("GET", b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nhi", b"hi"),
        ("GET", make_response(200, bytes(1 << 20)), bytes(1 << 20)),
        ("GET", CHUNKED_HEAD + b"1\r\nh\r\n1\r\ni\r\n0\r\n\r\n", b"hi"),
        ("GET", b"HTTP/1.1 204 No Content\r\n\r\n", b""),
        ("GET", b"HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n", b""),
        ("HEAD", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n", b""),
        # A program in a workspace chooses its own response.
        ("GET", make_response(200, b"hi") + make_response(200, b"forged"), b"hi"),
        ("GET", CHUNKED_HEAD + LAST_CHUNK + make_response(200, b"forged"), b""),
        ("HEAD", make_response(200, make_response(200, b"forged")), b""),
    ],
    ids="sized large chunked 204 304 head too-long after-chunks head-with-body".split(),  # noqa: SIM905
)
def test_each_request_on_a_connection_gets_its_own_response(
    gateway: Gateway, clients: Clients, method: str, response: bytes, body: bytes
) -> None:
    gateway.respond_with(response, make_response(200, b"second"))
    client = clients.send(GET.replace(b"GET", method.encode()))
    with begin_response(client, method) as first:
        assert (first.read(), first.will_close) == (body, False)
    client.sendall(GET)
    assert read_until(client, b"second") == make_response(200, b"second")


def test_pipelined_requests_are_forwarded_one_by_one(gateway: Gateway, clients: Clients) -> None:
    post = POST + b"Content-Length: %d\r\n\r\n%s" % (len(SMUGGLED), SMUGGLED)
    responses = [make_response(200, body) for body in (b"1", b"2", b"last")]
    gateway.respond_with(responses[0], AUTHENTICATED, *responses[1:])
    client = clients.send(post + b"\r\n" + RUN_CODE + GET)
    assert read_until(client, b"last") == b"".join(responses)
    assert (gateway.requests[0], gateway.requests[-1]) == (post, GET)


@pytest.mark.parametrize(
    ("request_head", "response"),
    [
        (GET.replace(b"1.1", b"1.0"), make_response(200)),
        (GET.replace(b"Host", b"Connection: TE, Close\r\nHost"), make_response(200)),
        (GET, b"HTTP/1.1 200 OK\r\n\r\nuntil closed"),
        (POST + b"Content-Length: %d\r\n\r\n" % len(SMUGGLED), make_response(401)),
    ],
    ids=["HTTP/1.0", "client's wish", "no length", "unread body"],
)
def test_a_connection_that_cannot_be_reused_says_so_and_ends(
    gateway: Gateway, clients: Clients, request_head: bytes, response: bytes
) -> None:
    gateway.respond_with(response, make_response(200))
    client = clients.send(request_head)
    assert b"\r\nConnection: close\r\n" in read_until(client, END_OF_HEAD)
    client.sendall(SMUGGLED)
    assert read_until_closed(client) == response.partition(END_OF_HEAD)[2]
    assert gateway.requests == [request_head]  # with its version, which decides who is trusted


@pytest.mark.parametrize(
    "response", [make_response(200, b"cut off")[:-3], CHUNKED_HEAD + b"3\r\ncut\r\n"]
)
def test_a_response_that_is_cut_off_does_not_look_complete(
    gateway: Gateway, clients: Clients, response: bytes
) -> None:
    gateway.respond_with(response)
    with begin_response(clients.send(GET)) as received, pytest.raises(http.client.IncompleteRead):
        received.read()


@pytest.mark.parametrize(
    "headers",
    [
        b"Content-Length: 5\r\nTransfer-Encoding: chunked",
        b"Transfer-Encoding: chunked\r\nContent-Length: 5",
        b"Content-Length: 5\r\nContent-Length: 0",
        b"Content-Length: 5, 0",
        b"Content-Length: +5",
        b"Content-Length: 0x5",
        b"Content-Length : 5",
        b"Content_Length: 5",
        b"Content-Length: 5\r\nTransfer_Encoding: chunked",
        b"Transfer-Encoding: xchunked",
        b"Transfer-Encoding: chunked, identity",
        b"Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
        b"Transfer-Encoding:\vchunked",
        b"Transfer-Encoding:\r\n chunked",
        b"X: y\r\n Content-Length: 5",
        b"X: y\r\n\tContent-Length: 5",
        b"X: y\nContent-Length: 5",
        b"X: y\rContent-Length: 5",
        b"Host: other",
    ],
)
def test_a_request_with_an_ambiguous_end_is_refused(
    gateway: Gateway, clients: Clients, headers: bytes
) -> None:
    gateway.respond_with()
    client = clients.send(POST + headers + END_OF_HEAD + LAST_CHUNK + SMUGGLED)
    received = read_until_closed(client)
    assert (received[:12], received.count(b"HTTP/1.1"), gateway.requests) == (
        b"HTTP/1.1 400",
        1,
        [],
    )


def test_a_response_with_an_ambiguous_end_is_not_relayed(
    gateway: Gateway, clients: Clients
) -> None:
    head = b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\nTransfer-Encoding: chunked\r\n\r\n"
    gateway.respond_with(head + LAST_CHUNK + b"HT")
    assert clients.send(GET).recv(100) == b""


@pytest.mark.parametrize("has_begun", [False, True], ids=["before", "during the response"])
def test_a_connection_ends_if_requests_that_were_sent_ahead_are_dropped(
    gateway: Gateway, clients: Clients, has_begun: bool
) -> None:
    """What follows the dropped bytes may be the middle of a body."""
    client = clients.send(GET)
    with gateway.accept() as upstream:
        if has_begun:
            upstream.sendall(CHUNKED_HEAD)
            read_until(client, END_OF_HEAD)
        client.sendall(POST + b"Content-Length: 999999\r\n\r\n" + bytes(MAX_HEAD_BYTES))
        gevent.idle()
        client.sendall(SMUGGLED)
        upstream.sendall(LAST_CHUNK if has_begun else make_response(200))
    received = read_until_closed(client)
    assert received == LAST_CHUNK if has_begun else b"\r\nConnection: close\r\n" in received


def test_chunks_are_refused_in_http_1_0() -> None:
    assert parse_request(CHUNKED_POST.replace(b"1.1", b"1.0")) is None


@pytest.mark.parametrize(
    "body",
    [
        b"2\nhi\r\n0\r\n\r\n",
        b"2;\nx\r\nhi\r\n0\r\n\r\n",
        b"2\r\nhixx0\r\n\r\n",
        b"2\r\nhi\n0\r\n\r\n",
        b"0x2\r\nhi\r\n0\r\n\r\n",
        b"-0\r\n\r\n",
        b"0_0\r\n\r\n",
        b"10000000000000000\r\n\r\n",
        b"0\r\nX: y\n\r\n",
        b"0\r\n",  # the next request is no trailer
    ],
)
def test_a_malformed_chunk_ends_the_request_as_incomplete(
    gateway: Gateway, clients: Clients, body: bytes
) -> None:
    client = clients.send(CHUNKED_POST + body + SMUGGLED)
    with gateway.accept() as upstream:
        received = read_until_closed(upstream)
        upstream.sendall(make_response(400))
    assert b"smuggled" not in received
    assert not received.endswith(LAST_CHUNK)
    assert not is_kept(client)


def test_a_chunked_request_is_relayed_as_it_arrives(gateway: Gateway, clients: Clients) -> None:
    client = clients.send(CHUNKED_POST + b"02;name=value\r\nhi\r\n")
    with gateway.accept() as upstream:
        assert read_until(upstream, b"hi\r\n") == CHUNKED_POST + b"2\r\nhi\r\n"
        client.sendall(b"0\r\nContent-Length: 5\r\n\r\n")
        assert read_until(upstream, END_OF_HEAD) == LAST_CHUNK
        upstream.sendall(make_response(200))
    assert is_kept(client)


@pytest.mark.parametrize("path", [b"/a", b"/run_code"])
def test_a_client_that_waits_for_100_continue_is_told_to_send_its_body(
    gateway: Gateway, clients: Clients, path: bytes
) -> None:
    head = POST.replace(b"/a", path) + b"Content-Length: 2\r\n"
    client = clients.send(head + b"Expect: 100-Continue\r\n\r\n")
    assert read_until(client, END_OF_HEAD) == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.sendall(b"{}")
    if path == b"/run_code":
        with gateway.accept() as probe:
            read_until(probe, END_OF_HEAD)
            probe.sendall(AUTHENTICATED)
    with gateway.accept() as upstream:
        assert b"Expect" not in read_until(upstream, b"{}")
        upstream.sendall(make_response(200))
    assert is_kept(client)


def test_http_1_0_gets_no_100_continue(gateway: Gateway, clients: Clients) -> None:
    gateway.respond_with(make_response(200))
    head = POST.replace(b"1.1", b"1.0") + b"Expect: 100-continue\r\nContent-Length: 2\r\n\r\n"
    assert read_until_closed(clients.send(head + b"{}")).startswith(b"HTTP/1.1 200 ")


def test_unescaped_characters_of_a_query_reach_the_gateway(
    gateway: Gateway, clients: Clients
) -> None:
    gateway.respond_with(make_response(200))
    assert is_kept(clients.send(GET.replace(b"/a", '/a?b="é"%20'.encode())))
    assert gateway.requests == [GET.replace(b"/a", b'/a?b="%C3%A9"%20')]


def test_a_head_that_is_too_large_is_refused(clients: Clients) -> None:
    client = clients.send(GET.replace(b"/a", b"/" + b"a" * (64 << 10)))
    assert read_until_closed(client).startswith(b"HTTP/1.1 431 ")


@pytest.mark.timeout(20)
@pytest.mark.parametrize(
    "header",
    [b"X:" + b" " * 120_000 + bytes([illegal]) + b"x" for illegal in b"\0\v\f\r"]
    + [b"Content-Length: " + b"1" * 5000],
    ids=["NUL", "VT", "FF", "CR", "long number"],
)
def test_hostile_header_is_rejected_quickly(header: bytes) -> None:
    assert parse_request(b"GET / HTTP/1.1\r\nHost: lab\r\n" + header + b"\r\n\r\n") is None


@pytest.mark.parametrize("sent_ahead", [b"", GET, bytes(100_000)], ids=["none", "request", "flood"])
def test_the_gateway_sees_a_disconnect_on_a_reused_connection(
    gateway: Gateway, clients: Clients, sent_ahead: bytes
) -> None:
    client = clients.send(GET)
    with gateway.accept() as upstream:
        upstream.sendall(make_response(200))
        assert is_kept(client)
    client.sendall(GET + sent_ahead)
    with gateway.accept() as upstream:
        assert upstream.getpeername().startswith(b"\0accord/lab/")
        client.close()
        assert read_until_closed(upstream) == GET


def test_an_idle_connection_is_closed_after_its_timeout(
    gateway: Gateway, clients: Clients, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "IDLE_TIMEOUT_SECONDS", 0.01)
    gateway.respond_with(make_response(200))
    assert read_until_closed(clients.send(GET)) == make_response(200)


def test_one_host_cannot_take_all_idle_connections(gateway: Gateway, clients: Clients) -> None:
    clients.proxy._keep_alive = KeepAlive(capacity=4)
    gateway.respond_with(*[make_response(200)] * 9)
    first = clients.send(GET, "eve")
    assert is_kept(first)
    hosts = ["eve", "eve", "ann", "ann", "bob", "cem"]
    kept = [host for host in hosts if is_kept(clients.send(GET, host))]
    assert kept == ["eve", "ann", "bob"]
    first.sendall(GET)
    assert is_kept(first)
    first.close()
    gevent.idle()
    assert is_kept(clients.send(GET, "cem"))


def test_a_post_that_races_with_the_close_of_its_connection_is_served(
    gateway: Gateway, clients: Clients, monkeypatch: pytest.MonkeyPatch
) -> None:
    gateway.respond_with(*[make_response(200)] * 5)
    busy, racing, quiet = (clients.send(GET) for _ in range(3))
    assert all(map(is_kept, (busy, racing, quiet)))
    gevent.idle()
    post = POST + b"Content-Length: 0\r\n\r\n"
    clients.proxy.request_stop()

    monkeypatch.setattr(connections, "MIN_IDLE_SECONDS", 60)
    clients.proxy._keep_alive.close_idle()
    busy.sendall(post)
    assert not is_kept(busy)

    monkeypatch.setattr(connections, "MIN_IDLE_SECONDS", 0)
    racing.sendall(post)  # it has arrived, but the proxy has not read it
    clients.proxy._keep_alive.close_idle()
    assert not is_kept(racing)
    assert (gateway.requests[3:], quiet.recv(1)) == ([post, post], b"")


def test_a_connection_that_races_with_the_close_of_the_listener_is_served_or_refused() -> None:
    listener = StreamServer(("127.0.0.1", 0), lambda sock, _: sock.sendall(b"served"))
    listener.start()
    listener.stop_accepting()  # as if the proxy were busy
    address = listener.address
    with socket.create_connection(address) as early:
        closer = gevent.spawn(server._close_listeners, [listener])
        gevent.idle()
        late = gevent.spawn(socket.socket.connect_ex, late_socket := socket.socket(), address)
        with late_socket:
            closer.join(2 * server._HANDSHAKE_SECONDS)
            listener.start_accepting()
            assert (early.recv(10), late.get(timeout=30)) == (b"served", errno.ECONNREFUSED)


def test_slow_reader_loses_only_its_own_oldest_connections() -> None:
    slow = SlowClientBudget(35 << 20)

    def wait(host: str) -> None:
        with slow.wait_for_client(host, None, 10 << 20):
            Event().wait()

    waiting = [gevent.spawn(wait, host) for host in ("ann", "eve", "eve", "eve", "bob")]
    gevent.joinall(waiting, timeout=30, count=2)
    assert [greenlet.dead for greenlet in waiting] == [False, True, True, False, False]
    gevent.killall(waiting)


def test_a_burst_of_new_connections_does_not_end_a_response() -> None:
    slow = SlowClientBudget(35 << 20)

    def wait(*, is_responding: bool) -> None:
        with slow.wait_for_client("ann", None, 10 << 20, is_responding=is_responding):
            Event().wait()

    waiting = [gevent.spawn(wait, is_responding=number == 0) for number in range(5)]
    gevent.joinall(waiting, timeout=30, count=2)

    assert [greenlet.dead for greenlet in waiting] == [False, True, True, False, False]
    gevent.killall(waiting)
