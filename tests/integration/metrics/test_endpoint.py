"""Where Prometheus reads judicators and executors."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import httpx
import pytest

from accord.clock import SystemClock
from accord.core.model.errors import Unavailable
from accord.core.model.ids import TokenId, UserName
from accord.core.model.user import Role, Token, hash_token
from accord.metrics import endpoint as endpoint_module
from accord.metrics.catalog import CLAIMS, REPLICA_RUN_SECONDS, Sample
from accord.metrics.endpoint import BELIEVED, Endpoint, Guard
from tests.support.clock import FakeClock

TOKEN = Token(
    id=TokenId("t"), user=UserName("p"), role=Role.READER, hash=hash_token("good"), created=0
)


def ask(hash_: str) -> Token | None:
    """As a judicator does."""
    return TOKEN if hash_ == TOKEN.hash else None


@contextmanager
def serving(host: str = "127.0.0.1", port: int = 0, clock: Any = None) -> Iterator[Endpoint]:
    spread = Sample(REPLICA_RUN_SECONDS, 2.5, (), (1, 0, 2, 0, 0, 0, 0, 1))
    endpoint = Endpoint(
        lambda: [Sample(CLAIMS, 3), spread], host, port, ask, clock or SystemClock()
    )
    endpoint.start()
    try:
        yield endpoint
    finally:
        endpoint.stop()


def get(endpoint: Endpoint, path: str = "/metrics", **headers: str) -> httpx.Response:
    url = f"http://127.0.0.1:{endpoint.port}{path}"
    return httpx.get(url, headers=headers, timeout=30.0, trust_env=False)


def test_prometheus_reads_the_samples_and_the_process() -> None:
    with serving() as endpoint:
        response = get(endpoint)
        assert (response.status_code, get(endpoint, "/").status_code) == (200, 404)
    assert response.headers["Content-Type"].startswith("text/plain; version=")
    lines = response.text.splitlines()
    assert "# TYPE accord_claims_total counter" in lines
    assert "accord_claims_total 3.0" in lines
    assert 'accord_replica_run_seconds_bucket{le="1.0"} 3.0' in lines
    assert 'accord_replica_run_seconds_bucket{le="+Inf"} 4.0' in lines
    assert "accord_replica_run_seconds_count 4.0" in lines
    assert "accord_replica_run_seconds_sum 2.5" in lines
    assert any(line.startswith("process_cpu_seconds_total ") for line in lines)


def test_on_loopback_no_page_of_another_site_gets_there() -> None:
    with serving() as endpoint:
        assert get(endpoint, Host="evil.example:80").status_code == 403
        assert get(endpoint, Host="localhost:1").status_code == 200


def test_elsewhere_it_needs_a_token() -> None:
    with serving("0.0.0.0") as endpoint:  # noqa: S104  # what is not loopback
        answers = [get(endpoint, **h).status_code for h in ({}, {"Authorization": "Bearer bad"})]
        assert answers == [401, 401]
        assert get(endpoint, Authorization="Bearer good", Host="node7").status_code == 200


def test_who_was_let_in_is_let_in_while_no_judicator_answers() -> None:
    clock = FakeClock()
    answers: list[Token | Unavailable | None] = [TOKEN, Unavailable(), Unavailable(), None]

    def asked(_: str) -> Token | None:
        answer = answers.pop(0)
        if isinstance(answer, Unavailable):
            raise answer
        return answer

    guard = Guard(asked, clock)
    assert guard.admits("good")
    assert guard.admits("good")  # nobody is asked so soon again
    clock.advance(BELIEVED)
    assert guard.admits("good")
    assert not guard.admits("other")
    clock.advance(BELIEVED)
    assert not guard.admits("good")  # it was revoked


def test_who_says_little_by_little_what_it_wants_does_not_keep_others_away_for_long(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(endpoint_module, "PATIENCE", 1.0)
    monkeypatch.setattr(endpoint_module._Call, "timeout", 60.0)  # as if each byte came in time
    with (
        serving() as endpoint,
        closing(socket.create_connection(("127.0.0.1", endpoint.port))),
    ):
        assert get(endpoint).status_code == 200


def test_where_the_port_is_taken_the_service_goes_on_and_it_is_tried_again(
    caplog: pytest.LogCaptureFixture,
) -> None:
    clock = FakeClock()
    with closing(socket.create_server(("127.0.0.1", 0))) as other:
        port = other.getsockname()[1]
        with serving(port=port, clock=clock) as endpoint:
            assert "port cannot be had" in caplog.text
            clock.wait_for_waiters(1)
            other.close()
            clock.advance(10)
            assert get(endpoint).status_code == 200
