"""Idle connections do not starve other clients."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from accord.core.model.errors import Unavailable
from accord.gateway.http.slow_clients import (
    AUTH_TIMEOUT_SECONDS,
    OpenRequest,
    SlowClientReaper,
    accept_queue_length,
    is_disconnected,
)
from tests.support.clock import FakeClock


class SilentServer:
    """A server that accepts connections, never responds, and is limited to six."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        port = self._server.getsockname()[1]
        self.clock = FakeClock()
        self.requests: list[OpenRequest] = []
        self.reaper = SlowClientReaper([port], 6, self.clock)

    def connect(self, count: int, *, has_request: bool = False) -> list[socket.socket]:
        """Connect ``count`` clients in turn."""
        return [self._client(has_request=has_request) for _ in range(count)]

    def _client(self, *, has_request: bool) -> socket.socket:
        client = self._stack.enter_context(socket.create_connection(self._server.getsockname()))
        accepted = self._stack.enter_context(self._server.accept()[0])
        if has_request:
            self.requests.append(self.reaper.add_request(accepted.fileno()))
        self.reaper.reap()
        self.clock.advance(0.1)
        return client


@pytest.fixture
def silent_server() -> Iterator[SilentServer]:
    with ExitStack() as stack:
        yield SilentServer(stack)


def closed_flags(clients: list[socket.socket]) -> list[bool]:
    """Return, for each client, whether the server closed its connection."""
    return [_is_closed(client) for client in clients]


def _is_closed(client: socket.socket) -> bool:
    client.setblocking(False)
    try:
        return client.recv(1) == b""
    except BlockingIOError:
        return False


def test_oldest_idle_connection_is_evicted(silent_server: SilentServer) -> None:
    silent = silent_server.connect(7)
    assert closed_flags(silent) == [True] + [False] * 6


def test_a_connection_with_a_request_is_never_evicted(silent_server: SilentServer) -> None:
    served = silent_server.connect(8, has_request=True)
    silent_server.connect(8)
    assert closed_flags(served) == [False] * 8


def test_only_silent_and_anonymous_connections_time_out(silent_server: SilentServer) -> None:
    clients = [*silent_server.connect(1), *silent_server.connect(3, has_request=True)]
    anonymous, authenticated, _queued = silent_server.requests
    anonymous.start_auth_timeout()
    authenticated.start_auth_timeout()
    authenticated.lift_auth_timeout()

    silent_server.clock.advance(AUTH_TIMEOUT_SECONDS - 1)
    silent_server.reaper.reap()
    assert closed_flags(clients) == [False] * 4
    silent_server.clock.advance(2)
    silent_server.reaper.reap()
    assert closed_flags(clients) == [True, True, False, False]


def test_a_request_whose_connection_was_closed_cannot_go_on(silent_server: SilentServer) -> None:
    silent_server.connect(1, has_request=True)
    (request,) = silent_server.requests
    request.start_auth_timeout()

    silent_server.clock.advance(AUTH_TIMEOUT_SECONDS + 1)
    silent_server.reaper.reap()

    with pytest.raises(Unavailable, match="Send the request again"):
        request.lift_auth_timeout()


def test_client_disconnect_is_detected() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = socket.create_connection(server.getsockname())
        with server.accept()[0] as accepted:
            assert not is_disconnected(accepted.fileno())
            client.sendall(b"GET")
            assert not is_disconnected(accepted.fileno())
            accepted.recv(3)
            client.close()
            assert is_disconnected(accepted.fileno())


def test_client_disconnect_is_detected_behind_an_unread_body() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        with socket.create_connection(server.getsockname()) as client:
            client.sendall(b"body")
        with server.accept()[0] as accepted:
            assert is_disconnected(accepted.fileno())


def test_connections_that_wait_to_be_accepted_are_counted() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert accept_queue_length([server]) == 0
        with socket.create_connection(server.getsockname()):
            assert accept_queue_length([server]) == 1
            server.accept()[0].close()
            assert accept_queue_length([server]) == 0


def test_other_sockets_of_the_process_are_left_alone(silent_server: SilentServer) -> None:
    one, other = socket.socketpair()
    with one, other, socket.create_server(("127.0.0.1", 0)) as elsewhere:
        client = socket.create_connection(elsewhere.getsockname())
        with client, elsewhere.accept()[0]:
            silent_server.connect(8)
            silent_server.clock.advance(2 * AUTH_TIMEOUT_SECONDS)
            silent_server.reaper.reap()
            assert closed_flags([client, one]) == [False] * 2
            assert elsewhere.getsockname()
