"""Both clients against a server that sends scripted bytes."""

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
"""In place of a response: close the connection."""
Call = Callable[..., Any]


class Server:
    """Responds to each request head with the next of ``answers``. Never reads a body."""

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
    """Create a client and return a function that calls its methods by name."""
    monkeypatch.setattr(transport, "PAUSES", (0.0,))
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


def test_connection_is_reused_until_the_server_closes_it(server, connect):
    server.answers = [OK, OK, CLOSE, OK]
    call = connect(server.url)
    assert (call("health"), call("health"), server.connections) == ({}, {}, 1)
    server.closed.get(timeout=30)
    assert (call("health"), server.connections) == ({}, 2)  # this call is never repeated


def test_url_path_and_credentials_are_used(server, connect):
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
def test_broken_stream_resumes_after_its_last_complete_line(server, connect, broken):
    begin = b"HTTP/1.1 200 OK\r\n"
    server.answers = [begin + broken, CLOSE, begin + '\r\n{"id": "b\u2028"}\n'.encode(), CLOSE]
    assert connect(server.url)("batch_results", "B") == [{"id": "a"}, {"id": "b\u2028"}]
    assert b"?after=a " in server.heads[1]


def test_early_error_response_is_raised_while_still_sending(server):
    server.answers = [b'HTTP/1.1 413 X\r\nContent-Length: 21\r\n\r\n{"code": "too_large"}', CLOSE]
    with Client(server.url) as client, pytest.raises(TooLarge):  # asyncio drops this response
        client.stream_batch(itertools.repeat(b" " * 100_000))


def test_error_from_task_iterator_is_not_treated_as_network_error(server, connect):
    def tasks() -> Iterator[str]:
        yield "{}"
        raise ConnectionResetError("the database")

    with pytest.raises(ConnectionResetError, match="the database"):
        connect(server.url)("stream_batch", tasks())


def test_silent_server_times_out(server, connect):
    with pytest.raises(Unreachable, match="No answer"):
        connect(server.url, timeout=0.05)("health")


@pytest.mark.parametrize(
    ("url", "token"), [("ftp://lab", None), ("lab:port", None), ("", "secret\r\nHost: other")]
)
def test_invalid_url_or_token_is_rejected_without_leaking_the_token(server, connect, url, token):
    with pytest.raises(AccordClientError) as refused:
        connect(url or server.url, token)("health")
    assert not isinstance(refused.value, Unreachable)
    assert "secret" not in str(refused.value)
