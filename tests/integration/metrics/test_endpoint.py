"""The metrics endpoint of judicators and executors."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from typing import Any

import httpx
import msgspec
import pytest
from prometheus_client import CollectorRegistry

from accord.core.model.errors import Unavailable
from accord.core.model.ids import TokenId, UserName
from accord.core.model.user import Role, Token, hash_token
from accord.metrics import endpoint as endpoint_module
from accord.metrics.catalog import CLAIMS, REPLICA_RUN_SECONDS, MetricSample
from accord.metrics.counters import SampleCollector, create_histogram
from accord.metrics.endpoint import TOKEN_CACHE_TTL_SECONDS, MetricsEndpoint, TokenChecker
from accord.system.clock import SystemClock
from tests.support.clock import FakeClock
from tests.support.other_user import connect_as
from tests.support.unprivileged import UID
from tests.support.waiting import poll_until

TOKEN = Token(
    id=TokenId("t"), user=UserName("p"), role=Role.READER, hash=hash_token("good"), created=0
)


def find_token(hash_: str) -> Token | None:
    return TOKEN if hash_ == TOKEN.hash else None


@contextmanager
def serving(host: str = "127.0.0.1", port: int = 0, clock: Any = None) -> Iterator[MetricsEndpoint]:
    registry = CollectorRegistry()
    histogram = create_histogram(REPLICA_RUN_SECONDS, registry)
    for seconds in (0.0, 0.5, 1.0, 4000.0):
        histogram.observe(seconds)
    collectors = [registry, SampleCollector(lambda: [MetricSample(CLAIMS, 3)])]
    endpoint = MetricsEndpoint(collectors, host, port, find_token, clock or SystemClock())
    endpoint.start()
    try:
        yield endpoint
    finally:
        endpoint.stop()


def get(endpoint: MetricsEndpoint, path: str = "/metrics", **headers: str) -> httpx.Response:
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
    assert "accord_replica_run_seconds_sum 4001.5" in lines
    assert "_created" not in response.text
    assert any(line.startswith("process_cpu_seconds_total ") for line in lines)


@pytest.mark.requires("root")
@pytest.mark.parametrize(("token", "status"), [("", 401), ("wrong", 401), ("good", 200)])
def test_another_account_needs_a_token_on_loopback(token: str, status: int) -> None:
    with serving() as endpoint, closing(HTTPConnection("127.0.0.1", endpoint.port)) as connection:
        connection.sock = connect_as(UID, "127.0.0.1", endpoint.port)
        connection.request("GET", "/metrics", headers={"Authorization": f"Bearer {token}"})
        with connection.getresponse() as response:
            assert response.status == status


def test_loopback_endpoint_rejects_dns_rebinding() -> None:
    with serving() as endpoint:
        assert get(endpoint, Host="evil.example:80").status_code == 403
        assert get(endpoint, Host="localhost:1").status_code == 200


def test_public_endpoint_requires_a_token() -> None:
    with serving("0.0.0.0") as endpoint:  # noqa: S104  # not loopback
        responses = [get(endpoint, **h).status_code for h in ({}, {"Authorization": "Bearer bad"})]
        assert responses == [401, 401]
        assert get(endpoint, Authorization="Bearer good", Host="node7").status_code == 200


def test_token_of_a_course_reads_no_metrics() -> None:
    student = msgspec.structs.replace(TOKEN, group="algo")
    assert not TokenChecker(lambda _: student, FakeClock()).is_valid("good")


def test_known_token_stays_valid_while_no_judicator_responds() -> None:
    clock = FakeClock()
    responses: list[Token | Unavailable | None] = [TOKEN, Unavailable(), Unavailable(), None]

    def find_next(_: str) -> Token | None:
        response = responses.pop(0)
        if isinstance(response, Unavailable):
            raise response
        return response

    checker = TokenChecker(find_next, clock)
    assert checker.is_valid("good")
    assert checker.is_valid("good")  # cached
    clock.advance(TOKEN_CACHE_TTL_SECONDS)
    assert checker.is_valid("good")
    assert not checker.is_valid("other")
    clock.advance(TOKEN_CACHE_TTL_SECONDS)
    assert not checker.is_valid("good")  # it was revoked


def test_slow_client_blocks_nobody_and_is_disconnected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(endpoint_module, "CONNECTION_TIMEOUT_SECONDS", 1.0)
    with (
        serving() as endpoint,
        closing(socket.create_connection(("127.0.0.1", endpoint.port), 30)) as slow,
    ):
        assert get(endpoint).status_code == 200
        assert slow.recv(1) == b""


def test_connections_beyond_the_limit_are_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoint_module, "MAX_CONNECTIONS", 1)
    with (
        serving() as endpoint,
        closing(socket.create_connection(("127.0.0.1", endpoint.port))),
        pytest.raises(httpx.TransportError),
    ):
        get(endpoint)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_binding_is_retried_while_the_port_is_in_use(
    caplog: pytest.LogCaptureFixture,
) -> None:
    clock = FakeClock()
    with closing(socket.create_server(("127.0.0.1", 0))) as other:
        port = other.getsockname()[1]
        with serving(port=port, clock=clock) as endpoint:
            assert "Cannot listen on the metrics port" in caplog.text
            clock.wait_for_waiters(1)
            other.close()
            clock.advance(10)
            poll_until(lambda: is_listening(port))
            assert get(endpoint).status_code == 200
