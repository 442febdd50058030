"""Connections that say nothing do not take the places of others."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from accord.gateway.http.slow_clients import PATIENCE, Doorman, client_of, is_over, waiting
from accord.tls.credentials import MARK
from tests.support.clock import FakeClock


class Door:
    """A server that accepts connections and never answers, and keeps six."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        port = self._server.getsockname()[1]
        self.clock = FakeClock()
        self.doorman = Doorman([port], 6, self.clock)

    def come(self, number: int, user: str | None = None) -> list[socket.socket]:
        """Clients, one after the other; strangers where no user is given."""
        return [self._client(user) for _ in range(number)]

    def _client(self, user: str | None) -> socket.socket:
        client = self._stack.enter_context(socket.create_connection(self._server.getsockname()))
        accepted = self._stack.enter_context(self._server.accept()[0])
        if user is not None:
            self.doorman.greet(accepted.fileno(), user)
        self.doorman.step()
        self.clock.advance(0.1)
        return client


@pytest.fixture
def door() -> Iterator[Door]:
    with ExitStack() as stack:
        yield Door(stack)


def ended(clients: list[socket.socket]) -> list[bool]:
    """Which of them were sent away."""
    return [_is_ended(client) for client in clients]


def _is_ended(client: socket.socket) -> bool:
    client.setblocking(False)
    try:
        return client.recv(1) == b""
    except BlockingIOError:
        return False


def test_who_says_nothing_leaves_places_to_others(door: Door) -> None:
    silent = door.come(7)
    assert ended(silent) == [True] + [False] * 6
    assert ended(door.come(1, "bob")) == [False]


def test_a_stranger_has_some_seconds_and_a_user_as_long_as_it_takes(door: Door) -> None:
    (stranger,), (user,), (local,) = door.come(1), door.come(1, "ann"), door.come(1, "")
    door.clock.advance(PATIENCE - 1)
    door.doorman.step()
    assert ended([stranger, user, local]) == [False] * 3
    door.clock.advance(2)
    door.doorman.step()
    assert ended([stranger, user, local]) == [True, False, False]


def test_a_client_that_has_hung_up_needs_no_answer() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = socket.create_connection(server.getsockname())
        with server.accept()[0] as accepted:
            assert not is_over(accepted.fileno())
            client.sendall(b"GET")
            assert not is_over(accepted.fileno())
            accepted.recv(3)
            client.close()
            assert is_over(accepted.fileno())


def test_connections_that_wait_to_be_accepted_are_counted() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert waiting([server]) == 0
        with socket.create_connection(server.getsockname()):
            assert waiting([server]) == 1
            server.accept()[0].close()
            assert waiting([server]) == 0


def test_who_has_the_most_connections_loses_the_oldest(door: Door) -> None:
    bob, ann = door.come(2, "bob"), door.come(5, "ann")
    assert ended(bob) == [False] * 2
    assert ended(ann) == [True] + [False] * 4


def test_on_this_machine_alone_one_user_may_have_all_places(door: Door) -> None:
    assert ended(door.come(8, "")) == [False] * 8


def test_other_sockets_of_the_process_are_left_alone(door: Door) -> None:
    one, other = socket.socketpair()
    with one, other, socket.create_server(("127.0.0.1", 0)) as elsewhere:
        client = socket.create_connection(elsewhere.getsockname())
        with client, elsewhere.accept()[0]:
            door.come(8)
            door.clock.advance(2 * PATIENCE)
            door.doorman.step()
            assert ended([client, one]) == [False] * 2
            assert elsewhere.getsockname()


def test_the_client_of_a_connection_is_known_also_behind_the_front(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as front:
        listener.bind(str(tmp_path / "s"))
        listener.listen()
        front.bind(MARK + f"10.0.0.7/{os.getpid()}/0".encode())
        front.connect(str(tmp_path / "s"))
        with listener.accept()[0] as connection:
            assert client_of(connection.fileno()) == "10.0.0.7"
