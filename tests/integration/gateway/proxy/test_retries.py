"""The proxy retries requests whose clients would count an HTTP failure as a wrong answer."""

from __future__ import annotations

import http.client
import json
import re
from contextlib import ExitStack

import gevent
import pytest

from accord.config import GatewaySettings
from accord.gateway.client_info import ClientInfo
from accord.gateway.proxy import retries
from accord.gateway.proxy.fair_slots import FairSlots
from accord.gateway.proxy.messages import ProxyRequest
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

REQUEST = ProxyRequest(
    method=b"POST",
    target=b"/run_code",
    version=b"1.1",
    headers=((b"Host", b"lab"), (b"Content-Length", b"2")),
    body=b"{}",
)
KEY_PATTERN = re.compile(rb"\r\nIdempotency-Key: \w+")


@pytest.fixture(autouse=True)
def _no_late_responses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retries, "_IDENTIFY_TIMEOUT_SECONDS", 60)
    monkeypatch.setattr(retries, "_MAX_SILENCE_SECONDS", 60)


@pytest.fixture
def _late_responses(_no_late_responses: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retries, "_IDENTIFY_TIMEOUT_SECONDS", 0.01)
    monkeypatch.setattr(retries, "_MAX_SILENCE_SECONDS", 0.01)


def fetch(clients: Clients) -> tuple[int, bytes]:
    with begin_response(clients.send(RUN_CODE)) as response:
        return response.status, response.read()


def wait_for_requests(gateway: Gateway, count: int) -> None:
    while len(gateway.requests) < count:
        gevent.idle()


def test_proxy_retries_until_it_gets_a_complete_result(gateway: Gateway, clients: Clients) -> None:
    body = b'{"status": "Success"}'
    result = make_response(200, body)
    gateway.respond_with(
        AUTHENTICATED, b"", make_response(503), make_response(429), result[:-5], result
    )
    assert fetch(clients) == (200, body)
    assert gateway.requests[1:] == [gateway.requests[1]] * 5
    assert KEY_PATTERN.sub(b"", gateway.requests[1]) == RUN_CODE


def test_client_error_is_returned_without_retry(gateway: Gateway, clients: Clients) -> None:
    gateway.respond_with(AUTHENTICATED, make_response(422))
    assert fetch(clients) == (422, b"{}")


@pytest.mark.usefixtures("_late_responses")
def test_a_large_response_to_an_unknown_caller_is_not_buffered(
    gateway: Gateway, clients: Clients
) -> None:
    large = make_response(200, bytes((256 << 10) + 1))
    with begin_response(clients.send(RUN_CODE)) as response:
        gateway.respond_with(large[:100], large[:100])
        with pytest.raises(http.client.IncompleteRead) as raised:
            response.read()
    assert b"too large" in raised.value.partial


@pytest.mark.usefixtures("_late_responses")
@pytest.mark.parametrize(("version", "encoding"), [(b"1.1", "chunked"), (b"1.0", None)])
def test_waiting_client_is_kept_alive_until_there_is_a_result(
    gateway: Gateway, clients: Clients, version: bytes, encoding: str | None
) -> None:
    with begin_response(clients.send(RUN_CODE.replace(b"1.1", version))) as response:
        assert response.read(1) == b" "
        assert response.getheader("Transfer-Encoding") == encoding
        assert response.getheader("X-Accel-Buffering") == "no"
        gateway.respond_with(AUTHENTICATED, make_response(200, b'{"status": "Success"}'))
        assert (response.status, json.load(response)) == (200, {"status": "Success"})


@pytest.mark.usefixtures("_late_responses")
def test_connection_is_reused_after_a_late_response(gateway: Gateway, clients: Clients) -> None:
    client = clients.send(RUN_CODE)
    with begin_response(client) as response:
        gateway.respond_with(AUTHENTICATED, make_response(200, b"1"), make_response(200, b"2"))
        assert (json.load(response), response.will_close) == (1, False)
    client.sendall(RUN_CODE)
    with begin_response(client) as response:
        assert json.load(response) == 2


@pytest.mark.parametrize("run_timeout", [0.1, 1, 2, 10, 30, 600])
def test_keepalive_starts_before_the_strictest_client_gives_up(
    run_timeout: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.undo()
    body = json.dumps({"compile_timeout": 600, "run_timeout": run_timeout}).encode()
    assert retries._IDENTIFY_TIMEOUT_SECONDS + retries.max_silence(body) < run_timeout + 2


@pytest.mark.usefixtures("_late_responses")
def test_client_is_kept_alive_while_the_gateway_hangs(gateway: Gateway, clients: Clients) -> None:
    gateway.respond_with()  # not even the probe gets a response
    assert clients.send(RUN_CODE).recv(1000).startswith(b"HTTP/1.1 200 ")


@pytest.mark.usefixtures("_late_responses")
@pytest.mark.parametrize("body", [b'{"detail": "wrong"}', b""])
def test_late_refusal_cannot_be_taken_for_a_result(
    gateway: Gateway, clients: Clients, body: bytes
) -> None:
    with begin_response(clients.send(RUN_CODE)) as response:
        gateway.respond_with(AUTHENTICATED, make_response(422, body))
        with pytest.raises(http.client.IncompleteRead) as raised:
            response.read()
    assert raised.value.partial.strip() == body


@pytest.mark.usefixtures("_late_responses")
def test_late_refusal_without_chunks_is_not_valid_json(gateway: Gateway, clients: Clients) -> None:
    with begin_response(clients.send(RUN_CODE.replace(b"1.1", b"1.0"))) as response:
        gateway.respond_with(AUTHENTICATED, make_response(422, b'{"detail": "wrong"}\n'))
        assert response.read().strip() == b'{"detail": "wrong"'


def test_repeated_request_does_not_join_the_task_of_an_abandoned_one(
    gateway: Gateway, clients: Clients
) -> None:
    gateway.respond_with(AUTHENTICATED)
    abandoned = clients.send(RUN_CODE)
    wait_for_requests(gateway, 2)
    abandoned.close()
    gevent.idle()
    for response in (b"", make_response(200), make_response(200)):
        gateway.responses.put(response)
    client = clients.send(RUN_CODE)
    read_until(client, b"{}")
    client.sendall(RUN_CODE)
    read_until(client, b"{}")
    unanswered, retried, new = (KEY_PATTERN.findall(sent) for sent in gateway.requests[1:])
    assert unanswered != retried != new


@pytest.mark.parametrize(
    "probes",
    [[make_response(200)], [b""] * 3, [make_response(500)] * 3],
    ids=["anonymous", "malformed", "crashing"],
)
def test_request_of_an_unknown_caller_is_not_retried(
    gateway: Gateway, clients: Clients, probes: list[bytes]
) -> None:
    gateway.respond_with(*probes, make_response(503))
    assert fetch(clients)[0] == 503
    assert gateway.requests.count(RUN_CODE) == 1


def test_request_that_forges_a_retryable_status_is_not_retried(
    gateway: Gateway, clients: Clients
) -> None:
    """uWSGI would echo the version in its status line."""
    gateway.respond_with()
    client = clients.send(RUN_CODE.replace(b"HTTP/1.1", b"HTTP/1.1 503"))
    assert read_until_closed(client).startswith(b"HTTP/1.1 400 ")
    assert gateway.requests == []


def test_client_that_disconnects_frees_its_slot(gateway: Gateway, clients: Clients) -> None:
    def count_running() -> bytes:
        return clients.proxy._retrier.add_load_header(REQUEST).headers[0][1].split()[0]

    gateway.respond_with(AUTHENTICATED)
    client = clients.send(RUN_CODE)
    wait_for_requests(gateway, 2)
    assert count_running() == b"1"
    client.close()
    gevent.idle()
    assert count_running() == b"0"


def test_user_beyond_the_buffer_limit_is_passed_on_unbuffered(
    gateway: Gateway, clients: Clients
) -> None:
    gateway.respond_with(AUTHENTICATED, make_response(503))
    retrier = clients.proxy._retrier
    with retrier._charge_buffer("ann", 1 << 30):
        assert fetch(clients)[0] == 503
        assert retrier._has_buffer_space("bob", 4 << 20)


def test_only_unread_requests_are_limited(gateway: Gateway, clients: Clients) -> None:
    """No time needs to pass between requests, and those that wait for a result do not count."""
    retrier = clients.proxy._retrier
    total = 300
    limit = retries._MAX_UNREAD_REQUESTS_PER_PROCESS * GatewaySettings().process_count
    gateway.listener.listen(total)
    senders = [
        gevent.spawn(retrier._send_in_turn, REQUEST, ClientInfo("lab"), "eve") for _ in range(total)
    ]
    with ExitStack() as stack:
        connections = [stack.enter_context(gateway.listener.accept()[0]) for _ in range(limit)]
        gevent.idle()
        assert retrier._unread.waiting_count == total - limit

        senders.append(gevent.spawn(retrier._send_in_turn, REQUEST, ClientInfo("lab"), "ann"))
        with gateway.listener.accept()[0] as connection:  # another user does not wait
            assert connection.recv(1000) == RUN_CODE
            connection.sendall(make_response(201))
        assert senders.pop().get(timeout=30).status == 201

        for index in range(total):
            assert connections[index].recv(1000) == RUN_CODE
            if len(connections) < total:
                connections.append(stack.enter_context(gateway.listener.accept()[0]))
        for connection in connections:
            connection.sendall(make_response(200))
    assert {sender.get(timeout=30).status for sender in senders} == {200}


def test_slots_are_shared_between_users() -> None:
    slots = FairSlots(capacity=4, guaranteed=1)
    users = ["eve"] * 8 + ["ann"] * 3
    greenlets = [gevent.spawn(slots.acquire, user) for user in users]

    def admitted() -> list[str]:
        gevent.idle()
        return [user for user, greenlet in zip(users, greenlets, strict=True) if greenlet.dead]

    assert admitted() == ["eve"] * 4 + ["ann"]
    slots.release("eve")
    slots.release("eve")
    assert admitted() == ["eve"] * 4 + ["ann"] * 2
    gevent.killall(greenlets)
    assert (slots.taken_count, slots.waiting_count) == (4, 0)
