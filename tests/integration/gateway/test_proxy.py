"""The process before the gateway keeps requests whose sender takes a failure for a wrong program."""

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
from accord.tls.credentials import SOCKET

REQUEST = b"POST /run_code HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}"


def an_answer(status: int, body: bytes = b"{}") -> bytes:
    return b"HTTP/1.1 %d x\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)


class Gateway:
    """Answers one connection after the other as it was told."""

    def __init__(self) -> None:
        self.heard: list[bytes] = []
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(SOCKET)
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._answers: list[bytes] = []

    def answer(self, *answers: bytes) -> None:
        self._answers = list(answers)
        self._listener.listen()
        self._thread.start()

    def _run(self) -> None:
        for answer in self._answers:
            connection, _ = self._listener.accept()
            with connection:
                self.heard.append(connection.recv(1000))
                connection.sendall(answer)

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
def there() -> proxy.Front:
    return proxy.Front(
        Settings(gateway=GatewaySettings(doors=("sandboxfusion",))), SANDBOXFUSION_PATHS
    )


def test_it_asks_again_until_there_is_a_whole_result(gateway: Gateway, there: proxy.Front) -> None:
    result = an_answer(200, b'{"status": "Success"}')
    gateway.answer(b"", an_answer(503), an_answer(429), result[:-5], result)
    assert there.result(REQUEST, 60.0, print) == result
    assert gateway.heard == [REQUEST] * 5


def test_what_is_wrong_with_the_request_is_told_at_once(
    gateway: Gateway, there: proxy.Front
) -> None:
    gateway.answer(an_answer(422))
    assert there.result(REQUEST, 60.0, print) == an_answer(422)


def test_the_last_attempt_of_a_client_is_kept_for_as_long_as_it_takes(
    gateway: Gateway, there: proxy.Front, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy, "_BEAT", 0.01)
    for _ in range(2):
        assert there.result(REQUEST, 0.01, print).startswith(b"HTTP/1.1 504 ")
    signs: list[bytes] = []

    def tell(sign: bytes) -> None:
        if not signs:
            gateway.answer(an_answer(200))
        signs.append(sign)

    assert there.result(REQUEST, 0.01, tell) == an_answer(200)
    assert set(signs) == {b"HTTP/1.1 100 Continue\r\n\r\n"}


def test_what_strangers_send_takes_a_bounded_part_of_its_memory(
    there: proxy.Front, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy, "_ROOM", 1)
    with socket.socket() as client:
        # goes on to the gateway, which wants a token
        assert there._kept(client, "stranger", REQUEST) == REQUEST


def test_who_reads_no_answers_loses_the_oldest_and_others_lose_nothing() -> None:
    slow = proxy.SlowClients(35 << 20)

    def wait(host: str) -> None:
        with slow.waiting(host, None, 10 << 20):
            Event().wait()

    waiting = [gevent.spawn(wait, host) for host in ("ann", "eve", "eve", "eve", "bob")]
    gevent.joinall(waiting, timeout=30, count=2)
    assert [one.dead for one in waiting] == [False, True, True, False, False]
    gevent.killall(waiting)
