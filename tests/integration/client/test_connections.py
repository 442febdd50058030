"""Both clients against a server that says exactly what a test wants."""

from __future__ import annotations

import asyncio
import inspect
import itertools
import queue
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from accord.client import AccordClientError, AsyncClient, Client, TooLarge, Unreachable, transport

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"
CLOSE = b""
"""In the place of an answer: the connection is closed."""
Call = Callable[..., Any]


class Server:
    """Answers each head of a request with the next of ``answers``. It reads no body."""

    def __init__(self, listening: socket.socket) -> None:
        self.url = f"127.0.0.1:{listening.getsockname()[1]}"
        self.answers: list[bytes] = []
        self.heads: list[bytes] = []
        self.connections = 0
        self.closed: queue.SimpleQueue[None] = queue.SimpleQueue()
        threading.Thread(target=self._serve, args=(listening,), daemon=True).start()

    def _serve(self, listening: socket.socket) -> None:
        while True:
            try:
                connection = listening.accept()[0]
            except OSError:  # the test is over
                return
            self.connections += 1
            with connection, connection.makefile("rb") as file:
                while head := b"".join(itertools.takewhile(b"\r\n".__ne__, file)):
                    self.heads.append(head)
                    if self.answers:
                        connection.sendall(self.answers.pop(0))
                    if self.answers[:1] == [CLOSE]:
                        self.answers.pop(0)
                        break
            self.closed.put(None)


@pytest.fixture
def server() -> Iterator[Server]:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield Server(listening)
        listening.shutdown(socket.SHUT_RDWR)


@pytest.fixture(params=[Client, AsyncClient])
def connect(request, monkeypatch) -> Iterator[Callable[..., Call]]:
    """Makes a client, and returns a function that calls its methods by name."""
    monkeypatch.setattr(transport, "PAUSES", (0.0,))
    calls: list[Call] = []

    async def finished(found: Any) -> Any:
        return [one async for one in found] if inspect.isasyncgen(found) else await found

    def make(*arguments: Any, **options: Any) -> Call:
        client = request.param(*arguments, **options)

        def call(name: str, *given: Any) -> Any:
            found = getattr(client, name)(*given)
            if request.param is AsyncClient:
                return runner.run(finished(found))
            return list(found) if inspect.isgenerator(found) else found

        calls.append(call)
        return call

    with asyncio.Runner() as runner:
        yield make
        for call in calls:
            call("close")


def test_a_connection_that_stays_open_is_used_again_until_the_other_side_closes_it(server, connect):
    server.answers = [OK, OK, CLOSE, OK]
    call = connect(server.url)
    assert (call("health"), call("health"), server.connections) == ({}, {}, 1)
    server.closed.get(timeout=30)
    assert (call("health"), server.connections) == ({}, 2)  # this call is never repeated


def test_the_path_and_the_password_in_an_address_count(server, connect):
    server.answers = [OK]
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
def test_a_stream_that_breaks_off_goes_on_behind_its_last_whole_line(server, connect, broken):
    begin = b"HTTP/1.1 200 OK\r\n"
    server.answers = [begin + broken, CLOSE, begin + '\r\n{"id": "b\u2028"}\n'.encode(), CLOSE]
    assert connect(server.url)("batch_results", "B") == [{"id": "a"}, {"id": "b\u2028"}]
    assert b"?after=a " in server.heads[1]


def test_a_refusal_is_told_although_the_rest_of_the_request_cannot_be_sent(server):
    server.answers = [b'HTTP/1.1 413 X\r\nContent-Length: 21\r\n\r\n{"code": "too_large"}', CLOSE]
    with Client(server.url) as client, pytest.raises(TooLarge):  # asyncio drops such an answer
        client.stream_batch(itertools.repeat(b" " * 100_000))


def test_an_error_of_the_callers_own_tasks_is_not_taken_for_one_of_the_network(server, connect):
    def tasks() -> Iterator[str]:
        yield "{}"
        raise ConnectionResetError("the database")

    with pytest.raises(ConnectionResetError, match="the database"):
        connect(server.url)("stream_batch", tasks())


def test_silence_ends_at_the_time_out(server, connect):
    with pytest.raises(Unreachable, match="No answer"):
        connect(server.url, timeout=0.05)("health")


@pytest.mark.parametrize(
    ("url", "token"), [("ftp://lab", None), ("lab:port", None), ("", "secret\r\nHost: other")]
)
def test_what_cannot_be_sent_is_refused_without_showing_the_token(server, connect, url, token):
    with pytest.raises(AccordClientError) as refused:
        connect(url or server.url, token)("health")
    assert not isinstance(refused.value, Unreachable)
    assert "secret" not in str(refused.value)
